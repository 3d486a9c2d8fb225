//! Sets up the daemon's alert receivers (a program, a URL and desktop notifications) and its heartbeat URL.

mod webhook;

use std::collections::BTreeMap;

use futures::FutureExt as _;
use p2p_node_daemon::{
    health::AlertSender,
    node::LocalNode,
    report::AlertEvent,
    settings::{AlertCommand, Settings},
};
use p2p_node_platform::{desktop, process::run_helper};

/// Registers the alert receivers and the heartbeat URL that the settings configure.
pub(super) fn start(node: &LocalNode, settings: &Settings) {
    node.send_alerts(receivers(settings));
    if let Some(url) = settings.heartbeat_url.clone() {
        node.send_heartbeats(Box::new(move || webhook::get(url.clone()).boxed()));
    }
}

fn receivers(settings: &Settings) -> BTreeMap<&'static str, AlertSender> {
    let mut receivers = BTreeMap::<_, AlertSender>::new();
    if let Some(AlertCommand { program, arguments }) = settings.on_alert.clone() {
        receivers.insert(
            "on-alert",
            Box::new(move |event| run_helper(program.clone(), arguments.clone(), json_line(&event)).boxed()),
        );
    }
    if let Some(url) = settings.alert_url.clone() {
        receivers.insert("alert-url", Box::new(move |event| webhook::post(url.clone(), event).boxed()));
    }
    if settings.desktop_alerts && desktop::can_notify() {
        receivers.insert("desktop", Box::new(|event| desktop::notify(event.alert.message).boxed()));
    }
    receivers
}

fn json_line(event: &AlertEvent) -> String {
    // Serialisation cannot fail, because the event contains only strings.
    serde_json::to_string(event).unwrap_or_default() + "\n"
}
