//! Merges the states of a two-way name's versions, and keeps the result in memory.
//!
//! All retained versions are merged, not only the heads, because the new versions of a machine that was restored from a
//! backup supersede versions that it has lost. The merged state is not persisted separately: a machine's last version
//! is always retained, and unpublished changes wait in their folder or journal.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::future::join_all;
use p2p_node_cluster::names::catalogue::{local_offset_minutes, now_milliseconds};
use p2p_protocol::{
    Cid,
    catalogue::{Publication, WriterKind},
    seal::ContentKey,
    two_way::{InvalidState, StateLayout, StateWrite, StateWriter, TwoWayState, VersionVector, WriteTime, WriterId},
};
use tokio::time::Instant;

use super::{
    TwoWayVersions,
    absorb::{TreeAbsorber, TreeAuthor},
    draw::DrawnTree,
    reseal::Resealer,
    stored::{StateBlocks, read_vector},
};
use crate::{
    Result,
    error::FsError,
    names::opening::{EditableTree, attribute_root},
    trees::{CopyWait, OpenTree, recorded_modes},
    writer::{Writer, commit::BaseTrust, volume::Volume},
};

/// A state whose write counter is further ahead of ours than this is rejected as malformed, so that no machine can
/// exhaust the counters.
const MAX_COUNT_GAP: u64 = 1 << 32;
/// Bounds of the delay before an unreadable version is retried. A machine connecting triggers a retry at once.
const RETRY_PAUSE: Range<Duration> = Duration::from_secs(10)..Duration::from_mins(1);
/// The retry delay as a multiple of the failed attempt's duration, clamped to `RETRY_PAUSE`. No save is sent during an
/// attempt.
const PAUSE_PER_ATTEMPT: u32 = 10;
/// Maximum number of version vectors read concurrently. After a start, those of all retained versions are needed.
const CONCURRENT_VECTORS: usize = 32;
/// If the wall clock gains this much on the running time, the machine was suspended or a virtual machine was rolled
/// back.
const SLEEP: Duration = Duration::from_secs(5);
/// The most content that a save may have to wait for: two seconds on an 8 Mbit/s link.
const QUICK_COPY_BYTES: u64 = 2 << 20;

/// The writer label for files that a name had before it became two-way.
pub(super) const FOUNDING_LABEL: &str = "stored";

/// A writer id, with its creation time on both the running-time clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriterRun {
    pub(super) id: WriterId,
    began: (std::time::Instant, SystemTime),
}

/// The merged state of a two-way name, guarded by the name's lock. Versions are identified by their state roots.
#[derive(Default, Debug)]
pub(crate) struct MergedState {
    pub(super) layout: Arc<StateLayout>,
    /// The encryption key of the layout's content, of `blocks` and of `drawn`.
    pub(super) key: Option<ContentKey>,
    pub(super) blocks: StateBlocks,
    /// The tree of the last version that was published since the node started.
    pub(super) drawn: DrawnTree,
    /// Whether the layout has dots or chunks that no version has.
    pub(super) is_unpublished: bool,
    /// The version of an ordinary name that the layout was made from, until the name is two-way.
    pub(super) founded_on: Option<Publication>,
    /// Any version of the timeline, used to detect that the name was removed and added again.
    pub(super) sample: Option<Publication>,
    pub(super) merged: HashSet<Cid>,
    pub(super) refused: HashMap<Cid, String>,
    pub(super) unavailable: HashMap<Cid, FsError>,
    /// When to retry the `unavailable` versions, and the peer-change counter at the last attempt.
    retry: Option<(Instant, u64)>,
    /// The writer id of each device. An id is taken out for a commit and put back only on success, so the dots of a
    /// failed commit are never reused.
    pub(super) writers: HashMap<Option<String>, WriterRun>,
    /// The versions whose vectors were read without merging their states, and the join of those vectors.
    pub(super) surveyed: (HashSet<Cid>, VersionVector),
}

/// Returns the root of a version's two-way state, if it has one. It is stored in place of the attribute tree's root.
pub(super) fn state_root(version: &Publication) -> Option<Cid> {
    version.lineage.attributes.filter(|_| version.lineage.has_state)
}

/// Returns whether `version` is larger than `other` by more than can be copied quickly.
pub(super) fn outweighs(version: &Publication, other: &Publication) -> bool {
    version.size.saturating_sub(other.size) > QUICK_COPY_BYTES
}

impl MergedState {
    pub(super) fn has_merged(&self, version: &Publication) -> bool {
        state_root(version).is_some_and(|root| self.merged.contains(&root))
    }

