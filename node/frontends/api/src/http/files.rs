//! HTTP helpers shared by the restic and WebDAV frontends: status codes for errors, verified request bodies, and file
//! responses.

use std::{io, sync::Arc};

use aws_lc_rs::digest;
use axum::{
    body::{Body, BodyDataStream, Bytes},
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream, stream::BoxStream};
use hyper::ext::ReasonPhrase;
use p2p_node_content::{
    export::ExportError,
    ingest::AddError,
    inspect::{ReadError, check_lengths},
};
use p2p_node_daemon::{
    error::{Error, Kind},
    node::LocalNode,
};
use p2p_node_util::boxed;
use p2p_node_vfs::{FsEntry, FsError};
use percent_encoding::percent_decode_str;
use tokio::{io::AsyncRead, sync::Mutex};
use tokio_util::io::StreamReader;

use super::{
    commands::stream_response,
    content::{content_policy, safe_content_type},
    range::{HttpRange, parse_range},
};
use crate::{encoding::ContentPiece, routes::ApiState};

/// Maximum number of characters of an error message that are copied into the HTTP status line.
const MAX_REASON_CHARS: usize = 400;

/// Request extension that marks a request as authenticated with the owner's token, not just with one frontend's
/// password.
#[derive(Clone, Copy, Debug)]
pub struct OwnerRights;

/// The URI of a request as it was received, before a reverse proxy's path prefix was stripped.
#[derive(Clone, Debug)]
pub struct ReceivedUri(pub Uri);

/// A failed request: its HTTP status and the reason.
#[derive(Debug)]
pub struct HttpFailure {
    /// The status of the response.
    pub status: StatusCode,
    /// A human-readable description of the cause.
    pub message: String,
    /// Whether the same request may succeed later, for example after space is freed or another machine stops writing.
    pub is_temporary: bool,
}

impl HttpFailure {
    /// Marks the failure as temporary, whatever its status.
    #[must_use]
    pub fn temporary(self) -> Self {
        Self { is_temporary: true, ..self }
    }
}

/// The outcome of a request.
pub type HttpResult<T = Response> = Result<T, HttpFailure>;

/// Creates a failure, which is temporary if the status is a server error or 423.
pub fn failure(status: StatusCode, message: impl Into<String>) -> HttpFailure {
    let is_temporary = status.is_server_error() || status == StatusCode::LOCKED;
    HttpFailure { status, message: message.into(), is_temporary }
}

impl IntoResponse for HttpFailure {
    /// Also puts the message in the HTTP reason phrase, because restic, Finder and Explorer show nothing else.
    fn into_response(self) -> Response {
        let plain = self.message.chars().map(|c| if matches!(c, ' '..='~') { c } else { '?' }).take(MAX_REASON_CHARS);
        let reason = format!("{}: {}", self.status.canonical_reason().unwrap_or_default(), String::from_iter(plain));
        let mut response = (self.status, self.message + "\n").into_response();
        if let Ok(reason) = ReasonPhrase::try_from(reason) {
            response.extensions_mut().insert(reason);
        }
        response
    }
}

