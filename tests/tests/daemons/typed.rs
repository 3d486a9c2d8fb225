//! What people type and paste, and how messages name their machines.

use std::fs;

use p2p_tests::process::{Daemon, LONG, Output, Scratch, text, until, utf8, wait::check};

use super::NODE;

fn add(node: &Daemon, name: &str, content: &str) -> String {
    let work = Scratch::new("typed");
    fs::create_dir(work.join("tree")).expect("it is ours");
    fs::write(work.join("tree/x"), content).expect("it is ours");
    text(&node.json(["add", "--name", name, utf8(&work.join("tree"))])["cid"])
}

#[test]
fn every_command_understands_a_reference_as_it_was_pasted() {
    let node = NODE.daemon().start();
    let cid = add(&node, "Zu\u{308}rich", "one");
    add(&node, "Zürich", "two");
    let first = ["http://127.0.0.1:8080/ipfs/CID/x", "IPFS://CID/x", "ipfs/CID/x", " CID/x", "CID/x\r\n", "\"CID\"/x"];
    for reference in first.into_iter().chain(["CID@1/x", "Zu\u{308}rich@v1/x"]) {
        assert_eq!(node.run(["cat", &reference.replace("CID", &cid)]).ok().text(), "one");
    }
    for name in ["Zu\u{308}rich", " Zürich\r", "“Zürich”", "Zürich@latest"] {
        assert_eq!(node.run(["cat", &format!("{name}/x")]).ok().text(), "two");
        assert_eq!(node.json_lines(["history", name]).len(), 2);
        node.run(["pin", name]).ok();
        node.run(["unpin", "Zürich"]).ok();
    }
    assert!(node.run(["rm", "Zürich@latest"]).failure(2, "usage").contains("one version"));
    node.run(["rm", "Zu\u{308}rich "]).ok();
    node.run(["cat", "Zürich/x"]).expect(4);
    node.run(["restore", "'Zu\u{308}rich'"]).ok();
    // A name that has quotes of its own is not taken for the one without.
    add(&node, "'Zürich'", "quoted");
    node.run(["rm", "'Zürich'"]).ok();
    node.run(["rm", "'Zürich'"]).expect(4);
    assert_eq!(node.run(["cat", "Zürich/x"]).ok().text(), "two");
}

#[test]
fn machines_go_by_their_labels() {
    let mut nas = NODE.daemon().arguments(["--label", "nas"]).start();
    let mut laptop = NODE.daemon().arguments(["--label", "laptop"]).bootstrap(&nas).start();
    nas.wait_for_peers(1);
    laptop.wait_for_peers(1);
    for name in ["notes", "nas"] {
        add(&nas, name, "of the nas");
    }
    add(&laptop, "notes", "of the laptop");
    nas.run(["rm", "nas"]).ok();
    until("a removed name does not hide the machine", LONG, || {
        let read = laptop.run(["cat", "nas/notes/x"]);
        check(read.text() == "of the nas", read)
    });
    let names_them = |laptop: &Daemon| {
        let choice = laptop.run(["cat", "notes/x"]).failure(2, "usage");
        assert!(choice.contains("laptop/notes, nas/notes"), "{choice}");
        for command in [["rm", "nas/notes"], ["restore", "nas"]] {
            let refusal = laptop.run(command).failure(6, "refused");
            assert!(refusal.contains("added on nas,") && !refusal.contains("12D3"), "{refusal}");
        }
    };
    names_them(&laptop);
    // Also after a restart, with the other machine switched off.
    laptop.terminate();
    nas.terminate();
    laptop.restart();
    names_them(&laptop);
    let short = Output::fed(laptop.command(["add", "-"]), Some(b"new".to_vec())).expect(5).stderr;
    assert!(short.contains("nas: ") && !short.contains("12D3"), "{short}");
}

#[test]
fn a_join_code_is_taken_however_it_was_saved() {
    let work = Scratch::new("codes");
    let code = text(&NODE.run_on(&work.join("first"), ["network", "create", "lab", "--json"]).ok().json()["code"]);
    let utf16 = format!("\u{feff}{code}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let pasted = ["\u{feff}CODE", "“CODE”", "> CODE", "CODE.", "$ p2p-node daemon --join CODE --label nas"];
    let saved = pasted.map(|pasted| pasted.replace("CODE", &code).into_bytes());
    for bytes in saved.into_iter().chain([utf16]) {
        let joining = NODE.command(["--data-dir", utf8(&work.join("second")), "network", "join", "-"]);
        assert_eq!(Output::fed(joining, Some(bytes)).ok().text(), "lab\n");
    }
}

#[test]
fn settings_are_read_as_people_write_them() {
    let work = Scratch::new("settings");
    let (file, label) = (work.join("config.toml"), "👩\u{200d}💻 Anna");
    let settings = format!("\u{feff}capacity = \"2TB\"\r\nrepair_delay = \"1h30m\"\r\nlabel = \"{label}\"\r\n");
    fs::write(&file, settings).expect("it is ours");
    let node = NODE.daemon().without_capacity().arguments(["--config", utf8(&file)]).start();
    assert_eq!(node.status()["capacity"], 2_000_000_000_000_u64);
    assert!(node.run(["status"]).ok().text().contains(label));
}
