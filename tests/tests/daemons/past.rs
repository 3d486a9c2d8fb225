//! Tests the commands for a file's history: `history`, `diff` and `restore`, including deleted paths, dates and local
//! paths as arguments.

use p2p_tests::process::{CommandOutput, Daemon, UserHome, utf8};

use super::{NODE, sync::alone};

/// Stores three versions of `docs` with the command `save`. The second version changes and deletes files, and the third
/// moves and adds files.
fn three_versions(save: &str) -> UserHome {
    three_versions_on(alone(), save)
}

/// Starts a machine that founds its own network.
pub fn founder() -> Daemon {
    NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--replicas", "1"]).start()
}

fn three_versions_on(node: Daemon, save: &str) -> UserHome {
    let home = UserHome::new(node, "mkdir -p docs/old docs/a; cd docs; printf good >note; echo x >old/x; echo y >a/y");
    for change in ["true", "printf bad >note; rm -r old", "mv a b; echo new >new"] {
        home.shell(&format!("cd docs; {change}"));
        home.text(save);
    }
    home
}

#[test]
fn history_and_diff_say_what_changed() {
    for save in ["add --name docs docs", "sync --encrypt docs"] {
        let home = three_versions(save);
        let history = home.text("history docs");
        let ends = ["1 added, 1 moved (current)", "1 changed, 1 deleted"];
        assert!(history.lines().zip(ends).all(|(line, end)| line.ends_with(end)), "{history}");

        let changes = |reference| home.fields(&format!("history {reference}"), &["version", "change", "path"]);
        assert_eq!(changes("docs/note"), ["2 changed note", "1 added note"]);
        assert_eq!(changes("docs/old/x"), ["2 removed old/x", "1 added old/x"]);
        home.run("history docs/never").expect_code(4);

        let diff = |references| home.fields(&format!("diff {references}"), &["change", "from", "path"]);
        assert_eq!(diff("docs@1"), ["moved a b", "added new", "changed note", "removed old/x"]);
        assert_eq!(diff("docs@2 docs@1"), ["changed note", "added old/x"]);
        assert_eq!(diff("docs@1/old"), ["removed x"]);
        assert_eq!(diff("docs@1/note docs@2"), ["changed note"]);
        assert!(diff("docs@2/note").is_empty());

        assert_eq!(home.fields("ls --removed docs", &["path", "reference"]), ["old docs@1/old"]);
        assert_eq!(home.fields("find --removed X", &["path", "reference"]), ["docs/old/x docs@1/old/x"]);
    }
}

#[test]
fn restore_brings_one_path_back_and_leaves_the_rest() {
    let home = three_versions("add --name docs docs");
    assert!(home.run("restore docs@1/note").ok().stderr.contains("Restored docs@1/note as version 4."));
    assert_eq!(home.fields("restore docs/old/x", &["restored", "version"]), ["docs@1/old/x 5"]);
    assert_eq!(home.fields("diff docs@3", &["change", "path"]), ["changed note", "added old/x"]);
    assert_eq!(home.text("cat docs/note"), "good");
    assert!(home.fields("ls --removed docs", &["path"]).is_empty());
    assert!(home.run("restore docs/note").expect_code(2).stderr.contains("NAME@VERSION/path"));
    home.run("restore docs@1/new").expect_code(4);
}

#[test]
fn restore_of_a_synced_name_gives_the_command_that_reaches_the_folder() {
    let home = three_versions("sync docs");
    let follow = |output: CommandOutput| {
        let hint = output.stderr.split_once("p2p-node get ").expect("a command").1;
        home.text(&format!("get {}", hint.split(['`', '\n']).next().expect("its end")));
    };
    follow(home.run("restore docs@1/note").expect_code(6));
    assert_eq!(home.fields("history docs", &["version"])[0], "3");
    follow(home.run("restore docs/old/x").expect_code(6));
    assert_eq!(home.shell("cat docs/note docs/old/x"), "goodx");

    home.text("sync docs");
    follow(home.run("restore docs@2").ok());
    assert_eq!(home.shell("cat docs/note; ls docs"), "bada\nnote");
}

#[test]
fn a_path_in_a_synced_folder_is_a_reference() {
    let home = three_versions("sync --name kept docs");
    home.shell("ln -s docs link");
    let absolute = home.path("docs/note");
    for typed in ["./docs/note@1", "link/note@1", "docs/b/../note@v1", &format!("{}@1", utf8(&absolute)), "kept/note@1"]
    {
        assert_eq!(home.text(&format!("cat {typed}")), "good", "{typed}");
    }
    assert_eq!(home.fields("history docs/old/x", &["name", "change"]), ["kept removed", "kept added"]);
    assert_eq!(home.fields("ls --removed ./docs", &["path"]), ["old"]);
    assert_ne!(home.run("rm ./docs").code, 0, "a path does not remove a whole name");
}

