//! Tests uploads in the dashboard: the Add button, drag and drop, and unreliable connections.

use std::{
    fs::{self, File},
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use p2p_tests::{
    browser::Browser,
    process::{
        Cluster, Daemon, ScratchDir, TIMEOUT, prometheus::fixed_address, text, tree, utf8, wait::check, wait_until,
    },
};
use serde_json::json;

use crate::NODE;

const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";
const DOWN: &str = "\u{e015}";

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("file_can_be_uploaded_and_removed_and_folders_can_be_dropped", upload_and_remove),
        ("upload_asks_about_a_taken_name_or_keeps_both", taken_names),
        ("upload_resumes_in_mid_file_and_outlasts_a_restart", resume),
        ("upload_follows_its_folder_through_a_rename", renamed_folder),
        ("hundreds_of_photos_outlast_broken_connections", photos),
    ]
}

/// A cluster in which each machine stores a copy, and a phone-sized browser that shows the first machine's dashboard.
struct Uploader {
    browser: Browser,
    cluster: Cluster,
    work: ScratchDir,
}

impl Uploader {
    fn start(machines: usize) -> Self {
        let cluster = Cluster::start_with(NODE, machines, |_, options| {
            options.arguments(["--replicas", &machines.to_string(), "--http", &fixed_address().to_string()])
        });
        let work = ScratchDir::new("uploads");
        let browser = Browser::start(&work.join("profile"), 500, 900);
        browser.open(&text(&cluster[0].json(["web"])["url"]));
        browser.set_viewport(360, 700);
        browser.wait_for_text("#empty", "Add your files");
        Self { browser, cluster, work }
    }

    fn last_machine(&self) -> &Daemon {
        self.cluster.nodes.last().expect("a machine")
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.work.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create dir");
        fs::write(&path, content).expect("write file");
        path
    }

    #[track_caller]
    fn read(&self, reference: &str) -> String {
        self.last_machine().run(["cat", reference]).ok().text().trim().to_owned()
    }

    #[track_caller]
    fn count(&self, command: &str, reference: &str) -> usize {
        self.last_machine().json_lines([command, reference]).len()
    }

    fn choose(&self, input: &str, files: &[PathBuf]) {
        self.browser.choose_files(input, &files.iter().map(PathBuf::as_path).collect::<Vec<_>>());
    }

    fn drag(&self, steps: &[&str], files: &[PathBuf]) {
        let data = json!({"items": [], "files": files, "dragOperationsMask": 1});
        for step in steps {
            self.browser.devtools("Input.dispatchDragEvent", &json!({"type": step, "x": 150, "y": 300, "data": data}));
        }
    }

    /// Injects `connection.js`, whose `connection` object simulates network faults until the page is reloaded.
    fn control_connection(&self) {
        self.browser.wait("the page takes files", "!!document.getElementById('files')");
        self.browser.run(include_str!("connection.js"));
    }

    /// Uploads `files`, and loses the connection after a million bytes.
    fn upload_partly(&self, files: &[PathBuf]) {
        self.browser.run("connection.sentBytes = 0; connection.limit = 1e6");
        self.choose("#files", files);
        self.browser.wait_for_text("#uploads", "waiting for the connection");
    }

    fn reconnect(&self) {
        self.browser.run("connection.sentBytes = 0; connection.limit = Infinity; dispatchEvent(new Event('online'))");
    }
}

fn upload_and_remove() {
    let home = Uploader::start(3);
    let browser = &home.browser;
    let first = "[...document.querySelectorAll('main :is(button, input, a)')].find((e) => e.checkVisibility())";
    assert_eq!(browser.run(&format!("return {first}.textContent")), "Add another machine");
    browser.click("button", "Add another machine");
    browser.wait_for_text(".join code", "p2p-node daemon --join ");
    browser.wait("the QR code is shown", "document.querySelector('.join img')?.naturalWidth > 0");

    let film = home.write("a film.bin", tree::seeded_bytes(3, 9_000_000));
    browser.choose_files("#files", &[&film]);
    browser.wait_for_text("#uploads .good", "Safe on 3 machines");
    browser.wait_for_text(".row", "a film.bin");
    let listed = home.last_machine().json(["ls"]);
    assert_eq!(listed["name"], "a film.bin");
    home.last_machine().assert_serves(&text(&listed["cid"]), &film);
    use_menu_by_keyboard(browser);

    browser.click(".row", "a film.bin");
    browser.click("#entry [aria-label='More actions']", "");
    browser.click(".popup button", "Remove");
    wait_until("the entry is removed on the peer", TIMEOUT, || {
        let listed = home.last_machine().json_lines(["ls"]);
        check(listed.is_empty(), format!("{listed:?}"))
    });
    browser.wait_for_text("#empty", "Add your files");
    drop_folder(&home);
}

