//! Tests the dashboard's views of file history, folder versions, the trash, conflicts and disk space.

use std::{fs, path::PathBuf};

use p2p_tests::{
    browser::Browser,
    process::{Cluster, ScratchDir, text, utf8},
};
use serde_json::json;

use super::{NODE, at_home, save_screenshot};

pub(super) const NAS: usize = 0;
pub(super) const LAPTOP: usize = 1;

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("name_is_one_row_and_either_side_of_a_conflict_can_be_kept", conflicts),
        ("both_sides_of_a_conflict_can_be_kept", keeping_both),
        ("several_items_are_restored_at_once", restoring_several),
        ("earlier_and_deleted_files_can_be_restored", restoring),
    ]
}

/// Two machines, and a phone-width browser that shows the NAS's dashboard.
pub(super) struct NasDashboard {
    pub(super) browser: Browser,
    pub(super) cluster: Cluster,
    pub(super) work: ScratchDir,
}

impl NasDashboard {
    pub(super) fn start() -> Self {
        let work = ScratchDir::new("past");
        let cluster = Cluster::start_with(NODE, 2, |index, options| {
            let options = at_home(options).environment("HOME", utf8(&work.join("home")));
            options.arguments(["--label", ["nas", "laptop"][index], "--replicas", "2"])
        });
        let browser = Browser::start(&work.join("profile"), 500, 900);
        browser.open(&text(&cluster[NAS].json(["web"])["url"]));
        browser.set_viewport(360, 700);
        browser.wait_for_text("#empty", "Add your files");
        Self { browser, cluster, work }
    }

    pub(super) fn write(&self, path: &str, content: &str) -> PathBuf {
        let path = self.work.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create dir");
        fs::write(&path, content).expect("write file");
        path
    }

    /// Writes a file, and adds the first component of its path under `name`.
    pub(super) fn add(&self, machine: usize, name: &str, path: &str, content: &str) {
        self.write(path, content);
        let top = self.work.join(path.split('/').next().expect("a name"));
        self.cluster[machine].json(["add", "--name", name, utf8(&top)]);
    }

    #[track_caller]
    pub(super) fn read(&self, reference: &str) -> String {
        self.cluster[NAS].run(["cat", reference]).ok().text().trim().to_owned()
    }

    /// Waits until the list of all files, or the open folder, shows exactly these names.
    #[track_caller]
    pub(super) fn wait_for_names(&self, names: &[&str]) {
        self.browser.wait("no dialog is open", "!document.querySelector('dialog')");
        let shown = "[...document.querySelectorAll('.row')]
            .filter((row) => row.checkVisibility()).map((row) => row.dataset.name)";
        self.browser
            .wait(&format!("{names:?} are shown"), &format!("`${{{shown}.sort()}}` == {}.sort()", json!(names)));
    }

    /// Asserts that the view is accessible, and that its controls fit on a phone's screen.
    #[track_caller]
    pub(super) fn assert_usable(&self, view: &str) {
        let outside = "return [...document.querySelectorAll(':is(main, dialog) :is(a, button, input)')]
            .filter((control) => control.getBoundingClientRect().right > 360).map((control) => control.outerHTML)";
        assert_eq!(self.browser.run(outside), json!([]));
        self.browser.assert_accessible(view);
    }

    /// Clicks Undo in the notice that says `done`, and waits for a notice that says `undone`.
    #[track_caller]
    pub(super) fn undo(&self, done: &str, undone: &str) {
        self.browser.wait_for_text("#notice", done);
        self.browser.click("#notice button", "Undo");
        self.browser.wait_for_text("#notice", undone);
    }

    fn remove_open_item(&self) {
        self.browser.click("#entry [aria-label='More actions']", "");
        self.browser.click(".popup button", "Remove");
    }
}

fn conflicts() {
    let home = NasDashboard::start();
    conflicting_versions(&home);
    conflicting_files(&home);
    namesakes(&home);
}

