//! Combines all publishers' entries for a name into one view, and trashes, removes and restores names.
//!
//! [`SharedName`] defines the rules. In an open network, the entries of different publishers stay independent.

use std::sync::atomic::Ordering;

use futures::TryStreamExt as _;
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    PeerId,
    catalogue::{EntrySubject, Publication, SharedName, Timeline},
};

use super::{
    Catalogue, CataloguePublisher, PublishError,
    ledger::{Ledger, PublishDecision},
    publish::now_milliseconds,
};
use crate::names::trash_clock::OverdueTrash;

type Result<T> = std::result::Result<T, PublishError>;

impl Ledger {
    /// Reads the versions of all publishers. Also returns whether all could be read.
    pub(super) fn read_shared(&self, subject: &EntrySubject) -> (SharedName, bool) {
        let read = self.with_map(|map, stored| map.all_of(subject, stored));
        let is_whole = read.iter().all(Option::is_some);
        let mut versions = self.copy_rules.apply_all(read.into_iter().flatten().collect());
        if !self.shares_names() {
            versions.iter_mut().for_each(|version| version.lineage = version.lineage.own_part());
        }
        (SharedName::new(versions, |publisher| self.is_excluded(publisher)), is_whole)
    }

    /// Reads only this node's own versions.
    pub(super) fn read_own(&self, subject: &EntrySubject) -> SharedName {
        let local = self.local();
        let versions = self.with_map(|map, stored| map.history(&local, &subject.key(&local), stored));
        SharedName::new(self.copy_rules.apply_all(versions), |_| false)
    }

    /// Reads the versions that a new version of this node can supersede: those of all publishers in a private network,
    /// and otherwise only its own.
    pub(super) fn read_writable(&self, subject: &EntrySubject) -> SharedName {
        if self.shares_names() { self.read_shared(subject).0 } else { self.read_own(subject) }
    }
}

impl Catalogue {
    /// Returns whether every machine may change every name, as in a private network.
    pub fn shares_names(&self) -> bool {
        self.ledger.shares_names()
    }

    /// Returns the versions of a name or unnamed root from all publishers.
    pub fn shared(&self, subject: &EntrySubject) -> SharedName {
        self.ledger.read_shared(subject).0
    }

    /// Returns the versions of a name from all publishers. Labels are not matched.
    pub fn named(&self, name: &str) -> SharedName {
        self.shared(&EntrySubject::Name(name.to_owned()))
    }

    /// Returns the versions of a name that a new version of this node can supersede.
    pub fn writable(&self, name: &str) -> SharedName {
        self.ledger.read_writable(&EntrySubject::Name(name.to_owned()))
    }

    /// Returns the heads that conflict with `current`: concurrent versions of its timeline with different content.
    pub fn others(&self, current: &Publication) -> Vec<Publication> {
        if !self.shares_names() || !self.ledger.map().is_shared(current) {
            return Vec::new();
        }
        self.shared(&current.subject()).timeline_of(current).into_iter().flat_map(Timeline::others).cloned().collect()
    }

    /// Returns the timelines in the trash, in no order. It reads only trashed and recently shared names, not the whole
    /// catalogue.
    #[boxed]
    pub async fn trashed(&self) -> Vec<Timeline> {
        let subjects: Vec<_> = self.ledger.state().maybe_trashed.iter().cloned().collect();
        let mut trashed = Vec::new();
        for subject in subjects {
            let fingerprint = self.fingerprint();
            let ((name, is_whole), before) = (self.ledger.read_shared(&subject), trashed.len());
            trashed.extend(name.timelines().iter().filter(|line| line.is_in_trash()).cloned());
            // An active name that still has a trash marker stays a candidate, because locking a machine out can put the
            // name into the trash without any merge.
            let has_mark = name.active().flat_map(Timeline::versions).any(|version| version.lineage.trash);
            if is_whole && !has_mark && trashed.len() == before {
                self.ledger.state().maybe_trashed.remove(&subject);
                if self.fingerprint() != fingerprint {
                    self.ledger.state().maybe_trashed.insert(subject);
                }
            }
            tokio::task::coop::consume_budget().await;
        }
        trashed
    }

    /// Returns the trashed names whose period had ended at the last check, but which only other machines can withdraw.
    pub fn overdue_trash(&self) -> OverdueTrash {
        lock(&self.overdue_trash).clone()
    }

