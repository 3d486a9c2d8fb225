//! Turns a whole tree into a version: an add, an import, a round of a synced folder, or a new name.

use p2p_node_cluster::{copies::replicate::ReplicationReport, names::catalogue::PublicationDraft};
use p2p_node_content::ingest::{IngestOutcome, SentCopies};
use p2p_protocol::{
    Cid, Codec,
    catalogue::{
        BaseVersion, ContentKind, NamePolicy, Publication, SharedName, SoleWriter, Timeline, VersionParent,
        VersionTerms, WriterKind,
    },
    dag::DirectoryEditor,
    seal::{ContentKey, RootKey},
};

use super::{CopyWait, NewVersion, Receipt, VersionRemark};
use crate::{
    Author, Fs, FsError, Result, TreeParent, TreeRequest,
    claim::LOCK_CLAIM,
    folder_base,
    tree::{EditableTree, StoredTree, TreeEdit, TreeRoots, apply_groups, confirm_root},
    two_way::is_two_way,
};

/// The root that a transaction gives a name.
#[derive(Debug)]
pub(crate) enum NewRoot {
    /// An empty folder.
    Empty,
    /// Content whose chunks are stored and listed.
    Listed {
        content: Box<IngestOutcome>,
        /// Its file name, if it has one.
        label: String,
        /// Its path as the user typed it.
        shown: String,
    },
    /// A stored folder. Only what it has beyond the version `old`, which has the same key, is examined, and
    /// confirmed unless it was `sent`.
    Folder { root: TreeRoots, old: Option<Box<EditableTree>>, sent: Option<SentCopies> },
    /// A stored file or folder with the file name `label`.
    Upload { root: Cid, kind: ContentKind, label: String },
    /// The content of a version of another name.
    Copy(Box<Publication>),
}

/// A transaction's whole tree, and what was decided for it when the transaction began.
#[derive(Debug)]
pub(crate) struct WholeTree {
    pub(crate) request: TreeRequest,
    pub(crate) parent: VersionParent,
    /// The version that the tree is a change of.
    pub(crate) previous: Option<Publication>,
    /// The roots of the heads that the name had.
    pub(crate) known_roots: Vec<Cid>,
    pub(crate) key: Option<ContentKey>,
    /// Whether the name is encrypted.
    pub(crate) is_sealed: bool,
    pub(crate) replicas: u8,
    pub(crate) preserve: bool,
    /// The policy of the name that the tree is copied from.
    pub(crate) copied: Option<NamePolicy>,
    /// Whether a quorum answered, once the peers have been asked for newer versions.
    pub(crate) is_fresh: Option<bool>,
    pub(crate) root: NewRoot,
    /// Unix milliseconds, if the version's time is not that of its commit.
    pub(crate) time: Option<u64>,
}

impl Fs {
    /// Checks that `author` may continue what `whole` does, and returns the claim of the new version.
    pub(crate) fn claim_whole(
        &self,
        whole: &WholeTree,
        shared: &SharedName,
        author: Author,
    ) -> Result<Option<SoleWriter>> {
        let current = self.continued(shared, &whole.parent).filter(|line| line.is_active()).map(Timeline::current);
        if whole.request.parent == TreeParent::Nothing && shared.active().next().is_some() {
            return Err(FsError::Exists(whole.request.name.clone().unwrap_or_default()));
        }
        if author != Author::Command && shared.active().any(is_two_way) {
            return Err(FsError::TwoWay(whole.request.name.clone().unwrap_or_default()));
        }
        // A synced folder that has begun is saved beside another writer's version, and replaces nothing.
        let is_free = whole.parent == VersionParent::Everything || whole.request.is_resumed;
        // A laptop that has only opened a file may sleep for weeks with its lock.
        let is_only_locked =
            author == Author::Command && current.is_some_and(|current| current.lineage.writer == Some(LOCK_CLAIM));
        if let Some(current) = current.filter(|_| !is_free && !is_only_locked) {
            self.check_claim(current, author.kind())?;
        }
        Ok(match author {
            Author::Sync(sequence) => Some(SoleWriter { kind: WriterKind::Sync, sequence }),
            _ => current.and_then(|current| self.own_claim(current)).filter(|own| own.kind == WriterKind::Drive),
        })
    }

    /// Stores `whole` with `edits` applied to it, and publishes it.
    pub(crate) async fn commit_whole(
        &self,
        mut whole: WholeTree,
        edits: Vec<TreeEdit>,
        author: Author,
        wait: CopyWait,
    ) -> Result<Receipt> {
        let root = std::mem::replace(&mut whole.root, NewRoot::Empty);
        let (draft, report) = self.store_whole(&whole, &root, edits, wait).await?;
        let mut receipt = match whole.request.name.clone() {
            Some(name) => self.publish_whole(&name, &whole, (&root, draft), author, wait).await?,
            None => Receipt::of(self.publish(NewVersion::new(draft, None, VersionTerms::default())).await?),
        };
        let publication = &receipt.publication;
        match &root {
            // The version has another tree than the one that was stored.
            _ if publication.lineage.has_state => {}
            NewRoot::Listed { content, .. } => {
                if let Some(baseline) = &content.baseline {
                    baseline.record(publication, report.min).await;
                }
                self.announce(publication.root);
            }
            NewRoot::Folder { old: Some(old), .. } => {
                self.baseline(publication, wait).carry(&old.head, publication, report.min).await;
            }
            NewRoot::Folder { old: None, .. } => self.baseline(publication, wait).record(publication, report.min).await,
            NewRoot::Upload { .. } => self.announce(publication.root),
            NewRoot::Empty | NewRoot::Copy(_) => {}
        }
        receipt.report = Some(report);
        Ok(Receipt { before: whole.previous, ..receipt })
    }