fn conflicting_versions(home: &NasDashboard) {
    let browser = &home.browser;
    home.add(LAPTOP, "documents", "first/plan.txt", "plan");
    browser.click(".row", "documents");
    home.wait_for_names(&["plan.txt"]);
    home.cluster[NAS].get("documents", &home.work.join("second"));
    home.add(NAS, "documents", "second/budget.txt", "budget");
    home.wait_for_names(&["budget.txt", "plan.txt"]);
    browser.click(".tabs button", "Versions");
    browser.wait_for_text("#versions li:first-child", "nas");
    browser.wait_for_text("#versions li:last-child", "laptop");
    browser.click("#back", "");

    // The laptop's folder lacks `budget.txt`, so its version conflicts: it is the newest, but does not become current.
    home.add(LAPTOP, "documents", "first/travel.txt", "travel");
    browser.wait_for_text(".row", "changed on laptop");
    home.wait_for_names(&["documents"]);
    browser.click(".row", "documents");
    browser.wait_for_text("#others", "Version 2 (current)");
    home.wait_for_names(&["budget.txt", "plan.txt"]);
    home.assert_usable("folder in conflict");
    save_screenshot(browser, "versions");
    browser.click("#others a", "Compare them");
    browser.wait_for_text("[aria-label='From nas']", "Only here budget.txt");
    browser.wait_for_text("[aria-label='From laptop']", "Only here travel.txt");
    home.assert_usable("conflicting versions");
    browser.click("[aria-label='From laptop'] button", "Keep this one");
    browser.wait_for_text("#conflicts", "No conflicts.");
    assert_eq!(home.read("documents/travel.txt"), "travel");
    home.undo("Restored documents from version 3.", "Undid the restore of documents.");
    assert_eq!(home.read("documents/budget.txt"), "budget");

    browser.run("location.hash = '#content/documents?version=3'");
    home.wait_for_names(&["plan.txt", "travel.txt"]);
    let editable = "!!document.querySelector('#entry[data-editable]')";
    assert_eq!(browser.run(&format!("return {editable}")), false, "only the current one is edited");
    browser.click("#others button", "Make current");
    browser.wait("the current version is shown", &format!("!document.getElementById('others') && {editable}"));
    assert_eq!(home.read("documents/travel.txt"), "travel");
}

/// Makes conflicting changes on both machines to two text files and a database in the two-way folder `lists`.
pub(super) fn edit_apart(home: &NasDashboard) {
    let sync = |machine: usize, option: &str| {
        let folder = home.work.join(format!("{machine}/lists"));
        home.cluster[machine].json(["sync", option, utf8(&folder)]);
    };
    let edit = |machine: usize, item: &str| {
        for file in ["market #1.txt", "shop.txt"] {
            home.write(&format!("{machine}/lists/{file}"), &format!("bread\n{item}\ntea"));
        }
        home.write(&format!("{machine}/lists/app/db"), &format!("SQLite format 3\0{item:>496}"));
        home.write(&format!("{machine}/lists/app/db-wal"), &format!("{item:>64}"));
    };
    fs::create_dir(home.work.join(LAPTOP.to_string())).expect("create dir");
    edit(NAS, "milk");
    sync(NAS, "--two-way");
    home.cluster[LAPTOP].wait_for_file("lists/shop.txt", Some("bread\nmilk\ntea"));
    sync(LAPTOP, "--two-way");
    sync(LAPTOP, "--pause");
    edit(LAPTOP, "<b>pears");
    edit(NAS, "apples");
    sync(NAS, "--two-way");
    sync(LAPTOP, "--resume");
}

