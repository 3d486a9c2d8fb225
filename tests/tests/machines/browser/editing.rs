//! Tests the dashboard's folder listing: sorting, selection, edits and search.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use p2p_tests::{
    browser::Browser,
    process::{Cluster, ScratchDir, TIMEOUT, text, utf8, wait_until},
};
use serde_json::json;

use super::NODE;

const NAS: usize = 0;
const LAPTOP: usize = 1;

const ENTER: &str = "\u{e007}";
const END: &str = "\u{e010}";
const DOWN: &str = "\u{e015}";
const DELETE: &str = "\u{e017}";
const F2: &str = "\u{e032}";

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("encrypted_names_open_for_members", encrypted),
        ("folder_is_edited_by_keyboard_at_a_phones_width", edit_folder),
        ("renamed_file_is_left_although_the_answer_comes_late", late_answer),
        ("search_finds_files_within_folders", search),
        ("long_folder_is_sorted_searched_and_downloaded_as_zip", long_folder),
    ]
}

/// Two machines, and a phone-sized browser that shows the NAS's dashboard.
struct PhoneAtHome {
    browser: Browser,
    cluster: Cluster,
    work: ScratchDir,
}

impl PhoneAtHome {
    fn start() -> Self {
        let cluster = Cluster::start_with(NODE, 2, |index, options| {
            options.arguments(["--label", ["nas", "laptop"][index], "--replicas", "2"])
        });
        let work = ScratchDir::new("editing");
        let browser = Browser::start(&work.join("profile"), 500, 900);
        browser.open(&text(&cluster[NAS].json(["web"])["url"]));
        browser.set_viewport(360, 700);
        browser.wait_for_text("#empty", "Add your files");
        Self { browser, cluster, work }
    }

    fn write(&self, path: &str, content: &str) -> PathBuf {
        let path = self.work.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create dir");
        fs::write(&path, content).expect("write file");
        path
    }

    /// Writes a file, and adds the first component of its path under `name`.
    fn add(&self, machine: usize, name: &str, path: &str, content: &str) {
        self.write(path, content);
        let top = self.work.join(path.split('/').next().expect("a name"));
        self.cluster[machine].json(["add", "--name", name, utf8(&top)]);
    }

    #[track_caller]
    fn read(&self, reference: &str) -> String {
        self.cluster[LAPTOP].run(["cat", reference]).ok().text().trim().to_owned()
    }

    /// Waits until the list of all files, or the open folder, shows exactly these names.
    #[track_caller]
    fn wait_for_names(&self, names: &[&str]) {
        self.browser.wait("no dialog is open", "!document.querySelector('dialog')");
        let shown = "[...document.querySelectorAll('.row')]
            .filter((row) => row.checkVisibility()).map((row) => row.dataset.name)";
        self.browser
            .wait(&format!("{names:?} are shown"), &format!("`${{{shown}.sort()}}` == {}.sort()", json!(names)));
    }

    /// Selects a row with the keyboard.
    fn select(&self, name: &str) {
        self.browser.run(&format!("document.querySelector('input[value=\"{name}\"]').focus()"));
        self.browser.press(" ");
    }

    /// Chooses an action from the menu of the open file or folder.
    fn choose(&self, action: &str) {
        self.browser.click("#entry [aria-label='More actions']", "");
        self.browser.click(".popup button", action);
    }

    fn new_folder(&self, name: &str) {
        self.browser.click("button.add", "Add");
        self.browser.click(".popup button", "New folder");
        self.browser.press(&format!("{name}{ENTER}"));
    }

    /// Returns the ZIP archive that the browser downloads when `start` runs. The archive is not compressed, so the text
    /// of its files can be searched.
    fn saved_zip(&self, start: impl FnOnce()) -> String {
        let downloads = ScratchDir::new("downloads");
        let folder = downloads.join("saved");
        self.browser.devtools("Browser.setDownloadBehavior", &json!({"behavior": "allow", "downloadPath": folder}));
        start();
        let archive = wait_until("the archive is saved", TIMEOUT, || {
            let mut files = fs::read_dir(&folder).into_iter().flatten().flatten().map(|file| file.path());
            let path = files.find(|path| path.extension().is_some_and(|extension| extension == "zip"));
            path.and_then(|path| fs::read(path).ok()).filter(|bytes| bytes.starts_with(b"PK")).ok_or("none".to_owned())
        });
        String::from_utf8_lossy(&archive).into_owned()
    }

    /// Fetches the page's download link, and returns the `Content-Disposition` header and the content.
    fn download(&self) -> String {
        text(&self.browser.run(
            "return fetch(document.querySelector('#download').href)
                .then(async (response) => response.headers.get('content-disposition') + await response.text())",
        ))
    }

    #[track_caller]
    fn assert_fits(&self) {
        let outside = "return [...document.querySelectorAll('a, button, input')]
            .filter((control) => control.getBoundingClientRect().right > 360).map((control) => control.outerHTML)";
        assert_eq!(self.browser.run(outside), json!([]));
    }
}

