//! Reapplies this machine's edits to the real head when they were made on an outdated version.
//!
//! An edit is published at once, on the newest version that this machine knows. It stays *unsettled* until a quorum has
//! confirmed that the current version contains it, or until the barrier has passed it (every storing peer has completed
//! a catalogue sync since the edit). If a head appears that lacks the edit, its changes are applied again to that head.
//!
//! An edit made without a quorum is *provisional*. Its changes are also saved on disk, because the version that it
//! edited may have been freed by the time of the rebase.

use std::{sync::atomic::Ordering, time::Duration};

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_store::StoreError;
use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, Worker, WorkerPlan};
use p2p_protocol::{
    Cid,
    catalogue::{EntryKey, Publication, Timeline, VersionParent},
    dag::DirectoryEditor,
    replication::LocalTime,
};

use super::{
    commit::{CommitTarget, EditSource, NewVersion, VersionChoices, VersionCommit},
    hooks::RetentionRule,
    receipt::Receipt,
    unsettled::{UnsettledChanges, UnsettledVersion},
    volume::{Publisher, Volume},
};
use crate::{
    Result,
    error::FsError,
    names::{notices::FsNotice, opening::EditableTree},
    trees::{CopyWait, EntryChange, Placed, TreeEdit, TreeRoots, entry_changes},
};

/// How long to wait for gossip to deliver a concurrent edit from another machine.
const GOSSIP_TIME: Duration = Duration::from_secs(1);
/// Maximum number of unsettled versions per name: nine hours of continuous writes to a drive without a quorum. Beyond
/// that the oldest are forgotten, and a head that lacks them becomes a conflict.
const MAX_UNSETTLED: usize = 4096;

/// Returns whether `head` has the content of `version`, or replaces it.
fn contains(head: &Publication, version: &Publication) -> bool {
    head.root == version.root || head.continues(version)
}

impl Publisher {
    /// Returns whether `version` is the last unsettled edit, which the settler finds by its root.
    pub(crate) fn is_settling(&self, version: &Publication) -> bool {
        self.unsettled.last().is_some_and(|last| last.root == version.root)
    }
}

/// A worker that polls a quorum about a name until none of its versions is unsettled.
struct EditSettler {
    volume: Volume,
}

impl Worker for EditSettler {
    async fn round(&mut self) -> RoundOutcome {
        let volume = &self.volume;
        let deps = &volume.writer.deps;
        deps.inspect.wait_for_catalogue().await;
        // Copy the list before asking, because the answer says nothing about versions published in the meantime.
        let mut confirmed = volume.publisher.lock().await.unsettled.clone();
        let is_fresh = deps.catalogue_sync.refresh(&volume.published_name()).await;
        if !is_fresh && let Some(first) = confirmed.first() {
            // With no peer reachable, elapsed time alone must not settle edits, such as those of a laptop that is
            // offline for weeks.
            let barrier = match deps.locate.reachable() {
                0 => None,
                _ => deps.repair.barrier_past(first.since.plus(GOSSIP_TIME)).await,
            };
            confirmed.retain(|version| Some(version.since) < barrier);
        }
        let mut publisher = volume.publisher.lock().await;
        let settled = volume.settle(&mut publisher, confirmed.last().map(|last| last.sequence)).await;
        if publisher.unsettled.is_empty() {
            volume.is_unsettled.store(false, Ordering::Relaxed);
            return Ok(NextRound::Never);
        }
        settled.map_err(|error| volume.writer.names().setback(error))?;
        if !is_fresh && confirmed.is_empty() {
            return Err(Setback::no_quorum());
        }
        Ok(NextRound::Pending(GOSSIP_TIME))
    }
}

