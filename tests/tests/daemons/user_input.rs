//! Tests that commands tolerate typed and pasted input, and that messages identify machines by their labels.

use std::fs;

use p2p_tests::process::{
    CommandOutput, Daemon, ScratchDir, TIMEOUT, UserHome, settled, text, utf8, wait::check, wait_until,
};

use super::NODE;

fn add(node: &Daemon, name: &str, content: &str) -> String {
    let work = ScratchDir::new("typed");
    fs::create_dir(work.join("tree")).expect("create dir");
    fs::write(work.join("tree/x"), content).expect("write file");
    text(&node.json(["add", "--name", name, utf8(&work.join("tree"))])["cid"])
}

#[test]
fn commands_accept_pasted_references() {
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
    node.run(["cat", "Zürich/x"]).expect_code(4);
    node.run(["restore", "'Zu\u{308}rich'"]).ok();
    // A name that contains quotes is distinct from the unquoted name.
    add(&node, "'Zürich'", "quoted");
    node.run(["rm", "'Zürich'"]).ok();
    node.run(["rm", "'Zürich'"]).expect_code(4);
    assert_eq!(node.run(["cat", "Zürich/x"]).ok().text(), "two");
}

#[test]
fn messages_name_machines_by_label() {
    let mut nas = NODE.daemon().arguments(["--label", "nas"]).start();
    let mut laptop = NODE.daemon().arguments(["--label", "laptop"]).bootstrap(&nas).start();
    settled([&nas, &laptop]);
    for name in ["notes", "nas"] {
        add(&nas, name, "of the nas");
    }
    add(&laptop, "notes", "of the laptop");
    nas.run(["rm", "nas"]).ok();
    wait_until("a removed name does not hide the machine", TIMEOUT, || {
        let read = laptop.run(["cat", "nas/notes/x"]);
        check(read.text() == "of the nas", read)
    });
    let assert_labels_used = |laptop: &Daemon| {
        let choice = laptop.run(["cat", "notes/x"]).failure(2, "usage");
        assert!(choice.contains("laptop/notes, nas/notes"), "{choice}");
        let trash = laptop.run(["ls", "--removed"]).ok().text();
        assert!(trash.ends_with("by nas\n"), "{trash}");
    };
    assert_labels_used(&laptop);
    // Labels are remembered after a restart, even with the peer offline.
    laptop.terminate();
    nas.terminate();
    laptop.restart();
    assert_labels_used(&laptop);
    let short =
        CommandOutput::run_with_input(laptop.command(["add", "-"]), Some(b"new".to_vec())).expect_code(5).stderr;
    assert!(short.contains("(nas") && !short.contains("12D3"), "{short}");
}

#[test]
fn join_code_is_accepted_with_bom_quotes_or_utf16() {
    let work = ScratchDir::new("codes");
    let code = text(&NODE.run_on(&work.join("first"), ["network", "create", "lab", "--json"]).ok().json()["code"]);
    let utf16 = format!("\u{feff}{code}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let pasted = ["\u{feff}CODE", "“CODE”", "> CODE", "CODE.", "$ p2p-node daemon --join CODE --label nas"];
    let saved = pasted.map(|pasted| pasted.replace("CODE", &code).into_bytes());
    for bytes in saved.into_iter().chain([utf16]) {
        let joining = NODE.command(["--data-dir", utf8(&work.join("second")), "network", "join", "-"]);
        assert_eq!(CommandOutput::run_with_input(joining, Some(bytes)).ok().text(), "lab\n");
    }
}

#[test]
fn config_accepts_bom_crlf_units_and_emoji() {
    let work = ScratchDir::new("settings");
    let (file, label) = (work.join("config.toml"), "👩\u{200d}💻 Anna");
    let settings = format!("\u{feff}capacity = \"2TB\"\r\nrepair_delay = \"1h30m\"\r\nlabel = \"{label}\"\r\n");
    fs::write(&file, settings).expect("write file");
    let node = NODE.daemon().default_capacity().arguments(["--config", utf8(&file)]).start();
    assert_eq!(node.status()["capacity"], 2_000_000_000_000_u64);
    assert!(node.run(["status"]).ok().text().contains(label));
}

#[test]
fn common_unix_flags_and_help_forms_are_accepted() {
    let work = ScratchDir::new("habits");
    let run = |line: &str| NODE.run_on(&work.join("none"), line.split(' '));
    for (line, expected) in
        [("help", "Everyday use"), ("help get", "--merge"), ("network help", "rotate"), ("version", "p2p-node 0.")]
    {
        assert!(run(line).ok().text().contains(expected), "{line}");
    }
    // These commands parse, and fail only because no daemon runs.
    for line in ["get -rf help there", "ls -la", "rm -rf version", "pin -r notes"] {
        run(line).expect_code(3);
    }
    assert!(run("stauts").expect_code(2).stderr.contains("'status'"));
}

#[test]
fn label_in_another_case_works_and_such_a_name_is_suggested() {
    let nas = NODE.daemon().arguments(["--label", "nas"]).start();
    let home = UserHome::new(NODE.daemon().start(), "mkdir Photos; echo 1 >Photos/a");
    home.run(&format!("connect localhost:{}", nas.tcp_port())).ok();
    home.node.wait_for_peers(1);
    home.run("add --name Photos Photos").ok();
    home.run("what-if NAS").ok();
    for line in ["get photos", "ls PHOTOS/a", "history photos", "rm photos/a", "cat photos@1/a"] {
        let message = home.run(line).expect_code(4).stderr;
        assert!(message.contains("did you mean Photos?"), "{line}: {message}");
    }
}
