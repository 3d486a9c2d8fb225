//! Tests that the dashboard never claims what did not happen.

use std::{fs, process::Command};

use p2p_tests::{
    browser::Browser,
    process::{CommandOutput, Daemon, ScratchDir, TIMEOUT, text, utf8, wait::check, wait_until},
};

use super::{
    NODE,
    household::has_button,
    past::{LAPTOP, NAS, NasDashboard, edit_apart},
};

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("lock_out_shows_its_result_and_its_machine_asks_for_the_new_code", lock_out),
        ("restore_without_the_files_says_that_it_waits", restore_while_offline),
        ("uploads_made_apart_show_one_side_from_each_machine", uploads_apart),
        ("conflict_shows_text_that_was_appended", appended_text),
        ("fixed_problem_leaves_the_banner_at_once", fixed_problem),
        ("paused_folder_is_the_headline", paused_folder),
        ("trash_says_what_was_renamed_or_moved", moves_in_trash),
    ]
}

fn member(label: &str, first: Option<&Daemon>, options: &[&str]) -> Daemon {
    let code = first.map(|first| text(&first.json(["network", "code"])["code"])).unwrap_or_default();
    let daemon = NODE.daemon().environment("P2P_NODE_JOIN", &code).arguments(["--label", label]);
    let mut daemon = daemon.arguments(options.iter().copied()).start();
    daemon.keep_addresses();
    daemon
}

fn dashboard(node: &Daemon, work: &ScratchDir) -> Browser {
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    browser.open(&text(&node.json(["web"])["url"]));
    browser
}

fn lock_out() {
    let work = ScratchDir::new("lock-out");
    let nas = member("nas", None, &[]);
    let laptop = member("laptop", Some(&nas), &[]);
    let mut desk = member("desk", Some(&nas), &[]);
    nas.wait_for_peers(2);
    laptop.json(["mkdir", "Recipes"]);
    desk.terminate();
    let browser = dashboard(&nas, &work);
    browser.open_view("Machines");
    browser.wait_for_text("#machines tr:nth-child(2)", "offline");
    browser.click("#machines tr:nth-child(3) button", "Lock out");
    browser.paste("dialog input", &fs::read_to_string(nas.data_dir().join("recovery.txt")).expect("it has founded"));
    browser.click("dialog button", "Lock out");
    browser.wait_for_text("#state", "This browser is logged out");
    browser.wait_for_text("dialog", "laptop is locked out");
    browser.wait_for_text("dialog .warning", "desk");
    browser.click("dialog button", "Close");
    browser.wait_for_text("h1", "You are not logged in");

    browser.open("about:blank");
    wait_until("the laptop knows", TIMEOUT, || {
        let status = laptop.run_json(["status"]).json();
        check(status["identity"] == "shut_out" || status["peers"] == 0, status)
    });
    browser.open(&text(&laptop.json(["web"])["url"]));
    browser.wait_for_text("#rejoin", "needs the network's new code");
    browser.open_view("Machines");
    browser.wait_for_text("#machines", "nas");
    assert!(!has_button(&browser, "Lock out") && !has_button(&browser, "Forget"));
    assert_eq!(browser.run("return document.querySelectorAll('#banner button, #remedies button').length"), 0);
    browser.assert_accessible("locked out");
    browser.paste("#rejoin input", &text(&nas.json(["network", "code"])["code"]));
    browser.click("#rejoin button", "Join again");
    browser.wait_for_text("dialog", "This machine has the new code");
    wait_until("the laptop has joined again", TIMEOUT, || {
        let status = laptop.run_json(["status"]);
        check(status.code == 0 && status.json()["peers"] == 1, status.text())
    });
    assert_eq!(laptop.json(["ls"])["name"], "Recipes");
}

fn restore_while_offline() {
    let work = ScratchDir::new("waiting");
    let mut nas = member("nas", None, &["--replicas", "1"]);
    let folder = work.join("Documents");
    fs::create_dir(&folder).expect("create dir");
    for number in 0..25 {
        fs::write(folder.join(number.to_string()), number.to_string().repeat(50_000)).expect("write file");
    }
    nas.json(["sync", "--two-way", utf8(&folder)]);
    let laptop = NODE.daemon().environment("P2P_NODE_JOIN", &text(&nas.json(["network", "code"])["code"]));
    let laptop = laptop.capacity("100KiB").arguments(["--label", "laptop", "--role", "light"]).start();
    let copy = work.join("copy");
    laptop.json(["sync", "--two-way", "--name", "Documents", utf8(&copy)]);
    nas.terminate();
    (0..25).for_each(|number| fs::remove_file(copy.join(number.to_string())).expect("remove file"));
    let browser = dashboard(&laptop, &work);
    browser.wait_in_banner("#remedies button", "Restore files");
    browser.click("#remedies button", "Restore files");
    browser.click("dialog button", "Restore files");
    browser.wait_for_text("#notice", "Documents is not up to date yet");
    nas.restart();
    wait_until("the files are back", TIMEOUT, || {
        check((0..25).all(|at| copy.join(at.to_string()).exists()), "not all")
    });
}

