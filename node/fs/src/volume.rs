//! Serves named folders to programs that write them file by file, such as restic and WebDAV clients.
//!
//! A write is acknowledged once its chunks and a [`journal`] entry are on this machine's disk. Reads see the journal on
//! top of the newest version. The [`publish`] task turns the journal into a version, which makes this machine the
//! name's sole writer. Until then no chunk is freed whose grace period was running at the time of the write.

mod entry;
mod journal;
mod publish;

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    pin::pin,
    sync::{Arc, Mutex},
};

use futures::{future::maybe_done, poll};
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_content::{export::ExportService, ingest::IngestService, inspect::ReadError};
use p2p_node_store::StoreError;
use p2p_node_util::{lock, plain_text::composed, worker::TaskGroup};
use p2p_protocol::{
    catalogue::{Publication, WriterKind},
    reconcile::Fingerprint,
    replication::LocalTime,
};
use tokio::{sync::OwnedMutexGuard, task::coop::unconstrained, time::Instant};

use self::journal::JournalEntry;
pub use self::{
    entry::{StagedFile, VolumeEntry},
    journal::protect_unpublished,
};
use crate::tree::{EditableTree, EditedVersion, OpenTree, TreeDeps, TreeEdit, TreeError, TreePath, TreeService};

/// Volumes that stay open although nothing uses them. Each holds the directories that were read last.
const MAX_IDLE: usize = 8;
/// Unpublished writes per name, at about 400 bytes each. Only a very slow link lets so many pile up.
const MAX_UNPUBLISHED: usize = 1 << 16;

type Result<T, E = TreeError> = std::result::Result<T, E>;

/// Opens volumes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct VolumeService {
    deps: Arc<VolumeDeps>,
    /// By name in composed Unicode form.
    open: Arc<Mutex<HashMap<String, Arc<Volume>>>>,
}

#[derive(Debug)]
struct VolumeDeps {
    tree: TreeService,
    ingest: IngestService,
    export: ExportService,
    tasks: TaskGroup,
    /// For each name with a journal: the time of its oldest write, and why that could not be published, if it could not.
    waiting: Mutex<BTreeMap<String, (LocalTime, Option<TreeError>)>>,
}

/// One name, or for reading only an earlier version of it.
#[derive(Debug)]
pub struct Volume {
    deps: Arc<VolumeDeps>,
    name: String,
    state: Arc<tokio::sync::Mutex<VolumeState>>,
    /// Locked while the journal is published. Holds the last result.
    published: tokio::sync::Mutex<Option<EditedVersion>>,
    /// The paths whose content is arriving.
    uploads: Mutex<Vec<TreePath>>,
}

#[derive(Default, Debug)]
struct VolumeState {
    /// The version, with the catalogue's fingerprint at the time of the lookup.
    tree: Option<(EditableTree, Fingerprint)>,
    /// That version with the journal applied.
    view: Option<OpenTree>,
    journal: VecDeque<JournalEntry>,
    /// The highest sequence number that a version of this node contains.
    published: u64,
    /// The highest sequence number that was given out.
    last: u64,
    has_publisher_task: bool,
}

/// Exclusive access to a volume, so that a write can depend on what it has read.
#[derive(Debug)]
pub struct VolumeGuard {
    volume: Arc<Volume>,
    state: OwnedMutexGuard<VolumeState>,
    tree: EditableTree,
}

impl VolumeService {
    /// Creates the service, and publishes the writes that an earlier run left in the journal.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn start(
        tree: TreeService,
        ingest: IngestService,
        export: ExportService,
        tasks: TaskGroup,
    ) -> Result<Self, StoreError> {
        let mut journals: BTreeMap<String, VecDeque<JournalEntry>> = BTreeMap::new();
        for entry in journal::load(tree.deps().catalogue.ledger().store())? {
            journals.entry(entry.name.clone()).or_default().push_back(entry);
        }
        let waiting = journals.iter().map(|(name, journal)| (name.clone(), (journal[0].time, None))).collect();
        let deps = Arc::new(VolumeDeps { tree, ingest, export, tasks, waiting: Mutex::new(waiting) });
        let service = Self { deps, open: Arc::default() };
        for (name, journal) in journals {
            let last = journal.back().map_or(0, |entry| entry.sequence);
            let state = VolumeState { journal, last, has_publisher_task: true, ..VolumeState::default() };
            let volume = service.new_volume(&name, state);
            lock(&service.open).insert(name, volume.clone());
            drop(service.deps.tasks.task(volume.run_publisher()));
        }
        Ok(service)
    }

    /// Returns the volume of a name, which need not exist.
    pub fn open(&self, name: &str) -> Arc<Volume> {
        let (name, mut open) = (composed(name), lock(&self.open));
        if open.len() > MAX_IDLE && !open.contains_key(&*name) {
            // A volume with a journal is in use by its task.
            open.retain(|_, volume| Arc::strong_count(volume) > 1);
        }
        open.entry(name.to_string()).or_insert_with(|| self.new_volume(&name, VolumeState::default())).clone()
    }

    /// Returns the names whose acknowledged writes could not be published, each with the cause.
    pub fn stuck(&self) -> Vec<(String, TreeError)> {
        lock(&self.deps.waiting).iter().filter_map(|(name, (_, why))| Some((name.clone(), why.clone()?))).collect()
    }

    fn new_volume(&self, name: &str, state: VolumeState) -> Arc<Volume> {
        Arc::new(Volume {
            deps: self.deps.clone(),
            name: name.to_owned(),
            state: Arc::new(state.into()),
            published: tokio::sync::Mutex::default(),
            uploads: Mutex::default(),
        })
    }
}