fn encrypted() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    let file = home.write("diary/2026/may.txt", "Dear diary");
    for (name, path) in [("diary", &home.work.join("diary")), ("note.txt", &file)] {
        home.cluster[LAPTOP].json(["add", "--encrypt", "--name", name, utf8(path)]);
    }
    browser.click(".row", "note.txt");
    browser.wait_for_text(".preview pre", "Dear diary");
    browser.click("#back", "Back");
    browser.click(".row", "diary");
    browser.click("#entry .row", "2026");
    home.wait_for_names(&["may.txt"]);
    assert!(home.saved_zip(|| home.choose("Download as ZIP")).contains("Dear diary"));
    browser.choose_files("#files", &[&file]);
    browser.wait_for_text("#uploads", "Already there.");
    browser.choose_files("#files", &[&file, &home.write("june.txt", "Sunshine")]);
    home.wait_for_names(&["june.txt", "may.txt"]);
    browser.click("#entry .row", "june.txt");
    browser.wait_for_text(".preview pre", "Sunshine");
    browser.wait_for_text("#entry", "encrypted");
    assert!(home.download().ends_with("june.txtSunshine"));
}

fn edit_folder() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    home.new_folder("papers");
    browser.click(".row", "papers");
    browser.wait_for_text(".preview", "This folder is empty.");
    browser.assert_accessible("empty folder");
    let [a, b, c] = ["a.txt", "b.txt", "c.txt"].map(|name| home.write(name, name));
    browser.choose_files("#files", &[&a, &b, &c]);
    browser.wait_for_text("#uploads .good", "3 of 3 files safe");
    home.wait_for_names(&["a.txt", "b.txt", "c.txt"]);
    browser.choose_files("#files", &[&home.write("a.txt", "second")]);
    browser.click("#uploads button", "Replace");
    browser.click("#uploads .done button", "✕");
    home.new_folder(" <b>Grüße #1 ");
    let folder = "<b>Grüße #1";
    home.wait_for_names(&[folder, "a.txt", "b.txt", "c.txt"]);

    home.select("c.txt");
    browser.press(&format!("{F2}b{ENTER}"));
    browser.wait_for_text("dialog .bad", "b.txt already exists.");
    home.assert_fits();
    browser.assert_accessible("rename");
    browser.press(&format!("ill{ENTER}"));
    home.wait_for_names(&[folder, "a.txt", "b.txt", "bill.txt"]);

    // The selection and the focus are preserved when another machine changes the folder.
    home.select("a.txt");
    home.cluster[LAPTOP].json(["mv", "papers/bill.txt", "papers/c.txt"]);
    home.wait_for_names(&[folder, "a.txt", "b.txt", "c.txt"]);
    home.assert_fits();
    browser.press(&format!("{DOWN} {DELETE}"));
    browser.wait_for_text("#notice", "Removed 2 items.");
    home.wait_for_names(&[folder, "c.txt"]);
    browser.press(ENTER);
    home.wait_for_names(&[folder, "a.txt", "b.txt", "c.txt"]);

    home.select("a.txt");
    home.select("b.txt");
    browser.click("#edit button", "Move");
    browser.wait_for_text("dialog button", folder);
    home.assert_fits();
    browser.assert_accessible("move");
    browser.click("dialog button", folder);
    browser.click("dialog button", "Move here");
    browser.wait_for_text("#notice", "Moved 2 items");
    home.wait_for_names(&[folder, "c.txt"]);
    assert_eq!(home.read(&format!("papers/{folder}/a.txt")), "second");

    // Undo does not revert a change that was made after the undone action.
    home.select("c.txt");
    browser.press(DELETE);
    browser.wait_for_text("#notice", "Removed c.txt.");
    home.cluster[LAPTOP].json(["mkdir", "papers/later"]);
    home.wait_for_names(&[folder, "later"]);
    browser.click("#notice button", "Undo");
    home.wait_for_names(&[folder, "c.txt", "later"]);

    browser.click("[data-name='c.txt'] button", "");
    browser.click(".popup button", "Move");
    ["later", "Move here"].into_iter().for_each(|step| browser.click("dialog button", step));
    home.wait_for_names(&[folder, "later"]);
    browser.click("#notice button", "Undo");
    home.wait_for_names(&[folder, "c.txt", "later"]);

    home.write("scans/2026/one.txt", "one");
    browser.choose_files("#folder", &[&home.work.join("scans")]);
    home.wait_for_names(&[folder, "c.txt", "later", "scans"]);

    home.add(LAPTOP, "loose.txt", "loose.txt", "loose");
    browser.click("#back", "Back");
    browser.click(".row", "loose.txt");
    home.choose("Rename");
    browser.wait_for_text("dialog", "Rename loose.txt");
    browser.press(&format!("filed{ENTER}"));
    browser.click(".row", "filed.txt");
    home.choose("Move");
    ["papers", "later", "Move here"].into_iter().for_each(|step| browser.click("dialog button", step));
    home.wait_for_names(&["papers"]);
    assert_eq!(home.read("papers/later/filed.txt"), "loose");

    browser.click("[data-name=papers] button", "");
    browser.click(".popup button", "Rename");
    browser.press(&format!("mistake{ENTER}"));
    home.wait_for_names(&["mistake"]);
    browser.click("#notice button", "Undo");
    home.wait_for_names(&["papers"]);
    assert!(home.cluster[NAS].json_lines(["history", "papers"]).len() > 5, "the earlier versions come back too");
}