fn keeping_both() {
    let home = NasDashboard::start();
    let browser = &home.browser;
    edit_apart(&home);
    home.add(LAPTOP, "documents", "first/plan.txt", "plan");
    home.cluster[NAS].get("documents", &home.work.join("second"));
    home.add(NAS, "documents", "second/budget.txt", "budget");
    home.add(LAPTOP, "documents", "first/travel.txt", "travel");
    browser.click("nav a", "Conflicts4");
    for title in ["lists / shop.txt", "lists / market #1.txt", "lists / app / db", "documents"] {
        browser.click(&format!("[aria-label='{title}'] button"), "Keep both");
        let path = title.trim_start_matches("lists / ").replace(" / ", "/");
        browser.wait_for_text("#notice", &format!("Kept {path}, along with"));
    }
    browser.wait_for_text("#conflicts", "No conflicts.");
    assert_eq!([home.read("documents/budget.txt"), home.read("documents (laptop)/travel.txt")], ["budget", "travel"]);
    let paths = |folder: &str| -> Vec<_> {
        let lines = home.cluster[NAS].json_lines(["ls", folder]);
        lines.iter().map(|line| format!("{folder}/{}", text(&line["name"]))).collect()
    };
    let mut shops = paths("lists");
    shops.retain(|path| path.contains("shop") && path.ends_with(".txt") && !path.contains("conflict"));
    let both: String = shops.iter().map(|path| home.read(path)).collect();
    assert!(both.contains("apples") && both.contains("pears"), "{shops:?}");
    let moved = paths("lists/app").split_off(1);
    assert_eq!(moved.len(), 3, "{moved:?}");
    assert_eq!(moved[1], format!("{}-wal", moved[0]));
    assert!(home.read(&moved[0]).ends_with(&home.read(&moved[1])), "a database keeps its own log");
    browser.click("nav a", "Files");
    browser.wait("the tab has gone", "!document.querySelector('nav [href=\"#conflicts\"]').checkVisibility()");
}

fn restoring_several() {
    let home = NasDashboard::start();
    let browser = &home.browser;
    // There are more files than a name retains versions.
    let bills: Vec<_> = (0..12).map(|number| format!("papers/bill {number}")).collect();
    for path in bills.iter().map(String::as_str).chain(["papers/old/first", "papers/old/second"]) {
        home.write(path, path);
    }
    home.add(NAS, "papers", "papers/junk", "junk");
    home.add(NAS, "thesis", "thesis.txt", "final");
    home.cluster[NAS].json_lines(["rm", "papers/old/first", "papers/junk", "thesis"]);
    home.cluster[NAS].json_lines(["rm", "papers/old"].into_iter().chain(bills.iter().map(String::as_str)));
    browser.click("nav a", "Trash");
    browser.wait("all are listed", "document.querySelectorAll('#removed li').length == 16");
    browser.click("label", "Select all");
    browser.click("[aria-label='Select junk']", "");
    home.assert_usable("trash with a selection");
    browser.click("button", "Restore 15 items");
    browser.wait_for_text("#notice", "Restored 15 items.");
    for path in ["papers/bill 11", "papers/old/first", "papers/old/second"] {
        assert_eq!(home.read(path), path);
    }
    assert_eq!(home.read("thesis"), "final");
    assert_eq!(home.cluster[NAS].json_lines(["history", "papers"]).len(), 4, "they make one version");
    assert_eq!(home.cluster[NAS].json(["ls", "--removed", "papers"])["path"], "junk");
}

