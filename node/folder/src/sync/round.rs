//! One round of a synced folder: walks what changed, decides which deletions count, and publishes.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use p2p_node_cluster::{copies::replicate::ReplicationOptions, names::catalogue::now_milliseconds};
use p2p_node_content::ingest::{AddError, NoPreviousVersion, PreviousVersion, ReadOptions, StagedFolder};
use p2p_node_fs::{
    folder_base,
    tree::{EditableTree, EditedVersion, RemovedEntries, TreeEdit, TreeError, TreePath, WhenTaken, WholeFolder},
};
use p2p_node_util::{io_reason::SkippedEntry, progress::JobProgress};
use p2p_protocol::{
    Cid,
    catalogue::{BaseVersion, ContentKind, Publication, SoleWriter, VersionParent, WriterKind},
    seal::ContentKey,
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
    pub(super) async fn round(&mut self, plan: RoundPlan) -> Result<Option<EditedVersion>> {
        let (tree, path, name) = (self.deps.tree.clone(), self.record.path(), self.record.name.clone());
        let (services, is_first) = (tree.deps(), self.record.base.is_none());
        check_folder(&path).await?;
        services.catalogue.check_quota(Some(&name), 1).map_err(TreeError::from)?;
        if plan.decision.is_some() {
            tree.refresh(std::slice::from_ref(&name)).await;
        }
        let at = path.clone();
        let id = services.blocking.run(move || folder_base::identify(&at)).await.map_err(TreeError::from)?;
        let recalled = id.and_then(|id| folder_base::recall(&services.catalogue, &name, &id));
        let mut standing = FolderStanding::of(&tree, &self.record, recalled);
        let heads_before = FolderStanding::of(&tree, &self.record, None).heads;

        // A confirmation answers the one question that the folder's state shows.
        let (confirms, replaces) =
            (plan.decision == Some(SyncDecision::Confirm), plan.decision == Some(SyncDecision::Replace));
        let takes_over = replaces || confirms && !self.record.deletions_wait && standing.dispute.is_some();
        let deletes = replaces || confirms && !takes_over;
        let accepts_mounts = is_first || deletes && (replaces || !self.record.deletions_wait);
        match (&standing.dispute, &mut standing.parent) {
            (Some(NameDispute::Removed(_)), _) if !confirms && !replaces => return Ok(None),
            (_, parent) if replaces => *parent = VersionParent::Everything,
            (_, VersionParent::Folder(base)) if takes_over => standing.heads.iter().for_each(|head| base.join(head)),
            _ => {}
        }
        if let Some(current) = standing.heads.first().filter(|_| is_first && !replaces) {
            tree.check_writer(current, Some(WriterKind::Sync))?;
        }

        let (previous, key) = self.choose_key(standing.previous.clone());
        let is_key_new =
            previous.is_none() && standing.previous.as_ref().is_some_and(|old| old.kind != ContentKind::File);
        let inherited = standing.previous.as_ref().map(|previous| previous.replicas);
        let replicas = self.record.options.replicas.or(inherited).unwrap_or(self.deps.replicas);
        let is_whole = plan.reread || previous.is_none() || !standing.is_exact;
        let changed = if is_whole { ChangedPaths::everything() } else { plan.changed.clone() };
        let plan = RoundPlan { changed, ..plan };
        let staged = self.walk(&plan, previous.as_ref(), (key.clone(), replicas), accepts_mounts).await?;
        // A long walk, or a start before the peers were reached, must not publish over a version that it did not see.
        services.catch_up.refresh(&name).await;
        if FolderStanding::of(&tree, &self.record, None).heads != heads_before {
            return Err(TreeError::Changed(name).into());
        }
        let StagedFolder { link, files, mut skipped } = staged;
        if is_key_new
            && !deletes
            && (!skipped.is_empty() || is_unusual(self.record.files.saturating_sub(files), self.record.files))
        {
            return Err(FolderSyncError::NewKey(name));
        }

        let removed = match &previous {
            Some(previous) if !deletes => tree.removed_entries(previous, link.cid).await?,
            _ => RemovedEntries::default(),
        };
        let is_emptied = plan.changed.is_everything() && files == 0;
        let counted = plan.changed.is_everything().then_some(files);
        let edits = self.put_back(removed, (counted, is_emptied), &mut skipped);
        self.revisit.extend(skipped.iter().map(|entry| changed_path(&path, Path::new(&entry.path))));
        self.skipped = skipped.into();

        let is_marked = |old: &Publication| old.writer_kind() == Some(WriterKind::Sync) && old.replicas == replicas;
        let is_settled = previous.as_ref().is_some_and(|old| is_marked(&old.head) || standing.dispute.is_some());
        let is_saved = |root: Cid| standing.is_exact && root.hash == link.cid.hash;
        if !is_first && !takes_over && is_settled && previous.as_ref().is_some_and(|old| is_saved(old.root())) {
            self.save().await?;
            return Ok(None);
        }
        // The date keeps a data directory from a backup from using a mark again.
        self.record.sequence = now_milliseconds().max(standing.sequence + 1);
        self.save().await?;
        let folder = WholeFolder {
            name: name.clone(),
            root: link.cid,
            key,
            edits,
            previous,
            parent: standing.parent,
            replicas,
            writer: SoleWriter { kind: WriterKind::Sync, sequence: self.record.sequence },
            time_milliseconds: now_milliseconds(),
        };
        let version = tree.publish_folder(folder).await?;
        let (publication, base) = (&version.publication, BaseVersion::of(&version.publication));
        if let Some(id) = id {
            folder_base::remember(&services.catalogue, &name, &id, &base).await;
        }
        (self.record.base, self.record.base_sequence) = (Some(base.to_bytes()), self.record.sequence);
        (self.record.version, self.record.time_milliseconds) =
            (Some(publication.version), publication.time_milliseconds);
        self.save().await?;
        Ok(Some(version))
    }

    /// Returns the key of the next version, and the previous version if that is a folder with the same key.
    fn choose_key(&self, previous: Option<Publication>) -> (Option<EditableTree>, Option<ContentKey>) {
        let is_sealed = self.record.options.encrypt || previous.as_ref().is_some_and(|old| old.wrapped_key.is_some());
        let folder = previous.filter(|old| matches!(old.kind, ContentKind::Directory | ContentKind::Sealed));
        let tree = folder.and_then(|old| self.deps.tree.open_version(old).ok());
        match tree.filter(|old| old.key.is_some() == is_sealed && self.deps.tree.check_key(old).is_ok()) {
            Some(tree) => (Some(tree.clone()), tree.content_key()),
            None => (None, is_sealed.then(|| ContentKey::new(rand::random()))),
        }
    }

    /// Stores what is new in the changed directories.
    async fn walk(
        &mut self,
        plan: &RoundPlan,
        previous: Option<&EditableTree>,
        (key, wanted): (Option<ContentKey>, u8),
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
            Some(previous) => Arc::new(PreviousLinks::new(&self.deps.tree, previous)),
            None => Arc::new(NoPreviousVersion),
        };
        let (exclude, preserve) = (self.record.options.exclude.clone(), self.record.options.preserve);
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

    /// Returns the edits that put back what must not count as deleted yet. `counted` is the number of files on the disk.
    fn put_back(
        &mut self,
        RemovedEntries { mut entries, files: vanished }: RemovedEntries,
        (counted, is_emptied): (Option<u64>, bool),
        skipped: &mut Vec<SkippedEntry>,
    ) -> Vec<TreeEdit> {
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
        kept.into_iter().map(|(path, link)| TreeEdit::Put { path, link, taken: WhenTaken::Refuse }).collect()
    }

    async fn save(&self) -> Result<()> {
        self.record.save(self.deps.tree.deps().catalogue.ledger().store()).await?;
        self.view.send_modify(|view| view.record = self.record.clone());
        Ok(())
    }
}