fn use_menu_by_keyboard(browser: &Browser) {
    let focused = || text(&browser.run("return document.activeElement.textContent"));
    browser.run(
        "document.querySelector('button.add').focus();
        document.getElementById('photo-files').onclick = () => { window.choosesPhotos = true; return false; };",
    );
    browser.press(ENTER);
    assert_eq!(focused(), "Upload files");
    browser.assert_accessible("add menu");
    browser.press(ESCAPE);
    assert_eq!(focused(), "Add");
    browser.press(&format!("{ENTER}{DOWN}{ENTER}"));
    browser.wait("the gallery is opened", "window.choosesPhotos");
}

fn drop_folder(home: &Uploader) {
    let browser = &home.browser;
    let top = "<b>Grüße #1 ?%@x";
    let letter = home.write(&format!("{top}/a+b &c=%2F@2 日本.txt"), "letter");
    let in_2001 = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    File::open(letter).and_then(|file| file.set_modified(in_2001)).expect("set time");
    home.write(&format!("{top}/deep/er/empty file"), "");
    fs::create_dir(home.work.join(top).join("empty folder")).expect("create dir");
    let dropped = [home.work.join(top), home.write("loose.txt", "loose")];
    home.drag(&["dragEnter", "dragOver"], &dropped);
    browser.wait_for_text("#drop", "Drop to add to your files");
    browser.assert_accessible("drop");
    home.drag(&["drop"], &dropped);
    browser.wait_for_text("#uploads .good", &format!("2 of 2 files safe in {top}"));
    browser.wait_for_text("#uploads", "loose.txt Safe on 3 machines");
    home.last_machine().get(top, &home.work.join("copy"));
    tree::assert_same(&home.work.join(top), &home.work.join("copy"));

    browser.set_viewport(1280, 800);
    browser.click(".row", top);
    browser.wait_for_text("#entry .row", "2001");
    browser.click("#entry .row", "日本.txt");
    browser.wait_for_text(".preview pre", "letter");
    home.drag(&["dragEnter", "dragOver"], &dropped);
    browser.wait_for_text("#drop.refused", "");
}

fn taken_names() {
    let home = Uploader::start(2);
    let browser = &home.browser;
    let picture = |content: &str| home.write(&format!("{content}/image.jpg"), content);
    home.last_machine().json(["add", "--name", "image.jpg", utf8(&picture("one"))]);
    home.choose("#files", &[picture("one")]);
    browser.wait_for_text("#uploads", "Already there. Safe on 2 machines");

    // Intercept the dialog's 30-second timer, so that it expires only when the test calls `expire`.
    browser.run(
        "const real = setTimeout;
        window.setTimeout = (run, delay) => (delay === 30000 ? void (window.expire = run) : real(run, delay));",
    );
    home.choose("#files", &[picture("two")]);
    browser.wait_for_text("#uploads", "image.jpg already exists with different content. Replace it?");
    browser.assert_accessible("upload question");
    browser.click("#uploads button", "Replace");
    browser.wait_for_text("#uploads .good", "Safe on 2 machines");
    assert_eq!([home.read("image.jpg@1"), home.read("image.jpg")], ["one", "two"]);
    home.choose("#files", &[picture("unwanted")]);
    browser.click("#uploads .question button", "Cancel");
    browser.wait_for_text("#uploads .done", "cancelled");
    home.choose("#files", &[picture("three")]);
    browser.click("#uploads button", "Keep both");
    browser.wait_for_text("#uploads", "Added as image (2).jpg.");
    home.choose("#files", &[picture("unanswered")]);
    browser.wait_for_text("#uploads", "Replace it?");
    browser.run("expire()");
    browser.wait_for_text("#uploads", "Added as image (3).jpg.");
    home.choose("#files", &[picture("closed")]);
    browser.wait_for_text("#uploads", "Replace it?");
    browser.reload();
    browser.wait_for_text(".row", "image (4).jpg");

    let several: Vec<_> = (0..10).map(|number| picture(&number.to_string())).collect();
    home.choose("#files", &several);
    browser.wait_for_text("#uploads .good", "10 of 10 files safe; 10 under a numbered name");
    browser.wait_for_text("#count", "14 items");
    home.write("folders/image.jpg/inside", "inside");
    home.choose("#folder", &[home.work.join("folders/image.jpg")]);
    browser.wait_for_text("#uploads .good", "1 of 1 file safe in image.jpg (2)");

    home.cluster[0].json(["mkdir", "album"]);
    browser.click(".row", "album");
    browser.wait_for_text(".preview", "This folder is empty.");
    home.choose("#files", &several);
    browser.wait_for_text("#uploads .good", "10 of 10 files safe in album; 9 under a numbered name");
    assert_eq!(home.read("album@2/image (10).jpg"), "9", "all make one version");

    // A phone gives a picture a new mtime each time it is selected, so duplicates must be recognised by content.
    home.choose("#photo-files", &[picture("4"), picture("7")]);
    browser.wait_for_text("#uploads .good", "2 already there");
    browser.click("#uploads summary", "Each file");
    browser.wait_for_text("#uploads details", "Already there as image (8).jpg.");
    browser.assert_accessible("upload result");
    assert_eq!(home.count("history", "album"), 2);
}

