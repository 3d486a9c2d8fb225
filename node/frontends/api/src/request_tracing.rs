//! Middleware that gives each request a numbered log span and measures its duration.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use axum::{
    body::Body,
    extract::{MatchedPath, Request},
    middleware::Next,
    response::Response,
};
use http_body_util::BodyExt as _;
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
    let timer = RequestTimer { route, began, span };
    // The body must own the timer. `map_err` keeps the body's size hint, and so its `Content-Length`; `map_frame` does
    // not.
    let hold_timer = move |error: axum::Error| {
        let _dropped_with_the_body = &timer;
        error
    };
    response.map(|body| Body::new(body.map_err(hold_timer)))
}

/// Records a request's duration when it is dropped.
struct RequestTimer {
    route: String,
    began: Instant,
    span: Span,
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let seconds = self.began.elapsed().as_secs_f64();
        DURATIONS.get_or_create(&[("route", std::mem::take(&mut self.route))]).observe(seconds);
        self.span.in_scope(|| tracing::debug!(seconds, "answered"));
    }
}
