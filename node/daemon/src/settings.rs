//! Loads the daemon's settings. Options override the environment, which overrides the file.
//!
//! `table` declares each setting. Every source yields [`GivenSettings`], which are parsed into the defaults one source
//! after another. The rules that involve several settings are applied last.

mod addresses;
mod change;
mod codes;
mod declare;
mod file;
mod given;
mod origin;
mod receivers;
mod role;
mod syntax;
mod table;
#[cfg(test)]
mod tests;
pub mod units;

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use p2p_node_platform::shell::typed_path;
use p2p_node_store::convert::defaults_to_plain_http;
use p2p_protocol::placement::PairPolicy;

pub use self::{
    addresses::{ListenSetting, multiaddr, peer_address},
    change::SettingChange,
    codes::{MAX_CODE_INPUT, admission, read_code, read_join_file},
    declare::{HelpSection, Setting},
    file::{CONFIG_FILE, save_setting},
    given::{DATA_DIR_VARIABLE, GivenSettings},
    origin::HttpOrigin,
    receivers::{AlertCommand, AlertUrl},
    role::MachineRole,
    syntax::{LogFormat, ValueForm, parse_site},
    table::{SETTINGS, Settings, default_settings},
};
use crate::error::{Error, Result};

/// Default number of copies of each chunk.
pub const DEFAULT_REPLICAS: u8 = 3;
/// The default listen port, which is tried first.
pub const DEFAULT_PORT: u16 = 4242;
/// Maximum number of copies.
pub const MAX_REPLICAS: u8 = p2p_protocol::placement::MAX_REPLICAS;

/// An option's name and value; `None` if the node chooses the value.
pub type DisplayedSetting = (&'static str, Option<String>);

impl Settings {
    /// Returns the default settings for `data_dir`.
    ///
    /// # Errors
    /// The path cannot be made absolute.
    pub fn new(data_dir: &Path) -> Result<Self> {
        let data_dir = std::path::absolute(data_dir).map_err(|error| {
            Error::usage(format!("The data directory {} cannot be used: {error}", data_dir.display()))
        })?;
        Ok(Self { data_dir, ..default_settings() })
    }

    /// Makes the node join the private network of a join code, as `daemon --join` does. The code contains addresses of
    /// the machine that made it.
    ///
    /// # Errors
    /// `code` is not a join code.
    pub fn join(self, code: &str) -> Result<Self> {
        Ok(Self { network: admission(None, Some(code)).map_err(Error::usage)?, ..self })
    }

    /// Makes the node join the open network `name`, as `daemon --network` does. Anybody who can reach one of its
    /// machines can read and add files. Peers are found through mDNS and [`bootstrap`](Self::bootstrap).
    ///
    /// # Errors
    /// `name` is not the name of a network.
    pub fn join_open(self, name: &str) -> Result<Self> {
        Ok(Self { network: admission(Some(name), None).map_err(Error::usage)?, ..self })
    }

    /// Loads settings from `options`, then the environment (read through `variable`), then the file. The file is
    /// `config`, which must exist, or else an optional `config.toml` in `data_dir`.
    ///
    /// Fails with [`crate::error::Kind::Usage`], naming the invalid setting.
    pub fn load(
        data_dir: &Path,
        config: Option<&Path>,
        options: &GivenSettings,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Self> {
        let environment = GivenSettings::of_environment(&variable)?;
        let named = config.map(PathBuf::from);
        let named = named.or_else(|| variable("P2P_NODE_CONFIG").filter(|path| !path.is_empty()).map(typed_path));
        let path = named.clone().unwrap_or_else(|| data_dir.join(CONFIG_FILE));
        let saved = match file::read(&path)? {
            None if named.is_some() => {
                return Err(Error::usage(format!("The settings file {} does not exist", path.display()))
                    .hint("use the path of an existing file, or omit --config"));
            }
            saved => saved.unwrap_or_default(),
        };
        Self::of_sources(data_dir, Some(path), [saved, environment, options.clone()])
    }

    fn of_sources(data_dir: &Path, file: Option<PathBuf>, sources: [GivenSettings; 3]) -> Result<Self> {
        let mut settings = Self::new(data_dir)?;
        for (index, source) in sources.iter().enumerate() {
            source.apply(&mut settings, &sources[index + 1..])?;
        }
        settings.combine(|key| sources.iter().any(|source| source.0.contains_key(key)))?;
        Ok(Self { file, sources, ..settings })
    }

    /// Applies the rules that involve several settings, or that depend on whether the user has given one.
    fn combine(&mut self, is_given: impl Fn(&str) -> bool) -> Result<()> {
        if is_given("replicas") && self.replicas >= 3 {
            self.pair_policy = PairPolicy::Strict;
        }
        if is_given("repair-delay") {
            self.duty.sleep_delay = Duration::ZERO;
        }
        if is_given("probation") {
            self.duty.newcomer = self.duty.probation;
        }
        self.trash_unnamed = is_given("trash-period") || !is_given("gc-grace");
        if self.ephemeral {
            if is_given("role") && self.role == MachineRole::Full {
                return Err(Error::usage("An ephemeral machine stores no copies, so its role cannot be full")
                    .hint("omit --role or --ephemeral"));
            }
            self.role = MachineRole::Light;
        }
        if self.https_cert.is_some() != self.https_key.is_some() {
            return Err(Error::usage("A certificate and its key must be set together")
                .hint("set both --https-cert and --https-key, which may name the same file"));
        }
        if !is_given("https") {
            self.https = self.https_cert.is_some();
        }
        // An HTTPS origin with the dashboard's own port is a further name for it, and not a proxy in front of it.
        let is_own_name = |origin: &HttpOrigin| {
            origin.is_secure() && self.exposed_port().is_some_and(|port| origin.host().ends_with(&format!(":{port}")))
        };
        if !is_given("https") && !self.https && self.http_origin.iter().all(is_own_name) {
            self.https = self.exposed_port().is_some() && !defaults_to_plain_http(&self.data_dir);
        }
        Ok(())
    }

    /// Returns the dashboard's port, if it listens beyond the loopback.
    fn exposed_port(&self) -> Option<u16> {
        match self.http {
            Some(ListenSetting::At(address)) if !address.ip().is_loopback() => Some(address.port()),
            _ => None,
        }
    }

    /// Returns the file in which `key` can be changed.
    ///
    /// # Errors
    /// Fails if an option or a variable overrides the file.
    pub fn file_for(&self, key: &str) -> Result<&Path> {
        let is_overridden = self.sources[1..].iter().any(|source| source.0.contains_key(key));
        match &self.file {
            Some(file) if !is_overridden => Ok(file),
            _ => {
                let variable = key.to_uppercase().replace('-', "_");
                Err(Error::refused(format!("This setting is fixed by --{key} or P2P_NODE_{variable}"))
                    .hint("start the daemon without that option or variable"))
            }
        }
    }

    /// Returns whether the user has set `key`, so that it does not have its default.
    pub fn is_given(&self, key: &str) -> bool {
        self.sources.iter().any(|source| source.0.contains_key(key))
    }

    /// Returns all settings except the data directory and the join code.
    pub fn shown(&self) -> Vec<DisplayedSetting> {
        let is_shown =
            |of: &&Setting<Self>| of.section != HelpSection::Hidden && !matches!(of.key, "join" | "join-file");
        SETTINGS.iter().filter(is_shown).map(|setting| (setting.key, (setting.show)(self))).collect()
    }
}
