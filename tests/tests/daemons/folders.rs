//! Tests how `sync`, `add` and `get` handle folders on the local disk. Tests that need root or other programs are in
//! `machines/folders.rs`.

use std::{fs, io::Write as _};

use p2p_tests::process::{TIMEOUT, UserHome, tree, utf8, wait::check, wait_until};

use super::sync::alone;

const DOCUMENTS: &str = "mkdir docs; cd docs; echo secret >key; echo true >script; echo picture >photo
    chmod 600 key; chmod 755 script; touch -d @1000000000 photo";

#[test]
fn a_new_synced_folder_keeps_modes_and_times_unless_told_not_to() {
    let home = UserHome::new(alone(), DOCUMENTS);
    home.text("sync docs");
    home.text("get docs copy");
    assert_eq!(tree::modes(&home.path("copy")), tree::modes(&home.path("docs")));

    assert!(!home.run("sync docs --preserve=false").ok().stderr.contains("--preserve"));
    home.text("sync docs");
    home.text("get docs plain");
    assert_eq!(home.shell("find plain -perm 600 -o ! -newermt 2020-01-01"), "plain/key");
}

#[test]
fn force_and_merge_leave_unchanged_files_alone_and_private_files_private() {
    for (option, preserve) in [("--force", ""), ("--merge", ""), ("--force", " --preserve"), ("--merge", " --preserve")]
    {
        let home = UserHome::new(alone(), &format!("{DOCUMENTS}; echo open >later"));
        home.text(&format!("add --name docs docs{preserve}"));
        let untouched = || home.shell("stat -c '%i %a %y' docs/photo docs/script");
        let before = untouched();
        home.shell("cd docs; echo mistake | tee key later; chmod 600 later; echo extra >extra");
        home.text(&format!("get docs . {option}"));
        assert_eq!(untouched(), before, "{option}{preserve}");
        assert_eq!(home.shell("cd docs; cat key later; stat -c %a key later"), "secret\nopen\n600\n600");
        assert_eq!(home.shell("cat docs.replaced/key"), "mistake");
        assert_eq!(home.path("docs.replaced/extra").exists(), option == "--force");
    }
}

#[test]
fn a_folder_that_became_a_link_or_a_file_counts_as_deleted() {
    for replacement in ["ln -s ../photos docs/photos", "echo text >docs/photos"] {
        let home = UserHome::new(
            alone(),
            "mkdir -p docs/photos; cd docs; echo a >a; for n in {1..25}; do echo $n >photos/$n; done",
        );
        home.text("sync docs");
        home.shell(&format!("mv docs/photos .; {replacement}; echo changed >docs/a"));
        assert_eq!(home.run("--json sync docs").json()["state"], "deletions_wait");
        assert_eq!([home.text("cat docs/photos/7"), home.text("cat docs/a")], ["7", "changed"]);
        home.text("sync docs --confirm");
        home.run("cat docs/photos/7").expect_code(4);
    }
}

#[test]
fn an_empty_dump_or_a_tree_of_empty_folders_replaces_nothing_unasked() {
    let home = UserHome::new(alone(), "mkdir -p disk/{a,b} dumps; echo rows | tee dump disk/a/file dumps/dump");
    let adds = ["add --name dump dump", "add --name disk disk"];
    adds.into_iter().for_each(|add| drop(home.text(add)));
    home.text("sync dumps");
    home.shell("truncate -s 0 dump dumps/dump; rm disk/a/file");
    for add in adds {
        assert!(home.run(add).expect_code(6).stderr.contains("--allow-empty"));
        home.text(&format!("{add} --allow-empty"));
    }
    assert_eq!(home.run("--json sync dumps").json()["state"], "deletions_wait");
    assert_eq!(home.text("cat dumps/dump"), "rows");
}

#[test]
fn a_busy_file_survives_the_rename_of_its_folder() {
    let home = UserHome::new(alone(), "mkdir -p docs/draft; echo earlier >docs/draft/diary");
    home.text("sync docs");
    let mut diary = fs::File::options().append(true).open(home.path("docs/draft/diary")).expect("open file");
    home.shell("echo more >>docs/draft/diary; mv docs/draft docs/final");
    wait_until("the rename is saved", TIMEOUT, || {
        diary.write_all(b"more").expect("write file");
        check(home.run("ls docs/final").code == 0, "it is not")
    });
    assert!(home.text("cat docs/final/diary").starts_with("earlier"));
}

#[test]
fn a_write_reaches_every_name_of_a_file() {
    let home =
        UserHome::new(alone(), "mkdir -p docs/{a,b}; printf 1 >docs/a/f; ln docs/a/f docs/b/f; ln docs/a/f outside");
    home.text("sync docs");
    home.shell("printf 2 >>outside");
    ["docs/a/f", "docs/b/f"].into_iter().for_each(|name| home.node.wait_for_file(name, Some("12")));
}

