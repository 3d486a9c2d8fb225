//! Desktop integration on Unix, through the helper programs of freedesktop.org and macOS.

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

/// Returns whether the user would see a graphical browser. Without a display, `xdg-open` starts a text browser in the
/// terminal.
pub fn has_display() -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    if cfg!(target_os = "macos") { !is_set("SSH_CONNECTION") } else { is_set("WAYLAND_DISPLAY") || is_set("DISPLAY") }
}

/// Returns whether the program was started by a double click. This is always `false` on Unix, where a menu entry passes
/// explicit arguments instead.
pub fn is_double_clicked() -> bool {
    false
}

/// Returns whether desktop notifications can be shown.
///
/// A session bus is enough, because a service starts before the display does, and then has only the bus.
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
        // Escape twice, because `notify-send` interprets backslash escapes and the desktop interprets markup.
        let body = escape_markup(&message).replace('\\', r"\\");
        ("notify-send", ["--app-name=p2p-node", "--", "p2p-node", &body].map(str::to_owned))
    };
    crate::process::run_helper(program.into(), arguments.into(), String::new()).await
}

/// Escapes text for the content of an XML element.
pub(crate) fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
