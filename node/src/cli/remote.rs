//! `add` and `get` against another user's daemon, such as a system service. This process reads and writes the files,
//! with the caller's permissions.

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use bytes::{Buf as _, Bytes, BytesMut};
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use p2p_node_api::{
    client::{ApiClient, ContentStream},
    commands::{
        add::{AddedPath, read_options},
        parent::RememberRequest,
        previous_version::{PreviousVersionRequest, PreviousVersionResponse},
        remote::{ForwardedAddRequest, MissingChunk, OpenRequest, OpenResponse, ServedChunk, encode_chunk_request},
    },
};
use p2p_node_content::{
    distinct_chunks::DistinctChunks,
    export::{ExportOutcome, GetOptions, ReferencedLogs, write_out},
    ingest::{AddError, ForwardedTree, PreviousEntry, PreviousVersion, ReadOptions, ScanOptions, forward_path},
    inspect::ResolvedNode,
    scan_cache::OTHER_USER_SCANS,
};
use p2p_node_daemon::{
    error::{Error, Result},
    report,
    report::{AddOptions, Added, Encryption, Got},
};
use p2p_node_util::{blocking::BlockingPool, lock, progress::JobProgress, worker::Workers};
use p2p_node_vfs::{
    ChunkSource, FetchError,
    folder_base::{FolderId, identify_async},
};
use p2p_protocol::{Chunk, Cid, PeerId, seal::ContentKey};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::interval,
};

use super::{
    add::without_patterns,
    global::absolute,
    others,
    output::{call_for_one, single_result, warn_version_mismatch},
    progress::ProgressMeter,
};

/// Capacity of the queues of content pieces and chunk requests for the daemon.
const QUEUE_CAPACITY: usize = 64;
/// Interval between progress updates of `get`.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Reads a file or directory in this process and sends its chunks to the daemon.
pub(super) async fn add(
    client: &ApiClient,
    path: &Path,
    shown: &str,
    options: &AddOptions,
    meter: &ProgressMeter,
) -> Result<Added> {
    match forward(client, path, shown, options, meter).await {
        Err(why) if why == AddError::Outdated.into() => {
            forward(client, path, shown, &AddOptions { reread: true, ..options.clone() }, meter).await
        }
        added => added,
    }
}

/// Returns the directory in which this user's scan records are cached, so that unchanged files need not be read again.
pub(super) fn scan_directory() -> Option<PathBuf> {
    Some(directories::BaseDirs::new()?.cache_dir().join(OTHER_USER_SCANS))
}

async fn forward(
    client: &ApiClient,
    path: &Path,
    shown: &str,
    options: &AddOptions,
    meter: &ProgressMeter,
) -> Result<Added> {
    let folder = identify_async(path).await;
    let previous = RemotePreviousVersion::of(client, folder, options);
    let known = previous.inheritance(path, options).await?;
    let key = match options.encrypt {
        None => known.key,
        Some(Encryption::Random) => Some(known.key.unwrap_or_else(rand::random::<[u8; 32]>)),
        Some(Encryption::Convergent) => {
            let text = "Convergent encryption needs a secret that another user's daemon does not share";
            return Err(Error::refused(text).hint("use --encrypt without =convergent"));
        }
    };
    let mut read = read_options(options, known.keep_going);
    read.preserve |= known.preserve && !options.no_preserve;
    read.attributes = true;
    read.inherited = known.inherited.unwrap_or_default().into();
    read.key = key.map(ContentKey::new);
    let label = absolute(path)?.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
    let request =
        ForwardedAddRequest { shown: shown.to_owned(), label, options: without_patterns(options), key, folder };

    let (pieces, receiver) = mpsc::channel(QUEUE_CAPACITY);
    let (path, named, own_data) = (path.to_owned(), shown.to_owned(), client.data_dir().to_owned());
    let scan = scan_directory()
        .zip(known.reread_period.map(Duration::from_secs))
        .map(|(directory, reread_period)| ScanOptions { directory, reread_period });
    let reading = tokio::task::spawn_blocking(move || {
        let send = |piece| pieces.blocking_send(Ok(piece)).is_ok();
        let outcome = forward_path(&path, &named, read, &own_data, scan.as_ref(), &previous, send);
        if outcome.is_err() {
            // Aborting the stream keeps the daemon from publishing partial content.
            let _gone = pieces.blocking_send(Err(std::io::Error::other("it could not be read")));
        }
        outcome
    });
    let answer = async {
        let answer = client.call_with(&request, receiver_stream(receiver)).await?;
        warn_version_mismatch(answer.version_difference());
        single_result(answer, |now| meter.show(now)).await
    };
    let answer = answer.await;
    match reading.await {
        // A read error takes precedence, because the daemon's error is only its consequence.
        Ok(Err(why)) => Err(why.into()),
        Ok(Ok(ForwardedTree { skipped, notes, unmatched, scan })) => answer.map(|mut added| {
            if let Some(scan) = scan {
                scan.commit();
            }
            added.skipped = skipped.into_iter().map(report::SkippedFile::of).collect();
            added.notes = [notes, added.notes].concat();
            added.unmatched = unmatched;
            added
        }),
        Err(_) => answer,
    }
}

