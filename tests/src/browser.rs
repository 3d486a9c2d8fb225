//! Controls a browser through WebDriver (W3C, "WebDriver", 2018). The browser is headless Chromium or one of the other
//! [`engines`].

mod accessibility;
pub mod engines;

use std::{
    cell::Cell,
    fs::{self, Permissions},
    io::{BufRead as _, BufReader, Lines},
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};

use serde_json::{Value, json};

use crate::{
    drive::missing_program,
    http::request,
    process::{TIMEOUT, reaper, wait_until},
};

/// JSON key of a WebDriver element reference.
const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Chromium's headless shell. It omits the browser's user interface, which takes longer to start than most tests take
/// to run.
const ENGINE: &str = "chromium-headless-shell";

fn find_script(selector: &str, text: &str) -> String {
    let (selector, text) = (json!(selector), json!(text));
    format!(
        "[...document.querySelectorAll({selector})].find((e) => e.checkVisibility() && e.textContent.includes({text}))"
    )
}

/// Returns whether Chromium and chromedriver are installed.
pub fn is_installed() -> bool {
    missing_program(&["chromedriver", "chromium"]).is_none()
}

/// A browser window. Dropping it stops the browser and its driver.
#[derive(Debug)]
pub struct Browser {
    /// The WebDriver server, followed by the X display if the browser needs one.
    _servers: Vec<BrowserServer>,
    address: SocketAddr,
    session: String,
    /// Width and height of the page, if they differ from the window's.
    viewport: Cell<Option<(u32, u32)>>,
}

impl Browser {
    /// Opens a window of the given size with a fresh profile, stored in the directory `profile`. It uses the headless
    /// shell if that is installed.
    ///
    /// # Panics
    /// If the browser does not start.
    #[track_caller]
    pub fn start(profile: &Path, width: u32, height: u32) -> Self {
        if missing_program(&[ENGINE]).is_some() {
            return Self::launch(None, profile, width, height);
        }
        fs::create_dir_all(profile).expect("create dir");
        // The shell opens no page by default, but the driver waits for one.
        let script = profile.join("engine");
        fs::write(&script, format!("#!/bin/sh\nexec {ENGINE} \"$@\" about:blank\n")).expect("write file");
        fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("chmod");
        Self::launch(Some(&script), profile, width, height)
    }

    /// Starts the complete Chromium. The headless shell has no PDF viewer, and treats every tab as visible.
    #[track_caller]
    pub fn start_complete(profile: &Path) -> Self {
        Self::launch(None, profile, 1200, 800)
    }

    /// Starts the complete Chromium, and makes it trust the CA certificate `authority`. Needs `certutil`.
    #[track_caller]
    pub fn start_trusting(profile: &Path, authority: &Path) -> Self {
        fs::create_dir_all(profile.join(".pki/nssdb")).expect("create dir");
        let mut install = crate::drive::local_command("certutil", profile);
        install.args(["-d", "sql:.pki/nssdb", "-A", "-t", "C,,", "-n", "test", "-i"]).arg(authority);
        crate::process::CommandOutput::run(install).ok();
        let script = profile.join("chromium");
        fs::write(&script, "#!/bin/sh\nHOME=${0%/*} exec chromium \"$@\"\n").expect("write file");
        fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("chmod");
        Self::launch(Some(&script), profile, 1200, 800)
    }

    #[track_caller]
    fn launch(program: Option<&Path>, profile: &Path, width: u32, height: u32) -> Self {
        // chromedriver picks a free IPv6 port, and exits if another process has the same port on IPv4, so it gets five
        // attempts.
        let start = |_| BrowserServer::start(Command::new("chromedriver").arg("--port=0")).with_port_after("on port ");
        let (driver, port) = (0..5).find_map(start).expect("chromedriver starts");
        let mut arguments = vec![
            "--headless".to_owned(),
            "--disable-gpu".to_owned(),
            "--no-first-run".to_owned(),
            "--disable-background-networking".to_owned(),
            "--disable-component-update".to_owned(),
            "--disable-sync".to_owned(),
            format!("--window-size={width},{height}"),
            format!("--user-data-dir={}", profile.display()),
        ];
        if rustix::process::geteuid().is_root() {
            // Chromium refuses to run as root without `--no-sandbox`.
            arguments.push("--no-sandbox".to_owned());
        }
        let mut options = json!({ "args": arguments });
        if let Some(program) = program {
            options["binary"] = json!(program);
        }
        Self::connect(vec![driver], port, json!({ "goog:chromeOptions": options }))
    }

