//! Enforces a minimum transfer rate on request bodies, and drains bodies that no route reads.
//!
//! A deadline for the whole body would abort large uploads, while a timeout for each read would let a client that
//! trickles bytes keep its connection for ever. Each body therefore has a time budget, its *patience*, which is spent
//! while waiting for the client and refilled by received bytes.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::header,
};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, SizeHint};
use tokio::{
    runtime::Handle,
    time::{Instant, Sleep, sleep, timeout},
};

/// The initial and maximum time budget of a body, and therefore the longest that a client may pause.
const MAX_PATIENCE: Duration = Duration::from_secs(60);
/// Receiving this many bytes adds one second to the time budget. Any real connection is faster, even when many uploads
/// share it.
const MIN_BYTES_PER_SECOND: f64 = 1024.0;
/// Maximum time spent reading and discarding the rest of an unread body. Without draining, a client that reads the
/// response only after sending everything would report a broken connection instead of the actual error.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Wraps the request's body so that reading fails if the client is too slow. Time that the server spends between reads
/// does not count.
pub(crate) fn paced(request: Request) -> Request {
    if request.body().is_end_stream() {
        return request;
    }
    let is_flowing = !request.headers().contains_key(header::EXPECT);
    let runtime = Handle::current();
    request.map(|body| Body::new(PacedBody { body, patience: MAX_PATIENCE, waiting: None, is_flowing, runtime }))
}

struct PacedBody {
    body: Body,
    patience: Duration,
    /// While a read is pending, the timer that fires when the time budget runs out.
    waiting: Option<Pin<Box<Sleep>>>,
    /// Whether the client is sending the body. A client that sent an `Expect` header starts only after the first read.
    is_flowing: bool,
    /// The runtime to spawn the draining task on, since the body may be dropped on any thread.
    runtime: Handle,
}

impl HttpBody for PacedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        this.is_flowing = true;
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            let _entered = this.runtime.enter();
            ready!(this.waiting.get_or_insert_with(|| Box::pin(sleep(this.patience))).as_mut().poll(context));
            this.is_flowing = false;
            let why = "the request arrived too slowly: it stalled for a minute, or sent less than 1 KiB per second";
            return Poll::Ready(Some(Err(axum::Error::new(io::Error::new(io::ErrorKind::TimedOut, why)))));
        };
        if let Some(waiting) = this.waiting.take() {
            this.patience = waiting.deadline().saturating_duration_since(Instant::now());
        }
        match &frame {
            Some(Ok(frame)) => {
                let seconds = frame.data_ref().map_or(0, Bytes::len) as f64 / MIN_BYTES_PER_SECOND;
                this.patience = MAX_PATIENCE.min(this.patience + Duration::from_secs_f64(seconds));
            }
            Some(Err(_)) | None => this.is_flowing = false,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for PacedBody {
    /// Discards the rest of the body in a background task while the response is sent. The task ends when the connection
    /// closes, so the connection limit also bounds the number of these tasks.
    fn drop(&mut self) {
        if self.is_flowing && !self.body.is_end_stream() {
            let mut body = std::mem::take(&mut self.body);
            let discarding = async move { while let Some(Ok(_)) = body.frame().await {} };
            drop(self.runtime.spawn(async move { timeout(DRAIN_TIMEOUT, discarding).await }));
        }
    }
}
