//! Tells sync clients that the data directory was restored, so that they keep what it lacks.
//!
//! The file has the epoch, and its own time of birth, which no copy has. It is made anew while devices write, so that
//! even a restore which skips equal files replaces it. In doubt a new epoch begins: a client then deletes nothing once.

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

/// Names the time since the last restore.
#[derive(Debug)]
pub struct RestoreEpoch {
    path: PathBuf,
    id: String,
    renewed_at: Mutex<Option<Instant>>,
}

fn birth_mark(path: &Path) -> io::Result<String> {
    match birth_time(path) {
        // Windows gives a file the time of the one that it replaces.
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
    /// Reads that of a data directory. Blocks.
    pub fn open(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let id = read_id(&path).unwrap_or_else(|| format!("{:016x}", rand::random::<u64>()));
        Self { path, id, renewed_at: Mutex::default() }
    }

    /// Returns what a client compares with that of its last sync.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Precedes each request. Those that only read let the disk sleep.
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
