//! Applies `upload-rate` and `download-rate` to the files that clients outside the local network send and fetch.

use axum::{
    Router,
    body::{Body, HttpBody as _},
    extract::{Request, State},
    http::header::{CONTENT_LENGTH, CONTENT_TYPE},
    middleware::{self, Next},
    response::Response,
};
use bytes::Bytes;
use futures::{TryStreamExt as _, stream};
use p2p_node_api::server::ClientIp;
use p2p_node_daemon::node::LocalNode;

/// Limits the bodies of `routes`, which must be those that carry files. Probes and the dashboard's own requests stay
/// outside, so that they never wait behind a transfer.
pub(crate) fn limit_files(routes: Router, node: &LocalNode) -> Router {
    routes.route_layer(middleware::from_fn_with_state(node.clone(), limit))
}

async fn limit(State(node): State<LocalNode>, request: Request, next: Next) -> Response {
    let is_listing = request.method() == "PROPFIND";
    if is_listing || !request.extensions().get().is_some_and(|ClientIp(ip)| node.bandwidth().applies_to(*ip)) {
        return next.run(request).await;
    }
    let mut response = next.run(request.map(|body| receive_slowly(body, node.clone()))).await;
    let length = response.body().size_hint().exact();
    // A stored file of these types is streamed, whereas a generated page or answer is complete in memory.
    let kind = response.headers().get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let is_page = ["html", "json", "xml", "restic.rest"].iter().any(|part| kind.contains(part));
    match length {
        Some(length) if length == 0 || is_page => return response,
        Some(length) => drop(response.headers_mut().insert(CONTENT_LENGTH, length.into())),
        None => {}
    }
    response.map(|body| send_slowly(body, node))
}

fn receive_slowly(body: Body, node: LocalNode) -> Body {
    Body::from_stream(body.into_data_stream().and_then(move |piece| {
        let node = node.clone();
        async move {
            node.bandwidth().charge_download(piece.len()).await;
            Ok(piece)
        }
    }))
}

fn send_slowly(body: Body, node: LocalNode) -> Body {
    let in_turns = move |piece: Bytes| {
        stream::try_unfold((piece, node.clone()), async |(mut rest, node)| {
            if rest.is_empty() {
                return Ok::<_, axum::Error>(None);
            }
            let turn = rest.split_to(node.bandwidth().take_upload_turn(rest.len()).await);
            Ok(Some((turn, (rest, node))))
        })
    };
    Body::from_stream(body.into_data_stream().map_ok(in_turns).try_flatten())
}
