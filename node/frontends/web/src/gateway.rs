//! IPFS HTTP gateway at `/ipfs/CID/path`, following the path gateway and trustless gateway specifications
//! (specs.ipfs.tech/http-gateways). It serves files, directories and symlinks to browsers, and blocks and CARs to
//! verifying clients.
//!
//! For [`Audience::Public`] the gateway has its own listener and allows cross-origin reads. On the dashboard's origin,
//! whose pages can remove content, stored scripts and markup are never run or rendered, and `/content/REF` also accepts
//! any reference that the command line does.

mod directory_page;
pub mod negotiation;
mod probe;

use std::time::Duration;

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, uri::Uri},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::get,
};
use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use p2p_node_api::{
    commands::ResponseStream,
    encoding::ContentPiece,
    http::{
        commands::{error_response, stream_response},
        content::{SANDBOX, attachment, content_policy, inline, safe_content_type},
        range::{HttpRange, parse_range},
    },
    routes::ApiState,
};
use p2p_node_content::inspect::{ReadError, ResolvedNode};
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    node::LocalNode,
};
use p2p_node_vfs::ChunkSource as _;
use p2p_protocol::{Cid, dag::DagNode};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use self::negotiation::{GatewayFormat, GatewayQuery, is_unsupported};
use super::tar_download;
use crate::answer::{self, JsonAnswer, SentQuery};

/// Cache policy of directory listings. They are not immutable, because their layout may change.
const LISTING_CACHE_CONTROL: &str = "public, max-age=604800, stale-while-revalidate=2678400";
/// File that is served instead of a listing if the directory contains it.
const INDEX: &str = "index.html";
/// Seconds after which a client should retry a request that failed with 504. This is long enough for a machine to
/// restart.
const RETRY_SECONDS: u32 = 60;

const BY_CID: &str = "/ipfs/{*path}";
const PATH: HeaderName = HeaderName::from_static("x-ipfs-path");
const ROOTS: HeaderName = HeaderName::from_static("x-ipfs-roots");

/// The clients that a gateway serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Audience {
    /// Any client that can reach the gateway.
    Public,
    /// Clients with the dashboard's token.
    Owner,
}

/// An IPFS gateway backed by a node.
#[derive(Clone)]
pub(super) struct Gateway {
    pub(super) api: ApiState<LocalNode>,
    pub(super) audience: Audience,
    /// How long to wait for the first bytes from peers.
    pub(super) first_byte_timeout: Duration,
}

/// A parsed gateway request.
struct GatewayRequest {
    uri: Uri,
    headers: HeaderMap,
    parameters: GatewayQuery,
    reference: String,
    /// The reference's root CID. `None` for a name, whose content may change.
    root: Option<Cid>,
}

impl Gateway {
    pub(super) fn routes(self) -> Router {
        match self.audience {
            Audience::Public => {
                let methods = get(handle_request).options(|| ready(StatusCode::NO_CONTENT));
                Router::new().route(BY_CID, methods).with_state(self).layer(middleware::from_fn(add_cors_headers))
            }
            Audience::Owner => Router::new()
                .route(BY_CID, get(handle_request))
                .route("/content/{*path}", get(handle_request))
                .with_state(self),
        }
    }
}

/// Allows cross-origin reads (fetch.spec.whatwg.org, section 3.3).
async fn add_cors_headers(request: Request, next: Next) -> Response {
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, OPTIONS"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "Content-Type, Range, User-Agent, X-Requested-With"),
        (
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            "Content-Length, Content-Range, Retry-After, X-Chunked-Output, X-Ipfs-Path, X-Ipfs-Roots, X-Stream-Output",
        ),
    ];
    (headers, next.run(request).await).into_response()
}

