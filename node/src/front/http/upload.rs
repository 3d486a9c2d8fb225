//! Dashboard uploads: files and folders, streamed by the browser as a tar archive.
//!
//! The archive is unpacked into the scratch directory and added with the ordinary `add` command. A folder is thus
//! published as one entry, and the response follows the acknowledgement of the copies. An incomplete upload is never
//! added.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{
    Router,
    extract::{DefaultBodyLimit, Query, Request, State},
    response::Response,
    routing::post,
};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use tar::{Archive, EntryType};
use tokio::{
    sync::{Semaphore, oneshot, watch},
    time::timeout,
};
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::api::{error_response, stream_response};
use crate::{
    error::{Error, Result},
    front::{
        api::{
            routes::{ApiState, start_command},
            wire::WirePath,
        },
        commands::{CommandContext, add::AddRequest},
    },
    node::Node,
    report::{self, AddOptions, Added},
    service::progress::JobProgress,
};

/// Maximum concurrent uploads. Each uses a thread for unpacking.
const MAX_UPLOADS: usize = 8;
/// How long a browser may go without sending data.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum length of a job id, which the page chooses.
const MAX_JOB_BYTES: usize = 64;

/// Progress of the running uploads, by job id.
#[derive(Clone)]
pub(super) struct UploadJobs {
    running: Arc<Mutex<BTreeMap<String, watch::Receiver<JobProgress>>>>,
    permits: Arc<Semaphore>,
}

impl Default for UploadJobs {
    fn default() -> Self {
        Self { running: Arc::default(), permits: Arc::new(Semaphore::new(MAX_UPLOADS)) }
    }
}

impl UploadJobs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, watch::Receiver<JobProgress>>> {
        // Nothing under this lock panics.
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn register(&self, job: String, progress: watch::Receiver<JobProgress>) -> Result<UploadGuard> {
        let mut running = self.lock();
        if running.contains_key(&job) {
            return Err(Error::usage("An upload with this job id is already running"));
        }
        running.insert(job.clone(), progress);
        Ok(UploadGuard(self.clone(), job))
    }

    pub(super) fn progress(&self) -> BTreeMap<String, report::ProgressReport> {
        let running = self.lock();
        running.iter().map(|(job, progress)| (job.clone(), report::ProgressReport::of(&progress.borrow()))).collect()
    }
}

/// Unregisters an upload when dropped.
struct UploadGuard(UploadJobs, String);