#[test]
fn a_folder_is_found_by_its_name_and_by_the_path_that_is_listed() {
    let home =
        UserHome::new(alone(), "mkdir docs disk a b; echo x >docs/f; printf a >a/f; printf b >b/f; ln -s a current");
    home.text("sync docs --name kept");
    home.text("sync current");
    home.shell("mv docs disk; ln -s disk/docs docs; ln -sfn b current");
    home.node.wait_for_file("current/f", Some("b"));
    assert_eq!(home.fields("sync disk/docs", &["name", "state"]), ["kept in_step"]);
    home.shell("rm current docs");
    home.text("sync --stop kept");
    home.text(&format!("sync --stop {}", home.fields("sync", &["path"])[0]));
    assert!(home.fields("sync", &["path"]).is_empty());
}

#[test]
fn patterns_work_as_they_are_typed_or_are_mentioned() {
    let setup =
        r"mkdir -p docs/{out,'#recycle','{id}',id}; for d in docs/*; do echo x >$d/f; done; printf 'out\r\n' >list";
    let home = UserHome::new(alone(), setup);
    let absolute = format!("--exclude={}", utf8(&home.path("docs/out")));
    for (option, folder) in [
        (&*absolute, "out"),
        ("--exclude=docs/out", "out"),
        ("--exclude=./out", "out"),
        ("--exclude-from=list", "out"),
        ("--exclude=#recycle", "#recycle"),
        ("--exclude={id}", "{id}"),
    ] {
        let run = home.run(&format!("add --dry-run docs {option}")).ok();
        assert!(!run.text().contains(&format!("/{folder}/")) && run.text().lines().count() == 3, "{option}: {run}");
        assert!(!run.stderr.contains("matches nothing"), "{option}: {run}");
    }
    assert!(home.run("add docs --exclude-from /dev/zero").expect_code(2).stderr.contains("over 1 MiB"));
    for command in ["add", "add --dry-run", "sync"] {
        let said = home.run(&format!("{command} docs --exclude otu --exclude id")).ok().stderr;
        assert!(said.contains("--exclude otu matches nothing") && !said.contains("id matches"), "{said}");
    }
}

#[test]
fn excluded_files_stay_out_after_a_stop_and_stay_in_place_at_a_rollback() {
    let home = UserHome::new(alone(), "mkdir -p docs/cache; cd docs; echo cache >.p2pignore; echo x | tee note secret");
    home.text("sync docs --exclude secret");
    home.text("sync --stop docs");
    home.shell("echo later >docs/later");
    home.text("sync docs");
    home.run("cat docs/secret").expect_code(4);
    home.text("get docs@1 . --force");
    assert_eq!(home.shell("echo docs/* docs.replaced/*"), "docs/cache docs/note docs/secret docs.replaced/later");
    home.run_words(&["sync", "docs", "--exclude", ""]).ok();
    home.text("cat docs/secret");
}

#[test]
fn a_line_break_in_a_path_begins_no_line() {
    let home = UserHome::new(alone(), r"mkdir $'a\nERROR b'; echo x >$'a\nERROR b'/f");
    home.run_words(&["sync", "--name", "docs", "a\nERROR b"]).ok();
    let said = home.run_words(&["cat", "docs/c\nERROR d"]).expect_code(4).stderr;
    home.shell("rm -r a*");
    wait_until("the failure is logged", TIMEOUT, || check(home.node.log().contains("ERROR b"), "it is not"));
    assert!(!(said + &home.node.log()).contains("\nERROR"));
}

#[test]
fn mixed_unicode_an_address_of_the_drive_and_a_link_that_leads_out_are_understood() {
    let home = UserHome::new(alone(), "mkdir docs; printf x >docs/'Zu\u{308}rich-Gen\u{e8}ve'; ln -s .. docs/up");
    assert!(home.run("sync docs").ok().stderr.contains("link"));
    assert_eq!(home.text("cat docs/Z\u{fc}rich-Gen\u{e8}ve"), "x");
    assert_eq!(home.text("cat http://127.0.0.1:1/dav/docs/Z%C3%BCrich-Gen%C3%A8ve"), "x");
}

