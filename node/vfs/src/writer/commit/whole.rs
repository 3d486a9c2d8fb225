//! Commits a whole tree as a version, for an add, an import, a round of a synced folder, or a new name.
//!
//! An add replaces the in-place edits since the last add if only the same machine has made them. The add reports this,
//! and the edits stay in the history.

use p2p_node_cluster::{
    copies::replicate::ReplicationReport,
    names::catalogue::{PublicationDraft, PublishError},
};
use p2p_node_content::ingest::{IngestOutcome, SentCopies};
use p2p_protocol::{
    Cid,
    catalogue::{
        BaseVersion, ContentKind, NamePolicy, Publication, SharedName, SoleWriter, Timeline, VersionParent, WriterKind,
    },
    seal::ContentKey,
};

use super::{CommitTarget, VersionChoices, VersionCommit};
use crate::{
    Result,
    error::FsError,
    names::{
        claim::{Author, LOCK_CLAIM},
        folder_base,
        opening::EditableTree,
    },
    trees::{CopyWait, StoredTree, TreeEdit, TreeRoots, confirm_root, recorded_modes},
    writer::{
        Writer,
        receipt::{Receipt, VersionRemark},
        tree_request::{TreeParent, TreeRequest},
        two_way::is_two_way,
    },
};

/// The root that a transaction gives a name.
#[derive(Debug)]
pub(crate) enum NewRoot {
    /// An empty folder.
    Empty,
    /// Content whose chunks and manifest are already stored.
    Listed {
        content: Box<IngestOutcome>,
        /// Its file name, if it has one.
        label: String,
        /// Its path as the user typed it.
        shown: String,
    },
    /// A stored folder. Only chunks that are not in `old`, which has the same content key, are examined. Their copies
    /// are confirmed unless `sent` covers them.
    Folder { root: TreeRoots, old: Option<Box<EditableTree>>, sent: Option<SentCopies> },
    /// A stored file or folder with the file name `label`.
    Upload { root: TreeRoots, kind: ContentKind, label: String },
    /// The content of a version of another name.
    Copy(Box<Publication>),
}

impl NewRoot {
    fn attributes(&self) -> Option<Cid> {
        match self {
            Self::Listed { content, .. } => content.attributes,
            Self::Folder { root, .. } | Self::Upload { root, .. } => root.attributes,
            Self::Empty | Self::Copy(_) => None,
        }
    }
}

/// A transaction's whole tree, and what was decided for it when the transaction began.
#[derive(Debug)]
pub(crate) struct WholeTree {
    pub(crate) request: TreeRequest,
    pub(crate) parent: VersionParent,
    /// The version that the tree is based on.
    pub(crate) previous: Option<Publication>,
    /// The roots of the name's heads when the transaction began.
    pub(crate) known_roots: Vec<Cid>,
    pub(crate) key: Option<ContentKey>,
    /// Whether the name is encrypted.
    pub(crate) is_sealed: bool,
    pub(crate) replicas: u8,
    pub(crate) preserve: bool,
    /// The policy of the name that the tree is copied from.
    pub(crate) copied: Option<NamePolicy>,
    /// Whether a quorum answered the query for newer versions. `None` until the peers have been asked.
    pub(crate) is_fresh: Option<bool>,
    pub(crate) root: NewRoot,
    /// The version's time in Unix milliseconds, if it differs from the time of the commit.
    pub(crate) time: Option<u64>,
}