async fn handle_request(
    State(gateway): State<Gateway>,
    uri: Uri,
    sent: SentQuery<GatewayQuery>,
    headers: HeaderMap,
) -> JsonAnswer {
    let parameters = answer::query(sent)?;
    let (by_cid, path) = match uri.path().strip_prefix("/ipfs/") {
        Some(path) => (true, path),
        None => (false, uri.path().strip_prefix("/content/").unwrap_or_default()),
    };
    // A service worker controls the directory that contains its script. For a script at `/ipfs/CID`, that would be
    // all content.
    if !path.contains('/') && headers.contains_key("service-worker") {
        let why = Error::usage("A service worker cannot be registered for all content");
        return Err(why.hint("put its script into a directory").into());
    }
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if is_unsupported(&parameters, accept) {
        let why = Error::usage("This gateway does not convert to that format").hint("ask for raw, car or tar");
        return Ok((StatusCode::NOT_ACCEPTABLE, error_response(&why)).into_response());
    }
    let format = GatewayFormat::negotiate(&parameters, accept)?;
    if by_cid && path.trim_end_matches('/') == probe::CID {
        return Ok(probe::respond(format)?);
    }
    let reference = percent_decode_str(path).decode_utf8().map_err(|_| Error::usage("The path is not valid UTF-8"))?;
    let reference = reference.into_owned();
    let named = reference.split(['/', '#']).next().unwrap_or_default();
    let root = match named.parse::<Cid>() {
        Err(why) if by_cid => {
            return Err(Error::usage(format!("\"{}\" is not a CID: {why}", named.escape_debug())).into());
        }
        root => root.ok(),
    };
    Ok(gateway.respond(GatewayRequest { root, reference, uri, headers, parameters }, format).await?)
}

impl GatewayRequest {
    fn header(&self, name: HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Whether `If-None-Match` matches `tag`.
    fn has_cached(&self, tag: &str) -> bool {
        let bare = |tag: &str| tag.trim().trim_start_matches("W/").to_owned();
        let known = self.header(header::IF_NONE_MATCH).unwrap_or_default();
        known.split(',').any(|one| one.trim() == "*" || bare(one) == bare(tag))
    }

    /// Returns the requested range of a resource with this entity tag and size.
    fn byte_range(&self, tag: &str, size: u64) -> HttpRange {
        // A range applies only if `If-Range` is absent or matches.
        let same = self.header(header::IF_RANGE).is_none_or(|condition| condition == tag);
        // Only the first of several ranges is served.
        let first = self.header(header::RANGE).filter(|_| same).and_then(|range| range.split(',').next());
        parse_range(first, size)
    }
}

impl Gateway {
    async fn respond(&self, request: GatewayRequest, format: GatewayFormat) -> Result<Response> {
        let fs = self.api.node.fs();
        let cached = request.header(header::CACHE_CONTROL).is_some_and(|how| how.contains("only-if-cached"));
        if cached
            && let Some(root) = &request.root
            && !fs.has_chunk(root).map_err(Error::from)?
        {
            return Ok((StatusCode::PRECONDITION_FAILED, "the content is not on this node\n").into_response());
        }
        let late = Error::not_found(format!("No machine provided {} in time", request.reference));
        match timeout(self.first_byte_timeout, self.resolve_and_respond(request, format)).await {
            Ok(response) => response,
            Err(_) => Ok(content_unavailable(&late)),
        }
    }

