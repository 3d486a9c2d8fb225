//! Turns edits into a version: stores the new nodes, changes the manifest, and publishes.
//!
//! The edited version is live until the new one is published, so the chunks that both have need no confirmation.

use std::io;

use futures::{StreamExt as _, future::try_join_all, stream};
use p2p_node_cluster::{
    copies::{
        fetch::FetchJob,
        replicate::{ReplicationJob, ReplicationOptions, ReplicationReport},
    },
    names::catalogue::{PublicationDraft, PublishError, now_milliseconds},
};
use p2p_node_content::{distinct_chunks::DistinctChunks, inspect::ReadError};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, Key, MAX_CHUNK_BYTES,
    catalogue::{ContentKind, SoleWriter, VersionParent},
    dag::{DagProfile, DirectoryEditor},
    manifest::{ChunkListing, MAX_INLINE_ENTRIES, ManifestEditStep, ManifestEditor, ManifestRef},
    seal::{ContentKey, RootKey},
};

use super::{
    EditOutcome, EditWait, EditableTree, EditedVersion, Result, TreeDeps, TreeEdit, TreeError, TreeService,
    draft::{DraftNodes, apply_groups},
    retention::{MIN_KEEP, versions_to_keep},
    uses::add_difference,
};

/// Attempts at a name that others keep changing. Each failure means that another version succeeded.
const MAX_ATTEMPTS: usize = 16;
/// Changed chunks up to which a manifest is edited in memory, in about 30 MiB. Beyond that it is written anew.
const MAX_MANIFEST_CHANGES: usize = 4096;
/// Chunks confirmed per step, which fit one request.
const CONFIRM_BATCH: usize = 1024;
/// Concurrent reads of manifest nodes, of about 2 KB each.
const CONCURRENT_READS: usize = 64;

/// A tree whose chunks and manifest are stored.
struct StoredTree {
    listing: ChunkListing,
    chunks: u64,
    size: u64,
}

impl TreeService {
    /// Publishes a new folder that has `edits` applied to it. It is encrypted if it has a `key`.
    ///
    /// # Errors
    /// Fails if an edit does, if the name is in use, or if the version cannot be stored or published.
    pub async fn create(
        &self,
        name: &str,
        edits: Vec<TreeEdit>,
        replicas: u8,
        key: Option<ContentKey>,
    ) -> Result<EditedVersion> {
        let mut nodes = self.new_nodes(name, replicas, key.clone());
        let empty = nodes.write(DirectoryEditor::default()).await?.cid;
        let (draft, report) = self.store_folder(&nodes, (None, empty), edits, (replicas, key)).await?;
        self.publish_new(name, draft, report).await
    }

    /// Returns the nodes of a tree that is not published yet.
    pub(super) fn new_nodes(&self, name: &str, replicas: u8, key: Option<ContentKey>) -> DraftNodes<FetchJob> {
        // Without a root there are no provider records, so only the replica sets are asked.
        let job = self.deps.fetch.begin(Cid::of(Codec::Raw, &[]), Vec::new(), replicas);
        let job = key.iter().cloned().fold(job, |job, key| job.with_key(key, self.deps.blocking.clone()));
        DraftNodes::new(job, name, DagProfile::STANDARD, key)
    }