fn conflicting_files(home: &NasDashboard) {
    let browser = &home.browser;
    edit_apart(home);
    browser.click("nav a", "Conflicts");
    let side = |file: &str, number: usize| format!("[aria-label='lists / {file}'] .conflict-side:nth-child({number})");
    let marked = |side: &str| {
        browser.wait_for_text(side, "bread");
        let script = format!("return document.querySelector(\"{side} mark\").textContent");
        format!("bread\n{}tea", text(&browser.run(&script)))
    };
    let file = side("market #1.txt", 1);
    let copy = side("shop.txt", 2);
    let [file_text, copy_text] = [marked(&file), marked(&copy)];
    home.assert_usable("conflicting files");

    let versions = || home.cluster[NAS].json_lines(["history", "lists"]).len();
    let before = versions();
    browser.click(&format!("{} button", side("app / db", 2)), "Keep this one");
    browser.wait_for_text("#notice", "Kept app/db");
    assert_eq!(versions(), before + 1);
    assert!(home.read("lists/app/db").ends_with(&home.read("lists/app/db-wal")), "a database keeps its own log");
    assert_eq!(home.cluster[NAS].json_lines(["ls", "lists/app"]).len(), 2);

    browser.click(&format!("{file} button"), "Keep this one");
    browser.wait_for_text("#notice", "Kept market #1.txt");
    browser.click(&format!("{copy} button"), "Keep this one");
    browser.wait_for_text("#conflicts", "No conflicts.");
    assert_eq!(home.read("lists/market #1.txt"), file_text);
    assert_eq!(home.read("lists/shop.txt"), copy_text);
    assert_eq!(home.cluster[NAS].json_lines(["ls", "lists"]).len(), 3);
    let trash = home.cluster[NAS].run(["ls", "--removed", "lists"]).ok().text();
    assert!(trash.contains("market") && !trash.contains("shop"), "the side that was kept is not deleted: {trash}");
    home.undo("Kept shop.txt", "Restored all versions of shop.txt");
    assert_ne!(home.read("lists/shop.txt"), copy_text);
    assert_eq!(home.cluster[NAS].json_lines(["ls", "lists"]).len(), 4);
    for machine in ["nas", "laptop"] {
        browser.wait_for_text(&format!("[aria-label='lists / shop.txt'] [aria-label='From {machine}']"), "bread");
    }
    browser.click(&format!("{copy} button"), "Keep this one");
    browser.wait_for_text("#conflicts", "No conflicts.");
    assert_eq!(home.read("lists/shop.txt"), copy_text);
}

/// Checks that two unrelated folders with the same name stay separate, even after one machine has written to both.
fn namesakes(home: &NasDashboard) {
    let browser = &home.browser;
    home.add(LAPTOP, "home", "laptop/a.txt", "a");
    home.add(NAS, "home", "nas/b.txt", "b");
    browser.click("nav a", "Files");
    browser.wait_for_text(".row", "from nas");
    browser.click(".row", "from laptop");
    let mut names = vec!["a.txt"];
    home.wait_for_names(&names);
    for name in ["one", "two"] {
        browser.click("button.add", "Add");
        browser.click(".popup button", "New folder");
        browser.wait_for_text("dialog", "New folder");
        browser.press(name);
        browser.click("dialog button", "Create");
        names.push(name);
        home.wait_for_names(&names);
    }
    let files = ["w", "x", "y", "z"].map(|name| home.write(name, name));
    browser.choose_files("#files", &files.each_ref().map(PathBuf::as_path));
    names.extend(["w", "x", "y", "z"]);
    home.wait_for_names(&names);
    browser.click("#back", "");
    browser.wait_for_text(".row", "from nas");
    browser.click(".row", "from laptop");
    home.wait_for_names(&names);
    assert_eq!(home.read("nas/home/b.txt"), "b");
}

fn restoring() {
    let home = NasDashboard::start();
    removed_name(&home);
    earlier_file(&home);
    deleted_paths(&home);
}