fn resume() {
    let mut home = Uploader::start(1);
    let films = [0, 1, 2, 3, 4].map(|seed| home.write(&format!("film {seed}"), tree::seeded_bytes(seed, 2_500_000)));
    let finish = |home: &Uploader, film: usize| {
        home.browser.wait_for_text("#uploads .done", &format!("film {film} Only on 1 machine"));
        home.cluster[0].assert_serves(&format!("film {film}"), &films[film]);
        home.browser.run("return connection.sentBytes")
    };
    home.control_connection();
    home.upload_partly(&films[0..1]);
    home.browser.assert_accessible("upload progress");
    home.reconnect();
    assert_eq!(finish(&home, 0), 1_500_000, "only the rest is sent");

    home.upload_partly(&films[1..2]);
    home.browser.reload();
    home.browser.wait_for_text(".row", "film 0");
    home.control_connection();
    home.choose("#files", &films[1..2]);
    assert_eq!(finish(&home, 1), 1_500_000, "a reopened page resumes too");

    home.upload_partly(&films[2..3]);
    home.browser.click("#uploads button", "Cancel");
    home.browser.wait_for_text("#uploads .done", "film 2 cancelled");
    assert_eq!(home.cluster[0].json_lines(["ls"]).len(), 2);
    home.reconnect();
    home.browser.run("connection.maxRequestBytes = 1 << 20");
    home.browser.click("#uploads button", "Try again");
    assert_eq!(finish(&home, 2), 2_500_000, "a cancel discards what was sent");
    home.browser.run("connection.maxRequestBytes = Infinity");

    // The restart loses the staged note and the first part of the film.
    home.upload_partly(&[home.write("note", "staged"), films[3].clone()]);
    home.cluster[0].kill();
    home.reconnect();
    home.cluster[0].restart();
    home.browser.wait_for_text("#uploads .done", "2 of 2 files stored");
    home.cluster[0].assert_serves("film 3", &films[3]);
    assert_eq!(home.read("note"), "staged");

    home.upload_partly(&[home.write("other note", "readable"), films[4].clone()]);
    fs::remove_file(&films[4]).expect("remove file");
    home.reconnect();
    home.browser.wait_for_text("#uploads .failed", "film 4: The file was changed or removed");
    home.browser.assert_accessible("upload failure");
    assert_eq!(home.read("other note"), "readable");
}

fn photos() {
    let home = Uploader::start(2);
    let pictures: Vec<_> =
        (0..300).map(|number| home.write(&format!("IMG_{number}.jpg"), format!("picture {number}"))).collect();
    home.control_connection();
    home.browser.run("connection.lostCommits = 1");
    home.choose("#photo-files", &pictures[..5]);
    home.browser.wait_for_text("#uploads .good", "5 of 5 files safe in Photos");
    home.browser.run("connection.lostRequests = [30, 31, 32, 150]");
    home.choose("#photo-files", &pictures);
    home.browser.wait_for_text("#uploads .good", "300 of 300 files safe in Photos; 5 already there");
    assert_eq!(home.count("ls", "Photos"), 300, "no picture is there twice");
    assert_eq!(home.read("Photos/IMG_299.jpg"), "picture 299");
    // The versions are the empty folder, the first five photos, and the remaining photos. A slow machine publishes one
    // more version after a minute.
    assert!(home.count("history", "Photos") <= 4);
}

fn renamed_folder() {
    for (from, to) in [("Trips/2025", "Trips/Rome"), ("Trips", "Travel")] {
        let home = Uploader::start(1);
        let files = [1, 2, 3, 4, 5].map(|seed| home.write(&format!("film {seed}"), tree::seeded_bytes(seed, 600_000)));
        home.cluster[0].json(["mkdir", "--parents", "Trips/2025"]);
        home.browser.run("location.hash = '#content/Trips/2025'");
        home.browser.wait_for_text("#entry", "This folder is empty.");
        home.control_connection();
        home.upload_partly(&files);
        home.cluster[0].json_lines(["mv", from, to]);
        home.reconnect();
        home.browser.wait_for_text("#uploads .done", "5 of 5 files");
        let folder = "Trips/2025".replace(from, to);
        assert_eq!(home.count("ls", &folder), 5);
        home.cluster[0].run(["ls", from]).expect_code(4);
    }
}
