//! Serves share links at `/s/SECRET/path`, which need no login.
//!
//! The path is looked up below the shared entry, and is never parsed as a reference. Responses never reveal a CID, a
//! machine, or anything above the shared entry. The [`pages`] contain no scripts, and are sandboxed into their own
//! origin.

mod pages;

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderName, HeaderValue, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
    routing::get,
};
use futures::{FutureExt as _, future::ready};
use p2p_node_api::{
    http::{
        content::{attachment, inline},
        files::{HttpResult, content_response, decode_path, failure, header_text},
    },
    routes::ApiState,
};
use p2p_node_daemon::node::LocalNode;
use p2p_node_vfs::ViewedEntry;
use p2p_protocol::catalogue::ContentKind;
use serde::Deserialize;
use tokio::time::timeout;

use self::pages::SharePage;
use crate::{
    FIRST_BYTE_TIMEOUT,
    answer::query,
    browse::OpenFolders,
    guard::run_until,
    thumbnails::{self, AskedSize},
    zip,
};

/// Content security policy of the share pages. It uses `*` because some browsers match nothing with `'self'` in a
/// sandbox; the pages only link to their own host. The sandbox allows scripts because WebKit implements its player's
/// controls as a script, but `default-src` still forbids scripts in the page.
const PAGE_POLICY: &str = "sandbox allow-downloads allow-scripts; default-src 'none'; img-src * data:; media-src *; \
    style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Error statuses whose responses are passed on unchanged, because they reveal no names.
const SHOWN_FAILURES: [StatusCode; 2] = [StatusCode::RANGE_NOT_SATISFIABLE, StatusCode::PAYLOAD_TOO_LARGE];

#[derive(Default, Deserialize)]
#[serde(default)]
struct ShareQuery {
    /// Asks for the file as an attachment, or the folder as ZIP.
    download: Option<String>,
    /// Requests the file's own bytes, for display in the browser.
    raw: Option<String>,
    thumbnail: Option<AskedSize>,
    /// The offset of the first row in a folder's listing.
    from: usize,
}

fn is_set(flag: Option<&str>) -> bool {
    flag.is_some_and(|value| !matches!(value, "0" | "false"))
}

#[derive(Clone)]
struct ShareServer {
    api: ApiState<LocalNode>,
    folders: OpenFolders,
}

pub(crate) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new().route("/s/{*path}", get(visit)).with_state(ShareServer { api, folders: OpenFolders::default() })
}

async fn visit(State(server): State<ShareServer>, request: Request) -> Response {
    let (request, _) = request.into_parts();
    let mut response = match timeout(FIRST_BYTE_TIMEOUT, server.open(&request)).await {
        Ok(Ok(response)) if response.status().as_u16() < 400 || SHOWN_FAILURES.contains(&response.status()) => response,
        // Discard the error message, which is written for the owner and may name things that were not shared.
        Ok(Err(why)) => pages::failure(why.status),
        Ok(Ok(_)) | Err(_) => pages::failure(StatusCode::SERVICE_UNAVAILABLE),
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, PAGE_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // A proxy must not keep serving a link that has expired or been revoked.
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("x-robots-tag"), "noindex, nofollow"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

impl ShareServer {
    async fn open(&self, request: &Parts) -> HttpResult {
        let ended = || failure(StatusCode::NOT_FOUND, "");
        let mut parts = request.uri.path().split('/').filter(|part| !part.is_empty()).skip(1);
        // Strip trailing punctuation, which mail programs include in a link at the end of a sentence.
        let secret = parts.next().unwrap_or_default().trim_end_matches(['.', ',', ')', '!']).to_owned();
        let inside = decode_path(parts).map_err(|_| ended())?;
        let node = self.api.node.clone();
        let (top, until) = node.shared(&secret).await?.ok_or_else(ended)?;
        let found = top.below(&inside).await?;
        let page =
            SharePage { node: &self.api.node, folders: &self.folders, secret: secret.clone(), until, top, inside };
        run_until(async move { node.share_ended(&secret).await }, self.respond(request, page, found))
            .await
            .ok_or_else(ended)?
    }

    async fn respond(&self, request: &Parts, page: SharePage<'_>, found: ViewedEntry) -> HttpResult {
        let asked: ShareQuery = query(axum::extract::Query::try_from_uri(&request.uri))?;
        if let Some(size) = asked.thumbnail {
            return match thumbnails::respond(&self.api.node, &found.entry, found.view.tree().content_key(), size).await
            {
                Err(why) if why.status == StatusCode::UNSUPPORTED_MEDIA_TYPE => Ok(pages::file_icon(&found.entry.name)),
                thumbnail => thumbnail,
            };
        }
        let downloads = is_set(asked.download.as_deref());
        match found.entry.kind {
            ContentKind::Directory if downloads => {
                let entries = vec![found.clone()];
                if !zip::is_within_limits(self.api.node.fs(), &entries).await? {
                    return Ok(pages::too_large(&zip::beyond_limits().message));
                }
                Ok(zip::respond(&self.api, &found.entry.name, entries).await)
            }
            ContentKind::Directory => page.folder(&found, asked.from).await,
            ContentKind::File if downloads || is_set(asked.raw.as_deref()) => {
                self.file(request, &page.secret, &found, downloads).await
            }
            ContentKind::File => page.file(&found).await,
            ContentKind::Symlink | ContentKind::Sealed => Err(failure(StatusCode::NOT_FOUND, "")),
        }
    }

    async fn file(&self, request: &Parts, secret: &str, found: &ViewedEntry, downloads: bool) -> HttpResult {
        let file = &found.entry;
        let whole = self.api.node.fs().whole_entry(found).await?;
        // The entity tag must not reveal the CID, with which a gateway would still serve the file after the link has
        // expired.
        let tag = format!("\"{:.32}\"", blake3::hash(format!("{secret}{}", whole.tag()).as_bytes()).to_hex().as_str());
        let is_same = header_text(&request.headers, "if-range").is_none_or(|known| known == tag);
        let range = header_text(&request.headers, "range").filter(|_| is_same);
        let size = whole.size();
        let open = |offset, length| ready(whole.read(offset, Some(length))).boxed();
        let response = content_response(&self.api, &file.name, size, &request.method, range, open).await?;
        let disposition = if downloads { attachment(&file.name) } else { inline(&file.name) };
        Ok((disposition.map(|value| [(header::CONTENT_DISPOSITION, value)]), [(header::ETAG, tag)], response)
            .into_response())
    }
}
