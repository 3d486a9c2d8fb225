//! Sends a single HTTP request to a REST server or to rclone, within the node's bandwidth limits and with a stall
//! timeout.

use std::{
    convert::Infallible,
    error::Error,
    net::SocketAddr,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{Bytes, BytesMut};
use futures::stream;
use futures_rustls::rustls::crypto::aws_lc_rs;
use http_body_util::{BodyExt as _, Empty, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Frame, Incoming},
    header,
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use p2p_node_net::BandwidthLimiter;
use p2p_node_util::lock;
use percent_encoding::percent_decode_str;
use tokio::time::{Instant, sleep, sleep_until};

use super::{rclone::RcloneServer, target::BackupTarget, trust::trusting};
use crate::error::{BackupError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request may make no progress, the same as in restic. A server may forward a whole pack before it
/// responds.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait for rclone's log message about a failure, which arrives on a different pipe than the response.
const LOG_DELAY: Duration = Duration::from_millis(100);
/// Maximum size of a response. It exceeds both restic's largest pack (128 MiB) and the listing of 40 TB in 16 MiB
/// packs.
const MAX_ANSWER_BYTES: usize = 512 << 20;
/// The size of the pieces in which a request body is sent. It is small enough that a slow link shows progress.
const PIECE_BYTES: usize = 256 << 10;

pub(super) type PacedRequestBody = UnsyncBoxBody<Bytes, Infallible>;
type TransportFailure = Box<dyn Error + Send + Sync>;

enum RestTransport {
    /// Plain HTTP has its own client, because it must work on a system without root certificates.
    Plain(Client<HttpConnector, PacedRequestBody>),
    Tls(Client<HttpsConnector<HttpConnector>, PacedRequestBody>),
    Rclone(RcloneServer),
}

pub(super) struct RestClient {
    pub(super) target: BackupTarget,
    transport: RestTransport,
    /// The repository's URL, without credentials.
    base: String,
    authorization: Option<String>,
    bandwidth: BandwidthLimiter,
}

#[derive(Clone)]
pub(super) struct RestRequest {
    pub(super) method: Method,
    /// The path relative to the repository's URL.
    pub(super) path: String,
    pub(super) range: Option<Range<u32>>,
    pub(super) pieces: Vec<Bytes>,
}

pub(super) struct RestAnswer {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
    /// Where a redirect leads, without the query, which may hold a secret.
    pub(super) location: Option<String>,
}

impl RestClient {
    pub(super) fn to_server(
        target: &BackupTarget,
        certificates: Option<&str>,
        bandwidth: BandwidthLimiter,
    ) -> Result<Self> {
        let url = target.url().ok_or_else(|| BackupError::BadTarget("its address is invalid".to_owned()))?;
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        let client = Client::builder(TokioExecutor::new());
        let transport = if url.scheme() == "https" {
            let tls = HttpsConnectorBuilder::new();
            let tls = match certificates.map(trusting) {
                Some(Ok(config)) => tls.with_tls_config(config),
                Some(Err(why)) => {
                    return Err(BackupError::BadTarget(format!("the supplied certificate is invalid ({why})")));
                }
                None => tls
                    .with_provider_and_platform_verifier(aws_lc_rs::default_provider())
                    .map_err(|why| BackupError::Untrusted { target: target.to_string(), why: why.to_string() })?,
            };
            RestTransport::Tls(client.build(tls.https_only().enable_http1().wrap_connector(tcp)))
        } else {
            RestTransport::Plain(client.build(tcp))
        };
        // The name is resolved only if a limit is set. If that fails, the limit applies.
        let is_local = |hosts: Vec<SocketAddr>| !hosts.iter().any(|host| bandwidth.applies_to(host.ip()));
        let is_exempt = !bandwidth.has_limit() || url.socket_addrs(|| None).is_ok_and(is_local);
        let bandwidth = if is_exempt { BandwidthLimiter::default() } else { bandwidth };
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login = Vec::from_iter(percent_decode_str(&login));
        Ok(Self {
            target: target.clone(),
            transport,
            base: url.origin().ascii_serialization() + url.path(),
            authorization: (login != b":").then(|| format!("Basic {}", BASE64_STANDARD.encode(login))),
            bandwidth,
        })
    }

    pub(super) fn to_rclone(target: &BackupTarget, rclone: RcloneServer, bandwidth: BandwidthLimiter) -> Self {
        let transport = RestTransport::Rclone(rclone);
        Self { target: target.clone(), transport, base: "http://localhost/".to_owned(), authorization: None, bandwidth }
    }

    /// Sends the request once, without retrying. An error describes why no response arrived.
    pub(super) async fn send(&self, request: RestRequest) -> Result<RestAnswer, String> {
        let moved_at = Arc::new(Mutex::new(Instant::now()));
        let stalled = async {
            loop {
                let deadline = *lock(&moved_at) + STALL_TIMEOUT;
                if deadline <= Instant::now() {
                    return "it has stopped responding".to_owned();
                }
                sleep_until(deadline).await;
            }
        };
        tokio::select! {
            why = stalled => Err(why),
            answer = self.exchange(request, &moved_at) => answer.map_err(|why| {
                let causes = std::iter::successors(Some(&*why as &dyn Error), |why| (*why).source());
                causes.last().unwrap_or(&*why).to_string()
            }),
        }
    }

    /// Returns the reason for a failure with credentials redacted. If rclone has logged an error, that replaces `why`.
    pub(super) async fn explain(&self, why: &str) -> String {
        let RestTransport::Rclone(rclone) = &self.transport else { return self.target.redact(why) };
        sleep(LOG_DELAY).await;
        match rclone.complaint() {
            complaint if complaint.is_empty() => self.target.redact(why),
            complaint => self.target.redact(&format!("rclone says: {complaint}")),
        }
    }

    async fn exchange(
        &self,
        RestRequest { method, path, range, pieces }: RestRequest,
        moved_at: &Arc<Mutex<Instant>>,
    ) -> Result<RestAnswer, TransportFailure> {
        let mut request = Request::builder()
            .uri(format!("{}{path}", self.base))
            .header(header::ACCEPT, "application/vnd.x.restic.rest.v2")
            .header(header::USER_AGENT, concat!("p2p-node/", env!("CARGO_PKG_VERSION")));
        if let Some(login) = &self.authorization {
            request = request.header(header::AUTHORIZATION, login);
        }
        if let Some(range) = range {
            request = request.header(header::RANGE, format!("bytes={}-{}", range.start, range.end - 1));
        }
        if method == Method::POST {
            request = request.header(header::CONTENT_LENGTH, pieces.iter().map(Bytes::len).sum::<usize>());
        }
        let request = request.method(method).body(self.paced(pieces, moved_at.clone()))?;
        let response: Response<Incoming> = match &self.transport {
            RestTransport::Plain(client) => client.request(request).await?,
            RestTransport::Tls(client) => client.request(request).await?,
            RestTransport::Rclone(rclone) => rclone.connection().await?.send_request(request).await?,
        };
        let status = response.status();
        let location = response.headers().get(header::LOCATION).and_then(|place| place.to_str().ok());
        let location = location.and_then(|place| place.split('?').next()).map(|place| self.target.redact(place));
        let mut incoming = response.into_body();
        let mut body = BytesMut::new();
        while let Some(frame) = incoming.frame().await {
            let Ok(bytes) = frame?.into_data() else { continue };
            if body.len() + bytes.len() > MAX_ANSWER_BYTES {
                return Err(format!("its response is over {} MiB long", MAX_ANSWER_BYTES >> 20).into());
            }
            body.extend_from_slice(&bytes);
            self.bandwidth.charge_download(bytes.len()).await;
            *lock(moved_at) = Instant::now();
        }
        if let RestTransport::Rclone(rclone) = &self.transport
            && status.is_success()
        {
            rclone.forget_complaint();
        }
        Ok(RestAnswer { status, body: body.freeze(), location })
    }

    fn paced(&self, mut pieces: Vec<Bytes>, moved_at: Arc<Mutex<Instant>>) -> PacedRequestBody {
        pieces.retain(|piece| !piece.is_empty());
        pieces.reverse();
        if pieces.is_empty() {
            return Empty::new().boxed_unsync();
        }
        let bandwidth = self.bandwidth.clone();
        let next = move |mut pieces: Vec<Bytes>| {
            let bandwidth = bandwidth.clone();
            let moved_at = moved_at.clone();
            async move {
                let rest = pieces.last_mut()?;
                let piece = rest.split_to(bandwidth.take_upload_turn(rest.len().min(PIECE_BYTES)).await);
                pieces.pop_if(|rest| rest.is_empty());
                *lock(&moved_at) = Instant::now();
                Some((Ok(Frame::data(piece)), pieces))
            }
        };
        StreamBody::new(stream::unfold(pieces, next)).boxed_unsync()
    }
}
