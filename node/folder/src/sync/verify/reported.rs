//! Keeps the list of a folder's unexplained differences, in its status and on disk.
//!
//! A difference identifies its file by name, inode, size, mtime and ctime, so it survives a rename of the file's
//! directory. A one-way round keeps such a file's stored entry, and reads it only if it has none. A round that cannot
//! reuse the previous version, as after a key change, fails and names the file.

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{lock, plain_text::composed};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Difference;
use crate::sync::{Result, SyncDeps, view::WorkerView};

/// The verification state of each folder, keyed by the hash of its stored name. It outlasts a stop or a move.
const CHECKS: RecordTable<CheckRecord> = RecordTable::json(RecordKind::FolderCheck);
pub(crate) const FORMATS: StoredFormats = &[&CHECKS];

/// Maximum total size of the remembered differences, in bytes. They must fit into one record. Once they are resolved,
/// the folder is verified again to find the others.
const MAX_REMEMBERED_BYTES: usize = 48 << 10;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CheckRecord {
    /// When the last slice ended, in seconds of running time.
    pub(super) checked_at: u64,
    /// The number of slices that have been verified so far.
    pub(super) slices: u64,
    pub(super) unexplained: Vec<Difference>,
    /// Whether there were more differences than `unexplained` could list.
    pub(super) has_more: bool,
}

impl CheckRecord {
    pub(super) fn of(store: &Store, name: &str) -> Result<Option<Self>, StoreError> {
        CHECKS.get_readable(store, &key_of(name))
    }
}

/// The reported differences of one folder. Cheap to clone.
#[derive(Clone, Debug)]
pub(in crate::sync) struct ReportedDifferences {
    pub(super) deps: SyncDeps,
    pub(super) view: watch::Receiver<WorkerView>,
}

impl ReportedDifferences {
    pub(in crate::sync) fn new(deps: SyncDeps, view: watch::Receiver<WorkerView>) -> Self {
        Self { deps, view }
    }

    pub(super) fn list(&self) -> Vec<Difference> {
        lock(&self.view.borrow().differences).clone()
    }

    pub(super) fn load(&self) -> Option<CheckRecord> {
        let name = self.view.borrow().record.name.clone();
        CheckRecord::of(&self.deps.store, &name).ok().flatten()
    }

    pub(super) async fn save(&self, change: impl FnOnce(&mut CheckRecord)) {
        let mut record = self
            .load()
            .unwrap_or(CheckRecord { checked_at: self.deps.fs.names().running_seconds(), ..CheckRecord::default() });
        change(&mut record);
        record.unexplained = self.list();
        let key = key_of(&self.view.borrow().record.name);
        if let Err(error) = CHECKS.put(&self.deps.store, &key, &record).await {
            tracing::debug!(%error, "cannot save the result of a verification");
        }
    }

    /// Shows as many of these differences in the folder's status as fit into a record, and saves them so that they
    /// survive a restart.
    pub(super) async fn replace(&self, differences: &[Difference]) {
        let mut bytes = 0;
        let fits = |difference: &&Difference| {
            bytes += serde_json::to_vec(difference).map_or(0, |json| json.len() + 1);
            bytes <= MAX_REMEMBERED_BYTES
        };
        let kept: Vec<_> = differences.iter().take_while(fits).cloned().collect();
        if kept.len() < differences.len() {
            self.save(|record| record.has_more = true).await;
        }
        if kept != self.list() {
            *lock(&self.view.borrow().differences) = kept;
            self.view.borrow().differences_changed.notify_one();
            self.save(|_| ()).await;
        }
    }
}

fn key_of(name: &str) -> Bytes {
    [CHECKS.prefix(), &blake3::hash(composed(name).as_bytes()).as_bytes()[..16]].concat().into()
}

/// Moves the verification state of the stored folder `old`, which has been renamed to `new`.
pub(in crate::sync) async fn follow_rename(store: &Store, old: &str, new: &str) -> Result<()> {
    if let Some(record) = CHECKS.get_readable(store, &key_of(old))? {
        store.change_records(vec![(key_of(old), None), (key_of(new), Some(CHECKS.encode(&record)))]).await?;
    }
    Ok(())
}
