//! Runs one round of one-way sync: walks the changed paths, decides which deletions to commit, and publishes a version.

use std::{
    collections::{BTreeSet, HashSet},
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures::FutureExt as _;
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_content::{
    ingest::{AddError, InheritedRules, NeededRules, NoPreviousVersion, PreviousVersion, ReadOptions, StagedFolder},
    inspect::ReadError,
};
use p2p_node_util::{
    io_reason::{SkipCause, SkippedEntry},
    progress::JobProgress,
};
use p2p_node_vfs::{
    Author, CopyWait, Durability, EditableTree, FsError, KeyChoice, Receipt, Transaction, TreeParent, TreeRequest,
    View, folder_base,
    trees::{LossKind, TreePath, WhenTaken},
};
use p2p_protocol::catalogue::{BaseVersion, ContentKind, Lineage, Publication, VersionParent, WriterKind};
use p2p_protocol::chunker::ChunkerKind;
use tokio::sync::watch;

use super::{
    OneWayRounds,
    guide::{GuideFindings, RoundGuide, UNMOUNTED, WalkScope},
    losses::{self, LocalChanges, RetainedEntries, RoundRights},
    previous::{PreviousLinks, PreviousOfWalk},
    standing::{FolderStanding, NameDispute},
};
use crate::sync::{
    FolderSyncError, Result, SyncDecision,
    changes::{ChangedPaths, changed_path},
    check_folder, lock,
    loss_watch::LossSigns,
    plan::is_unusual,
    unblock,
    verify::{ReportedDifferences, check_resolved},
    worker::FolderWorker,
};

/// The parameters of a sync round.
#[derive(Clone, Default, Debug)]
pub(super) struct RoundOrder {
    pub(super) changed: ChangedPaths,
    /// The files that may have changed even though their size and times have not.
    pub(super) closed: HashSet<TreePath>,
    /// What the user decided, if a command asked for the round.
    pub(super) decision: Option<SyncDecision>,
    /// Whether the user allows an empty folder to replace a version that has content.
    pub(super) allow_empty: bool,
    /// Whether to read every file, because chunks that the scan cache refers to are gone.
    pub(super) reread: bool,
    /// Whether this round saves only small changes, alongside the upload of another round.
    pub(super) overtakes: bool,
    pub(super) progress: watch::Sender<JobProgress>,
}

impl RoundOrder {
    fn copy_wait(&self) -> CopyWait {
        if self.decision.is_some() { CopyWait::default() } else { CopyWait::BACKGROUND }
    }
}

/// The open transaction for a round's version, with the earlier versions that it builds on.
struct BegunVersion {
    transaction: Transaction,
    standing: FolderStanding,
    /// The previous version, if the walk can take entries from it.
    previous: Option<EditableTree>,
    heads_before: Vec<Publication>,
    rights: RoundRights,
    sequence: u64,
    is_first: bool,
}

/// What a walk has found.
struct FinishedWalk {
    staged: StagedFolder,
    found: GuideFindings,
    /// Whether rounds for small files published versions during the walk.
    is_overtaken: bool,
}

impl BegunVersion {
    /// Returns whether the previous version is the folder's last state, which a walk can build on.
    fn is_continuation(&self) -> bool {
        let is_alike = |old: &EditableTree| {
            let Lineage { terms, attributes, .. } = &old.head.lineage;
            terms.map_or(attributes.is_some(), |terms| terms.policy.preserve) == self.transaction.preserves()
        };
        self.standing.is_exact && self.previous.as_ref().is_some_and(is_alike)
    }

    /// Returns whether the version may contain only some of the changes. It may not if the user has made a decision,
    /// because that applies to one complete tree.
    fn may_be_partial(&self, order: &RoundOrder) -> bool {
        let is_plain = matches!(order.decision, None | Some(SyncDecision::Scan)) && !order.reread;
        is_plain && (self.standing.previous.is_none() || self.is_continuation() && !self.is_first)
    }
}

impl FolderWorker<OneWayRounds> {
    /// Begins the next version, unless the name is removed.
    async fn begin_version(&mut self, order: &RoundOrder) -> Result<Option<BegunVersion>> {
        let fs = self.deps.fs.clone();
        let (path, name) = (self.record.path(), self.record.name.clone());
        let is_first = self.record.base.is_none();
        check_folder(&path).await?;
        self.recall_patterns().await?;
        if order.decision.is_some() {
            fs.names().refresh(std::slice::from_ref(&name)).await;
        }
        let folder = folder_base::identify_async(&path).await;
        let recalled = folder.and_then(|id| folder_base::recall(&self.deps.catalogue, &name, &id));
        let mut standing = FolderStanding::of(&fs, &self.record, recalled);
        if is_first && order.decision.is_none() {
            standing.spare_own_adds(&fs);
        }
        let heads_before = FolderStanding::of(&fs, &self.record, None).heads;

        let rights = losses::rights(order.decision, &self.record, standing.dispute.is_some());
        let takes_over = rights.takes_over;
        let replaces = order.decision == Some(SyncDecision::Replace);
        let confirms = order.decision == Some(SyncDecision::Confirm);
        match (&standing.dispute, &mut standing.parent) {
            (Some(NameDispute::Removed(_)), _) if !confirms && !replaces => {
                self.busy = Default::default();
                return Ok(None);
            }
            (_, parent) if replaces => *parent = VersionParent::Everything,
            (_, VersionParent::Folder(base)) if takes_over => {
                standing.heads.iter().for_each(|head| base.take_over(head))
            }
            _ => {}
        }
        // Using the current time prevents a data directory that was restored from a backup from reusing a sequence
        // number.
        let sequence = now_milliseconds().max(standing.sequence + 1);
        let options = &self.record.options;
        let request = TreeRequest {
            name: Some(name.clone()),
            parent: TreeParent::Given(standing.parent.clone()),
            folder,
            replicas: self.record.copies_to_ask_for(standing.previous.is_none()),
            key: if options.encrypt { KeyChoice::Random } else { KeyChoice::Inherited },
            preserve: (options.preserve || options.no_preserve).then_some(options.preserve),
            // If an existing folder was emptied, the deletion guard has already asked the user about that.
            allow_empty: order.allow_empty || !is_first && !takes_over,
            is_resumed: !is_first,
            wait: order.copy_wait(),
            ..TreeRequest::default()
        };
        let transaction = fs.writer().begin_tree(request, Author::Sync(sequence)).await?;
        let previous = self.usable(standing.previous.clone(), &transaction, order).await?;
        Ok(Some(BegunVersion { transaction, standing, previous, heads_before, rights, sequence, is_first }))
    }

    /// Restarts the transaction on top of the versions that small rounds published during the walk, and includes their
    /// changes.
    async fn begin_above_small_rounds(&mut self, begun: &BegunVersion) -> Result<BegunVersion> {
        let changed = FsError::Changed(self.record.name.clone());
        let again = self.begin_version(&RoundOrder::default()).await?;
        let mut again = again.filter(BegunVersion::is_continuation).ok_or(changed.clone())?;
        let (Some(before), Some(now)) = (&begun.previous, &again.previous) else { return Err(changed.into()) };
        if before.content_key() != now.content_key() {
            return Err(changed.into());
        }
        self.take_over(before, now, &mut again.transaction).await?;
        Ok(again)
    }

    /// Runs a round, and returns the version if it made one.
    pub(super) async fn round(&mut self, order: RoundOrder) -> Result<Option<Receipt>> {
        let fs = self.deps.fs.clone();
        let (path, name) = (self.record.path(), self.record.name.clone());
        self.direction.has_more = false;
        let began = UNIX_EPOCH.elapsed().unwrap_or_default();
        self.direction.base_began.get_or_insert(began);
        let Some(mut begun) = self.begin_version(&order).await? else { return Ok(None) };
        let is_whole = order.reread || !begun.is_continuation();
        if order.overtakes && is_whole {
            return Err(FsError::Changed(name).into());
        }
        if is_whole && begun.standing.is_exact {
            ReportedDifferences::new(self.deps.clone(), self.view.subscribe()).check_unwritten(&order.progress).await;
        }
        self.check_for_damage().await;
        if begun.previous.is_none() && begun.standing.previous.is_some() {
            check_resolved(&self.deps.store, &name, &path).await?;
        }
        let changed = if is_whole { ChangedPaths::everything() } else { order.changed.clone() };
        let order = RoundOrder { changed, ..order };
        let FinishedWalk { staged, found, is_overtaken } = self.walk(&order, &begun).await?;
        // Compare with the version that the walk started from, so that files which small rounds have added since do not
        // count as deleted.
        let previous = begun.previous.clone();
        let has_unread = order.overtakes || !found.later.is_empty();
        self.direction.has_more = has_unread && !order.overtakes;
        if has_unread && !found.has_read && !is_overtaken {
            // There is nothing to publish yet. The directory nodes built by this walk are then in no version, so the
            // next walk must resend them.
            self.record.one_way_mut().has_put_back = true;
            self.revisit.merge(order.changed.clone());
            self.end_intake(&order, &found);
            self.save().await?;
            return Ok(None);
        }
        if is_overtaken {
            begun = BegunVersion { is_first: begun.is_first, ..self.begin_above_small_rounds(&begun).await? };
        }
        let BegunVersion { mut transaction, standing, previous: base, heads_before, rights, sequence, is_first } =
            begun;
        let RoundRights { takes_over, deletes, .. } = rights;
        // After a long walk, or a start before peers were reachable, there may be a newer version. Do not publish over
        // it.
        transaction.refresh().await;
        if FolderStanding::of(&fs, &self.record, None).heads != heads_before {
            return Err(FsError::Changed(name).into());
        }
        let StagedFolder { link, attributes, files, mut skipped, notes, unmatched, sent } = staged;
        self.direction.notes = notes;
        self.direction.unmatched = unmatched;
        self.direction.has_changed_link =
            !order.changed.is_everything() && (self.direction.has_changed_link || found.has_changed_link);
        let lost = match &previous {
            _ if deletes => Some(Vec::new()),
            Some(previous) => match fs.trees().lost_entries(previous, link.cid).await {
                Err(why) if order.reread && self.is_beyond_reach(&why) => None,
                lost => Some(lost?),
            },
            None => None,
        };
        // If the previous version is unavailable, only a drop in the file count shows that files were deleted.
        let had_folder = standing.previous.as_ref().is_some_and(|old| old.kind != ContentKind::File);
        let has_shrunk = is_unusual(self.record.one_way().files.saturating_sub(files), self.record.one_way().files);
        if lost.is_none() && had_folder && (!skipped.is_empty() || has_unread || has_shrunk) {
            return Err(FolderSyncError::NewKey(name));
        }
        if deletes {
            self.record.deleted.confirm();
        }
        // Files from uploads and in-place edits were never in a new folder, so their absence needs confirmation before
        // it counts as a deletion.
        if is_first && previous.as_ref().is_some_and(|old| super::standing::is_edited(&old.head)) {
            self.record
                .hold_deletions(self.record.deletions_wait() || lost.as_ref().is_some_and(|lost| !lost.is_empty()));
        }
        let changes = LocalChanges {
            lost: lost.unwrap_or_default(),
            files: order.changed.is_everything().then_some(files),
            repositories: found.repositories.clone(),
            has_unread,
            deleted_lately: self.record.deleted.count(fs.names().running_seconds()),
        };
        let Some(deletions) = losses::decide(&self.record, changes) else {
            // The directory nodes built by this walk are in no version, so the next walk must resend them.
            self.record.one_way_mut().has_put_back = true;
            return Box::pin(self.round(RoundOrder { changed: ChangedPaths::everything(), ..order })).await;
        };
        if !has_unread {
            self.count_deletions(&deletions);
        }
        self.put_back(deletions, previous.as_ref(), &mut transaction, &mut skipped).await?;
        self.record.one_way_mut().has_put_back |= is_overtaken || order.overtakes;
        self.revisit.merge(found.later.clone());
        self.revisit.extend(skipped.iter().map(|entry| changed_path(&path, Path::new(&entry.path))));
        if !order.overtakes {
            self.direction.skipped = skipped.into();
        }

        let replicas = transaction.replicas();
        let is_marked = |old: &Publication| old.writer_kind() == Some(WriterKind::Sync) && old.replicas == replicas;
        let is_settled = previous.as_ref().is_some_and(|old| is_marked(&old.head) || standing.dispute.is_some());
        let is_same =
            |old: &EditableTree| old.root().hash == link.cid.hash && old.head.lineage.attributes == attributes;
        let is_saved = standing.is_exact && !order.reread && previous.as_ref().is_some_and(is_same);
        if !is_first && !takes_over && is_settled && is_saved {
            self.end_intake(&order, &found);
            self.save().await?;
            return Ok(None);
        }
        self.record.sequence = sequence;
        self.save().await?;
        // After data loss (`reread`), no base is trusted, so every chunk is confirmed.
        match sent.filter(|_| previous.is_none()) {
            Some(sent) => transaction.set_sent_root(link.cid, attributes, sent),
            None => transaction.set_root(link.cid, attributes, base.filter(|_| !order.reread)),
        }
        let version = transaction.commit(Durability::Copies).await?;
        self.end_intake(&order, &found);
        let publication = &version.publication;
        self.record.base = Some(BaseVersion::of(publication).to_bytes());
        // Resending an unchanged tree makes no new version, so take the sequence number from the publication.
        self.record.one_way_mut().base_sequence = publication.lineage.writer.map_or(sequence, |writer| writer.sequence);
        self.direction.base_began = Some(began);
        (self.record.version, self.record.time_milliseconds) =
            (Some(publication.version), publication.time_milliseconds);
        self.save().await?;
        Ok(Some(version))
    }

    /// Records that every file which the walk has read is now saved.
    fn end_intake(&mut self, order: &RoundOrder, found: &GuideFindings) {
        let watch = &mut *lock(&self.save_watch);
        if order.overtakes {
            watch.note_saved(&found.read_in_passing);
            if found.allowance.is_used_up && found.has_read {
                self.inbox.report(found.later.paths().cloned());
            }
        } else {
            if found.later.is_empty() {
                self.direction.renames = Default::default();
            }
            lock(&self.intake).succeed(!found.later.is_empty());
            watch.keep_unsaved(|path| found.unsaved.contains(path) || self.busy.has(path));
        }
        watch.note_busy(&self.busy);
    }

    /// Returns the `previous` version if it is a readable folder with the same key as the next version. Fails if part
    /// of it is lost and must be sent again. That check runs if a user is waiting for the round, or on a full scan if
    /// there are new [`LossSigns`].
    async fn usable(
        &mut self,
        previous: Option<Publication>,
        next: &Transaction,
        order: &RoundOrder,
    ) -> Result<Option<EditableTree>> {
        let fs = &self.deps.fs;
        let folder = previous.filter(|old| matches!(old.kind, ContentKind::Directory | ContentKind::Sealed));
        let tree =
            folder.and_then(|old| fs.names().open_version(old).ok()).filter(|old| old.content_key() == next.key());
        let Some(tree) = tree else { return Ok(None) };
        if order.reread {
            let read = View::of(fs.names(), tree.clone()).is_directory(&[]).await;
            let is_unreachable = read.is_err_and(|why| self.is_beyond_reach(&why));
            return Ok((!is_unreachable).then_some(tree));
        }
        let signs = LossSigns::now(&self.deps);
        let is_due = order.decision.is_some()
            || order.changed.is_everything() && signs.are_new_since(self.losses_checked.as_ref());
        if is_due && signs.can_be_checked(&self.deps) {
            if !fs.names().has_copies(&tree.head).await? {
                return Err(FsError::Unavailable(tree.name).into());
            }
            self.losses_checked = Some(signs);
        }
        Ok(Some(tree))
    }

    /// Returns whether an error means that no machine has a chunk, as opposed to this machine being offline.
    fn is_beyond_reach(&self, why: &FsError) -> bool {
        let is_offline = self.deps.locate.reachable() == 0 && !self.deps.locate.missing().is_empty();
        matches!(why, FsError::Read(ReadError::Missing { .. })) && !is_offline
    }

    /// Passes the renames that the watches have reported to the rename tracker, for files that are in the `previous`
    /// version.
    async fn track_renames(&mut self, previous: &EditableTree) -> std::io::Result<()> {
        let reported = std::mem::take(&mut *lock(&self.inbox.renames));
        if reported.is_empty() {
            return Ok(());
        }
        self.direction.renames.extend(&reported);
        let top = self.watcher.root.clone();
        // Allow 2 s of slack, because file systems round timestamps.
        let since = self.direction.base_began.unwrap_or_default().saturating_sub(Duration::from_secs(2));
        let reported = tokio::task::spawn_blocking(move || reported.with_changed_files(&top, since)).await?;
        let old_paths = ChangedPaths::exactly(reported.old_paths());
        let sizes = self.saved_sizes(&old_paths, previous).await;
        if !sizes.is_empty() {
            let top = self.watcher.root.clone();
            let renames = lock(&self.intake).renames.clone();
            tokio::task::spawn_blocking(move || reported.track(&top, &renames, |from| sizes.get(from).copied()))
                .await?;
        }
        Ok(())
    }

    /// Walks the changed directories, and stores their new content.
    async fn walk(&mut self, order: &RoundOrder, begun: &BegunVersion) -> Result<FinishedWalk> {
        let BegunVersion { transaction, rights: RoundRights { accepts_mounts, .. }, .. } = begun;
        let accepts_mounts = *accepts_mounts;
        let previous = begun.previous.as_ref();
        if let Some(previous) = previous {
            self.track_renames(previous).await?;
        }
        let may_be_partial = begun.may_be_partial(order);
        let scope = match previous {
            Some(previous) if order.overtakes => {
                WalkScope::Overtaking(self.saved_sizes(&order.changed, previous).await)
            }
            _ if may_be_partial && !lock(&self.intake).takes_large => WalkScope::Small,
            _ => WalkScope::All,
        };
        if !order.overtakes {
            lock(&self.intake).space.begin_round();
        }
        let differences = lock(&self.view.borrow().differences).clone();
        let guide = Arc::new(RoundGuide {
            changed: order.changed.clone(),
            watcher: self.watcher.clone(),
            save_watch: self.save_watch.clone(),
            resends_directories: self.record.one_way().has_put_back,
            accepts_mounts,
            accepts_new_mounts: !self.record.one_way().has_all_mounts,
            inbox: self.inbox.clone(),
            closed: order.closed.clone(),
            differences,
            mounts: if accepts_mounts { BTreeSet::new() } else { self.record.one_way().mounts.clone() }.into(),
            postponed_before: (order.decision.is_none() && previous.is_some()).then(|| self.busy.clone()),
            intake: self.intake.clone(),
            scope,
            pace: Arc::default(),
            open_files: Default::default(),
            found: Default::default(),
        });
        let links: Arc<dyn PreviousVersion> = match previous {
            Some(previous) => Arc::new(PreviousOfWalk {
                links: PreviousLinks::new(&self.deps.fs, previous),
                guide: guide.clone(),
                renames: self.direction.renames.clone(),
            }),
            None => Arc::new(NoPreviousVersion),
        };
        let (key, preserve, wanted) = (transaction.key(), transaction.preserves(), transaction.replicas());
        let exclude = self.record.options.exclude.clone();
        let filter = self.inbox.filter.clone();
        let (deps, options, top) = (self.deps.clone(), self.record.options.clone(), self.record.path());
        let overtakes = order.overtakes;
        let has_modes = unblock(move || {
            if !overtakes {
                deps.configure(&filter, &options, &top)?;
            }
            Ok(p2p_node_platform::stores_modes(&top))
        });
        // The folder's record has the patterns of the earlier versions already.
        let mut inherited = InheritedRules { patterns: Some(Vec::new()), ..InheritedRules::default() };
        if !has_modes.await? {
            inherited.modes = transaction.inherited_rules(NeededRules { patterns: false, modes: true }).await?.modes;
        }
        let read = ReadOptions {
            chunker: ChunkerKind::for_versions(key.is_some()),
            key,
            exclude,
            preserve,
            attributes: true,
            inherited: inherited.into(),
            keep_going: true,
            reread: order.reread,
            ..ReadOptions::default()
        };
        let path = self.record.path();
        let options = (read, order.copy_wait().replication(wanted));
        if order.changed.is_everything() {
            self.inbox.filter.begin_whole_scan();
        }
        let staging = {
            let ingest = self.deps.ingest.clone();
            let path = path.clone();
            let guide = guide.clone();
            let progress = order.progress.clone();
            async move { ingest.stage_folder(&path, options, (guide, links), &progress).await }.boxed()
        };
        let may_be_passed = may_be_partial && previous.is_some() && !order.overtakes;
        let (staged, is_overtaken) =
            if may_be_passed { self.let_others_pass(staging, &guide.pace).await } else { (staging.await, false) };
        if let Ok(StagedFolder { skipped, .. }) = &staged {
            let unlisted: Vec<_> = skipped.iter().map(|entry| changed_path(&path, Path::new(&entry.path))).collect();
            self.settle_patterns(&order.changed, &unlisted);
        }
        self.save_patterns().await?;
        let staged = match staged {
            Err(AddError::Unreadable(failures)) => {
                Err(FolderSyncError::Unreadable { path, why: failures.first_reason() })?
            }
            staged => staged?,
        };
        self.record.one_way_mut().mounts = lock(&guide.mounts).clone();
        self.record.one_way_mut().has_all_mounts |= order.changed.is_everything();
        let mut found = std::mem::take(&mut *lock(&guide.found));
        self.busy = std::mem::take(&mut found.postponed);
        Ok(FinishedWalk { staged, found, is_overtaken })
    }

    /// Counts committed deletions in the deletion guard, or marks the folder as waiting for the user to confirm them.
    fn count_deletions(&mut self, deletions: &RetainedEntries) {
        if deletions.waiting.is_empty() {
            self.record.deleted.add(deletions.vanished.count, self.deps.fs.names().running_seconds());
        }
        self.record.hold_deletions(!deletions.waiting.is_empty());
        self.vanished = deletions.vanished.clone();
        self.vanished.paths = deletions.waiting.iter().map(|entry| entry.path.clone()).collect();
    }

    /// Copies the entries that must not count as deleted yet from the `previous` version into the transaction.
    async fn put_back(
        &mut self,
        RetainedEntries { waiting, unmounted, files, .. }: RetainedEntries,
        previous: Option<&EditableTree>,
        transaction: &mut Transaction,
        skipped: &mut Vec<SkippedEntry>,
    ) -> Result<()> {
        for entry in &unmounted {
            let path = self.record.path().join(entry.path.join("/")).to_string_lossy().into_owned();
            let reason = format!("{UNMOUNTED}; its previous version is kept");
            skipped.push(SkippedEntry { path, reason, cause: SkipCause::Other });
        }
        self.record.one_way_mut().files = files;
        self.record.one_way_mut().has_put_back = !waiting.is_empty() || !unmounted.is_empty();
        let links = previous.map(|tree| PreviousLinks::new(&self.deps.fs, tree));
        for entry in waiting.into_iter().chain(unmounted) {
            if entry.kind != LossKind::Vanished {
                transaction.remove(&entry.path);
            }
            transaction.put(&entry.path, entry.link, WhenTaken::Refuse);
            if let Some(links) = &links
                && let Some(link) = links.attributes(&entry.path).await?
            {
                transaction.put_attributes(&entry.path, link);
            }
            self.revisit.extend([entry.path]);
        }
        Ok(())
    }
}
