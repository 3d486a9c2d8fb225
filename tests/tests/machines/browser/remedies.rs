//! Tests the dashboard's buttons for the remedies that `status` recommends.

use std::fs;

use p2p_tests::{
    browser::Browser,
    process::{Daemon, ScratchDir, text, utf8},
};

use super::NODE;

/// The dashboard's configured public address, without which the daemon issues no login code for a phone. The browser
/// never connects to it.
const ORIGIN: &str = "https://nas.example.org";

/// Returns the link that `web` prints with these options, rewritten to the daemon's own address.
fn link(node: &Daemon, options: &[&str]) -> String {
    let own = text(&node.json(["web"])["url"]);
    let (origin, _) = own.split_once("/login").expect("a login link");
    text(&node.json([&["web"], options].concat())["url"]).replace(ORIGIN, origin)
}

/// Waits until there are remedies, and asserts that the banner shows at most one of them.
#[track_caller]
fn assert_banner_is_closed(browser: &Browser) {
    browser.wait("a remedy has a button", "!!document.querySelector('#remedies button')");
    assert_eq!(browser.run("return document.getElementById('findings').checkVisibility()"), false);
    let buttons = browser.run("return document.querySelectorAll('#banner button').length");
    assert!(buttons == 0 || buttons == 1, "the closed banner has {buttons} buttons");
}

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![("remedy_is_a_button_or_says_whom_to_ask", remedies)]
}

fn remedies() {
    let start = |label, code: &str| {
        let options = ["--label", label, "--replicas", "2", "--http-origin", ORIGIN];
        NODE.daemon().environment("P2P_NODE_JOIN", code).arguments(options).start()
    };
    let nas = start("nas", "");
    let mut laptop = start("laptop", &text(&nas.json(["network", "code"])["code"]));
    laptop.wait_for_peers(1);
    let work = ScratchDir::new("remedies");
    let file = work.join("notes");
    for content in ["first", "second"] {
        fs::write(&file, content).expect("write file");
        laptop.json(["add", "--name", "notes", utf8(&file)]);
    }
    laptop.json(["forget", "notes", "--before", "now", "--yes"]);
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    browser.open(&link(&laptop, &[]));
    browser.wait_in_banner("#remedies", "Open p2p-node on nas");
    browser.assert_accessible("remedy elsewhere");
    browser.open(&link(&nas, &["--phone", "--only", "notes"]));
    browser.wait_for_text("[data-level=safe] #state", "Safe");

    let owner = link(&nas, &[]);
    browser.open(&owner);
    assert_banner_is_closed(&browser);
    browser.wait_in_banner("#remedies button", "Dismiss");
    browser.click("#remedies button", "Dismiss");
    browser.wait_for_text("#state", "Safe on 2 machines");

    laptop.kill();
    browser.open(&link(&nas, &["--phone"]));
    browser.open_view("Machines");
    browser.wait_in_banner("#remedies:not(:has(button))", "Ask the owner of these files");
    browser.open(&owner);
    assert_banner_is_closed(&browser);
    browser.wait_in_banner("#remedies button", "Forget laptop");
    browser.assert_accessible("remedies");
    browser.click("#remedies button", "Forget laptop");
    browser.paste("dialog input", "wrong");
    browser.click("dialog button", "Forget laptop");
    browser.wait_for_text("dialog [role=alert]", "code");
    browser.assert_accessible("remedy with a code");
    browser.paste("dialog input", &fs::read_to_string(nas.data_dir().join("recovery.txt")).expect("it has founded"));
    browser.click("dialog button", "Forget laptop");
    browser.wait_for_text("#state", "Only on 1 machine");
}