impl From<FsError> for HttpFailure {
    fn from(error: FsError) -> Self {
        let status = match &error {
            // Omit the hints, which are written for the command line and would mislead an HTTP client's user.
            FsError::NotFound(_) | FsError::Read(ReadError::UnknownName(_) | ReadError::InTrash(_)) => {
                return failure(StatusCode::NOT_FOUND, error.to_string());
            }
            FsError::NoFolder(_) | FsError::NotFolder(_) | FsError::Exists(_) | FsError::Irreplaceable(_) => {
                return failure(StatusCode::CONFLICT, error.to_string());
            }
            FsError::Add(AddError::Stream(why)) => {
                return failure(StatusCode::BAD_REQUEST, format!("nothing was stored: {why}"));
            }
            // The folder's owner can resolve this error and those in the next arm, after which a retry succeeds, so
            // they are marked as temporary.
            FsError::Read(ReadError::Ambiguous { .. }) => {
                return failure(StatusCode::CONFLICT, Error::from(error).to_string()).temporary();
            }
            FsError::OtherWriter { .. }
            | FsError::SyncedHere { .. }
            | FsError::SyncedOneWay { .. }
            | FsError::TwoWay(_)
            | FsError::NoKey(_)
            | FsError::OldKey(_)
            | FsError::Unsealed(_) => return Self::from(Error::from(error)).temporary(),
            FsError::OldVersion { .. } | FsError::IntoItself(_) => StatusCode::FORBIDDEN,
            // These errors must not become 404, because clients would conclude that the file was deleted.
            FsError::Read(ReadError::Missing { .. } | ReadError::Stopped(_))
            | FsError::Unavailable(_)
            | FsError::Unanswered(_)
            | FsError::Joining
            | FsError::Changed(_)
            | FsError::Busy => StatusCode::SERVICE_UNAVAILABLE,
            _ if error.is_out_of_space() => StatusCode::INSUFFICIENT_STORAGE,
            FsError::NoSecondCopy { .. } => StatusCode::SERVICE_UNAVAILABLE,
            _ => return Error::from(error).into(),
        };
        failure(status, Error::from(error).to_string())
    }
}

impl From<ExportError> for HttpFailure {
    fn from(error: ExportError) -> Self {
        match error {
            ExportError::Read(why) => FsError::Read(why).into(),
            error => Error::from(error).into(),
        }
    }
}

impl From<Error> for HttpFailure {
    fn from(error: Error) -> Self {
        let status = match error.kind {
            Kind::Usage => StatusCode::BAD_REQUEST,
            Kind::NotFound => StatusCode::NOT_FOUND,
            Kind::Refused => StatusCode::FORBIDDEN,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        failure(status, error.to_string())
    }
}

/// Returns a header's value, if it is text.
pub fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    std::str::from_utf8(headers.get(name)?.as_bytes()).ok().map(str::trim)
}

/// Decodes the components of a URL's path, skipping the first component.
pub fn path_below_top(path: &str) -> HttpResult<Vec<String>> {
    decode_path(path.split('/').filter(|part| !part.is_empty()).skip(1))
}

/// Percent-decodes URL components into a stored name followed by the path inside it, and checks their lengths.
pub fn decode_path<'a>(parts: impl Iterator<Item = &'a str>) -> HttpResult<Vec<String>> {
    let decode = |part| {
        let name = percent_decode_str(part).decode_utf8().ok();
        let name = name.filter(|name| p2p_protocol::dag::check_name(name.as_bytes()).is_ok());
        name.map(String::from)
            .ok_or_else(|| failure(StatusCode::BAD_REQUEST, format!("{part:.255} is not a valid file name")))
    };
    let path: Vec<_> = parts.map(decode).collect::<HttpResult<_>>()?;
    if let Some((name, inside)) = path.split_first() {
        check_lengths(name, inside).map_err(|why| failure(StatusCode::BAD_REQUEST, why.to_string()))?;
    }
    Ok(path)
}

/// The length and checksum that a client declares for a request body.
#[derive(Default)]
pub struct BodyClaims {
    /// The number of bytes.
    pub length: Option<u64>,
    /// A hash function, and the digest in hex.
    pub digest: Option<(&'static digest::Algorithm, String)>,
}

/// A request's body that is read through a shared reference.
#[derive(Clone)]
pub struct IncomingBody(Arc<Mutex<BodyDataStream>>);

impl IncomingBody {
    /// Wraps the body of a request.
    pub fn new(body: Body) -> Self {
        Self(Arc::new(body.into_data_stream().into()))
    }

    async fn next(&self) -> io::Result<Option<Bytes>> {
        self.0.lock().await.try_next().await.map_err(io::Error::other)
    }

