//! `/api/v1/uploads`: resumable uploads. Each file is sent in parts, and can be resumed at any byte offset. A batch of
//! finished uploads is then committed as one version.
//!
//! The page recognises the file of an interrupted upload by its path, size and date, and by a 48 KiB sample of its
//! content. Finished uploads are compared with stored files by CID, so a file that was stored with another chunker
//! counts as different content.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse as _, Response},
    routing::{post, put},
};
use futures::StreamExt as _;
use p2p_node_daemon::{
    error::{Error, Result},
    identity::scope::LoginScope,
    node::LocalNode,
    report::Added,
};
use p2p_node_util::lock;
use p2p_node_vfs::{
    Fs,
    upload::{StagedUpload, UploadClash, UploadOutcome, UploadStage, UploadTarget},
};
use p2p_protocol::dag::FileMetadata;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{check_id, describe, split_path, stopping};
use crate::{
    answer::{JsonAnswer, SentJson, SentQuery, json, lines, query},
    session::Visitor,
};

/// Maximum number of unfinished uploads. Each holds up to two chunks in memory.
const MAX_UNFINISHED: usize = 16;
/// Maximum number of uploads, including finished ones that are not committed yet. A finished upload takes about 2 KB.
const MAX_UPLOADS: usize = 4096;
const MAX_BATCH: usize = 1000;
/// How long an idle upload is kept. This is long enough for a phone that is put away for a while, and far below the
/// grace period of the upload's chunks.
const IDLE_TIME: Duration = Duration::from_mins(30);

/// The description of an uploaded file, which the client repeats with each part.
#[derive(Clone, PartialEq, Eq, Deserialize)]
struct AnnouncedFile {
    into: Option<String>,
    path: String,
    size: u64,
    /// The modification time in Unix milliseconds.
    modified: Option<i64>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
struct UploadPosition {
    offset: u64,
    done: bool,
}

#[derive(Default)]
enum UploadState {
    #[default]
    Empty,
    /// The upload is in progress, and has received this number of bytes.
    Arriving(Box<UploadStage>, u64),
    Staged(Box<StagedUpload>),
}

struct KnownUpload {
    file: AnnouncedFile,
    /// The upload's state, locked by the request that is currently writing to it.
    state: Arc<tokio::sync::Mutex<UploadState>>,
    /// The position after the last piece that was received.
    position: UploadPosition,
    used: Instant,
    /// Dropping this guard cancels the request that is writing, so that a retry can take over. A dead connection can
    /// appear open for a minute.
    _turn: tokio_util::sync::DropGuard,
    _expiry: AbortOnDropHandle<Option<()>>,
}

#[derive(Clone)]
struct ResumableUploads {
    node: LocalNode,
    known: Arc<Mutex<HashMap<String, KnownUpload>>>,
}

#[derive(Deserialize)]
struct UploadBatch {
    into: Option<String>,
    #[serde(default)]
    ids: Vec<String>,
    /// Empty folders to create.
    #[serde(default)]
    folders: Vec<String>,
    taken: Option<UploadClash>,
}

#[derive(Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
enum BatchOutcome {
    Added(Added),
    Unchanged(Added),
    Taken(Added),
    Unknown,
    Failed { message: String },
}

#[derive(Serialize)]
struct BatchLine {
    id: String,
    #[serde(flatten)]
    outcome: BatchOutcome,
}

pub(super) fn routes(node: LocalNode) -> Router {
    Router::new()
        .route("/api/v1/uploads", post(commit))
        .route("/api/v1/uploads/{id}", put(receive).get(position).delete(cancel))
        .with_state(ResumableUploads { node, known: Arc::default() })
}

fn target(into: Option<String>) -> UploadTarget {
    into.map_or(UploadTarget::Top, UploadTarget::Folder)
}

/// Checks that the login may upload to `into`. A login limited to some folders may not upload to the top level, where
/// each file would become a new name that it cannot see.
async fn check_target(scope: &LoginScope, fs: &Fs, into: Option<&str>) -> Result<()> {
    match into {
        Some(folder) => scope.check_new(fs, folder).await,
        None if scope.sees_all() => Ok(()),
        None => Err(scope.refusal().hint("open one of these folders, and add the files there")),
    }
}

impl UploadState {
    fn position(&self) -> UploadPosition {
        match self {
            Self::Empty => UploadPosition::default(),
            Self::Arriving(_, offset) => UploadPosition { offset: *offset, done: false },
            Self::Staged(upload) => UploadPosition { offset: upload.size, done: true },
        }
    }

