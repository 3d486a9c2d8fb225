//! Finds and relocates the versions that prevent an expired timeline from being deleted from the trash.
//!
//! A publisher deletes versions by raising its entry's floor, which drops every lower version. Versions of an active
//! timeline that have lower numbers than the expired versions would be dropped too. They are called *buried*, and must
//! be preserved first.

use super::{SharedName, Timeline};
use crate::{Cid, PeerId, catalogue::Publication};

impl SharedName {
    /// Returns the *buried* versions of `local`, lowest first: its versions in active timelines that have a lower
    /// number than one of its versions in the `ended` timelines. Returns nothing while a timeline with lower version
    /// numbers is still waiting in the trash.
    pub fn buried(&self, local: PeerId, ended: impl Fn(&Timeline) -> bool) -> Vec<&Publication> {
        let (ended, staying): (Vec<_>, Vec<_>) = self.timelines.iter().partition(|line| ended(line));
        let top = ended.iter().flat_map(|line| line.by(local)).filter(|own| !own.removed).map(|own| own.version).max();
        let is_below = |own: &&Publication| Some(own.version) < top;
        if staying.iter().any(|line| line.is_in_trash() && line.by(local).any(|own| is_below(&own))) {
            return Vec::new();
        }
        let active = staying.into_iter().filter(|line| line.is_active());
        let mut buried: Vec<_> = active.flat_map(|line| line.by(local)).filter(is_below).collect();
        buried.sort_unstable_by_key(|own| own.version);
        buried
    }

    /// Returns a new version that repeats a head's content with a number above the buried versions, so that they can be
    /// dropped.
    ///
    /// The new version is needed if a buried version is itself a head, or if `local` would have no version left in the
    /// timeline to which its snapshots could belong. Otherwise returns `None`.
    pub fn lift(&self, local: PeerId, ended: impl Fn(&Timeline) -> bool) -> Option<Publication> {
        let buried = self.buried(local, ended);
        buried.iter().filter(|version| version.is_content()).find_map(|version| {
            let line = self.timeline_of(version)?;
            let head = match line.heads().find(|head| head == version) {
                Some(own) => own,
                None if buried.contains(&line.newest_by(&local)?) => line.current(),
                None => return None,
            };
            // Another machine's exclusive write claim on the name must not be overridden, so emptying the trash has to
            // wait.
            if head.publisher != local && head.lineage.writer.is_some() {
                return None;
            }
            let mut lifted = self.adopt(local, head)?;
            lifted.lineage.spares.remove(&head.place());
            lifted.lineage.writer = head.lineage.writer;
            lifted.lineage.yields = head != line.current();
            Some(lifted)
        })
    }

    /// Returns the name as it would be without the buried versions of `local`.
    ///
    /// Returns `None` if dropping them would lose data: if a buried version is a head, or has content that no remaining
    /// version has and for which `is_saved` returns `false`.
    pub fn without_buried(
        &self,
        local: PeerId,
        ended: impl Fn(&Timeline) -> bool,
        is_saved: impl Fn(&Cid) -> bool,
    ) -> Option<Self> {
        let buried = self.buried(local, ended);
        for version in buried.iter().filter(|version| version.is_content()) {
            let line = self.timeline_of(version)?;
            let is_kept = is_saved(&version.root) || line.has_root_beyond(&buried, &version.root);
            if !is_kept || line.heads().any(|head| head == *version) {
                return None;
            }
        }
        let rest = self.versions().filter(|version| !buried.contains(version)).cloned().collect();
        Some(Self::new(rest, |publisher| self.trust.excluded.contains(publisher)))
    }
}

impl Timeline {
    fn has_root_beyond(&self, buried: &[&Publication], root: &Cid) -> bool {
        self.versions.iter().any(|other| other.is_content() && other.root == *root && !buried.contains(&other))
    }
}