    /// Returns whether a version is never merged, because it has no state or a malformed one.
    pub(super) fn refuses(&self, version: &Publication) -> bool {
        state_root(version).is_none_or(|root| self.refused.contains_key(&root))
    }

    pub(super) fn take_writer(&mut self, device: &Option<String>) -> WriterRun {
        let now = p2p_node_platform::clock::running(Instant::now().into_std());
        let is_awake = |run: &WriterRun| run.began.1.elapsed().unwrap_or_default() < now - run.began.0 + SLEEP;
        let new = || WriterRun { id: rand::random(), began: (now, SystemTime::now()) };
        self.writers.remove(device).filter(is_awake).unwrap_or_else(new)
    }

    pub(super) fn set(&mut self, state: TwoWayState, key: Option<ContentKey>) {
        if key != self.key {
            self.blocks = StateBlocks::default();
            self.drawn = DrawnTree::default();
            self.key = key;
        }
        self.layout = StateLayout::of(state.into()).into();
    }

    /// Forgets the versions that are no longer retained. Resets everything if the name was removed and added again.
    pub(super) fn follow(&mut self, versions: &TwoWayVersions) {
        if !self.sample.as_ref().is_some_and(|sample| versions.0.iter().any(|line| line.includes(sample))) {
            *self = Self { sample: Some(versions.current().clone()), ..Self::default() };
        }
        let retained: HashSet<_> = versions.all().filter_map(state_root).collect();
        self.merged.retain(|root| retained.contains(root));
        self.surveyed.0.retain(|root| retained.contains(root));
        self.refused.retain(|root, _| retained.contains(root));
        self.unavailable.retain(|root, _| retained.contains(root));
        if self.merged.is_empty() {
            self.set(TwoWayState::default(), self.key.clone());
            self.is_unpublished = false;
            self.writers.clear();
        }
    }
}

impl Writer {
    pub(super) fn state_writer(&self, id: WriterId, device: Option<String>) -> StateWriter {
        let now = now_milliseconds();
        let time = WriteTime { seconds: now / 1000, offset_minutes: local_offset_minutes(now) };
        StateWriter { id, label: device.unwrap_or_else(|| self.label_in_state(&self.names().local())), time }
    }

    pub(super) fn label_in_state(&self, machine: &p2p_protocol::PeerId) -> String {
        self.names().label(machine).unwrap_or_else(|| machine.to_string())
    }

    pub(super) async fn vector_of(&self, version: &Publication) -> Result<VersionVector> {
        let root = state_root(version).ok_or(InvalidState::Encoding)?;
        read_vector(&self.trees().nodes(&self.names().open_version(version.clone())?), root).await
    }

    /// Returns the state of a version. For a version without one, derives a state deterministically, so that every
    /// machine gets the same result.
    pub(super) async fn state_of(&self, tree: &EditableTree) -> Result<TwoWayState> {
        let (nodes, head) = (self.trees().nodes(tree), &tree.head);
        if let Some(root) = state_root(head) {
            return Ok(StateBlocks::default().read(&nodes, root, read_vector(&nodes, root).await?).await?.0);
        }
        let hash = blake3::hash(&[&head.root.to_bytes()[..], &head.time_milliseconds.to_be_bytes()].concat());
        let id = hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes);
        let time = WriteTime { seconds: head.time_milliseconds / 1000, offset_minutes: 0 };
        let mut write = StateWrite::new(Arc::default(), StateWriter { id, label: FOUNDING_LABEL.to_owned(), time });
        let nothing = DrawnTree::default();
        let absorber = TreeAbsorber { nodes: &nodes, seen: &nothing, now: &nothing.layout, author: &TreeAuthor::Whole };
        let modes = match recorded_modes(&nodes, attribute_root(head), &[]).await {
            Err(why) if self.trees().is_lost(&why) => Vec::new(),
            modes => modes?,
        };
        absorber
            .run(self.trees().put_modes_in_nodes(&nodes, tree.root(), modes, head.replicas).await?, &mut write)
            .await?;
        Ok(write.finish().unwrap_or_default())
    }

    /// Returns the versions that may be merged.
    pub(super) fn with_states<'a>(&self, versions: &'a TwoWayVersions) -> Vec<(Cid, &'a Publication)> {
        let members = versions.all().filter(|version| !self.deps.catalogue.is_excluded(&version.publisher));
        let with_state = |version: &'a Publication| Some((state_root(version)?, version));
        let found = Vec::from_iter(members.filter_map(with_state));
        // If only locked-out machines have written the name, continue from the current version, which every reader
        // sees.
        if found.is_empty() { with_state(versions.current()).into_iter().collect() } else { found }
    }

    /// Returns the key that a two-way name gets when it is encrypted, and after each rotation.
    pub(crate) fn name_key(&self, name: &str) -> Option<ContentKey> {
        Some(self.deps.keyring.as_ref()?.current().name_key(&p2p_node_util::plain_text::composed(name)))
    }

    pub(super) fn has_old_key(&self, version: &Publication) -> bool {
        let key = version.wrapped_key.and_then(|wrapped| self.trees().unwrap_key(&wrapped));
        key.is_some_and(|key| self.trees().wrap_key(&key) != version.wrapped_key)
    }
}