    /// Takes the upload's stage and the number of bytes received, beginning the upload if necessary. Returns `None` if
    /// it is already complete.
    async fn take_stage(&mut self, fs: &Fs, file: &AnnouncedFile) -> Result<Option<(Box<UploadStage>, u64)>> {
        if let Self::Staged(_) = self {
            return Ok(None);
        }
        if let Self::Arriving(stage, offset) = std::mem::take(self) {
            return Ok(Some((stage, offset)));
        }
        fs.names().check_announced(file.size)?;
        let mut stage = fs.begin_upload(&target(file.into.clone()), split_path(&file.path)).await?;
        let mtime = file.modified.map(|time| (time.div_euclid(1000), time.rem_euclid(1000) as u32 * 1_000_000));
        stage.begin_file(&[], FileMetadata { mode: None, mtime })?;
        Ok(Some((Box::new(stage), 0)))
    }
}

impl ResumableUploads {
    /// Takes over an upload from any earlier request. The returned token is cancelled when this request in turn loses
    /// the upload.
    fn take_over(&self, id: &str, file: AnnouncedFile) -> (Arc<tokio::sync::Mutex<UploadState>>, CancellationToken) {
        let mut known = lock(&self.known);
        let earlier = known.remove(id).filter(|earlier| earlier.file == file);
        let (state, position) = earlier.map(|earlier| (earlier.state, earlier.position)).unwrap_or_default();
        let is_crowded = known.values().filter(|upload| !upload.position.done).count() >= MAX_UNFINISHED;
        if is_crowded || known.len() >= MAX_UPLOADS {
            let candidates = known.iter().filter(|(_, upload)| !(is_crowded && upload.position.done));
            let idlest = candidates.min_by_key(|(_, upload)| upload.used).map(|(id, _)| id.clone());
            known.remove(&idlest.unwrap_or_default());
        }
        let turn = CancellationToken::new();
        let upload = KnownUpload {
            file,
            state: state.clone(),
            position,
            used: Instant::now(),
            _turn: turn.clone().drop_guard(),
            _expiry: AbortOnDropHandle::new(self.node.tasks().task(self.clone().expire(id.to_owned()))),
        };
        known.insert(id.to_owned(), upload);
        (state, turn)
    }

    async fn expire(self, id: String) {
        let left = || IDLE_TIME.checked_sub(lock(&self.known).get(&id)?.used.elapsed()).filter(|left| !left.is_zero());
        while let Some(left) = left() {
            tokio::time::sleep(left).await;
        }
        lock(&self.known).remove(&id);
    }

    fn note(&self, id: &str, position: UploadPosition) {
        if let Some(upload) = lock(&self.known).get_mut(id) {
            upload.position = position;
            upload.used = Instant::now();
        }
    }

    /// Appends the bytes of one part as they arrive. If this returns an error, the upload must start again from the
    /// beginning.
    async fn append(&self, id: &str, file: AnnouncedFile, start: u64, body: Body) -> Result<Response> {
        let (state, turn) = self.take_over(id, file.clone());
        let mut state = state.lock().await;
        let fits = start == state.position().offset;
        if fits && let Some((mut stage, mut offset)) = state.take_stage(self.node.fs(), &file).await? {
            let mut pieces = std::pin::pin!(body.into_data_stream().take_until(turn.cancelled()));
            while let Some(Ok(piece)) = pieces.next().await {
                offset += piece.len() as u64;
                if offset > file.size {
                    return Err(Error::usage(format!("More than the announced {} bytes were sent", file.size)));
                }
                stage.write(&piece)?;
                stage.flush().await?;
                self.note(id, UploadPosition { offset, done: false });
            }
            *state = match offset < file.size {
                true => UploadState::Arriving(stage, offset),
                false => UploadState::Staged(Box::new(stage.finish().await?)),
            };
        }
        self.note(id, state.position());
        Ok((if fits { StatusCode::OK } else { StatusCode::CONFLICT }, lines([state.position()])).into_response())
    }

    /// Returns a complete upload for the folder `into`. The folder may have been renamed since the upload began, but a
    /// limited login must not take a file that was sent for a folder outside its scope.
    fn staged(&self, id: &str, into: &Option<String>, scope: &LoginScope) -> Option<StagedUpload> {
        let known = lock(&self.known);
        let fits = |began: &Option<String>| began == into || scope.sees_all() && began.is_some() && into.is_some();
        let state = known.get(id).filter(|upload| fits(&upload.file.into))?.state.try_lock().ok()?;
        if let UploadState::Staged(upload) = &*state { Some((**upload).clone()) } else { None }
    }

