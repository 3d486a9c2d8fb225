//! Commits a change to the merged two-way state. The new version holds the state and its tree, and succeeds all merged
//! versions.

use std::{collections::HashSet, ops::DerefMut, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_cluster::{copies::fetch::FetchJob, names::catalogue::PublishError};
use p2p_node_content::{ingest::SentCopies, inspect::ReadError};
use p2p_protocol::{
    catalogue::{ContentKind, Publication, SoleWriter, VersionParent, WriterKind},
    two_way::{StateLayout, StateWrite, TwoWayState},
};

use super::{
    EntryReader, MergedState, TwoWaySnapshot, TwoWayVersions,
    draw::DrawnTree,
    merge::{WriterRun, outweighs, state_root},
    stored::StateBlocks,
};
use crate::{
    Result,
    error::FsError,
    names::opening::EditableTree,
    trees::{CopyWait, DraftNodes, TreeRoots},
    writer::{
        commit::{BaseTrust, CommitTarget, VersionChoices, VersionCommit},
        hooks::{FinishedCommit, ReplacedFiles},
        receipt::Receipt,
        volume::{Publisher, Volume},
    },
};

/// The user's options for a two-way name. Unset options keep their current value.
#[derive(Clone, Default, Debug)]
pub struct TwoWayWishes {
    /// Whether to convert the name to two-way if it is not two-way yet.
    pub founds: bool,
    /// Whether the name is encrypted from now on.
    pub encrypts: bool,
    /// The number of copies.
    pub replicas: Option<u8>,
    /// The number of versions to keep (0 means all).
    pub keep: Option<u64>,
    /// Whether the heads that cannot be merged are replaced.
    pub replaces_heads: bool,
    /// The copies to wait for.
    pub wait: CopyWait,
}

/// A commit in progress on a two-way name. Dropping it changes nothing.
pub struct TwoWayCommit<'a> {
    pub(super) volume: &'a Volume,
    pub(super) publisher: Box<dyn DerefMut<Target = Publisher> + Send + Sync + 'a>,
    pub(super) nodes: DraftNodes<FetchJob>,
    /// `None` until the name is two-way.
    pub(super) versions: Option<TwoWayVersions>,
    /// The versions that it continues, heads first.
    pub(super) parents: Vec<Publication>,
    /// The sequence number of the last write from this machine's journal that the version contains.
    pub(super) sequence: u64,
    pub(super) wishes: TwoWayWishes,
    pub(super) replicas: u8,
    writer: Option<WriterRun>,
    /// The label of the device that made the writes, or `None` for this machine.
    pub(super) device: Option<String>,
    pub(super) replaced: Option<ReplacedFiles>,
    /// Set by a writer that has just sent every chunk of the entries that it adds.
    pub sent: Option<SentCopies>,
}

/// A commit whose state is final.
pub struct PreparedCommit<'a> {
    commit: TwoWayCommit<'a>,
    /// The state that it publishes.
    pub layout: Arc<StateLayout>,
    /// Whether committing will publish a new version.
    pub is_news: bool,
}

