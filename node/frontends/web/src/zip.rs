//! Streams files and folders as a ZIP archive, without storing it.
//!
//! Nothing is compressed, because photos and videos would not shrink. A browser only saves a download from a `GET`, and
//! a selection of files does not fit in a URL, so the page first sends the selection with `POST`.

use std::{
    collections::{HashSet, VecDeque},
    io::{self, Write},
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Extension, Router,
    extract::{DefaultBodyLimit, Path, State},
    http::{HeaderValue, header},
    response::Response,
    routing::{get, post},
};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use p2p_node_api::{
    encoding::ContentPiece,
    http::{commands::stream_response, content::attachment},
    routes::ApiState,
};
use p2p_node_content::inspect::MAX_PATH_BYTES;
use p2p_node_daemon::{
    error::{Error, Result},
    identity::scope::LoginScope,
    node::LocalNode,
};
use p2p_node_util::lock;
use p2p_node_vfs::{Fs, ViewedEntry, tree::numbered_name};
use p2p_protocol::{Codec, catalogue::ContentKind};
use rawzip::{Header, ZipArchiveWriter, extra_fields::ExtraFieldId, time::UtcDateTime};
use serde::Deserialize;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use crate::answer::{JsonAnswer, SentJson, json, lines};

/// Pieces that are buffered for a slow client.
const QUEUE_CAPACITY: usize = 2;
/// Size of the pieces in which file content is sent. A stalled download holds about ten of them, in the queues between
/// here and its socket.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum number of entries. The archive's central directory stays in memory until the end, at about 200 bytes for
/// each entry.
const MAX_ENTRIES: usize = 500_000;
/// Maximum directory nesting. It exceeds any real tree and bounds stack use.
const MAX_DEPTH: usize = 128;
/// Time limit for checking a download's size limits in advance. It must be below the 30 s within which a share link
/// responds.
const CHECK_TIME: Duration = Duration::from_secs(20);
/// Number of root chunks that the limit check reads concurrently, to hide the latency of a slow link.
const CONCURRENT_READS: usize = 64;
/// The extra field that holds a modification time in UTC; the header's own time has no time zone. It is added to each
/// local header explicitly, because unzip and bsdtar read it there, while the library writes it only to the central
/// directory.
const TIME_FIELD: ExtraFieldId = ExtraFieldId::EXTENDED_TIMESTAMP;
/// Maximum size of a posted selection, enough for about 100,000 names.
const MAX_SELECTION_BYTES: usize = 4 << 20;
const MAX_SELECTIONS: usize = 8;
const SELECTION_LIFETIME: Duration = Duration::from_secs(600);

#[derive(Deserialize)]
struct ZipSelection {
    /// The folder that contains `names`. If absent, each name is a full reference.
    reference: Option<String>,
    /// The selected entries. An empty list selects the whole folder.
    #[serde(default)]
    names: Vec<String>,
}

/// The posted selections, newest first, each with its id and creation time.
type ZipSelections = Arc<Mutex<VecDeque<(u64, Instant, Arc<ZipSelection>)>>>;

pub(crate) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new()
        .route("/api/v1/zip", post(select).layer(DefaultBodyLimit::max(MAX_SELECTION_BYTES)))
        .route("/api/v1/zip/{id}", get(download))
        .with_state((api, ZipSelections::default()))
}

async fn select(
    State((api, selections)): State<(ApiState<LocalNode>, ZipSelections)>,
    Extension(scope): Extension<LoginScope>,
    sent: SentJson<ZipSelection>,
) -> JsonAnswer {
    let selection = json(sent)?;
    // Validate the selection now, because the page cannot show an error once the browser has started the download.
    let (_, entries) = selection.find(api.node.fs(), &scope).await?;
    if !is_within_limits(&entries).await? {
        return Err(beyond_limits().into());
    }
    let id = rand::random();
    let mut selections = lock(&selections);
    selections.push_front((id, Instant::now(), Arc::new(selection)));
    selections.truncate(MAX_SELECTIONS);
    Ok(lines([serde_json::json!({ "url": format!("/api/v1/zip/{id}") })]))
}

async fn download(
    State((api, selections)): State<(ApiState<LocalNode>, ZipSelections)>,
    Extension(scope): Extension<LoginScope>,
    Path(id): Path<u64>,
) -> JsonAnswer {
    let found =
        lock(&selections).iter().find(|(own, time, _)| *own == id && time.elapsed() < SELECTION_LIFETIME).cloned();
    let (.., selection) =
        found.ok_or_else(|| Error::not_found("This download has expired").hint("select the files again"))?;
    let (title, entries) = selection.find(api.node.fs(), &scope).await?;
    Ok(respond(&api, &title, entries).await)
}