    async fn store_whole(
        &self,
        whole: &WholeTree,
        root: &NewRoot,
        edits: Vec<TreeEdit>,
        wait: CopyWait,
    ) -> Result<(PublicationDraft, ReplicationReport)> {
        let name = whole.request.name.clone().unwrap_or_default();
        let (root, old, sent) = match root {
            NewRoot::Listed { content, label, .. } => {
                let stored =
                    StoredTree { listing: content.listing.clone(), chunks: content.chunks, size: content.size };
                let mut draft = self.draft(
                    whole,
                    TreeRoots { content: content.root, attributes: content.attributes },
                    content.kind,
                    stored,
                );
                draft.label = self.label_for(&draft, label);
                return Ok((draft, content.report.clone()));
            }
            NewRoot::Upload { root, kind, label } => {
                let nodes = self.new_nodes(label, whole.replicas, whole.key.clone());
                let job = self.begin_job(wait.replication(whole.replicas)).await?;
                let stored = self.store_tree(&nodes, None, (*root).into(), (&job, false)).await?;
                let mut draft = self.draft(whole, (*root).into(), *kind, stored);
                draft.label = self.label_for(&draft, label);
                return Ok((draft, job.finish().await?));
            }
            NewRoot::Copy(source) => {
                let source = self.open_version((**source).clone())?;
                let job = self.begin_job(wait.replication(source.head.replicas)).await?;
                confirm_root(&self.nodes(&source), source.root(), &job).await?;
                let mut draft = PublicationDraft::repeating(&source.head, 0);
                // A file keeps its original name only for an extension that the new name lacks.
                if draft.kind != ContentKind::File || name.contains('.') {
                    draft.label.clone_from(&name);
                }
                return Ok((PublicationDraft { name: Some(name), ..draft }, job.finish().await?));
            }
            NewRoot::Empty => (None, None, None),
            NewRoot::Folder { root, old, sent } => (Some(*root), old.as_deref(), *sent),
        };
        let mut nodes =
            old.map_or_else(|| self.new_nodes(&name, whole.replicas, whole.key.clone()), |of| self.nodes(of));
        let root = match root {
            Some(root) => root,
            None => nodes.write(DirectoryEditor::default()).await?.cid.into(),
        };
        let groups = [edits];
        let (nodes, content, placed) =
            apply_groups(&nodes, root.content, &groups, vec![Ok(Default::default())]).await?;
        placed[0].clone()?;
        let (nodes, attributes) = self.edit_attributes(nodes, root.attributes, &groups, &placed).await?;
        let root = TreeRoots { content, attributes };
        let job = self.begin_job(wait.replication(whole.replicas)).await?;
        let trusted = old.filter(|old| self.trusts(&old.head, whole.replicas));
        let is_recent = |sent: &SentCopies| sent.is_recent(self.deps.grace_period);
        let sent = sent.filter(|sent| self.relies_on(sent, whole.replicas));
        let sent = sent.inspect(|sent| job.assume_copies(sent.copies));
        let stored = self.store_tree(&nodes, trusted, root, (&job, sent.is_some())).await?;
        let report = job.finish().await?;
        if !sent.iter().all(is_recent) {
            return Err(FsError::Changed(name));
        }
        Ok((self.draft(whole, root, ContentKind::Directory, stored), report))
    }

    fn draft(
        &self,
        whole: &WholeTree,
        TreeRoots { content: root, attributes }: TreeRoots,
        kind: ContentKind,
        stored: StoredTree,
    ) -> PublicationDraft {
        let name = whole.request.name.clone();
        // All members can read named content; unnamed content needs the printed key.
        let wrap = |key| self.wrap_key(&RootKey { codec: root.codec, key });
        let is_sealed = whole.key.is_some();
        PublicationDraft {
            label: name.clone().unwrap_or_default(),
            root: if is_sealed { Cid { codec: Codec::Raw, ..root } } else { root },
            kind: if is_sealed { ContentKind::Sealed } else { kind },
            attributes,
            has_state: false,
            size: stored.size,
            replicas: whole.replicas,
            chunks: stored.chunks,
            listing: stored.listing,
            keep: 0,
            wrapped_key: whole.key.clone().filter(|_| name.is_some()).and_then(wrap),
            parent: whole.parent.clone(),
            name,
        }
    }

