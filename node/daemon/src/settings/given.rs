//! Collects the texts that one source gives for the settings, and applies them.

use std::{collections::BTreeMap, ffi::OsString, path::PathBuf};

use super::{SETTINGS, Setting, Settings, ValueForm};
use crate::error::{Error, Result};

/// The variable that names the data directory.
pub const DATA_DIR_VARIABLE: &str = "P2P_NODE_DATA_DIR";

/// Where a setting was given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum SettingSource {
    Option,
    Variable,
    /// A file, and a line in it that counts from 1.
    File(PathBuf, usize),
}

impl SettingSource {
    fn refuse(&self, setting: &Setting<Settings>, why: &str) -> Error {
        match self {
            Self::Option => Error::usage(format!("The option --{} cannot be used: {why}", setting.key)),
            Self::Variable => {
                Error::usage(format!("The environment variable {} cannot be used: {why}", setting.variable()))
                    .hint("correct it, or unset it")
            }
            Self::File(path, line) => invalid_file(path, &format!("line {line}: {}: {why}", setting.key)),
        }
    }
}

pub(super) fn invalid_file(path: &std::path::Path, why: &str) -> Error {
    Error::usage(format!("The settings file {} is not valid: {why}", path.display()))
        .hint("`p2p-node daemon --help` lists the keys")
}

/// The unparsed settings from one source, by key. `Debug` hides them, because they may contain a join code.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("GivenSettings")]
pub struct GivenSettings(pub(super) BTreeMap<&'static str, (SettingSource, Vec<String>)>);

impl GivenSettings {
    /// Collects the values of command line options, by key.
    pub fn of_options(options: impl IntoIterator<Item = (&'static str, Vec<String>)>) -> Self {
        Self(options.into_iter().map(|(key, texts)| (key, (SettingSource::Option, texts))).collect())
    }

    /// Reads the environment. An empty variable counts as unset.
    pub(super) fn of_environment(variable: impl Fn(&str) -> Option<OsString>) -> Result<Self> {
        let mut given = Self::default();
        for setting in SETTINGS {
            let Some(text) = variable(&setting.variable()).filter(|text| !text.is_empty()) else { continue };
            let text = text.to_str().ok_or_else(|| SettingSource::Variable.refuse(setting, "it is not UTF-8"))?;
            let texts = match setting.form {
                ValueForm::Many(_) => text.split(',').filter(|part| !part.trim().is_empty()).map(Into::into).collect(),
                _ => vec![text.to_owned()],
            };
            given.0.insert(setting.key, (SettingSource::Variable, texts));
        }
        Ok(given)
    }

    /// Returns the first text that is given for `key`.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.1.first().map(String::as_str)
    }

    /// Parses the texts into `settings`. A text that one of the `later` sources overrides is not even checked.
    pub(super) fn apply(&self, settings: &mut Settings, later: &[Self]) -> Result<()> {
        for setting in SETTINGS.iter().filter(|setting| later.iter().all(|later| !later.0.contains_key(setting.key))) {
            let Some((source, texts)) = self.0.get(setting.key) else { continue };
            match setting.key {
                "join" | "join-file" if self.0.contains_key("network") => {
                    return Err(source.refuse(setting, "specify an open network or a join code, not both"));
                }
                "join-file" if self.0.contains_key("join") => continue,
                _ => {}
            }
            let mut outcome = (setting.set)(settings, texts);
            // Docker Compose's environment lists and `docker run`'s env files keep the quotes around a value.
            if outcome.is_err() && *source == SettingSource::Variable {
                let unquoted =
                    Vec::from_iter(texts.iter().map(|text| text.trim().trim_matches(['"', '\'']).to_owned()));
                outcome = (setting.set)(settings, &unquoted).or(outcome);
            }
            let warnings = outcome.map_err(|why| source.refuse(setting, &why))?;
            settings.warnings.extend(warnings.iter().map(|warning| format!("{} {warning}", setting.key)));
        }
        Ok(())
    }
}