impl Drop for UploadGuard {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

pub(super) fn routes(api: ApiState<Node>, jobs: UploadJobs) -> Router {
    let upload = Router::new().route("/api/v1/upload", post(upload));
    // The body is streamed, so only the disk limits its size.
    upload.layer(DefaultBodyLimit::disable()).with_state((api, jobs))
}

#[derive(Deserialize)]
struct UploadQuery {
    /// Id under which the page receives progress.
    job: String,
    /// Name to publish under. Requires a single top-level file or folder.
    name: Option<String>,
}

async fn upload(
    State((api, jobs)): State<(ApiState<Node>, UploadJobs)>,
    query: Query<UploadQuery>,
    request: Request,
) -> Response {
    let Query(UploadQuery { job, name }) = query;
    match add(&api, &jobs, job, name, request).await {
        Ok(added) => stream_response(&api, stream::iter(added.into_iter().map(Ok)).boxed(), false).await,
        Err(error) => error_response(&error),
    }
}

async fn add(
    api: &ApiState<Node>,
    jobs: &UploadJobs,
    job: String,
    name: Option<String>,
    request: Request,
) -> Result<Vec<Added>> {
    if job.is_empty() || job.len() > MAX_JOB_BYTES {
        return Err(Error::usage("The upload's job id is empty or too long"));
    }
    let _permit = jobs.permits.try_acquire().map_err(|_| Error::refused("Too many uploads are in progress"))?;
    let progress = watch::channel(JobProgress::default()).0;
    let _running = jobs.register(job, progress.subscribe())?;
    let cannot = |why: io::Error| Error::failed(format!("Cannot save the upload: {why}"));
    let scratch = tempfile::Builder::new().prefix("upload").tempdir_in(api.node.scratch()).map_err(cannot)?;
    let roots = unpack(request, scratch.path().to_owned()).await?;
    if roots.is_empty() {
        return Err(Error::usage("Nothing was sent"));
    }
    if name.is_some() && roots.len() > 1 {
        return Err(Error::usage("Several files cannot have one name").hint("put them into a folder"));
    }
    let mut added = Vec::new();
    for root in roots {
        let options = AddOptions { name: name.clone(), ..AddOptions::default() };
        let command = AddRequest { path: WirePath(scratch.path().join(&root)), shown: root, options };
        let items = start_command(api, command, CommandContext { progress: progress.clone(), content: None });
        added.extend(items.try_collect::<Vec<Added>>().await?);
    }
    // Deleting many files may block.
    drop(tokio::task::spawn_blocking(move || drop(scratch)));
    Ok(added)
}

/// Unpacks the request body into a directory and returns the top-level names.
async fn unpack(request: Request, into: PathBuf) -> Result<Vec<String>> {
    let pieces = stream::unfold(request.into_body().into_data_stream(), |mut pieces| async move {
        let piece = match timeout(READ_TIMEOUT, pieces.next()).await {
            Ok(piece) => piece?.map_err(io::Error::other),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        };
        Some((piece, pieces))
    });
    let reader = SyncIoBridge::new(StreamReader::new(pieces.boxed()));
    let (done, unpacked) = oneshot::channel();
    // Unpacking waits for the browser, so it gets its own thread: the blocking pool is only for jobs that finish on
    // their own.
    let thread = std::thread::Builder::new().name("upload".to_owned());
    let spawned = thread.spawn(move || drop(done.send(extract_archive(reader, &into))));
    spawned.map_err(|why| Error::failed(format!("Cannot start a thread for the upload: {why}")))?;
    let unpacked =
        unpacked.map(|outcome| outcome.unwrap_or_else(|_| Err(io::Error::other("unpacking was aborted")))).await;
    unpacked.map_err(|why| match why.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Error::refused("This machine's disk has no space for the upload").hint("add the files on another machine")
        }
        _ => Error::failed(format!("The upload is incomplete or invalid: {why}")).hint("send it again"),
    })
}

fn extract_archive(reader: impl Read, into: &Path) -> io::Result<Vec<String>> {
    let mut archive = Archive::new(reader);
    archive.set_overwrite(false);
    for entry in archive.entries()? {
        let mut entry = entry?;
        // Browsers send no other entry types, and a link could escape the directory.
        if !matches!(entry.header().entry_type(), EntryType::Regular | EntryType::Directory) {
            return Err(io::Error::other("it contains an entry that is neither a file nor a folder"));
        }
        if !entry.unpack_in(into)? {
            return Err(io::Error::other("it contains a path outside the uploaded folder"));
        }
    }
    let mut roots = Vec::new();
    for entry in fs::read_dir(into)? {
        roots.push(
            entry?
                .file_name()
                .into_string()
                .map_err(|_| io::Error::other("it contains a name that is not valid UTF-8"))?,
        );
    }
    roots.sort();
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use tar::{Builder, Header};

    use super::*;

    fn archive(path: &str, kind: EntryType) -> Vec<u8> {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(2);
        header.set_mode(0o644);
        // The path is written directly, because the tar crate would reject it.
        header.as_mut_bytes()[..path.len()].copy_from_slice(path.as_bytes());
        header.set_cksum();
        let mut builder = Builder::new(Vec::new());
        builder.append(&header, &b"hi"[..]).expect("it is in memory");
        builder.into_inner().expect("it is in memory")
    }

    #[test]
    fn archive_cannot_escape_its_directory() {
        let outside = tempfile::tempdir().expect("a directory");
        let inside = |name: &str| {
            let directory = outside.path().join(name);
            fs::create_dir(&directory).expect("it is new");
            directory
        };
        let good = archive("a/b", EntryType::Regular);
        assert_eq!(extract_archive(&good[..], &inside("good")).expect("it is whole"), ["a"]);
        assert_eq!(fs::read(outside.path().join("good/a/b")).expect("it is there"), b"hi");
        assert!(extract_archive(&good[..600], &inside("cut")).is_err(), "it was cut off");
        assert!(extract_archive(&archive("../out", EntryType::Regular)[..], &inside("up")).is_err());
        assert!(extract_archive(&archive("link", EntryType::Symlink)[..], &inside("link")).is_err());
        assert!(!outside.path().join("out").exists());
    }
}
