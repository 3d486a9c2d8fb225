//! Client of the local API. Each command has its own connection, so that dropping it cancels only that command.

use std::{
    marker::PhantomData,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{Stream, TryStreamExt as _};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response, StatusCode,
    body::{Frame, Incoming},
    client::conn::http1,
    header,
};
use hyper_util::rt::TokioIo;
use p2p_node_daemon::error::{Error, Kind, Result};
use serde::{Serialize, de::DeserializeOwned};
use tokio_util::task::AbortOnDropHandle;

use super::{
    encoding::ContentPiece,
    frames::{self, DecodedFrame},
    socket,
    upgrade::RawConnection,
    wire::{self, ApiEvent},
};
use crate::commands::ApiCommand;

/// Maximum length of a response line. A result is usually a few KiB long, or a few hundred KiB if it lists every peer
/// of a large network.
const MAX_LINE_BYTES: usize = 4 * 1024 * 1024;
/// Timeout for the response headers, which the daemon sends immediately for every command.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

type RequestBody = UnsyncBoxBody<Bytes, std::io::Error>;

/// A client of the daemon of one data directory.
#[derive(Clone, Debug)]
pub struct ApiClient {
    data_dir: PathBuf,
}

impl ApiClient {
    /// Creates a client for the absolute path `data_dir`. Does not connect yet.
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned() }
    }

    /// The daemon's data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Fails with [`Kind::NoDaemon`] unless a daemon accepts connections.
    pub async fn check(&self) -> Result<()> {
        socket::connect(&self.data_dir).await.map(drop)
    }

    /// Whether the daemon runs as another user, and so has different file permissions.
    pub async fn is_remote(&self) -> Result<bool> {
        socket::connect(&self.data_dir).await.map(|(_, own)| !own)
    }

    /// Sends a command and returns its response events.
    pub async fn call<V: ApiCommand<Answer: DeserializeOwned>>(&self, command: &V) -> Result<EventStream<V::Answer>> {
        self.request_json(command).await.map(EventStream::new)
    }

    /// Sends a command with `content` as a streamed body. An error in `content` cancels the command.
    pub async fn call_with<V: ApiCommand<Answer: DeserializeOwned>>(
        &self,
        command: &V,
        content: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    ) -> Result<EventStream<V::Answer>> {
        self.request_with_body(command, content).await.map(EventStream::new)
    }

    /// Sends a command with a streamed body and returns its binary response.
    pub async fn content_with<V: ApiCommand<Answer = ContentPiece>>(
        &self,
        command: &V,
        content: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    ) -> Result<ContentStream> {
        let answer = self.request_with_body(command, content).await?;
        Ok(ContentStream { answer, reader: frames::FrameDecoder::default() })
    }

    async fn request_with_body<V: ApiCommand>(
        &self,
        command: &V,
        content: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    ) -> Result<ApiResponse> {
        let options = ascii_json(command)?;
        let body = BodyExt::boxed_unsync(StreamBody::new(content.map_ok(Frame::data)));
        let request =
            post(wire::socket_path(V::PATH)).header(wire::OPTIONS_HEADER, options).body(body).map_err(request_error)?;
        self.send(request).await
    }

    /// Sends a command and returns its binary response.
    pub async fn content<V: ApiCommand<Answer = ContentPiece>>(&self, command: &V) -> Result<ContentStream> {
        let answer = self.request_json(command).await?;
        Ok(ContentStream { answer, reader: frames::FrameDecoder::default() })
    }

    /// Opens a connection that speaks `protocol`.
    pub async fn upgrade(&self, protocol: &str) -> Result<RawConnection> {
        let request =
            post(wire::upgrade_path(protocol)).header(header::CONNECTION, "upgrade").header(header::UPGRADE, protocol);
        let mut answer = self.send(request.body(RequestBody::default()).map_err(request_error)?).await?;
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(&mut answer.body).await.map_err(connection_error)?)))
    }

    async fn request_json<V: ApiCommand>(&self, command: &V) -> Result<ApiResponse> {
        let body = serde_json::to_vec(command).map_err(request_error)?;
        let body = Full::new(Bytes::from(body)).map_err(|never| match never {}).boxed_unsync();
        let request = post(wire::socket_path(V::PATH))
            .header(header::CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(request_error)?;
        self.send(request).await
    }

    async fn send(&self, request: Request<RequestBody>) -> Result<ApiResponse> {
        let (stream, _) = socket::connect(&self.data_dir).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(connection_error)?;
        let connection = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "the connection to the daemon ended early");
            }
        }));
        let response = tokio::time::timeout(HEAD_TIMEOUT, sender.send_request(request)).await.map_err(|_| {
            Error::new(Kind::NoDaemon, format!("The daemon on {} is not responding", self.data_dir.display()))
                .hint("check its log; it may need a restart")
        })?;
        let response = response.map_err(connection_error)?;
        let version = response
            .headers()
            .get(wire::VERSION_HEADER)
            .and_then(|value| value.to_str().ok())
            .unwrap_or("an unknown version")
            .to_owned();
        let answer = ApiResponse { body: response, version, _connection: connection };
        let is_accepted = matches!(answer.body.status(), StatusCode::OK | StatusCode::SWITCHING_PROTOCOLS);
        if is_accepted { Ok(answer) } else { Err(answer.into_error().await) }
    }
}