    /// Returns the label of added content with this file name, which is empty for a stream.
    fn label_for(&self, draft: &PublicationDraft, file_name: &str) -> String {
        let is_own = |entry: &Publication| entry.publisher == self.local() && entry.name.is_none();
        let earlier = || self.deps.catalogue.by_root(&draft.root).into_iter().find(is_own).map(|entry| entry.label);
        let label = match file_name {
            // A file name would leak information about encrypted content.
            _ if draft.kind == ContentKind::Sealed => None,
            "" if draft.name.is_some() => None,
            "" => earlier(),
            _ => Some(file_name.to_owned()),
        };
        label.unwrap_or_else(|| draft.root.to_string())
    }

    async fn publish_whole(
        &self,
        name: &str,
        whole: &WholeTree,
        (root, mut draft): (&NewRoot, PublicationDraft),
        author: Author,
        wait: CopyWait,
    ) -> Result<Receipt> {
        let catalogue = &self.deps.catalogue;
        let is_unchanged = whole.previous.as_ref().is_some_and(|previous| previous.root == draft.root);
        let is_fresh = match whole.is_fresh {
            Some(is_fresh) => is_fresh,
            None if wait.local => false,
            // An unchanged folder replaces nothing, so it need not ask.
            None => is_unchanged || self.deps.catch_up.refresh(name).await,
        };
        let volume = self.volume(name);
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let before = catalogue.writable(name);
        let writer = self.claim_whole(whole, &before, author)?;
        // A version replaces its machine's earlier ones, and a folder must not do that to an add that it has not seen.
        let is_unseen = |head: &Publication| head.publisher == self.local() && !whole.known_roots.contains(&head.root);
        if matches!(author, Author::Sync(_)) && before.active().flat_map(Timeline::heads).any(is_unseen) {
            return Err(FsError::Changed(name.to_owned()));
        }
        if let Some(shown) = emptiness(root, &draft).filter(|_| !whole.request.allow_empty)
            && before.active().flat_map(Timeline::heads).any(|head| head.size > 0)
        {
            return Err(FsError::Emptied { shown, name: name.to_owned() });
        }
        if before.active().any(is_two_way) {
            drop(publisher);
            let key = draft.wrapped_key.and_then(|wrapped| self.unwrap_key(&wrapped));
            let root = key.map_or(draft.root, |key| Cid { codec: key.codec, ..draft.root });
            return volume.add_to_two_way(root, whole.key.clone(), &whole.request).await;
        }
        if author == Author::Command
            && !wait.local
            && let Some(parent) = self.past_side_effects(&before, &draft.parent).await
        {
            draft.parent = parent;
        }
        let parent = draft.parent.clone();
        let terms = VersionTerms {
            is_edit: matches!(root, NewRoot::Empty),
            is_uncopied: wait.local,
            is_provisional: !is_fresh,
            ..VersionTerms::default()
        };
        let new = NewVersion { copies: whole.request.replicas, ..NewVersion::new(draft, writer, terms) };
        let TreeRequest { keep, preserve, .. } = whole.request;
        let time = whole.time.unwrap_or(new.time);
        let publication = self.publish(NewVersion { keep, preserve, copied: whole.copied, time, ..new }).await?;
        drop(publisher);
        if let Some(folder) = &whole.request.folder {
            folder_base::remember(catalogue, name, folder, &BaseVersion::of(&publication)).await;
        }
        let remarks = self.remarks(&parent, &before, &publication);
        Ok(Receipt { remarks, ..Receipt::of(publication) })
    }

    /// Returns what is remarkable about the place of `added` among the versions that were there `before`.
    fn remarks(&self, parent: &VersionParent, before: &SharedName, added: &Publication) -> Vec<VersionRemark> {
        let boxed = |version: &Publication| Box::new(version.clone());
        let is_other = |other: &&Publication| other.root != added.root;
        let Some(line) = before.timeline_of(added) else {
            let namesake = before.offered().into_iter().map(Timeline::current).find(is_other);
            return Vec::from_iter(namesake.map(boxed).map(VersionRemark::Namesake));
        };
        let after = self.deps.catalogue.writable(added.name.as_deref().unwrap_or_default());
        let current = after.timeline_of(added).filter(|line| line.is_active()).map(Timeline::current);
        let mut remarks = Vec::from_iter(current.filter(is_other).map(boxed).map(VersionRemark::Yields));
        if let VersionParent::Folder(base) = parent {
            let replaced = line.heads().filter(is_other).find(|head| added.continues(head) && head.root != base.root);
            remarks.extend(replaced.map(boxed).map(VersionRemark::Replaces));
        }
        remarks
    }

    /// Announces a provider record, which helps readers find the publisher. That fails on a lone node.
    fn announce(&self, root: Cid) {
        let network = self.deps.network.clone();
        drop(self.deps.tasks.task(async move {
            if let Err(error) = network.provide(root.hash.to_bytes().to_vec()).await {
                tracing::debug!(%root, %error, "the root was not announced as a provider record");
            }
        }));
    }
}

/// Describes a root without any content. Empty input or an empty file usually means a failed producer, and an empty
/// folder a disk that is not mounted, or a new machine.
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
