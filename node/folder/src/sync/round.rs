//! One round of a synced folder: walks what changed, decides which deletions count, and publishes.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use p2p_node_cluster::{copies::replicate::ReplicationOptions, names::catalogue::now_milliseconds};
use p2p_node_content::{
    ingest::{AddError, NoPreviousVersion, PreviousVersion, ReadOptions, StagedFolder},
    inspect::ReadError,
};
use p2p_node_fs::{
    Author, Durability, FsError, KeyChoice, Receipt, Transaction, TreeParent, TreeRequest, View, folder_base,
    tree::{EditableTree, RemovedEntries, TreePath, WhenTaken},
};
use p2p_node_util::{io_reason::SkippedEntry, progress::JobProgress};
use p2p_protocol::{
    Cid,
    catalogue::{BaseVersion, ContentKind, Publication, VersionParent, WriterKind},
    dag::ChildLink,
};
use tokio::{sync::watch, time::Instant};

use super::{
    FolderSyncError, Result, SyncDecision,
    changes::{ChangedPaths, changed_path},
    check_folder,
    guide::{PreviousLinks, RoundGuide, UNMOUNTED},
    lock,
    standing::{FolderStanding, NameDispute},
    worker::SyncWorker,
};

/// The period over which vanished files are added up.
const DELETION_WINDOW: Duration = Duration::from_secs(3600);
/// Deletions are unusual from this many files on, if these are also a fifth of the folder.
const MIN_UNUSUAL: u64 = 20;

/// What a round is to do.
#[derive(Clone, Debug)]
pub(super) struct RoundPlan {
    pub(super) changed: ChangedPaths,
    /// What the user decided, if a command asked for the round.
    pub(super) decision: Option<SyncDecision>,
    /// Whether the user lets an empty folder replace content.
    pub(super) allow_empty: bool,
    /// Whether every file is read, because chunks that the scan record names are gone.
    pub(super) reread: bool,
    pub(super) progress: watch::Sender<JobProgress>,
}

/// Returns whether so many of a folder's files vanished that an accident is likely.
fn is_unusual(vanished: u64, files: u64) -> bool {
    vanished >= MIN_UNUSUAL && vanished >= files / 5
}

