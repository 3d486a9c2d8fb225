//! Tests the dashboard's views of synced folders and machine health, a phone's login, and share links.

use std::fs;

use axum::{Router, http::HeaderMap};
use p2p_tests::{
    browser::Browser,
    process::{ScratchDir, TIMEOUT, text, utf8, wait::check, wait_until},
};
use serde_json::json;

use super::{
    NODE,
    past::{LAPTOP, NAS, NasDashboard},
};

/// The dashboard's public address behind a fictitious reverse proxy. The browser requests the same paths on the
/// loopback interface.
const ORIGIN: &str = "http://nas.invalid";

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("folders_are_synced_and_machines_are_checked", folders_and_machines),
        ("unconfirmed_change_is_not_shown_as_up_to_date", unconfirmed_change),
        ("dead_machine_is_forgotten_with_the_recovery_code", dead_machine),
        ("phone_logs_in_by_a_code_and_friend_opens_a_link", guests),
        ("another_server_on_the_same_host_gets_no_cookie", neighbour),
    ]
}

pub(super) fn has_button(browser: &Browser, label: &str) -> bool {
    let script = format!(
        "return [...document.querySelectorAll('button')].some((e) => e.checkVisibility() && e.textContent == '{label}')"
    );
    browser.run(&script) == true
}

fn folders_and_machines() {
    let home = NasDashboard::start();
    // This comes first because the alert takes a while.
    home.write("Mail/inbox", "mail");
    home.cluster[LAPTOP].json(["sync", utf8(&home.work.join("Mail"))]);
    home.browser.wait_for_text(".row", "Up to date on laptop");
    fs::remove_file(home.work.join("Mail/inbox")).expect("remove file");
    own_folder(&home);
    other_machine(&home);
}

fn own_folder(home: &NasDashboard) {
    let browser = &home.browser;
    (0..25).for_each(|number| drop(home.write(&format!("home/docs/old/{number}"), "text")));
    browser.click("button.add", "Add");
    browser.click(".popup button", "Sync a folder");
    browser.click(".disk-folders button", "docs");
    browser.wait_for_text(".disk-folders li", "old");
    browser.click("dialog label", "Back up only");
    home.assert_usable("sync dialog");
    browser.click("dialog button", "Start syncing");
    browser.wait_for_text(".row", "Up to date on nas");

    fs::remove_dir_all(home.work.join("home/docs/old")).expect("remove dir");
    browser.wait_for_text("#synced", "25 files vanished");
    home.assert_usable("folders that need attention");
    assert_eq!(browser.run("return document.querySelector('#synced button').textContent"), "Restore");
    home.write("home/docs/old/3", "edited meanwhile");
    browser.click("#synced button", "Restore");
    browser.wait_for_text("#notice", "docs is up to date.");
    let read = |number| fs::read_to_string(home.work.join(format!("home/docs/old/{number}"))).expect("it is back");
    assert_eq!([read(3), read(24)], ["edited meanwhile", "text"]);
    wait_until("the question is gone", TIMEOUT, || check(!has_button(browser, "Delete them"), "it is shown"));
    fs::remove_dir_all(home.work.join("home/docs/old")).expect("remove dir");
    browser.click("#synced button", "Delete them");
    browser.wait_for_text("dialog", "25 files vanished");
    assert!(home.cluster[NAS].run(["cat", "docs/old/0"]).ok().text().contains("text"), "one click deletes nothing");
    browser.click("dialog button", "Delete them");
    home.cluster[LAPTOP].wait_for_file("docs/old/0", None);
    browser.click("nav a", "Trash");
    browser.wait_for_text("#removed li", "To recover it, download it.");
    assert!(!has_button(browser, "Restore"), "a backup follows its folder alone");

    browser.click("nav a", "Files");
    browser.click(".row", "Up to date on nas");
    browser.click(".sync-panel button", "Pause");
    browser.wait_for_text(".sync-panel", "Paused");
    assert_eq!(home.cluster[NAS].json(["sync"])["state"], "paused");
    home.assert_usable("synced folder");
    browser.open_view("This machine");
    browser.click("#own-folders button", "Resume");
    browser.wait_for_text("#own-folders", "Up to date; last change");
    home.assert_usable("this machine");
    browser.click("#own-folders button", "Stop syncing");
    browser.click("dialog button", "Stop syncing");
    browser.wait_for_text("#own-folders", "No folders are synced here.");
}

fn other_machine(home: &NasDashboard) {
    let browser = &home.browser;
    browser.click("nav a", "Files");
    browser.click(".row", "On laptop: 1 file vanished");
    browser.wait_for_text(".sync-panel", "This can only be resolved on laptop.");
    assert!(!has_button(browser, "Pause"));

    browser.open_view("Machines");
    browser.click("#drill button", "Run a restore test");
    browser.wait_for_text("#drill .good", "restored without this machine");
    browser.wait_for_text("#alerts li", "Mail on laptop");
    home.assert_usable("machines with an alert");
    browser.click("#machines tr:nth-child(2) button", "What if it died?");
    browser.wait_for_text("dialog", "Unsaved changes to Mail on laptop would be lost.");
    browser.wait_for_text("dialog", "1 machine with copies would be left");
    home.assert_usable("what if");
}

fn unconfirmed_change() {
    let mut home = NasDashboard::start();
    home.write("Mail/inbox", "mail");
    home.cluster[NAS].json(["sync", utf8(&home.work.join("Mail"))]);
    home.browser.wait_for_text(".row", "Up to date on nas");
    home.cluster[LAPTOP].terminate();
    home.write("Mail/inbox", "more mail");
    home.browser.wait_for_text(".row", "Waiting for a second copy");
}

