//! `/ipfs/CID/path`, as the IPFS path gateway and trustless gateway specifications have it (specs.ipfs.tech/http-gateways):
//! files, directories and links for people, and blocks and CARs for programs that verify them.
//!
//! For [`Audience::Anybody`] it is all that there is at its address, and pages of others may read from it. On the origin of
//! the dashboard, whose pages may remove things, nothing of what others made runs or is laid out; there `/content/REF` gives
//! the same of whatever the command line takes.

mod asked;
mod listing;
mod probe;

use std::time::Duration;

use axum::{
    Router,
    extract::{Query, Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, uri::Uri},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::get,
};
use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream};
use p2p_protocol::{Cid, dag::Node as Dag};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use self::asked::{Format, Parameters, is_unsupported};
use super::{
    api::{failure, reply},
    archive,
    content::{SANDBOX, attached, inline, shown_as},
    range::{Asked, asked},
};
use crate::{
    error::{Error, Kind, Result},
    front::{
        api::{answer::Piece, routes::Api},
        verbs::Items,
    },
    node::Node,
    service::inspect::{ReadError, Resolved},
};

/// How a directory is listed may change.
const LISTED: &str = "public, max-age=604800, stale-while-revalidate=2678400";
/// What stands for a directory that has it.
const INDEX: &str = "index.html";
/// Seconds after which a client should repeat a request that ended in 504: a machine that restarts is back by then.
const RETRY_SECONDS: u32 = 60;

const BY_CID: &str = "/ipfs/{*path}";
const PATH: HeaderName = HeaderName::from_static("x-ipfs-path");
const ROOTS: HeaderName = HeaderName::from_static("x-ipfs-roots");

/// Who asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Audience {
    /// Whoever reaches the gateway.
    Anybody,
    /// Who has the dashboard's token.
    Owner,
}

/// A gateway over a node.
#[derive(Clone)]
pub(super) struct Gateway {
    pub(super) api: Api<Node>,
    pub(super) audience: Audience,
    /// How long peers may take to give the beginning.
    pub(super) patience: Duration,
}

/// What was asked for, understood.
struct Wanted {
    uri: Uri,
    headers: HeaderMap,
    parameters: Parameters,
    reference: String,
    /// What it begins with, unless that is a name: it may mean something else tomorrow.
    root: Option<Cid>,
}

impl Gateway {
    pub(super) fn routes(self) -> Router {
        match self.audience {
            Audience::Anybody => {
                let asking = get(answer).options(|| ready(StatusCode::NO_CONTENT));
                Router::new().route(BY_CID, asking).with_state(self).layer(middleware::from_fn(readable))
            }
            Audience::Owner => {
                Router::new().route(BY_CID, get(answer)).route("/content/{*path}", get(answer)).with_state(self)
            }
        }
    }
}

