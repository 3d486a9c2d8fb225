//! Streams files and folders as a ZIP archive, without storing it.
//!
//! Nothing is compressed, because photos and videos would not shrink. A browser only saves a download from a `GET`, and
//! a selection of files does not fit in a URL, so the page first sends the selection with `POST`.

use futures::stream::BoxStream;
use p2p_node_content::{
    inspect::ResolvedNode,
    walk::entries::{EntryVisit, FileContent, VisitedEntry},
};
use p2p_node_util::blocking::BlockingError;
use p2p_node_vfs::FsError;
use p2p_protocol::dag::DirectoryEntry;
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
use futures::{StreamExt as _, TryStreamExt as _, stream};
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
use p2p_node_vfs::{Fs, ViewedEntry, trees::numbered_name};
use p2p_protocol::catalogue::ContentKind;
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
/// Maximum directory nesting. It exceeds any real tree.
const MAX_DEPTH: usize = 128;
/// Time limit for checking a download's size limits in advance. It must be below the 30 s within which a share link
/// responds.
const CHECK_TIME: Duration = Duration::from_secs(20);
/// The extra field that holds a modification time in UTC; the header's own time has no time zone. It is added to each
/// local header explicitly, because unzip and bsdtar read it there, while the library writes it only to the central
/// directory.
const TIME_FIELD: ExtraFieldId = ExtraFieldId::EXTENDED_TIMESTAMP;
/// Maximum size of a posted selection, enough for about 100,000 names.
const MAX_SELECTION_BYTES: usize = 4 << 20;
const MAX_SELECTIONS: usize = 8;
const SELECTION_LIFETIME: Duration = Duration::from_mins(10);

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
    if !is_within_limits(api.node.fs(), &entries).await? {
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

/// A file or folder of an archive.
struct ZippedEntry {
    viewed: ViewedEntry,
    purpose: ZipPass,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ZipPass {
    /// Reads only the folders.
    Check,
    Download,
}

impl ZippedEntry {
    async fn new(mut viewed: ViewedEntry, purpose: ZipPass) -> Self {
        if purpose == ZipPass::Download {
            viewed.view.note_mode(&viewed.path, &mut viewed.entry).await;
        }
        Self { viewed, purpose }
    }
}

impl VisitedEntry for ZippedEntry {
    type Error = FsError;

    async fn child(&self, link: &DirectoryEntry, root: Option<&ResolvedNode>) -> Result<Self, FsError> {
        Ok(Self::new(self.viewed.walked_child(link, root).await?, self.purpose).await)
    }

    fn is_opened(&self) -> bool {
        self.purpose == ZipPass::Download || self.viewed.entry.kind == ContentKind::Directory
    }

    async fn select(&self, links: Vec<DirectoryEntry>) -> Result<Vec<DirectoryEntry>, FsError> {
        Ok(self.viewed.split_hidden(links).await?.0)
    }
}

/// Gives the entries of a walk their paths in the archive.
struct ZipWalk {
    visits: BoxStream<'static, Result<EntryVisit<ZippedEntry>, BlockingError>>,
    /// The path of each open folder with its final slash, and the names that are taken in it.
    folders: Vec<(String, HashSet<String>)>,
    entries: usize,
}

impl ZipWalk {
    async fn begin(fs: &Fs, selected: &[ViewedEntry], purpose: ZipPass) -> Self {
        let mut tops = Vec::new();
        for top in selected {
            tops.push(top.walk_top(ZippedEntry::new(top.clone(), purpose).await));
        }
        Self { visits: fs.names().walker().entries(tops), folders: vec![Default::default()], entries: 0 }
    }

    /// Returns the next entry with its path, and the content if it is a file.
    async fn next(&mut self) -> Result<Option<(String, Arc<ZippedEntry>, Option<FileContent>)>> {
        let Some(EntryVisit { depth, name, entry, content }) = self.visits.try_next().await? else { return Ok(None) };
        let entry = entry?;
        self.entries += 1;
        self.folders.truncate(depth + 1);
        let (folder, taken) = &mut self.folders[depth];
        let path = format!("{folder}{}", free_name(&name, taken));
        if entry.viewed.entry.kind == ContentKind::Directory {
            self.folders.push((format!("{path}/"), HashSet::new()));
        }
        Ok(Some((path, entry, content)))
    }
}

/// Walks the folders to check the archive's limits before streaming starts. Anything not reached within `CHECK_TIME` is
/// checked during the download.
pub(crate) async fn is_within_limits(fs: &Fs, tops: &[ViewedEntry]) -> Result<bool> {
    let check = async {
        let mut walk = ZipWalk::begin(fs, tops, ZipPass::Check).await;
        while let Some((path, ..)) = walk.next().await? {
            if !fits(walk.entries, &path) {
                return Ok(false);
            }
        }
        Ok(true)
    };
    timeout(CHECK_TIME, check).await.unwrap_or(Ok(true))
}

/// Responds with the archive `TITLE.zip`. If a file cannot be read, the download is aborted.
pub(crate) async fn respond(api: &ApiState<LocalNode>, title: &str, entries: Vec<ViewedEntry>) -> Response {
    let (pieces, mut receiver) = mpsc::channel(QUEUE_CAPACITY);
    let output = ZipOutput { written: Arc::default(), pieces: pieces.clone() };
    let streamer = ZipStreamer { archive: ZipArchiveWriter::new(output.clone()), output };
    let fs = api.node.fs().clone();
    drop(api.node.tasks().task(async move {
        if let Err(error) = streamer.run(&fs, &entries).await {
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
    /// Sends the output once it fills a piece, because each piece costs a write to the socket.
    async fn send_if_full(&self) -> Result<()> {
        if lock(&self.written).len() >= PIECE_BYTES { self.send().await } else { Ok(()) }
    }

    async fn send(&self) -> Result<()> {
        let written = std::mem::take(&mut *lock(&self.written));
        self.pieces.send(Ok(ContentPiece(written.into()))).await.map_err(unwritable)
    }
}

fn unwritable(why: impl std::fmt::Display) -> Error {
    Error::failed(format!("The archive cannot be written: {why}"))
}

struct ZipStreamer {
    archive: ZipArchiveWriter<ZipOutput>,
    output: ZipOutput,
}

impl ZipStreamer {
    async fn run(mut self, fs: &Fs, tops: &[ViewedEntry]) -> Result<()> {
        let mut walk = ZipWalk::begin(fs, tops, ZipPass::Download).await;
        while let Some((path, found, content)) = walk.next().await? {
            if !fits(walk.entries, &path) {
                return Err(beyond_limits());
            }
            match found.viewed.entry.kind {
                ContentKind::Directory => self.append_directory(&path, &found.viewed)?,
                _ => self.append_file(&path, &found.viewed, content).await?,
            }
            // The response begins with the first piece.
            if walk.entries == 1 { self.output.send().await? } else { self.output.send_if_full().await? }
        }
        self.archive.finish().map_err(unwritable)?;
        self.output.send().await
    }

    fn append_directory(&mut self, path: &str, found: &ViewedEntry) -> Result<()> {
        let path = format!("{path}/");
        let directory = self.archive.new_dir(&*path).last_modified(time_of(found));
        let directory = directory.extra_field(TIME_FIELD, &time_field(found), Header::LOCAL).map_err(unwritable)?;
        let permissions = found.entry.annotation.metadata.mode.unwrap_or(0o755) & 0o777;
        directory.unix_permissions(0o040_700 | permissions).create().map(drop).map_err(unwritable)
    }

    async fn append_file(&mut self, path: &str, found: &ViewedEntry, content: Option<FileContent>) -> Result<()> {
        let file = &found.entry;
        let (mode, mut pieces) = match content {
            None => (0o120_777, stream::iter(file.target.clone().map(Ok)).boxed()),
            Some(content) => {
                (0o100_000 | file.annotation.metadata.mode.unwrap_or(0o644) & 0o777, content.into_stream())
            }
        };
        let header = self.archive.new_file(path).last_modified(time_of(found)).unix_permissions(mode);
        let header = header.extra_field(TIME_FIELD, &time_field(found), Header::LOCAL).map_err(unwritable)?;
        let (entry, checksum) = header.start().map_err(unwritable)?;
        let mut content = checksum.wrap(entry);
        while let Some(piece) = pieces.try_next().await? {
            for part in piece.chunks(PIECE_BYTES) {
                content.write_all(part).map_err(unwritable)?;
                self.output.send_if_full().await?;
            }
        }
        let (entry, descriptor) = content.finish().map_err(unwritable)?;
        entry.finish(descriptor).map(drop).map_err(unwritable)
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