impl SyncWorker {
    /// Runs a round, and returns the version if it made one.
    pub(super) async fn round(&mut self, plan: RoundPlan) -> Result<Option<Receipt>> {
        let fs = self.deps.fs.clone();
        let (path, name) = (self.record.path(), self.record.name.clone());
        let is_first = self.record.base.is_none();
        check_folder(&path).await?;
        if plan.decision.is_some() {
            fs.refresh(std::slice::from_ref(&name)).await;
        }
        let folder = folder_base::identify_async(&path).await;
        let recalled = folder.and_then(|id| folder_base::recall(&self.deps.catalogue, &name, &id));
        let mut standing = FolderStanding::of(&fs, &self.record, recalled);
        let heads_before = FolderStanding::of(&fs, &self.record, None).heads;

        // A confirmation answers the one question that the folder's state shows.
        let (confirms, replaces) =
            (plan.decision == Some(SyncDecision::Confirm), plan.decision == Some(SyncDecision::Replace));
        let takes_over = replaces || confirms && !self.record.deletions_wait && standing.dispute.is_some();
        let deletes = replaces || confirms && !takes_over;
        let accepts_mounts = is_first || deletes && (replaces || !self.record.deletions_wait);
        match (&standing.dispute, &mut standing.parent) {
            (Some(NameDispute::Removed(_)), _) if !confirms && !replaces => return Ok(None),
            (_, parent) if replaces => *parent = VersionParent::Everything,
            (_, VersionParent::Folder(base)) if takes_over => {
                standing.heads.iter().for_each(|head| base.take_over(head))
            }
            _ => {}
        }
        // The date keeps a data directory from a backup from using a mark again.
        let sequence = now_milliseconds().max(standing.sequence + 1);
        let options = &self.record.options;
        let request = TreeRequest {
            name: Some(name.clone()),
            parent: TreeParent::Given(standing.parent),
            folder,
            replicas: options.replicas,
            key: if options.encrypt { KeyChoice::Random } else { KeyChoice::Inherited },
            preserve: options.preserve.then_some(true),
            // A folder that was emptied has had its own question.
            allow_empty: plan.allow_empty || !is_first && !takes_over,
            is_resumed: !is_first,
            ..TreeRequest::default()
        };
        let mut transaction = fs.begin_tree(request, Author::Sync(sequence)).await?;
        let previous = self.usable(standing.previous.clone(), &transaction, &plan).await?;
        let is_whole = plan.reread || previous.is_none() || !standing.is_exact;
        let changed = if is_whole { ChangedPaths::everything() } else { plan.changed.clone() };
        let plan = RoundPlan { changed, ..plan };
        let staged = self.walk(&plan, previous.as_ref(), &transaction, accepts_mounts).await?;
        // A long walk, or a start before the peers were reached, must not publish over a version that it did not see.
        transaction.refresh().await;
        if FolderStanding::of(&fs, &self.record, None).heads != heads_before {
            return Err(FsError::Changed(name).into());
        }
        let StagedFolder { link, files, mut skipped } = staged;
        let removed = match &previous {
            _ if deletes => Some(RemovedEntries::default()),
            Some(previous) => match fs.removed_entries(previous, link.cid).await {
                Err(why) if plan.reread && self.is_beyond_reach(&why) => None,
                removed => Some(removed?),
            },
            None => None,
        };
        // Without the previous version, only the count of files shows that some have vanished.
        let had_folder = standing.previous.as_ref().is_some_and(|old| old.kind != ContentKind::File);
        let has_shrunk = is_unusual(self.record.files.saturating_sub(files), self.record.files);
        if removed.is_none() && had_folder && (!skipped.is_empty() || has_shrunk) {
            return Err(FolderSyncError::NewKey(name));
        }
        let is_emptied = plan.changed.is_everything() && files == 0;
        let counted = plan.changed.is_everything().then_some(files);
        for (path, link) in self.put_back(removed.unwrap_or_default(), (counted, is_emptied), &mut skipped) {
            transaction.put(&path, link, WhenTaken::Refuse);
        }
        self.revisit.extend(skipped.iter().map(|entry| changed_path(&path, Path::new(&entry.path))));
        self.skipped = skipped.into();

        let replicas = transaction.replicas();
        let is_marked = |old: &Publication| old.writer_kind() == Some(WriterKind::Sync) && old.replicas == replicas;
        let is_settled = previous.as_ref().is_some_and(|old| is_marked(&old.head) || standing.dispute.is_some());
        let is_saved = |root: Cid| standing.is_exact && root.hash == link.cid.hash && !plan.reread;
        if !is_first && !takes_over && is_settled && previous.as_ref().is_some_and(|old| is_saved(old.root())) {
            self.save().await?;
            return Ok(None);
        }
        self.record.sequence = sequence;
        self.save().await?;
        // After a loss, every chunk is confirmed.
        transaction.set_root(link.cid, previous.filter(|_| !plan.reread));
        let version = transaction.commit(Durability::Copies).await?;
        let publication = &version.publication;
        self.record.base = Some(BaseVersion::of(publication).to_bytes());
        // A tree that is sent again unchanged makes no version.
        self.record.base_sequence = publication.lineage.writer.map_or(sequence, |writer| writer.sequence);
        (self.record.version, self.record.time_milliseconds) =
            (Some(publication.version), publication.time_milliseconds);
        self.save().await?;
        Ok(Some(version))
    }

    /// Returns the `previous` version if it is a folder with the key of the next, and can be read. Fails if a part of it
    /// must be sent again. A whole scan checks that if a user waits for it, or if a machine has come or gone.
    async fn usable(
        &mut self,
        previous: Option<Publication>,
        next: &Transaction,
        plan: &RoundPlan,
    ) -> Result<Option<EditableTree>> {
        let fs = &self.deps.fs;
        let folder = previous.filter(|old| matches!(old.kind, ContentKind::Directory | ContentKind::Sealed));
        let tree = folder.and_then(|old| fs.open_version(old).ok()).filter(|old| old.content_key() == next.key());
        let Some(tree) = tree else { return Ok(None) };
        if plan.reread {
            let read = View::of(fs, tree.clone()).is_directory(&[]).await;
            return Ok(Some(tree).filter(|_| !read.is_err_and(|why| self.is_beyond_reach(&why))));
        }
        let peer_changes = Some(*self.deps.locate.changes().borrow());
        let is_due = plan.decision.is_some() || plan.changed.is_everything() && self.copies_checked != peer_changes;
        if is_due && self.deps.locate.reachable() > 0 {
            if !fs.has_copies(&tree.head).await? {
                return Err(FsError::Unavailable(tree.name).into());
            }
            self.copies_checked = peer_changes;
        }
        Ok(Some(tree))
    }

