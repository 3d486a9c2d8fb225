//! The user's own daemon as a service that starts at login.

mod launchd;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{
    path::{Path, PathBuf},
    process::Child,
    time::Duration,
};

pub use self::launchd::LaunchdJob;
#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;
use crate::error::{PlatformError, Result};

const NAME: &str = "p2p-node";
/// The folder of the mount markers. On macOS, [`NAME`] in the same place is the data directory.
const MARKERS: &str = "p2p-node-service";
/// In the data directory, on the systems without a journal.
const LOG_FILE: &str = "daemon.log";
const OLD_LOG_FILE: &str = "daemon.old.log";
/// A longer log becomes the old one.
const MAX_LOG_BYTES: u64 = 8 << 20;

/// What a daemon tells its service manager.
#[derive(Clone, Copy, Debug)]
pub enum ServiceState<'a> {
    /// It needs this much more time to start.
    Starting(Duration),
    /// It serves.
    Ready,
    /// It has begun to stop.
    Stopping,
    /// It ends for this reason.
    Failed(&'a str),
}

/// A daemon that was just started. One that no manager watches is a child, with the path of its log.
pub struct StartedService(Option<(Child, PathBuf)>);

impl StartedService {
    /// Waits until a daemon without a manager has ended, and says why. Cancel-safe.
    pub async fn failure(self) -> PlatformError {
        const POLL_INTERVAL: Duration = Duration::from_millis(100);
        let Some((mut daemon, log)) = self.0 else { return std::future::pending().await };
        while matches!(daemon.try_wait(), Ok(None)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        PlatformError::failed("The service is installed, but its daemon did not start")
            .hint(format!("the end of {} shows the cause", log.display()))
    }
}

impl ServiceManager {
    /// Returns the file by which the service's daemon knows that it has run on `data_dir`. It lies among the user's
    /// settings, because nothing on an unmounted disk can say that.
    pub fn mount_marker(&self, data_dir: &Path) -> PathBuf {
        let hash = blake3::hash(data_dir.as_os_str().as_encoded_bytes());
        self.markers.join(format!("started-{}", &hash.to_hex()[..16]))
    }

    /// Lets a later service begin on an empty directory.
    fn remove_markers(&self) {
        let _absent = std::fs::remove_dir_all(&self.markers);
    }
}

fn this_program() -> Result<PathBuf> {
    std::env::current_exe().map_err(|why| PlatformError::failed(format!("This program cannot be found: {why}")))
}

fn as_text(path: &Path) -> Result<&str> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    text.ok_or_else(|| {
        PlatformError::usage(format!("A service cannot use the path {}, which is not plain text", path.display()))
    })
}
