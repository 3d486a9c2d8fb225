//! Applies edits to the current head of a name and commits the result. No file content is read.
//!
//! Commands that are queued for the same name are batched into one version.

use std::{collections::HashSet, time::Duration};

use p2p_node_cluster::{
    copies::fetch::FetchJob,
    names::catalogue::{PublicationDraft, PublishError},
};
use p2p_node_content::inspect::ReadError;
use p2p_node_util::lock;
use p2p_protocol::catalogue::{Publication, SoleWriter, VersionParent, VersionTerms, WriterKind};
use tokio::{sync::oneshot, time::timeout};

use super::{CommitTarget, NewVersion, VersionCommit};
use crate::{
    Result,
    error::FsError,
    names::{
        claim::{LOCK_CLAIM, LateWrites},
        opening::EditableTree,
        view::View,
    },
    trees::{CopyWait, DraftNodes, OpenTree, PathChange, Placed, TreeEdit, confirm_root, diff, entry_changes},
    writer::{
        Writer,
        database_edits::keep_databases_whole,
        hooks::ReplacedFiles,
        receipt::{Receipt, VersionRemark},
        side_effects::has_only_side_effects,
        volume::{Publisher, Volume},
    },
};

/// How long the holder of one name's lock waits for another name's lock. Two names that were swapped could otherwise
/// deadlock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum commit attempts while others keep changing the name. Each failure means that another commit succeeded.
const MAX_ATTEMPTS: usize = 16;
/// Maximum number of commands queued for one name. Each holds a client connection, and a process can have about this
/// many open.
const MAX_WAITING: usize = 1024;

/// Who gave a command, and whether it restores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandOrigin<'a> {
    /// The label of the device, or `None` for this machine.
    pub(crate) device: Option<&'a str>,
    pub(crate) is_restore: bool,
}

/// Where edits come from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EditSource<'a> {
    /// A command that waits for its answer.
    Command(CommandOrigin<'a>),
    /// The journal, whose writer was checked when the writes were acknowledged.
    Journal {
        writer: SoleWriter,
        /// The label of the writing device.
        device: Option<&'a str>,
        /// The files of other writers that the writes replace.
        replaced: Option<&'a ReplacedFiles>,
    },
    /// A version published by this machine whose changes the head lacks.
    Rebase(&'a Publication),
}

impl<'a> EditSource<'a> {
    /// Fails if a journalled write could not be tried because its directory cannot be read for now. It must then stay
    /// in the journal, rather than count as one that no longer applies.
    pub(crate) fn check_tried(self, writer: &Writer, placed: &[Result<Placed>]) -> Result<()> {
        let is_untried = |why: &&FsError| why.is_temporary() && !writer.trees().is_lost(why);
        let mut failures = placed.iter().filter_map(|placed| placed.as_ref().err());
        match (self, failures.find(is_untried)) {
            (Self::Journal { .. }, Some(why)) => Err(why.clone()),
            _ => Ok(()),
        }
    }

    pub(crate) fn device(self) -> Option<&'a str> {
        match self {
            Self::Command(CommandOrigin { device, .. }) | Self::Journal { device, .. } => device,
            Self::Rebase(_) => None,
        }
    }

    fn is_restore(self) -> bool {
        match self {
            Self::Command(origin) => origin.is_restore,
            Self::Journal { .. } => false,
            Self::Rebase(own) => own.terms().is_restore,
        }
    }

    /// Returns the writer to which the edits were acknowledged. A version made of late writes does not record its
    /// writer, so `late` supplies it.
    fn writer(self, late: Option<LateWrites>) -> Option<SoleWriter> {
        match self {
            Self::Command(_) => None,
            Self::Journal { writer, .. } => Some(writer),
            Self::Rebase(own) => {
                own.lineage.writer.or(late.filter(|late| late.root == Some(own.root)).map(|late| late.last))
            }
        }
    }

    /// Returns `groups` as they will be applied to `view`. A command's edits are extended to SQLite log files here,
    /// because the head is now known.
    pub(crate) async fn extend(
        self,
        view: &View,
        nodes: &DraftNodes<FetchJob>,
        groups: &[Vec<TreeEdit>],
        admitted: &mut [Result<Placed>],
    ) -> Vec<Vec<TreeEdit>> {
        match self {
            Self::Command(_) => keep_databases_whole(view, nodes, groups, admitted).await,
            Self::Journal { .. } | Self::Rebase(_) => groups.to_vec(),
        }
    }

    /// Returns the source to use when the edits are forwarded to the new name of a renamed folder.
    pub(crate) fn forwarded(self) -> Self {
        let writer = self.writer(None);
        // Reset the sequence number, which is a timestamp: it would mark the new name's own journal as published.
        let writer = writer.map(|writer| SoleWriter { sequence: writer.sequence.min(1), ..writer });
        let origin = CommandOrigin { device: self.device(), is_restore: self.is_restore() };
        let replaced = if let Self::Journal { replaced, .. } = self { replaced } else { None };
        writer.map_or(Self::Command(origin), |writer| Self::Journal { writer, device: self.device(), replaced })
    }

    /// Returns the files that the trash must keep when these edits change `tree`. A command needs its `changes`.
    pub(crate) fn replaced(self, tree: &EditableTree, changes: &[PathChange]) -> Option<ReplacedFiles> {
        match self {
            Self::Command(_) => Some(ReplacedFiles { tree: tree.clone(), entries: deleted(changes) }),
            Self::Journal { replaced, .. } => replaced.cloned(),
            Self::Rebase(_) => None,
        }
    }
}