fn post(path: String) -> hyper::http::request::Builder {
    Request::post(path).header(header::HOST, "localhost").header(wire::VERSION_HEADER, wire::VERSION)
}

/// Serialises `value` as JSON for an HTTP header, escaping everything but printable ASCII.
fn ascii_json(value: &impl Serialize) -> Result<String> {
    let text = serde_json::to_string(value).map_err(request_error)?;
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if (' '..='~').contains(&c) {
            out.push(c);
        } else {
            let mut units = [0; 2];
            out.extend(c.encode_utf16(&mut units).iter().map(|unit| format!("\\u{unit:04x}")));
        }
    }
    Ok(out)
}

fn request_error(error: impl std::fmt::Display) -> Error {
    Error::failed(format!("Cannot build the request to the daemon: {error}"))
}

fn connection_error(error: hyper::Error) -> Error {
    tracing::debug!(%error, "the daemon's response was interrupted");
    Error::failed("The daemon closed the connection before responding").hint("see the daemon's log")
}

/// A response in progress. Dropping it closes the connection.
#[derive(Debug)]
struct ApiResponse {
    body: Response<Incoming>,
    version: String,
    _connection: AbortOnDropHandle<()>,
}

impl ApiResponse {
    /// Returns the next bytes of the body, or `None` at its end.
    async fn next_bytes(&mut self) -> Result<Option<Bytes>> {
        self.body.body_mut().into_data_stream().try_next().await.map_err(connection_error)
    }

    /// Reads the error from a response whose status is not OK.
    async fn into_error(mut self) -> Error {
        if self.body.status() == StatusCode::NOT_FOUND && self.version != wire::VERSION {
            let daemon = self.version.escape_debug();
            return Error::refused(format!("The daemon is version {daemon}, and this command needs {}", wire::VERSION))
                .hint(upgrade_step(&self.version));
        }
        let mut text = BytesMut::new();
        while let Ok(Some(piece)) = self.next_bytes().await {
            text.extend_from_slice(&piece);
            if text.len() > MAX_LINE_BYTES {
                break;
            }
        }
        let reported = match serde_json::from_slice::<ApiEvent<()>>(&text) {
            Ok(ApiEvent::Error(error)) => error,
            _ => Error::failed(format!("The daemon does not support this request ({})", self.body.status().as_u16())),
        };
        self.with_version_hint(reported)
    }

    /// Attributes `error` to a version mismatch with the daemon, if there is one.
    fn with_version_hint(&self, error: Error) -> Error {
        match version_difference(&self.version) {
            Some(difference) => Error::failed(error.message).hint(difference),
            None => error,
        }
    }
}

