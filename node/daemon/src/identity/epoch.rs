//! Lets sync clients detect that the data directory was restored from a backup, so that they do not delete the files
//! that the restored node is missing.
//!
//! The epoch file holds the epoch id and the file's own creation time, which a restored copy does not share. The file
//! is recreated regularly while devices write, so that even a restore that skips identical files replaces it. When in
//! doubt, a new epoch begins, which only makes each client skip deletions for one sync.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use p2p_node_platform::{birth_time, status};
use tokio::{sync::Mutex, task::spawn_blocking, time::Instant};

const FILE: &str = "devices.epoch";
const RENEWAL_PERIOD: Duration = Duration::from_secs(60);

/// Identifies the period since the data directory was last restored.
#[derive(Debug)]
pub struct RestoreEpoch {
    path: PathBuf,
    id: String,
    renewed_at: Mutex<Option<Instant>>,
}

fn birth_mark(path: &Path) -> io::Result<String> {
    match birth_time(path) {
        // Use the inode on Windows, where a file inherits the creation time of the file that it replaces.
        Some(time) if !time.is_zero() && !cfg!(windows) => Ok(time.as_nanos().to_string()),
        _ => Ok(status(path)?.id.inode.to_string()),
    }
}

fn read_id(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let (id, mark) = text.split_once(' ')?;
    (birth_mark(path).ok()? == mark).then(|| id.to_owned())
}

fn write_id(path: &Path, id: &str) -> io::Result<()> {
    let draft = path.with_extension("epoch.new");
    let mut file = File::create(&draft)?;
    write!(file, "{id} {}", birth_mark(&draft)?)?;
    file.sync_all()?;
    drop(file);
    fs::rename(draft, path)
}

impl RestoreEpoch {
    /// Reads the epoch of a data directory, or begins a new one. Performs blocking I/O.
    pub fn open(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let id = read_id(&path).unwrap_or_else(|| format!("{:016x}", rand::random::<u64>()));
        Self { path, id, renewed_at: Mutex::default() }
    }

    /// Returns the epoch id, which a client compares with the id from its last sync.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Recreates the epoch file if that is due. Call this before each request. After the first call, only writes
    /// recreate it, so that reads let the disk sleep.
    pub async fn renew(&self, is_write: bool) {
        let mut renewed_at = self.renewed_at.lock().await;
        if renewed_at.is_none_or(|at| is_write && at.elapsed() >= RENEWAL_PERIOD) {
            *renewed_at = Some(Instant::now());
            let path = self.path.clone();
            let id = self.id.clone();
            if let Ok(Err(error)) = spawn_blocking(move || write_id(&path, &id)).await {
                tracing::warn!(%error, "cannot write {FILE}, so devices may mistake a restart for a restore");
            }
        }
    }
}