impl ZipSelection {
    /// Returns the archive's name and its top entries.
    async fn find(&self, fs: &Fs, scope: &LoginScope) -> Result<(String, Vec<ViewedEntry>)> {
        let mut folder = None;
        if let Some(reference) = &self.reference {
            scope.check(fs, reference).await?;
            folder = Some(fs.view_entry(reference).await?);
        }
        let mut entries = Vec::from_iter(folder.clone().filter(|_| self.names.is_empty()));
        for name in &self.names {
            entries.push(match &folder {
                Some(folder) => folder.below(std::slice::from_ref(name)).await?,
                None => {
                    scope.check(fs, name).await?;
                    fs.view_entry(name).await?
                }
            });
        }
        let title = match (&entries[..], &folder) {
            ([], _) => return Err(Error::usage("Nothing is selected")),
            ([one], _) | (_, Some(one)) => &one.entry.name,
            _ => "Files",
        };
        Ok((title.to_owned(), entries))
    }
}

/// Returns the error for a selection that exceeds the limits of an archive.
pub(crate) fn beyond_limits() -> Error {
    Error::refused(format!(
        "A ZIP file is limited to {MAX_ENTRIES} files and folders, {MAX_DEPTH} levels, and {MAX_PATH_BYTES}-byte paths"
    ))
    .hint("download the folders inside one by one")
}

fn fits(entries: usize, path: &str) -> bool {
    entries <= MAX_ENTRIES && path.len() <= MAX_PATH_BYTES && path.matches('/').count() <= MAX_DEPTH
}

/// Walks the folders to check the archive's limits before streaming starts. Anything not reached within `CHECK_TIME` is
/// checked during the download.
pub(crate) async fn is_within_limits(tops: &[ViewedEntry]) -> Result<bool> {
    let walk = async {
        let is_folder = |found: &ViewedEntry| found.entry.kind == ContentKind::Directory;
        let mut entries = tops.len();
        let folders = tops.iter().filter(|top| is_folder(top));
        let mut unread = Vec::from_iter(folders.map(|top| (top.entry.name.clone(), top.clone())));
        while let Some((path, folder)) = unread.pop() {
            let mut links = folder.links().await?;
            entries += links.len();
            if !links.iter().all(|(name, _)| fits(entries, &format!("{path}/{name}"))) {
                return Ok(false);
            }
            links.retain(|(_, link)| link.cid.codec != Codec::Raw);
            let children = stream::iter(links).map(|(name, link)| folder.child(name, link));
            let mut children = children.buffer_unordered(CONCURRENT_READS).boxed();
            while let Some(child) = children.try_next().await? {
                if is_folder(&child) {
                    unread.push((format!("{path}/{}", child.entry.name), child));
                }
            }
        }
        Ok(true)
    };
    timeout(CHECK_TIME, walk).await.unwrap_or(Ok(true))
}

/// Responds with the archive `TITLE.zip`. If a file cannot be read, the download is aborted.
pub(crate) async fn respond(api: &ApiState<LocalNode>, title: &str, entries: Vec<ViewedEntry>) -> Response {
    let (pieces, mut receiver) = mpsc::channel(QUEUE_CAPACITY);
    let output = ZipOutput { written: Arc::default(), pieces: pieces.clone() };
    let streamer =
        ZipStreamer { fs: api.node.fs().clone(), archive: ZipArchiveWriter::new(output.clone()), output, entries: 0 };
    drop(api.node.tasks().task(async move {
        if let Err(error) = streamer.run(entries).await {
            let _gone = pieces.send(Err(error)).await;
        }
    }));
    let mut response =
        stream_response(api, stream::poll_fn(move |context| receiver.poll_recv(context)).boxed(), false).await;
    if response.status().is_success() {
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/zip"));
        headers.extend(attachment(&format!("{title}.zip")).map(|value| (header::CONTENT_DISPOSITION, value)));
    }
    response
}

/// Buffers the output of the synchronous ZIP writer until it can be sent asynchronously.
#[derive(Clone)]
struct ZipOutput {
    written: Arc<Mutex<Vec<u8>>>,
    pieces: mpsc::Sender<Result<ContentPiece>>,
}