fn removed_name(home: &NasDashboard) {
    let browser = &home.browser;
    home.add(LAPTOP, "thesis", "thesis.txt", "draft");
    home.add(LAPTOP, "thesis", "thesis.txt", "final");
    let remove = || {
        browser.click(".row", "thesis");
        browser.wait_for_text(".preview pre", "final");
        let disposition = "return fetch(document.getElementById('download').href)
            .then((response) => response.headers.get('content-disposition'))";
        assert!(text(&browser.run(disposition)).contains("\"thesis.txt\""));
        home.remove_open_item();
        browser.wait_for_text("#empty", "Add your files");
    };
    remove();
    home.undo("Removed thesis.", "Restored thesis.");
    remove();
    browser.click("nav a", "Trash");
    browser.wait_for_text("#removed li", "Kept until");
    browser.wait_for_text("#removed li", "laptop");
    browser.click("#removed button", "Restore");
    browser.wait_for_text("#removed", "The trash is empty.");
    browser.wait_for_text("#notice", "Restored thesis.");
    assert_eq!([home.read("thesis@1"), home.read("thesis")], ["draft", "final"]);
}

const LETTER: &str = "papers/<b>Grüße #1?@2 100%.txt";

fn earlier_file(home: &NasDashboard) {
    let browser = &home.browser;
    home.write(LETTER, "first draft");
    home.cluster[LAPTOP].json(["add", "--encrypt", "--name", "papers", utf8(&home.work.join("papers"))]);
    (2022..2026).for_each(|year| drop(home.write(&format!("papers/taxes/{year}.txt"), &year.to_string())));
    home.add(LAPTOP, "papers", LETTER, "second draft");
    home.add(LAPTOP, "papers", "papers/bill.txt", "bill");
    browser.click("nav a", "Files");
    browser.click(".row", "papers");
    browser.wait_for_text("#entry .row", "bill.txt");
    browser.click(".tabs button", "Versions");
    browser.wait_for_text("#versions li", "Added bill.txt");
    browser.click("#versions summary", "4 added, 1 changed");
    browser.wait_for_text("#versions li", "Changed <b>Grüße");
    home.assert_usable("versions of a folder");

    browser.click("#versions a", "Grüße");
    browser.wait_for_text("#others", "Unchanged since then");
    browser.click("#versions a", "Version 1");
    browser.wait_for_text("#others", "Restore this file");
    browser.wait_for_text("#versions", "Added on laptop");
    home.assert_usable("past of a file");
    browser.click("#versions button", "Restore this file");
    browser.wait("the current version is shown", "!document.getElementById('others')");
    browser.wait_for_text(".preview pre", "first draft");
    assert_eq!([home.read(LETTER), home.read("papers/bill.txt")], ["first draft", "bill"]);
    home.undo("from version 1.", "Undid the restore of");
    browser.wait_for_text(".preview pre", "second draft");
}

fn deleted_paths(home: &NasDashboard) {
    let browser = &home.browser;
    home.remove_open_item();
    browser.wait_for_text("#notice", "Removed <b>Grüße");
    home.cluster[LAPTOP].json_lines(["rm", "papers/taxes", "thesis"]);
    browser.click("nav a", "Trash");
    for name in ["Grüße", "taxes", "thesis"] {
        browser.wait_for_text("#removed li", name);
    }
    let rows = "[...document.querySelectorAll('#removed li')]";
    browser.wait("each has its end date", &format!("{rows}.every((row) => row.textContent.includes('Kept until'))"));
    home.assert_usable("trash");
    home.undo("Removed <b>Grüße", "Restored <b>Grüße");
    assert_eq!(home.read(LETTER), "second draft");
    assert_eq!(home.cluster[NAS].json_lines(["ls", "papers"]).len(), 2, "Undo leaves the later removal alone");
    browser.click("[aria-label='Restore taxes']", "Restore");
    browser.wait_for_text("#notice", "Restored taxes.");
    assert_eq!(home.read("papers/taxes/2025.txt"), "2025");

    browser.open_view("Space");
    browser.wait_for_text("#space li:first-child", "papers");
    browser.wait_for_text("#space li:first-child", "Earlier versions");
    let trash = &home.cluster[NAS].json(["du", "thesis"])["trash"];
    browser.wait_for_text("#space li:last-child", &format!("Trash {trash} B"));
    browser.wait_for_text("#disk-usage", "Copies");
    home.assert_usable("space");
}
