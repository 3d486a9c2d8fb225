//! Anchors bind a grant, which is a share link or a folder of a limited login, to one file or folder.
//!
//! An anchor holds a timeline, the version that was current when the grant was made, and a path. It shows that version
//! and its descendants, and never an unrelated object that reuses the name. The feature
//! [`grants`](crate::features::grants) decides whether the object is still in its place.

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_util::plain_text::composed;
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{Ancestry, Publication, Timeline},
};
use serde::{Deserialize, Serialize};

use super::Names;
use crate::{Result, trees::TreePath};

/// A path in one timeline of a name, or in unnamed content (`SPEC.md`, "Share links").
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Serialize, Deserialize)]
pub struct PathAnchor {
    name: Option<String>,
    /// The origins that identify the timeline, each as `FOUNDER/GENERATION`. Empty until the name exists.
    origins: Vec<String>,
    /// The number of the first version that the anchor shows.
    pub(crate) since: u64,
    /// The root CID of the version that the anchor is fixed to. `None` if the anchor follows the current version.
    pub(crate) root: Option<String>,
    pub(crate) path: TreePath,
    /// The publisher of version `since`. Without one, every version from that number on is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// The time of version `since`, or of the grant if the name did not exist, in Unix milliseconds. A timeline that
    /// arrives later is shown from the version that was current at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<u64>,
    /// The [`Ancestry`] of version `since`. It is not known in a grant from before 0.7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ancestry: Option<String>,
    /// Whether another object has taken the anchor's place, or its own is gone for good.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ended: bool,
}

pub(crate) fn origins(version: &Publication) -> impl Iterator<Item = String> {
    let origins = version.origins().into_iter();
    origins.map(|origin| format!("{:016x}/{}", u64::from_be_bytes(origin.founder.0), origin.generation))
}

fn origins_of<'a>(lines: impl IntoIterator<Item = &'a Timeline>) -> Vec<String> {
    let mut all = Vec::from_iter(lines.into_iter().flat_map(Timeline::versions).flat_map(origins));
    all.sort_unstable();
    all.dedup();
    all
}