impl Volume {
    /// Creates the initial state for a name that is not two-way yet, from its current version if it has one.
    pub(super) async fn found(&self, state: &mut MergedState) -> Result<()> {
        if !self.writer.names().shares_names() {
            return Err(FsError::TwoWayInOpenNetwork);
        }
        let tree = match self.update(&mut *self.state.lock().await).await {
            Err(why) if why.is_unused_name() => None,
            tree => Some(tree?),
        };
        let Some(tree) = tree else {
            *state = MergedState { is_unpublished: true, ..MergedState::default() };
            return Ok(());
        };
        match self.writer.names().check_claim(&tree.head, Some(WriterKind::Sync)) {
            Err(FsError::OtherWriter { name, machine, kind: WriterKind::Sync, .. }) => {
                return Err(FsError::SyncedOneWay { name, machine });
            }
            checked => checked?,
        }
        if state.founded_on.as_ref() != Some(&tree.head) {
            let first = self.writer.state_of(&tree).await?;
            *state =
                MergedState { is_unpublished: true, founded_on: Some(tree.head.clone()), ..MergedState::default() };
            state.set(first, tree.content_key());
        }
        Ok(())
    }

    /// Merges the versions that are not merged yet. A version that is currently unreadable stays a head, and does not
    /// block the others.
    pub(super) async fn merge(&self, state: &mut MergedState, versions: &TwoWayVersions) -> Result<()> {
        let writer = &self.writer;
        state.follow(versions);
        let peers = *writer.deps.locate.changes().borrow();
        let began = Instant::now();
        if state.retry.take_if(|(at, then)| *then != peers || *at <= began).is_some() {
            state.unavailable.clear();
        }
        self.merge_untried(state, versions).await;
        if state.retry.is_none() && !state.unavailable.is_empty() {
            let pause = (PAUSE_PER_ATTEMPT * began.elapsed()).clamp(RETRY_PAUSE.start, RETRY_PAUSE.end);
            tracing::debug!(versions = state.unavailable.len(), ?pause, "cannot read all versions of a two-way name");
            state.retry = Some((Instant::now() + pause, peers));
        }
        // Fail if this machine's own last version is unreadable: a folder could not tell whether its last commit
        // succeeded.
        let own = versions.0.iter().filter_map(|line| line.newest_by(&writer.names().local())).filter_map(state_root);
        let own = own.filter_map(|root| state.unavailable.get(&root)).find(|why| !writer.trees().is_lost(why));
        match own.or(state.unavailable.values().next().filter(|_| state.merged.is_empty())) {
            Some(why) => Err(why.clone()),
            None if state.merged.is_empty() => Err(state
                .refused
                .values()
                .next()
                .cloned()
                .map_or(FsError::Changed(self.name.clone()), FsError::BadState)),
            None => Ok(()),
        }
    }

    async fn merge_untried(&self, state: &mut MergedState, versions: &TwoWayVersions) {
        let mut untried = self.writer.with_states(versions);
        let mut roots: HashSet<_> = state.unavailable.keys().copied().collect();
        untried.retain(|(root, version)| !state.has_merged(version) && !state.refuses(version) && roots.insert(*root));
        for batch in untried.chunks(CONCURRENT_VECTORS) {
            let vectors = join_all(batch.iter().map(|(_, version)| self.writer.vector_of(version))).await;
            for (&(root, version), seen) in batch.iter().zip(vectors) {
                let merging = async { self.merge_version(state, versions, version, seen?).await };
                match merging.await {
                    Ok(()) => drop(state.merged.insert(root)),
                    Err(FsError::BadState(why)) => drop(state.refused.insert(root, why)),
                    Err(why) => drop(state.unavailable.insert(root, why)),
                }
            }
        }
    }