/// The edits of a command that waits for its turn.
#[derive(Debug)]
pub(crate) struct QueuedEdits {
    tree: EditableTree,
    groups: Vec<Vec<TreeEdit>>,
    wait: CopyWait,
    device: Option<String>,
    is_restore: bool,
    reply: oneshot::Sender<Result<Receipt>>,
}

impl QueuedEdits {
    pub(crate) fn edits(&self) -> impl Iterator<Item = &TreeEdit> {
        self.groups.iter().flatten()
    }
}

impl Volume {
    /// Applies a command's `groups` in order, each atomically, and publishes them in one version with the edits of
    /// concurrent commands. Once the edits have left the queue, the commit completes even if the caller is cancelled.
    pub(crate) async fn edit(
        &self,
        tree: EditableTree,
        groups: Vec<Vec<TreeEdit>>,
        wait: CopyWait,
        origin: CommandOrigin<'_>,
    ) -> Result<Receipt> {
        let (reply, receipt) = oneshot::channel();
        {
            let mut queue = lock(&self.queue);
            if queue.len() >= MAX_WAITING {
                return Err(FsError::Busy);
            }
            if queue.is_empty() {
                drop(self.writer.deps.tasks.task(self.clone().run_queue()));
            }
            let device = origin.device.map(str::to_owned);
            queue.push(QueuedEdits { tree, groups, wait, device, is_restore: origin.is_restore, reply });
        }
        receipt.await.map_err(|_| ReadError::Stopped(self.name.clone()))?
    }

    async fn run_queue(self) {
        let mut publisher = self.publisher.lock().await;
        let earlier = self.publish_earlier_writes(&mut publisher).await;
        let mut waiting = std::mem::take(&mut *lock(&self.queue));
        waiting.retain(|request| !request.reply.is_closed());
        if let Err(why) = earlier {
            return waiting.into_iter().for_each(|request| drop(request.reply.send(Err(why.clone()))));
        }
        while let Some(first) = waiting.first() {
            let kind = |of: &QueuedEdits| {
                (
                    of.wait,
                    of.device.clone(),
                    of.is_restore,
                    of.tree.content_key(),
                    self.writer.names().follow(&of.tree.head).ok(),
                )
            };
            let shared = kind(first);
            let mut batch = vec![waiting.remove(0)];
            batch.extend(waiting.extract_if(.., |other| kind(other) == shared));
            self.run_batch(&mut publisher, batch).await;
        }
    }

    async fn run_batch(&self, publisher: &mut Publisher, batch: Vec<QueuedEdits>) {
        let groups: Vec<_> = batch.iter().flat_map(|request| request.groups.clone()).collect();
        let is_alone = batch.len() == 1;
        let device = batch[0].device.clone();
        let source = EditSource::Command(CommandOrigin { device: device.as_deref(), is_restore: batch[0].is_restore });
        let mut all = self.commit_edits(publisher, &batch[0].tree, &groups, batch[0].wait, source).await;
        let mut placed = all.as_mut().map(|all| std::mem::take(&mut all.placed)).unwrap_or_default().into_iter();
        for QueuedEdits { tree, groups, wait, reply, .. } in batch {
            let receipt = match &all {
                Ok(all) => Ok(Receipt { placed: placed.by_ref().take(groups.len()).collect(), ..all.clone() }),
                Err(why) if is_alone => Err(why.clone()),
                // Another request in the batch may have caused the failure, so retry this one alone.
                Err(_) => self.commit_edits(publisher, &tree, &groups, wait, source).await,
            };
            let _cancelled = reply.send(receipt);
        }
    }

    /// Applies `groups` to the head that continues `seen`, and retries if another version is published first.
    pub(crate) async fn commit_edits(
        &self,
        publisher: &mut Publisher,
        seen: &EditableTree,
        groups: &[Vec<TreeEdit>],
        wait: CopyWait,
        source: EditSource<'_>,
    ) -> Result<Receipt> {
        for _ in 0..MAX_ATTEMPTS {
            let tree = self.writer.names().open_version(self.writer.names().follow(&seen.head)?)?;
            if tree.content_key() != seen.content_key() {
                break;
            }
            match self.edit_head(publisher, tree, groups, wait, source).await {
                Err(FsError::Publish(PublishError::Outdated(_))) => {}
                receipt => return receipt,
            }
        }
        Err(FsError::Changed(seen.name.clone()))
    }

