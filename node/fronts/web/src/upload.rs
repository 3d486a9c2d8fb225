//! Dashboard uploads: files and folders, streamed by the browser as a tar archive.
//!
//! The archive is unpacked into the scratch directory and added with the ordinary `add` command. A folder is thus
//! published as one entry, and the response follows the acknowledgement of the copies. An incomplete upload is never
//! added.

mod naming;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, Query, Request, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
    routing::post,
};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use p2p_node_api::{
    commands::{CommandContext, add::AddRequest, add_into::PutStagedRequest},
    http::commands::{error_response, stream_response},
    routes::{ApiState, start_command},
    wire::WirePath,
};
use p2p_node_content::inspect::ReadError;
use p2p_node_local::{
    error::{Error, Result},
    node::LocalNode,
    report,
    report::{AddOptions, Added},
};
use p2p_node_util::progress::JobProgress;
use serde::{Deserialize, Serialize};
use tar::{Archive, EntryType};
use tempfile::TempDir;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch},
    time::timeout,
};
use tokio_util::io::{StreamReader, SyncIoBridge};

use self::naming::{NameLocks, UploadNaming};

/// Maximum concurrent uploads. Each uses a thread for unpacking.
const MAX_UPLOADS: usize = 8;
/// Maximum length of a job id, which the page chooses.
const MAX_JOB_BYTES: usize = 64;
/// Longest wait for the page's answer, during which the upload counts towards [`MAX_UPLOADS`].
const MAX_ASK_SECONDS: u64 = 120;

struct RunningUpload {
    progress: watch::Receiver<JobProgress>,
    /// Takes the answer to whether the upload replaces what has its name.
    question: Option<oneshot::Sender<bool>>,
}

/// The running uploads, by job id.
#[derive(Clone)]
pub(super) struct UploadJobs {
    running: Arc<Mutex<BTreeMap<String, RunningUpload>>>,
    permits: Arc<Semaphore>,
    names: NameLocks,
}

impl Default for UploadJobs {
    fn default() -> Self {
        Self { running: Arc::default(), permits: Arc::new(Semaphore::new(MAX_UPLOADS)), names: NameLocks::default() }
    }
}

impl UploadJobs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, RunningUpload>> {
        // Nothing under this lock panics.
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn register(&self, job: String, progress: watch::Receiver<JobProgress>) -> Result<UploadGuard> {
        let mut running = self.lock();
        if running.contains_key(&job) {
            return Err(Error::usage("An upload with this job id is already running"));
        }
        running.insert(job.clone(), RunningUpload { progress, question: None });
        Ok(UploadGuard(self.clone(), job))
    }

    pub(super) fn progress(&self) -> BTreeMap<String, report::ProgressReport> {
        let report = |upload: &RunningUpload| report::ProgressReport::of(&upload.progress.borrow());
        self.lock().iter().map(|(job, upload)| (job.clone(), report(upload))).collect()
    }

    /// Returns the jobs that wait for an answer.
    pub(super) fn questions(&self) -> Vec<String> {
        let asks = |upload: &RunningUpload| upload.question.as_ref().is_some_and(|question| !question.is_closed());
        self.lock().iter().filter(|(_, upload)| asks(upload)).map(|(job, _)| job.clone()).collect()
    }

    /// Asks the page whether to replace. The end of `patience` or of the request counts as no.
    fn ask(&self, job: &str, patience: Duration) -> impl Future<Output = bool> + use<> {
        let (question, answer) = oneshot::channel();
        if let Some(upload) = self.lock().get_mut(job) {
            upload.question = Some(question);
        }
        timeout(patience, answer).map(|answer| matches!(answer, Ok(Ok(true))))
    }
}

/// Unregisters an upload when dropped.
struct UploadGuard(UploadJobs, String);

impl Drop for UploadGuard {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

pub(super) fn routes(api: ApiState<LocalNode>, jobs: UploadJobs) -> Router {
    let upload = Router::new().route("/api/v1/upload", post(upload));
    // The body is streamed, so only the disk limits its size.
    upload.layer(DefaultBodyLimit::disable()).route("/api/v1/upload/answer", post(answer)).with_state((api, jobs))
}

#[derive(Deserialize)]
struct UploadQuery {
    /// Id under which the page receives progress.
    job: String,
    /// Name to publish under. Requires a single top-level file or folder.
    name: Option<String>,
    /// Whether each top-level file or folder is published under its file name.
    #[serde(default)]
    named: bool,
    /// The folder that they go into instead.
    into: Option<String>,
    /// With `into`: each top-level folder only wraps an item, so that items may have one name. All make one version.
    #[serde(default)]
    batch: bool,
    /// Seconds for which the page is asked about a file name that is taken, before both are kept.
    #[serde(default)]
    ask: u64,
}

#[derive(Serialize, Deserialize)]
struct UploadLine {
    #[serde(flatten)]
    added: Added,
    /// Whether the content was there already.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unchanged: bool,
}

#[derive(Deserialize)]
struct UploadAnswer {
    job: String,
    replace: bool,
}

/// An upload that is unpacked in the scratch directory.
struct ReceivedUpload {
    api: ApiState<LocalNode>,
    jobs: UploadJobs,
    job: String,
    progress: watch::Sender<JobProgress>,
    scratch: TempDir,
    _permit: OwnedSemaphorePermit,
}

impl ReceivedUpload {
    fn path(&self, file_name: &str) -> PathBuf {
        self.scratch.path().join(file_name)
    }

