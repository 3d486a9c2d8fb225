//! An HTTP server on the loopback interface that receives a daemon's alerts.

use std::{
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex},
};

use axum::{
    Json, Router,
    http::{HeaderMap, StatusCode},
    routing::{get, post},
};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

/// A server that accepts JSON messages at `/topic` until it is dropped. A GET of `/alive` is recorded as the message
/// "alive".
pub struct Webhook {
    /// The address that the server listens on.
    pub address: SocketAddr,
    /// The messages received so far. The server responds with 503 while this is `None`, and does not respond while it
    /// is locked.
    pub taken: Arc<Mutex<Option<Vec<Value>>>>,
    _runtime: Runtime,
}

impl Webhook {
    /// Starts a server that requires this `Authorization` header, or no header if it is `None`.
    pub fn start(authorization: Option<&'static str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let address = listener.local_addr().expect("it is bound");
        let taken = Arc::new(Mutex::new(Some(Vec::new())));
        let inbox = taken.clone();
        let take = async move |headers: HeaderMap, Json(message): Json<Value>| {
            if headers.get("authorization").and_then(|value| value.to_str().ok()) != authorization {
                return (StatusCode::UNAUTHORIZED, "");
            }
            let taken = inbox.lock().expect("no panic").as_mut().map(|inbox| inbox.push(message));
            taken.map_or((StatusCode::SERVICE_UNAVAILABLE, "/topic is closed"), |()| (StatusCode::OK, ""))
        };
        let inbox = taken.clone();
        let beat = async move || inbox.lock().expect("no panic").get_or_insert_default().push("alive".into());
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let routes = Router::new().route("/topic", post(take)).route("/alive", get(beat));
        runtime.spawn(async { axum::serve(tokio::net::TcpListener::from_std(listener)?, routes).await });
        Self { address, taken, _runtime: runtime }
    }

    /// Returns the messages so far.
    pub fn messages(&self) -> Vec<Value> {
        self.taken.lock().expect("no panic").clone().unwrap_or_default()
    }
}