/// Returns the options with which an add of `path` would read it. Without a daemon, nothing is inherited.
pub(super) async fn dry_run_options(client: Option<&ApiClient>, path: &Path, options: &AddOptions) -> ReadOptions {
    let Some(client) = client else { return read_options(options, false) };
    let local = AddOptions { local: true, ..options.clone() };
    let mut previous = RemotePreviousVersion::of(client, identify_async(path).await, &local);
    let mut known = previous.inheritance(path, options).await;
    if known.is_err() {
        // A dry run also lists the files for a name that the add itself would be refused.
        previous.request = PreviousVersionRequest::default();
        known = previous.inheritance(path, options).await;
    }
    let Ok(known) = known else { return read_options(options, false) };
    ReadOptions { inherited: known.inherited.unwrap_or_default().into(), ..read_options(options, known.keep_going) }
}

/// The previous version of a name, queried through the daemon.
struct RemotePreviousVersion {
    client: ApiClient,
    request: PreviousVersionRequest,
}

impl RemotePreviousVersion {
    fn of(client: &ApiClient, folder: Option<FolderId>, options: &AddOptions) -> Self {
        let request = PreviousVersionRequest {
            name: options.name.clone(),
            key: options.encrypt.is_some(),
            folder,
            replace: options.replace,
            local: options.local,
            into: options.into.clone(),
            ..PreviousVersionRequest::default()
        };
        Self { client: client.clone(), request }
    }

    /// Asks what an add of `path` inherits.
    async fn inheritance(&self, path: &Path, options: &AddOptions) -> Result<PreviousVersionResponse> {
        let source = Some(AddedPath::at(&absolute(path)?, options).await);
        call_for_one(&self.client, &PreviousVersionRequest { source, ..self.request.clone() }).await
    }

    async fn query(&self, path: Vec<String>) -> Result<PreviousVersionResponse> {
        call_for_one(&self.client, &PreviousVersionRequest { path, ..self.request.clone() }).await
    }
}

impl PreviousVersion for RemotePreviousVersion {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<PreviousEntry>, String>> {
        let asked = self.query(path);
        async move { asked.await.map(|answer| answer.entry?.link()).map_err(|why| why.to_string()) }.boxed()
    }

    fn list(&self, _: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        // The daemon itself collects the chunks kept from the previous version.
        ready(Ok(distinct)).boxed()
    }
}

fn receiver_stream<T: Send + 'static>(receiver: mpsc::Receiver<T>) -> impl futures::Stream<Item = T> + Send + 'static {
    stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) })
}

