//! Middleware that gives each request a numbered log span and measures its duration.

use std::{
    pin::Pin,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Instant,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::{MatchedPath, Request},
    middleware::Next,
    response::Response,
};
use hyper::body::{Frame, SizeHint};
use p2p_node_util::timing::DurationHistogram;
use prometheus_client::metrics::{family::Family, histogram::Histogram};
use tracing::{Instrument as _, Span};

/// Histograms of the time until a response ends, one per route.
type RequestDurations = Family<[(&'static str, String); 1], Histogram, fn() -> Histogram>;

static DURATIONS: LazyLock<RequestDurations> =
    LazyLock::new(|| Family::new_with_constructor(|| DurationHistogram::default().histogram().clone()));

/// Returns the request duration histograms of this process.
pub fn durations() -> &'static RequestDurations {
    &DURATIONS
}

/// Runs a request in its own span and times it.
pub(super) async fn trace_request(request: Request, next: Next) -> Response {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    // The route is logged instead of the path, which may contain a decryption key.
    let route = request.extensions().get::<MatchedPath>().map_or("none", MatchedPath::as_str).to_owned();
    let id = NEXT.fetch_add(1, Ordering::Relaxed);
    let span = tracing::info_span!("request", id, route);
    let began = Instant::now();
    let response = next.run(request).instrument(span.clone()).await;
    response.map(|body| Body::new(TimedBody { body, route, began, span }))
}

/// A response body that records the request's duration when it is dropped.
struct TimedBody {
    body: Body,
    route: String,
    began: Instant,
    span: Span,
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for TimedBody {
    fn drop(&mut self) {
        let seconds = self.began.elapsed().as_secs_f64();
        DURATIONS.get_or_create(&[("route", std::mem::take(&mut self.route))]).observe(seconds);
        self.span.in_scope(|| tracing::debug!(seconds, "answered"));
    }
}
