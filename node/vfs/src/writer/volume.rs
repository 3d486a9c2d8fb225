//! Holds the in-memory state of each name, called its *volume*: the journal, the current view, and the lock for
//! publishing.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, Weak, atomic::AtomicBool},
};

use p2p_node_content::inspect::ReadError;
use p2p_node_store::StoreError;
use p2p_node_util::{lock, plain_text::composed};
use p2p_protocol::{
    Cid,
    catalogue::{Publication, Timeline, WriterKind},
    reconcile::Fingerprint,
};
use tokio::time::Instant;

use super::{
    Writer,
    commit::QueuedEdits,
    journal::{self, JournalEntry},
    receipt::Receipt,
    two_way::{MergedState, StateShelving, acknowledged},
    unsettled::{self, UnsettledVersion},
};
use crate::{
    Result,
    error::FsError,
    names::{claim::LateWrites, opening::EditableTree, view::View},
    trees::TreePath,
};

/// Number of open volumes above which the unused ones are closed. Each caches its most recently read directories.
const MAX_IDLE: usize = 8;

/// A handle to the in-memory state of one name, or of a read-only earlier version of it. Cheap to clone.
#[derive(Clone, Debug, derive_more::Deref)]
pub(crate) struct Volume {
    pub(crate) writer: Writer,
    #[deref]
    shared: Arc<VolumeShared>,
}

#[derive(Default, Debug)]
pub(crate) struct VolumeShared {
    /// The name, in composed Unicode form.
    pub(crate) name: String,
    /// The name's lock, held while a version is made. It is taken before `state`.
    pub(crate) publisher: tokio::sync::Mutex<Publisher>,
    pub(crate) state: tokio::sync::Mutex<VolumeState>,
    /// The commands that wait for the name's lock.
    pub(crate) queue: Mutex<Vec<QueuedEdits>>,
    /// The paths whose content is being uploaded, in composed Unicode form.
    pub(crate) uploads: Mutex<Vec<TreePath>>,
    /// Held while uploads are compared with what the name has, and then added. It is taken before `publisher`.
    pub(crate) placing: tokio::sync::Mutex<()>,
    /// Held while a version is searched for rewritten files. It is taken before `publisher`.
    pub(crate) examining: tokio::sync::Mutex<()>,
    /// Whether a task is tracking unsettled versions: edits that the real head may not contain.
    pub(crate) is_unsettled: AtomicBool,
}

/// The state that a name's lock protects.
#[derive(Default, Debug)]
pub(crate) struct Publisher {
    /// The last version made from the journal since the node started, and when it was made.
    pub(crate) last: Option<(Receipt, Instant)>,
    /// This machine's edits that the real head may lack, oldest first.
    pub(crate) unsettled: Vec<UnsettledVersion>,
    pub(crate) two_way: MergedState,
    pub(crate) shelving: StateShelving,
    pub(crate) late: Option<LateWrites>,
    /// The roots of the git repositories that the last version made from the journal changed.
    pub(crate) repositories: Vec<(TreePath, Option<Cid>)>,
}

#[derive(Default, Debug)]
pub(crate) struct VolumeState {
    /// The newest known version, with the catalogue's fingerprint at the time of the lookup.
    tree: Option<(EditableTree, Fingerprint)>,
    /// The version in `tree` with the journal applied.
    pub(crate) view: Option<View>,
    pub(crate) journal: VecDeque<JournalEntry>,
    /// The highest journal sequence number that a version of this node contains.
    pub(crate) published: u64,
    /// The highest journal sequence number assigned so far.
    pub(crate) last: u64,
    pub(crate) has_publisher_task: bool,
    /// The result of [`needs_sealing`](crate::Names::needs_sealing) for the cached tree.
    pub(crate) needs_sealing: bool,
}

impl Writer {
    /// Returns the volume of a name, which need not exist.
    pub(crate) fn volume(&self, name: &str) -> Volume {
        let name = composed(name);
        let mut open = lock(&self.shared.volumes);
        if open.len() > MAX_IDLE && !open.contains_key(&*name) {
            // A volume with a journal or an unsettled version is referenced by its task, so it is kept.
            open.retain(|_, volume| Arc::strong_count(volume) > 1);
        }
        let new = || Arc::new(VolumeShared { name: name.to_string(), ..VolumeShared::default() });
        Volume { writer: self.with_login(None), shared: open.entry(name.to_string()).or_insert_with(new).clone() }
    }

    /// Opens the volumes that have unfinished work from an earlier run, and starts their tasks.
    pub(crate) fn resume_volumes(&self) -> Result<(), StoreError> {
        let mut volumes = BTreeMap::<String, VolumeShared>::new();
        for entry in journal::load(&self.deps.store)? {
            let state = volumes.entry(entry.name.clone()).or_default().state.get_mut();
            state.last = entry.sequence;
            state.has_publisher_task = true;
            state.journal.push_back(entry);
        }
        for (name, version) in unsettled::load(&self.deps.store)? {
            volumes.entry(name).or_default().publisher.get_mut().unsettled.push(version);
        }
        for (name, mut shared) in volumes {
            shared.name.clone_from(&name);
            let has_journal = !shared.state.get_mut().journal.is_empty();
            self.count_journal(&name, &shared.state.get_mut().journal, None);
            let volume = Volume { writer: self.clone(), shared: Arc::new(shared) };
            lock(&self.shared.volumes).insert(name, volume.shared.clone());
            volume.watch_unsettled();
            if has_journal {
                volume.start_publisher();
            }
        }
        Ok(())
    }
}

