//! Reapplies this machine's edits to the real head when they were made on an outdated version.
//!
//! An edit is published at once, on the newest version that this machine knows. It stays *unsettled* until a quorum has
//! confirmed that the current version contains it, or until the barrier has passed it (every storing peer has completed
//! a catalogue sync since the edit). If a head appears that lacks the edit, its changes are applied again to that head.
//!
//! An edit made without a quorum is *provisional*. Its changes are also saved on disk, because the version that it
//! edited may have been freed by the time of the rebase.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, Worker, WorkerPlan};
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{EntryKey, Publication, Timeline, VersionParent},
    dag::{ChildLink, DirectoryEditor},
    replication::LocalTime,
};
use serde::{Deserialize, Serialize};

use super::{
    commit::{CommitTarget, EditSource, NewVersion, VersionChoices, VersionCommit},
    hooks::RetentionRule,
    receipt::Receipt,
    volume::{Publisher, Volume},
};
use crate::{
    Result,
    error::FsError,
    names::notices::FsNotice,
    records::KeyedByName as _,
    trees::{CopyWait, PathChange, Placed, TreeEdit, TreePath, apply_groups, diff},
};

const UNSETTLED: RecordTable<UnsettledRecord> = RecordTable::json(RecordKind::Unsettled)
    .decoded_by(|_, value| serde_json::from_slice(value).ok().filter(UnsettledRecord::is_valid));
pub(crate) const FORMATS: StoredFormats = &[&UNSETTLED];

/// How long to wait for gossip to deliver a concurrent edit from another machine.
const GOSSIP_TIME: Duration = Duration::from_secs(1);
/// Maximum number of unsettled versions per name: nine hours of continuous writes to a drive without a quorum. Beyond
/// that the oldest are forgotten, and a head that lacks them becomes a conflict.
const MAX_UNSETTLED: usize = 4096;
/// Maximum bytes of paths per record. After JSON escaping, this plus one more path fits the 64 KiB limit of a value.
const RECORD_PATH_BYTES: usize = 4096;

/// An edit published by this machine that the real head may not contain.
#[derive(Clone, Debug)]
pub(crate) struct UnsettledVersion {
    /// Orders the records of a name.
    sequence: u64,
    root: Cid,
    /// The version that was edited: its publisher, number and root.
    base: (PeerId, u64, Cid),
    is_on_disk: bool,
    /// When it was published.
    since: LocalTime,
}

impl UnsettledVersion {
    /// Returns whether `head` of `line` is or replaces the version that this machine, `local`, has edited.
    fn has_base_in(&self, line: &Timeline, head: &Publication, local: PeerId) -> bool {
        let (publisher, number, root) = self.base;
        // A base from a restored data directory may have been renumbered since, so it is found by its root.
        let edit = line.by(local).find(|own| own.root == self.root).map_or(u64::MAX, |own| own.version);
        let equal = line.by(publisher).filter(|of| of.root == root && (number..edit).contains(&of.version));
        if let Some(found) = equal.map(|of| of.version).min() {
            return head.contains(&publisher, found);
        }
        // Without a version of that root, the number identifies the base, unless a different version now has it.
        let is_other = |of: &Publication| of.version == number && of.root != root && of.lineage.revision.is_none();
        head.contains(&publisher, number) && !line.by(publisher).filter(|of| of.is_content()).any(is_other)
    }
}

/// A part of the changes of a provisional version. Each part repeats the fields of the version.
#[derive(Serialize, Deserialize)]
struct UnsettledRecord {
    name: String,
    sequence: u64,
    root: String,
    base: (String, u64, String),
    /// When the version was published, in seconds of running time.
    #[serde(default)]
    since: u64,
    /// Each path with its old and its new link.
    changes: Vec<(TreePath, RecordedLink, RecordedLink)>,
}

