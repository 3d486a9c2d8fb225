//! Tests the dashboard's form of settings, and how it names machines.

use std::fs;

use p2p_tests::{
    browser::Browser,
    process::{ScratchDir, text},
};

use super::{NODE, at_home, save_screenshot};

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![("settings_are_a_form_with_errors_beside_their_fields", form)]
}

/// Changes one field of the form, and presses Save.
pub(super) fn save(browser: &Browser, key: &str, value: &str) {
    browser.paste(&format!("#settings [name={key}]"), value);
    browser.click("#settings button:enabled", "Save");
}

fn form() {
    let work = ScratchDir::new("settings");
    let mut nas = at_home(NODE.daemon()).default_capacity().start();
    let _desk = at_home(NODE.daemon()).arguments(["--label", "desk"]).bootstrap(&nas).start();
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    browser.open(&text(&nas.json(["web"])["url"]));
    browser.open_view("This machine");
    browser.paste("#settings [name=label]", "desk");
    browser.paste("#settings [name=upload-rate]", "fast");
    save(&browser, "capacity", "500");
    browser.wait_for_text("#about-capacity .bad", "Add a unit");
    browser.wait_for_text("#about-upload-rate .bad", "fast");
    browser.assert_accessible("settings with errors");
    assert!(!nas.data_dir().join("config.toml").exists(), "a valid field is not saved without the others");
    assert_eq!(browser.run("return document.querySelector('[name=trash-period]').checkVisibility()"), false);

    browser.paste("#settings [name=upload-rate]", "2MB");
    save(&browser, "capacity", " 2 GiB ");
    browser.wait_for_text("#notice", "The settings are saved and in effect.");
    assert_eq!(nas.status()["capacity"], 2_u64 << 30);
    let end = &nas.peer_id()[nas.peer_id().len() - 8..];
    browser.wait_for_text("#name", &format!("desk (…{end})"));
    browser.open_view("Machines");
    browser.wait_for_text("#machines tr:nth-child(2)", "desk (…");

    browser.open_view("This machine");
    save(&browser, "label", "nas");
    browser.wait_for_text("#name", "home · nas");
    browser.wait_for_text("#notice", "The settings are saved");
    browser.click("#notice button", "✕");
    save_screenshot(&browser, "settings");
    browser.click("#settings summary", "More settings");
    browser.wait_for_text("#about-on-alert", "only in the settings file");
    browser.paste("#settings [name=archive]", "true");
    save(&browser, "role", "light");
    browser.click("dialog button", "Save");
    browser.wait_for_text("#settings [role=status] .bad", "archive");

    nas.restart();
    assert_eq!(nas.status()["label"], "nas");
    let saved = fs::read_to_string(nas.data_dir().join("config.toml")).expect("read file");
    assert_eq!(saved, "capacity = \"2 GiB\"\nlabel = \"nas\"\nupload-rate = \"2MB\"\n");
}