    async fn merge_version(
        &self,
        state: &mut MergedState,
        all: &TwoWayVersions,
        version: &Publication,
        seen: VersionVector,
    ) -> Result<()> {
        let writer = &self.writer;
        let ours = state.layout.state.clone();
        if seen.highest() > ours.seen.highest().saturating_add(MAX_COUNT_GAP) {
            return Err(InvalidState::Count.into());
        }
        // Heads with equal version vectors can still differ in their key, and in the location of a deleted directory.
        let is_rival = seen == ours.seen && all.heads().any(|head| head == version);
        if ours.seen.covers(&seen) && !is_rival && !state.merged.is_empty() {
            return Ok(());
        }
        let tree = writer.names().open_version(version.clone())?;
        self.check_available(state, all, &tree).await?;
        let root = state_root(version).ok_or(InvalidState::Encoding)?;
        let (theirs, blocks) = state.blocks.read(&writer.trees().nodes(&tree), root, seen).await?;
        if theirs.seen.covers(&ours.seen) && (!is_rival || all.heads().count() == 1 || state.merged.is_empty()) {
            state.set(theirs, tree.content_key());
            state.is_unpublished = false;
        } else {
            self.join(state, &theirs, &tree).await?;
        }
        if state.key == tree.content_key() {
            state.blocks = blocks;
        }
        Ok(())
    }

    /// Replicates the content of a version that another machine published while offline. That machine may go offline
    /// again before repair has copied the content, and a state with its files could then not be published.
    ///
    /// A large addition is left to repair instead, because no save may wait for it. The next commit then builds on the
    /// version that contains it.
    async fn check_available(&self, state: &MergedState, all: &TwoWayVersions, tree: &EditableTree) -> Result<()> {
        let writer = &self.writer;
        let is_copied =
            |version: &Publication| !version.terms().is_provisional || version.publisher == writer.names().local();
        let is_base = |other: &&Publication| {
            other.wrapped_key == tree.head.wrapped_key && (is_copied(other) || state.has_merged(other))
        };
        let Some(base) = all.all().find(is_base).filter(|_| !is_copied(&tree.head)) else { return Ok(()) };
        if outweighs(&tree.head, base) && BaseTrust::of(writer, &tree.head, tree.head.replicas) == BaseTrust::Trusted {
            return Ok(());
        }
        let job = writer.deps.replicate.begin_renewal(tree.head.replicas).await;
        let roots = (Some(writer.names().open_version(base.clone())?.roots()), tree.roots());
        writer.lend_reserve(&tree.name, &job).await;
        match writer.trees().confirm_gained(&writer.trees().nodes(tree), roots, (&job, false)).await {
            Err(why) if !writer.trees().is_lost(&why) => Err(why),
            _ => Ok(job.finish().await.map(drop)?),
        }
    }

    /// Merges a state that is concurrent with this machine's.
    async fn join(&self, state: &mut MergedState, theirs: &TwoWayState, tree: &EditableTree) -> Result<()> {
        let ours = state.layout.state.clone();
        let newest = self.writer.name_key(&self.name);
        let mut sides = [(&*ours, state.key.clone()), (theirs, tree.content_key())];
        sides.sort_by_key(|(_, key)| (*key != newest, key.is_none(), key.as_ref().map(|key| *key.bytes())));
        let [(first, key), (second, other_key)] = sides;

        let run = state.take_writer(&None);
        let mut is_unpublished = key != other_key;
        let mut rescue = |merged: TwoWayState, mover, deleter| {
            let mut write = StateWrite::new(merged.clone().into(), self.writer.state_writer(run.id, None));
            is_unpublished |= !write.rescue(mover, deleter).is_empty();
            is_unpublished |= write.carry_modes(mover, deleter);
            write.finish().unwrap_or(merged)
        };
        let mut merged = rescue(first.merge(second), second, first);
        if key != other_key {
            self.reseal(&mut merged, first, [other_key, key.clone()], tree.head.replicas).await?;
        }
        state.set(rescue(merged, first, second), key);
        state.is_unpublished |= is_unpublished;
        state.writers.insert(None, run);
        Ok(())
    }

    /// Re-encrypts the entries of `state` from the first of `keys` to the second. Entries that are in `done` are reused
    /// from there.
    pub(super) async fn reseal(
        &self,
        state: &mut TwoWayState,
        done: &TwoWayState,
        keys: [Option<ContentKey>; 2],
        replicas: u8,
    ) -> Result<()> {
        let [from, to] = keys.map(|key| self.writer.trees().new_nodes(&self.name, replicas, key));
        let job = self.writer.trees().begin_job(CopyWait::default().replication(replicas)).await?;
        Resealer { from: &from, to: &to, job: &job }.state(state, done).await?;
        Ok(job.finish().await.map(drop)?)
    }
}
