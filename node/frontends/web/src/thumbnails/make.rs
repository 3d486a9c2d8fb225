//! Generates thumbnails, with global limits on the memory and CPU cores that all concurrent jobs use.

use std::{num::NonZero, sync::LazyLock, thread, time::Duration};

use axum::http::StatusCode;
use p2p_node_api::http::{
    file_parts::{parse_headers, read_into},
    files::{HttpResult, failure},
};
use p2p_node_daemon::node::LocalNode;
use p2p_node_pictures::{
    BACKGROUND_NICENESS, ClipPiece, Conversion, MAX_DECODED_BYTES, PictureError, ThumbnailPlan, ThumbnailSize,
    ThumbnailSource, ThumbnailUrgency,
};
use p2p_node_platform::network::lower_thread_priority;
use p2p_node_vfs::{Fs, FsEntry};
use tokio::{
    sync::{Semaphore, SemaphorePermit, oneshot},
    time::timeout,
};

use super::refusal;

/// Maximum number of bytes read from one file, and also the limit for all files in memory together.
const MAX_FILE_BYTES: u32 = 64 << 20;
/// Time limit for reading a file, so that a slow peer does not tie up the memory that other thumbnails need.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The subdirectory of the data directory for temporary files. The daemon empties it at start-up.
const SCRATCH: &str = "tmp";

// These semaphores are always acquired in the order of their declaration, and are never closed.
static FILE_BYTES: Semaphore = Semaphore::const_new(MAX_FILE_BYTES as usize);
/// Limits the thumbnails that are generated concurrently for waiting users, and therefore the libheif and ffmpeg
/// processes, to at most four. One more can run in the background.
static DECODERS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(thread::available_parallelism().map_or(1, NonZero::get).min(4)));
static DECODED_BYTES: Semaphore = Semaphore::const_new(MAX_DECODED_BYTES as usize);

/// Generates a JPEG thumbnail. The inner error is permanent for this content. The outer error means that a later
/// attempt may succeed, for example with an external program.
pub(super) async fn make(
    node: &LocalNode,
    file: &FsEntry,
    size: ThumbnailSize,
    urgency: ThumbnailUrgency,
) -> HttpResult<Result<Vec<u8>, PictureError>> {
    let fs = node.fs();
    let source = in_time(parse_headers(fs, file, move |file| ThumbnailSource::of(file, size))).await?;
    // The headers may not have been verified against their hash, so errors based on them are returned as temporary, and
    // are not cached.
    let ThumbnailSource { pieces, converted_from, turn } =
        source.unwrap_or(Err(PictureError::UnknownFormat)).map_err(refusal)?;
    let conversion = match converted_from {
        Some(format) => Some(Conversion::new(format, node.data_dir().join(SCRATCH)).map_err(refusal)?),
        None => None,
    };
    let length: u64 = pieces.iter().map(ClipPiece::bytes).sum();
    if length > MAX_FILE_BYTES.into() {
        return Err(refusal(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20)));
    }
    let mut permits = Vec::from_iter(FILE_BYTES.acquire_many(length as u32).await);
    let bytes = in_time(read_pieces(fs, file, pieces, length)).await?;
    // Background jobs take no decoder permit. They run one at a time, and so slowly that a page must not have to wait
    // for one.
    if urgency == ThumbnailUrgency::Awaited {
        permits.extend(DECODERS.acquire().await);
    }
    let plan = move |picture: &[u8]| ThumbnailPlan::new(picture, size).map(|plan| plan.turned(turn));
    let Some(conversion) = conversion else {
        return Ok(render(bytes, plan, permits, urgency).await);
    };
    let picture = conversion.run(bytes, size, urgency).await.map_err(refusal)?;
    let jpeg = render(picture, plan, permits, urgency).await.map_err(refusal)?;
    Ok(Ok(jpeg))
}

async fn in_time<T>(read: impl Future<Output = HttpResult<T>>) -> HttpResult<T> {
    let late = |_| failure(StatusCode::GATEWAY_TIMEOUT, "no machine provided the picture in time");
    timeout(READ_TIMEOUT, read).await.map_err(late)?
}

async fn read_pieces(fs: &Fs, file: &FsEntry, pieces: Vec<ClipPiece>, length: u64) -> HttpResult<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length as usize);
    for piece in pieces {
        match piece {
            ClipPiece::Copied(range) => read_into(&mut bytes, fs, file, range).await?,
            ClipPiece::Written(written) => bytes.extend(written),
        }
    }
    Ok(bytes)
}

async fn render(
    bytes: Vec<u8>,
    plan: impl FnOnce(&[u8]) -> Result<ThumbnailPlan, PictureError> + Send + 'static,
    permits: Vec<SemaphorePermit<'static>>,
    urgency: ThumbnailUrgency,
) -> Result<Vec<u8>, PictureError> {
    // The permits are moved into the threads, because the threads keep running if the request is cancelled.
    let (plan, bytes, mut permits) = on_thread(urgency, move || Ok((plan(&bytes)?, bytes, permits))).await?;
    permits.extend(DECODED_BYTES.acquire_many(plan.memory).await);
    on_thread(urgency, move || {
        let _permits = permits;
        plan.render(&bytes)
    })
    .await
}

/// Runs `work` on a new thread. A pool is not used, because a thread cannot raise its priority again after lowering it
/// for background work.
async fn on_thread<T: Send + 'static>(
    urgency: ThumbnailUrgency,
    work: impl FnOnce() -> Result<T, PictureError> + Send + 'static,
) -> Result<T, PictureError> {
    let (sender, outcome) = oneshot::channel();
    thread::spawn(move || {
        if urgency == ThumbnailUrgency::Background {
            lower_thread_priority(BACKGROUND_NICENESS);
        }
        let _nobody_waits = sender.send(work());
    });
    outcome.await.map_err(|_| PictureError::Damaged)?
}