    /// Applies `edits` to the folder at `root`, and stores what the result has beyond `old`.
    pub(super) async fn store_folder(
        &self,
        nodes: &DraftNodes<FetchJob>,
        (old, root): (Option<&EditableTree>, Cid),
        edits: Vec<TreeEdit>,
        (replicas, key): (u8, Option<ContentKey>),
    ) -> Result<(PublicationDraft, ReplicationReport)> {
        let (nodes, root, results) = apply_groups(nodes, root, &[edits], vec![Ok(Vec::new())]).await?;
        results.into_iter().try_for_each(|result| result.map(drop))?;
        let job = self.begin(replicas, EditWait::default()).await?;
        let StoredTree { listing, chunks, size } = match old.filter(|old| old.root() == root) {
            Some(EditableTree { head, .. }) => {
                confirm_root(&nodes, root, &job).await?;
                StoredTree { listing: head.listing.clone(), chunks: head.chunks, size: head.size }
            }
            None => self.store(&nodes, old, root, &job).await?,
        };
        let wrap = |key| self.deps.keyring.as_ref()?.current().wrap(&RootKey { codec: root.codec, key });
        let draft = PublicationDraft {
            name: Some(nodes.name.clone()),
            label: nodes.name.clone(),
            root: nodes.stored(root, 0).0,
            kind: if key.is_some() { ContentKind::Sealed } else { ContentKind::Directory },
            size,
            replicas,
            chunks,
            listing,
            keep: MIN_KEEP,
            wrapped_key: key.and_then(wrap),
            parent: VersionParent::Unknown,
        };
        Ok((draft, job.finish().await?))
    }

    /// Publishes the content of `tree` as the first version of another name.
    ///
    /// # Errors
    /// Fails if the name is in use, or if the version cannot be published.
    pub async fn copy_as(&self, tree: &EditableTree, name: &str) -> Result<EditedVersion> {
        let job = self.begin(tree.head.replicas, EditWait::default()).await?;
        confirm_root(&self.nodes(tree), tree.root(), &job).await?;
        let mut draft =
            PublicationDraft { name: Some(name.to_owned()), ..PublicationDraft::repeating(&tree.head, MIN_KEEP) };
        // A file keeps its original name only for an extension that the new name lacks.
        if draft.kind != ContentKind::File || name.contains('.') {
            name.clone_into(&mut draft.label);
        }
        self.publish_new(name, draft, job.finish().await?).await
    }

    async fn publish_new(
        &self,
        name: &str,
        draft: PublicationDraft,
        report: ReplicationReport,
    ) -> Result<EditedVersion> {
        let _alone = self.creating.lock().await;
        if self.deps.catalogue.writable(name).active().next().is_some() {
            return Err(TreeError::Exists(name.to_owned()));
        }
        Ok(EditedVersion { before: None, publication: self.deps.catalogue.publish(draft).await?, report })
    }

    /// Applies `groups` to the head that continues `seen`, and again if another version comes first. A `writer`
    /// has checked its right when it accepted the edits. Without one, the new version has that of the head.
    pub(crate) async fn commit(
        &self,
        seen: &EditableTree,
        groups: &[Vec<TreeEdit>],
        wait: EditWait,
        writer: Option<SoleWriter>,
    ) -> Result<EditOutcome> {
        for _ in 0..MAX_ATTEMPTS {
            let tree = self.follow(&seen.head)?;
            if tree.content_key() != seen.content_key() {
                break;
            }
            if writer.is_none() {
                self.check_writer(&tree.head, None)?;
            }
            match self.commit_to(tree, groups, wait, writer).await {
                Err(TreeError::Publish(PublishError::Outdated(_))) => {}
                outcome => return outcome,
            }
        }
        Err(TreeError::Changed(seen.name.clone()))
    }

