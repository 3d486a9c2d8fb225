//! A machine with content changes its network: the refusal, and `--keep-content`.

use std::fs;

use p2p_node::{
    identity::{self, network},
    report::KeepContent,
    service::carry,
    store::Store,
};
use p2p_tests::process::{Daemon, LONG, Options, Output, Scratch, fixture::Fixture, text, until, utf8, wait::check};

use super::NODE;

/// A machine that makes a network of its own.
fn machine(label: &str) -> Options {
    NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--label", label])
}

fn code(node: &Daemon) -> String {
    text(&node.json(["network", "code"])["code"])
}

fn add(node: &Daemon, options: &[&str], content: &str) -> String {
    let command = node.command([&["add", "-"], options].concat());
    Output::fed(command, Some(content.into())).ok().text().trim().to_owned()
}

#[track_caller]
fn reads(node: &Daemon, reference: &str, content: &str) {
    until(reference, LONG, || {
        let output = node.run(["cat", reference]);
        check(output.stdout == content.as_bytes(), &output)
    });
}

fn names(node: &Daemon, command: &[&str]) -> Vec<String> {
    let mut names: Vec<_> = node.json_lines(command).iter().map(|line| text(&line["name"])).collect();
    names.sort();
    names
}

/// A network of two machines, "laptop" and "nas".
fn pair() -> (Daemon, Daemon) {
    let laptop = machine("laptop").start();
    let nas = machine("nas").arguments(["--join", &code(&laptop)]).start();
    laptop.wait_for_peers(1);
    nas.wait_for_peers(1);
    (laptop, nas)
}

#[test]
fn the_refusal_tells_two_homes_apart_and_its_offer_works() {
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
    let questions = [&["ls"][..], &["history", "notes"], &["ls", "--pinned"]];
    let before = questions.map(|command| laptop.json_lines(command));
    laptop.terminate();

    let code = code(&home);
    let refused = laptop.run(["network", "join", &code]).failure(6, "refused");
    let theirs = format!("a different one called \"home\" (with the machine at 127.0.0.1:{})", home.tcp_port());
    for words in ["\"home\" that this machine made", &theirs, "network join CODE --keep-content"] {
        assert!(refused.contains(words) && !refused.contains(&code), "{refused}");
    }
    let moved = laptop.run(["network", "join", &code, "--keep-content"]).ok();
    assert!(moved.stderr.contains("3 entries with 5 versions"), "{moved}");
    assert_eq!(laptop.json(["network", "join", &code, "--keep-content"]).get("content"), None);
    laptop.restart();
    assert_eq!(questions.map(|command| laptop.json_lines(command)), before);
    laptop.wait_for_peers(1);
    laptop.run(["restore", "gone"]).ok();
    until("the new network has its copies", LONG, || {
        check(home.status()["chunks"] == laptop.status()["chunks"], home.status())
    });
    laptop.kill();
    reads(&home, "notes@1", "one");
    reads(&home, "notes", "two");
    reads(&home, "secret@1", "under the first key");
    reads(&home, "secret", "under the second key");
    reads(&home, "gone", "removed");
    home.run(["cat", &unnamed]).ok();
}

#[test]
fn a_running_daemon_takes_along_what_other_machines_published() {
    let (home, (laptop, nas)) = (machine("server").start(), pair());
    add(&laptop, &["--name", "notes"], "of the laptop");
    add(&nas, &["--name", "notes"], "of the nas");
    add(&nas, &["--name", "secret", "--encrypt"], "hidden");
    assert_eq!(add(&nas, &[], "both"), add(&laptop, &[], "both"));
    laptop.run(["pin", "nas/notes"]).ok();

    laptop.json(["network", "join", &code(&home), "--keep-content"]);
    reads(&home, "notes", "of the laptop");
    reads(&home, "notes-from-nas", "of the nas");
    reads(&home, "secret", "hidden");
    assert_eq!(laptop.json_lines(["ls"]).len(), 4);
    assert_eq!(names(&laptop, &["ls", "--pinned"]), ["notes-from-nas"]);
    // The old network loses nothing.
    reads(&nas, &format!("{}/notes", laptop.peer_id()), "of the laptop");
}

#[test]
fn only_its_own_and_pinned_entries_go_along_and_the_rest_is_freed() {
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
    until("what stayed behind is freed", LONG, || {
        let collected = laptop.run(["gc"]);
        check(laptop.status()["chunks"] == 2, collected)
    });
    reads(&laptop, "mine", "mine");
    reads(&laptop, "pinned", "pinned");
}

#[test]
fn content_that_is_not_all_here_is_named_before_anything_changes() {
    let laptop = machine("laptop").capacity("0").start();
    let nas = machine("nas").arguments(["--join", &code(&laptop)]).start();
    add(&nas, &["--name", "film"], "only on the nas");
    reads(&laptop, "film", "only on the nas");
    let refused = laptop.run(["network", "create", "lab", "--keep-content"]).failure(6, "refused");
    assert!(refused.contains("film@1") && refused.contains("--allow-incomplete"), "{refused}");
    assert_eq!(laptop.status()["network"], "home");
    let moved = laptop.run(["network", "create", "lab", "--keep-content", "--allow-incomplete"]).ok();
    assert!(moved.stderr.contains("film@1"), "{moved}");
    assert_eq!(laptop.status()["network"], "lab");
}

#[test]
fn a_machine_that_just_got_a_new_identity_takes_its_content_along() {
    let mut laptop = machine("laptop").start();
    add(&laptop, &["--name", "secret", "--encrypt"], "hidden");
    laptop.terminate();
    laptop.json(["network", "new-identity"]);
    assert_eq!(laptop.json(["network", "create", "--keep-content=own"])["content"]["entries"], 1);
    laptop.restart();
    reads(&laptop, "secret", "hidden");
}

#[tokio::test]
async fn the_next_start_finishes_a_move_that_was_interrupted() {
    for steps in 0..=5 {
        let work = Scratch::new("interrupted-move");
        let directory = Fixture(2).unpack(work.path());
        let (next, _) = network::Kept::found("lab").expect("a good name");
        let from = network::load(&directory).expect("it reads").expect("it has one").admission.membership();
        let (to, keypair) = (next.admission.membership(), identity::load_or_make(&directory).expect("it reads"));
        let store = Store::open(&directory, None).expect("it opens");
        network::keep_next(&directory, &next, false).expect("written");
        if steps > 0 {
            carry::network::stage(&store, &keypair, (&from, &to), KeepContent::All).await.expect("staged");
        }
        match steps {
            1 => store.remove_records(b"move/staged").await.expect("the marker was not written"),
            3 => store.remove_records(b"publication/").await.expect("half is applied"),
            4.. => carry::network::apply(&store).await.expect("applied"),
            _ => {}
        }
        if steps == 5 {
            network::take_next(&directory).expect("renamed");
        }
        store.close().await.expect("it closes");

        let node = machine("fixture").data_dir(&directory).start();
        assert_eq!(node.status()["network"], "lab");
        assert_eq!(names(&node, &["ls"]), ["big.bin", "hello", "secret", "tree"], "after {steps} steps");
        assert_eq!(names(&node, &["ls", "--pinned"]), ["tree"]);
        node.run(["cat", "secret"]).ok();
        assert!(!fs::exists(directory.join(network::NEXT_FILE)).expect("it is ours"));
    }
}
