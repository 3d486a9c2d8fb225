//! Tests that ordinary slips in the dashboard do no harm.

use serde_json::json;

use super::past::{LAPTOP, NAS, NasDashboard};

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("selection_and_search_survive_changes_and_going_back", lists),
        ("double_click_restores_one_file_and_history_follows_a_rename", past),
        ("page_notices_new_devices_empty_folders_and_a_stopped_daemon", surroundings),
    ]
}

fn lists() {
    let home = NasDashboard::start();
    let browser = &home.browser;
    // The folder has more files than one page of its list.
    (100..250).for_each(|number| drop(home.write(&format!("papers/{number}"), "text")));
    home.add(NAS, "papers", "papers/taxes/2025/receipt.txt", "a receipt");
    browser.paste("#search", "bafy");
    browser.wait_for_text("#list", "No results");

    browser.paste("#search", "receipt");
    for go_back in ["history.back()", "document.getElementById('back').click()"] {
        browser.click(".row", "receipt.txt");
        browser.wait_for_text(".preview pre", "a receipt");
        browser.run(go_back);
        browser.wait_for_text("#count", "1 result");
    }
    browser.click(".row", "receipt.txt");
    browser.wait_for_text(".preview pre", "a receipt");
    browser.run("[...document.querySelectorAll('.breadcrumbs a')].find((a) => a.textContent == 'papers').click()");
    browser.wait_for_text("#entry-title", "papers");

    for name in ["100", "101"] {
        browser.click(&format!("[aria-label='Select {name}']"), "");
    }
    browser.wait_for_text("#edit", "2 selected");
    home.cluster[LAPTOP].json(["rm", "papers/100"]);
    browser.wait_for_text("#edit", "1 selected (100 no longer here)");
    browser.click("#edit button", "Remove");
    browser.wait_for_text("#notice", "Removed 101.");
}

fn past() {
    let home = NasDashboard::start();
    let browser = &home.browser;
    home.write("papers/a", "a");
    home.write("papers/b", "b");
    home.add(NAS, "papers", "papers/draft.txt", "one");
    home.add(NAS, "papers", "papers/draft.txt", "two");
    home.cluster[NAS].json_lines(["rm", "papers/a", "papers/b"]);
    home.cluster[NAS].json_lines(["mv", "papers/draft.txt", "papers/final.txt"]);
    browser.click("nav a", "Trash");
    browser.wait("both are listed", "document.querySelectorAll('#removed li').length == 2");
    // The list is redrawn between the two clicks, so the second lands on the next row's button.
    let click = |count: u32| {
        let button = "document.querySelector('#removed [aria-label^=Restore]')";
        let script = format!("const it = {button}; it.dispatchEvent(new MouseEvent('click', {{ detail: {count} }}));");
        browser.run(&format!("{script} return it.ariaDisabled"))
    };
    assert_eq!(click(1), "true");
    browser.wait("one is left", "document.querySelectorAll('#removed li').length == 1");
    assert_eq!(click(2), json!(null));

    browser.run("location.hash = '#content/papers/final.txt'");
    browser.wait_for_text("#versions li", "Version 1, as draft.txt");
    home.assert_usable("history of a renamed file");
    browser.click("#versions button", "Restore as draft.txt");
    browser.wait_for_text("#notice", "Restored draft.txt from version 1.");
    assert_eq!([home.read("papers/draft.txt"), home.read("papers/final.txt")], ["one", "two"]);
}

/// Replaces the folder picker with one that returns a folder in the browser's private file system.
const PICK_FOLDER: &str = "window.showDirectoryPicker = async () => {
  const top = await (await navigator.storage.getDirectory()).getDirectoryHandle('project', { create: true });
  await top.getDirectoryHandle('empty', { create: true });
  await top.getFileHandle('notes', { create: true });
  return top;
}";

fn surroundings() {
    let mut home = NasDashboard::start();
    let browser = &home.browser;
    browser.run(PICK_FOLDER);
    browser.click("button.add", "Add");
    browser.click(".popup button", "Upload a folder");
    browser.click(".row", "project");
    home.wait_for_names(&["empty", "notes"]);

    browser.open_view("Machines");
    browser.wait_for_text("#phones", "No phone is logged in");
    home.cluster[NAS].json(["web", "--new-password", "tablet"]);
    browser.wait_for_text("#phones li", "tablet");

    home.cluster[NAS].terminate();
    browser.click("#drill button", "Run a restore test");
    browser.wait_for_text("#drill, #notice", "p2p-node is not responding.");
}