fn uploads_apart() {
    let work = ScratchDir::new("apart");
    let mut nas = member("nas", None, &["--replicas", "2"]);
    let mut laptop = member("laptop", Some(&nas), &["--replicas", "2"]);
    laptop.wait_for_peers(1);
    nas.json(["mkdir", "Notes"]);
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    let upload = |node: &Daemon, label: &str| {
        let files = ["plan.txt", &format!("only {label}")].map(|name| work.join(name));
        files.iter().for_each(|file| fs::write(file, format!("by {label}")).expect("write file"));
        browser.open(&text(&node.json(["web"])["url"]));
        browser.click(".row", "Notes");
        browser.wait_for_text("#entry", "This folder is empty.");
        browser.choose_files("#files", &[&files[0], &files[1]]);
        browser.wait_for_text("#uploads .done", "2 of 2 files");
    };
    laptop.terminate();
    upload(&nas, "nas");
    nas.terminate();
    laptop.restart();
    upload(&laptop, "laptop");
    nas.restart();
    for node in [&nas, &laptop] {
        node.wait_for_file("Notes/only nas", Some("by nas"));
        node.wait_for_file("Notes/only laptop", Some("by laptop"));
    }
    let writer = nas.run(["cat", "Notes/plan.txt"]).ok().text().trim().replace("by ", "From ");
    browser.open_view("Conflicts");
    for machine in ["nas", "laptop"] {
        browser.wait_for_text(&format!("[aria-label='From {machine}']"), "plan.txt");
    }
    browser.wait_for_text(&format!("[aria-label='{writer}']"), "(current)");
}

fn appended_text() {
    let home = NasDashboard::start();
    edit_apart(&home);
    home.browser.click("nav a", "Conflicts");
    let side = "[aria-label='lists / shop.txt'] .conflict-side";
    home.browser.wait_for_text(side, "tea");
    let file = home.work.join(format!("{NAS}/lists/shop.txt"));
    home.cluster[NAS].json(["sync", utf8(&home.work.join(format!("{NAS}/lists")))]);
    fs::write(&file, fs::read_to_string(&file).expect("read file") + "\nand some coffee").expect("write file");
    home.browser.wait_for_text(side, "and some coffee");
}

fn fixed_problem() {
    let work = ScratchDir::new("fixed");
    // A problem becomes an alert after the repair delay, and the alert outlasts the problem by as much.
    let nas = member("nas", None, &["--replicas", "2", "--repair-delay", "5s"]);
    let laptop = member("laptop", Some(&nas), &["--replicas", "2"]);
    laptop.wait_for_peers(1);
    let folder = work.join("Mail");
    fs::create_dir(&folder).and_then(|()| fs::write(folder.join("inbox"), "mail")).expect("write file");
    nas.json(["sync", utf8(&folder)]);
    fs::remove_file(folder.join("inbox")).expect("remove file");
    let browser = dashboard(&nas, &work);
    wait_until("there is an alert", TIMEOUT, || {
        check(nas.run_json(["status"]).json()["alerts"][0].is_object(), "none")
    });
    browser.wait_in_banner("#remedies button", "Restore files");
    browser.click("#remedies button", "Restore files");
    browser.click("dialog button", "Restore files");
    browser.wait_for_text("#state", "Safe on 2 machines");
    let banner =
        text(&browser.run("return ['banner', 'findings'].map((id) => document.getElementById(id).textContent).join()"));
    assert!(!banner.contains("vanished"), "{banner}");
}

fn paused_folder() {
    let home = NasDashboard::start();
    home.write("Mail/inbox", "mail");
    home.cluster[NAS].json(["sync", utf8(&home.work.join("Mail"))]);
    home.browser.wait_for_text("#state", "Safe on 2 machines");
    home.browser.click(".row", "Mail");
    home.browser.click(".sync-panel button", "Pause");
    home.write("Mail/inbox", "more mail");
    home.browser.wait_for_text("#state", "Mail is paused, so new changes are only on this machine");
    assert_eq!(home.browser.run("return document.body.textContent.includes('Everything is on')"), false);
    home.browser.wait_in_banner("#remedies button", "Sync now");
    home.browser.click("#remedies button", "Sync now");
    home.browser.click("dialog button", "Sync now");
    home.browser.wait_for_text("#notice", "Mail is up to date.");
    home.cluster[LAPTOP].wait_for_file("Mail/inbox", Some("more mail"));
}

fn moves_in_trash() {
    let home = NasDashboard::start();
    home.write("papers/junk", "junk");
    home.add(NAS, "papers", "papers/bill", "a bill");
    home.add(NAS, "trip", "trip/map", "a map");
    home.add(NAS, "taxes", "taxes/form", "a form");
    for command in [&["mv", "trip", "Rome"][..], &["mv", "papers/bill", "taxes/"], &["rm", "papers/junk"]] {
        home.cluster[NAS].json_lines(command);
    }
    home.browser.click("nav a", "Trash");
    for row in ["tripRenamed to Rome", "billMoved to taxes / bill", "junkDeleted"] {
        home.browser.wait_for_text("#removed li", row);
    }
}

/// Needs `faketime`.
pub(super) fn last_copy() -> Result<(), String> {
    let work = ScratchDir::new("last-copy");
    let mut nas = member("nas", None, &["--replicas", "2"]);
    let mut laptop = member("laptop", Some(&nas), &["--replicas", "2"]);
    laptop.wait_for_peers(1);
    nas.json(["mkdir", "Photos"]);
    nas.json(["web", "--new-password", "phone", "--warn-after", "7d"]);
    laptop.terminate();
    nas.terminate();
    let mut faketime = Command::new("faketime");
    faketime.args(["-m", "now", "printenv", "LD_PRELOAD"]);
    let later = nas.options().clone().environment("LD_PRELOAD", CommandOutput::run(faketime).ok().text().trim());
    *nas.options() = later.environment("FAKETIME", "+9d").environment("DONT_FAKE_MONOTONIC", "1");
    nas.restart();
    let browser = dashboard(&nas, &work);
    browser.wait_in_banner("#advice", "phone has not contacted nas");
    browser.wait_for_text("#state", "laptop has been offline since");
    browser.wait_for_text("#state", "1 of 2 copies is reachable");
    Ok(())
}
