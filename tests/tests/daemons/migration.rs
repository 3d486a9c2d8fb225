//! Tests moving a machine that has content to another network. The move is refused unless `--keep-content` is given.

use std::fs;

use p2p_node::{content::migrate, identity, identity::network, report::KeepContent, store::Store};
use p2p_tests::process::{
    CommandOutput, Daemon, DaemonOptions, ScratchDir, TIMEOUT, fixture::FormatFixture, settled, text, utf8,
    wait::check, wait_until,
};

use super::NODE;

/// Returns options for a machine that creates its own network.
fn machine(label: &str) -> DaemonOptions {
    NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--label", label])
}

fn code(node: &Daemon) -> String {
    text(&node.json(["network", "code"])["code"])
}

fn add(node: &Daemon, options: &[&str], content: &str) -> String {
    let command = node.command([&["add", "-"], options].concat());
    CommandOutput::run_with_input(command, Some(content.into())).ok().text().trim().to_owned()
}

#[track_caller]
fn wait_for_content(node: &Daemon, reference: &str, content: &str) {
    wait_until(reference, TIMEOUT, || {
        let output = node.run(["cat", reference]);
        check(output.stdout == content.as_bytes(), &output)
    });
}

fn names(node: &Daemon, command: &[&str]) -> Vec<String> {
    let mut names: Vec<_> = node.json_lines(command).iter().map(|line| text(&line["name"])).collect();
    names.sort();
    names
}

/// Starts a network of two machines, "laptop" and "nas".
fn pair() -> (Daemon, Daemon) {
    let laptop = machine("laptop").start();
    let nas = machine("nas").arguments(["--join", &code(&laptop)]).start();
    settled([&laptop, &nas]);
    (laptop, nas)
}

#[test]
fn refusal_distinguishes_same_named_networks_and_keep_content_works() {
    let (home, mut laptop) = (machine("server").start(), machine("laptop").start());
    add(&laptop, &["--name", "notes"], "one");
    add(&laptop, &["--name", "notes"], "two");
    add(&laptop, &["--name", "secret", "--encrypt"], "under the first key");
    laptop.json(["network", "rotate", "--recovery-file", utf8(&laptop.data_dir().join("recovery.txt"))]);
    add(&laptop, &["--name", "secret", "--encrypt"], "under the second key");
    let unnamed = add(&laptop, &["--chunker", "size-1024"], &format!("{:?}", Vec::from_iter(0..5000)));
    add(&laptop, &["--name", "gone"], "removed");
    for command in [["rm", "gone"], ["pin", "notes"], ["pin", &unnamed]] {
        laptop.run(command).ok();
    }
    let queries = [&["ls"][..], &["history", "notes"], &["ls", "--pinned"]];
    let before = queries.map(|command| laptop.json_lines(command));
    laptop.terminate();

    let code = code(&home);
    let refused = laptop.run(["network", "join", &code]).failure(6, "refused");
    let theirs = format!("a different one called \"home\" (with the machine at 127.0.0.1:{})", home.tcp_port());
    for expected in ["\"home\" that this machine made", &theirs, "network join CODE --keep-content"] {
        assert!(refused.contains(expected) && !refused.contains(&code), "{refused}");
    }
    let moved = laptop.run(["network", "join", &code, "--keep-content"]).ok();
    assert!(moved.stderr.contains("4 entries with 6 versions"), "the trash comes along: {moved}");
    assert_eq!(laptop.json(["network", "join", &code, "--keep-content"]).get("content"), None);
    laptop.restart();
    assert_eq!(queries.map(|command| laptop.json_lines(command)), before);
    laptop.wait_for_peers(1);
    laptop.run(["restore", "gone"]).ok();
    wait_until("the new network has its copies", TIMEOUT, || {
        check(home.status()["chunks"] == laptop.status()["chunks"], home.status())
    });
    laptop.kill();
    wait_for_content(&home, "notes@1", "one");
    wait_for_content(&home, "notes", "two");
    wait_for_content(&home, "secret@1", "under the first key");
    wait_for_content(&home, "secret", "under the second key");
    wait_for_content(&home, "gone", "removed");
    home.run(["cat", &unnamed]).ok();
}

#[test]
fn running_daemon_migrates_entries_of_other_machines() {
    let (home, (laptop, nas)) = (machine("server").start(), pair());
    add(&laptop, &["--name", "notes"], "of the laptop");
    add(&nas, &["--name", "notes"], "of the nas");
    add(&nas, &["--name", "secret", "--encrypt"], "hidden");
    assert_eq!(add(&nas, &[], "both"), add(&laptop, &[], "both"));
    laptop.run(["pin", "nas/notes"]).ok();

    laptop.json(["network", "join", &code(&home), "--keep-content"]);
    wait_for_content(&home, "notes", "of the laptop");
    wait_for_content(&home, "notes-from-nas", "of the nas");
    wait_for_content(&home, "secret", "hidden");
    assert_eq!(laptop.json_lines(["ls"]).len(), 4);
    assert_eq!(names(&laptop, &["ls", "--pinned"]), ["notes-from-nas"]);
    // The old network loses nothing.
    wait_for_content(&nas, &format!("{}/notes", laptop.peer_id()), "of the laptop");
}

