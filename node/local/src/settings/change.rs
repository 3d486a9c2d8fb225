//! The settings that the dashboard changes.

use std::{net::SocketAddr, path::PathBuf};

use super::{AlertUrl, ListenSetting, MachineRole, Settings, save_setting};
use crate::error::{Error, Result};

/// A new value, which takes effect when the daemon restarts its node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SettingChange {
    /// `role`.
    Role(MachineRole),
    /// `http`.
    Http(SocketAddr),
    /// `alert-url`, or none.
    AlertUrl(Option<AlertUrl>),
}

/// For each of them the settings file, unless an option or the environment overrides that.
#[derive(Debug)]
pub(crate) struct DecidingFiles {
    role: Option<PathBuf>,
    http: Option<PathBuf>,
    alert_url: Option<PathBuf>,
}

impl DecidingFiles {
    pub(crate) fn of(settings: &Settings) -> Self {
        Self {
            role: settings.role_file.clone(),
            http: settings.http_file.clone(),
            alert_url: settings.alert_url_file.clone(),
        }
    }

    /// Writes a change to its file. Blocks.
    pub(crate) fn save(&self, change: &SettingChange) -> Result<()> {
        let (key, file, value) = match change {
            SettingChange::Role(role) => ("role", &self.role, Some(role.to_string())),
            SettingChange::Http(address) => ("http", &self.http, Some(address.to_string())),
            SettingChange::AlertUrl(url) => ("alert-url", &self.alert_url, url.as_ref().map(|url| url.0.to_string())),
        };
        let Some(file) = file else {
            let variable = key.to_uppercase().replace('-', "_");
            return Err(Error::refused(format!("This setting is fixed by --{key} or P2P_NODE_{variable}"))
                .hint("start the daemon without that"));
        };
        save_setting(file, key, value.as_slice())
    }
}

impl SettingChange {
    /// Puts the value into the settings for the next start.
    pub fn apply(self, settings: &mut Settings) {
        match self {
            Self::Role(role) => settings.role = role,
            Self::Http(address) => settings.http = Some(ListenSetting::At(address)),
            Self::AlertUrl(url) => settings.alert_url = url,
        }
    }
}
