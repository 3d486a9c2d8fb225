//! Changes phone access and the alert address. Only a browser on the machine itself gets here.

use std::net::{Ipv4Addr, SocketAddr};

use axum::{Router, extract::State, routing::post};
use p2p_node_local::{error::Error, node::LocalNode, settings::SettingChange};
use serde::Deserialize;

use crate::answer::{JsonAnswer, SentJson, json, lines};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum AskedSetting {
    /// Whether the dashboard listens beyond the loopback.
    PhoneAccess(bool),
    /// Empty for none.
    AlertUrl(String),
}

/// The dashboard keeps its `port`, so that the open page finds it again.
pub(crate) fn routes(node: LocalNode, port: u16) -> Router {
    Router::new().route("/api/v1/setting", post(change)).with_state((node, port))
}

async fn change(State((node, port)): State<(LocalNode, u16)>, sent: SentJson<AskedSetting>) -> JsonAnswer {
    let change = match json(sent)? {
        AskedSetting::PhoneAccess(true) => SettingChange::Http(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
        AskedSetting::PhoneAccess(false) => SettingChange::Http(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
        AskedSetting::AlertUrl(url) if url.trim().is_empty() => SettingChange::AlertUrl(None),
        AskedSetting::AlertUrl(url) => {
            SettingChange::AlertUrl(Some(url.parse().map_err(|why: String| Error::usage(why))?))
        }
    };
    let saving = tokio::task::spawn_blocking(move || node.request_change(change));
    saving.await.map_err(|why| Error::failed(format!("The setting was not saved: {why}")))??;
    Ok(lines([serde_json::json!({ "saved": true })]))
}