    #[track_caller]
    fn connect(servers: Vec<BrowserServer>, port: u16, mut required: Value) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let mut browser = Self { _servers: servers, address, session: String::new(), viewport: Cell::default() };
        required["timeouts"] = json!({"script": TIMEOUT.as_secs() * 1000});
        let capabilities = json!({"capabilities": {"alwaysMatch": required}});
        let started = browser.send_command("POST", "/session", &capabilities);
        browser.session = started["sessionId"].as_str().expect("a session").to_owned();
        browser
    }

    #[track_caller]
    fn send_command(&self, method: &str, path: &str, body: &Value) -> Value {
        match self.try_command(method, path, body) {
            Ok(value) => value,
            Err(why) => panic!("{why}"),
        }
    }

    fn try_command(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let path = if self.session.is_empty() { path.to_owned() } else { format!("/session/{}{path}", self.session) };
        let body = if matches!(method, "GET" | "DELETE") { Vec::new() } else { body.to_string().into_bytes() };
        let response = request(self.address, method, &path, &[("Content-Type", "application/json")], &body);
        let value: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status == 200 { Ok(value["value"].clone()) } else { Err(format!("{path}: {value}")) }
    }

    /// Navigates to `url` and waits for the page to load.
    #[track_caller]
    pub fn open(&self, url: &str) {
        self.send_command("POST", "/url", &json!({ "url": url }));
    }

    /// Goes `"back"` or `"forward"` in the tab's history, and waits for that page.
    #[track_caller]
    pub fn go(&self, direction: &str) {
        self.send_command("POST", &format!("/{direction}"), &json!({}));
    }

    /// Opens `url` in a new foreground tab.
    #[track_caller]
    pub fn open_in_tab(&self, url: &str) {
        let tab = self.send_command("POST", "/window/new", &json!({"type": "tab"}));
        self.send_command("POST", "/window", &json!({"handle": tab["handle"]}));
        self.viewport.set(None);
        self.open(url);
    }

    /// Reloads the page and waits for it to load.
    #[track_caller]
    pub fn reload(&self) {
        self.send_command("POST", "/refresh", &json!({}));
    }

    /// Sets the viewport size of the current tab. Resizing the window would not do, because a window cannot be as
    /// narrow as a phone.
    #[track_caller]
    pub fn set_viewport(&self, width: u32, height: u32) {
        let params = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < height});
        self.devtools("Emulation.setDeviceMetricsOverride", &params);
        self.viewport.set(Some((width, height)));
    }

    /// Sends a command of the Chrome DevTools Protocol to the current tab, and returns its result.
    #[track_caller]
    pub fn devtools(&self, command: &str, params: &Value) -> Value {
        self.send_command("POST", "/goog/cdp/execute", &json!({"cmd": command, "params": params}))
    }

    /// Waits for a visible element that matches `selector` and contains `text`.
    #[track_caller]
    pub fn wait_for_text(&self, selector: &str, text: &str) {
        self.wait(&format!("{selector} shows {text}"), &format!("!!{}", find_script(selector, text)));
    }

    /// Like [`wait_for_text`](Self::wait_for_text), and clicks the element.
    #[track_caller]
    pub fn click(&self, selector: &str, text: &str) {
        let script = format!("((found) => (found?.click(), !!found))({})", find_script(selector, text));
        self.wait(&format!("{selector} shows {text}"), &script);
    }

    /// Waits for the field that matches `selector`, and replaces its content by pasting `text`.
    #[track_caller]
    pub fn paste(&self, selector: &str, text: &str) {
        self.wait_for_text(selector, "");
        let field = find_script(selector, "");
        self.run(&format!(
            "const field = {field}; field.value = {}; field.dispatchEvent(new Event('input'));",
            json!(text)
        ));
    }

    /// Opens the dashboard view `title` by clicking its tab, or through the menu if the view has no tab.
    #[track_caller]
    pub fn open_view(&self, title: &str) {
        self.wait("the page has started", "!!document.getElementById('menu')");
        if self.run(&format!("return !{}", find_script("nav a", title))) == true {
            self.click("#menu", "");
        }
        self.click("nav a, .popup a", title);
    }

    /// Opens the dashboard's banner, and waits like [`wait_for_text`](Self::wait_for_text).
    #[track_caller]
    pub fn wait_in_banner(&self, selector: &str, text: &str) {
        // The banner closes whenever it has no details, so every attempt opens it again.
        let open = "document.querySelector('#banner details:not([open], [hidden]) summary')?.click()";
        self.wait(&format!("{selector} shows {text}"), &format!("({open}, !!{})", find_script(selector, text)));
    }

    /// Runs a JavaScript function body in the page and returns its result.
    #[track_caller]
    pub fn run(&self, script: &str) -> Value {
        self.send_command("POST", "/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Waits until an expression is true in the page.
    #[track_caller]
    pub fn wait(&self, what: &str, expression: &str) {
        wait_until(what, TIMEOUT, || {
            // A script can fail while the browser is navigating away from the page.
            let run = |script: &str| self.try_command("POST", "/execute/sync", &json!({"script": script, "args": []}));
            if run(&format!("return {expression}"))? == true {
                return Ok(());
            }
            Err(run("return document.body.innerText.slice(0, 2000)")?.to_string())
        });
    }

    /// Presses and releases each of `keys` in the focused element. WebDriver gives special keys private-use characters.
    #[track_caller]
    pub fn press(&self, keys: &str) {
        let strokes = keys.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": strokes.collect::<Vec<_>>()});
        self.send_command("POST", "/actions", &json!({"actions": [keyboard]}));
    }

    /// Selects `files` in the file input that matches `selector`.
    #[track_caller]
    pub fn choose_files(&self, selector: &str, files: &[&Path]) {
        let paths: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        let found = self.send_command("POST", "/element", &json!({"using": "css selector", "value": selector}));
        let element = found[ELEMENT_KEY].as_str().expect("an element");
        self.send_command("POST", &format!("/element/{element}/value"), &json!({"text": paths.join("\n")}));
    }

    /// Returns a screenshot as base64-encoded PNG.
    #[track_caller]
    pub fn screenshot(&self) -> String {
        self.send_command("GET", "/screenshot", &Value::Null).as_str().expect("a picture").to_owned()
    }
}

/// A WebDriver server or an X display. Dropping this value stops the process.
#[derive(Debug)]
struct BrowserServer {
    process: Child,
    /// The pipe is kept open so that the process does not get SIGPIPE when it writes.
    stdout: Lines<BufReader<ChildStdout>>,
}

impl BrowserServer {
    fn start(command: &mut Command) -> Self {
        let mut process =
            command.stdout(Stdio::piped()).stderr(Stdio::null()).stdin(Stdio::null()).spawn().expect("spawn");
        reaper::register_process(process.id());
        let stdout = BufReader::new(process.stdout.take().expect("piped stdio")).lines();
        Self { process, stdout }
    }

    /// Waits until the process prints a port after `words`, and returns that port. Returns `None` if the process exits
    /// first.
    fn with_port_after(mut self, words: &str) -> Option<(Self, u16)> {
        // chromedriver first prints the requested port, which is 0.
        let port = self.stdout.by_ref().map_while(Result::ok).find_map(|line| {
            let port: u16 = line.rsplit_once(words)?.1.trim_end_matches('.').parse().ok()?;
            (port != 0).then_some(port)
        })?;
        Some((self, port))
    }
}

impl Drop for BrowserServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        reaper::unregister_process(self.process.id());
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ending the session stops the browser. Killing the driver first would leave the browser running.
        let ended =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.send_command("DELETE", "", &Value::Null)));
        drop(ended);
    }
}
