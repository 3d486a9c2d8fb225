//! The time that a request's body may take, on every route, and what becomes of a body that no route reads.
//!
//! A deadline for the whole body would end large uploads, and one for each read lets a client that drips bytes keep its
//! connection for ever. So a body has a store of patience, which waiting uses up and bytes fill again.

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

/// The patience at the start, and the most that bytes restore: the longest pause of a client.
const MAX_PATIENCE: Duration = Duration::from_secs(60);
/// The bytes that restore one second. Any real link is faster, also if many uploads share it.
const MIN_BYTES_PER_SECOND: f64 = 1024.0;
/// How long the rest of an unread body is discarded. A client that reads the answer only after it has sent everything
/// would otherwise report a broken connection, and not the refusal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives a request a body that fails if its client is too slow. Time that this machine takes does not count.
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
    /// Ends with the patience, while a reader waits.
    waiting: Option<Pin<Box<Sleep>>>,
    /// Whether the client is sending. With `Expect`, it waits for the first read.
    is_flowing: bool,
    /// A body may be dropped on any thread.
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
    /// Discards the rest while the answer goes out. The task ends with its connection, so those bound their number.
    fn drop(&mut self) {
        if self.is_flowing && !self.body.is_end_stream() {
            let mut body = std::mem::take(&mut self.body);
            let discarding = async move { while let Some(Ok(_)) = body.frame().await {} };
            drop(self.runtime.spawn(async move { timeout(DRAIN_TIMEOUT, discarding).await }));
        }
    }
}
