//! A persistent flag for a machine that has joined a private network but has not yet received its catalogue.
//!
//! Such a machine cannot tell a new name from an existing name that other machines encrypt, or sync with exclude
//! patterns. The flag is saved on disk, so that after a restart the machine does not look like an established member
//! whose peers are merely offline.
//!
//! Reads on a joining machine wait for its first catalogue sync. If that sync is interrupted, listing all names fails
//! until another sync completes or the daemon restarts, but a single name is read from the versions received so far.

use std::sync::Arc;

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{boxed, worker::TaskGroup};
use tokio::sync::watch;

use super::CatalogueSyncService;
use crate::names::catalogue::{FirstCatalogueSync, ledger::Ledger};

const JOINING: RecordTable<()> = RecordTable::new(RecordKind::Joining, |()| Bytes::from_static(b"1"), |_, _| Some(()));
pub(crate) const FORMATS: StoredFormats = &[&JOINING];

/// Sets or clears the joining flag in a store on which no node is running yet. An open network ignores the flag.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn record_joining(store: &Store, is_joining: bool) -> Result<(), StoreError> {
    if is_joining {
        JOINING.put(store, JOINING.prefix(), &()).await
    } else {
        store.remove_records(JOINING.prefix()).await
    }
}

/// Loads the joining flag. If it is set, spawns a task that clears it after the first completed catalogue sync.
pub(super) fn load(ledger: &Arc<Ledger>, workers: &TaskGroup) -> watch::Sender<bool> {
    // An unreadable flag is treated as set.
    let is_set = !matches!(JOINING.get(ledger.store(), JOINING.prefix()), Ok(None));
    let mark = watch::Sender::new(is_set);
    if is_set {
        let ledger = ledger.clone();
        let mark = mark.clone();
        drop(workers.task(async move {
            let mut stage = ledger.first_catalogue_sync.subscribe();
            let _ledger_has_the_sender = stage.wait_for(|stage| *stage == FirstCatalogueSync::Finished).await.map(drop);
            mark.send_replace(false);
            // The catalogue is flushed first, so that a crash cannot leave the flag cleared while the received
            // publications are lost.
            let clear = async {
                ledger.flushed().await?;
                record_joining(ledger.store(), false).await
            };
            if let Err(error) = clear.await {
                tracing::debug!(%error, "cannot clear the mark of a new machine");
            }
        }));
    }
    mark
}

impl CatalogueSyncService {
    /// Subscribes to the joining flag, which is set until this machine has first received the network's catalogue.
    pub fn joining(&self) -> watch::Receiver<bool> {
        self.joining.subscribe()
    }

    /// Clears the joining flag without a catalogue sync, because the user has given up on the machines that had the
    /// catalogue.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn end_joining(&self) -> Result<(), StoreError> {
        record_joining(self.ledger.store(), false).await?;
        self.joining.send_replace(false);
        Ok(())
    }
}