    /// Returns whether an error means that a chunk is on none of the machines, and not just that this one is offline.
    fn is_beyond_reach(&self, why: &FsError) -> bool {
        let is_offline = self.deps.locate.reachable() == 0 && !self.deps.locate.missing().is_empty();
        matches!(why, FsError::Read(ReadError::Missing { .. })) && !is_offline
    }

    /// Stores what is new in the changed directories.
    async fn walk(
        &mut self,
        plan: &RoundPlan,
        previous: Option<&EditableTree>,
        transaction: &Transaction,
        accepts_mounts: bool,
    ) -> Result<StagedFolder> {
        let guide = Arc::new(RoundGuide {
            changed: plan.changed.clone(),
            watcher: self.watcher.clone(),
            resends_directories: self.record.has_put_back,
            accepts_mounts,
            mounts: if accepts_mounts { BTreeSet::new() } else { self.record.mounts.clone() }.into(),
            postponed_before: (plan.decision.is_none() && previous.is_some()).then(|| self.postponed.clone()),
            postponed: Default::default(),
        });
        let links: Arc<dyn PreviousVersion> = match previous {
            Some(previous) => Arc::new(PreviousLinks::new(&self.deps.fs, previous)),
            None => Arc::new(NoPreviousVersion),
        };
        let (key, preserve, wanted) = (transaction.key(), transaction.preserves(), transaction.replicas());
        let exclude = self.record.options.exclude.clone();
        let read =
            ReadOptions { key, exclude, preserve, keep_going: true, reread: plan.reread, ..ReadOptions::default() };
        let (path, options) = (self.record.path(), (read, ReplicationOptions { wanted, wait: None, local: false }));
        let staged = match self.deps.ingest.stage_folder(&path, options, (guide.clone(), links), &plan.progress).await {
            Err(AddError::Unreadable(failures)) => {
                Err(FolderSyncError::Unreadable { path, why: failures.first_reason() })?
            }
            staged => staged?,
        };
        self.record.mounts = lock(&guide.mounts).clone();
        self.postponed = lock(&guide.postponed).clone();
        if !self.postponed.is_empty() {
            self.inbox.report(self.postponed.keys().cloned());
        }
        Ok(staged)
    }

    /// Returns the entries to put back, which must not count as deleted yet. `counted` is the number of files on the disk.
    fn put_back(
        &mut self,
        RemovedEntries { mut entries, files: vanished }: RemovedEntries,
        (counted, is_emptied): (Option<u64>, bool),
        skipped: &mut Vec<SkippedEntry>,
    ) -> Vec<(TreePath, ChildLink)> {
        // Some systems remove the mount point together with the disk.
        let has_mount = |path: &TreePath| self.record.mounts.iter().any(|mount| mount.starts_with(path));
        let mut kept: Vec<_> = entries.extract_if(.., |(path, _)| has_mount(path)).collect();
        for (path, _) in &kept {
            let path = self.record.path().join(path.join("/")).to_string_lossy().into_owned();
            skipped.push(SkippedEntry { path, reason: format!("{UNMOUNTED}; its previous version is kept") });
        }
        let vanished = if entries.is_empty() { 0 } else { vanished };
        self.deleted.retain(|(at, _)| at.elapsed() < DELETION_WINDOW);
        let earlier: u64 = self.deleted.iter().map(|(_, files)| files).sum();
        // Both counts are of the files that were there an hour ago, or came since.
        let files = counted.map_or(self.record.files, |counted| counted + vanished + earlier);
        let waits = vanished > 0 && (self.record.deletions_wait || is_emptied || is_unusual(vanished + earlier, files));
        if waits {
            kept.append(&mut entries);
        } else if vanished > 0 {
            self.deleted.push((Instant::now(), vanished));
        }
        (self.record.files, self.record.deletions_wait, self.record.has_put_back) = (files, waits, !kept.is_empty());
        self.vanished = vanished;
        self.revisit.extend(kept.iter().map(|(path, _)| path.clone()));
        kept
    }

    async fn save(&self) -> Result<()> {
        self.record.save(&self.deps.store).await?;
        self.view.send_modify(|view| view.record = self.record.clone());
        Ok(())
    }
}