fn late_answer() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    home.add(NAS, "loose.txt", "loose.txt", "loose");
    browser.click(".row", "loose.txt");
    browser.run(
        "const send = window.fetch;
        const released = new Promise((resolve) => { window.release = resolve; });
        window.fetch = async (url, options) => {
            const answer = await send(url, options);
            if (url === 'api/v1/mv') await released;
            return answer;
        };",
    );
    home.choose("Rename");
    browser.wait_for_text("dialog", "Rename loose.txt");
    browser.press(&format!("filed{ENTER}"));
    browser.wait_for_text(".preview", "There is no such file");
    browser.run("window.release()");
    home.wait_for_names(&["filed.txt"]);
}

fn search() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    home.add(LAPTOP, "home", "laptop/2025/Gebu\u{308}hren.txt", "old fees");
    home.add(NAS, "home", "nas/2026/Gebühren.txt", "new fees");
    home.write("unnamed/gebühr.txt", "one fee");
    home.cluster[LAPTOP].add(&home.work.join("unnamed"));
    browser.wait_for_text("#count", "3 items");
    browser.run("document.getElementById('search').focus()");
    browser.press("gebühr");
    browser.wait_for_text("#count", "3 results");
    home.assert_fits();
    for (place, content) in [("home / 2025", "old fees"), ("home / 2026", "new fees"), ("in unnamed", "one fee")] {
        browser.click(".row", place);
        browser.wait_for_text(".preview pre", content);
        browser.click("nav a", "Files");
    }
}

fn long_folder() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    for number in 1..=250 {
        home.write(&format!("bills/bill {number}.txt"), &format!("amount {number};"));
    }
    home.write("bills/paid/bill 249 again.txt", "twice");
    let contract = fs::File::open(home.write("bills/contract.pdf", &"long ".repeat(400))).expect("open file");
    contract.set_modified(UNIX_EPOCH + Duration::from_secs(1_560_000_000)).expect("set time");
    home.cluster[NAS].json(["add", "--preserve", "--name", "bills", utf8(&home.work.join("bills"))]);
    let wait_for_row =
        |position: u32, text| browser.wait_for_text(&format!("#entry [aria-posinset='{position}']"), text);
    browser.click(".row", "bills");
    wait_for_row(1, "paid");
    wait_for_row(3, "bill 2.txt");

    home.select("bill 2.txt");
    browser.press(END);
    browser.wait_for_text(".row:focus-within:has([aria-label=PDF]) .brief", "2019");
    assert_eq!(browser.run("return document.querySelectorAll('.row').length < 50"), true, "only rows near the screen");
    home.select("bill 250.txt");
    browser.wait_for_text("#edit", "2 selected");
    let archive = home.saved_zip(|| browser.click("#edit button", "Download ZIP"));
    assert!(archive.contains("amount 2;") && archive.contains("amount 250;"), "{archive}");
    assert_eq!(archive.matches("amount").count(), 2);

    browser.click("[aria-label='Clear the selection']", "");
    let scrolled = browser.run("return main.scrollTop");
    browser.click(".row", "bill 249.txt");
    browser.wait_for_text(".preview pre", "amount 249;");
    browser.run("history.back()");
    browser.wait_for_text(".row", "bill 249.txt");
    assert_eq!(browser.run("return main.scrollTop"), scrolled);
    browser.click("[aria-label='Select all']", "");
    browser.wait_for_text("#edit", "252 selected");

    browser.click(".columns button", "Size");
    wait_for_row(2, "contract.pdf");
    browser.click(".columns button", "Name");
    wait_for_row(2, "bill 1.txt");
    browser.assert_accessible("rows with a selection");
    browser.click("[aria-label=Sort]", "");
    browser.assert_accessible("menu");
    browser.click(".popup button", "Modified, oldest first");
    wait_for_row(2, "contract.pdf");

    browser.run("document.querySelector('#entry [type=search]').focus()");
    browser.press("BILL 249");
    home.wait_for_names(&["bill 249.txt", "bill 249 again.txt"]);
    browser.click(".row", "in paid");
    browser.wait_for_text(".preview pre", "twice");
}
