//! Tests the human-readable output: short lists, summaries, and the output on a terminal.

use std::{
    fs::{self, File},
    process::{Command, Stdio},
};

use p2p_tests::process::{Cluster, CommandOutput, ScratchDir, TIMEOUT, reaper, text, utf8, wait::check, wait_until};

use super::NODE;

#[test]
fn lists_fit_80_columns_and_details_come_on_request() {
    let cluster =
        Cluster::start_with(NODE, 2, |index, options| options.arguments(["--label", ["laptop", "nas"][index]]));
    let (node, work, name) = (&cluster[0], ScratchDir::new("lists"), "写".repeat(60) + ".txt");
    fs::write(work.join(&name), "hello").expect("write file");
    let added = node.run(["add", "--name", &name, "--replicas", "3", utf8(work.path())]).ok();
    let warning = "Kept on 2 machines. The third copy will be made when a third machine joins.";
    assert!(added.stderr.contains(warning), "{added}");
    let root = added.text().trim().to_owned();

    for (command, shown, detail) in [
        (&["ls"][..], "写.txt/  5 B", &name[..]),
        (&["ls", &name], "写.txt  5 B", &name),
        (&["history", &name], "v1  5 B", &root),
        (&["peers"], "nas", cluster[1].peer_id()),
        (&["network", "show"], "laptop, this machine", node.peer_id()),
        (&["stat", &name], "only 2 of 3", "chunk"),
    ] {
        let short = node.run(command).ok().text();
        assert!(short.lines().all(|line| line.replace('写', "..").chars().count() <= 80), "{short}");
        assert!(short.contains(shown) && !short.contains(detail), "{short}");
        let long = node.run([command, &["-l"]].concat()).ok().text();
        assert!(long.contains(detail), "{long}");
    }

    let utc = text(&node.json(["ls"])["updated"]);
    let hour: u8 = utc[11..13].parse().expect("an hour");
    let mut command = node.command(["ls"]);
    command.env("TZ", "JST-9");
    let listed = CommandOutput::run(command).ok();
    assert!(listed.text().ends_with(&format!("{:02}{}  laptop\n", (hour + 9) % 24, &utc[13..16])), "{utc}: {listed}");
    assert!(listed.stderr.contains("-l shows them in full"), "{listed}");
}

#[test]
fn rm_prints_the_command_that_undoes_it() {
    let (node, work) = (NODE.daemon().start(), ScratchDir::new("undo"));
    let root = node.add_random(&work.join("file"), 1, 2048);
    let removed = node.run(["rm", "--now", &root]).ok();
    assert_eq!(removed.text(), format!("{root}\n"));
    assert!(removed.stderr.contains("Removed file on all machines. To undo until "), "{removed}");
    assert!(removed.stderr.ends_with(&format!(": p2p-node restore {root}\n")), "{removed}");
    wait_until("gc reports the removed file", TIMEOUT, || {
        let summary = node.run(["gc"]).text();
        check(summary.starts_with("Nothing to free yet. 2.0 KiB of removed"), summary)
    });
    assert_eq!(node.run(["restore", "-q", &root]).ok().stderr, "");

    node.run(["add", "--name", "my notes", utf8(&work.join("file"))]).ok();
    let removed = node.run(["rm", "my notes"]).ok();
    assert!(removed.stderr.contains(": p2p-node restore 'my notes'\n"), "{removed}");
}

fn on_terminal(work: &ScratchDir, arguments: &str) -> Command {
    let mut command = NODE.in_terminal(&format!("exec \"$PROGRAM\" {arguments}"));
    command.env("P2P_NODE_DATA_DIR", work.join("d"));
    command
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux")]
fn terminal_gets_a_sentence_when_ready_and_no_join_code_from_network_show() {
    let work = ScratchDir::new("terminal");
    let mut command = on_terminal(&work, "daemon --no-mdns --http off --listen /ip4/127.0.0.1/tcp/0");
    let screen = File::create(work.join("screen")).expect("create file");
    let mut terminal = command.stdin(Stdio::piped()).stdout(screen).spawn().expect("util-linux is installed");
    reaper::register_process(terminal.id());
    wait_until("the daemon is ready", TIMEOUT, || {
        let screen = fs::read_to_string(work.join("screen")).unwrap_or_default();
        check(screen.contains("Ready. No other machine") && !screen.contains("ready peer="), screen)
    });
    let run = |arguments| CommandOutput::run(on_terminal(&work, arguments)).ok().text();
    let (code, shown) = (run("network code"), run("network show"));
    assert!(code.contains("p2p1") && code.contains('█'), "{code}");
    assert!(shown.contains("p2p-node network code") && !shown.contains("p2p1") && !shown.contains('█'), "{shown}");
    std::io::Write::write_all(terminal.stdin.as_mut().expect("piped stdio"), b"\x03").expect("type Ctrl-C");
    assert!(terminal.wait().expect("wait for child").success());
    reaper::unregister_process(terminal.id());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux")]
fn terminal_gets_colour_suggestions_and_a_question_about_a_typo() {
    const ESCAPE: &str = "\u{1b}[";
    let node = NODE.daemon().start();
    let work = ScratchDir::new("typos");
    fs::create_dir(work.join("Documents")).expect("create directory");
    fs::write(work.join("beach"), "sand").expect("write file");
    node.run(["add", "--name", "holiday", utf8(&work.join("beach"))]).ok();
    let screen = |line: &str| {
        let mut command = NODE.in_terminal(line);
        command.env("P2P_NODE_DATA_DIR", node.data_dir()).env("TERM", "xterm").env_remove("NO_COLOR");
        command.current_dir(work.path()).stdin(Stdio::null());
        String::from_utf8(command.output().expect("util-linux is installed").stdout).expect("text")
    };

    let refusal = screen("\"$PROGRAM\" get holidy");
    assert!(refusal.contains("holiday") && refusal.contains(ESCAPE), "{refusal}");
    assert!(screen("\"$PROGRAM\" status").starts_with(ESCAPE));
    assert!(!screen("NO_COLOR=1 \"$PROGRAM\" status").contains(ESCAPE));
    assert!(!node.run(["status"]).text().contains(ESCAPE));

    // End of input counts as answering "no" to the prompt.
    let question = screen("\"$PROGRAM\" sync Documnets --two-way");
    assert!(question.contains("Documnets does not exist, but Documents does"), "{question}");
    assert!(!work.join("Documnets").exists());
    fs::create_dir(work.join(".club")).expect("create dir");
    let output = screen("\"$PROGRAM\" sync Club --two-way");
    assert!(work.join("Club").exists(), "{output}");
}