impl PathAnchor {
    /// Returns an anchor that its first review binds to the folder that then has this name, with all its history.
    pub fn with_history(name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..Self::default() }
    }

    /// Returns the name that the anchor points into, or `None` for unnamed content.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the path below the name.
    pub fn path(&self) -> &[String] {
        &self.path
    }

    /// Returns whether the anchor points into `name`, in any Unicode form.
    pub fn has_name(&self, name: &str) -> bool {
        self.name().is_some_and(|own| composed(own) == composed(name))
    }

    /// Returns whether the anchor's timeline has one of these origins.
    pub(crate) fn has_origin(&self, origins: &[String]) -> bool {
        self.origins.iter().any(|own| origins.contains(own))
    }

    /// Returns the publisher, if it is recorded, and the number of the first version that the anchor shows.
    pub(crate) fn first_version(&self) -> (Option<PeerId>, u64) {
        (self.by.as_ref().and_then(|by| by.parse().ok()), self.since)
    }

    /// Returns whether the anchor still waits for its name to be created.
    pub fn is_unbound(&self) -> bool {
        self.origins.is_empty()
    }

    /// Returns whether the grant has ended for good.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Returns a value that grows whenever a review changes the anchor, so that replicas can keep the latest form.
    pub fn progress(&self) -> (bool, u64) {
        (self.ended, self.since)
    }

    /// Returns whether the grant may read `version`, which may also be a snapshot or a trash marker.
    pub fn shows(&self, version: &Publication) -> bool {
        let is_own = self.is_unbound() || origins(version).all(|origin| self.origins.contains(&origin));
        !self.ended
            && is_own
            && version.name.as_deref().is_some_and(|name| self.has_name(name))
            && self.precedes(version)
    }

    /// Returns whether the grant may read all that the grant with the anchor `other` may.
    pub fn covers(&self, other: &Self) -> bool {
        let is_related = other.origins.iter().all(|origin| self.origins.contains(origin));
        let ancestry = other.ancestry.as_deref().and_then(Ancestry::parse);
        !self.ended && is_related && (other.root.is_none() || self.shows_record(other.since, ancestry.as_ref()))
    }

    /// Returns whether the grant may read what is kept of the version with this `number` and `ancestry`.
    pub(crate) fn shows_record(&self, number: u64, ancestry: Option<&Ancestry>) -> bool {
        !self.ended && self.precedes_record(ancestry, number >= self.since)
    }

    /// Returns whether `version` is the anchor's first version or descends from it. A concurrent version does not, and
    /// may still have files that were removed before the grant was made.
    pub(crate) fn precedes(&self, version: &Publication) -> bool {
        let (by, since) = self.first_version();
        let is_first = version.version == since && by.is_none_or(|by| by == version.publisher);
        self.precedes_record(version.ancestry().as_ref(), is_first || version.version > since)
    }

    /// `is_numbered_later` decides where the ancestry cannot: for an anchor that starts at a number, and between a grant
    /// and a record that are both from before 0.7.
    fn precedes_record(&self, ancestry: Option<&Ancestry>, is_numbered_later: bool) -> bool {
        match (self.first_version(), ancestry) {
            ((Some(by), since), Some(ancestry)) => ancestry.contains(&by, since),
            ((Some(_), _), None) => is_numbered_later && self.ancestry.is_none(),
            ((None, _), _) => is_numbered_later,
        }
    }

    /// Returns whether `line` is the anchor's timeline and has a version at least as new as the anchor.
    pub(crate) fn is_in(&self, line: &Timeline) -> bool {
        let is_related = |version| origins(version).any(|origin| self.origins.contains(&origin));
        line.versions().iter().any(|version| is_related(version) && self.precedes(version))
    }

    /// Returns this anchor for `path`. With a `root`, it is fixed to that version.
    pub(crate) fn narrowed(self, root: Option<Cid>, path: TreePath) -> Self {
        Self { root: root.map(|root| root.to_string()), path, ..self }
    }

    /// Returns this anchor as it is once its grant has ended.
    pub(crate) fn ended(&self) -> Self {
        Self { ended: true, ..self.clone() }
    }

    /// Returns this anchor with the origins of `line`.
    pub(crate) fn in_timeline(self, line: &Timeline) -> Self {
        Self { origins: origins_of([line]), ..self }
    }

    /// Returns this anchor for all versions from the number `since` on, whoever has published them.
    pub(crate) fn starting_at_number(self, since: u64) -> Self {
        Self { since, by: None, ancestry: None, ..self }
    }

    /// Returns this anchor with `version` as the first version that it shows.
    pub(crate) fn starting_at(self, version: &Publication) -> Self {
        let by = Some(version.publisher.to_string());
        let ancestry = version.ancestry().map(|ancestry| ancestry.to_string());
        Self { since: version.version, by, ancestry, time: Some(version.time_milliseconds), ..self }
    }
}

impl Names {
    /// Returns an anchor at the current version of `name`, or one that waits for the name to be created.
    pub(crate) fn anchor_at_current(&self, name: &str) -> Result<PathAnchor> {
        let shared = self.named(name);
        if shared.active().next().is_none() {
            let since = shared.versions().map(|old| old.version.saturating_add(1)).max().unwrap_or(0);
            return Ok(PathAnchor { since, time: Some(now_milliseconds()), ..PathAnchor::with_history(name) });
        }
        Ok(match shared.timeline_by(&self.local()) {
            Some(own) => self.anchor_at(own.current()),
            None => self.anchor_at(&self.find_version(name)?.0),
        })
    }

    pub(crate) fn anchor_at(&self, version: &Publication) -> PathAnchor {
        let shared = self.deps.catalogue.shared(&version.subject());
        // Timelines with equal content count as one folder everywhere, and the next add joins them.
        let is_same =
            |line: &&Timeline| line.includes(version) || line.is_active() && line.current().root == version.root;
        let mut origins = origins_of(shared.timelines().iter().filter(is_same));
        if origins.is_empty() {
            origins.extend(self::origins(version));
        }
        PathAnchor { name: version.name.clone(), origins, ..PathAnchor::default() }.starting_at(version)
    }
}