impl<'a> TwoWayCommit<'a> {
    /// Takes the name's lock and begins a commit. If `wishes` converts the name, encrypts it or replaces heads, this
    /// machine's acknowledged writes are published first.
    pub(super) fn lock(volume: &'a Volume, wishes: &TwoWayWishes) -> BoxFuture<'a, Result<Self>> {
        let wishes = wishes.clone();
        async move {
            let mut publisher = volume.publisher.lock().await;
            if wishes.founds || wishes.encrypts || wishes.replaces_heads {
                volume.publish_earlier_writes(&mut publisher).await?;
            }
            Self::begin(volume, Box::new(publisher), wishes).await
        }
        .boxed()
    }

    pub(super) async fn begin(
        volume: &'a Volume,
        mut publisher: Box<dyn DerefMut<Target = Publisher> + Send + Sync + 'a>,
        wishes: TwoWayWishes,
    ) -> Result<Self> {
        let writer = &volume.writer;
        let name = volume.published_name();
        writer.deps.catalogue.wait_for_first_catalogue_sync().await;
        let versions = writer.two_way_versions(&name);
        publisher.check_shelf();
        let state = &mut publisher.two_way;
        match &versions {
            Some(versions) => match volume.merge(state, versions).await {
                // Every version's state is lost, and the user has agreed to start from an empty state.
                Err(why) if wishes.replaces_heads && writer.trees().is_lost(&why) => state.is_unpublished = true,
                merged => merged?,
            },
            None if wishes.founds => volume.found(state).await?,
            None => return Err(FsError::Changed(name)),
        }
        let merged = versions.iter().flat_map(TwoWayVersions::all).filter(|version| state.has_merged(version));
        let mut parents: Vec<_> = merged.chain(&state.founded_on).cloned().collect();
        let heads: Vec<_> = versions.iter().flat_map(TwoWayVersions::heads).chain(&state.founded_on).cloned().collect();
        let inherited = heads.iter().map(|head| head.replicas).max();
        let replicas = wishes.replicas.or(inherited).unwrap_or(writer.deps.replicas);

        let shared = writer.names().writable(&name);
        // A name stays encrypted even if it is added anew.
        let was_sealed = shared.versions().any(|version| !version.removed && version.wrapped_key.is_some());
        let has_key = |version: &Publication| {
            writer.names().open_version(version.clone()).is_ok_and(|of| of.content_key() == state.key)
        };
        let needs_key = match &state.key {
            None => wishes.encrypts || was_sealed,
            key => {
                *key != writer.name_key(&name) && !parents.iter().any(|old| !writer.has_old_key(old) && has_key(old))
            }
        };
        if needs_key {
            let mut sealed = TwoWayState::clone(&state.layout.state);
            let keys = [state.key.clone(), writer.name_key(&name)];
            if let Err(why) = volume.reseal(&mut sealed, &TwoWayState::default(), keys, replicas).await {
                // This state can never be published, because its content is lost. Discard it, and let the next merge
                // find what remains.
                if writer.trees().is_lost(&why) {
                    *state = MergedState::default();
                }
                return Err(why);
            }
            state.set(sealed, writer.name_key(&name));
            state.is_unpublished = true;
        }

        parents.extend(heads.into_iter().filter(|head| wishes.replaces_heads && !state.has_merged(head)));
        // If this machine also synced a folder one way under this name, adopt that history.
        let synced =
            shared.active().map(|line| line.current()).filter(|head| writer.names().is_synced_one_way_here(head));
        parents.extend(synced.filter(|_| wishes.founds).cloned());
        let sequence = shared
            .versions()
            .filter_map(|own| writer.names().own_claim(own))
            .map(|own| own.sequence)
            .max()
            .unwrap_or(0);
        let nodes = writer.trees().new_nodes(&name, replicas, state.key.clone());
        publisher.shelve_if_large(volume);
        Ok(Self {
            volume,
            publisher,
            nodes,
            versions,
            parents,
            sequence,
            wishes,
            replicas,
            writer: None,
            device: None,
            replaced: None,
            sent: None,
        })
    }

    /// Returns the state that the commit changes.
    pub fn snapshot(&self) -> TwoWaySnapshot {
        let (writer, state) = (&self.volume.writer, self.state());
        let heads = self.versions.iter().flat_map(TwoWayVersions::heads);
        let fault = |head: &Publication| {
            let malformed = state.refused.get(&state_root(head)?).map(|why| format!("it is malformed ({why})"));
            let unread = state.unavailable.get(&state_root(head)?).map(|why| format!("it cannot be read yet ({why})"));
            Some((head.clone(), malformed.or(unread)?))
        };
        let is_partial = state.unavailable.values().any(|why| !writer.trees().is_lost(why));
        TwoWaySnapshot {
            layout: state.layout.clone(),
            reader: EntryReader { writer: writer.clone(), nodes: self.nodes.clone().into() },
            replicas: self.replicas,
            is_published: !state.is_unpublished,
            is_partial,
            is_complete: !is_partial && writer.trees().attendance().is_all_connected(),
            unmerged: heads.filter_map(fault).collect(),
        }
    }

    /// Returns an empty change set for this commit.
    pub fn write(&mut self) -> StateWrite {
        let run = *self.writer.insert(self.publisher.two_way.take_writer(&self.device));
        StateWrite::new(self.state().layout.state.clone(), self.volume.writer.state_writer(run.id, self.device.clone()))
    }

    /// Applies the change set `write`, which finalises the state.
    pub fn prepare(self, write: StateWrite) -> PreparedCommit<'a> {
        let changed = write.finish().map(|state| Arc::new(StateLayout::of(state.into())));
        let is_asked = self.parents.iter().any(|parent| !self.state().has_merged(parent))
            || self.wishes.keep.is_some()
            || self.wishes.replicas.is_some_and(|asked| self.parents.first().is_none_or(|head| head.replicas != asked));
        let is_news = changed.is_some() || self.state().is_unpublished || is_asked;
        PreparedCommit { layout: changed.unwrap_or_else(|| self.state().layout.clone()), is_news, commit: self }
    }

    pub(super) fn state(&self) -> &MergedState {
        &self.publisher.two_way
    }

