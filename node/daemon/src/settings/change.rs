//! Saves and applies the settings that can be changed from the dashboard.

use std::{net::SocketAddr, path::PathBuf};

use super::{AlertUrl, HttpOrigin, ListenSetting, MachineRole, NodeOptions, Settings, save_setting};
use crate::error::{Error, Result};

/// A new value for one setting. It takes effect when the daemon restarts its node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SettingChange {
    /// Sets `role`.
    Role(MachineRole),
    /// Sets `http`.
    Http(SocketAddr),
    /// Sets `https`.
    Https(bool),
    /// Sets `outside-address`, or removes it if `None`.
    OutsideAddress(Option<HttpOrigin>),
    /// Sets `alert-url`, or removes it if `None`.
    AlertUrl(Option<AlertUrl>),
}

/// For each changeable setting, the settings file to write it to; `None` if a flag or an environment variable overrides
/// the file.
#[derive(Debug)]
pub(crate) struct DecidingFiles {
    role: Option<PathBuf>,
    http: Option<PathBuf>,
    https: Option<PathBuf>,
    outside_address: Option<PathBuf>,
    alert_url: Option<PathBuf>,
}

impl DecidingFiles {
    pub(crate) fn of(settings: &Settings, options: &NodeOptions) -> Self {
        Self {
            role: settings.role_file.clone(),
            http: settings.http_file.clone(),
            https: options.https_decided_in.clone(),
            outside_address: options.outside_address_decided_in.clone(),
            alert_url: settings.alert_url_file.clone(),
        }
    }

    /// Writes the changes to the settings file. Writes nothing if a flag or an environment variable overrides any of
    /// them. Performs blocking I/O.
    pub(crate) fn save(&self, changes: &[SettingChange]) -> Result<()> {
        let lines: Vec<_> = changes.iter().map(|change| self.line(change)).collect::<Result<_>>()?;
        lines.into_iter().try_for_each(|(file, key, value)| save_setting(file, key, value.as_slice()))
    }

    fn line(&self, change: &SettingChange) -> Result<(&PathBuf, &'static str, Option<String>)> {
        let (key, file, value) = match change {
            SettingChange::Role(role) => ("role", &self.role, Some(role.to_string())),
            SettingChange::Http(address) => ("http", &self.http, Some(address.to_string())),
            SettingChange::Https(is_on) => ("https", &self.https, Some(is_on.to_string())),
            SettingChange::OutsideAddress(origin) => {
                ("outside-address", &self.outside_address, origin.as_ref().map(ToString::to_string))
            }
            SettingChange::AlertUrl(url) => ("alert-url", &self.alert_url, url.as_ref().map(|url| url.0.to_string())),
        };
        let Some(file) = file else {
            let variable = key.to_uppercase().replace('-', "_");
            return Err(Error::refused(format!("This setting is fixed by --{key} or P2P_NODE_{variable}"))
                .hint("start the daemon without that option or variable"));
        };
        Ok((file, key, value))
    }
}

impl SettingChange {
    /// Applies the change to the settings that the next start will use.
    pub fn apply(self, settings: &mut Settings, options: &mut NodeOptions) {
        match self {
            Self::Role(role) => settings.role = role,
            Self::Http(address) => settings.http = Some(ListenSetting::At(address)),
            Self::Https(is_on) => options.https = is_on,
            Self::OutsideAddress(origin) => options.outside_address = origin,
            Self::AlertUrl(url) => settings.alert_url = url,
        }
    }
}