    pub(crate) fn set_overdue_trash(&self, overdue: OverdueTrash) {
        *lock(&self.overdue_trash) = overdue;
    }

    /// Makes [`move_to_trash`](CataloguePublisher::move_to_trash) remove this node's unnamed content at once.
    pub fn skip_trash_for_unnamed(&self) {
        self.unnamed_skips_trash.store(true, Ordering::Relaxed);
    }

    /// Withdraws the versions that this node and locked-out machines have in trashed timelines. Only timelines that are
    /// still in the trash because of one of the trash markers in `marks` are affected.
    pub(crate) async fn empty_trash(&self, subject: EntrySubject, marks: Vec<Publication>) -> Result<()> {
        // Markers are matched by timestamp. A removal repeats the timestamp of its trash marker, whereas a name that
        // was restored and trashed again has a marker with a different timestamp.
        let is_ended = move |line: &Timeline| {
            let time = line.current().time_milliseconds;
            line.is_in_trash() && marks.iter().any(|mark| line.includes(mark) && mark.time_milliseconds == time)
        };
        let (name, is_whole) = self.ledger.read_shared(&subject);
        if !is_whole {
            // Nothing is deleted, because the unreadable version may have restored the name.
            return Ok(());
        }
        for keeper in name.timelines().iter().filter(|line| is_ended(line)).flat_map(Timeline::keepers) {
            if self.is_excluded(&keeper) && name.lowest_needed(keeper, &is_ended).is_none() {
                unless_gone(self.remove_on_behalf(keeper, subject.key(&keeper)).await)?;
            }
        }
        let saved = self.save_buried(&subject, is_ended.clone()).await?;
        let withdrawing = self.publish_derived(subject.clone(), move |name, local| {
            let unburied = name.without_buried(local, &is_ended, |root| saved.contains(root));
            let name = unburied.as_ref().unwrap_or(name);
            let is_own = |line: &Timeline| is_ended(line) && line.by(local).next().is_some();
            let line = name.timelines().iter().find(|line| is_own(line) && line.keepers().contains(&local))?;
            let removal = name.withdraw(Publication { publisher: local, ..line.current().clone() }, is_own);
            removal.or_else(|| name.trim(local, is_own)).map(PublishDecision::Publish)
        });
        unless_gone(withdrawing.await)?;
        self.drop_snapshots(&subject).await
    }

    /// Publishes the version that `next` derives from the name's versions, while no other publication of this node is
    /// in progress. If `next` returns `None`, this fails with `PublishError::NotFound`.
    pub(super) async fn publish_derived(
        &self,
        subject: EntrySubject,
        next: impl FnOnce(&SharedName, PeerId) -> Option<PublishDecision> + Send + 'static,
    ) -> Result<Publication> {
        self.wait_for_first_catalogue_sync().await;
        let (ledger, local) = (self.ledger.clone(), self.ledger.local());
        self.run_to_completion(async move {
            let next = |_| next(&ledger.read_writable(&subject), local).ok_or(PublishError::NotFound);
            ledger.publish((subject.key(&local), 0), next).await
        })
        .await
    }
}

impl CataloguePublisher {
    /// Moves the timeline of `version` to the trash, and returns the trash marker.
    ///
    /// # Errors
    /// [`PublishError::NotFound`] if it was removed already; otherwise as [`publish`](Self::publish).
    #[boxed]
    pub async fn move_to_trash(&self, version: Publication) -> Result<Publication> {
        let is_own_unnamed = version.name.is_none() && version.publisher == self.ledger.local();
        if is_own_unnamed && self.unnamed_skips_trash.load(Ordering::Relaxed) {
            return self.remove_now(version).await;
        }
        self.publish_derived(version.subject(), move |name, local| {
            let line = name.timeline_of(&version).filter(|line| line.is_active())?;
            name.supersede(reissued(line.current(), local), |other| other == line, true).map(PublishDecision::Publish)
        })
        .await
    }

