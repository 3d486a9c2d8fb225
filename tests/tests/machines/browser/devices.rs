//! Tests limited logins, and changing settings in the dashboard.

use std::{fs, net::TcpStream};

use p2p_tests::{
    browser::Browser,
    drive::DriveClient,
    photos::Landscape,
    process::{ScratchDir, TIMEOUT, spare_port, text, utf8, wait::check, wait_until},
    webhook::Webhook,
};
use serde_json::json;

use super::{NODE, household::has_button};

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("limited_phone_has_three_tabs_and_is_offered_nothing_that_is_refused", limited_phones),
        ("phone_access_and_the_alert_address_are_set_without_a_file", settings),
        ("phone_and_laptop_are_added_with_their_folders", add_devices),
    ]
}

/// Returns the texts of the visible elements that match `selector`.
fn shown(browser: &Browser, selector: &str) -> serde_json::Value {
    browser.run(&format!(
        "return [...document.querySelectorAll('{selector}')].filter((e) => e.checkVisibility())
            .map((e) => e.dataset.name ?? e.textContent)"
    ))
}

fn limited_phones() {
    const ORIGIN: &str = "http://nas.invalid";
    let work = ScratchDir::new("devices");
    let node = NODE.daemon().arguments(["--http-origin", ORIGIN]).start();
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    for (seed, name) in (0..).zip(["Photos", "Private"]) {
        fs::create_dir(work.join(name)).expect("create dir");
        let photo = Landscape::new(seed, 480, 360).draw(&browser);
        fs::write(work.join(format!("{name}/{name}.jpg")), photo).expect("write file");
        node.json(["add", "--name", name, utf8(&work.join(name))]);
    }
    browser.open(&text(&node.json(["web"])["url"]));
    let origin = text(&browser.run("return location.origin"));
    browser.open_view("Machines");
    browser.click("#phones button", "Password for an app");
    browser.wait_for_text("dialog", "Name of the device");
    browser.press("Uploader");
    browser.click("dialog button", "Create password");
    browser.wait_for_text("dialog", "Password for Uploader");
    browser.assert_accessible("new password");
    browser.click("dialog button", "Close");
    browser.wait_for_text("#phones li", "Can read and change all files over WebDAV");
    browser.click("#phones button", "Log in a phone");
    browser.click("dialog label", "Limit access to some folders");
    browser.click("dialog button", "Show the code");
    browser.wait_for_text("dialog", "Choose at least one folder.");
    browser.click("dialog label", "Photos");
    browser.assert_accessible("limits of a login");
    browser.click("dialog button", "Show the code");
    browser.wait_for_text("dialog", "can read and change Photos.");
    let writer = text(&browser.run("return document.querySelector('dialog[open] input').value"));
    let reader = text(&node.json(["web", "--phone", "--label", "<b>Frame", "--only", "Photos", "--read-only"])["url"]);

    // A login sees only what is deleted after it was made.
    fs::write(work.join("old.txt"), "old").expect("write file");
    for name in ["Photos", "Private"] {
        node.json(["add", "--into", name, utf8(&work.join("old.txt"))]);
        node.json(["rm", &format!("{name}/old.txt")]);
    }

    browser.set_viewport(390, 780);
    for (link, writes) in [(reader, false), (writer, true)] {
        browser.open(&link.replace(ORIGIN, &origin));
        browser.wait_for_text("h1", if writes { "Chrome" } else { "<b>Frame" });
        browser.wait_for_text(".row", "Photos");
        assert_eq!(shown(&browser, ".row"), json!(["Photos"]));
        assert_eq!(shown(&browser, "nav a"), json!(["Files", "Photos", "Trash"]));
        browser.click(".row", "Photos");
        browser.wait_for_text(".tile:has(.loaded)", "Photos.jpg");
        assert_eq!([has_button(&browser, "Add"), has_button(&browser, "Share")], [writes; 2]);
        if writes {
            fs::write(work.join("new.txt"), "new").expect("write file");
            browser.choose_files("#files", &[&work.join("new.txt")]);
            browser.wait_for_text("#entry", "new.txt");
            browser.assert_accessible("limited phone");
        }
        browser.click("nav a", "Photos");
        browser.wait_for_text("#photos .tile:has(.loaded)", "Photos.jpg");
        assert_eq!(shown(&browser, "#photos .tile"), json!(["Photos.jpg"]));
        assert_eq!(has_button(&browser, "Add photos"), writes);
        if writes {
            fs::copy(work.join("Private/Private.jpg"), work.join("new.jpg")).expect("copy file");
            browser.choose_files("#for-photos", &[&work.join("new.jpg")]);
            browser.wait_for_text("#photos .tile:has(.loaded)", "new.jpg");
            browser.assert_accessible("photos of a limited phone");
        }
        browser.click("nav a", "Trash");
        browser.wait_for_text("#removed li", "old.txt");
        assert_eq!(shown(&browser, "#removed li a"), json!(["Photos"]));
        assert_eq!(has_button(&browser, "Restore"), writes);
        let refused = "return performance.getEntries().filter((e) => e.responseStatus == 403).map((e) => e.name)";
        assert_eq!(browser.run(refused), json!([]));
        browser.click("#menu", "");
        browser.wait_for_text(".popup", "Log out");
        assert_eq!(
            shown(&browser, ".popup a"),
            if writes { json!(["Links", "Conflicts"]) } else { json!(["Conflicts"]) }
        );
        browser.click(".popup button", "Log out");
        browser.click("dialog button", "Log out");
        browser.wait_for_text("h1", "You are not logged in");
    }
}