/// Requests chunks from the daemon and writes the files in this process.
pub(super) async fn get(client: &ApiClient, options: GetOptions, fresh: bool, meter: &ProgressMeter) -> Result<Got> {
    let began = Instant::now();
    let (mut written, logs) = write(client, options.clone(), fresh, meter).await?;
    for log in logs.map(|logs| logs.plan(&mut written, &options)).unwrap_or_default() {
        write(client, log, false, meter).await?;
    }
    let mut got = Got::of(written, began.elapsed(), BTreeMap::new());
    got.others = others::query(client, &options.reference).await;
    Ok(got)
}

/// Writes one file or folder. If it is a database, also returns its log files.
async fn write(
    client: &ApiClient,
    options: GetOptions,
    fresh: bool,
    meter: &ProgressMeter,
) -> Result<(ExportOutcome, Option<ReferencedLogs>)> {
    let (requests, asked) = mpsc::channel::<Bytes>(QUEUE_CAPACITY);
    let request = OpenRequest { reference: options.reference.clone(), fresh };
    let content = client.content_with(&request, receiver_stream(asked).map(Ok)).await?;
    warn_version_mismatch(content.version_difference());
    let mut records = DaemonRecordReader { content, buffer: BytesMut::new() };
    let malformed = || Error::failed("The daemon's response cannot be read");
    let opened = records.next().await?.ok_or_else(malformed)?;
    let opened: OpenResponse = serde_json::from_slice(&opened).map_err(|_| malformed())?;
    if opened.label.contains(std::path::is_separator) || ["", ".", ".."].contains(&opened.label.as_str()) {
        return Err(malformed());
    }
    let root = records.next().await?.and_then(|record| ServedChunk::decode(&record)).ok_or_else(malformed)?;
    // Look up the logs before the download, because the name may have a newer version by the time it ends.
    let logs = super::cat::database_logs(client, &options.reference).await?;

    let shared = Arc::new(DaemonSession { requests, state: Mutex::default() });
    let stored_cid: Cid = opened.root.parse().map_err(|_| malformed())?;
    let decrypts = opened.decrypted || root.cid != stored_cid;
    let (chunk, from) = verify_response(root, decrypts).map_err(|_| malformed())?;
    let source = DaemonChunkSource { shared: shared.clone(), root: (*chunk.cid(), stored_cid), decrypts };
    let mut found = ResolvedNode::new(chunk, from, opened.label, opened.stated_bytes, source)
        .map_err(|why| Error::failed(format!("{} cannot be read: {why}", options.reference)))?;
    found.origin = opened.origin;
    if let Some((root, path)) = opened.attributes {
        (found.attributes, found.path, found.is_trusted) = (root.parse().ok(), path, opened.is_trusted);
    }
    let answers = tokio::spawn(dispatch_responses(records, shared.clone()));

    let workers = Workers::default();
    let (progress, now) = watch::channel(JobProgress::default());
    let (scratch, blocking) = (std::env::temp_dir(), BlockingPool::new(workers.group()));
    let writing = write_out(found, options, &scratch, &progress, &blocking);
    let (mut writing, mut ticks) = (std::pin::pin!(writing), interval(PROGRESS_INTERVAL));
    let written = loop {
        tokio::select! {
            written = &mut writing => break written,
            _ = ticks.tick() => meter.show(&report::ProgressReport::of(&now.borrow())),
        }
    };
    answers.abort();
    // The daemon's error, if any, explains why the chunks stopped arriving.
    let written = written.map_err(|why| lock(&shared.state).failed.take().unwrap_or_else(|| why.into()))?;
    if let Some((name, base)) = opened.base.filter(|_| written.skipped.is_empty())
        && let Some(folder) = identify_async(&written.path).await
        && let Ok(mut answer) = client.call(&RememberRequest { name, base, folder }).await
    {
        // Ignore errors. The files are already written, and without this record the next add merely does not know which
        // version they came from.
        let _ = answer.next(|_| {}).await;
    }
    Ok((written, logs))
}