impl Write for ZipOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.written).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ZipOutput {
    async fn send(&self) -> Result<()> {
        let written = std::mem::take(&mut *lock(&self.written));
        self.pieces.send(Ok(ContentPiece(written.into()))).await.map_err(unwritable)
    }
}

fn unwritable(why: impl std::fmt::Display) -> Error {
    Error::failed(format!("The archive cannot be written: {why}"))
}

struct ZipStreamer {
    fs: Fs,
    archive: ZipArchiveWriter<ZipOutput>,
    output: ZipOutput,
    entries: usize,
}

impl ZipStreamer {
    async fn run(mut self, entries: Vec<ViewedEntry>) -> Result<()> {
        let mut taken = HashSet::new();
        for found in entries {
            self.append(free_name(&found.entry.name, &mut taken), found).await?;
        }
        self.archive.finish().map_err(unwritable)?;
        self.output.send().await
    }

    fn append(&mut self, path: String, mut found: ViewedEntry) -> BoxFuture<'_, Result<()>> {
        async move {
            self.entries += 1;
            if !fits(self.entries, &path) {
                return Err(beyond_limits());
            }
            found.view.note_mode(&found.path, &mut found.entry).await;
            if found.entry.kind != ContentKind::Directory {
                return self.append_file(&path, &found).await;
            }
            let path = path + "/";
            let directory = self.archive.new_dir(&*path).last_modified(time_of(&found));
            let directory =
                directory.extra_field(TIME_FIELD, &time_field(&found), Header::LOCAL).map_err(unwritable)?;
            let permissions = found.entry.annotation.metadata.mode.unwrap_or(0o755) & 0o777;
            directory.unix_permissions(0o040_700 | permissions).create().map_err(unwritable)?;
            self.output.send().await?;
            let mut taken = HashSet::new();
            let mut links = found.links().await?;
            links.sort_unstable_by(|a, b| a.0.cmp(&b.0));
            for (name, link) in links {
                let path = format!("{path}{}", free_name(&name, &mut taken));
                self.append(path, found.child(name, link).await?).await?;
            }
            Ok(())
        }
        .boxed()
    }

    async fn append_file(&mut self, path: &str, found: &ViewedEntry) -> Result<()> {
        let file = &found.entry;
        let (mode, mut pieces) = match file.target.clone() {
            Some(target) => (0o120_777, stream::iter([Ok(target)]).boxed()),
            None => {
                let permissions = file.annotation.metadata.mode.unwrap_or(0o644) & 0o777;
                (0o100_000 | permissions, self.fs.open(file, 0, file.content.size).await?)
            }
        };
        let header = self.archive.new_file(path).last_modified(time_of(found)).unix_permissions(mode);
        let header = header.extra_field(TIME_FIELD, &time_field(found), Header::LOCAL).map_err(unwritable)?;
        let (entry, checksum) = header.start().map_err(unwritable)?;
        let mut content = checksum.wrap(entry);
        while let Some(piece) = pieces.try_next().await? {
            for part in piece.chunks(PIECE_BYTES) {
                content.write_all(part).map_err(unwritable)?;
                self.output.send().await?;
            }
        }
        let (entry, descriptor) = content.finish().map_err(unwritable)?;
        entry.finish(descriptor).map_err(unwritable)?;
        self.output.send().await
    }
}

/// Returns an entry's modification time, clamped to the 32 bits that the ZIP format allows.
fn seconds_of(found: &ViewedEntry) -> u32 {
    found.entry.modified.clamp(0, u32::MAX.into()) as u32
}

fn time_of(found: &ViewedEntry) -> UtcDateTime {
    UtcDateTime::from_unix(seconds_of(found).into())
}

/// Encodes the extended timestamp field: the flag for a modification time, followed by that time.
fn time_field(found: &ViewedEntry) -> Vec<u8> {
    [&[1], &seconds_of(found).to_le_bytes()[..]].concat()
}

/// Returns a variant of `name` that is not `taken` yet, and has no characters that an unzip tool could interpret as a
/// path separator or drive letter.
fn free_name(name: &str, taken: &mut HashSet<String>) -> String {
    let name = name.replace(['\\', ':', '/'], "_");
    let mut names = [name.clone()].into_iter().chain((2..).map(|number| numbered_name(&name, number)));
    names.find(|name| taken.insert(name.clone())).unwrap_or_default()
}