impl Volume {
    /// Publishes an edit of `base`, and tracks it until it is settled. `changes` is required for a provisional edit.
    pub(crate) async fn publish_edit(
        &self,
        publisher: &mut Publisher,
        base: &Publication,
        new: NewVersion,
        changes: Vec<EntryChange>,
    ) -> Result<Publication> {
        let last = publisher.unsettled.last();
        let version = UnsettledVersion {
            sequence: now_milliseconds().max(last.map_or(0, |last| last.sequence + 1)),
            root: new.draft.root,
            base: (base.publisher, base.version, base.root),
            attributes: [base.lineage.attributes, new.draft.attributes],
            is_on_disk: new.terms.is_provisional,
            since: LocalTime(self.writer.names().now()),
        };
        // If a crash prevents the publication, this record is removed at the next attempt to settle it.
        if version.is_on_disk {
            self.saved().save(&version, changes).await?;
        }
        let published = new.publish(&self.writer, VersionChoices::default()).await;
        match &published {
            Ok(_) => publisher.unsettled.push(version),
            Err(_) => self.saved().forget(vec![version]).await?,
        }
        let excess = publisher.unsettled.len().saturating_sub(MAX_UNSETTLED);
        self.saved().forget(publisher.unsettled.drain(..excess).collect()).await?;
        self.watch_unsettled();
        published
    }

