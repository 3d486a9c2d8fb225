//! Fuzzes WebDAV's and Nextcloud's requests against a whole node with an in-memory store.

use std::cell::RefCell;

use axum::{
    body::{Body, to_bytes},
    http::{Request, StatusCode, header},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{split, split_once};
use crate::nodes::{
    client::{Client, HOST},
    machines::Machines,
};

const SEPARATOR: &[u8] = b"\n--\n";
const MAX_REQUESTS: usize = 8;
/// Starting a node costs as much as many requests, so inputs share one. It is replaced before their files pile up.
const INPUTS_PER_NODE: usize = 500;

struct FuzzedNode {
    machines: Machines,
    runtime: Runtime,
    inputs: usize,
    _root: TempDir,
}

impl FuzzedNode {
    fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        let runtime = runtime.expect("a runtime");
        let root = tempfile::tempdir().expect("a temporary directory");
        let machines = runtime.block_on(Machines::found_with(root.path(), 1, 1, |_| ()));
        Self { machines, runtime, inputs: 0, _root: root }
    }

    fn stop(mut self) {
        self.runtime.block_on(self.machines.end(0));
    }
}

/// The input is a series of requests. Each has a line with a method and a path, header lines, a blank line and a body.
///
/// No request may cause an internal error, and each XML response must be well-formed.
pub fn webdav(input: &[u8]) {
    thread_local!(static NODE: RefCell<Option<FuzzedNode>> = const { RefCell::new(None) });
    let mut node = NODE.take().unwrap_or_else(FuzzedNode::start);
    let client = node.machines.client(0);
    for request in split(input, SEPARATOR).take(MAX_REQUESTS).filter_map(|text| parse_request(text, &client)) {
        node.runtime.block_on(check_response(&client, request));
    }
    node.inputs += 1;
    if node.inputs < INPUTS_PER_NODE {
        NODE.set(Some(node));
    } else {
        node.stop();
    }
}

fn parse_request(text: &[u8], client: &Client) -> Option<Request<Body>> {
    let (head, body) = split_once(text, b"\n\n");
    let mut lines = split(head, b"\n");
    let (method, path) = split_once(lines.next()?, b" ");
    let credentials = BASE64_STANDARD.encode(format!("me:{}", *client.access().drive_password()));
    let mut request = Request::builder().method(method).uri(path?);
    request = request.header(header::HOST, HOST).header(header::AUTHORIZATION, format!("Basic {credentials}"));
    for line in lines {
        if let (name, Some(value)) = split_once(line, b": ") {
            request = request.header(name, value);
        }
    }
    request.body(Body::from(body.unwrap_or_default().to_vec())).ok()
}

async fn check_response(client: &Client, request: Request<Body>) {
    let line = format!("{} {}", request.method(), request.uri());
    let response = client.send(request).await;
    let status = response.status();
    let body = to_bytes(response.into_body(), usize::MAX).await.expect("the response is complete");
    let text = String::from_utf8_lossy(&body);
    assert_ne!(status, StatusCode::INTERNAL_SERVER_ERROR, "{line}: {text}");
    if status == StatusCode::MULTI_STATUS {
        roxmltree::Document::parse(&text).unwrap_or_else(|error| panic!("{line}: {error}: {text}"));
    }
}
