//! Defines and enforces the scope of a device's login: what it may read and change.

use p2p_node_content::inspect::NameFilter;
use p2p_node_util::{boxed, plain_text::composed};
use p2p_node_vfs::{Fs, PathAnchor};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// The restrictions of a login. By default there are none.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LoginScope {
    /// The stored folders and files that the login can access. Empty if it can access all of them.
    #[serde(default)]
    pub only: Vec<String>,
    /// True if the login cannot change or share anything.
    #[serde(default)]
    pub read_only: bool,
    /// True if the login cannot see earlier versions or the trash. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub current_only: bool,
    /// Maximum number of bytes that the login may upload within the trash period. Omitted if there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
    /// `status` warns if the device sends no request for this many seconds. Omitted if no warning is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warn_after: Option<u64>,
    #[serde(skip)]
    #[doc(hidden)]
    pub grants: Vec<PathAnchor>,
}

impl NameFilter for LoginScope {
    fn allows(&self, name: &str) -> bool {
        self.sees(name)
    }

    fn shows(&self, version: &Publication) -> bool {
        Self::shows(self, version)
    }
}

impl LoginScope {
    /// Returns whether the login can see all names and the machines, and may read by CID. Any other login is called
    /// *limited*.
    pub fn sees_all(&self) -> bool {
        self.only.is_empty() && !self.current_only && self.quota.is_none()
    }

    /// Returns whether the login may access `name`, in any Unicode normalisation form.
    pub fn sees(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|own| composed(own) == composed(name))
    }

    /// Returns whether the login may read `version`. Unnamed content is hidden from limited logins.
    pub fn shows(&self, version: &Publication) -> bool {
        if self.only.is_empty() {
            return version.name.is_some() || self.sees_all();
        }
        self.grants.iter().any(|grant| grant.shows(version))
    }

    /// Returns whether the login may see the share link that has this anchor.
    pub fn covers(&self, link: &PathAnchor) -> bool {
        match link.name() {
            None => self.sees_all(),
            Some(_) if self.only.is_empty() => true,
            Some(name) => self.grants.iter().any(|grant| grant.has_name(name) && grant.covers(link)),
        }
    }

    /// Returns whether `name` is one of the login's folders, and was removed or replaced by another.
    pub fn has_lost(&self, fs: &Fs, name: &str) -> bool {
        let is_lost = |grant: &PathAnchor| grant.has_ended() || !grant.is_unbound() && fs.names().is_in_trash(name);
        self.grants.iter().any(|grant| grant.has_name(name) && is_lost(grant))
    }

    /// Returns the scope with its grants brought up to date with the catalogue.
    ///
    /// # Errors
    /// As [`review_anchor`](p2p_node_vfs::Features::review_anchor).
    #[boxed]
    pub async fn reviewed(mut self, fs: &Fs) -> Result<Self> {
        for grant in &mut self.grants {
            *grant = fs.review_anchor(grant).await?.anchor;
        }
        Ok(self)
    }

    /// Refuses a reference that could resolve to anything outside the login's scope.
    #[boxed]
    pub async fn check(&self, fs: &Fs, reference: &str) -> Result<()> {
        let is_within = self.sees_all() || fs.names().stays_within(reference, self).await;
        let is_within = is_within && (self.only.is_empty() || fs.is_granted(reference, &self.grants).await);
        let is_seen = is_within && (!self.current_only || fs.shows_only_current(reference).await);
        if is_seen { Ok(()) } else { Err(self.refusal()) }
    }

    /// Like [`check`](Self::check), but for a reference whose first component will be created as a new name if it does
    /// not exist yet.
    #[boxed]
    pub async fn check_new(&self, fs: &Fs, reference: &str) -> Result<()> {
        let first = reference.split('/').next().unwrap_or_default();
        if !self.sees(first) && fs.names().find_version(reference).is_err() {
            return Err(self.refusal());
        }
        self.check(fs, reference).await
    }

    /// Returns the error for any access outside the scope. It does not reveal whether the target exists.
    pub fn refusal(&self) -> Error {
        let part = if self.current_only { "the current files of " } else { "" };
        let names = if self.only.is_empty() { "stored folders".to_owned() } else { self.only.join(", ") };
        Error::refused(format!("This login can access only {part}{names}"))
    }

    /// Returns the error for a change attempted by a read-only login.
    pub fn reading_refusal() -> Error {
        Error::refused("This login is read-only")
    }
}
