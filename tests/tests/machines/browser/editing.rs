//! Shared names, the trash, uploads, edits within folders and the search.

use std::{fs, path::PathBuf};

use p2p_tests::{
    browser::Browser,
    process::{Cluster, ScratchDir, text, utf8},
};
use serde_json::json;

use super::{NODE, save_screenshot};

const NAS: usize = 0;
const LAPTOP: usize = 1;

const ENTER: &str = "\u{e007}";
const DOWN: &str = "\u{e015}";
const DELETE: &str = "\u{e017}";
const F2: &str = "\u{e032}";

/// Two machines, and the dashboard of the NAS on a phone.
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

    /// Writes a file, and adds the top of its path under `name`.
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
        let shown = "[...document.querySelectorAll(':is(.row, .preview a) > svg + span')]
            .filter((name) => name.checkVisibility()).map((name) => name.firstChild.data)";
        self.browser
            .wait(&format!("{names:?} are shown"), &format!("`${{{shown}.sort()}}` == {}.sort()", json!(names)));
    }

    /// Selects a row with the keyboard.
    fn select(&self, name: &str) {
        self.browser.run(&format!("document.querySelector('input[value=\"{name}\"]').focus()"));
        self.browser.press(" ");
    }

    /// Follows the page's download link, and returns the disposition and the content.
    fn download(&self) -> String {
        text(&self.browser.run(
            "return fetch(document.querySelector('.actions a').href)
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

pub(super) fn shared_name() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    home.add(LAPTOP, "documents", "first/plan.txt", "plan");
    browser.click(".row", "documents");
    home.wait_for_names(&["plan.txt"]);
    home.cluster[NAS].get("documents", &home.work.join("second"));
    home.add(NAS, "documents", "second/budget.txt", "budget");
    home.wait_for_names(&["budget.txt", "plan.txt"]);
    browser.wait_for_text("#versions li:first-child", "nas");
    browser.wait_for_text("#versions li:last-child", "laptop");

    // The laptop's folder lacks the budget, so its version is the newest but not the current one.
    home.add(LAPTOP, "documents", "first/travel.txt", "travel");
    browser.wait_for_text("#others", "Version 2 (current)");
    home.wait_for_names(&["budget.txt", "plan.txt"]);
    home.assert_fits();
    save_screenshot(browser, "versions");
    browser.click("#back", "Back");
    home.wait_for_names(&["documents"]);
    browser.click(".row", "also changed on laptop");
    browser.click("#others a", "Version 3");
    home.wait_for_names(&["plan.txt", "travel.txt"]);
    assert_eq!(browser.run("return !!document.getElementById('edit')"), false, "only the current one is edited");
    browser.click("#others button", "Make current");
    browser.wait("one version is left", "!document.getElementById('others') && !!document.getElementById('edit')");
    assert_eq!(home.read("documents/travel.txt"), "travel");

    // Namesakes stay apart, even once the same machine has written both.
    home.add(LAPTOP, "home", "laptop/a.txt", "a");
    home.add(NAS, "home", "nas/b.txt", "b");
    browser.click("nav a", "Files");
    browser.wait_for_text(".row", "from nas");
    home.assert_fits();
    browser.click(".row", "from laptop");
    let mut names = vec!["a.txt"];
    for name in ["one", "two"] {
        browser.click("#edit button", "New folder");
        browser.press(&format!("{name}{ENTER}"));
        names.push(name);
        home.wait_for_names(&names);
    }
    let files = ["w", "x", "y", "z"].map(|name| home.write(name, name));
    browser.choose_files("#files", &files.each_ref().map(PathBuf::as_path));
    names.extend(["w", "x", "y", "z"]);
    home.wait_for_names(&names);
    browser.click("#back", "Back");
    browser.wait_for_text(".row", "from nas");
    browser.click(".row", "from laptop");
    home.wait_for_names(&names);
    assert_eq!(home.read("nas/home/b.txt"), "b");
}

pub(super) fn trash() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    home.add(LAPTOP, "thesis", "thesis.txt", "draft");
    home.add(LAPTOP, "thesis", "thesis.txt", "final");
    let remove = || {
        browser.click(".row", "thesis");
        browser.wait_for_text(".preview pre", "final");
        assert!(home.download().contains("\"thesis.txt\""));
        browser.click("#entry button", "Remove");
        browser.wait_for_text("#notice", "Removed thesis.");
        browser.wait_for_text("#empty", "Add your files");
    };
    remove();
    browser.click("#notice button", "Undo");
    browser.wait_for_text("#notice", "Restored thesis.");
    remove();
    browser.click("nav a", "Trash");
    browser.wait_for_text("#removed li", "Kept until");
    browser.wait_for_text("#removed li", "laptop");
    home.assert_fits();
    browser.click("#removed button", "Restore");
    browser.wait_for_text("#removed", "The trash is empty.");
    browser.wait_for_text("#notice", "Restored thesis.");
    assert_eq!([home.read("thesis@1"), home.read("thesis")], ["draft", "final"]);
}

pub(super) fn taken_names() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    let picture = |content: &str| home.write(&format!("{content}/image.jpg"), content);
    home.add(LAPTOP, "image.jpg", "image.jpg", "one");
    browser.choose_files("#files", &[&picture("one")]);
    browser.wait_for_text("#uploads", "Already there. Safe on 2 machines");
    browser.run(
        "const { send } = XMLHttpRequest.prototype;
        XMLHttpRequest.prototype.send = function (body) { window.lastUpload = this.upload; send.call(this, body); };",
    );
    browser.choose_files("#files", &[&picture("two")]);
    browser.wait_for_text("#uploads", "Is this its next version?");
    // A late report of progress must not replace the question.
    browser.run("lastUpload.dispatchEvent(new ProgressEvent('progress', { loaded: 1, total: 1 }))");
    browser.wait_for_text("#uploads", "Is this its next version?");
    home.assert_fits();
    browser.click("#uploads button", "Next version");
    browser.wait_for_text("#uploads .good", "Safe on 2 machines");
    assert_eq!([home.read("image.jpg@1"), home.read("image.jpg")], ["one", "two"]);
    browser.choose_files("#files", &[&picture("three")]);
    browser.click("#uploads button", "Keep both");
    browser.wait_for_text("#uploads", "Added as image (2).jpg.");

    // These are more than the daemon takes at once.
    let several: Vec<_> = (0..10).map(|number| picture(&number.to_string())).collect();
    let several: Vec<_> = several.iter().map(PathBuf::as_path).collect();
    browser.choose_files("#files", &several);
    browser.wait_for_text("#count", "12 items");
    browser.wait_for_text("#uploads", "Added as image (12).jpg.");

    home.cluster[NAS].json(["mkdir", "album"]);
    browser.click(".row", "album");
    browser.wait_for_text(".preview", "This folder is empty.");
    browser.choose_files("#files", &several);
    browser.wait_for_text("#uploads", "Added, 9 under a numbered name.");
    assert_eq!(home.read("album@2/image (10).jpg"), "9", "all make one version");
}