    /// Returns the candidate base versions, best first: the trusted heads, or else one other trusted version. Their
    /// chunks need no renewal. Content that is not in the base is replicated before publishing, so a much larger head
    /// is preferred.
    pub(super) fn bases(&self) -> Vec<EditableTree> {
        let writer = &self.volume.writer;
        let is_usable = |old: &&Publication| {
            (self.versions.is_none() || self.state().has_merged(old))
                && BaseTrust::of(writer, old, self.replicas) == BaseTrust::Trusted
        };
        let is_head = |old: &Publication| self.versions.iter().flat_map(TwoWayVersions::heads).any(|head| head == old);
        let trees =
            self.parents.iter().filter(is_usable).filter_map(|old| writer.names().open_version(old.clone()).ok());
        let mut trees = trees.filter(|tree| tree.content_key() == self.state().key);
        let mut bases = Vec::from_iter(trees.next());
        for tree in trees.take_while(|tree| is_head(&tree.head)) {
            let place = if outweighs(&tree.head, &bases[0].head) { 0 } else { bases.len() };
            bases.insert(place, tree);
        }
        bases
    }

    /// Returns the writer's `sent` record, if it covers all content of the new version that is not in `base`.
    async fn sent_beyond(&self, base: Option<&EditableTree>) -> Option<SentCopies> {
        let writer = &self.volume.writer;
        let sent = self.sent?;
        let state = &self.state().layout.state;
        let Some(base) = base else { return self.parents.is_empty().then_some(sent) };
        // Directories that are reused from the cached tree must be in `base`, so that tree must be the base's.
        self.state().drawn.link(0).filter(|top| top.cid == base.root())?;
        let is_sole_head = self.versions.as_ref()?.heads().eq([&base.head]);
        let has_all = writer.vector_of(&base.head).await.ok()? == state.seen && !self.state().is_unpublished;
        (is_sole_head && has_all).then_some(sent)
    }

    /// Replaces the state with a fresh merge of the retained versions. If they cannot be read, the current state is
    /// kept, because it is then the last copy and a folder can repair the versions from it.
    async fn merge_anew(&mut self) {
        let mut fresh = MergedState::default();
        if let Some(versions) = self.volume.writer.two_way_versions(&self.nodes.name)
            && Box::pin(self.volume.merge(&mut fresh, &versions)).await.is_err()
        {
            return;
        }
        self.publisher.two_way = fresh;
    }

    async fn publish(&mut self, layout: Arc<StateLayout>) -> Result<Receipt> {
        let mut bases = self.bases().into_iter();
        let base = bases.next();
        let can_do_without = base.is_some() && self.volume.writer.deps.locate.reachable() > 0;
        let mut receipt = Box::pin(self.publish_on(base, layout.clone())).await;
        for base in bases {
            // Try the next base, because another head may have files whose only holder has left.
            if matches!(receipt, Err(FsError::Unavailable(_) | FsError::Read(ReadError::Missing { .. }))) {
                receipt = Box::pin(self.publish_on(Some(base), layout.clone())).await;
            }
        }
        match receipt {
            // Computing the difference needs the roots of the replaced files, which may be permanently lost. Without a
            // base, every chunk of the new tree is confirmed instead, and those roots are not needed.
            Err(FsError::Read(ReadError::Missing { .. })) if can_do_without => {
                self.publisher.two_way.drawn = DrawnTree::default();
                self.publisher.two_way.blocks = StateBlocks::default();
                Box::pin(self.publish_on(None, layout)).await
            }
            receipt => receipt,
        }
    }

