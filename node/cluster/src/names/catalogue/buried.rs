//! Preserves versions that would otherwise be dropped when another timeline of the same entry is emptied from the
//! trash.
//!
//! An entry has a single floor, so dropping a version drops all lower numbers too. Suppose that `docs` is removed,
//! added anew and removed again, and that the first `docs` is then restored. Emptying the second from the trash would
//! also drop the lower-numbered versions of the first, which are called *buried*. They are turned into snapshots, so
//! that `docs@1` reads as before, and a buried head is published again with the next number. These are monthly
//! snapshots, which `--keep` does not count. If another machine is the sole writer of the buried versions, emptying the
//! trash waits until they are dropped.
//!
//! The single floor also means that `--keep` drops nothing above a version of this machine that is in the trash, or
//! above a head that the add does not continue. Such a version is finally dropped after 1,024 further versions, which
//! undoes its removal if that is still waiting for another machine.

use std::collections::HashSet;

use p2p_protocol::{
    Cid,
    catalogue::{EntrySubject, SharedName, Timeline},
};

use super::{Catalogue, PublishError, ledger::PublishDecision, shared::unless_gone};

impl Catalogue {
    /// Republishes this node's buried heads and saves its other buried versions as snapshots, so that the floor can be
    /// raised past them. Returns the roots that the snapshots keep.
    pub(super) async fn save_buried(
        &self,
        subject: &EntrySubject,
        ended: impl Fn(&Timeline) -> bool + Clone + Send + 'static,
    ) -> Result<HashSet<Cid>, PublishError> {
        let (local, read) = (self.ledger.local(), || self.ledger.read_writable(subject));
        // Each step republishes one head or one timeline, each of which has a buried version, so the number of buried
        // versions bounds the loop.
        for _ in 0..read().buried(local, &ended).len() {
            let ended = ended.clone();
            let lift = move |name: &SharedName, local| name.lift(local, ended).map(PublishDecision::Publish);
            unless_gone(self.publish_derived(subject.clone(), lift).await)?;
        }
        let (name, mut saved) = (read(), HashSet::new());
        let buried = name.buried(local, &ended);
        for version in buried.iter().filter(|version| version.is_content()) {
            // A snapshot is valid only if its publisher keeps a higher version in the same timeline.
            let newest = name.timeline_of(version).and_then(|line| line.newest_by(&local));
            if newest.is_some_and(|newest| !buried.contains(&newest)) && self.keep_as_snapshot(version).await? {
                saved.insert(version.root);
            }
        }
        Ok(saved)
    }
}