impl WholeTree {
    /// Checks that `author` may write to the timeline that the tree continues, and returns the new version's claim.
    pub(crate) fn claim(&self, writer: &Writer, shared: &SharedName, author: Author) -> Result<Option<SoleWriter>> {
        let current =
            writer.names().continued(shared, &self.parent).filter(|line| line.is_active()).map(Timeline::current);
        if self.request.parent == TreeParent::Nothing && shared.active().next().is_some() {
            return Err(FsError::Exists(self.request.name.clone().unwrap_or_default()));
        }
        if author != Author::Command && shared.active().any(is_two_way) {
            return Err(FsError::TwoWay(self.request.name.clone().unwrap_or_default()));
        }
        // A sync that is already running skips the claim check: its tree is saved beside the other writer's version and
        // replaces nothing.
        let is_free = self.parent == VersionParent::Everything || self.request.is_resumed;
        // A mere lock does not block commands, because a laptop that only opened a file may sleep for weeks.
        let is_only_locked =
            author == Author::Command && current.is_some_and(|current| current.lineage.writer == Some(LOCK_CLAIM));
        if let Some(current) = current.filter(|_| !is_free && !is_only_locked) {
            writer.names().check_claim(current, author.kind())?;
        }
        Ok(match author {
            Author::Sync(sequence) => Some(SoleWriter { kind: WriterKind::Sync, sequence }),
            _ => current
                .and_then(|current| writer.names().own_claim(current))
                .filter(|own| own.kind == WriterKind::Drive),
        })
    }
}

/// The commit of a whole tree.
pub(crate) struct WholeCommit<'a> {
    pub(crate) writer: &'a Writer,
    pub(crate) whole: &'a WholeTree,
    pub(crate) author: Author,
    pub(crate) wait: CopyWait,
}

impl<'a> WholeCommit<'a> {
    /// Stores the tree with `edits` applied to it, and publishes it.
    pub(crate) async fn run(&self, edits: Vec<TreeEdit>) -> Result<Receipt> {
        let Self { writer, whole, wait, .. } = *self;
        let target = CommitTarget {
            name: whole.request.name.clone(),
            parent: whole.parent.clone(),
            key: whole.key.clone(),
            replicas: whole.replicas,
            wait,
        };
        let mut commit = VersionCommit::new(writer, target);
        let (draft, report) = self.store(&mut commit, edits).await?;
        let mut receipt = match &whole.request.name {
            Some(name) => self.publish(&commit, name, draft).await?,
            None => Receipt::of(commit.finish(draft, None, true)?.publish(writer, VersionChoices::default()).await?),
        };
        let publication = &receipt.publication;
        match &whole.root {
            // In a two-way name, the published tree differs from the one that was stored.
            _ if publication.lineage.has_state => {}
            NewRoot::Listed { content, .. } => {
                if let Some(baseline) = &content.baseline {
                    baseline.record(publication, report.min).await;
                }
                self.announce(publication.root);
            }
            NewRoot::Folder { old: Some(old), .. } => {
                writer.names().baseline(publication, wait).carry(&old.head, publication, report.min).await;
            }
            NewRoot::Folder { old: None, .. } => {
                writer.names().baseline(publication, wait).record(publication, report.min).await
            }
            NewRoot::Upload { .. } => self.announce(publication.root),
            NewRoot::Empty | NewRoot::Copy(_) => {}
        }
        receipt.report = Some(report);
        Ok(Receipt { before: whole.previous.clone(), ..receipt })
    }