    /// Checks that a group may be applied to `tree`.
    async fn admit(
        &self,
        tree: &EditableTree,
        group: &[TreeEdit],
        source: EditSource<'_>,
        late: Option<LateWrites>,
    ) -> Result<()> {
        if let EditSource::Command(_) = source {
            for edit in group {
                match edit {
                    TreeEdit::Expect { .. } => {}
                    // A removal encrypts no new content, so it is safe even with an old key and needs no key check.
                    TreeEdit::Remove { path } => self.writer.names().check_removal(&tree.head, path).await?,
                    _ => self
                        .writer
                        .names()
                        .check_claim(&tree.head, None)
                        .and_then(|()| self.writer.names().check_key(tree))?,
                }
            }
            return Ok(());
        }
        let kind = source.writer(late).map(|writer| writer.kind);
        if self.writer.names().takes_late_writes(&tree.head, kind) {
            Ok(())
        } else {
            self.writer.names().check_claim(&tree.head, kind)
        }
    }

    /// Returns whether the edits of `source` are [`LateWrites`] for `head`.
    async fn are_late(&self, publisher: &mut Publisher, head: &Publication, source: EditSource<'_>) -> bool {
        let Some(writer) = source.writer(publisher.late) else { return false };
        let is_known = publisher.late.is_some_and(|late| writer.sequence <= late.last.sequence);
        if is_known || !self.writer.names().has_lost_claim(head, writer) {
            return is_known;
        }
        // Mark the rest of the journal as late too. It will be applied to a head published by this machine, where the
        // lost claim is no longer detectable.
        let sequence = self.state.lock().await.last.max(writer.sequence);
        publisher.late = Some(LateWrites { last: SoleWriter { sequence, ..writer }, root: None });
        true
    }

    async fn edit_head(
        &self,
        publisher: &mut Publisher,
        tree: EditableTree,
        groups: &[Vec<TreeEdit>],
        wait: CopyWait,
        source: EditSource<'_>,
    ) -> Result<Receipt> {
        let writer = &self.writer;
        let mut admitted = Vec::new();
        for group in groups {
            admitted.push(self.admit(&tree, group, source, publisher.late).await.map(|()| Placed::default()));
        }
        if source.device().is_some() {
            writer.note_device_files(&tree.name).await?;
        }
        if writer.is_in_two_way(&tree.head) {
            return self.edit_two_way(publisher, &tree, (groups, admitted), wait, source).await;
        }
        let groups = &source
            .extend(&View::of(writer.names(), tree.clone()), &writer.trees().nodes(&tree), groups, &mut admitted)
            .await;
        let nodes = writer.trees().nodes(&tree);
        let is_journalled = matches!(source, EditSource::Journal { .. });
        let (nodes, roots, placed) =
            writer.trees().apply_edits(&nodes, tree.roots(), groups, admitted, is_journalled).await?;
        source.check_tried(writer, &placed)?;
        let root = roots.content;
        let head = Box::new(tree.head.clone());
        let (sole_writer, parent) = match source {
            EditSource::Command(_) => (writer.names().own_claim(&head), VersionParent::Edit(head)),
            EditSource::Journal { writer: author, .. } => {
                let claim = writer.names().own_claim(&head);
                let is_looking = author.kind == WriterKind::Drive
                    && claim.is_none_or(|claim| claim == LOCK_CLAIM)
                    && groups.iter().all(|group| has_only_side_effects(group));
                // A version with only side-effect files does not record its last write. Replaying such writes after a
                // crash is harmless.
                (if is_looking { claim } else { Some(author) }, VersionParent::Edit(head))
            }
            // If a change could not be applied, the original version must remain a conflicting head.
            EditSource::Rebase(own) if placed.iter().any(Result::is_err) => {
                (own.lineage.writer.or(writer.names().own_claim(&head)), VersionParent::Edit(head))
            }
            EditSource::Rebase(own) => {
                let claim = own.lineage.writer.or(writer.names().own_claim(&head));
                (claim, VersionParent::Rebase { onto: head, own: Box::new(own.clone()) })
            }
        };
        let is_late = self.are_late(publisher, &tree.head, source).await;
        // A version of late writes does not record its last write either. Writes replayed after a crash either apply
        // again or are saved under another name.
        let sole_writer = if is_late { writer.names().own_claim(&tree.head) } else { sole_writer };
        let is_unchanged = roots == tree.roots() && matches!(parent, VersionParent::Edit(_));
        let mut commit = VersionCommit::new(writer, CommitTarget::editing(&tree, parent, wait));
        let mut receipt = Receipt { before: Some(tree.head.clone()), placed, ..Receipt::of(tree.head.clone()) };
        if is_unchanged {
            let job = writer.trees().begin_job(wait.replication(tree.head.replicas)).await?;
            if receipt.placed.iter().any(Result::is_ok) {
                confirm_root(&nodes, root, &job).await?;
            }
            // The edits change nothing in this head, but they may change a newer one.
            self.ask_peers(wait).await;
            commit.check_current()?;
            return Ok(Receipt { report: Some(job.finish().await?), ..receipt });
        }

        commit.build_on(&tree).await?;
        let (draft, report) = commit.store(&nodes, roots, tree.head.kind).await?;
        // Ask for newer versions as late as possible, which minimises the window for a concurrent edit of the same
        // version.
        let is_fresh = self.ask_peers(wait).await;
        let mut new = commit.finish(draft, sole_writer, is_fresh)?;
        new.terms.is_restore = source.is_restore();
        let is_command = matches!(source, EditSource::Command(_));
        let changed = if is_command { diff(&nodes, tree.root(), root).await? } else { Vec::new() };
        new.replaced = source.replaced(&tree, &changed);
        let changes = if is_fresh { Vec::new() } else { Box::pin(entry_changes(&nodes, tree.roots(), roots)).await? };
        let publication = self.publish_edit(publisher, &tree.head, new, changes).await?;
        if is_late && let Some(late) = &mut publisher.late {
            late.root = Some(publication.root);
        }
        writer.names().baseline(&publication, wait).carry(&tree.head, &publication, report.min).await;

        receipt.remarks.extend(commit.remark());
        receipt
            .remarks
            .extend(writer.names().others(&publication).into_iter().take(1).map(Box::new).map(VersionRemark::Conflict));
        Ok(Receipt { publication, report: Some(report), ..receipt })
    }