    /// Removes the timeline of `version`, and immediately withdraws the versions that this node and locked-out machines
    /// have in it. The versions of other machines move to the trash. Returns the removal or trash marker.
    ///
    /// # Errors
    /// As [`move_to_trash`](Self::move_to_trash).
    #[boxed]
    pub async fn remove_now(&self, version: Publication) -> Result<Publication> {
        let subject = version.subject();
        let removing = self.publish_derived(subject.clone(), move |name, local| {
            let line = name.timeline_of(&version)?;
            let mut content = reissued(line.current(), local);
            if !line.is_active() {
                content.time_milliseconds = line.current().time_milliseconds;
            }
            let ended = |other: &Timeline| other == line || other.is_in_trash() && other.keepers().contains(&local);
            let removal = name.withdraw(content.clone(), ended);
            removal.or_else(|| name.supersede(content, |other| other == line, true)).map(PublishDecision::Publish)
        });
        let removal = removing.await?;
        self.empty_trash(subject, vec![removal.clone()]).await?;
        Ok(removal)
    }

    /// Ends the trash period of `line` for the versions of this node and of locked-out machines. Other timelines of the
    /// name stay.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn empty_trash_of(&self, line: &Timeline) -> Result<()> {
        self.empty_trash(line.current().subject(), vec![line.current().clone()]).await
    }

    /// Makes the content of `version`, which may be a trash marker or a removal, the only head of its timeline.
    ///
    /// # Errors
    /// [`PublishError::NotFound`] if the version is no longer retained; otherwise as [`publish`](Self::publish).
    #[boxed]
    pub async fn restore(&self, version: Publication) -> Result<Publication> {
        self.publish_derived(version.subject(), move |name, local| {
            let is_snapshot = version.is_snapshot();
            let is_kept = |line: &&Timeline| is_snapshot || line.versions().iter().any(|of| of.root == version.root);
            let line = name.timeline_of(&version).filter(is_kept)?;
            let selected = |other: &Timeline| other == line || name.successor_of(&version) == Some(other);
            let restored = name.supersede(reissued(&version, local), selected, false)?;
            Some(if line.heads().count() == 1 && line.current().has_same_content(&restored) {
                PublishDecision::Unchanged(line.current().clone())
            } else {
                PublishDecision::Publish(restored)
            })
        })
        .await
    }

    /// Republishes as this node's own the heads and trash markers that `leaving` machines have published, because
    /// locking those machines out would otherwise undo them.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    pub async fn adopt_heads(&self, leaving: impl Fn(&PeerId) -> bool) -> Result<()> {
        let mut heads = Vec::new();
        let mut currents = self.list();
        while let Some(current) = currents.try_next().await? {
            let shared = self.shared(&current.subject());
            let others = shared.timeline_of(&current).into_iter().flat_map(Timeline::others);
            heads.extend(others.chain([&current]).filter(|head| leaving(&head.publisher)).cloned());
        }
        let marks = self.trashed().await.into_iter().map(|line| line.current().clone());
        heads.extend(marks.filter(|mark| leaving(&mark.publisher) && !mark.lineage.continues.is_empty()));
        for head in heads.into_iter().filter(|head| head.name.is_some() || !head.lineage.is_empty()) {
            let adopting = self.publish_derived(head.subject(), move |name, local| {
                // If this node has an unrelated timeline of the same name, the head is not adopted. It stays with its
                // publisher, where `PEER/NAME` still finds it.
                if head.lineage == head.lineage.own_part()
                    && name.timeline_by(&local).is_some_and(|own| !own.includes(&head))
                {
                    return None;
                }
                let content = Publication { publisher: local, ..head.clone() };
                let removal = name.withdraw(content, |line| line.includes(&head));
                let keeps_none = name.timeline_of(&head).is_some_and(|line| !line.keepers().contains(&local));
                let removal = removal.filter(|_| head.removed && keeps_none);
                removal.or_else(|| name.adopt(local, &head)).map(PublishDecision::Publish)
            });
            unless_gone(adopting.await)?;
        }
        Ok(())
    }
}

/// Returns the content of `version` as `local` would publish it now.
fn reissued(version: &Publication, local: PeerId) -> Publication {
    Publication { publisher: local, time_milliseconds: now_milliseconds(), ..version.clone() }
}

pub(super) fn unless_gone(published: Result<Publication>) -> Result<()> {
    match published {
        Ok(_) | Err(PublishError::NotFound) => Ok(()),
        Err(error) => Err(error),
    }
}
