//! Tests the first run, in which new machines set up a shared folder using only `p2p-node open` and the browser.

use p2p_protocol::admission::RecoveryCode;
use p2p_tests::{
    browser::Browser,
    process::{ScratchDir, TIMEOUT, default_join_code, newcomer::Newcomer, text, wait::check, wait_until},
};

use super::{NODE, household::has_button, save_screenshot};

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("two_new_machines_share_a_folder_after_wrong_codes_and_closed_tabs", two_machines),
        ("network_that_was_started_by_mistake_is_left_for_a_code", mistake),
        ("first_screen_says_why_the_daemon_has_not_started", failed_start),
    ]
}

fn close_tab_and_open(browser: &Browser, machine: &mut Newcomer) {
    browser.open("about:blank");
    browser.open(&machine.open());
}

/// Founds a new network through the browser, and returns its join code and recovery code.
fn found(browser: &Browser, desk: &mut Newcomer) -> (String, String) {
    browser.open(&desk.open());
    browser.click("button", "Continue");
    close_tab_and_open(browser, desk);
    browser.click("label", "Start a new network");
    save_screenshot(browser, "first-network");
    assert!(!desk.path(".data/network.toml").exists(), "nothing is founded before the answer");
    browser.click("button", "Continue");
    browser.wait_for_text("legend", "The recovery code");
    assert!(desk.read(".systemctl").contains("reenable"), "it starts at login");
    desk.count_processes();

    let recovery = text(&browser.run("return document.querySelector('.recovery code').textContent"));
    let printed = RecoveryCode::parse(&recovery).expect("it can be typed as it is printed").to_text();
    assert!(desk.read(".data/recovery.txt").starts_with(printed.as_str()));
    browser.wait_for_text(".recovery button", "Copy");
    browser.click("label", "I have saved it");
    browser.click(".first-run label", "Documents");
    browser.wait_for_text(".first-run", "This will use about 13 B of");
    browser.assert_accessible("first run of a founder");
    save_screenshot(browser, "first-folders");
    browser.paste("[name=path]", "no/full/path");
    browser.click("button", "Done");
    browser.wait_for_text(".first-run [role=alert]", "is not a full path");
    browser.paste("[name=path]", "~/Docments");
    browser.click("button", "Done");
    browser.wait_for_text(".first-run [role=alert]", "Cannot open");
    assert!(!desk.path("Docments").exists());
    browser.paste("[name=path]", "");
    browser.click("button", "Done");
    browser.wait_for_text(".row", "Documents");
    assert!(!desk.path(".data/recovery.txt").exists());

    browser.wait_in_banner("#remedies button", "Add a machine");
    browser.click("#remedies button", "Add a machine");
    browser.wait_for_text("#network .join", "Join with a code");
    browser.assert_accessible("join code");
    save_screenshot(browser, "add-machine");
    (text(&browser.run("return document.querySelector('#network .join code').textContent")), recovery)
}

fn two_machines() {
    let work = ScratchDir::new("first-run");
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    let [mut desk, mut laptop] = ["desk", "laptop"].map(|label| Newcomer::new(NODE, label));
    desk.write("Documents/letter.txt", "from the desk");
    desk.write("Private <b>/diary.txt", "stays here");
    laptop.write("Documents/list.txt", "from the laptop");
    let (command, recovery) = found(&browser, &mut desk);

    browser.open(&laptop.open());
    browser.click("label", "Join with a code");
    browser.click("label", "Start at login");
    for wrong in [&command[..command.len() - 3], &recovery] {
        browser.paste("[name=code]", wrong);
        browser.click("button", "Continue");
        browser.wait_for_text("[role=alert]", "This code cannot be used");
    }
    browser.assert_accessible("first question");
    assert!(!laptop.path(".data/network.toml").exists());
    browser.paste("[name=code]", &default_join_code().to_text());
    browser.click("button", "Continue");
    browser.wait_for_text("h2", "No other machine has answered");
    browser.assert_accessible("code without an answer");
    browser.paste("[name=code]", &format!("Run `{command}`, please."));
    browser.click("button", "Use this code");
    browser.wait_for_text("h2", "Set up this machine");

    close_tab_and_open(&browser, &mut laptop);
    browser.click(".first-run label", "will be merged with");
    browser.wait_for_text("label:has(:checked)", "This uses about ");
    browser.assert_accessible("first run of a second machine");
    browser.click("button", "Done");
    browser.wait_for_text(".row", "Documents");
    wait_until("both have both files", TIMEOUT, || {
        let read = [laptop.read("Documents/letter.txt"), desk.read("Documents/list.txt")];
        check(read == ["from the desk", "from the laptop"], "not yet")
    });
    browser.wait_for_text("[data-level=safe] #state", "Safe on 2 machines");
    assert!(!laptop.read(".systemctl").contains("reenable"));

    close_tab_and_open(&browser, &mut laptop);
    browser.wait_for_text(".row", "Documents");
    assert_eq!(browser.run("return document.querySelectorAll('#list .row').length"), 1);

    close_tab_and_open(&browser, &mut desk);
    browser.wait_for_text("[data-level=safe] #state", "Safe on 2 machines");
}

fn mistake() {
    let nas = NODE.daemon().start();
    let mut laptop = Newcomer::new(NODE, "laptop");
    let work = ScratchDir::new("mistake");
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    browser.open(&laptop.open());
    browser.click("label", "Start a new network");
    browser.click("button", "Continue");
    browser.wait_for_text("legend", "The recovery code");
    laptop.count_processes();
    assert!(!has_button(&browser, "Join it instead"), "the user has just chosen a new network");

    // Only the tab in which the user chose a new network remembers that choice, so a new tab offers to join instead.
    browser.open("about:blank");
    browser.open_in_tab(&laptop.open());
    browser.click("button", "Join it instead");
    browser.paste("dialog input", &text(&nas.json(["network", "code"])["code"]));
    browser.click("dialog button", "Join");
    browser.wait_for_text(".first-run:not(:has(.recovery))", "Which folders");
    nas.json(["mkdir", "Recipes"]);
    browser.click(".first-run label", "Recipes");
    browser.click("label", "No, only the folders");
    browser.click("button", "Done");
    browser.wait_for_text(".row", "Recipes");
    wait_until("the folder is there", TIMEOUT, || check(laptop.path("Recipes").is_dir(), "not yet"));
    assert!(laptop.read(".data/config.toml").contains("light"));
}

fn failed_start() {
    let mut desk = Newcomer::new(NODE, "desk");
    let work = ScratchDir::new("failed-start");
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    browser.open(&desk.open());
    browser.click("label", "Start a new network");
    browser.click("label", "Start at login");
    let settings = desk.read(".data/config.toml");
    desk.write(".data/config.toml", "replicas = 99");
    browser.click("button", "Continue");
    browser.wait_for_text("[role=alert]", "replicas");

    // The tab stays open while the network is created from the command line instead.
    desk.write(".data/config.toml", &settings);
    desk.run("network create home").ok();
    desk.open();
    browser.click("button", "Continue");
    browser.wait_for_text("h2", "Set up this machine");
}