    /// Reads a short body.
    pub async fn bytes(&self, max_bytes: usize) -> HttpResult<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(piece) = self.next().await.map_err(|why| failure(StatusCode::BAD_REQUEST, why.to_string()))? {
            if bytes.len() + piece.len() > max_bytes {
                return Err(failure(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    format!("the request is larger than {max_bytes} bytes"),
                ));
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// Returns a reader that fails at the end of the body if its length or checksum differs from what the client
    /// declared.
    pub fn reader(&self, BodyClaims { length, digest }: BodyClaims) -> Box<dyn AsyncRead + Send + Unpin> {
        let hasher = digest.map(|(algorithm, claimed)| (digest::Context::new(algorithm), claimed));
        let pieces = stream::try_unfold((self.clone(), hasher, 0), move |(body, mut hasher, read)| async move {
            if let Some(piece) = body.next().await? {
                hasher.iter_mut().for_each(|(hasher, _)| hasher.update(&piece));
                let read = read + piece.len() as u64;
                return Ok(Some((piece, (body, hasher, read))));
            }
            let hex = |hasher: digest::Context| {
                String::from_iter(hasher.finish().as_ref().iter().map(|byte| format!("{byte:02x}")))
            };
            if length.is_some_and(|length| length != read) {
                return Err(io::Error::other("the content does not have the announced length"));
            }
            if hasher.is_some_and(|(hasher, claimed)| !hex(hasher).eq_ignore_ascii_case(&claimed)) {
                return Err(io::Error::other("the content does not match its checksum"));
            }
            Ok(None)
        });
        Box::new(StreamReader::new(pieces.boxed().fuse()))
    }
}

/// Answers a `GET` or `HEAD` of a file, with its `range` if there is one.
#[boxed]
pub async fn file_response(
    api: &ApiState<LocalNode>,
    file: &FsEntry,
    method: &Method,
    range: Option<&str>,
) -> HttpResult {
    let open = |offset, length| api.node.fs().names().open(file, offset, length).boxed();
    content_response(api, &file.name, file.content.size, method, range, open).await
}

/// Like [`file_response`], for content of `size` bytes. `open` streams it, given an offset and a length.
pub async fn content_response<'a>(
    api: &ApiState<LocalNode>,
    name: &str,
    size: u64,
    method: &Method,
    range: Option<&str>,
    open: impl FnOnce(u64, u64) -> BoxFuture<'a, Result<BoxStream<'static, Result<Bytes, ExportError>>, ExportError>>,
) -> HttpResult {
    let (status, offset, length) = match parse_range(range, size) {
        HttpRange::Whole => (StatusCode::OK, 0, size),
        HttpRange::Part(offset, length) => (StatusCode::PARTIAL_CONTENT, offset, length),
        HttpRange::Unsatisfiable => {
            return Ok((StatusCode::RANGE_NOT_SATISFIABLE, [(header::CONTENT_RANGE, format!("bytes */{size}"))])
                .into_response());
        }
    };
    let mut response = Response::default();
    if method != Method::HEAD && length > 0 {
        let mut pieces = open(offset, length).await?;
        // Read the first piece before responding, so that its error can set the status. A later error aborts the
        // connection.
        let first = pieces.try_next().await?.unwrap_or_default();
        response = if first.len() as u64 == length {
            Response::new(first.into())
        } else {
            let pieces = stream::iter([Ok(first)]).chain(pieces).map_ok(ContentPiece).err_into();
            stream_response(api, pieces.boxed(), false).await
        };
    }
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, length.into());
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(safe_content_type(name)));
    headers.insert(header::CONTENT_SECURITY_POLICY, content_policy(name));
    if status == StatusCode::PARTIAL_CONTENT {
        let range = HeaderValue::try_from(format!("bytes {offset}-{}/{size}", offset + length - 1));
        headers.extend(range.map(|range| (header::CONTENT_RANGE, range)));
    }
    Ok(response)
}