    async fn commit_to(
        &self,
        tree: EditableTree,
        groups: &[Vec<TreeEdit>],
        wait: EditWait,
        writer: Option<SoleWriter>,
    ) -> Result<EditOutcome> {
        let TreeDeps { catalogue, catch_up, .. } = &*self.deps;
        let usable_key = self.check_key(&tree).map(|()| Vec::new());
        // A removal seals nothing that the holder of an old key could not read before.
        let only_removes = |group: &[TreeEdit]| group.iter().all(|edit| matches!(edit, TreeEdit::Remove { .. }));
        // A writer's edits were sealed and acknowledged before any rotation that came since.
        let allowed = groups
            .iter()
            .map(|group| if writer.is_some() || only_removes(group) { Ok(Vec::new()) } else { usable_key.clone() })
            .collect();
        let (nodes, root, groups) = apply_groups(&self.nodes(&tree), tree.root(), groups, allowed).await?;
        let (job, before) = (self.begin(tree.head.replicas, wait).await?, Some(tree.head.clone()));
        if root == tree.root() {
            if groups.iter().any(Result::is_ok) {
                confirm_root(&nodes, root, &job).await?;
            }
            if !wait.local {
                catch_up.refresh(&tree.name).await;
            }
            // The edits may well change a newer version.
            if self.follow(&tree.head)?.head.root != tree.head.root {
                return Err(PublishError::Outdated(tree.name).into());
            }
            let version = EditedVersion { before, publication: tree.head, report: job.finish().await? };
            return Ok(EditOutcome { version, groups });
        }
        let StoredTree { listing, chunks, size } = self.store(&nodes, Some(&tree), root, &job).await?;
        let report = job.finish().await?;
        if !wait.local {
            // Asking as late as possible leaves other machines the least time to edit the same version.
            catch_up.refresh(&tree.name).await;
        }
        let (keep, parent) = (versions_to_keep(catalogue, &tree)?, VersionParent::Edit(Box::new(tree.head.clone())));
        let root = nodes.stored(root, 0).0;
        let draft = PublicationDraft {
            root,
            size,
            chunks,
            listing,
            keep,
            parent,
            ..PublicationDraft::repeating(&tree.head, MIN_KEEP)
        };
        let inherited = tree.head.lineage.writer.filter(|_| tree.head.publisher == self.deps.locate.local());
        let publication = match writer.or(inherited) {
            Some(writer) => self.publish_as_writer(draft, writer, now_milliseconds()).await?,
            None => catalogue.publish(draft).await?,
        };
        Ok(EditOutcome { version: EditedVersion { before, publication, report }, groups })
    }

    async fn begin(&self, wanted: u8, EditWait { copies, local }: EditWait) -> Result<ReplicationJob> {
        self.deps.replicate.check_disk()?;
        Ok(self.deps.replicate.begin(ReplicationOptions { wanted, wait: copies, local }).await)
    }

    /// Stores what the tree at `root` has beyond `old`, and its manifest.
    async fn store(
        &self,
        nodes: &DraftNodes<FetchJob>,
        old: Option<&EditableTree>,
        root: Cid,
        job: &ReplicationJob,
    ) -> Result<StoredTree> {
        let TreeDeps { scratch, blocking, rollout, .. } = &*self.deps;
        let (roots, empty) = ((old.map(EditableTree::root), root), DistinctChunks::new(scratch));
        let (difference, growth) = add_difference(nodes, roots, empty, (scratch, blocking)).await?;
        let size = growth.saturating_add(old.map_or(0, |old| old.head.size).into()).clamp(0, u64::MAX.into()) as u64;
        let (mut difference, mut gained) = self.on_disk(difference, DistinctChunks::snapshot).await?;
        loop {
            let mut batch;
            (gained, batch) = self.on_disk(gained, |gained| gained.take(CONFIRM_BATCH)).await?;
            if batch.is_empty() {
                break;
            }
            let made = batch.iter().filter_map(|chunk| nodes.made.get(&chunk.cid.hash).cloned()).collect();
            submit_all(made, job).await?;
            batch.retain(|chunk| !nodes.made.contains_key(&chunk.cid.hash));
            confirm(batch, &nodes.name, job).await?;
        }

        let uses = self.uses_of(nodes, roots.0).await?;
        let update = move |uses: &mut DistinctChunks| {
            let keys = difference.few_keys(MAX_MANIFEST_CHANGES);
            uses.append(difference)?;
            keys.map(|keys| uses.look_up(keys)).transpose()
        };
        let (mut uses, changes) = self.on_disk(uses, update).await?;
        let (listing, chunks) = if let Some(changes) = changes
            && let Some(manifest) = old.and_then(|old| old.head.listing.prefix_tree(old.head.chunks))
            && let Some((manifest, made)) = edit_manifest(&nodes.source, manifest, changes).await
        {
            submit_all(made, job).await?;
            (ChunkListing::PrefixTree(manifest.root), manifest.entries)
        } else {
            let sorted;
            (uses, sorted) = self.on_disk(uses, DistinctChunks::snapshot).await?;
            let scratch_error = |why| ReadError::scratch(scratch, &why).into();
            let (submit, too_large) = (|_, made| submit_all(made, job), |_| TreeError::TooLarge(nodes.name.clone()));
            sorted.list_in_steps(rollout.form().await, blocking, submit, scratch_error, too_large).await?
        };
        self.uses.insert(&nodes.name, root, uses, chunks);
        Ok(StoredTree { listing, chunks, size })
    }

