//! Dashboard route that changes phone access, HTTPS, the outside address and the alert URL. It is only available to a
//! browser on the machine itself.

use std::net::{Ipv4Addr, SocketAddr};

use axum::{Router, extract::State, routing::post};
use p2p_node_daemon::{
    error::Error,
    node::LocalNode,
    settings::{HttpOrigin, SettingChange},
};
use serde::Deserialize;

use crate::answer::{JsonAnswer, SentJson, json, lines};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AskedSettings {
    /// Whether the dashboard listens beyond the loopback.
    phone_access: Option<bool>,
    https: Option<bool>,
    /// For this field and `alert_url`, an empty string clears the setting.
    outside_address: Option<String>,
    alert_url: Option<String>,
}

fn unless_empty<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<Option<T>, Error> {
    if text.trim().is_empty() { Ok(None) } else { parse(text).map(Some).map_err(Error::usage) }
}

/// Returns the settings route. The dashboard stays on `port` when its address changes, so that the open page can
/// reconnect.
pub(crate) fn routes(node: LocalNode, port: u16) -> Router {
    Router::new().route("/api/v1/setting", post(change)).with_state((node, port))
}

async fn change(State((node, port)): State<(LocalNode, u16)>, sent: SentJson<AskedSettings>) -> JsonAnswer {
    let AskedSettings { phone_access, https, outside_address, alert_url } = json(sent)?;
    let mut change = Vec::from_iter(https.map(SettingChange::Https));
    if let Some(is_on) = phone_access {
        let ip = if is_on { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        change.push(SettingChange::Http(SocketAddr::from((ip, port))));
    }
    if let Some(text) = outside_address {
        change.push(SettingChange::OutsideAddress(unless_empty(&text, HttpOrigin::parse_outside)?));
    }
    if let Some(text) = alert_url {
        change.push(SettingChange::AlertUrl(unless_empty(&text, str::parse)?));
    }
    if change.is_empty() {
        return Err(Error::usage("No setting was given").into());
    }
    let saving = tokio::task::spawn_blocking(move || node.request_change(change));
    saving.await.map_err(|why| Error::failed(format!("The setting was not saved: {why}")))??;
    Ok(lines([serde_json::json!({ "saved": true })]))
}