    fn saved(&self) -> UnsettledChanges<'_> {
        UnsettledChanges { store: &self.writer.deps.store, name: &self.name }
    }

    /// Returns the changes of `versions`, of which `own` is the last, in order.
    async fn changes_of(&self, versions: &[UnsettledVersion], own: &Publication) -> Result<Vec<EntryChange>> {
        let tree = self.writer.names().open_version(own.clone())?;
        let mut saved = self.saved().changes()?;
        let mut changes = Vec::new();
        for version in versions {
            if version.is_on_disk {
                changes.extend(saved.remove(&version.sequence).unwrap_or_default());
                continue;
            }
            let [old, new] = [version.base.2, version.root].map(|root| Cid { codec: tree.root().codec, ..root });
            let old = TreeRoots { content: old, attributes: version.attributes[0] };
            let new = TreeRoots { content: new, attributes: version.attributes[1] };
            changes.extend(Box::pin(entry_changes(&self.writer.trees().nodes(&tree), old, new)).await?);
        }
        Ok(changes)
    }

    /// Starts the task that settles this name's versions, unless it is already running.
    pub(crate) fn watch_unsettled(&self) {
        if !self.is_unsettled.swap(true, Ordering::Relaxed) {
            let plan = WorkerPlan {
                first: NextRound::Pending(GOSSIP_TIME),
                ..self.writer.names().worker_plan("settler", &self.name)
            };
            self.writer.deps.tasks.drive(plan, EditSettler { volume: self.clone() });
        }
    }

    /// Applies the unsettled changes to the current version, if this machine knows of a current version that lacks
    /// them.
    pub(crate) async fn rebase_if_behind(&self, publisher: &mut Publisher) {
        let _repeated_and_reported_by_the_settler = self.settle(publisher, None).await;
    }

    /// If the current version contains this machine's edits, stops tracking those up to the sequence number
    /// `confirmed`. Otherwise rebases them.
    async fn settle(&self, publisher: &mut Publisher, confirmed: Option<u64>) -> Result<()> {
        let (catalogue, name) = (&self.writer.deps.catalogue, self.published_name());
        while let Some(last) = publisher.unsettled.last() {
            let key = EntryKey::named(&self.writer.names().local(), &name);
            if catalogue.ledger().is_renumbering(&key).await {
                return Ok(());
            }
            let shared = catalogue.writable(&name);
            // Find versions by root, because a data directory restored from a backup renumbers its versions.
            let found = shared.timelines().iter().find_map(|line| Some((line, self.own_version(line, last.root)?)));
            let Some((line, own)) = found else {
                self.saved().forget(publisher.unsettled.pop().into_iter().collect()).await?;
                continue;
            };
            let mut settled = publisher.unsettled.len();
            if line.is_active() && !contains(line.current(), own) {
                self.rebase(publisher, line, own).await?;
            } else {
                settled = publisher.unsettled.partition_point(|version| Some(version.sequence) <= confirmed);
                if line.is_active() && settled > 0 && !self.follow_rename(&publisher.unsettled, line, own).await? {
                    self.check_revived(&publisher.unsettled, line, own).await?;
                }
            }
            return Ok(self.saved().forget(publisher.unsettled.drain(..settled).collect()).await?);
        }
        Ok(())
    }

    fn own_version<'a>(&self, line: &'a Timeline, root: Cid) -> Option<&'a Publication> {
        line.by(self.writer.names().local()).find(|own| own.is_content() && own.root == root)
    }

    /// Reapplies the unsettled changes, up to the version `own`, to the current version of `line`.
    async fn rebase(&self, publisher: &mut Publisher, line: &Timeline, own: &Publication) -> Result<()> {
        let current = line.current();
        let is_in_head = |version: &UnsettledVersion| {
            self.own_version(line, version.root).is_some_and(|published| contains(current, published))
        };
        let lacking = &publisher.unsettled[publisher.unsettled.iter().rposition(is_in_head).map_or(0, |at| at + 1)..];
        // The missing versions must form a chain from a base that the head contains. Otherwise `own` differs from the
        // head by more than these changes, and is already one side of a conflict.
        let is_change_of_head = lacking.first().is_some_and(|first| first.has_base_in(line, current, own.publisher))
            && lacking.windows(2).all(|pair| pair[1].base.2 == pair[0].root);
        let is_applied = is_change_of_head && own.wrapped_key == current.wrapped_key && {
            let changes = self.changes_of(lacking, own).await;
            match self.apply_again(publisher, current, own, changes).await {
                Err(why)
                    if self.writer.trees().is_lost(&why)
                        || matches!(why, FsError::NotFolder(_) | FsError::NoKey(_)) =>
                {
                    false
                }
                // Never apply only the readable part of the changes. A conflict keeps both versions intact.
                Err(FsError::Store(StoreError::Unreadable(_))) => false,
                applied => applied?,
            }
        };
        if !is_applied {
            self.writer.names().give_notice(FsNotice::Conflict { name: self.published_name() }).await?;
        }
        Ok(())
    }

    /// Publishes the changes of `own` that apply cleanly to `head`, and returns whether all of them did.
    async fn apply_again(
        &self,
        publisher: &mut Publisher,
        head: &Publication,
        own: &Publication,
        changes: Result<Vec<EntryChange>>,
    ) -> Result<bool> {
        let changes = changes?;
        let head = self.writer.names().open_version(head.clone())?;
        let groups = self.groups_for(&head, changes).await?;
        let committing = self.commit_edits(publisher, &head, &groups, CopyWait::default(), EditSource::Rebase(own));
        let receipt = Box::pin(committing).await?;
        let is_whole = receipt.placed.iter().all(Result::is_ok);
        let writer = self.writer.clone();
        drop(self.writer.deps.tasks.task(async move { writer.confirm(receipt, CopyWait::default()).await }));
        Ok(is_whole)
    }

    /// Returns the edits that replay `changes` on `head`, with one group for each change.
    async fn groups_for(&self, head: &EditableTree, mut changes: Vec<EntryChange>) -> Result<Vec<Vec<TreeEdit>>> {
        if self.writer.is_in_two_way(&head.head) {
            let trees = self.writer.trees();
            let replicas = head.head.replicas;
            let nodes = trees.nodes(head);
            for change in &mut changes {
                Box::pin(trees.put_modes_in_change(&nodes, change, replicas)).await?;
            }
        }
        Ok(changes.into_iter().map(EntryChange::into_group).collect())
    }

    /// Forwards the changes of `versions` to the new name, if they revived the old name of a renamed folder. Returns
    /// whether all changes applied, in which case the old name is removed again. Otherwise both names remain.
    async fn follow_rename(&self, versions: &[UnsettledVersion], line: &Timeline, own: &Publication) -> Result<bool> {
        let writer = &self.writer;
        let Some(mark) = line.versions().iter().find(|version| version.lineage.trash) else { return Ok(false) };
        // The old name must differ from the last version that the renaming machine knew by these changes only.
        let first = versions.iter().rposition(|version| version.has_base_in(line, mark, own.publisher));
        let Some(lacking) = first.map(|first| &versions[first..]) else { return Ok(false) };
        let is_chain = lacking.windows(2).all(|pair| pair[1].base.2 == pair[0].root);
        if !is_chain || own.continues(mark) || line.heads().any(|head| head != own) {
            return Ok(false);
        }
        let renamed = writer.names().renamed_to(line).await;
        let Some(renamed) = renamed.filter(|new| new.wrapped_key == own.wrapped_key && new.name != own.name) else {
            return Ok(false);
        };
        let changes = self.changes_of(lacking, own).await?;
        let renamed = writer.names().open_version(renamed)?;
        let forwarding = async {
            let groups = self.groups_for(&renamed, changes).await?;
            writer.forward_edits(&renamed, &groups, EditSource::Rebase(own)).await
        };
        let receipt = match forwarding.await {
            Err(why) if writer.trees().is_lost(&why) => return Ok(false),
            forwarded => writer.confirm(forwarded?, CopyWait::default()).await,
        };
        if receipt.placed.iter().any(Result::is_err) {
            let name = receipt.publication.name.unwrap_or_default();
            writer.names().give_notice(FsNotice::Unsaved { name, saved_as: self.published_name() }).await?;
            return Ok(false);
        }
        // This rename note redirects the writes that are still in the journal.
        writer.deps.catalogue.note_rename(line, &receipt.publication).await?;
        writer.withdraw(own.clone()).await?;
        Ok(true)
    }

    /// Handles an edit that cancelled a removal which its machine did not know of. If the name's content was freed
    /// meanwhile, publishes a version with only the files that `versions` wrote.
    async fn check_revived(&self, versions: &[UnsettledVersion], line: &Timeline, own: &Publication) -> Result<()> {
        let writer = &self.writer;
        let is_provisional = versions.iter().any(|version| version.is_on_disk);
        let was_withdrawn = line.versions().iter().any(|version| version.removed);
        if !is_provisional || !was_withdrawn || line.current() != own {
            return Ok(());
        }
        match writer.names().renew(own, |_| true).await {
            Err(why) if writer.trees().is_lost(&why) => {}
            renewed => return renewed.map(drop),
        }
        let tree = writer.names().open_version(own.clone())?;
        let mut nodes = writer.trees().nodes(&tree);
        let mut groups = Vec::new();
        for mut change in self.changes_of(versions, own).await? {
            if let Some(link) = change.content.new
                && !writer.is_stored(&nodes, &change.content.path, link, own.replicas).await?
            {
                continue;
            }
            if let Some(link) = change.attributes[1]
                && !writer.is_confirmed(&nodes, link, own.replicas).await?
            {
                change.attributes = [None; 2];
            }
            groups.push(change.into_group());
        }
        let empty = nodes.write(DirectoryEditor::default()).await?.cid;
        let admitted = vec![Ok(Placed::default()); groups.len()];
        let (nodes, roots, _) = writer.trees().apply_edits(&nodes, empty.into(), &groups, admitted, false).await?;
        let parent = VersionParent::Edit(Box::new(own.clone()));
        let mut commit = VersionCommit::new(writer, CommitTarget::editing(&tree, parent, CopyWait::default()));
        let (draft, _) = commit.store(&nodes, roots, own.kind).await?;
        let new = commit.finish(draft, own.lineage.writer, true)?;
        // Keep only the new version, because the earlier ones are no longer readable.
        let choices = VersionChoices { rule: Some(RetentionRule::Exactly(1)), ..VersionChoices::default() };
        let whole = new.publish(writer, choices).await?;
        writer.names().give_notice(FsNotice::Revived { name: self.published_name() }).await?;
        writer.confirm(Receipt::of(whole), CopyWait::default()).await;
        Ok(())
    }
}