impl UnsettledRecord {
    fn version(&self) -> Option<UnsettledVersion> {
        let base = (self.base.0.parse().ok()?, self.base.1, self.base.2.parse().ok()?);
        Some(UnsettledVersion {
            sequence: self.sequence,
            root: self.root.parse().ok()?,
            base,
            is_on_disk: true,
            since: LocalTime(self.since),
        })
    }

    fn is_valid(&self) -> bool {
        // Validate the links too: an unparsable new link would be treated as a deletion.
        let mut links = self.changes.iter().flat_map(|(_, old, new)| [old, new]);
        self.version().is_some() && links.all(|link| link.is_none() || recorded_link(link).is_some())
    }
}

type RecordedLink = Option<(String, u64)>;

fn recorded_link(link: &RecordedLink) -> Option<ChildLink> {
    link.as_ref().and_then(|(cid, tsize)| Some(ChildLink { cid: cid.parse().ok()?, tsize: *tsize }))
}

/// Returns the unsettled versions that an earlier run left, in order within each name.
pub(crate) fn load(store: &Store) -> Result<Vec<(String, UnsettledVersion)>, StoreError> {
    let version = |(_, record): (_, UnsettledRecord)| record.version().map(|version| (record.name, version));
    let mut versions: Vec<_> = UNSETTLED.readable_of(store, None)?.into_iter().filter_map(version).collect();
    versions.dedup_by_key(|(name, version)| (name.clone(), version.sequence));
    Ok(versions)
}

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
        changes: Option<Vec<PathChange>>,
    ) -> Result<Publication> {
        let last = publisher.unsettled.last();
        let version = UnsettledVersion {
            sequence: now_milliseconds().max(last.map_or(0, |last| last.sequence + 1)),
            root: new.draft.root,
            base: (base.publisher, base.version, base.root),
            is_on_disk: new.terms.is_provisional,
            since: LocalTime(self.writer.names().now()),
        };
        // If a crash prevents the publication, this record is removed at the next attempt to settle it.
        if version.is_on_disk {
            self.save_changes(&version, changes.unwrap_or_default()).await?;
        }
        let published = new.publish(&self.writer, VersionChoices::default()).await;
        match &published {
            Ok(_) => publisher.unsettled.push(version),
            Err(_) => self.forget(vec![version]).await?,
        }
        let excess = publisher.unsettled.len().saturating_sub(MAX_UNSETTLED);
        self.forget(publisher.unsettled.drain(..excess).collect()).await?;
        self.watch_unsettled();
        published
    }

    fn record_key(&self, version: &UnsettledVersion, part: &[u8]) -> Bytes {
        UNSETTLED.key(&self.name, &[&version.sequence.to_be_bytes(), part].concat())
    }

    async fn save_changes(&self, version: &UnsettledVersion, changes: Vec<PathChange>) -> Result<(), StoreError> {
        let link = |link: Option<ChildLink>| link.map(|link| (link.cid.to_string(), link.tsize));
        let (mut parts, mut bytes) = (vec![Vec::new()], 0);
        for PathChange { path, old, new } in changes {
            if bytes > RECORD_PATH_BYTES {
                parts.push(Vec::new());
                bytes = 0;
            }
            // The two links take about as much space as a 40-byte name after escaping.
            bytes += 40 + path.iter().map(|name| name.len() + 1).sum::<usize>();
            let last = parts.len() - 1;
            parts[last].push((path, link(old), link(new)));
        }
        let (publisher, number, root) = version.base;
        let record = |(part, changes): (u32, _)| {
            let base = (publisher.to_string(), number, root.to_string());
            let (name, sequence, root) = (self.name.clone(), version.sequence, version.root.to_string());
            let record = UnsettledRecord { name, sequence, root, base, since: version.since.0, changes };
            (self.record_key(version, &part.to_be_bytes()), Some(UNSETTLED.encode(&record)))
        };
        self.writer.deps.store.change_records((0..).zip(parts).map(record).collect()).await
    }

    /// Returns the changes of `versions`, of which `own` is the last, in order.
    async fn changes_of(&self, versions: &[UnsettledVersion], own: &Publication) -> Result<Vec<PathChange>> {
        let tree = self.writer.names().open_version(own.clone())?;
        let saved = UNSETTLED.list(&self.writer.deps.store, &UNSETTLED.key(&self.name, &[]))?;
        let mut changes = Vec::new();
        for version in versions {
            if !version.is_on_disk {
                let [old, new] = [version.base.2, version.root].map(|root| Cid { codec: tree.root().codec, ..root });
                changes.extend(diff(&self.writer.trees().nodes(&tree), old, new).await?);
                continue;
            }
            let first = saved.partition_point(|(_, part)| part.sequence < version.sequence);
            let parts = saved[first..].iter().map(|(_, part)| part).take_while(|of| of.sequence == version.sequence);
            for (path, old, new) in parts.flat_map(|part| &part.changes) {
                changes.push(PathChange { path: path.clone(), old: recorded_link(old), new: recorded_link(new) });
            }
        }
        Ok(changes)
    }

    async fn forget(&self, versions: Vec<UnsettledVersion>) -> Result<(), StoreError> {
        let (store, mut removals) = (&self.writer.deps.store, Vec::new());
        for version in versions.iter().filter(|version| version.is_on_disk) {
            for record in UNSETTLED.each_readable(store, &self.record_key(version, &[])) {
                removals.push((record?.0, None));
            }
        }
        if removals.is_empty() { Ok(()) } else { store.change_records(removals).await }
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
                self.forget(publisher.unsettled.pop().into_iter().collect()).await?;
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
            return Ok(self.forget(publisher.unsettled.drain(..settled).collect()).await?);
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
        changes: Result<Vec<PathChange>>,
    ) -> Result<bool> {
        let groups: Vec<_> = changes?.into_iter().map(|change| vec![TreeEdit::Swap(change)]).collect();
        let head = self.writer.names().open_version(head.clone())?;
        let committing = self.commit_edits(publisher, &head, &groups, CopyWait::default(), EditSource::Rebase(own));
        let receipt = Box::pin(committing).await?;
        let is_whole = receipt.placed.iter().all(Result::is_ok);
        let writer = self.writer.clone();
        drop(self.writer.deps.tasks.task(async move { writer.confirm(receipt, CopyWait::default()).await }));
        Ok(is_whole)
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
        let groups: Vec<_> = changes.into_iter().map(|change| vec![TreeEdit::Swap(change)]).collect();
        let receipt = match writer
            .forward_edits(&writer.names().open_version(renamed)?, &groups, EditSource::Rebase(own))
            .await
        {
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
        for change in self.changes_of(versions, own).await? {
            match change.new {
                Some(link) if !writer.is_stored(&nodes, &change.path, link, own.replicas).await? => {}
                _ => groups.push(vec![TreeEdit::Swap(change)]),
            }
        }
        let empty = nodes.write(DirectoryEditor::default()).await?.cid;
        let (nodes, root, _) = apply_groups(&nodes, empty, &groups, vec![Ok(Placed::default()); groups.len()]).await?;
        let parent = VersionParent::Edit(Box::new(own.clone()));
        let mut commit = VersionCommit::new(writer, CommitTarget::editing(&tree, parent, CopyWait::default()));
        let (draft, _) = commit.store(&nodes, root.into(), own.kind).await?;
        let new = commit.finish(draft, own.lineage.writer, true)?;
        // Keep only the new version, because the earlier ones are no longer readable.
        let choices = VersionChoices { rule: Some(RetentionRule::Exactly(1)), ..VersionChoices::default() };
        let whole = new.publish(writer, choices).await?;
        writer.names().give_notice(FsNotice::Revived { name: self.published_name() }).await?;
        writer.confirm(Receipt::of(whole), CopyWait::default()).await;
        Ok(())
    }
}
