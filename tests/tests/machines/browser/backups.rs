//! Tests backups, friends and erasing in the dashboard.

use std::fs;

use p2p_tests::{
    browser::Browser,
    process::{ScratchDir, text, utf8},
};

use super::{
    NODE,
    past::{LAPTOP, NAS, NasDashboard},
    save_screenshot,
};

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("backups_go_to_a_disk_and_to_a_friend_who_has_offered_space", backups),
        ("file_is_erased_from_its_menu_and_from_the_trash", erase),
    ]
}

fn backups() {
    let work = ScratchDir::new("backups");
    let [nas, friend] =
        ["nas", "pi"].map(|label| NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--label", label]).start());
    fs::write(work.join("pie.txt"), "Six apples").expect("write file");
    nas.json(["add", "--name", "pie.txt", utf8(&work.join("pie.txt"))]);
    let browser = Browser::start(&work.join("profile"), 1100, 900);

    browser.open(&text(&friend.json(["web"])["url"]));
    browser.open_view("Machines");
    browser.click("#friends button", "Offer space");
    browser.paste("dialog [name=name]", "neighbours");
    browser.paste("dialog [name=size]", "0.5");
    browser.assert_accessible("offer");
    browser.click("dialog button", "Show the code");
    browser.wait_for_text("dialog", "Code for neighbours");
    let code = text(&browser.run("return document.querySelector('dialog .copy-field input').value"));
    browser.click("dialog button", "Close");
    browser.wait_for_text("#friends li", "Uses 0 B of 512 MiB. The code has not been used yet.");

    browser.open(&text(&nas.json(["web"])["url"]));
    browser.open_view("Machines");
    browser.click("#backups button", "Add a backup");
    browser.paste("dialog [name=name]", "usb");
    browser.paste("dialog [name=path]", utf8(&work.join("usb")));
    browser.assert_accessible("backup to a disk");
    browser.click("dialog button", "Back up");
    browser.wait_for_text("dialog", "only this password opens it");
    browser.click("dialog button", "Close");
    browser.wait_for_text("#backups li", "usb on nas is complete as of");

    browser.click("#backups button", "Add a backup");
    browser.paste("dialog [name=name]", "next-door");
    browser.click("dialog label", "To a friend");
    browser.paste("dialog [name=code]", "next-door");
    browser.click("dialog button", "Back up");
    browser.wait_for_text("dialog [role=alert]", "not a friend's code");
    browser.paste("dialog [name=code]", &format!(" {code} "));
    let recovery = fs::read_to_string(nas.data_dir().join("recovery.txt")).expect("it has founded");
    browser.paste("dialog [name=recovery]", recovery.split_whitespace().next().expect("a code"));
    browser.click("dialog button", "Back up");
    browser.wait_for_text("dialog", "Your recovery code opens it.");
    browser.click("dialog button", "Close");
    browser.wait_for_text("#backups li", "next-door on nas is complete as of");
    browser.assert_accessible("backups");
    save_screenshot(&browser, "backups");
    browser.click("#backups [data-key=usb] button", "Back up now");
    browser.wait_for_text("#notice", "The backup usb is up to date.");
    browser.click("#backups [data-key=usb] button", "Stop");
    browser.click("dialog button", "Stop");
    browser.wait_for_text("#notice", "The backup usb is stopped.");
    assert_eq!(nas.json(["backup"])["name"], "next-door");

    browser.open(&text(&friend.json(["web"])["url"]));
    browser.open_view("Machines");
    browser.wait_for_text("#friends li", "Last written");
    browser.click("#friends button", "Remove");
    browser.wait_for_text("dialog", "permanently deletes their backup");
    browser.click("dialog button", "Remove");
    browser.wait_for_text("#friends", "keeps no friend's backup");
}

fn erase() {
    let home = NasDashboard::start();
    let browser = &home.browser;
    home.write("papers/passport.jpg", "a scan");
    home.write("papers/key", "a secret");
    home.add(NAS, "papers", "papers/bill", "a bill");
    home.add(NAS, "papers", "papers/bill", "another bill");
    home.cluster[NAS].json(["rm", "papers/key"]);
    browser.click(".row", "papers");
    browser.click("[aria-label='Actions for passport.jpg']", "");
    browser.click(".popup button", "Erase");
    browser.wait_for_text("dialog", "from 3 versions, including the current one, and from the backups");
    home.assert_usable("erase");
    browser.click("dialog button", "Erase");
    browser.wait_for_text("#notice", "The erasure has begun.");
    home.wait_for_names(&["bill"]);

    browser.click("nav a", "Trash");
    browser.wait_for_text("#erasures", "Waiting for laptop: someone must agree");
    home.assert_usable("unfinished erasure");
    browser.click("[aria-label='Erase key']", "");
    browser.click("dialog button", "Erase");
    browser.wait("the dialog has closed", "!document.querySelector('dialog')");

    browser.open(&text(&home.cluster[LAPTOP].json(["web"])["url"]));
    for _request in 0..2 {
        browser.wait_in_banner("#remedies button", "Review the erasure");
        browser.click("#remedies button", "Review the erasure");
        browser.wait_for_text("dialog", "This was requested on nas.");
        browser.click("dialog button", "Erase");
        browser.wait("the dialog has closed", "!document.querySelector('dialog')");
    }
    browser.wait_for_text("#state", "Safe on 2 machines");
    for path in ["papers@1/passport.jpg", "papers@1/key"] {
        home.cluster[LAPTOP].wait_for_file(path, None);
    }
    assert_eq!(home.read("papers@1/bill"), "a bill");
}