fn version_difference(daemon: &str) -> Option<String> {
    (daemon != wire::VERSION).then(|| {
        format!(
            "the daemon is version {}, this command is version {}: {}",
            daemon.escape_debug(),
            wire::VERSION,
            upgrade_step(daemon)
        )
    })
}

/// Returns the step that brings the older side up to date, because there is no downgrade.
fn upgrade_step(daemon: &str) -> &'static str {
    let numbers = |version: &str| Vec::from_iter(version.split('.').map(|number| number.parse::<u64>().ok()));
    if numbers(daemon) > numbers(wire::VERSION) {
        "upgrade this program"
    } else {
        "restart the daemon with this version"
    }
}

/// The events of a response, in order.
#[derive(Debug)]
pub struct EventStream<T> {
    answer: ApiResponse,
    input: BytesMut,
    /// Length of the prefix of `input` that is known to contain no newline.
    searched: usize,
    ended: bool,
    kind: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> EventStream<T> {
    fn new(answer: ApiResponse) -> Self {
        Self { answer, input: BytesMut::new(), searched: 0, ended: false, kind: PhantomData }
    }

    /// Returns a warning if the daemon's version differs from this program's.
    pub fn version_difference(&self) -> Option<String> {
        version_difference(&self.answer.version)
    }

    /// Returns the next result, or `None` at the end, and reports progress to `progress`. Not cancel-safe within a
    /// line.
    pub async fn next(
        &mut self,
        mut progress: impl FnMut(&p2p_node_daemon::report::ProgressReport),
    ) -> Result<Option<T>> {
        while !self.ended {
            let line = self.read_line().await?;
            if line.iter().all(u8::is_ascii_whitespace) {
                continue;
            }
            match serde_json::from_slice::<ApiEvent<T>>(&line) {
                Ok(ApiEvent::Progress(now)) => progress(&now),
                Ok(ApiEvent::Result(result)) => return Ok(Some(result)),
                Ok(ApiEvent::Error(error)) => {
                    self.ended = true;
                    return Err(error);
                }
                Ok(ApiEvent::End {}) => self.ended = true,
                Err(error) => {
                    tracing::debug!(%error, "a line of the daemon's answer cannot be read");
                    return Err(self.answer.with_version_hint(Error::failed("The daemon's response cannot be read")));
                }
            }
        }
        Ok(None)
    }

    async fn read_line(&mut self) -> Result<BytesMut> {
        loop {
            let fresh = self.input.get(self.searched..).unwrap_or_default();
            if let Some(at) = fresh.iter().position(|byte| *byte == b'\n') {
                let line = self.input.split_to(self.searched + at + 1);
                self.searched = 0;
                return Ok(line);
            }
            self.searched = self.input.len();
            if self.searched > MAX_LINE_BYTES {
                return Err(Error::failed("The daemon's response cannot be read: a line is too long"));
            }
            match self.answer.next_bytes().await? {
                Some(piece) => self.input.extend_from_slice(&piece),
                None => {
                    return Err(Error::failed("The daemon's response was cut off").hint("see the daemon's log"));
                }
            }
        }
    }
}

/// A binary response, such as the output of `cat`.
#[derive(Debug)]
pub struct ContentStream {
    answer: ApiResponse,
    reader: frames::FrameDecoder,
}

impl ContentStream {
    /// Returns a warning if the daemon's version differs from this program's.
    pub fn version_difference(&self) -> Option<String> {
        version_difference(&self.answer.version)
    }

    /// Returns the next bytes, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            match self.reader.next()? {
                DecodedFrame::Bytes(bytes) if bytes.is_empty() => {}
                DecodedFrame::Bytes(bytes) => return Ok(Some(bytes)),
                DecodedFrame::End => return Ok(None),
                DecodedFrame::NeedMore => match self.answer.next_bytes().await? {
                    Some(piece) => self.reader.push(piece),
                    None => {
                        return Err(Error::failed("The content ended before it was complete")
                            .hint("check the daemon's log, then repeat the command"));
                    }
                },
            }
        }
    }
}
