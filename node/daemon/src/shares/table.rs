//! Implements the replicated table of a network's share links. Tables merge to the same result in any order, because a
//! row only moves forward: its anchor [progresses](PathAnchor::progress), and in the end it is revoked.

use std::{collections::BTreeMap, fmt};

use p2p_node_vfs::PathAnchor;
use serde::{Deserialize, Serialize};

use crate::calendar::WEEK;

/// No new link can be created while this many are active. With maximum-length paths, they take up 4 MB of a message.
pub(super) const MAX_LINKS: usize = 500;
/// No new link can be created while the table has this many rows, including revoked ones. Up to twice as many are
/// accepted from peers.
const MAX_ROWS: usize = 10_000;
/// No new link can be created while the patterns of all links have this many bytes. One more list adds at most 1 MiB,
/// so the table still fits into a message.
const MAX_PATTERN_BYTES: usize = 2 << 20;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShareLink {
    /// 128 random bits in hex.
    pub(super) secret: String,
    /// The shared reference, for display only.
    pub(super) reference: String,
    pub(super) anchor: PathAnchor,
    /// The version of the network key when the link was created. A later key invalidates the link, because a machine
    /// that it locks out knows the secret.
    pub(super) key_version: usize,
    /// The login that made the link, as `PEER/ID`. Revoking the login revokes the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) login: Option<String>,
    /// `None` in a link from before 0.7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sharer: Option<LinkSharer>,
}

/// The machine that made a link. Any machine serves the link, and hides what this one excludes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LinkSharer {
    pub(super) peer: String,
    /// The exclude patterns of its synced folder when the link was made.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) exclude: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ShareRow {
    /// The expiry time, in Unix seconds.
    until: u64,
    /// `None` once the link has been revoked.
    link: Option<ShareLink>,
}

impl ShareRow {
    /// Returns the order in which two forms of a row replace each other.
    fn progress(&self) -> (bool, Option<(bool, u64)>) {
        (self.link.is_none(), self.link.as_ref().map(|link| link.anchor.progress()))
    }

    fn open(&self, now: u64, key_version: usize) -> Option<(&ShareLink, u64)> {
        Some((self.link.as_ref().filter(|link| now < self.until && link.key_version >= key_version)?, self.until))
    }
}

/// All share links, active and revoked, by id.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct ShareTable(BTreeMap<String, ShareRow>);

impl fmt::Debug for ShareTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Returns the id of a link. The id is a hash of the secret, so it does not give access to the link.
pub(super) fn id_of(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_hex()[..12].to_owned()
}

impl ShareTable {
    pub(super) fn of(link: ShareLink, until: u64) -> Self {
        Self([(id_of(&link.secret), ShareRow { until, link: Some(link) })].into())
    }

    /// Returns a table of revoked rows with these keys.
    pub(super) fn of_stopped(keys: impl IntoIterator<Item = String>, until: u64) -> Self {
        Self(keys.into_iter().map(|key| (key, ShareRow { until, link: None })).collect())
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the links that are neither revoked nor expired, each with its expiry time.
    pub(super) fn open(&self, now: u64, key_version: usize) -> impl Iterator<Item = (&ShareLink, u64)> {
        self.0.values().filter_map(move |row| row.open(now, key_version))
    }

    /// Returns the anchors of all links that are not revoked, including expired ones.
    pub(crate) fn anchors(&self) -> Vec<PathAnchor> {
        self.0.values().filter_map(|row| Some(row.link.as_ref()?.anchor.clone())).collect()
    }

    pub(super) fn find(&self, secret: &str, now: u64, key_version: usize) -> Option<(&ShareLink, u64)> {
        let found = self.0.get(&id_of(secret))?.open(now, key_version);
        // Hashes compare in constant time.
        found.filter(|(link, _)| blake3::hash(link.secret.as_bytes()) == blake3::hash(secret.as_bytes()))
    }

    pub(super) fn is_full(&self, now: u64, key_version: usize) -> bool {
        let rows = self.0.values().filter(|row| now < row.until);
        let sharers = self.0.values().filter_map(|row| row.link.as_ref()?.sharer.as_ref());
        let pattern_bytes: usize = sharers.flat_map(|sharer| &sharer.exclude).map(String::len).sum();
        self.open(now, key_version).count() >= MAX_LINKS
            || rows.count() >= MAX_ROWS
            || pattern_bytes >= MAX_PATTERN_BYTES
    }

    /// Returns a table that, when merged, revokes the `chosen` links.
    pub(super) fn stopping(&self, chosen: impl Fn(&ShareLink) -> bool) -> Self {
        let rows = self.0.iter().filter(|(_, row)| row.link.as_ref().is_some_and(&chosen));
        Self(rows.map(|(id, row)| (id.clone(), ShareRow { until: row.until, link: None })).collect())
    }

    /// Merges `other` into this table, and returns whether that added or changed any row. A row is kept for a week
    /// after it expires, for machines whose clocks are behind.
    pub(super) fn merge(&mut self, other: Self, now: u64) -> bool {
        let is_kept = |row: &ShareRow| now < row.until.saturating_add(WEEK);
        self.0.retain(|_, row| is_kept(row));
        let mut has_news = false;
        for (id, row) in other.0.into_iter().filter(|(_, row)| is_kept(row)) {
            if self.0.get(&id).map_or(self.0.len() < 2 * MAX_ROWS, |known| known.progress() < row.progress()) {
                self.0.insert(id, row);
                has_news = true;
            }
        }
        has_news
    }

    pub(crate) fn digest(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        for (id, row) in &self.0 {
            hasher.update(id.as_bytes()).update(&[row.link.is_some().into()]);
            if let Some((has_ended, since)) = row.progress().1 {
                hasher.update(&[has_ended.into()]).update(&since.to_be_bytes());
            }
        }
        hasher.finalize().to_hex()[..16].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table as it is on the wire and on the disk.
    const VECTOR: &str = r#"{"6437b3ac3846":{"until":100,"link":{"secret":"abc","reference":"a/b","anchor":{"name":"a","origins":["0000000000000001/0"],"since":2,"root":null,"path":["b"]},"key_version":1}}}"#;

    #[test]
    fn link_ends_by_time_key_or_stop_in_any_order() {
        let made: ShareTable = serde_json::from_str(VECTOR).expect("it is valid");
        assert_eq!(serde_json::to_string(&made).expect("it is text"), VECTOR);
        let visits = [("abc", 99, 1), ("abd", 99, 1), ("abc", 100, 1), ("abc", 99, 2)];
        assert_eq!(visits.map(|(secret, now, key)| made.find(secret, now, key).is_some()), [true, false, false, false]);

        let mut stopped = made.stopping(|_| true);
        assert_ne!(stopped.digest(), made.digest());
        let mut late = made.clone();
        assert!(late.merge(stopped.clone(), 0) && !stopped.merge(made.clone(), 0));
        assert!(late == stopped && late.find("abc", 0, 1).is_none());
        assert!(!late.merge(made, 100 + WEEK) && late.0.is_empty());
    }
}