/// Lets pages of others read what is given (fetch.spec.whatwg.org, section 3.3).
async fn readable(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, OPTIONS"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "Content-Type, Range, User-Agent, X-Requested-With"),
        (
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            "Content-Length, Content-Range, Retry-After, X-Chunked-Output, X-Ipfs-Path, X-Ipfs-Roots, X-Stream-Output",
        ),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn answer(
    State(gateway): State<Gateway>,
    uri: Uri,
    parameters: Result<Query<Parameters>, axum::extract::rejection::QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let given = async {
        let Query(parameters) = parameters.map_err(|why| Error::usage(why.body_text()))?;
        let (by_cid, path) = match uri.path().strip_prefix("/ipfs/") {
            Some(path) => (true, path),
            None => (false, uri.path().strip_prefix("/content/").unwrap_or_default()),
        };
        // A service worker controls the directory of its script, which here would be the content of all CIDs.
        if !path.contains('/') && headers.contains_key("service-worker") {
            return Err(Error::usage("A service worker cannot be registered for all content")
                .hint("put its script into a directory"));
        }
        let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
        if is_unsupported(&parameters, accept) {
            let why = Error::usage("This gateway does not convert to that format").hint("ask for raw, car or tar");
            return Ok((StatusCode::NOT_ACCEPTABLE, failure(&why)).into_response());
        }
        let format = Format::of(&parameters, accept)?;
        if by_cid && path.trim_end_matches('/') == probe::CID {
            return probe::answer(format);
        }
        let reference = percent_decode_str(path).decode_utf8().map_err(|_| Error::usage("The path is no text"))?;
        let reference = reference.into_owned();
        let named = reference.split(['/', '#']).next().unwrap_or_default();
        let root = match named.parse::<Cid>() {
            Err(why) if by_cid => {
                return Err(Error::usage(format!("\"{}\" names no CID: {why}", named.escape_debug())));
            }
            root => root.ok(),
        };
        gateway.give(Wanted { root, reference, uri, headers, parameters }, format).await
    };
    given.await.unwrap_or_else(|error| failure(&error))
}

impl Wanted {
    fn header(&self, name: HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Whether the asker has what this tag stands for.
    fn knows(&self, tag: &str) -> bool {
        let bare = |tag: &str| tag.trim().trim_start_matches("W/").to_owned();
        let known = self.header(header::IF_NONE_MATCH).unwrap_or_default();
        known.split(',').any(|one| one.trim() == "*" || bare(one) == bare(tag))
    }

    /// The part that is asked for of something that has so many bytes and this tag.
    fn part(&self, tag: &str, size: u64) -> Asked {
        // A part is of use only where the rest is the same.
        let same = self.header(header::IF_RANGE).is_none_or(|condition| condition == tag);
        // Of several the first is given.
        let first = self.header(header::RANGE).filter(|_| same).and_then(|range| range.split(',').next());
        asked(first, size)
    }
}

impl Gateway {
    async fn give(&self, wanted: Wanted, format: Format) -> Result<Response> {
        let rooms = self.api.node.rooms();
        let cached = wanted.header(header::CACHE_CONTROL).is_some_and(|how| how.contains("only-if-cached"));
        if cached
            && let Some(root) = &wanted.root
            && rooms.store.entry(&root.hash).map_err(Error::from)?.is_none()
        {
            return Ok((StatusCode::PRECONDITION_FAILED, "it is not on this node\n").into_response());
        }
        let late = Error::not_found(format!("Nobody has given {} in time", wanted.reference));
        match timeout(self.patience, self.begun(wanted, format)).await {
            Ok(response) => response,
            Err(_) => Ok(nobody_has_it(&late)),
        }
    }

    /// The answer, once there is something to begin it with.
    async fn begun(&self, wanted: Wanted, format: Format) -> Result<Response> {
        let found = match self.api.node.rooms().inspect.resolve(&wanted.reference).await {
            Err(why @ ReadError::Missing { .. }) => return Ok(nobody_has_it(&why.into())),
            found => found?,
        };
        let roots = found.roots.iter().map(Cid::to_string).collect::<Vec<_>>().join(",");
        let (path, lasts) = (wanted.uri.path().to_owned(), wanted.root.is_some());
        let mut response = match self.formatted(wanted, found, format).await {
            // The path is there, so it is a block that is not.
            Err(why) if why.kind == Kind::NotFound => return Ok(nobody_has_it(&why)),
            response => response?,
        };
        if response.status() == StatusCode::NOT_FOUND {
            response = timed_out(response);
        }
        let headers = response.headers_mut();
        // A caching proxy must not answer a request for a file with its block.
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
        for (name, value) in [(PATH, path), (ROOTS, roots)] {
            headers.extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
        }
        let open = self.audience == Audience::Anybody;
        if !open {
            headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
        }
        let lasting = match (lasts, open) {
            (true, true) => "public, max-age=29030400, immutable",
            (true, false) => "private, max-age=29030400, immutable",
            (false, _) => "no-cache",
        };
        if response.status().is_success() || response.status() == StatusCode::NOT_MODIFIED {
            response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static(lasting));
        }
        Ok(response)
    }

    async fn formatted(&self, wanted: Wanted, found: Resolved, format: Format) -> Result<Response> {
        let cid = *found.chunk.cid();
        let tag = format.tag(&cid);
        if format != Format::Content && wanted.knows(&tag) {
            return Ok(known(&tag));
        }
        let named = wanted.parameters.filename.clone();
        // By a CID alone it is called so, unless its owner asks, who knows it by its label.
        let unnamed = self.audience == Audience::Anybody && found.roots.len() == 1;
        let name = if unnamed { cid.to_string() } else { found.label.clone() };
        let mut response = match format {
            Format::Content => return self.content(wanted, found).await,
            Format::Raw => {
                let bytes = found.chunk.bytes().clone();
                let part = wanted.part(&tag, bytes.len() as u64);
                let give = |offset: u64, length: u64| {
                    // Both are within a chunk.
                    let part = bytes.slice(offset as usize..(offset + length) as usize);
                    Ok(stream::iter([Ok(Piece(part))]).boxed())
                };
                self.parted(part, bytes.len() as u64, give).await?
            }
            Format::Car(archived) => {
                let pieces = self.api.node.rooms().export.archive(found, &wanted.reference, archived)?;
                let mut response = reply(&self.api, pieces.map_ok(Piece).err_into().boxed(), false).await;
                response.headers_mut().insert(header::ACCEPT_RANGES, HeaderValue::from_static("none"));
                response
            }
            Format::Tar => {
                let name = name.clone();
                reply(&self.api, archive::tar(&self.api, found, wanted.reference, name), false).await
            }
        };
        if response.status().is_success() {
            let name = named.unwrap_or_else(|| format!("{name}.{}", format.extension()));
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(format.content_type()));
            headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            headers.extend(attached(&name).map(|value| (header::CONTENT_DISPOSITION, value)));
            headers.extend(HeaderValue::try_from(tag).ok().map(|value| (header::ETAG, value)));
        }
        Ok(response)
    }

    /// What people read: a file, where a link leads, a directory's page or what it has.
    async fn content(&self, wanted: Wanted, mut found: Resolved) -> Result<Response> {
        let rooms = self.api.node.rooms();
        let mut tag = format!("\"{}\"", found.chunk.cid());
        let mut name = found.label.clone();
        if found.node().is_directory() {
            let path = wanted.uri.path();
            if !path.ends_with('/') {
                // So that what its page names is looked for inside.
                let query = wanted.uri.query().map_or_else(String::new, |query| format!("?{query}"));
                let inside = format!("{path}/{query}");
                return Ok((StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, inside)]).into_response());
            }
            let page = format!("{}/{INDEX}", wanted.reference.trim_end_matches('/'));
            match rooms.inspect.resolve(&page).await {
                Ok(index) if index.node().file_size().is_some() => (found, name) = (index, INDEX.to_owned()),
                Err(ReadError::NoEntry { .. }) | Ok(_) => {
                    tag = listing::tag(found.chunk.cid());
                    if wanted.knows(&tag) {
                        return Ok(known(&tag));
                    }
                    let entries = rooms.inspect.entries(&found, &wanted.reference).await?;
                    let mut response = listing::page(wanted.uri.path(), &wanted.reference, entries);
                    let headers = response.headers_mut();
                    headers.extend(HeaderValue::try_from(tag).ok().map(|value| (header::ETAG, value)));
                    // What wants a token is kept for nobody else.
                    let kept = if self.audience == Audience::Anybody { LISTED } else { "private, no-cache" };
                    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(kept));
                    return Ok(response);
                }
                Err(why) => return Err(why.into()),
            }
        }
        if wanted.knows(&tag) {
            return Ok(known(&tag));
        }
        let mut response = if let Dag::Symlink { target, .. } = found.node() {
            target.clone().into_response()
        } else {
            let size = found.node().file_size().unwrap_or(0);
            let part = wanted.part(&tag, size);
            let reference = &wanted.reference;
            let give = |offset, length| {
                let bytes = rooms.export.read(found, reference, offset, Some(length))?;
                Ok(bytes.map_ok(Piece).err_into().boxed())
            };
            self.parted(part, size, give).await?
        };
        if !response.status().is_success() {
            return Ok(response);
        }
        let named = wanted.parameters.filename.is_some();
        let name = wanted.parameters.filename.unwrap_or(name);
        let headers = response.headers_mut();
        headers.extend(HeaderValue::try_from(tag).ok().map(|value| (header::ETAG, value)));
        if self.audience == Audience::Owner {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(shown_as(&name)));
        } else {
            headers.remove(header::CONTENT_TYPE);
            // Without one a browser looks at the content: what has no name says nothing of what it is.
            let guess = mime_guess::from_path(&name).first_raw();
            let text = guess.filter(|kind| kind.starts_with("text/")).map(|kind| format!("{kind}; charset=utf-8"));
            let kind = text.or(guess.map(str::to_owned)).and_then(|kind| HeaderValue::try_from(kind).ok());
            headers.extend(kind.map(|kind| (header::CONTENT_TYPE, kind)));
        }
        if wanted.parameters.download {
            headers.extend(attached(&name).map(|value| (header::CONTENT_DISPOSITION, value)));
        } else if named {
            headers.extend(inline(&name).map(|value| (header::CONTENT_DISPOSITION, value)));
        }
        Ok(response)
    }

    /// All of something that has `size` bytes, or a part of it.
    async fn parted(
        &self,
        part: Asked,
        size: u64,
        give: impl FnOnce(u64, u64) -> Result<Items<Piece>>,
    ) -> Result<Response> {
        let (offset, length) = match part {
            Asked::Whole => (0, size),
            Asked::Part(offset, length) => (offset, length),
            Asked::Beyond => {
                let range = [(header::CONTENT_RANGE, format!("bytes */{size}"))];
                return Ok((StatusCode::RANGE_NOT_SATISFIABLE, range).into_response());
            }
        };
        let mut response = reply(&self.api, give(offset, length)?, false).await;
        if response.status() != StatusCode::OK {
            return Ok(response);
        }
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_LENGTH, length.into());
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        if let Asked::Part(..) = part {
            let range = HeaderValue::try_from(format!("bytes {offset}-{}/{size}", offset + length - 1));
            headers.extend(range.ok().map(|range| (header::CONTENT_RANGE, range)));
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }
}

fn known(tag: &str) -> Response {
    (StatusCode::NOT_MODIFIED, [(header::ETAG, tag.to_owned())]).into_response()
}

pub(super) fn nobody_has_it(why: &Error) -> Response {
    timed_out(failure(why))
}

/// Turns a failure into a 504 that says when to try again.
fn timed_out(failure: Response) -> Response {
    (StatusCode::GATEWAY_TIMEOUT, [(header::RETRY_AFTER, HeaderValue::from(RETRY_SECONDS))], failure).into_response()
}
