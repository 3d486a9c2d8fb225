//! Starts browsers other than Chromium: Firefox, and WebKit, the engine of Safari and of all iPhone browsers. Neither
//! supports Chromium's DevTools commands.

use std::{fs, net::TcpStream, path::Path, process::Command};

use serde_json::json;

use super::{Browser, BrowserServer};
use crate::process::{TIMEOUT, spare_port, wait::check, wait_until};

/// The programs that [`firefox`] needs.
pub const FIREFOX: &[&str] = &["firefox", "geckodriver"];
/// The programs that [`webkit`] needs.
pub const WEBKIT: &[&str] = &["WebKitWebDriver", "Xvfb"];

/// Returns a command that keeps its files in `home` and is isolated from the user's desktop session.
fn at_home(program: &str, home: &Path) -> Command {
    fs::create_dir_all(home).expect("create dir");
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HOME", home).env("TMPDIR", home).env("XDG_RUNTIME_DIR", home);
    command.env("DBUS_SESSION_BUS_ADDRESS", "disabled:");
    command
}

/// Starts headless Firefox, with its files in `home`.
///
/// # Panics
/// If it does not start.
pub fn firefox(home: &Path) -> Browser {
    let server = BrowserServer::start(at_home("geckodriver", home).args(["--port=0", "--websocket-port=0"]));
    let (driver, port) = server.with_port_after("Listening on 127.0.0.1:").expect("geckodriver starts");
    // Every host name resolves to the loopback address, so Firefox cannot contact Mozilla's services.
    let options = json!({"args": ["-headless"], "prefs": {"network.dns.forceResolve": "127.0.0.1"}});
    Browser::connect(vec![driver], port, json!({ "moz:firefoxOptions": options }))
}

/// Starts WebKitGTK on a display of its own, with its files in `home`.
///
/// # Panics
/// If it does not start.
pub fn webkit(home: &Path) -> Browser {
    // Xvfb listens only on an abstract socket, so it leaves no socket file behind.
    let mut display = BrowserServer::start(at_home("Xvfb", home).args(["-displayfd", "1", "-nolisten", "unix"]));
    let number = display.stdout.next().and_then(Result::ok).expect("Xvfb starts");
    let port = spare_port();
    let mut command = at_home("WebKitWebDriver", home);
    command.env("DISPLAY", format!(":{number}")).env("WEBKIT_DISABLE_COMPOSITING_MODE", "1");
    let driver = BrowserServer::start(command.arg("--host=127.0.0.1").arg(format!("--port={port}")));
    wait_until("the driver listens", TIMEOUT, || check(TcpStream::connect(("127.0.0.1", port)).is_ok(), "not yet"));
    Browser::connect(vec![driver, display], port, json!({}))
}
