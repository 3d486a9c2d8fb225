//! Saves and applies the settings that can be changed from the dashboard.

use std::net::SocketAddr;

use super::{AlertUrl, HttpOrigin, ListenSetting, MachineRole, Settings, save_setting};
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

/// Writes the changes to the settings file. Writes nothing if a flag or an environment variable overrides any of them.
/// Performs blocking I/O.
pub(crate) fn save_changes(changes: &[SettingChange], settings: &Settings) -> Result<()> {
    let mut lines = Vec::new();
    for change in changes {
        let (key, value) = match change {
            SettingChange::Role(role) => ("role", Some(role.to_string())),
            SettingChange::Http(address) => ("http", Some(address.to_string())),
            SettingChange::Https(is_on) => ("https", Some(is_on.to_string())),
            SettingChange::OutsideAddress(origin) => ("outside-address", origin.as_ref().map(ToString::to_string)),
            SettingChange::AlertUrl(url) => ("alert-url", url.as_ref().map(|url| url.0.to_string())),
        };
        let Some(file) = settings.file_for(key) else {
            let variable = key.to_uppercase().replace('-', "_");
            return Err(Error::refused(format!("This setting is fixed by --{key} or P2P_NODE_{variable}"))
                .hint("start the daemon without that option or variable"));
        };
        lines.push((file, key, value));
    }
    lines.into_iter().try_for_each(|(file, key, value)| save_setting(file, key, value.as_slice()))
}

impl SettingChange {
    /// Applies the change to the settings that the next start will use.
    pub fn apply(self, settings: &mut Settings) {
        match self {
            Self::Role(role) => settings.role = role,
            Self::Http(address) => {
                settings.http = Some(ListenSetting::At(address));
                settings.follow_address();
            }
            Self::Https(is_on) => {
                settings.https = is_on;
                settings.https_follows_address = false;
            }
            Self::OutsideAddress(origin) => settings.outside_address = origin,
            Self::AlertUrl(url) => settings.alert_url = url,
        }
    }
}