/// Splits the daemon's response into records of `[length u32 LE][bytes]`.
struct DaemonRecordReader {
    content: ContentStream,
    buffer: BytesMut,
}

impl DaemonRecordReader {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some((length, rest)) = self.buffer.split_first_chunk::<4>() {
                let length = u32::from_le_bytes(*length) as usize;
                if rest.len() >= length {
                    self.buffer.advance(4);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
                self.buffer.reserve(length + 4);
            }
            match self.content.next().await? {
                Some(piece) => self.buffer.extend_from_slice(&piece),
                None => return Ok(None),
            }
        }
    }
}

struct DaemonSession {
    requests: mpsc::Sender<Bytes>,
    state: Mutex<DaemonSessionState>,
}

#[derive(Default)]
struct DaemonSessionState {
    last_request: u32,
    pending: HashMap<u32, oneshot::Sender<Result<ServedChunk, MissingChunk>>>,
    ended: bool,
    failed: Option<Error>,
}

/// Delivers each chunk to its pending request until the response ends.
async fn dispatch_responses(mut records: DaemonRecordReader, shared: Arc<DaemonSession>) {
    let failed = loop {
        match records.next().await {
            Ok(Some(record)) => {
                let (number, response) = if let Some(missing) = MissingChunk::decode(&record) {
                    (missing.number, Err(missing))
                } else if let Some(served) = ServedChunk::decode(&record) {
                    (served.number, Ok(served))
                } else {
                    continue;
                };
                if let Some(waiter) = lock(&shared.state).pending.remove(&number) {
                    // The request may have been cancelled.
                    let _ = waiter.send(response);
                }
            }
            Ok(None) => break None,
            Err(why) => break Some(why),
        }
    };
    let mut state = lock(&shared.state);
    (state.ended, state.failed) = (true, failed);
    state.pending.clear();
}

/// Fetches chunks through the daemon.
#[derive(Clone)]
struct DaemonChunkSource {
    shared: Arc<DaemonSession>,
    /// The root's CID, and the CID under which it is stored.
    root: (Cid, Cid),
    /// Whether the content is encrypted and the daemon decrypts it.
    decrypts: bool,
}

fn verify_response(response: ServedChunk, decrypts: bool) -> Result<(Chunk, PeerId), FetchError> {
    let ServedChunk { cid, from, bytes, .. } = response;
    // Decrypted bytes do not match the CID, so the daemon's check of the ciphertext is trusted.
    let chunk = if decrypts { Chunk::decrypted_by_daemon(cid, bytes) } else { Chunk::verify(cid, bytes) };
    chunk.map(|chunk| (chunk, from)).map_err(|why| FetchError::Store(format!("{cid}: {why}")))
}

impl ChunkSource for DaemonChunkSource {
    async fn chunk(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        let permit = self.shared.requests.reserve().await.map_err(|_| FetchError::Stopped)?;
        let response = {
            let mut state = lock(&self.shared.state);
            if state.ended {
                return Err(FetchError::Stopped);
            }
            state.last_request += 1;
            let (waiter, response) = oneshot::channel();
            let number = state.last_request;
            state.pending.insert(number, waiter);
            // The request is sent under the lock, because the daemon numbers requests by arrival.
            permit.send(encode_chunk_request(&cid, bytes));
            response
        };
        match response.await.map_err(|_| FetchError::Stopped)? {
            Ok(served) => verify_response(served, self.decrypts),
            Err(missing) => Err(FetchError::NotFound { cid, asked: missing.asked as usize }),
        }
    }

    fn stored_cid(&self, cid: Cid) -> Cid {
        if cid == self.root.0 { self.root.1 } else { cid }
    }

    fn decrypts(&self) -> bool {
        self.decrypts
    }
}