    async fn store(
        &self,
        commit: &mut VersionCommit<'a>,
        edits: Vec<TreeEdit>,
    ) -> Result<(PublicationDraft, ReplicationReport)> {
        let Self { writer, whole, wait, .. } = *self;
        let name = whole.request.name.clone().unwrap_or_default();
        let (root, old, sent) = match &whole.root {
            NewRoot::Listed { content, label, .. } => {
                let stored =
                    StoredTree { listing: content.listing.clone(), chunks: content.chunks, size: content.size };
                let roots = TreeRoots { content: content.root, attributes: content.attributes };
                let mut draft = commit.draft(roots, content.kind, stored);
                draft.label = self.label_for(&draft, label);
                return Ok((draft, content.report.clone()));
            }
            NewRoot::Upload { root, kind, label } => {
                let nodes = writer.trees().new_nodes(label, whole.replicas, whole.key.clone());
                let (mut draft, report) = commit.store(&nodes, *root, *kind).await?;
                draft.label = self.label_for(&draft, label);
                return Ok((draft, report));
            }
            NewRoot::Copy(source) => {
                let source = writer.names().open_version((**source).clone())?;
                let job = writer.trees().begin_job(wait.replication(source.head.replicas)).await?;
                confirm_root(&writer.trees().nodes(&source), source.root(), &job).await?;
                let mut draft = PublicationDraft::repeating(&source.head, 0);
                // A file keeps its original name as the label only if the new name has no extension.
                if draft.kind != ContentKind::File || name.contains('.') {
                    draft.label.clone_from(&name);
                }
                return Ok((PublicationDraft { name: Some(name), ..draft }, job.finish().await?));
            }
            NewRoot::Empty => (None, None, None),
            NewRoot::Folder { root, old, sent } => (Some(*root), old.as_deref(), *sent),
        };
        let nodes = old.map_or_else(
            || writer.trees().new_nodes(&name, whole.replicas, whole.key.clone()),
            |of| writer.trees().nodes(of),
        );
        let (nodes, roots) = writer.trees().edit_tree(nodes, root, edits).await?;
        if let Some(old) = old {
            commit.build_on(old).await?;
        }
        if let Some(sent) = sent {
            commit.rely_on(sent);
        }
        commit.store(&nodes, roots, ContentKind::Directory).await
    }

    /// Returns the label of added content with this file name, which is empty for a stream.
    fn label_for(&self, draft: &PublicationDraft, file_name: &str) -> String {
        let is_own = |entry: &Publication| entry.publisher == self.writer.names().local() && entry.name.is_none();
        let earlier =
            || self.writer.deps.catalogue.by_root(&draft.root).into_iter().find(is_own).map(|entry| entry.label);
        let label = match file_name {
            // A file name would leak information about encrypted content.
            _ if draft.kind == ContentKind::Sealed => None,
            "" if draft.name.is_some() => None,
            "" => earlier(),
            _ => Some(file_name.to_owned()),
        };
        label.unwrap_or_else(|| draft.root.to_string())
    }

    async fn publish(&self, commit: &VersionCommit<'_>, name: &str, mut draft: PublicationDraft) -> Result<Receipt> {
        let Self { writer, whole, author, wait } = *self;
        let catalogue = &writer.deps.catalogue;
        let is_unchanged = whole.previous.as_ref().is_some_and(|previous| previous.root == draft.root);
        let is_fresh = match whole.is_fresh {
            Some(is_fresh) => is_fresh,
            None if wait.local => false,
            // An unchanged folder replaces nothing, so there is no need to ask for newer versions.
            None => is_unchanged || writer.deps.catalogue_sync.refresh(name).await,
        };
        let volume = writer.volume(name);
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let before = catalogue.writable(name);
        let claim = whole.claim(writer, &before, author)?;
        // A version replaces all earlier ones from the same machine, so a sync must not publish over an add that it has
        // not seen.
        let is_unseen =
            |head: &Publication| head.publisher == writer.names().local() && !whole.known_roots.contains(&head.root);
        if matches!(author, Author::Sync(_)) && before.active().flat_map(Timeline::heads).any(is_unseen) {
            return Err(FsError::Changed(name.to_owned()));
        }
        if let Some(shown) = emptiness(&whole.root, &draft).filter(|_| !whole.request.allow_empty)
            && before.active().flat_map(Timeline::heads).any(|head| head.size > 0)
        {
            return Err(FsError::Emptied { shown, name: name.to_owned() });
        }
        if writer.names().login_mark().is_some() {
            writer.note_device_files(name).await?;
        }
        if before.active().any(is_two_way) {
            drop(publisher);
            let key = draft.wrapped_key.and_then(|wrapped| writer.trees().unwrap_key(&wrapped));
            let root = key.map_or(draft.root, |key| Cid { codec: key.codec, ..draft.root });
            let nodes = writer.trees().new_nodes(name, whole.replicas, whole.key.clone());
            let modes = recorded_modes(&nodes, whole.root.attributes(), &[]).await?;
            let root = writer.trees().put_modes_in_nodes(&nodes, root, modes, whole.replicas).await?;
            return volume.add_to_two_way(root, whole.key.clone(), &whole.request).await;
        }
        if author == Author::Command
            && !wait.local
            && let Some(parent) = writer.past_side_effects(&before, &draft.parent).await
        {
            draft.parent = parent;
        }
        let parent = draft.parent.clone();
        let mut new = match commit.finish(draft, claim, is_fresh) {
            // A whole tree cannot be retried here, because only the author can rebuild it.
            Err(FsError::Publish(PublishError::Outdated(name))) => return Err(FsError::Changed(name)),
            new => new?,
        };
        // A name that starts as an empty folder with edits gets the same retention as any edited name.
        new.terms.is_edit = matches!(whole.root, NewRoot::Empty);
        let TreeRequest { keep, preserve, replicas: copies, .. } = whole.request;
        let choices = VersionChoices { rule: None, keep, preserve, copies, copied: whole.copied, time: whole.time };
        let publication = new.publish(writer, choices).await?;
        drop(publisher);
        if let Some(folder) = &whole.request.folder {
            folder_base::remember(catalogue, name, folder, &BaseVersion::of(&publication)).await;
        }
        let remarks = self.remarks(&parent, &before, &publication);
        Ok(Receipt { remarks, ..Receipt::of(publication) })
    }

