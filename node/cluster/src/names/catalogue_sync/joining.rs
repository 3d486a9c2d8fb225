//! The mark of a machine that has joined a private network, and has never received its catalogue.
//!
//! Such a machine cannot tell a new name from one that the others encrypt, or sync with exclude patterns. The mark is
//! on disk, because a restart must not make it look like a machine whose peers are only offline.

use std::sync::Arc;

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{boxed, worker::TaskGroup};
use tokio::sync::watch;

use super::CatalogueSyncService;
use crate::names::catalogue::{FirstCatalogueSync, ledger::Ledger};

const JOINING: RecordTable<()> = RecordTable::new(RecordKind::Joining, |()| Bytes::from_static(b"1"), |_, _| Some(()));
pub(crate) const FORMATS: StoredFormats = &[&JOINING];

/// Sets or clears the mark of a store on which no node runs yet. An open network ignores it.
///
/// # Errors
/// Fails if the store does.
#[boxed]
pub async fn record_joining(store: &Store, is_joining: bool) -> Result<(), StoreError> {
    if is_joining {
        JOINING.put(store, JOINING.prefix(), &()).await
    } else {
        store.remove_records(JOINING.prefix()).await
    }
}

/// Loads the mark, and has the first finished catalogue sync clear it.
pub(super) fn load(ledger: &Arc<Ledger>, workers: &TaskGroup) -> watch::Sender<bool> {
    // A mark that cannot be read may be set.
    let is_set = !matches!(JOINING.get(ledger.store(), JOINING.prefix()), Ok(None));
    let mark = watch::Sender::new(is_set);
    if is_set {
        let ledger = ledger.clone();
        let mark = mark.clone();
        drop(workers.task(async move {
            let mut stage = ledger.first_catalogue_sync();
            let _ledger_has_the_sender = stage.wait_for(|stage| *stage == FirstCatalogueSync::Finished).await.map(drop);
            mark.send_replace(false);
            // After a crash, the mark must not be gone while the names that it has waited for are.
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
    /// Subscribes to whether the mark is set.
    pub fn joining(&self) -> watch::Receiver<bool> {
        self.joining.subscribe()
    }

    /// Clears the mark, because the user has given up the machines that had the catalogue.
    ///
    /// # Errors
    /// Fails if the store does.
    pub async fn end_joining(&self) -> Result<(), StoreError> {
        record_joining(self.ledger.store(), false).await?;
        self.joining.send_replace(false);
        Ok(())
    }
}
