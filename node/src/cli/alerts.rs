//! The daemon's receivers of alerts: a program, an address and the desktop.

mod webhook;

use std::{collections::BTreeMap, env, process::Stdio};

use futures::FutureExt as _;
use p2p_node_local::{
    monitor::AlertSender,
    report::AlertEvent,
    settings::{AlertCommand, Settings},
};
use tokio::{io::AsyncWriteExt as _, process::Command};

use super::text::escape_markup;

/// Returns the receivers that the settings ask for.
pub(super) fn receivers(settings: &Settings) -> BTreeMap<&'static str, AlertSender> {
    let mut receivers = BTreeMap::<_, AlertSender>::new();
    if let Some(command) = settings.on_alert.clone() {
        receivers.insert("on-alert", Box::new(move |event| run(command.clone(), json_line(&event)).boxed()));
    }
    if let Some(url) = settings.alert_url.clone() {
        receivers.insert("alert-url", Box::new(move |event| webhook::post(url.clone(), json_line(&event)).boxed()));
    }
    if settings.desktop_alerts && has_desktop() {
        receivers.insert("desktop", Box::new(|event| run(notification(&event.alert.message), String::new()).boxed()));
    }
    receivers
}

fn json_line(event: &AlertEvent) -> String {
    // Strings always encode.
    serde_json::to_string(event).unwrap_or_default() + "\n"
}

async fn run(command: AlertCommand, input: String) -> Result<(), String> {
    let mut program = Command::new(&command.program);
    // The daemon's standard output is for its `ready` line, and its join code is not for others.
    program.args(&command.arguments).stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true);
    program.env_remove("P2P_NODE_JOIN").env_remove("NOTIFY_SOCKET");
    let mut child = program.spawn().map_err(|why| format!("{command} cannot be started: {why}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        let _not_read = stdin.write_all(input.as_bytes()).await;
    }
    let status = child.wait().await.map_err(|why| why.to_string())?;
    if status.success() { Ok(()) } else { Err(format!("{command} ended with {status}")) }
}

/// A service starts before the screen does, and then has only the session's bus.
fn has_desktop() -> bool {
    let has_session =
        ["DBUS_SESSION_BUS_ADDRESS", "WAYLAND_DISPLAY", "DISPLAY"].iter().any(|name| env::var_os(name).is_some());
    let path = env::var_os("PATH").unwrap_or_default();
    cfg!(target_os = "macos")
        || has_session && env::split_paths(&path).any(|folder| folder.join("notify-send").is_file())
}

fn notification(message: &str) -> AlertCommand {
    let (program, arguments) = if cfg!(target_os = "macos") {
        let script = "on run argv\ndisplay notification (item 2 of argv) with title (item 1 of argv)\nend run";
        ("osascript", ["-e", script, "p2p-node", message].map(str::to_owned))
    } else {
        // notify-send reads backslash escapes, and the desktop reads markup.
        let body = escape_markup(message).replace('\\', r"\\");
        ("notify-send", ["--app-name=p2p-node", "--", "p2p-node", &body].map(str::to_owned))
    };
    AlertCommand { program: program.into(), arguments: arguments.into() }
}
