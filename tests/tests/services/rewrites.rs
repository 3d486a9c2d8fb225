//! Tests the detection of mass rewrites, such as by ransomware, in a synced folder. They must be reported with a
//! recovery command that works, and ordinary changes must not be reported.

use std::{fs, ops::Range, path::PathBuf, time::SystemTime};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use chacha20::{
    ChaCha20,
    cipher::{KeyIvInit as _, StreamCipher as _},
};
use p2p_node::api::commands::{get::GetRequest, status::DismissRequest, sync::SyncStartRequest};
use serde_json::{Value, json};

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
};

/// Content that is classified as binary, because it contains a control character.
const SCRAMBLED: &str = "\0scrambled";

/// A household in which `desk` syncs its folder `docs`.
struct SyncedDocs {
    home: Household,
    two_way: bool,
}

impl SyncedDocs {
    async fn with(files: usize, two_way: bool, fields: Value) -> Self {
        let docs = Self { home: Household::found(3).await, two_way };
        for number in 0..files {
            docs.home.write(DESK, &format!("docs/{}/{number}", number % 3), &format!("first {number}"));
        }
        docs.sync(DESK, fields).await;
        docs
    }

    fn file(&self, machine: Machine, number: usize) -> PathBuf {
        self.home.machines.home(machine, &format!("docs/{}/{number}", number % 3))
    }

    async fn sync(&self, machine: Machine, fields: Value) {
        let path = self.home.machines.home(machine, "docs");
        let mut request =
            json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": self.two_way });
        for (name, value) in fields.as_object().expect("an object") {
            request[name] = value.clone();
        }
        self.home.on(machine).command::<SyncStartRequest>(request).await.expect("it is synced");
    }

    /// Changes some files in one version.
    async fn change(
        &self,
        machine: Machine,
        files: Range<usize>,
        change: impl Fn(PathBuf, usize) -> std::io::Result<()>,
    ) {
        self.sync(machine, json!({ "paused": true })).await;
        for number in files {
            change(self.file(machine, number), number).expect("a writable folder");
        }
        self.sync(machine, json!({ "paused": false })).await;
    }

    async fn rewrite(&self, files: Range<usize>, text: &str) {
        self.change(DESK, files, |path, number| fs::write(path, format!("{text} {number}"))).await;
    }

    fn has(&self, machine: Machine, mut files: Range<usize>, text: &str) -> bool {
        files.all(|number| fs::read_to_string(self.file(machine, number)).ok() == Some(format!("{text} {number}")))
    }

    async fn notices(&self, machine: Machine) -> Vec<String> {
        self.home.on(machine).status().await.notices.into_iter().map(|notice| notice.message).collect()
    }

    async fn the_notice(&self) -> String {
        let mut notices = self.notices(DESK).await;
        assert_eq!(notices.len(), 1, "two-way: {}, {notices:?}", self.two_way);
        notices.remove(0)
    }

    async fn assert_quiet(&self, machine: Machine, after: &str) {
        assert_eq!(self.notices(machine).await, [""; 0], "two-way: {}, after {after}", self.two_way);
    }

    async fn nas_has_alerts(&self, count: usize) {
        until("the NAS has heard", async || {
            self.home.on(NAS).status().await.alerts.iter().filter(|alert| alert.kind == "rewritten").count() == count
        })
        .await;
    }

