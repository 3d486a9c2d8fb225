//! Lets a command wait for a daemon that is starting, as after `p2p-node daemon &`.
//!
//! The store's own lock cannot show that. A program that embeds a node holds it too, and will never answer.

use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    time::Duration,
};

use p2p_node_api::client::ApiClient;
use p2p_node_daemon::error::{Error, Kind, Result};
use tokio::time::{Instant, sleep};

use super::{global::GlobalOptions, output::note, text};

/// In the data directory. Only its lock counts, so one that a kill has left means nothing.
const MARK_FILE: &str = "starting";
/// The time that a new process gets to set its mark. Without a daemon, a command must end within two seconds.
const LAUNCH_TIME: Duration = Duration::from_secs(1);
/// A start that takes longer rebuilds a large index, or hangs.
const MAX_WAIT: Duration = Duration::from_secs(300);
const NOTE_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A file that says what a process is doing, until it is dropped or the process ends.
pub(super) struct ProcessMark {
    path: PathBuf,
    _locked: File,
}

impl ProcessMark {
    pub(super) fn of_start(data_dir: &Path) -> Option<Self> {
        Self::set(data_dir.join(MARK_FILE))
    }

    /// Returns `None` if the disk takes no new file, or another process has set it. Neither is this one's to report.
    pub(super) fn set(path: PathBuf) -> Option<Self> {
        if is_marked(&path) {
            return None;
        }
        let file = File::create(&path).ok()?;
        // A command holds the lock only while it looks.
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

/// Returns once a daemon answers, or none is starting. The command then finds out which.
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
