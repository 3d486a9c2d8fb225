//! Lets a command wait for a daemon that is still starting, for example after `p2p-node daemon &`.
//!
//! The daemon holds a marker file while it starts. The store's own lock cannot serve this purpose, because a program
//! that embeds a node also holds that lock but never responds on the socket.

use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    time::Duration,
};

use p2p_node_api::client::ApiClient;
use p2p_node_daemon::error::{Error, Kind, Result};
use tokio::time::{Instant, sleep};

use super::{global::GlobalOptions, output::note, text};

/// The marker file in the data directory. It only counts while it is locked, so a file left by a killed process is
/// ignored.
const MARK_FILE: &str = "starting";
/// How long a command waits for a newly launched daemon to create its marker. It is short, because without a daemon a
/// command must fail within two seconds.
const LAUNCH_TIME: Duration = Duration::from_secs(1);
/// Maximum wait for a starting daemon. A daemon that takes longer is rebuilding a large index, or has hung.
const MAX_WAIT: Duration = Duration::from_secs(300);
const NOTE_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A locked marker file that shows other processes what this process is doing. The lock lasts until the value is
/// dropped or the process exits.
pub(super) struct ProcessMark {
    path: PathBuf,
    _locked: File,
}

impl ProcessMark {
    pub(super) fn of_start(data_dir: &Path) -> Option<Self> {
        Self::set(data_dir.join(MARK_FILE))
    }

    /// Creates and locks the marker. Returns `None` if the file cannot be created or another process holds it, since
    /// both conditions are reported elsewhere.
    pub(super) fn set(path: PathBuf) -> Option<Self> {
        if is_marked(&path) {
            return None;
        }
        let file = File::create(&path).ok()?;
        // This blocks only briefly, because other commands hold the lock just long enough to test it.
        file.lock().ok()?;
        Some(Self { path, _locked: file })
    }
}

impl Drop for ProcessMark {
    fn drop(&mut self) {
        let _harmless_if_it_stays = fs::remove_file(&self.path);
    }
}

pub(super) fn is_starting(data_dir: &Path) -> bool {
    is_marked(&data_dir.join(MARK_FILE))
}

pub(super) fn is_marked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Waits until a daemon responds or none is starting. The command's own request then reveals which is the case.
pub(super) async fn wait(client: &ApiClient, global: &GlobalOptions) -> Result<()> {
    let began = Instant::now();
    let mut is_note_due = global.quiet == 0;
    while client.check().await.is_err_and(|why| why.kind == Kind::NoDaemon) {
        if began.elapsed() >= LAUNCH_TIME && !is_starting(client.data_dir()) {
            break;
        }
        if began.elapsed() >= MAX_WAIT {
            let message = format!("The daemon on {} is still starting", text::path(client.data_dir()));
            return Err(Error::new(Kind::NoDaemon, message).hint("check its log for progress"));
        }
        if is_note_due && began.elapsed() >= NOTE_AFTER {
            is_note_due = false;
            note("waiting for the daemon to start");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