impl Volume {
    fn services(&self) -> &TreeDeps {
        self.deps.tree.deps()
    }

    /// Locks the volume at its newest known version. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the name is unknown or ambiguous, or its key is missing.
    pub async fn lock(self: &Arc<Self>) -> Result<VolumeGuard> {
        let mut state = self.state.clone().lock_owned().await;
        let tree = self.update(&mut state).await?;
        Ok(VolumeGuard { volume: self.clone(), state, tree })
    }

    /// Asks the peers for newer versions, unless this node is the sole writer. Cancel-safe.
    pub async fn refresh(self: &Arc<Self>) {
        let local = self.services().locate.local();
        let is_own = |guard: VolumeGuard| {
            !guard.state.journal.is_empty()
                || guard.tree.head.publisher == local && guard.tree.head.writer_kind().is_some()
        };
        if !self.lock().await.is_ok_and(is_own) {
            self.deps.tree.refresh(std::slice::from_ref(&self.name)).await;
        }
    }

    /// Like [`lock`](Self::lock), for a write of this `kind`.
    ///
    /// # Errors
    /// Also fails if this node may not or cannot write the name.
    pub async fn lock_for(self: &Arc<Self>, kind: WriterKind) -> Result<VolumeGuard> {
        self.refresh().await;
        let guard = self.lock().await?;
        let (TreeDeps { catalogue, locate, replicate, .. }, tree) = (self.services(), &guard.tree);
        if composed(&tree.name) != self.name {
            return Err(TreeError::OldVersion { reference: self.name.clone(), newest: tree.name.clone() });
        }
        if !catalogue.shares_names() && tree.head.publisher != locate.local() {
            let publishers = vec![locate.display_name(&tree.head.publisher)];
            return Err(ReadError::OtherPublisher { reference: self.name.clone(), publishers }.into());
        }
        self.deps.tree.check_writer(&tree.head, Some(kind))?;
        if let Some(other) = guard.state.journal.back().filter(|entry| entry.kind != kind) {
            let machine = locate.display_name(&locate.local());
            return Err(TreeError::OtherWriter { name: self.name.clone(), kind: other.kind, machine, is_local: true });
        }
        if guard.state.journal.len() >= MAX_UNPUBLISHED {
            return Err(TreeError::Busy);
        }
        self.deps.tree.check_key(tree)?;
        catalogue.check_quota(Some(&tree.name), 1)?;
        replicate.check_disk()?;
        Ok(guard)
    }

    /// Looks the version up again if the catalogue has changed.
    async fn update(&self, state: &mut VolumeState) -> Result<EditableTree> {
        let TreeDeps { catalogue, inspect, locate, .. } = self.services();
        let fingerprint = catalogue.fingerprint();
        if let Some((tree, _)) = state.tree.as_ref().filter(|(_, seen)| *seen == fingerprint) {
            return Ok(tree.clone());
        }
        let mut version = self.find_version();
        if version.as_ref().is_err_and(ReadError::may_be_outdated) {
            // Right after a start, "not found" would be a lie that clients act on.
            inspect.wait_for_catalogue().await;
            version = self.find_version();
        }
        let tree = self.deps.tree.open_version(version?)?;
        if state.tree.as_ref().is_none_or(|(known, _)| *known != tree) {
            state.view = None;
        }
        for own in catalogue.writable(&tree.name).versions().filter(|own| own.publisher == locate.local()) {
            let sequence = own.lineage.writer.map_or(0, |writer| writer.sequence);
            state.last = state.last.max(sequence);
            // A version that was published since the lookup is not in the head.
            if own.version <= tree.head.version {
                state.published = state.published.max(sequence);
            }
        }
        state.tree = Some((tree.clone(), fingerprint));
        Ok(tree)
    }