    /// Republishes the head that continues `seen` with the claim `writer`, or with no claim.
    pub(crate) async fn commit_claim(&self, seen: &Publication, writer: Option<SoleWriter>) -> Result<Receipt> {
        let mut publisher = self.publisher.lock().await;
        if writer.is_none() {
            // Publish this machine's pending writes first, or they would claim the name again.
            self.publish_earlier_writes(&mut publisher).await?;
        }
        let is_provisional = !self.ask_peers(CopyWait::default()).await;
        let head = self.writer.names().follow(seen)?;
        let kind = writer.map(|writer| writer.kind);
        if kind.is_some() {
            self.writer.names().check_claim(&head, kind)?;
        }
        let is_so = if kind.is_none() {
            !self.writer.names().is_restored_repository(&head)
        } else {
            head.publisher == self.writer.names().local()
        };
        if head.writer_kind() == kind && is_so || self.writer.is_in_two_way(&head) {
            return Ok(Receipt::of(head));
        }
        let parent = VersionParent::Edit(Box::new(head.clone()));
        let draft = PublicationDraft { parent, ..PublicationDraft::repeating(&head, 0) };
        let terms = VersionTerms { is_edit: true, is_provisional, is_restore: false, ..head.terms() };
        let new = NewVersion { draft, writer, terms, replaced: None };
        Ok(Receipt::of(self.publish_edit(&mut publisher, &head, new, Vec::new()).await?))
    }

    /// Asks the peers for newer versions. Returns `true` if a quorum answered, so that no version can have been missed.
    async fn ask_peers(&self, wait: CopyWait) -> bool {
        !wait.local && self.writer.deps.catalogue_sync.refresh(&self.published_name()).await
    }
}

/// Returns the entries that `changes` delete or replace, excluding entries that are only moved.
fn deleted(changes: &[PathChange]) -> Vec<(Vec<String>, p2p_protocol::Cid)> {
    let added: HashSet<_> = changes.iter().filter_map(|change| Some(change.new?.cid)).collect();
    let gone = changes.iter().filter_map(|change| Some((change.path.clone(), change.old?.cid)));
    gone.filter(|(_, cid)| !added.contains(cid)).collect()
}

impl Writer {
    /// Applies to `tree` the changes that were made under its previous name. The caller holds the lock of the previous
    /// name.
    pub(crate) async fn forward_edits(
        &self,
        tree: &EditableTree,
        groups: &[Vec<TreeEdit>],
        source: EditSource<'_>,
    ) -> Result<Receipt> {
        let volume = self.volume(&tree.name);
        let mut publisher = timeout(LOCK_TIMEOUT, volume.publisher.lock()).await.map_err(|_| FsError::Busy)?;
        Box::pin(volume.commit_edits(&mut publisher, tree, groups, CopyWait::default(), source.forwarded())).await
    }
}
