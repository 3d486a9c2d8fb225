//! `/thumbnail/REF`: serves thumbnails from the cache, and [generates](mod@make) any that are missing.

mod make;

use std::fmt::Display;

use axum::{
    Router,
    extract::{Path, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use p2p_node_api::http::files::{HttpFailure, HttpResult, failure};
use p2p_node_daemon::node::LocalNode;
use p2p_node_pictures::{Converter, ThumbnailSize, ThumbnailUrgency};
use p2p_node_vfs::FsEntry;
use p2p_protocol::{catalogue::ContentKind, seal::ContentKey};
use serde::Deserialize;

use crate::{
    answer::{SentQuery, query},
    preview_cache::PreviewSlot,
};

/// A [`ThumbnailSize`] as a URL parameter.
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
    /// The CID that the page expects the file to have. If it matches, the response can be cached as immutable.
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
    // Keep thumbnails of encrypted content out of the browser's disk cache.
    let is_lasting = key.is_none() && asked.v == Some(file.link.cid.to_string());
    let caching = if is_lasting { "private, max-age=29030400, immutable" } else { "no-store" };
    Ok(([(header::CACHE_CONTROL, caching)], respond(&node, &file, key, asked.size).await?).into_response())
}

/// Responds with the thumbnail of a file, or with 415 if none can be generated. `key` is the content key of the file's
/// stored folder.
pub(crate) async fn respond(
    node: &LocalNode,
    file: &FsEntry,
    key: Option<ContentKey>,
    size: AskedSize,
) -> HttpResult<Response> {
    let size = if let AskedSize::Small = size { ThumbnailSize::Small } else { ThumbnailSize::Large };
    let jpeg = thumbnail(node, file, key, size, ThumbnailUrgency::Awaited).await?;
    Ok(([(header::CONTENT_TYPE, "image/jpeg")], jpeg).into_response())
}

/// Returns a file's thumbnail as a JPEG, generating and caching it if necessary.
pub(crate) async fn thumbnail(
    node: &LocalNode,
    file: &FsEntry,
    key: Option<ContentKey>,
    size: ThumbnailSize,
    urgency: ThumbnailUrgency,
) -> HttpResult<Vec<u8>> {
    if file.kind != ContentKind::File {
        return Err(refusal("it is not a file"));
    }
    // Increment the number in this key when cached results may be wrong. Entries under the key without a number include
    // black thumbnails of TIFF files.
    let slot = PreviewSlot::new(node, key, &format!("thumbnail-2 {size:?} {}", file.content.cid));
    let item = match slot.read().await {
        Some(item) => item,
        None => {
            let item = make::make(node, file, size, urgency).await?.unwrap_or_else(|why| why.to_string().into());
            slot.write(node, &item).await;
            item
        }
    };
    // A cached item is either a JPEG or the text of an error. They can be distinguished because a JPEG is never valid
    // UTF-8.
    match str::from_utf8(&item) {
        Ok(why) => Err(refusal(why)),
        Err(_) => Ok(item),
    }
}

fn refusal(why: impl Display) -> HttpFailure {
    failure(StatusCode::UNSUPPORTED_MEDIA_TYPE, format!("there is no thumbnail, because {why}"))
}

/// Returns the programs that files with these names need for their thumbnails, and that are not installed.
pub(crate) fn missing_programs<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Vec<&'static str> {
    let is_needed = |converter: &Converter| names.clone().any(|name| converter.is_needed_for(name));
    Converter::missing().into_iter().filter(is_needed).map(Converter::name).collect()
}