#[test]
fn a_renamed_folder_keeps_its_patterns_and_holds_those_that_are_omitted() {
    let home = UserHome::new(alone(), DOCUMENTS);
    home.text("sync docs --exclude key");
    home.text("sync docs --stop");
    for (old, new) in [("docs", "job"), ("job", "work")] {
        home.shell(&format!("mv {old} {new}"));
        home.text(&format!("sync {new}"));
        assert_eq!(home.fields(&format!("ls {new}"), &["name"]), ["photo", "script"]);
    }
    assert!(home.run("sync work --exclude photo").expect_code(6).text().contains("a pattern that excludes key"));
    assert_eq!(home.fields("ls work", &["name"]), ["photo", "script"]);
    home.text("sync work --confirm");
    assert_eq!(home.fields("ls work", &["name"]), ["key", "photo", "script"]);
}

#[test]
fn a_restored_file_brings_its_private_folder_back_private() {
    let home = UserHome::new(alone(), "mkdir -p docs/own; cd docs; echo 1 | tee open own/a own/b; chmod 700 own");
    for line in
        ["add --preserve --name docs docs", "rm docs/own/a", "rm docs/own", "restore docs/own/a", "get docs copy"]
    {
        home.text(line);
    }
    assert_eq!(home.shell("stat -c %a copy/own"), "700");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux")]
fn a_terminal_is_asked_before_a_pattern_is_replaced() {
    for direction in ["", " --two-way"] {
        let home = UserHome::new(super::past::founder(), DOCUMENTS);
        home.text(&format!("sync docs --exclude key{direction}"));
        let line = format!("'{}' --data-dir '{}' sync docs --exclude other", super::NODE.0, utf8(home.node.data_dir()));
        for (answer, code) in [("", 4), ("y", 0)] {
            let screen = home.shell(&format!("echo {answer} | SHELL=/bin/sh script -qefc \"{line}\" /dev/null"));
            assert!(screen.contains("would replace these: key."), "{screen}");
            home.run("cat docs/key").expect_code(code);
        }
    }
}

#[test]
fn an_ignored_file_stays_out_on_its_way_in_and_in_the_trash() {
    let setup = "mkdir -p docs/.Trash-1000; cd docs; touch .Trash-1000/diary .a.mp4.Xa3Zq9 slot.save notes notes~
        printf '%s\\n' '*.mp4' slot '!*.save' '!notes*' notes >.p2pignore";
    let home = UserHome::new(alone(), setup);
    home.text("sync docs");
    assert_eq!(home.fields("ls docs", &["name"]), [".p2pignore", "slot.save"]);
}

#[test]
fn a_folder_stays_encrypted_under_a_new_name_and_arrives_private() {
    let home = UserHome::new(super::past::founder(), DOCUMENTS);
    home.text("sync docs --encrypt");
    home.text("sync docs --stop");
    home.shell("mv docs taxes");
    home.text("sync taxes --two-way");
    let kinds = home.fields("ls", &["kind"]);
    assert_eq!(kinds, ["encrypted"; 2]);
    home.text("sync taxes --stop");
    home.text("sync copy --two-way --name taxes");
    assert_eq!(home.shell("stat -c %a copy"), "700");
}

#[test]
fn a_folder_that_is_set_back_keeps_its_later_patterns() {
    let home = UserHome::new(alone(), "mkdir docs; echo log >docs/.p2pignore");
    home.text("sync docs");
    home.shell("cd docs; echo key >>.p2pignore; echo secret >key");
    home.text("sync docs");
    home.text("get docs@1 . --force");
    assert!(home.run("sync docs").text().contains("no longer excludes key"));
    home.run("cat docs/key").expect_code(4);
}

#[test]
fn get_of_a_version_without_times_ends_no_pattern() {
    let home = UserHome::new(alone(), "mkdir docs; echo '*.tmp' >docs/.p2pignore");
    home.text("sync --preserve=false docs");
    home.shell("echo key >>docs/.p2pignore; echo secret >docs/key");
    home.text("sync docs");
    home.text("get --force docs@1");
    assert!(home.run("sync docs").text().contains("no longer excludes key"));
    home.run("cat docs/key").expect_code(4);
}

#[test]
fn share_refuses_a_word_that_is_a_name_and_another_subfolder() {
    let home = UserHome::new(alone(), "mkdir -p work/photos photos; touch work/photos/site photos/own");
    home.text("sync work");
    home.text("sync photos");
    home.shell("mkdir -p club/photos; touch club/photos/match");
    home.text("sync club/photos --name matches");
    let program = format!("'{}' --data-dir '{}'", super::NODE.0, utf8(home.node.data_dir()));
    for (place, word, is_refused) in [
        ("work", "photos/", true),
        ("club", "photos", true),
        ("work", "./photos", false),
        (".", "photos/", false),
        (".", "work/photos", false),
    ] {
        let said = home.shell(&format!("cd {place}; {program} share {word} 2>&1 || true"));
        assert_eq!(said.contains("could mean"), is_refused, "{word} in {place}: {said}");
    }
}