#[test]
fn dates_count_in_the_zone_of_the_caller() {
    // The two zones are 26 hours apart.
    let node = NODE.daemon().arguments(["--replicas", "1"]).environment("TZ", "EAST-14").start();
    let home = UserHome::new(node, "mkdir docs; echo x >docs/file");
    home.text("sync docs");
    let list = |when: &str| {
        let mut command = home.node.command(["ls", &format!("docs@{when}")]);
        command.env("TZ", "WEST+12");
        CommandOutput::run(command)
    };
    for format in ["%F", "%F %H:%M", "%FT%T", "%Y%m%d", "%d.%m.%Y", "%Y/%m/%d", "%Y-%m", "%e %b %Y", "%H:%M"] {
        list(home.shell(&format!("TZ=WEST+12 LC_ALL=C date '+{format}'")).trim()).ok();
    }
    list("today").ok();
    assert!(list("3d").expect_code(4).stderr.contains("the oldest is from"));
    for unclear in ["03/05/2026", "2099-02-30"] {
        assert!(list(unclear).expect_code(2).stderr.contains("2026-05-03"), "{unclear}");
    }
}

#[test]
fn a_pinned_version_outlasts_forget() {
    let cluster = NODE.cluster(1);
    let home = UserHome::new(NODE.daemon().bootstrap(&cluster[0]).start(), "mkdir docs; printf old >docs/note");
    home.node.wait_for_peers(1);
    let cid = home.fields("add --encrypt --name docs docs", &["cid"]).remove(0);
    home.shell("printf new >docs/note");
    home.text("add --name docs docs");
    home.text("pin docs@1");
    assert_eq!(home.fields("forget docs --before now", &["versions"]), ["1"]);
    assert_eq!(home.text("cat docs@1/note"), "old");
    home.run(&format!("get {cid} copy")).expect_code(6);
    home.text("unpin docs@1");
    home.run("cat docs@1/note").expect_code(4);
}

#[test]
fn commands_that_remove_files_or_versions_say_how_many() {
    let home = three_versions_on(founder(), "add --name docs docs");
    home.shell("rm -r docs/b docs/new; mkdir docs/c; mv docs/note docs/c");
    let said = home.run("add --name docs docs").ok().stderr;
    assert!(said.contains("removes 2 files from docs: b, new;"), "{said}");
    let trash = home.text("ls --removed docs");
    assert!(trash.lines().all(|line| line.contains(" <") == line.ends_with('/')), "a folder has a bound: {trash}");
    assert!(home.text("forget docs --before 2020-02-03").contains("before 2020-02-03 00:00"));
    assert!(home.text("forget docs --before now --dry-run").starts_with("Would forget 3 versions of docs"));
    assert!(home.run("add --name docs --keep 3 docs").ok().stderr.contains("--keep 3 deletes 2 versions of docs"));
    for listing in ["ls --removed", "ls --removed docs"] {
        let trash = home.text(listing);
        assert!(trash.contains("docs@1/") && trash.contains("/new"), "{trash}");
        assert!(trash.lines().all(|line| line.contains("kept until")), "{trash}");
        assert!(trash.lines().any(|line| line.contains("docs@1/") && line.contains("  saved ")), "{trash}");
    }
    assert!(home.run("rm --now docs").ok().stderr.contains("--now deletes 3 versions of docs"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux")]
fn a_terminal_is_asked_before_versions_are_dropped() {
    let home = three_versions_on(founder(), "add --name docs docs");
    let on_terminal = |command: &str, answer: &str| {
        let line = format!("'{}' --data-dir '{}' {command}", NODE.0, utf8(home.node.data_dir()));
        home.shell(&format!("echo {answer} | SHELL=/bin/sh script -qefc \"{line}\" /dev/null || echo exit $?"))
    };
    for command in ["forget docs --before now", "rm --now docs", "add --name docs --keep 1 docs"] {
        let screen = on_terminal(command, "n");
        assert!(screen.contains("[y/N]") && screen.ends_with("exit 6"), "{screen}");
    }
    assert!(on_terminal("forget docs --before now", "y").contains("Forgot 2 versions"));
    assert!(on_terminal("rm --now --yes docs", "n").contains("Removed docs"));
}

#[test]
fn add_names_the_uploaded_file_that_it_removes() {
    let home = UserHome::new(NODE.daemon().start(), "mkdir Films; echo a >Films/a; echo b >wedding.mkv");
    home.text("add --name Films Films");
    home.text("add wedding.mkv --into Films");
    let said = home.run("add --name Films Films").ok().stderr;
    assert!(said.contains("removes 1 file from Films: wedding.mkv;") && said.contains("such as uploads"), "{said}");
}