    /// Runs the command in a notice, in the home directory of `desk`.
    async fn obey(&self, notice: &str) {
        let directory = self.home.machines.home(DESK, "");
        let get = async |reference: &str, output: &str, force: bool| {
            let output = directory.join(output);
            let request = json!({ "reference": reference, "output": output, "directory": directory, "force": force });
            self.home.on(DESK).command::<GetRequest>(request).await.expect("it is written");
        };
        let words: Vec<_> = notice.split('`').nth(1).expect("a command").split(' ').collect();
        match words[..] {
            ["p2p-node", "restore", reference] => self.home.restore(DESK, reference).await,
            ["p2p-node", "get", "--force", reference, parent] => get(reference, parent, true).await,
            ["p2p-node", "get", reference, copy] => get(reference, copy, false).await,
            _ => panic!("an unknown command: {notice}"),
        }
        self.sync(DESK, json!({})).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rewriting_is_added_up_reported_until_dismissed_and_undone_by_the_printed_command() {
    for (two_way, encrypt) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut docs = SyncedDocs::with(50, two_way, json!({ "options": { "encrypt": encrypt } })).await;
        docs.rewrite(0..12, SCRAMBLED).await;
        docs.assert_quiet(DESK, "a few files").await;
        docs.home.restart_with(DESK, |_| ()).await;
        docs.rewrite(12..24, SCRAMBLED).await;
        let notice = docs.the_notice().await;
        assert!(notice.starts_with("At least 24 files in docs were rewritten on desk"), "{notice}");

        docs.rewrite(24..50, SCRAMBLED).await;
        docs.home.restart_with(DESK, |_| ()).await;
        assert_eq!(docs.the_notice().await, notice);
        assert_eq!(docs.home.on(NAS).cat("docs/1/49").await.expect("it is synced"), format!("{SCRAMBLED} 49"));
        docs.nas_has_alerts(1).await;

        docs.home.on(DESK).command::<DismissRequest>(json!({})).await.expect("it runs");
        docs.obey(&notice).await;
        assert!(docs.has(DESK, 0..50, "first"), "{notice}");
        assert_eq!(docs.home.on(NAS).cat("docs/1/49").await.expect("it is synced"), "first 49");
        docs.assert_quiet(DESK, "a restore").await;
        docs.nas_has_alerts(0).await;

        docs.rewrite(0..50, "\0scrambled again").await;
        assert_ne!(docs.the_notice().await, notice);
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_get_new_names_with_their_new_content_count() {
    for two_way in [false, true] {
        let docs = SyncedDocs::with(30, two_way, json!({})).await;
        // Too few files are deleted here to trigger the deletion guard.
        let scramble = |path: PathBuf, number| {
            fs::write(path.with_extension("locked"), format!("{SCRAMBLED} {number}"))?;
            fs::remove_file(path)
        };
        docs.change(DESK, 0..9, scramble).await;
        docs.rewrite(9..20, SCRAMBLED).await;
        docs.obey(&docs.the_notice().await).await;
        assert!(docs.has(DESK, 0..30, "first"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_under_another_name_is_fetched_as_a_copy() {
    let docs = SyncedDocs::with(20, false, json!({ "name": "papers" })).await;
    docs.rewrite(0..20, SCRAMBLED).await;
    docs.obey(&docs.the_notice().await).await;
    assert_eq!(fs::read_to_string(docs.home.machines.home(DESK, "restored/1/7")).expect("a copy"), "first 7");
}

#[tokio::test(start_paused = true)]
async fn everyday_changes_are_not_reported() {
    for two_way in [false, true] {
        let docs = SyncedDocs::with(120, two_way, json!({})).await;
        docs.assert_quiet(DESK, "a first sync").await;
        docs.change(DESK, 0..40, |path, _| fs::File::open(path)?.set_modified(SystemTime::UNIX_EPOCH)).await;
        docs.assert_quiet(DESK, "new times").await;
        docs.change(DESK, 40..80, |path, _| fs::rename(&path, path.with_extension("txt"))).await;
        docs.assert_quiet(DESK, "moves").await;
        docs.rewrite(120..160, "new").await;
        docs.assert_quiet(DESK, "new files").await;
        docs.sync(DESK, json!({ "options": { "encrypt": true } })).await;
        docs.assert_quiet(DESK, "a new key").await;
        for text in ["\0second", "\0and third"] {
            docs.rewrite(0..25, text).await;
        }
        docs.assert_quiet(DESK, "a small share of the folder, twice").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_merges_rewritten_files_reports_none() {
    let mut docs = SyncedDocs::with(30, true, json!({})).await;
    docs.sync(PI, json!({})).await;
    docs.home.machines.move_to(PI, 1);
    until("pi is alone", async || docs.home.on(PI).status().await.peers == 0).await;
    docs.rewrite(0..25, SCRAMBLED).await;
    docs.change(PI, 28..29, |path, _| fs::write(path, "edited 28")).await;
    docs.home.machines.move_to(PI, 0);
    until("pi is back", async || docs.home.on(PI).status().await.peers == 2).await;
    docs.change(PI, 29..30, |path, _| fs::write(path, "edited 29")).await;
    until("both have all", async || docs.has(PI, 0..25, SCRAMBLED) && docs.has(DESK, 28..30, "edited")).await;
    docs.the_notice().await;
    for machine in [NAS, PI] {
        docs.assert_quiet(machine, "a merge").await;
    }
}

fn encrypt(mut bytes: Vec<u8>, part: Range<usize>) -> Vec<u8> {
    let key = blake3::hash(&bytes);
    let part = part.start.min(bytes.len())..part.end.min(bytes.len());
    ChaCha20::new(key.as_bytes().into(), &[0; 12].into()).apply_keystream(&mut bytes[part]);
    bytes
}

fn as_base64(bytes: &[u8]) -> Vec<u8> {
    BASE64_STANDARD.encode(bytes).as_bytes().chunks(76).flat_map(|line| [line, b"\n"].concat()).collect()
}

fn formatted(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend(b"// formatted\n");
    bytes
}

#[tokio::test(start_paused = true)]
async fn encryption_of_any_part_is_reported_and_text_that_stays_text_is_not() {
    type Rewrite = fn(Vec<u8>, usize) -> Vec<u8>;
    const ALL: Range<usize> = 0..usize::MAX;
    const FILES: usize = 30;
    let rewrites: [(&str, Rewrite, bool); 9] = [
        ("whole files", |text, _| encrypt(text, ALL), true),
        ("their first 4 KiB", |text, _| encrypt(text, 0..4096), true),
        ("all but 64 bytes", |text, _| encrypt(text, 64..usize::MAX), true),
        ("all but 8 KiB", |text, _| encrypt(text, 8192..usize::MAX), true),
        ("base64", |text, _| as_base64(&encrypt(text, ALL)), true),
        (
            "hex",
            |text, _| encrypt(text, ALL).iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect(),
            true,
        ),
        ("one in five", |text, number| if number % 5 == 0 { encrypt(text, ALL) } else { formatted(text) }, true),
        ("one in fifteen", |text, number| if number % 15 == 0 { encrypt(text, ALL) } else { formatted(text) }, false),
        ("a formatter", |text, _| formatted(text), false),
    ];
    for (two_way, renames) in [(false, false), (false, true), (true, false), (true, true)] {
        let docs = SyncedDocs::with(FILES, two_way, json!({})).await;
        for (round, (what, rewrite, is_reported)) in rewrites.into_iter().enumerate() {
            let text = |number: usize| {
                // One file has several chunks.
                let lines = if number == 1 { 40_000 } else { 300 + 10 * number };
                format!("let value_{number} = compute({round}, \"text\");\n").repeat(lines).into_bytes()
            };
            let reset = |path: PathBuf, number| {
                let _absent = fs::remove_file(path.with_extension("locked"));
                fs::write(path, text(number))
            };
            docs.change(DESK, 0..FILES, reset).await;
            docs.sync(DESK, json!({ "confirm": true })).await;
            docs.home.on(DESK).command::<DismissRequest>(json!({})).await.expect("it runs");

            // Only a few files are renamed, so as not to trigger the deletion guard, which would keep the old files.
            let attack = |path: PathBuf, number| {
                fs::remove_file(&path)?;
                let is_renamed = renames && number < 15;
                fs::write(if is_renamed { path.with_extension("locked") } else { path }, rewrite(text(number), number))
            };
            docs.change(DESK, 0..FILES, attack).await;
            assert_eq!(docs.notices(DESK).await.len(), usize::from(is_reported), "{what}: {two_way} {renames}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn text_neither_counts_nor_hides_what_is_scrambled_before_or_after_it() {
    let docs = SyncedDocs::with(60, true, json!({})).await;
    docs.rewrite(0..12, SCRAMBLED).await;
    docs.rewrite(12..60, "formatted").await;
    docs.assert_quiet(DESK, "a formatter").await;
    docs.rewrite(12..20, SCRAMBLED).await;
    assert!(docs.the_notice().await.starts_with("At least 20 files"));
}
