//! What a device's login may see and change (law 19).

use p2p_node_content::inspect::NameFilter;
use p2p_node_util::{boxed, plain_text::composed};
use p2p_node_vfs::Fs;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// The limits of a login. The default has none.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LoginScope {
    /// The stored folders and files that it sees; empty for all.
    #[serde(default)]
    pub only: Vec<String>,
    /// Whether it changes and shares nothing.
    #[serde(default)]
    pub read_only: bool,
    /// Whether it sees no earlier versions and no trash. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub current_only: bool,
    /// The bytes that it may send within the trash period. Omitted if there is no such limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
    /// The seconds without a request after which `status` warns. Omitted if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warn_after: Option<u64>,
}

impl NameFilter for LoginScope {
    fn allows(&self, name: &str) -> bool {
        self.sees(name)
    }
}

impl LoginScope {
    /// Returns whether it sees all names and the machines, and may read by CID. Any other login is *limited*.
    pub fn sees_all(&self) -> bool {
        self.only.is_empty() && !self.current_only && self.quota.is_none()
    }

    /// Returns whether it sees this name, in any Unicode form.
    pub fn sees(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|own| composed(own) == composed(name))
    }

    /// Returns whether it sees content that has this name, or none.
    pub fn sees_content(&self, name: Option<&str>) -> bool {
        match name {
            Some(name) => self.sees(name),
            None => self.sees_all(),
        }
    }

    /// Refuses a reference that could mean anything else than what it sees.
    #[boxed]
    pub async fn check(&self, fs: &Fs, reference: &str) -> Result<()> {
        let is_within = self.sees_all() || fs.stays_within(reference, self).await;
        let is_seen = is_within && (!self.current_only || fs.shows_only_current(reference).await);
        if is_seen { Ok(()) } else { Err(self.refusal()) }
    }

    /// Like [`check`](Self::check), for a reference whose first component becomes a name if it means nothing yet.
    #[boxed]
    pub async fn check_new(&self, fs: &Fs, reference: &str) -> Result<()> {
        let first = reference.split('/').next().unwrap_or_default();
        if !self.sees(first) && fs.find_version(reference).is_err() {
            return Err(self.refusal());
        }
        self.check(fs, reference).await
    }

    /// Returns the answer to all that lies outside. It does not tell whether that exists.
    pub fn refusal(&self) -> Error {
        let part = if self.current_only { "the current files of " } else { "" };
        let names = if self.only.is_empty() { "stored folders".to_owned() } else { self.only.join(", ") };
        Error::refused(format!("This login can access only {part}{names}"))
    }

    /// Returns the answer to a change by a login that only reads.
    pub fn reading_refusal() -> Error {
        Error::refused("This login is read-only")
    }
}
