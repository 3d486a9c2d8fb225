//! The helper programs of freedesktop.org and of macOS.

use std::{
    env, io,
    process::{Command, Stdio},
};

/// Opens `url` in the user's browser.
pub fn open_browser(url: &str) -> io::Result<()> {
    let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
    // The opener is not awaited, because it may run as long as the browser.
    let started =
        Command::new(opener).arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    started.map(drop).map_err(|why| io::Error::new(why.kind(), format!("{opener}: {why}")))
}

/// Whether a browser would appear before the user. Without a display, `xdg-open` starts one for the terminal.
pub fn has_display() -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    if cfg!(target_os = "macos") { !is_set("SSH_CONNECTION") } else { is_set("WAYLAND_DISPLAY") || is_set("DISPLAY") }
}

/// Whether the program was started by a double click. Here a menu entry gives it its arguments instead.
pub fn is_double_clicked() -> bool {
    false
}

/// Whether there is a desktop to notify.
///
/// A service starts before the screen does, and then has only the session's bus.
pub fn can_notify() -> bool {
    let has_session =
        ["DBUS_SESSION_BUS_ADDRESS", "WAYLAND_DISPLAY", "DISPLAY"].iter().any(|name| env::var_os(name).is_some());
    let path = env::var_os("PATH").unwrap_or_default();
    cfg!(target_os = "macos")
        || has_session && env::split_paths(&path).any(|folder| folder.join("notify-send").is_file())
}

/// Shows a notification, or says why it cannot.
pub async fn notify(message: String) -> Result<(), String> {
    let (program, arguments) = if cfg!(target_os = "macos") {
        let script = "on run argv\ndisplay notification (item 2 of argv) with title (item 1 of argv)\nend run";
        ("osascript", ["-e", script, "p2p-node", &message].map(str::to_owned))
    } else {
        // notify-send reads backslash escapes, and the desktop reads markup.
        let body = escape_markup(&message).replace('\\', r"\\");
        ("notify-send", ["--app-name=p2p-node", "--", "p2p-node", &body].map(str::to_owned))
    };
    crate::process::run_helper(program.into(), arguments.into(), String::new()).await
}

/// Escapes text for the content of an XML element.
pub(crate) fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