    /// Returns the version that the name gives. Of several namesakes it is this machine's own.
    fn find_version(&self) -> Result<Publication, ReadError> {
        let TreeDeps { catalogue, inspect, locate, .. } = self.services();
        match inspect.find_version(&self.name) {
            Ok((version, _)) => Ok(version),
            Err(why @ ReadError::Ambiguous { .. }) => {
                catalogue.named(&self.name).timeline_by(&locate.local()).map(|line| line.current().clone()).ok_or(why)
            }
            Err(ReadError::FreshRoot(_) | ReadError::NotCidOrName(_)) => Err(ReadError::UnknownName(self.name.clone())),
            Err(why) => Err(why),
        }
    }

    /// Records what the journal waits for, and protects the chunks of all journals.
    fn note_waiting(&self, journal: &VecDeque<JournalEntry>, why: Option<TreeError>) {
        let mut waiting = lock(&self.deps.waiting);
        match journal.iter().map(|entry| entry.time).min() {
            Some(time) => waiting.insert(self.name.clone(), (time, why)),
            None => waiting.remove(&self.name),
        };
        self.services().references.freeze_grace(waiting.values().map(|(time, _)| *time).min());
    }
}

impl VolumeGuard {
    /// Returns the version, without the unpublished writes.
    pub fn tree(&self) -> &EditableTree {
        &self.tree
    }

    /// Returns how the name is written, counting the writes that are not published yet.
    pub fn writer_kind(&self) -> Option<WriterKind> {
        self.state.journal.back().map(|entry| entry.kind).or(self.tree.head.writer_kind())
    }

    /// Returns the version with the journal applied.
    async fn view(&mut self) -> Result<&mut OpenTree> {
        let VolumeState { view, journal, published, .. } = &mut *self.state;
        if let Some(open) = view.take().filter(|open| !open.is_crowded() || !journal.is_empty()) {
            return Ok(view.insert(open));
        }
        let mut entries: Vec<_> = journal.iter().filter(|entry| entry.applies_to(&self.tree, *published)).collect();
        'replay: loop {
            let mut open = OpenTree::new(&self.volume.deps.tree, &self.tree);
            for at in 0..entries.len() {
                match open.apply(&entries[at].edits).await {
                    Ok(()) => {}
                    Err(why @ (TreeError::Read(_) | TreeError::TooLarge(_))) => return Err(why),
                    // Another machine's change is in the way. The publisher task saves the content elsewhere.
                    Err(_) => {
                        entries.remove(at);
                        continue 'replay;
                    }
                }
            }
            return Ok(view.insert(open));
        }
    }

    /// Makes all of `edits` or none, durably. The guard must come from [`Volume::lock_for`] with the same `kind`.
    /// `placeholder` says that they only put an empty file, whose content may follow. Once begun, the write completes
    /// even if the caller is cancelled.
    ///
    /// # Errors
    /// Fails if an edit does, or the store. In the latter case the write may still be published.
    pub async fn write(self, kind: WriterKind, edits: Vec<TreeEdit>, placeholder: bool) -> Result<()> {
        let (tasks, name) = (self.volume.deps.tasks.clone(), self.volume.name.clone());
        let written = tasks.graceful_task(self.append(kind, edits, placeholder)).await;
        written.ok().flatten().ok_or(ReadError::Stopped(name))?
    }

    async fn append(mut self, kind: WriterKind, edits: Vec<TreeEdit>, is_placeholder: bool) -> Result<()> {
        self.view().await?;
        // The view is dropped unless all edits succeed.
        let mut view = self.state.view.take().ok_or(TreeError::Busy)?;
        view.apply(&edits).await?;
        let volume = self.volume.clone();
        let TreeDeps { catalogue, references, .. } = volume.services();
        // The date keeps a data directory from a backup from using a number that counts as published.
        self.state.last = now_milliseconds().max(self.state.last + 1);
        let entry = JournalEntry {
            name: self.volume.name.clone(),
            sequence: self.state.last,
            kind,
            wrapped_key: self.tree.head.wrapped_key,
            replicas: self.tree.head.replicas,
            time: references.local_time(),
            edits,
            at: Instant::now(),
            is_placeholder,
        };
        // The record is queued under the lock, which keeps the order. The sync is awaited without it, and so is shared.
        let mut saving = pin!(maybe_done(catalogue.ledger().store().put_record(entry.key(), entry.encode())));
        let _queued = poll!(unconstrained(saving.as_mut()));
        self.state.view = Some(view);
        self.state.journal.push_back(entry);
        if self.state.journal.len() == 1 {
            self.volume.note_waiting(&self.state.journal, None);
        }
        if !std::mem::replace(&mut self.state.has_publisher_task, true) {
            drop(self.volume.deps.tasks.task(self.volume.clone().run_publisher()));
        }
        drop(self);
        saving.as_mut().await;
        Ok(saving.take_output().unwrap_or(Ok(()))?)
    }
}
