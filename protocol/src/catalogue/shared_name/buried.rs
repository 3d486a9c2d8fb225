//! Finds the versions that keep a publisher's floor from passing a timeline that leaves the trash.

use super::{SharedName, Timeline};
use crate::{Cid, PeerId, catalogue::Publication};

impl SharedName {
    /// Returns the *buried* versions of `local`, lowest first: those of active timelines that lie below one of its
    /// versions in the `ended` timelines. There are none while a lower timeline still waits in the trash.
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

    /// Returns a version that repeats a head above the buried versions, if one of these is a head, or if no later
    /// version of `local` is left for its snapshots to count under. It changes no content.
    pub fn lift(&self, local: PeerId, ended: impl Fn(&Timeline) -> bool) -> Option<Publication> {
        let buried = self.buried(local, ended);
        buried.iter().filter(|version| version.is_content()).find_map(|version| {
            let line = self.timeline_of(version)?;
            let head = match line.heads().find(|head| head == version) {
                Some(own) => own,
                None if buried.contains(&line.newest_by(&local)?) => line.current(),
                None => return None,
            };
            // Another machine's claim on the name must stand. The trash then waits.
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

    /// Returns the name without the buried versions of `local`, or `None` if one is a head or has content that neither
    /// another version has nor `is_saved` accepts.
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