    async fn commit(&self, batch: UploadBatch, scope: &LoginScope) -> Result<Vec<BatchLine>> {
        let began = Instant::now();
        let fs = self.node.fs();
        let found: Vec<_> = batch.ids.iter().map(|id| self.staged(id, &batch.into, scope)).collect();
        let uploads: Vec<_> = found.iter().flatten().cloned().collect();
        let folders: Vec<_> = batch.folders.iter().map(|path| split_path(path)).collect();
        let clash = batch.taken.unwrap_or(UploadClash::KeepBoth);
        let places = fs.place_uploads(&target(batch.into), &uploads, &folders, clash).await;
        // If the commit fails, discard the uploads so that the client sends them again. Their chunks or their key may
        // have caused the failure.
        let forget = |id: &String| drop(lock(&self.known).remove(id));
        let mut places = places.inspect_err(|_| batch.ids.iter().for_each(forget))?.into_iter();
        let line = |(id, upload): (String, Option<StagedUpload>)| {
            let outcome = match upload.and_then(|upload| Some((upload, places.next()?))) {
                None => BatchOutcome::Unknown,
                Some((_, Err(why))) => BatchOutcome::Failed { message: why.to_string() },
                Some((upload, Ok(place))) => {
                    let outcome = match place.outcome {
                        UploadOutcome::Added(_) => BatchOutcome::Added,
                        UploadOutcome::Unchanged => BatchOutcome::Unchanged,
                        UploadOutcome::Taken => BatchOutcome::Taken,
                    };
                    outcome(describe(fs, &upload, place, began))
                }
            };
            if !matches!(outcome, BatchOutcome::Taken(_) | BatchOutcome::Unknown) {
                forget(&id);
            }
            BatchLine { id, outcome }
        };
        Ok(batch.ids.into_iter().zip(found).map(line).collect())
    }
}

async fn receive(
    State(uploads): State<ResumableUploads>,
    Extension(visitor): Extension<Visitor>,
    Path(id): Path<String>,
    file: SentQuery<AnnouncedFile>,
    start: SentQuery<UploadPosition>,
    body: Body,
) -> JsonAnswer {
    let uploads = ResumableUploads { node: uploads.node.for_login(visitor.login.as_ref()), ..uploads };
    check_id(&id)?;
    let file = query(file)?;
    check_target(&visitor.scope(), uploads.node.fs(), file.into.as_deref()).await?;
    let start = query(start)?.offset;
    // Append in a separate task. The handler is dropped when its connection closes, but the bytes received so far must
    // be kept.
    let appending = uploads.node.tasks().clone().task(async move {
        uploads.append(&id, file, start, body).await.inspect_err(|_| uploads.note(&id, UploadPosition::default()))
    });
    Ok(appending.await.ok().flatten().ok_or_else(stopping)??)
}

async fn position(State(uploads): State<ResumableUploads>, Path(id): Path<String>) -> Response {
    lines([lock(&uploads.known).get(&id).map(|upload| upload.position).unwrap_or_default()])
}

async fn cancel(State(uploads): State<ResumableUploads>, Path(id): Path<String>) -> StatusCode {
    lock(&uploads.known).remove(&id);
    StatusCode::NO_CONTENT
}

async fn commit(
    State(uploads): State<ResumableUploads>,
    Extension(visitor): Extension<Visitor>,
    sent: SentJson<UploadBatch>,
) -> JsonAnswer {
    let uploads = ResumableUploads { node: uploads.node.for_login(visitor.login.as_ref()), ..uploads };
    let batch = json(sent)?;
    check_target(&visitor.scope(), uploads.node.fs(), batch.into.as_deref()).await?;
    if batch.ids.len() > MAX_BATCH {
        return Err(Error::usage(format!("A batch can have at most {MAX_BATCH} files")).into());
    }
    if batch.into.is_none() && !batch.folders.is_empty() {
        return Err(Error::usage("A batch with `folders` needs `into`").into());
    }
    // Commit in a separate task, because the page may be closed right after sending the request.
    let committing = uploads.node.tasks().clone().task(async move { uploads.commit(batch, &visitor.scope()).await });
    Ok(lines(committing.await.ok().flatten().ok_or_else(stopping)??))
}
