//! `/thumbnail/REF`: makes thumbnails on demand, within a bound on the memory of all requests together.

use std::{num::NonZero, sync::LazyLock, thread::available_parallelism, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use bytes::Bytes;
use futures::TryStreamExt as _;
use p2p_node_api::http::files::{HttpResult, failure};
use p2p_node_fs::{Fs, FsEntry};
use p2p_node_local::node::LocalNode;
use p2p_node_pictures::{MAX_DECODED_BYTES, PictureError, ThumbnailPlan, ThumbnailSize};
use p2p_protocol::{catalogue::ContentKind, seal::ContentKey};
use serde::Deserialize;
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

use crate::{
    answer::{SentQuery, query},
    preview_cache::PreviewSlot,
};

/// The largest file, and also the most bytes of all files that are in memory.
const MAX_FILE_BYTES: u32 = 64 << 20;
/// A slow machine must not keep the memory from the other pictures for longer.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

// They are taken in this order, and never closed.
static FILE_BYTES: Semaphore = Semaphore::const_new(MAX_FILE_BYTES as usize);
static DECODERS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(available_parallelism().map_or(1, NonZero::get).min(4)));
static DECODED_BYTES: Semaphore = Semaphore::const_new(MAX_DECODED_BYTES as usize);

/// A [`ThumbnailSize`] in an address.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AskedSize {
    #[default]
    Small,
    Large,
}

#[derive(Deserialize)]
struct ThumbnailQuery {
    #[serde(default)]
    size: AskedSize,
    /// The CID that the page expects, which makes the address one of unchanging content.
    v: Option<String>,
}

pub(crate) fn routes(node: LocalNode) -> Router {
    Router::new().route("/thumbnail/{*reference}", get(serve)).with_state(node)
}

async fn serve(
    State(node): State<LocalNode>,
    Path(reference): Path<String>,
    sent: SentQuery<ThumbnailQuery>,
) -> HttpResult {
    let asked = query(sent)?;
    let (file, key) = match reference.parse() {
        Ok(cid) => (node.fs().entry_of(cid).await?, None),
        Err(_) => node.fs().view_entry(&reference).await.map(|found| (found.entry, found.view.tree().content_key()))?,
    };
    // Plaintext of an encrypted name stays out of the browser's cache on disk.
    let is_lasting = key.is_none() && asked.v == Some(file.link.cid.to_string());
    let caching = if is_lasting { "private, max-age=29030400, immutable" } else { "no-store" };
    Ok(([(header::CACHE_CONTROL, caching)], respond(&node, &file, key, asked.size).await?).into_response())
}

/// Answers with the thumbnail of a file, or with 415 if it can have none. `key` is that of its name.
pub(crate) async fn respond(
    node: &LocalNode,
    file: &FsEntry,
    key: Option<ContentKey>,
    size: AskedSize,
) -> HttpResult<Response> {
    let refusal =
        |why: &str| failure(StatusCode::UNSUPPORTED_MEDIA_TYPE, format!("there is no thumbnail, because {why}"));
    if file.kind != ContentKind::File {
        return Err(refusal("it is no file"));
    }
    if file.content.size > MAX_FILE_BYTES.into() {
        return Err(refusal(&format!("it has over {} MiB", MAX_FILE_BYTES >> 20)));
    }
    let size = if let AskedSize::Small = size { ThumbnailSize::Small } else { ThumbnailSize::Large };
    let slot = PreviewSlot::new(node, key, &format!("{size:?} {}", file.content.cid));
    let item = match slot.read().await {
        Some(item) => item,
        None => {
            let item = make(node.fs(), file, size).await?;
            slot.write(node, &item).await;
            item
        }
    };
    match std::str::from_utf8(&item) {
        Ok(why) => Err(refusal(why)),
        Err(_) => Ok(([(header::CONTENT_TYPE, "image/jpeg")], item).into_response()),
    }
}

/// Returns a JPEG, which is never valid UTF-8, or else the reason as text.
async fn make(fs: &Fs, file: &FsEntry, size: ThumbnailSize) -> HttpResult<Bytes> {
    let file_bytes = FILE_BYTES.acquire_many(file.content.size as u32).await;
    let late = |_| failure(StatusCode::GATEWAY_TIMEOUT, "no machine provided the picture in time");
    let bytes = timeout(READ_TIMEOUT, read_start(fs, file, file.content.size)).await.map_err(late)??;
    let permits = (file_bytes, DECODERS.acquire().await);
    // The threads have the permits, because they go on when a request is dropped.
    let rendering = async {
        let panicked = |_| PictureError::Damaged("the decoder failed".to_owned());
        let planning = spawn_blocking(move || ThumbnailPlan::new(&bytes, size).map(|plan| (plan, bytes, permits)));
        let (plan, bytes, permits) = planning.await.map_err(panicked)??;
        let permits = (permits, DECODED_BYTES.acquire_many(plan.memory).await);
        spawn_blocking(move || (plan.render(&bytes), permits)).await.map_err(panicked)?.0
    };
    Ok(rendering.await.map_or_else(|why| why.to_string().into(), Bytes::from))
}

/// Reads the first `length` bytes of a file, or all of a shorter one.
pub(crate) async fn read_start(fs: &Fs, file: &FsEntry, length: u64) -> HttpResult<Vec<u8>> {
    let length = length.min(file.content.size);
    let mut bytes = Vec::with_capacity(length as usize);
    let mut pieces = fs.open(file, 0, length).await?;
    while let Some(piece) = pieces.try_next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}
