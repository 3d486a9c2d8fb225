//! `/api/v1/upload`: uploads files and folders as one tar archive. Nothing is added until the whole archive has
//! arrived.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::State,
    http::StatusCode,
    response::IntoResponse as _,
    routing::post,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_content::inspect::ReadError;
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
    report::Added,
};
use p2p_node_vfs::{
    Fs,
    upload::{StagedUpload, UploadClash, UploadOutcome, UploadPlace, UploadStage, UploadTarget},
};
use p2p_protocol::dag::{FileMetadata, notable_mode};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::Instant,
};
use tokio_tar::{Archive, EntryType};
use tokio_util::io::StreamReader;

use super::{UploadJobs, describe, jobs::UploadJob, split_path, stopping};
use crate::answer::{JsonAnswer, SentJson, SentQuery, json, lines, query};

/// The longest that an upload may wait for the user's answer to a question. It counts as running during that time.
const MAX_ASK_SECONDS: u64 = 120;
/// Limits on all entries and on top-level entries. Until the archive ends, each entry takes about 200 bytes of memory,
/// and each top-level entry a few KB.
const MAX_ENTRIES: usize = 2_000_000;
const MAX_TOP_ENTRIES: usize = 100_000;
/// Limit on the headers of one entry, which the tar reader keeps in memory. A path has at most 4,096 bytes.
const MAX_HEADER_BYTES: u64 = 1 << 20;
const BUFFER_BYTES: usize = 64 * 1024;

#[derive(Deserialize)]
struct UploadQuery {
    /// The id under which `/api/v1/live` reports this upload's progress.
    job: String,
    /// Name to publish under. Requires a single top-level file or folder.
    name: Option<String>,
    /// Whether each top-level file or folder is published under its file name.
    #[serde(default)]
    named: bool,
    /// The stored folder to add the entries to, instead of publishing them under their own names.
    into: Option<String>,
    /// With `into`: each top-level folder is only a wrapper around one item, so that several items can have the same
    /// name.
    #[serde(default)]
    batch: bool,
    /// If a file name is already taken, how many seconds to wait for the client to choose whether to replace the file.
    /// Without an answer, both files are kept.
    #[serde(default)]
    ask: u64,
}

#[derive(Serialize)]
struct UploadLine {
    #[serde(flatten)]
    added: Added,
    /// Whether identical content was already stored there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unchanged: bool,
}

#[derive(Deserialize)]
struct UploadAnswer {
    job: String,
    replace: bool,
}

pub(super) fn routes(node: LocalNode, jobs: UploadJobs) -> Router {
    Router::new()
        .route("/api/v1/upload", post(upload))
        .route("/api/v1/upload/answer", post(answer))
        .with_state((node, jobs))
}