    async fn add(&self, file_name: &str, options: AddOptions) -> Result<UploadLine> {
        let command = AddRequest { path: WirePath(self.path(file_name)), shown: file_name.to_owned(), options };
        let call = CommandContext { progress: self.progress.clone(), content: None };
        let added = start_command(&self.api, command, call).try_next().await?;
        Ok(UploadLine { added: added.ok_or_else(|| Error::failed("Nothing was added"))?, unchanged: false })
    }

    /// Adds what the `wrappers` contain as one version. A version each would push the folder's history out.
    async fn add_batch(&self, folder: &str, wrappers: &[String]) -> Result<Vec<UploadLine>> {
        let unreadable = |why| Error::usage(format!("Each item of a batch must be in a folder of its own: {why}"));
        let mut staged = Vec::new();
        for wrapper in wrappers {
            let mut items = tokio::fs::read_dir(self.path(wrapper)).await.map_err(unreadable)?;
            while let Some(item) = items.next_entry().await.map_err(unreadable)? {
                let path = item.file_name().to_string_lossy().into_owned();
                let (options, _turn) = self.options_into(folder).await;
                let line = self.add(&format!("{wrapper}/{path}"), AddOptions { stage: true, ..options }).await?;
                staged.push(Added { path, ..line.added });
            }
        }
        let list =
            serde_json::to_vec(&staged).map_err(|why| Error::failed(format!("Cannot list the upload: {why}")))?;
        let call = CommandContext { progress: self.progress.clone(), content: Some(Box::new(io::Cursor::new(list))) };
        let (options, _turn) = self.options_into(folder).await;
        let outcomes = start_command(&self.api, PutStagedRequest { options }, call);
        outcomes.map(|added| Ok(UploadLine { added: added??, unchanged: false })).try_collect().await
    }
}

async fn answer(
    State((_, jobs)): State<(ApiState<LocalNode>, UploadJobs)>,
    Json(answer): Json<UploadAnswer>,
) -> Response {
    let question = jobs.lock().get_mut(&answer.job).and_then(|upload| upload.question.take());
    match question.map(|question| question.send(answer.replace)) {
        Some(Ok(())) => StatusCode::NO_CONTENT.into_response(),
        _ => error_response(&Error::not_found("This upload no longer waits for an answer")),
    }
}

async fn upload(
    State((api, jobs)): State<(ApiState<LocalNode>, UploadJobs)>,
    Query(query): Query<UploadQuery>,
    request: Request,
) -> Response {
    match add(&api, jobs, query, request).await {
        Ok(added) => stream_response(&api, stream::iter(added.into_iter().map(Ok)).boxed(), false).await,
        Err(error) => error_response(&error),
    }
}

async fn add(
    api: &ApiState<LocalNode>,
    jobs: UploadJobs,
    query: UploadQuery,
    request: Request,
) -> Result<Vec<UploadLine>> {
    let UploadQuery { job, name, named, into, batch, ask } = query;
    let by_file_name = named || into.is_some();
    if name.is_some() && by_file_name {
        return Err(Error::usage("An upload with `name` can have neither `named` nor `into`"));
    }
    if batch && into.is_none() {
        return Err(Error::usage("An upload with `batch` needs `into`"));
    }
    if ask > MAX_ASK_SECONDS {
        return Err(Error::usage(format!("An upload waits {MAX_ASK_SECONDS} seconds for an answer at most")));
    }
    if job.is_empty() || job.len() > MAX_JOB_BYTES {
        return Err(Error::usage("The upload's job id is empty or too long"));
    }
    // A name or path that is too long is refused before its content arrives.
    for reference in name.iter().chain(&into) {
        if let Err(why @ ReadError::TooLong { .. }) = api.node.fs().find_version(reference) {
            return Err(why.into());
        }
    }
    let permit =
        jobs.permits.clone().try_acquire_owned().map_err(|_| Error::refused("Too many uploads are in progress"))?;
    let progress = watch::channel(JobProgress::default()).0;
    let _running = jobs.register(job.clone(), progress.subscribe())?;
    let cannot = |why: io::Error| Error::failed(format!("Cannot save the upload: {why}"));
    let scratch = tempfile::Builder::new().prefix("upload").tempdir_in(api.node.scratch()).map_err(cannot)?;
    let roots = unpack(request, scratch.path().to_owned()).await?;
    if roots.is_empty() {
        return Err(Error::usage("Nothing was sent"));
    }
    if name.is_some() && roots.len() > 1 {
        return Err(Error::usage("Several files cannot have one name").hint("put them into a folder"));
    }
    let upload = Arc::new(ReceivedUpload { api: api.clone(), jobs, job, progress, scratch, _permit: permit });
    let patience = Duration::from_secs(if roots.len() == 1 { ask } else { 0 });
    let mut added = Vec::new();
    if let Some(folder) = into.as_ref().filter(|_| batch) {
        added = upload.add_batch(folder, &roots).await?;
    } else {
        for root in roots {
            added.push(if by_file_name {
                UploadNaming::new(upload.clone(), root, into.clone()).add(patience).await?
            } else {
                upload.add(&root, AddOptions { name: name.clone(), ..AddOptions::default() }).await?
            });
        }
    }
    // Deleting many files may block.
    let scratch = Arc::into_inner(upload).map(|upload| upload.scratch);
    drop(tokio::task::spawn_blocking(move || drop(scratch)));
    Ok(added)
}

/// Unpacks the request body into a directory and returns the top-level names.
async fn unpack(request: Request, into: PathBuf) -> Result<Vec<String>> {
    let pieces = request.into_body().into_data_stream().map_err(io::Error::other);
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
