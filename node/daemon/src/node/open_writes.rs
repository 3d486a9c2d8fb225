//! Lets the mounts of a node save their buffered writes before the node stops. A mount is a process of its own, and can
//! only save through the daemon.

use std::{sync::Mutex, time::Duration};

use p2p_node_util::{boxed, lock};
use tokio::{sync::watch, time::timeout};

/// How long the node waits for its mounts. With the 5 s for synced folders, it stays within the 10 s that a container
/// gets between `SIGTERM` and `SIGKILL`.
const SAVING_TIME: Duration = Duration::from_secs(4);

/// The processes that may hold writes which they have not sent to this node yet.
#[derive(Debug, Default)]
pub struct OpenWrites(Mutex<watch::Sender<()>>);

impl OpenWrites {
    /// Registers such a process. The receiver changes when it must save, and is dropped once it has.
    pub fn register(&self) -> watch::Receiver<()> {
        lock(&self.0).subscribe()
    }

    /// Asks the registered processes to save, and waits for them. One that registers meanwhile is asked next time.
    #[boxed]
    pub async fn save(&self) {
        let registered = std::mem::take(&mut *lock(&self.0));
        registered.send_replace(());
        if timeout(SAVING_TIME, registered.closed()).await.is_err() {
            tracing::warn!("a mount has not saved its open files in time; it will retry when the daemon is back");
        }
    }
}