    async fn publish_on(&mut self, base: Option<EditableTree>, layout: Arc<StateLayout>) -> Result<Receipt> {
        let writer = &self.volume.writer;
        let name = self.nodes.name.clone();
        let wait = self.wishes.wait;
        let target = CommitTarget {
            name: Some(name.clone()),
            parent: VersionParent::Merge(self.parents.clone()),
            key: self.state().key.clone(),
            replicas: self.replicas,
            wait,
        };
        let mut commit = VersionCommit::new(writer, target);
        if let Some(base) = &base {
            match commit.build_on(base).await? {
                BaseTrust::Trusted => {}
                // The base may have been freed, so resend the whole state. The other machines must be able to merge it.
                BaseTrust::Unconfirmed => {
                    let mut all = writer.trees().new_nodes(&name, self.replicas, self.nodes.key());
                    StateBlocks::default().write(&mut all, &layout.state, Vec::new()).await?;
                    commit.resend(all.made.into_values());
                }
                // The base was dropped after it was chosen.
                BaseTrust::Untrusted => return Err(PublishError::Outdated(name).into()),
            }
        }
        let state = &self.publisher.two_way;
        let drawn = state.drawn.redraw(layout.clone(), &mut self.nodes).await?;
        let (second, blocks) = state.blocks.write(&mut self.nodes, &layout.state, drawn.hidden()).await?;
        let roots = TreeRoots { content: drawn.root(), attributes: Some(second) };
        tracing::debug!(chunks = self.nodes.made.len(), "made the tree and the state");
        if let Some(sent) = self.sent_beyond(base.as_ref()).await {
            commit.rely_on(sent);
        }
        let (draft, report) = commit.store(&self.nodes, roots, ContentKind::Directory).await?;
        // The name was removed meanwhile, or another machine has made it two-way first.
        if self.versions.is_some() != writer.two_way_versions(&name).is_some() {
            return Err(PublishError::Outdated(name).into());
        }

        let is_alone =
            wait.local || writer.deps.locate.reachable() == 0 && !writer.trees().attendance().is_all_connected();
        // Do not mark the version provisional if a head cannot be merged, because it could never become current over
        // that head.
        let has_rival = self.versions.iter().flat_map(TwoWayVersions::heads).any(|head| state.refuses(head));
        // The mark carries the journal's sequence number, and makes the version's retention go by time.
        let mark = SoleWriter { kind: WriterKind::Sync, sequence: self.sequence };
        let mut new = commit.finish(draft, Some(mark), !is_alone || has_rival)?;
        new.replaced = self.replaced.take();
        let TwoWayWishes { keep, replicas: copies, .. } = self.wishes;
        let choices = VersionChoices { keep, copies, preserve: Some(true), ..VersionChoices::default() };
        let publication = new.publish(writer, choices).await?;

        let state = &mut self.publisher.two_way;
        state.layout = layout;
        state.drawn = drawn;
        state.blocks = blocks;
        state.is_unpublished = false;
        state.founded_on = None;
        state.sample = Some(publication.clone());
        state.merged.insert(second);
        self.publisher.shelve_if_large(self.volume);
        Ok(Receipt { report: Some(report), ..Receipt::of(publication) })
    }
}

impl<'a> PreparedCommit<'a> {
    /// Publishes the version, if anything changed, and asks the peers to confirm it.
    ///
    /// # Errors
    /// Fails if it cannot be stored or published. Its dots are then never used again.
    pub fn commit(self) -> BoxFuture<'a, Result<Option<Receipt>>> {
        let writer = &self.commit.volume.writer;
        let wait = self.commit.wishes.wait;
        let is_news = self.is_news;
        let changed_heads = self.changed_heads();
        async move {
            let receipt = self.publish().await?;
            if !is_news {
                return Ok(None);
            }
            let receipt = writer.confirm(receipt, wait).await;
            writer
                .after_commit(FinishedCommit { heads: &changed_heads, version: &receipt.publication, drive: None })
                .await;
            Ok(Some(receipt))
        }
        .boxed()
    }

    /// Returns the heads whose files the writer has changed. A commit that only merges or adds has none.
    fn changed_heads(&self) -> Vec<Publication> {
        let state = self.commit.state();
        if has_all_files(&self.layout.state, &state.layout.state) {
            return Vec::new();
        }
        let heads = self.commit.versions.iter().flat_map(TwoWayVersions::heads);
        heads.filter(|head| state.has_merged(head)).cloned().collect()
    }

    /// Publishes and returns the new version, or returns the current version if nothing changed.
    pub(super) fn publish(self) -> BoxFuture<'a, Result<Receipt>> {
        let Self { mut commit, layout, is_news } = self;
        async move {
            let before = commit.parents.first().cloned();
            let receipt = match before.clone().filter(|_| !is_news) {
                Some(current) => Ok(Receipt::of(current)),
                None => commit.publish(layout).await,
            };
            match &receipt {
                Ok(_) => commit.publisher.two_way.writers.extend(commit.writer.map(|run| (commit.device.take(), run))),
                // The state may have entries of a version that was dropped and freed since it was merged.
                Err(why) if commit.volume.writer.trees().is_lost(why) => commit.merge_anew().await,
                Err(_) => {}
            }
            Ok(Receipt { before, ..receipt? })
        }
        .boxed()
    }
}

/// Returns whether `new` still has every file of `old`, with none replaced or removed.
fn has_all_files(new: &TwoWayState, old: &TwoWayState) -> bool {
    old.directories.iter().all(|(id, before)| match new.directories.get(id) {
        _ if before.file_count() == 0 => true,
        Some(now) if Arc::ptr_eq(now, before) => true,
        Some(now) => {
            let dots: HashSet<_> = now.files().iter().map(|file| file.dot).collect();
            before.files().iter().all(|file| dots.contains(&file.dot))
        }
        None => false,
    })
}