pub(super) fn encrypted() {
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
    browser.click(".listing a", "2026");
    home.wait_for_names(&["may.txt"]);
    assert!(home.download().contains("Dear diary"));
    browser.choose_files("#files", &[&file]);
    browser.wait_for_text("#uploads", "Already there.");
    browser.choose_files("#files", &[&file, &home.write("june.txt", "Sunshine")]);
    home.wait_for_names(&["june.txt", "may.txt"]);
    browser.click(".listing a", "june.txt");
    browser.wait_for_text(".preview pre", "Sunshine");
    browser.wait_for_text("#entry", "encrypted");
    assert!(home.download().ends_with("june.txtSunshine"));
}

pub(super) fn edit_folder() {
    let home = PhoneAtHome::start();
    let browser = &home.browser;
    browser.click("button", "New folder");
    browser.press(&format!("papers{ENTER}"));
    browser.click(".row", "papers");
    browser.wait_for_text(".preview", "This folder is empty.");
    let [a, b, c] = ["a.txt", "b.txt", "c.txt"].map(|name| home.write(name, name));
    browser.choose_files("#files", &[&a, &b, &c]);
    browser.wait_for_text("#uploads", "3 items Safe on 2 machines");
    home.wait_for_names(&["a.txt", "b.txt", "c.txt"]);
    browser.choose_files("#files", &[&home.write("a.txt", "second")]);
    browser.click("#uploads button", "Next version");
    browser.click("#uploads .done button", "✕");
    browser.click("#edit button", "New folder");
    browser.press(&format!(" <b>Grüße #1 {ENTER}"));
    let folder = "<b>Grüße #1";
    home.wait_for_names(&[folder, "a.txt", "b.txt", "c.txt"]);

    home.select("c.txt");
    browser.press(&format!("{F2}b{ENTER}"));
    browser.wait_for_text("dialog .bad", "b.txt exists already.");
    home.assert_fits();
    browser.press(&format!("ill{ENTER}"));
    home.wait_for_names(&[folder, "a.txt", "b.txt", "bill.txt"]);

    // The selection and the focus outlast another machine's change.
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
    browser.click("dialog button", folder);
    browser.click("dialog button", "Move here");
    browser.wait_for_text("#notice", "Moved 2 items");
    home.wait_for_names(&[folder, "c.txt"]);
    assert_eq!(home.read(&format!("papers/{folder}/a.txt")), "second");

    // Undo does not take back a later change unasked.
    home.select("c.txt");
    browser.press(DELETE);
    browser.wait_for_text("#notice", "Removed c.txt.");
    home.cluster[LAPTOP].json(["mkdir", "papers/later"]);
    home.wait_for_names(&[folder, "later"]);
    browser.click("#notice button", "Undo");
    browser.wait_for_text("dialog", "papers has other changes too.");
    browser.click("dialog button", "Cancel");

    home.write("scans/2026/one.txt", "one");
    browser.choose_files("#folder", &[&home.work.join("scans")]);
    home.wait_for_names(&[folder, "later", "scans"]);

    home.add(LAPTOP, "loose.txt", "loose.txt", "loose");
    browser.click("#back", "Back");
    browser.click(".row", "loose.txt");
    browser.click("#whole button", "Rename");
    browser.wait_for_text("dialog", "Rename loose.txt");
    browser.press(&format!("filed{ENTER}"));
    browser.click(".row", "filed.txt");
    browser.click("#whole button", "Move");
    ["papers", "later", "Move here"].into_iter().for_each(|step| browser.click("dialog button", step));
    home.wait_for_names(&["papers"]);
    assert_eq!(home.read("papers/later/filed.txt"), "loose");
}