#[test]
fn keep_content_own_migrates_only_own_and_pinned_entries() {
    let (mut laptop, nas) = pair();
    add(&laptop, &["--name", "mine"], "mine");
    add(&nas, &["--name", "pinned"], "pinned");
    add(&nas, &["--name", "theirs"], "theirs");
    laptop.run(["pin", "pinned"]).ok();
    laptop.terminate();
    let refused = laptop.run(["network", "create"]).failure(6, "refused");
    assert!(refused.contains("(with nas)") && refused.contains("a new network \"home\""), "{refused}");
    let content = &laptop.json(["network", "create", "--keep-content=own"])["content"];
    assert_eq!([&content["entries"], &content["adopted"], &content["left"]], [2, 1, 1]);
    *laptop.options() = machine("laptop").arguments(["--gc-grace", "1s"]);
    laptop.restart();
    assert_eq!(names(&laptop, &["ls"]), ["mine", "pinned"]);
    wait_until("the content that was not migrated is freed", TIMEOUT, || {
        let collected = laptop.run(["gc"]);
        check(laptop.status()["chunks"] == 2, collected)
    });
    wait_for_content(&laptop, "mine", "mine");
    wait_for_content(&laptop, "pinned", "pinned");
}

#[test]
fn incomplete_content_is_reported_before_migration() {
    let laptop = machine("laptop").capacity("0").start();
    let nas = machine("nas").arguments(["--join", &code(&laptop)]).start();
    add(&nas, &["--name", "film"], "only on the nas");
    wait_for_content(&laptop, "film", "only on the nas");
    let refused = laptop.run(["network", "create", "lab", "--keep-content"]).failure(6, "refused");
    assert!(refused.contains("film@1") && refused.contains("--allow-incomplete"), "{refused}");
    assert_eq!(laptop.status()["network"], "home");
    let moved = laptop.run(["network", "create", "lab", "--keep-content", "--allow-incomplete"]).ok();
    assert!(moved.stderr.contains("film@1"), "{moved}");
    assert_eq!(laptop.status()["network"], "lab");
}

#[test]
fn content_migrates_right_after_new_identity() {
    let mut laptop = machine("laptop").start();
    add(&laptop, &["--name", "secret", "--encrypt"], "hidden");
    laptop.terminate();
    laptop.json(["network", "new-identity"]);
    assert_eq!(laptop.json(["network", "create", "--keep-content=own"])["content"]["entries"], 1);
    laptop.restart();
    wait_for_content(&laptop, "secret", "hidden");
}

#[tokio::test]
async fn next_start_finishes_an_interrupted_migration() {
    for steps in 0..=5 {
        let work = ScratchDir::new("interrupted-move");
        let directory = FormatFixture(2).unpack(work.path());
        let (next, _) = network::SavedNetwork::create("lab").expect("a valid name");
        let from = network::load(&directory).expect("load network").expect("a network").admission.membership();
        let (to, keypair) = (next.admission.membership(), identity::load_or_create(&directory).expect("load identity"));
        let store = Store::open(&directory, None).expect("open");
        network::save_next(&directory, &next, false).expect("written");
        if steps > 0 {
            migrate::network::stage(&store, &keypair, (&from, &to), KeepContent::All).await.expect("staged");
        }
        match steps {
            1 => store.remove_records(b"move/staged").await.expect("remove records"),
            3 => store.remove_records(b"publication/").await.expect("remove records"),
            4.. => migrate::network::apply(&store).await.expect("applied"),
            _ => {}
        }
        if steps == 5 {
            network::promote_next(&directory).expect("renamed");
        }
        store.close().await.expect("close");

        let node = machine("fixture").data_dir(&directory).start();
        assert_eq!(node.status()["network"], "lab");
        assert_eq!(names(&node, &["ls"]), ["big.bin", "hello", "secret", "tree"], "after {steps} steps");
        assert_eq!(names(&node, &["ls", "--pinned"]), ["tree"]);
        node.run(["cat", "secret"]).ok();
        assert!(!fs::exists(directory.join(network::NEXT_FILE)).expect("check path"));
    }
}

#[test]
fn a_light_laptop_brings_its_folder_and_no_unreadable_versions() {
    for is_two_way_there in [true, false] {
        let work = ScratchDir::new("moved-folder");
        let [stale, restored] = ["stale", "newer"].map(|letter| {
            let folder = work.join(letter).join("docs");
            fs::create_dir_all(&folder).expect("a writable directory");
            fs::write(folder.join("letter"), letter).expect("a writable directory");
            folder
        });
        let nas = machine("nas").start();
        let mut laptop = machine("laptop").arguments(["--role", "light", "--join", &code(&nas)]).start();
        laptop.wait_for_peers(1);
        laptop.run(["sync", "--two-way", utf8(&stale)]).ok();
        drop(nas);
        *laptop.options() = machine("laptop").arguments(["--role", "light"]);
        laptop.restart();
        fs::write(stale.join("diary"), "written on the way").expect("a writable directory");

        let new = machine("new").start();
        new.run(["add", "--name", "docs", utf8(&restored)]).ok();
        if is_two_way_there {
            new.run(["sync", "--two-way", utf8(&restored)]).ok();
        }
        let joined = laptop.json(["network", "join", &code(&new), "--keep-content"]);
        assert_eq!(joined["content"]["left_folders"][0], "docs");
        wait_for_content(&laptop, "docs/letter", "newer");
        laptop.run(["sync", "--two-way", "--yes", utf8(&stale)]).ok();
        wait_for_content(&new, "docs/diary", "written on the way");
        assert_eq!(fs::read_to_string(stale.join("letter")).expect("it stays"), "newer");
        assert_eq!(new.json_lines(["conflicts"]).len(), 1, "the stale letter is a copy");
        assert_eq!(names(&new, &["ls"]), ["docs"]);
    }
}