    /// Returns the notices about how `added` relates to the versions that existed `before`.
    fn remarks(&self, parent: &VersionParent, before: &SharedName, added: &Publication) -> Vec<VersionRemark> {
        let boxed = |version: &Publication| Box::new(version.clone());
        let is_other = |other: &&Publication| other.root != added.root;
        let Some(line) = before.timeline_of(added) else {
            let namesake = before.offered().into_iter().map(Timeline::current).find(is_other);
            return Vec::from_iter(namesake.map(boxed).map(VersionRemark::Namesake));
        };
        let after = self.writer.deps.catalogue.writable(added.name.as_deref().unwrap_or_default());
        let current = after.timeline_of(added).filter(|line| line.is_active()).map(Timeline::current);
        let mut remarks = Vec::from_iter(current.filter(is_other).map(boxed).map(VersionRemark::Yields));
        if let VersionParent::Folder(base) = parent {
            let replaced = line.heads().filter(is_other).find(|head| added.continues(head) && head.root != base.root);
            remarks.extend(replaced.map(boxed).map(VersionRemark::Replaces));
        }
        remarks
    }

    /// Announces a provider record, which helps readers find the publisher. This fails on a node without peers.
    fn announce(&self, root: Cid) {
        let network = self.writer.deps.network.clone();
        drop(self.writer.deps.tasks.task(async move {
            if let Err(error) = network.provide(root.hash.to_bytes().to_vec()).await {
                tracing::debug!(%root, %error, "the root was not announced as a provider record");
            }
        }));
    }
}

/// If the root has no content, returns a description of its source for the error message. Empty input or an empty file
/// usually means that the producing program failed. An empty folder usually means an unmounted disk or a new machine.
fn emptiness(root: &NewRoot, draft: &PublicationDraft) -> Option<String> {
    match root {
        _ if draft.size > 0 => None,
        NewRoot::Listed { shown, .. } if shown == "-" => Some("Standard input".to_owned()),
        NewRoot::Listed { content, shown, .. } if content.kind != ContentKind::Symlink => Some(shown.clone()),
        NewRoot::Upload { label, .. } => Some(label.clone()),
        NewRoot::Folder { .. } => Some("The folder".to_owned()),
        _ => None,
    }
}