fn dead_machine() {
    let work = ScratchDir::new("dead");
    let nas = NODE.daemon().environment("P2P_NODE_JOIN", "").start();
    let code = text(&nas.json(["network", "code"])["code"]);
    let mut desk = NODE.daemon().environment("P2P_NODE_JOIN", &code).arguments(["--label", "desk"]).start();
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&nas.json(["web"])["url"]));
    browser.wait_for_text("#empty", "Add your files");
    browser.open_view("Machines");
    browser.wait_for_text("#machines tr", "desk");
    assert!(!has_button(&browser, "Forget"));

    desk.terminate();
    browser.click("#machines button", "Forget");
    browser.assert_accessible("forget dialog");
    let file = fs::read_to_string(nas.data_dir().join("recovery.txt")).expect("the first start saves it");
    let recovery = file.split_whitespace().max_by_key(|word| word.len());
    browser.run(&format!("document.querySelector('dialog input').value = {}", json!(recovery)));
    browser.click("dialog button", "Forget");
    browser.wait_for_text("body", "desk was forgotten.");
    assert_eq!(nas.json(["network", "show"])["left"][0]["label"], "desk");
}

fn guests() {
    let work = ScratchDir::new("guests");
    let node = NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--http-origin", ORIGIN]).start();
    fs::write(work.join("pie.txt"), "Six apples").expect("write file");
    node.json(["add", "--name", "Apple pie.txt", utf8(&work.join("pie.txt"))]);
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    let owner = text(&node.json(["web"])["url"]);
    let open_anew = |url: &str| {
        browser.open("about:blank");
        browser.devtools("Network.clearBrowserCookies", &json!({}));
        browser.open(url);
    };
    let shown_link = || {
        browser.wait_for_text("dialog button", "Copy");
        text(&browser.run(
            "const url = new URL(document.querySelector('dialog input').value);
            return location.origin + url.pathname + url.search + url.hash",
        ))
    };
    let status_of = |url: &str| browser.run(&format!("return fetch('{url}').then(({{ status }}) => status)"));

    browser.open(&owner);
    browser.click(".row", "Apple pie.txt");
    browser.click("#entry button", "Share");
    browser.assert_accessible("share dialog");
    browser.click("dialog button", "Create link");
    let link = shown_link();
    browser.assert_accessible("new link");
    browser.click("dialog button", "Close");
    browser.open_view("Machines");
    browser.click("#phones button", "Log in a phone");
    browser.click("dialog button", "Show the code");
    let code = shown_link();
    browser.wait("the QR code is shown", "document.querySelector('.login-code').naturalWidth > 0");
    browser.assert_accessible("login code");

    open_anew(&link);
    browser.wait_for_text("body", "Apple pie.txt");
    browser.wait_for_text("a", "Download");

    open_anew(&code);
    browser.wait_for_text(".row", "Apple pie.txt");
    assert_eq!(status_of(&text(&browser.run("return document.querySelector('[rel=manifest]').href"))), 200);
    browser.open_view("Machines");
    browser.wait_for_text("#phones li", "(this browser)");
    assert!(!has_button(&browser, "Add another machine") && !has_button(&browser, "Log in a phone"));
    let phone_cookies = browser.devtools("Network.getCookies", &json!({}));

    open_anew(&owner);
    browser.wait_for_text(".row", "Apple pie.txt");
    browser.open_view("Links");
    browser.wait_for_text("#links li", "Apple pie.txt");
    browser.assert_accessible("links");
    assert_eq!(status_of(&link), 200);
    browser.click("#links button", "Stop sharing");
    browser.click("dialog button", "Stop sharing");
    browser.wait_for_text("#links", "No links.");
    assert_ne!(status_of(&link), 200);

    browser.open_view("Machines");
    browser.click("#phones button", "Log out");
    browser.assert_accessible("ending a login");
    browser.click("dialog button", "Log out");
    browser.wait_for_text("#phones", "No phone is logged in");
    browser.click("nav a", "Files");
    browser.devtools("Network.clearBrowserCookies", &json!({}));
    browser.devtools("Network.setCookies", &phone_cookies);
    browser.reload();
    assert_eq!(browser.run("return performance.getEntriesByType('navigation')[0].responseStatus"), 401);
}

fn neighbour() {
    let home = NasDashboard::start();
    let browser = &home.browser;
    home.cluster[NAS].json(["add", "--name", "pie.txt", utf8(&home.write("pie.txt", "Six apples"))]);
    browser.wait_for_text(".row", "pie.txt");
    let [origin, bookmark] = ["origin", "href"].map(|part| text(&browser.run(&format!("return location.{part}"))));

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    let echo = async |headers: HeaderMap| format!("got {:?}, {:?}", headers.get("cookie"), headers.get("referer"));
    runtime.spawn(axum::serve(listener, Router::new().fallback(echo)).into_future());
    for path in ["/", "/b/", "/api/v1/ls"] {
        browser.open(&origin);
        browser.wait_for_text(".row", "pie.txt");
        browser.run(&format!("location.assign(`http://${{location.hostname}}:{port}{path}`)"));
        browser.wait_for_text("body", "got None, None");
    }

    browser.open(&bookmark);
    browser.wait_for_text(".row", "pie.txt");
    browser.open(&format!("{origin}/content/pie.txt"));
    browser.wait_for_text("body", "Six apples");

    let logins = home.cluster[NAS].json_lines(["web", "--logins"]);
    home.cluster[NAS].run(["web", "--end-login", &text(&logins[0]["id"])]).ok();
    browser.open(&bookmark);
    browser.wait_for_text("body", "not logged in");
}
