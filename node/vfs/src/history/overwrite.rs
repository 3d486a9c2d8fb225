//! Remembers that content was deleted early, until its freed chunks have been overwritten.
//!
//! A request is a number that only grows, so machines can pass it on in any order. It does not name the content.

use std::time::Duration;

use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::boxed;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use super::History;

const PROGRESS: RecordTable<OverwriteProgress> = RecordTable::json(RecordKind::Erasure);
pub(crate) const FORMATS: StoredFormats = &[&PROGRESS];

/// The latest request to overwrite deleted content, and the latest that this machine has carried out.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct OverwriteProgress {
    /// About the Unix time of the last early deletion on any machine, or 0.
    pub asked: u64,
    /// The value that `asked` had when the last overwriting began.
    pub done: u64,
    /// The value of `asked` whose grace period this machine is waiting for, or last waited for.
    #[serde(default)]
    pub awaited: u64,
    /// When that wait began, in seconds of this machine's running time, which also measures the grace period.
    #[serde(default)]
    pub awaited_since: u64,
}

#[derive(Default)]
pub(crate) struct Overwrites {
    progress: watch::Sender<OverwriteProgress>,
    /// Held while the progress is saved, so that an older value never replaces a newer one.
    saving: Mutex<()>,
}

impl History {
    pub(crate) fn load_overwrites(&self) -> Result<(), StoreError> {
        let saved = PROGRESS.get_readable(&self.deps.store, PROGRESS.prefix())?;
        self.shared.overwrites.progress.send_replace(saved.unwrap_or_default());
        Ok(())
    }

    /// Subscribes to the progress of overwriting.
    pub fn overwrites(&self) -> watch::Receiver<OverwriteProgress> {
        self.shared.overwrites.progress.subscribe()
    }

    /// Asks all machines to overwrite the chunks that a deletion has just released.
    pub(crate) async fn ask_for_overwrite(&self) {
        let now = p2p_node_cluster::peers::clock_check::unix_seconds();
        let asked = now.max(self.overwrites().borrow().asked.saturating_add(1));
        self.advance_overwrites(OverwriteProgress { asked, ..OverwriteProgress::default() }).await;
    }

    /// Waits for a request that is not carried out yet, and then until this machine has run for `delay` since it began
    /// to wait for that request, also across restarts. Returns the request.
    #[boxed]
    pub async fn wait_for_overwrite(&self, delay: Duration) -> Option<u64> {
        let old = *self.overwrites().wait_for(|progress| progress.asked != progress.done).await.ok()?;
        if old.awaited <= old.done {
            self.advance_overwrites(OverwriteProgress { awaited: old.asked, awaited_since: self.names().now(), ..old })
                .await;
        }
        let OverwriteProgress { awaited, awaited_since, .. } = *self.overwrites().borrow();
        let waited = Duration::from_secs(self.names().now().saturating_sub(awaited_since));
        tokio::time::sleep(delay.saturating_sub(waited)).await;
        Some(awaited)
    }

    /// Raises the progress to at least `new`, and saves it. A deletion must succeed on a full disk, so a failure to
    /// save is only logged.
    #[boxed]
    pub async fn advance_overwrites(&self, new: OverwriteProgress) {
        let Overwrites { progress, saving } = &self.shared.overwrites;
        let _in_order = saving.lock().await;
        let old = *progress.borrow();
        let waiting = if new.awaited > old.awaited { new } else { old };
        let new = OverwriteProgress { asked: old.asked.max(new.asked), done: old.done.max(new.done), ..waiting };
        if new == old {
            return;
        }
        if let Err(error) = PROGRESS.put(&self.deps.store, PROGRESS.prefix(), &new).await {
            tracing::debug!(%error, "cannot save that deleted data is to be overwritten");
        }
        progress.send_replace(new);
    }
}