fn add_devices() {
    const ORIGIN: &str = "https://nas.invalid";
    let work = ScratchDir::new("devices");
    let node = NODE.daemon().arguments(["--https", "--outside-address", ORIGIN]).start();
    node.run(["mkdir", "School", "Taxes"]).ok();
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&node.json(["web"])["url"]));
    browser.open_view("Machines");
    for (name, clicks, step, folder) in [
        ("Laptop", &["A laptop", "School"][..], "desktop client", "School"),
        ("<b>Phone", &[], "Auto upload", "Photos%20of%20_b_Phone"),
    ] {
        browser.click("#phones button", "Add a device");
        browser.wait_for_text("dialog", "Name of the device");
        browser.press(name);
        for choice in clicks {
            browser.click("dialog label", choice);
        }
        browser.assert_accessible("add a device");
        browser.click("dialog button", "Show the steps");
        browser.wait_for_text("dialog", step);
        browser.wait_for_text("dialog", &text(&node.json(["web", "--certificate"])["fingerprint"]));
        browser.assert_accessible("steps for a device");
        let password = text(&browser.run("return document.querySelectorAll('dialog[open] input')[1].value"));
        browser.click("dialog button", "Close");
        browser.wait_for_text("#phones li", "No changes yet");
        let app = DriveClient { password, ..DriveClient::new(&node) };
        app.dav(&format!("PUT {folder}/sent.txt"), &[], "text", 201);
        app.dav("GET Taxes", &[], "", 403);
    }
    browser.reload();
    browser.wait_for_text("#phones li", "Last change");
    browser.assert_accessible("devices");

    browser.click("#phones button", "Log in a phone");
    browser.click("dialog label", "Read-only access");
    browser.click("dialog button", "Show the code");
    browser.wait_for_text("dialog", "no versions or trash");
    let link = text(&browser.run("return document.querySelector('dialog[open] input').value"));
    browser.open(&link.replace(ORIGIN, &text(&browser.run("return location.origin"))));
    browser.click(".row", "School");
    browser.click("#entry .row", "sent.txt");
    browser.wait_for_text("#entry .preview", "text");
    assert!(!shown(&browser, "nav a").to_string().contains("Trash"));
    assert_eq!(browser.run("return performance.getEntries().filter((e) => e.responseStatus == 403).length"), 0);
}

fn settings() {
    let work = ScratchDir::new("devices");
    let port = spare_port();
    let config = work.join("config.toml");
    fs::write(&config, format!("http = '127.0.0.1:{port}'")).expect("write file");
    let node = NODE.daemon().arguments(["--config", utf8(&config)]).start();
    let webhook = Webhook::start(None);
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&node.json(["web"])["url"]));
    // Connecting to 127.0.0.2 succeeds only if the daemon listens on more than 127.0.0.1.
    let is_open = || TcpStream::connect(format!("127.0.0.2:{port}")).is_ok();
    let saved = || fs::read_to_string(&config).expect("read file");
    browser.open_view("This machine");
    assert!(!is_open());
    browser.click("#reach button", "Turn on");
    browser.click("dialog button", "Turn on");
    browser.wait_for_text("#reach", "On: ");
    assert!(is_open());

    super::settings::save(&browser, "alert-url", &format!("{}/topic", webhook.address));
    browser.wait_for_text("#about-alert-url", "begins with https://");
    super::settings::save(&browser, "alert-url", &format!(" http://{}/topic ", webhook.address));
    browser.wait_for_text("#notice", "The settings are saved");
    browser.assert_accessible("phones and alerts");
    assert_eq!(
        saved(),
        format!("http = \"0.0.0.0:{port}\"\nhttps = true\nalert-url = \"http://{}/topic\"\n", webhook.address)
    );
    browser.open_view("Machines");
    browser.click("#alerts button", "Send a test alert");
    wait_until("the alert arrives", TIMEOUT, || check(!webhook.messages().is_empty(), "none has"));

    browser.open_view("This machine");
    browser.click("#reach button", "Edit");
    browser.press("Home.example.org:4280");
    browser.click("dialog button", "Save");
    browser.wait_for_text("#reach", "https://home.example.org:4280");
    node.run(["mkdir", "docs"]).ok();
    for command in [&["share", "docs"][..], &["web", "--phone"], &["web", "--new-password", "app"]] {
        assert!(text(&node.json(command)["url"]).starts_with("https://home.example.org:4280/"), "{command:?}");
    }
    let outside = [("Host", "home.example.org:4280"), ("Origin", "https://home.example.org:4280")];
    DriveClient::new(&node).dav("GET docs", &outside, "", 200);
    browser.click("#reach button", "Edit");
    browser.run("document.querySelector('dialog input').value = ''");
    browser.click("dialog button", "Save");
    browser.wait_for_text("#reach", "Not set.");
    super::settings::save(&browser, "alert-url", "");
    browser.wait_for_text("#notice", "The settings are saved");
    for (verb, state) in [("Use plain HTTP", "Not in use."), ("Turn off", "Off: ")] {
        browser.click("#reach button", verb);
        browser.click("dialog button", verb);
        browser.wait_for_text("#reach", state);
    }
    assert!(!is_open());
    assert_eq!(saved(), format!("http = \"127.0.0.1:{port}\"\nhttps = false\n"));
}