pub(super) fn search() {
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

pub(super) fn synced_folder() {
    let home = PhoneAtHome::start();
    (0..25).for_each(|number| drop(home.write(&format!("docs/old/{number}"), "text")));
    home.cluster[NAS].json(["sync", utf8(&home.work.join("docs"))]);
    home.browser.wait_for_text("#synced", "in step since");
    fs::remove_dir_all(home.work.join("docs/old")).expect("remove dir");
    home.browser.wait_for_text("#synced", "25 files vanished");
    home.assert_fits();
    home.browser.click("#synced button", "Remove them");
    home.browser.wait_for_text("#synced", "in step since");
    home.cluster[LAPTOP].wait_for_file("docs/old/0", None);
}

pub(super) fn photos() {
    let home = PhoneAtHome::start();
    let pictures: Vec<_> =
        (0..300).map(|number| home.write(&format!("IMG_{number}.jpg"), &format!("picture {number}"))).collect();
    // A locked screen breaks the connection: the third request before it is sent, the fifth before its answer is read.
    home.browser.run(
        "const send = XMLHttpRequest.prototype.send;
        let count = 0;
        XMLHttpRequest.prototype.send = function (body) {
            if (++count === 5) this.addEventListener('readystatechange', () => this.readyState === 2 && this.abort());
            send.call(this, body);
            if (count === 3) this.abort();
        };",
    );
    home.browser.choose_files("#photos", &pictures.iter().map(PathBuf::as_path).collect::<Vec<_>>());
    home.browser.wait_for_text(".batch .good", "300 of 300 files safe in Photos");
    home.assert_fits();
    assert_eq!(home.cluster[LAPTOP].json_lines(["ls", "Photos"]).len(), 300, "no picture is there twice");
    assert_eq!(home.read("Photos/IMG_299.jpg"), "picture 299");
}
