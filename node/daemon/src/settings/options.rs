//! Defines the node options that were added after [`Settings`](super::Settings), which cannot gain fields without
//! breaking the library's API.

use std::path::PathBuf;

use p2p_protocol::placement::PairPolicy;

use super::{DisplayedSetting, HttpOrigin, MachineRole, PartialSettings};
use crate::error::{Error, Result};

/// Additional options of a node. Start from the default value, and set the fields that you need.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Makes the node a light machine that leaves the network when it stops, or after it has been unreachable for an
    /// hour. A write then succeeds only once a machine that stores copies has it.
    pub ephemeral: bool,
    /// Whether the dashboard also serves HTTPS. Other machines can then use only HTTPS.
    pub https: bool,
    /// The PEM files with the certificate chain and private key for HTTPS. Without them, the machine generates its own
    /// certificate.
    pub https_files: Option<(PathBuf, PathBuf)>,
    /// The address at which devices and recipients of share links reach the dashboard from the internet.
    pub outside_address: Option<HttpOrigin>,
    /// The settings file in which `https` can be changed; `None` if a flag or an environment variable overrides it.
    pub(crate) https_decided_in: Option<PathBuf>,
    /// The settings file in which `outside_address` can be changed; `None` if a flag or an environment variable
    /// overrides it.
    pub(crate) outside_address_decided_in: Option<PathBuf>,
    /// Whether two copies are enough in a two-machine network. `Strict` if the user has explicitly set `replicas` to 3
    /// or more, which [`Settings`](super::Settings) cannot distinguish from the default.
    pub(crate) pair_policy: PairPolicy,
}

impl NodeOptions {
    pub(super) fn resolve(partial: &PartialSettings) -> Result<Self> {
        let ephemeral = partial.ephemeral.unwrap_or(false);
        if ephemeral && partial.role == Some(MachineRole::Full) {
            return Err(Error::usage("An ephemeral machine stores no copies, so its role cannot be full")
                .hint("omit --role or --ephemeral"));
        }
        if partial.https_cert.is_some() != partial.https_key.is_some() {
            return Err(Error::usage("A certificate and its key must be set together")
                .hint("set both --https-cert and --https-key, which may name the same file"));
        }
        let https_files = partial.https_cert.clone().zip(partial.https_key.clone());
        let https = partial.https.unwrap_or(https_files.is_some());
        let pair_policy = if partial.replicas >= Some(3) { PairPolicy::Strict } else { PairPolicy::TwoAreEnough };
        Ok(Self {
            ephemeral,
            https,
            https_files,
            pair_policy,
            outside_address: partial.outside_address.clone(),
            ..Self::default()
        })
    }

    /// Returns each option with its value.
    pub fn shown(&self) -> Vec<DisplayedSetting> {
        vec![
            ("ephemeral", Some(self.ephemeral.to_string())),
            ("https", Some(self.https.to_string())),
            ("https-cert", self.https_files.as_ref().map(|(chain, _)| chain.display().to_string())),
            ("https-key", self.https_files.as_ref().map(|(_, key)| key.display().to_string())),
            ("outside-address", self.outside_address.as_ref().map(ToString::to_string)),
        ]
    }
}
