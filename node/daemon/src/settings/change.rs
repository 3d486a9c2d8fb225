//! Checks and saves the settings that are changed while the daemon runs.

use super::{SETTINGS, Settings, given::SettingSource, save_setting};
use crate::error::Result;

/// The settings that choose the network. Their join code may be in a file that no longer exists.
const NETWORK_KEYS: [&str; 3] = ["join", "join-file", "network"];

/// A new value for one setting. It takes effect when the daemon restarts its node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingChange {
    /// The setting's key.
    pub key: &'static str,
    /// The value as on the command line, or `None` for the default.
    pub text: Option<String>,
}

impl SettingChange {
    /// Creates a change from typed text. Blank text stands for the default.
    pub fn new(key: &'static str, typed: impl ToString) -> Self {
        let text = typed.to_string().trim().to_owned();
        Self { key, text: (!text.is_empty()).then_some(text) }
    }

    /// Returns why the value is invalid, or is probably not what the user intended.
    pub fn problem(&self, settings: &Settings) -> Option<String> {
        // The data directory remembers the site, so removing the setting would change nothing.
        if self.key == "site" && self.text.is_none() {
            return Some("enter a name, such as home".to_owned());
        }
        let setting = SETTINGS.iter().find(|setting| setting.key == self.key)?;
        match (setting.set)(&mut settings.clone(), std::slice::from_ref(self.text.as_ref()?)) {
            Ok(doubts) => doubts.first().map(|doubt| format!("this {doubt}")),
            Err(why) => Some(why),
        }
    }
}

impl Settings {
    /// Returns the settings that result from making `changes` in the file.
    pub(crate) fn changed(&self, changes: &[SettingChange]) -> Result<Self> {
        let mut sources = self.sources.clone();
        for SettingChange { key, text } in changes {
            self.file_for(key)?;
            match text {
                Some(text) => sources[0].0.insert(key, (SettingSource::Option, vec![text.clone()])),
                None => sources[0].0.remove(key),
            };
        }
        for source in &mut sources {
            source.0.retain(|key, _| !NETWORK_KEYS.contains(key));
        }
        Ok(Self { network: self.network.clone(), ..Self::of_sources(&self.data_dir, self.file.clone(), sources)? })
    }

    /// Writes `changes` to the settings file. Performs blocking I/O.
    pub(crate) fn save(&self, changes: &[SettingChange]) -> Result<()> {
        changes
            .iter()
            .try_for_each(|change| save_setting(self.file_for(change.key)?, change.key, change.text.as_slice()))
    }
}
