//! Serves the setup page on which a machine without a network creates or joins one.
//!
//! The page has the same address, access checks and token as the dashboard, so the browser stays logged in when the
//! daemon takes over.

use std::sync::Arc;

use axum::{Extension, Router, extract::State, middleware, routing::get};
use p2p_node_api::server::{ServerShutdown, accept_loop};
use p2p_node_daemon::{
    error::{Error, Result},
    first_run::pasted_network,
    identity::{logins::DeviceLogins, network::SavedNetwork, web::DashboardAccess},
};
use p2p_node_util::boxed;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use crate::{
    BoundHttpListener, REQUEST_GRACE,
    answer::{JsonAnswer, SentJson, json, lines},
    guard::{self, DashboardGuard},
    login, page,
};

/// The choices that the user has submitted on the setup page.
pub struct NetworkChoice {
    /// The network to join, or `None` to create a new network.
    pub joined: Option<SavedNetwork>,
    /// Whether the daemon is to start at each login.
    pub start_at_login: bool,
    /// The channel for reporting whether the choice was applied. After an error, the page asks again.
    pub outcome: oneshot::Sender<Result<()>>,
}

/// The options that the setup page offers, and the channel that receives the user's choices.
#[derive(Clone)]
pub struct NetworkQuestion {
    /// Whether a service can be installed.
    pub can_start_at_login: bool,
    /// The error that prevented the daemon from starting after the user's choice, if any.
    pub failure: Option<Error>,
    /// The channel that receives the user's choices.
    pub choices: mpsc::Sender<NetworkChoice>,
}

#[derive(Deserialize)]
#[serde(tag = "network", rename_all = "snake_case")]
enum SentNetwork {
    New,
    Join { code: String },
}

#[derive(Deserialize)]
struct SentChoice {
    #[serde(flatten)]
    network: SentNetwork,
    #[serde(default)]
    start_at_login: bool,
}

/// Serves the page until `stop.stopping` is cancelled, or until the page has fetched `question.failure`.
#[boxed]
pub async fn serve(
    listener: BoundHttpListener,
    (access, logins): (DashboardAccess, Arc<DeviceLogins>),
    question: NetworkQuestion,
    stop: ServerShutdown,
) {
    let guard = Arc::new(DashboardGuard::before_first_start(access, logins, listener.address()));
    let router = Router::new()
        .route("/login", get(login::follow_link).with_state(guard.clone()))
        .route("/api/v1/first-network", get(describe).post(choose).layer(Extension(stop.clone())).with_state(question))
        .merge(page::routes(page::FIRST_NETWORK))
        .layer(middleware::from_fn_with_state(guard, guard::check));
    let prefixed = Router::new().fallback_service(router).layer(middleware::map_request(guard::strip_prefix));
    accept_loop(listener, prefixed, stop, REQUEST_GRACE).await;
}

async fn describe(State(question): State<NetworkQuestion>, Extension(stop): Extension<ServerShutdown>) -> JsonAnswer {
    if question.failure.is_some() {
        stop.stopping.cancel();
    }
    let failure = question.failure.as_ref().map(Error::to_string);
    Ok(lines([serde_json::json!({ "can_start_at_login": question.can_start_at_login, "failure": failure })]))
}

async fn choose(State(question): State<NetworkQuestion>, sent: SentJson<SentChoice>) -> JsonAnswer {
    let SentChoice { network, start_at_login } = json(sent)?;
    let joined = match network {
        SentNetwork::New => None,
        SentNetwork::Join { code } => Some(pasted_network(&code)?),
    };
    let (outcome, answer) = oneshot::channel();
    let start_at_login = start_at_login && question.can_start_at_login;
    let _drops_the_outcome = question.choices.send(NetworkChoice { joined, start_at_login, outcome }).await.is_ok();
    answer.await.map_err(|_| Error::refused("This was answered in another tab").hint("reload this page"))??;
    Ok(lines([serde_json::json!({})]))
}