#[test]
fn folder_of_several_writers_moves_whole() {
    let (laptop, mut nas) = pair();
    let work = ScratchDir::new("shared-move");
    let put = |node: &Daemon, file: &str, content: &str| {
        fs::write(work.join(file), content).expect("a writable directory");
        node.run(["add", utf8(&work.join(file)), "--into", "docs"]).ok();
    };
    laptop.run(["mkdir", "docs"]).ok();
    put(&laptop, "letter", "first");
    put(&nas, "letter", "second");
    put(&laptop, "draft", "deleted");
    nas.run(["rm", "docs/draft"]).ok();
    nas.run(["copies", "docs", "5"]).ok();
    add(&laptop, &["--name", "old"], "in the trash");
    nas.run(["rm", "old"]).ok();
    settled([&laptop, &nas]);
    let history = |node: &Daemon| {
        let lines = node.json_lines(["history", "docs"]);
        Vec::from_iter(lines.iter().map(|line| ["version", "cid", "replicas"].map(|field| line[field].to_string())))
    };
    let before = history(&laptop);

    laptop.json(["network", "create", "lab", "--keep-content"]);
    assert_eq!(names(&laptop, &["ls"]), ["docs"]);
    assert!(laptop.status_text().contains("--new-token"));
    wait_until("the history is the same", TIMEOUT, || {
        check(history(&laptop) == before, format!("{:?}", history(&laptop)))
    });
    wait_for_content(&laptop, "docs/letter", "second");
    for (reference, content) in [("docs/draft", "deleted"), ("old", "in the trash")] {
        laptop.run(["restore", reference]).ok();
        wait_for_content(&laptop, reference, content);
    }

    *nas.options() = machine("nas");
    nas.restart();
    nas.json(["network", "join", &code(&laptop), "--keep-content=own"]);
    wait_for_content(&nas, "docs/draft", "deleted");
    put(&nas, "letter", "third");
    wait_for_content(&laptop, "docs/letter", "third");
    assert_eq!(names(&nas, &["ls"]), ["docs", "old"]);
    assert_eq!(nas.json_lines(["conflicts"]).len(), 0);
}

#[test]
fn trash_of_another_writer_moves_along() {
    let (laptop, nas) = pair();
    let work = ScratchDir::new("trash-move");
    for (node, file) in [(&laptop, "of-laptop"), (&nas, "of-nas")] {
        fs::write(work.join(file), file).expect("a writable directory");
        for round in 0..12 {
            fs::write(work.join("counter"), round.to_string()).expect("a writable directory");
            node.run(["add", utf8(work.path()), "--name", "docs", "--replace"]).ok();
            let _gone_already = fs::remove_file(work.join(file));
        }
    }
    settled([&laptop, &nas]);
    laptop.json(["network", "create", "lab", "--keep-content"]);
    // These adds merge the tree that was adopted from the other writer into this machine's own tree.
    fs::write(work.join("later"), "later").expect("a writable directory");
    for round in 0..12 {
        fs::write(work.join("counter"), round.to_string()).expect("a writable directory");
        laptop.run(["add", utf8(work.path()), "--name", "docs", "--replace"]).ok();
        let _gone_already = fs::remove_file(work.join("later"));
    }
    for file in ["of-laptop", "of-nas", "later"] {
        laptop.run(["restore", &format!("docs/{file}")]).ok();
        wait_for_content(&laptop, &format!("docs/{file}"), file);
    }
}

#[test]
fn archive_takes_along_what_another_machine_has_erased() {
    let nas = machine("nas").arguments(["--archive"]).start();
    let laptop = machine("laptop").arguments(["--join", &code(&nas)]).start();
    settled([&laptop, &nas]);
    add(&laptop, &["--name", "diary", "--encrypt"], "erased by malware");
    wait_until("the archive has it", TIMEOUT, || {
        check(nas.status_text().contains("has everything"), nas.status_text())
    });
    settled([&laptop, &nas]);
    laptop.run(["rm", "--now", "diary"]).ok();
    drop(laptop);
    nas.json(["network", "create", "lab", "--keep-content"]);
    assert_eq!(names(&nas, &["ls"]), [""; 0]);
    nas.run(["restore", "diary"]).ok();
    wait_for_content(&nas, "diary", "erased by malware");
}
