//! Gets a publisher's versions out from under one of its timelines that leaves the trash.
//!
//! An entry has one floor. If `docs` is removed, added anew, removed again, and the first one is restored, then the
//! second can go only together with the lower numbers of the first. Those are *buried*. They become snapshots, under
//! which `docs@1` reads as before, and a buried head is published again with the next number.

use std::collections::HashSet;

use p2p_protocol::{
    Cid,
    catalogue::{EntrySubject, SharedName, Timeline},
};

use super::{Catalogue, PublishError, ledger::PublishDecision, shared::unless_gone};

impl Catalogue {
    /// Makes this node's buried versions unnecessary, and returns the roots that snapshots keep.
    pub(super) async fn save_buried(
        &self,
        subject: &EntrySubject,
        ended: impl Fn(&Timeline) -> bool + Clone + Send + 'static,
    ) -> Result<HashSet<Cid>, PublishError> {
        let (local, read) = (self.ledger.local(), || self.ledger.read_writable(subject));
        // Each step lifts one head or one timeline, and there is a buried version for each.
        for _ in 0..read().buried(local, &ended).len() {
            let ended = ended.clone();
            let lift = move |name: &SharedName, local| name.lift(local, ended).map(PublishDecision::Publish);
            unless_gone(self.publish_derived(subject.clone(), lift).await)?;
        }
        let (name, mut saved) = (read(), HashSet::new());
        let buried = name.buried(local, &ended);
        for version in buried.iter().filter(|version| version.is_content()) {
            // A snapshot counts only below a version of its publisher.
            let newest = name.timeline_of(version).and_then(|line| line.newest_by(&local));
            if newest.is_some_and(|newest| !buried.contains(&newest)) && self.keep_as_snapshot(version).await? {
                saved.insert(version.root);
            }
        }
        Ok(saved)
    }
}