async fn answer(State((_, jobs)): State<(LocalNode, UploadJobs)>, sent: SentJson<UploadAnswer>) -> JsonAnswer {
    let answer = json(sent)?;
    jobs.answer(&answer.job, answer.replace)?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

impl UploadQuery {
    fn target(&self, fs: &Fs) -> Result<UploadTarget> {
        if self.ask > MAX_ASK_SECONDS {
            return Err(Error::usage(format!("An upload can wait at most {MAX_ASK_SECONDS} seconds for an answer")));
        }
        // A name or path that is too long is refused before its content arrives.
        for reference in self.name.iter().chain(&self.into) {
            if let Err(why @ ReadError::TooLong { .. }) = fs.names().find_version(reference) {
                return Err(why.into());
            }
        }
        match (self.name.clone(), self.named, self.into.clone()) {
            (None, _, Some(folder)) => Ok(UploadTarget::Folder(folder)),
            (_, _, None) if self.batch => Err(Error::usage("An upload with `batch` needs `into`")),
            (None, true, None) => Ok(UploadTarget::Top),
            (None, false, None) => Ok(UploadTarget::Unnamed),
            (Some(name), false, None) => Ok(UploadTarget::Name(name)),
            (Some(_), ..) => Err(Error::usage("An upload with `name` can have neither `named` nor `into`")),
        }
    }
}

async fn upload(
    State((node, jobs)): State<(LocalNode, UploadJobs)>,
    sent: SentQuery<UploadQuery>,
    body: Body,
) -> JsonAnswer {
    let began = Instant::now();
    let query = query(sent)?;
    let target = query.target(node.fs())?;
    let job = jobs.register(query.job)?;
    let uploads = stage_archive(node.fs(), &target, usize::from(query.batch), &job, body).await?;
    let asks = query.ask > 0 && uploads.len() == 1 && !query.batch;
    let clash = if asks { UploadClash::Ask } else { UploadClash::KeepBoth };
    let mut places = node.fs().place_uploads(&target, &uploads, &[], clash).await?;
    if let [Ok(UploadPlace { outcome: UploadOutcome::Taken, .. })] = places[..] {
        let answer = job.ask(Duration::from_secs(query.ask));
        let fs = node.fs().clone();
        let uploads = uploads.clone();
        // Finish in a separate task that outlives the request. If the connection closes, the upload is handled as if
        // there was no answer.
        let placing = node.tasks().task(async move {
            let clash = if answer.await { UploadClash::Replace } else { UploadClash::KeepBoth };
            fs.place_uploads(&target, &uploads, &[], clash).await
        });
        places = placing.await.ok().flatten().ok_or_else(stopping)??;
    }
    let places = places.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(lines(uploads.iter().zip(places).map(|(upload, place)| UploadLine {
        unchanged: matches!(place.outcome, UploadOutcome::Unchanged),
        added: describe(node.fs(), upload, place, began),
    })))
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::failed(format!("The upload is incomplete or invalid: {why}"))
        .hint("send it again, as an uncompressed tar archive")
}

/// Stores the files and folders that lie `depth` folders deep in an archive, and returns them sorted by path.
async fn stage_archive(
    fs: &Fs,
    target: &UploadTarget,
    depth: usize,
    job: &UploadJob,
    body: Body,
) -> Result<Vec<StagedUpload>> {
    // The reader stops at the archive's end marker, but would also accept a stream that ends between two entries.
    let cut_off = stream::iter([Err(io::Error::other("it ends before its end marker"))]);
    // The number of bytes that the reader may still take before it returns the next entry.
    let allowance = AtomicU64::new(MAX_HEADER_BYTES);
    let count_piece = |piece: Result<Bytes, axum::Error>| {
        let piece = piece.map_err(io::Error::other)?;
        match allowance.load(Relaxed) {
            0 => return Err(io::Error::other("the name and the attributes of an entry are over 1 MiB long")),
            left => allowance.store(left.saturating_sub(piece.len() as u64), Relaxed),
        }
        Ok(piece)
    };
    let mut archive = Archive::new(StreamReader::new(body.into_data_stream().map(count_piece).chain(cut_off)));
    let mut entries = archive.entries().map_err(invalid)?;
    let mut stages = BTreeMap::new();
    let mut count = 0;
    while let Some(mut entry) = entries.try_next().await.map_err(invalid)? {
        allowance.store(entry.effective_size().saturating_add(MAX_HEADER_BYTES), Relaxed);
        let Some((path, is_directory)) = classify(&mut entry).await? else { continue };
        let (top, inside) = match path.split_at_checked(depth + 1) {
            Some(parts) => parts,
            None if is_directory => continue,
            None => return Err(Error::usage("Each item of a batch must be in a folder of its own")),
        };
        count += 1;
        if count > MAX_ENTRIES || stages.len() > MAX_TOP_ENTRIES {
            let limits = format!("An archive is limited to {MAX_ENTRIES} entries, {MAX_TOP_ENTRIES} at its top level");
            return Err(Error::refused(limits).hint("split it into several archives"));
        }
        let stage = match stages.entry(top.to_vec()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if count > 1 && matches!(target, UploadTarget::Name(_)) => {
                return Err(
                    Error::usage("Several files cannot be stored under one name").hint("put them into a folder")
                );
            }
            Entry::Vacant(new) => new.insert(fs.begin_upload(target, top[depth..].to_vec()).await?),
        };
        if is_directory {
            stage.add_directory(inside)?;
        } else {
            fs.names().check_announced(entry.effective_size())?;
            stage_file(stage, inside, &mut entry, job).await?;
        }
    }
    let mut uploads = Vec::new();
    for stage in stages.into_values() {
        uploads.push(stage.finish().await?);
    }
    if uploads.is_empty() { Err(Error::usage("Nothing was sent")) } else { Ok(uploads) }
}

/// Returns an entry's path and whether it is a directory, or `None` for an entry that holds only metadata.
async fn classify(entry: &mut tokio_tar::Entry<impl AsyncRead + Unpin>) -> Result<Option<(Vec<String>, bool)>> {
    let kind = entry.header().entry_type();
    // Skip global headers, which `git archive` writes at the start.
    if kind == EntryType::XGlobalHeader {
        return Ok(None);
    }
    let path = String::from_utf8(entry.path_bytes().map_err(invalid)?.into_owned());
    let path = path.map_err(|_| invalid("it contains a name that is not valid UTF-8"))?;
    // In the pax format, a sparse file looks like a regular file whose content includes a map of its holes, so it is
    // detected by its extension headers.
    let mut extensions = entry.pax_extensions().await.map_err(invalid)?.into_iter().flatten().flatten();
    let is_sparse = extensions.any(|extension| extension.key_bytes().starts_with(b"GNU.sparse."));
    if is_sparse || !matches!(kind, EntryType::Regular | EntryType::Directory) {
        return Err(Error::failed(format!("{path:.300} in the upload is neither a plain file nor a folder"))
            .hint("create the archive without links and without --sparse"));
    }
    Ok(Some((split_path(&path), kind == EntryType::Directory)))
}

async fn stage_file(
    stage: &mut UploadStage,
    inside: &[String],
    entry: &mut tokio_tar::Entry<impl AsyncRead + Unpin>,
    job: &UploadJob,
) -> Result<()> {
    let mode = entry.header().mode().ok().map(|mode| mode & 0o777);
    let mtime = entry.header().mtime().ok().map(|seconds| (seconds.cast_signed(), 0));
    let plain = FileMetadata { mode: mode.and_then(|mode| notable_mode(mode, false)), mtime: None };
    stage.begin_file(inside, if stage.preserves() { FileMetadata { mode, mtime } } else { plain })?;
    let mut missing = entry.effective_size();
    let mut buffer = vec![0; missing.min(BUFFER_BYTES as u64) as usize];
    while missing > 0 {
        let length = entry.read(&mut buffer).await.map_err(invalid)?;
        if length == 0 {
            return Err(invalid("it ends in the middle of a file"));
        }
        stage.write(&buffer[..length])?;
        stage.flush().await?;
        missing = missing.saturating_sub(length as u64);
        job.progress.send_modify(|progress| progress.bytes += length as u64);
    }
    stage.end_file()?;
    Ok(stage.flush().await?)
}