impl Volume {
    /// Returns a handle that does not keep it open.
    pub(crate) fn downgrade(&self) -> Weak<VolumeShared> {
        Arc::downgrade(&self.shared)
    }

    /// Returns the name in the Unicode form in which it is published.
    pub(crate) fn published_name(&self) -> String {
        self.writer.names().published_form(&self.name)
    }

    /// Returns the newest known version, which is looked up again if the catalogue has changed.
    pub(crate) async fn update(&self, state: &mut VolumeState) -> Result<EditableTree> {
        let catalogue = &self.writer.deps.catalogue;
        let fingerprint = catalogue.fingerprint();
        if let Some((tree, _)) = state.tree.as_ref().filter(|(_, seen)| *seen == fingerprint) {
            return Ok(tree.clone());
        }
        let mut version = self.find_version();
        if version.as_ref().is_err_and(ReadError::may_be_outdated) {
            // Wait for the catalogue: right after a start, a false "not found" could make clients act on it.
            self.writer.deps.inspect.wait_for_catalogue().await;
            version = self.find_version();
        }
        let tree = self.writer.names().open_version(version?)?;
        if state.tree.as_ref().is_none_or(|(known, _)| *known != tree) {
            state.view = None;
        }
        for own in catalogue.writable(&tree.name).versions().filter(|own| own.publisher == self.writer.names().local())
        {
            let sequence = own.lineage.writer.map_or(0, |writer| writer.sequence);
            state.last = state.last.max(sequence);
            // A version published since the lookup is not in `tree`, so its writes must not count as published yet.
            if own.version <= tree.head.version {
                state.published = state.published.max(sequence);
            }
        }
        state.needs_sealing = self.writer.names().needs_sealing(&tree.head);
        state.tree = Some((tree.clone(), fingerprint));
        Ok(tree)
    }

    /// Returns the version that the name resolves to. If several unrelated folders have this name, it prefers this
    /// machine's own, and then the only one written by restic or a drive, whose clients cannot specify a machine.
    fn find_version(&self) -> Result<Publication, ReadError> {
        match self.writer.deps.inspect.find_version(&self.name) {
            Ok((version, _)) if version.name.as_ref().is_some_and(|name| composed(name) == self.name) => {
                Ok(self.writer.head_with_own_writes(version))
            }
            Ok((version, _)) => Ok(version),
            Err(why @ ReadError::Ambiguous { .. }) => {
                let shared = self.writer.names().named(&self.published_name());
                let is_served =
                    |line: &&Timeline| line.current().writer_kind().is_some_and(|of| of != WriterKind::Sync);
                let mut served = shared.active().filter(is_served);
                let only_served = served.next().filter(|_| served.next().is_none());
                shared
                    .timeline_by(&self.writer.names().local())
                    .or(only_served)
                    .map(|line| line.current().clone())
                    .ok_or(why)
            }
            // Treat `Photos@2024` as an ordinary unknown name, unless `Photos` has that version.
            Err(
                ReadError::FreshRoot(_)
                | ReadError::NotCidOrName(_)
                | ReadError::NoVersion { .. }
                | ReadError::Removal { .. }
                | ReadError::BeforeFirstVersion { .. },
            ) => Err(ReadError::UnknownName(self.name.clone())),
            Err(why) => Err(why),
        }
    }

    /// Returns the newest known version with the journal applied.
    pub(crate) async fn view(&self, state: &mut VolumeState) -> Result<View> {
        let tree = self.update(state).await?;
        if let Some(view) = state.view.as_ref().filter(|view| !state.journal.is_empty() || !view.is_crowded()) {
            return Ok(view.clone());
        }
        let mut entries: Vec<_> = state.journal.iter().filter(|of| of.applies_to(&tree, state.published)).collect();
        'replay: loop {
            let mut view = View::of(self.writer.names(), tree.clone());
            for at in 0..entries.len() {
                // In a two-way name, content that a write did not expect becomes a conflict copy instead of failing the
                // write.
                let edits = entries[at].checked_edits();
                let edits = if tree.head.lineage.has_state { acknowledged(&edits) } else { edits };
                match view.with(&edits).await {
                    Ok((changed, _)) => view = changed,
                    Err(why @ (FsError::Read(_) | FsError::TooLarge(_))) => return Err(why),
                    // The write conflicts with another machine's change. The publisher task saves its content under
                    // another name.
                    Err(_) => {
                        entries.remove(at);
                        continue 'replay;
                    }
                }
            }
            return Ok(state.view.insert(view).clone());
        }
    }
}