    /// Returns the use counts of `root`: from those of another version if that can still be read, or else by a walk.
    async fn uses_of(&self, nodes: &DraftNodes<FetchJob>, root: Option<Cid>) -> Result<DistinctChunks> {
        let (disk, empty) = ((&*self.deps.scratch, &self.deps.blocking), DistinctChunks::new(&self.deps.scratch));
        let Some(root) = root else { return Ok(empty) };
        if let Some((cached, uses)) = self.uses.take(&nodes.name)
            && let Ok((uses, _)) = add_difference(nodes, (Some(cached), root), uses, disk).await
        {
            return Ok(uses);
        }
        Ok(add_difference(nodes, (None, root), empty, disk).await?.0)
    }

    /// Runs `work` on a blocking thread, and hands `state` back.
    async fn on_disk<S: Send + 'static, T: Send + 'static>(
        &self,
        mut state: S,
        work: impl FnOnce(&mut S) -> io::Result<T> + Send + 'static,
    ) -> Result<(S, T)> {
        let done = self.deps.blocking.run(move || work(&mut state).map(|result| (state, result))).await?;
        Ok(done.map_err(|why| ReadError::scratch(&self.deps.scratch, &why))?)
    }
}

/// Returns the changed manifest and its new nodes, or `None` if the listing must be written anew.
async fn edit_manifest(
    source: &FetchJob,
    old: ManifestRef,
    changes: Vec<(Key, Option<ChunkRef>)>,
) -> Option<(ManifestRef, Vec<Chunk>)> {
    let mut editor = ManifestEditor::new(old, changes);
    loop {
        match editor.next_step()? {
            ManifestEditStep::Need(wanted) => {
                let read = stream::iter(wanted).map(|node| async move { source.manifest_node(node).await.ok()? });
                let read: Vec<_> = read.buffered(CONCURRENT_READS).collect().await;
                editor.supply(&read.into_iter().collect::<Option<Vec<_>>>()?).ok()?;
            }
            ManifestEditStep::Done(new, made) => {
                return (new.entries > MAX_INLINE_ENTRIES as u64).then_some((new, made));
            }
        }
    }
}

async fn submit_all(chunks: Vec<Chunk>, job: &ReplicationJob) -> Result<()> {
    try_join_all(chunks.into_iter().map(|chunk| job.submit(chunk))).await?;
    Ok(())
}

/// Has the holders confirm stored chunks, and makes the copies that are missing.
async fn confirm(chunks: Vec<ChunkRef>, name: &str, job: &ReplicationJob) -> Result<()> {
    let can_exist = chunks.iter().all(|chunk| chunk.length as usize <= MAX_CHUNK_BYTES);
    if can_exist && job.confirm_unsent(chunks).await? { Ok(()) } else { Err(TreeError::Unavailable(name.to_owned())) }
}

/// Confirms the root of an unchanged tree, whose copies then stand for the tree's.
async fn confirm_root(nodes: &DraftNodes<FetchJob>, root: Cid, job: &ReplicationJob) -> Result<()> {
    let (cid, length) = nodes.stored(root, nodes.read(root).await?.len() as u64);
    confirm(vec![ChunkRef { cid, length }], &nodes.name, job).await
}