    /// Resolves the reference and returns the response once its first bytes are available.
    async fn resolve_and_respond(&self, request: GatewayRequest, format: GatewayFormat) -> Result<Response> {
        let found = match self.api.node.fs().resolve(&request.reference, false).await {
            Err(why @ ReadError::Missing { .. }) => return Ok(content_unavailable(&why.into())),
            found => found?,
        };
        let (public, decrypts) = (self.audience == Audience::Public, found.source.decrypts());
        if public && decrypts {
            return Err(Error::refused("The gateway does not decrypt").hint("use the dashboard or `p2p-node get`"));
        }
        let roots = found.roots.iter().map(Cid::to_string).collect::<Vec<_>>().join(",");
        let (path, immutable) = (request.uri.path().to_owned(), request.root.is_some());
        let mut response = match self.respond_in_format(request, found, format).await {
            // The path resolved, so the error means that a block is unavailable.
            Err(why) if why.kind == Kind::NotFound => return Ok(content_unavailable(&why)),
            response => response?,
        };
        if response.status() == StatusCode::NOT_FOUND {
            response = timed_out(response);
        }
        let headers = response.headers_mut();
        // The format depends on `Accept`, so a caching proxy must not answer a request for a file with the cached raw
        // block.
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
        for (name, value) in [(PATH, path), (ROOTS, roots)] {
            headers.extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
        }
        if !public {
            headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(SANDBOX));
        }
        let cache_control = match (immutable, public) {
            // Keep decrypted content out of the browser's disk cache.
            _ if decrypts => "no-store",
            (true, true) => "public, max-age=29030400, immutable",
            (true, false) => "private, max-age=29030400, immutable",
            // A browser that has cached a range of a file asks for no more than that when the file has grown.
            (false, _) if response.status() == StatusCode::PARTIAL_CONTENT => "no-store",
            (false, _) => "no-cache",
        };
        if response.status().is_success() || response.status() == StatusCode::NOT_MODIFIED {
            response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static(cache_control));
        }
        Ok(response)
    }

    async fn respond_in_format(
        &self,
        request: GatewayRequest,
        found: ResolvedNode,
        format: GatewayFormat,
    ) -> Result<Response> {
        let cid = *found.chunk.cid();
        let tag = format.etag(&cid);
        if format != GatewayFormat::Content && request.has_cached(&tag) {
            return Ok(not_modified(&tag));
        }
        let named = request.parameters.filename.clone();
        // The public gateway names a bare root by its CID; the owner sees its label.
        let unnamed = self.audience == Audience::Public && found.roots.len() == 1;
        let name = if unnamed { cid.to_string() } else { found.label.clone() };
        let mut response = match format {
            GatewayFormat::Content => return self.respond_with_content(request, found).await,
            GatewayFormat::Raw => {
                let bytes = found.chunk.bytes().clone();
                let part = request.byte_range(&tag, bytes.len() as u64);
                let read_range = |offset: u64, length: u64| {
                    // The casts are safe, because the range lies within one chunk.
                    let part = bytes.slice(offset as usize..(offset + length) as usize);
                    Ok(stream::iter([Ok(ContentPiece(part))]).boxed())
                };
                self.respond_with_range(part, bytes.len() as u64, read_range).await?
            }
            GatewayFormat::Car(archived) => {
                let pieces = self.api.node.fs().export_car(found, &request.reference, archived)?;
                let mut response =
                    stream_response(&self.api, pieces.map_ok(ContentPiece).err_into().boxed(), false).await;
                response.headers_mut().insert(header::ACCEPT_RANGES, HeaderValue::from_static("none"));
                response
            }
            GatewayFormat::Tar => {
                let name = name.clone();
                stream_response(&self.api, tar_download::tar(&self.api, found, request.reference, name), false).await
            }
        };
        if response.status().is_success() {
            let name = named.unwrap_or_else(|| format!("{name}.{}", format.extension()));
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(format.content_type()));
            headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            headers.extend(attachment(&name).map(|value| (header::CONTENT_DISPOSITION, value)));
            headers.extend(HeaderValue::try_from(tag).ok().map(|value| (header::ETAG, value)));
        }
        Ok(response)
    }

    /// Serves a file, a symlink's target, or a directory's index page or listing.
    async fn respond_with_content(&self, request: GatewayRequest, mut found: ResolvedNode) -> Result<Response> {
        let fs = self.api.node.fs();
        let mut tag = format!("\"{}\"", found.chunk.cid());
        let mut name = found.label.clone();
        // A path under `/ipfs` is an address of the stored bytes, whereas `/content` is the dashboard's download.
        let is_download = request.uri.path().starts_with("/content/") && !found.node().is_directory();
        if found.node().is_directory() {
            let path = request.uri.path();
            if !path.ends_with('/') {
                // The trailing slash makes relative links resolve inside the directory.
                let query = request.uri.query().map_or_else(String::new, |query| format!("?{query}"));
                let inside = format!("{path}/{query}");
                return Ok((StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, inside)]).into_response());
            }
            let page = format!("{}/{INDEX}", request.reference.trim_end_matches('/'));
            match fs.resolve(&page, false).await {
                Ok(index) if index.node().file_size().is_some() => (found, name) = (index, INDEX.to_owned()),
                Err(ReadError::NoEntry { .. }) | Ok(_) => {
                    tag = directory_page::etag(found.chunk.cid());
                    if request.has_cached(&tag) {
                        return Ok(not_modified(&tag));
                    }
                    let entries = fs.entries(&found, &request.reference).await?;
                    let mut response = directory_page::page(request.uri.path(), &request.reference, entries);
                    let headers = response.headers_mut();
                    headers.extend(HeaderValue::try_from(tag).ok().map(|value| (header::ETAG, value)));
                    // Shared caches must not store responses that need the token.
                    let cache_control =
                        if self.audience == Audience::Public { LISTING_CACHE_CONTROL } else { "private, no-cache" };
                    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(cache_control));
                    return Ok(response);
                }
                Err(why) => return Err(why.into()),
            }
        }
        let target = if let DagNode::Symlink { target, .. } = found.node() { Some(target.clone()) } else { None };
        let file = if is_download {
            fs.whole_file(found, &request.reference).await?
        } else {
            fs.plain_file(found, &request.reference)
        };
        if is_download {
            tag = format!("\"{}\"", file.tag());
        }
        if request.has_cached(&tag) {
            return Ok(not_modified(&tag));
        }
        let mut response = if let Some(target) = target {
            target.into_response()
        } else {
            let size = file.size();
            let read_range =
                |offset, length| Ok(file.read(offset, Some(length))?.map_ok(ContentPiece).err_into().boxed());
            self.respond_with_range(request.byte_range(&tag, size), size, read_range).await?
        };
        if !response.status().is_success() {
            return Ok(response);
        }
        let named = request.parameters.filename.is_some();
        let name = request.parameters.filename.unwrap_or(name);
        let headers = response.headers_mut();
        headers.extend(HeaderValue::try_from(tag).ok().map(|value| (header::ETAG, value)));
        if self.audience == Audience::Owner {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(safe_content_type(&name)));
            headers.insert(header::CONTENT_SECURITY_POLICY, content_policy(&name));
        } else {
            headers.remove(header::CONTENT_TYPE);
            // Without a content type the browser sniffs the content, which suits unnamed files.
            let guess = mime_guess::from_path(&name).first_raw();
            // These formats declare their own encoding, which a header would override.
            let is_plain =
                |kind: &&str| kind.starts_with("text/") && !matches!(*kind, "text/html" | "text/css" | "text/xml");
            let text = guess.filter(is_plain).map(|kind| format!("{kind}; charset=utf-8"));
            let kind = text.or(guess.map(str::to_owned)).and_then(|kind| HeaderValue::try_from(kind).ok());
            headers.extend(kind.map(|kind| (header::CONTENT_TYPE, kind)));
        }
        if request.parameters.download {
            headers.extend(attachment(&name).map(|value| (header::CONTENT_DISPOSITION, value)));
        } else if named {
            headers.extend(inline(&name).map(|value| (header::CONTENT_DISPOSITION, value)));
        }
        Ok(response)
    }

    /// Serves all or part of a resource of `size` bytes.
    async fn respond_with_range(
        &self,
        part: HttpRange,
        size: u64,
        read_range: impl FnOnce(u64, u64) -> Result<ResponseStream<ContentPiece>>,
    ) -> Result<Response> {
        let (offset, length) = match part {
            HttpRange::Whole => (0, size),
            HttpRange::Part(offset, length) => (offset, length),
            HttpRange::Unsatisfiable => {
                let range = [(header::CONTENT_RANGE, format!("bytes */{size}"))];
                return Ok((StatusCode::RANGE_NOT_SATISFIABLE, range).into_response());
            }
        };
        let mut response = stream_response(&self.api, read_range(offset, length)?, false).await;
        if response.status() != StatusCode::OK {
            return Ok(response);
        }
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_LENGTH, length.into());
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        if let HttpRange::Part(..) = part {
            let range = HeaderValue::try_from(format!("bytes {offset}-{}/{size}", offset + length - 1));
            headers.extend(range.ok().map(|range| (header::CONTENT_RANGE, range)));
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }
}

fn not_modified(tag: &str) -> Response {
    (StatusCode::NOT_MODIFIED, [(header::ETAG, tag.to_owned())]).into_response()
}

pub(super) fn content_unavailable(why: &Error) -> Response {
    timed_out(error_response(why))
}

/// Turns a failure into a 504 that says when to try again.
fn timed_out(failure: Response) -> Response {
    (StatusCode::GATEWAY_TIMEOUT, [(header::RETRY_AFTER, HeaderValue::from(RETRY_SECONDS))], failure).into_response()
}
