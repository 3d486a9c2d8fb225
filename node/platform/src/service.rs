//! Installs and runs the user's daemon as a service that starts at login.

mod launchd;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

pub use self::launchd::LaunchdJob;
#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;
use crate::error::{PlatformError, Result};

const NAME: &str = "p2p-node";
/// The name of the directory for mount markers. It differs from [`NAME`], because on macOS that is the data directory
/// in the same location.
const MARKERS: &str = "p2p-node-service";
/// The log file in the data directory, for a daemon whose output does not go to a system journal.
const LOG_FILE: &str = "daemon.log";
const OLD_LOG_FILE: &str = "daemon.old.log";
/// A log that exceeds this size is rotated to `OLD_LOG_FILE`.
const MAX_LOG_BYTES: u64 = 8 << 20;

/// What a daemon tells its service manager.
#[derive(Clone, Copy, Debug)]
pub enum ServiceState<'a> {
    /// The daemon needs this much more time to start.
    Starting(Duration),
    /// The daemon is ready to serve requests.
    Ready,
    /// The daemon has begun to stop.
    Stopping,
    /// The daemon is exiting for this reason.
    Failed(&'a str),
}

/// A daemon that was just started. If no service manager supervises it, this holds the child process and the path of
/// its log.
pub struct StartedService(Option<(Child, PathBuf)>);

impl StartedService {
    /// Starts `program` as a detached process that outlives this one and logs to a file in `data_dir`.
    pub fn detach(program: Command, data_dir: &Path) -> Result<Self> {
        let started = open_log(data_dir).and_then(|log| start_detached(program, log));
        started.map(|child| Self(Some((child, data_dir.join(LOG_FILE))))).map_err(|why| {
            PlatformError::failed(format!("The daemon of {} cannot be started: {why}", data_dir.display()))
        })
    }

    /// Waits until an unsupervised daemon has exited, and returns the reason from its log. Never returns for a
    /// supervised daemon. Cancel-safe.
    pub async fn failure(self) -> PlatformError {
        const POLL_INTERVAL: Duration = Duration::from_millis(100);
        let Some((mut daemon, log)) = self.0 else { return std::future::pending().await };
        while matches!(daemon.try_wait(), Ok(None)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let text = fs::read(&log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let cause = text.lines().next_back().and_then(|line| line.strip_prefix("error: "));
        let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
        PlatformError::failed(format!("The daemon did not start{cause}"))
            .hint(format!("see the end of {} for details", log.display()))
    }
}

impl ServiceManager {
    /// Returns the path of the marker file which records that the service has run on `data_dir` before. It is stored
    /// with the user's settings, because a file in the data directory is not visible while its disk is unmounted.
    pub fn mount_marker(&self, data_dir: &Path) -> PathBuf {
        let hash = blake3::hash(data_dir.as_os_str().as_encoded_bytes());
        self.markers.join(format!("started-{}", &hash.to_hex()[..16]))
    }

    /// Removes the mount markers, so that a service installed later may start with an empty data directory.
    fn remove_markers(&self) {
        let _absent = fs::remove_dir_all(&self.markers);
    }
}

fn open_log(data_dir: &Path) -> io::Result<File> {
    let path = data_dir.join(LOG_FILE);
    if path.metadata().is_ok_and(|log| log.len() > MAX_LOG_BYTES) {
        let _in_use = fs::rename(&path, data_dir.join(OLD_LOG_FILE));
    }
    File::options().create(true).append(true).open(path)
}

/// Returns the path of this program.
pub fn this_program() -> Result<PathBuf> {
    std::env::current_exe().map_err(|why| PlatformError::failed(format!("This program cannot be found: {why}")))
}

fn as_text(path: &Path) -> Result<&str> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    text.ok_or_else(|| {
        PlatformError::usage(format!("A service cannot use the path {}, which is not plain text", path.display()))
    })
}
