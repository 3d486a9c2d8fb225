//! Tests two-way folders with real daemons, file watchers, disks and programs. The machines `desk` and `lap` each sync
//! the folder `docs`.

mod disks;
mod file_systems;
mod swaps;
mod systems;

use libtest_mimic::Trial;
use p2p_tests::process::{Cluster, DaemonOptions, UserHome, placement::stored_chunks, text, utf8};

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    use file_systems::{FolderPlace, scenario};
    vec![
        trial_with("two_way::a_folder_on_ext4", &["git", "mkfs.ext4"], || scenario(FolderPlace::Ext4)),
        trial_with("two_way::a_folder_on_exfat", &["git"], || scenario(FolderPlace::Exfat)),
        trial_with("two_way::a_folder_on_ntfs", &["git"], || scenario(FolderPlace::Ntfs)),
        trial_with("two_way::a_folder_on_mergerfs", &["git"], || scenario(FolderPlace::Mergerfs)),
        trial_with("two_way::a_folder_of_another_user", &["git"], || scenario(FolderPlace::OtherUser)),
        trial_with(
            "two_way::arriving_files_get_the_group_and_acl_of_their_directory",
            &["git", "setfacl"],
            file_systems::inheritance,
        ),
        trial_with(
            "two_way::a_mode_without_its_acl_or_group_admits_nobody",
            &["setfacl"],
            file_systems::narrowed_modes,
        ),
        trial_with("two_way::patterns_ignore_case_where_the_disk_does", &[], file_systems::pattern_case),
        trial_with("two_way::a_sparse_file_needs_space_only_for_its_data", &[], file_systems::sparse_file),
        trial_with("two_way::a_mounted_disk_is_synced_as_a_folder_of_its_own", &[], file_systems::nested_mount),
        trial_with("two_way::a_kill_at_any_step_makes_no_copy_and_no_version", &["strace"], swaps::kills),
        trial_with("two_way::saves_that_land_during_a_swap_are_kept", &["strace"], swaps::saves),
        trial_with("two_way::repositories_and_databases_conflict_as_a_whole", &["git", "python3"], groups),
        trial_with("two_way::a_checkpoint_yields_to_a_write_and_to_a_deletion", &["python3"], checkpoints),
        trial_with("two_way::stand_ins_on_exfat_keep_their_real_names", &[], disks::exfat),
        trial_with("two_way::a_silent_change_is_reported_and_loses_its_conflict", &[], disks::silent_change),
        trial_with("two_way::a_file_that_cannot_be_written_stops_no_other", &[], disks::obstacles),
        trial_with("two_way::nothing_is_written_outside_the_folder_or_into_its_record", &[], disks::confinement),
        trial_with("two_way::a_new_key_shares_no_chunk_with_the_old_and_rewrites_no_file", &[], rotation),
        trial_with("two_way::a_malformed_state_is_named_and_not_merged", &[], disks::malformed),
        trial_with("two_way::changes_arrive_by_themselves", &[], watched),
        trial_with("two_way::without_leases_replaced_files_make_room", &["setpriv"], systems::space),
        trial_with("two_way::without_leases_an_open_database_stays", &["setpriv", "python3"], systems::open_database),
        trial_with("two_way::a_file_that_another_program_has_leased_is_read", &["python3"], systems::leased),
        trial_with("two_way::scans_begin_when_the_watches_run_out", &["unshare"], systems::too_few_watches),
        trial_with("two_way::all_names_of_a_hard_link_are_sent", &[], systems::hard_links),
    ]
}

/// Starts both machines, and syncs the files that the script `setup` creates in the folder of `desk`.
fn start(setup: &str, lap: impl Fn(DaemonOptions) -> DaemonOptions) -> [UserHome; 2] {
    let mut cluster = Cluster::start_with(NODE, 2, |index, options| match index {
        0 => options.arguments(["--label", "desk"]),
        _ => lap(options.arguments(["--label", "lap"])),
    });
    let lap = UserHome::new(cluster.nodes.remove(1), "");
    let desk = UserHome::new(cluster.nodes.remove(0), &format!("mkdir docs; cd docs; {setup}"));
    desk.run("sync --two-way docs").ok();
    [desk, lap]
}

fn pair(setup: &str) -> [UserHome; 2] {
    let homes = start(setup, |options| options);
    homes[1].run("sync --two-way docs").ok();
    homes
}

fn versions(home: &UserHome) -> Vec<String> {
    home.fields("history docs", &["version"])
}

fn watched() -> Result<(), String> {
    let [desk, lap] = pair("mkdir -p d/e; echo 1 >d/e/f");
    assert_eq!(lap.fields("sync", &["two_way", "conflicts", "pending"]), ["true 0 0"]);
    desk.shell("mv docs/d docs/moved");
    lap.wait_for_docs("moved/e/f=1");
    lap.shell("echo 2 >docs/moved/e/f");
    desk.wait_for_docs("moved/e/f=2");
    desk.shell("cd docs/moved/e; echo 3 >.f.tmp; mv .f.tmp f");
    lap.wait_for_docs("moved/e/f=3");

    lap.run("sync --pause docs").ok();
    desk.shell("echo desk >docs/moved/e/f");
    desk.run("sync docs").ok();
    lap.shell("echo lap >docs/moved/e/f");
    assert!(lap.text("sync --resume docs").contains("1 conflict"));
    assert!(desk.text("conflicts").starts_with("docs/moved/e/f: f (conflict, desk, 20"));
    desk.wait_for_docs("moved/e/f=lap moved/e/f(desk)=desk");
    desk.wait_for("[ \"$(ls docs/.p2p-sync | xargs)\" = 'record settings' ]");

    assert!(lap.run("--json sync docs/moved").failure(6, "refused").contains("are nested"));
    lap.run("get --force docs@1").ok();
    desk.wait_for_docs("d/e/f=1");
    desk.run("verify docs").ok();
    Ok(())
}

fn groups() -> Result<(), String> {
    // The program exits without closing the database, which leaves its write-ahead log behind.
    let work = |who: &str| {
        format!(
            "echo {who} >{who}; git add {who}; git -c user.name=a -c user.email=a@example.org commit -qm {who}
            python3 -c \"import os, sqlite3; db = sqlite3.connect('a.db'); db.executescript('''pragma journal_mode=wal;
                create table if not exists t(x); insert into t values ('{who}');'''); os._exit(0)\""
        )
    };
    let homes = pair(&format!("git init -q; {}", work("first")));
    let [desk, lap] = &homes;
    let before = versions(desk);
    lap.shell("cd docs; git status --short");
    lap.run("sync docs").ok();
    assert_eq!(versions(lap), before);

    for (home, who) in homes.iter().zip(["desk", "lap"]) {
        home.run("sync --pause docs").ok();
        home.shell(&format!("cd docs; {}", work(who)));
    }
    desk.run("sync --resume docs").ok();
    desk.shell("touch docs/.git/index.lock");
    lap.run("sync --resume docs").ok();
    assert!(desk.run("sync docs").expect_code(7).to_string().contains("git is using it"));
    desk.shell("rm docs/.git/index.lock");
    for home in &homes {
        home.run("sync docs").ok();
        let found = home.shell(
            r#"mkdir copy; cp -a docs/.git* docs/a* copy; cd copy
            for dir in .git*; do git --git-dir "$dir" fsck --strict >&2; git --git-dir "$dir" log -1 --format=%s; done | sort
            for db in *.db; do python3 -c "import sys, sqlite3; db = sqlite3.connect(sys.argv[1])
print(*[row[0] for query in ['pragma integrity_check', 'select x from t'] for row in db.execute(query)])" "$db"; done | sort"#,
        );
        assert_eq!(found, "desk\nlap\nok first desk\nok first lap");
    }
    assert_eq!(desk.fields("conflicts docs", &["path"]), [".git", "a.db"]);
    lap.shell(r"cd docs; git fetch -q ./.git\ \(conflict* 'refs/heads/*:refs/remotes/copy/*'");
    assert_eq!(lap.shell("git -C docs log --all --format=%s | sort"), "desk\nfirst\nlap");

    assert!(lap.run("conflicts docs/a.db --keep nobody").expect_code(4).to_string().contains("desk and on lap"));
    assert_eq!(lap.fields("conflicts ./docs/a.db --keep desk", &["path", "label"]), ["a.db desk"]);
    lap.run("conflicts docs/.git --keep-both").ok();
    lap.run("conflicts docs/.git --keep-both").expect_code(4);
    lap.run("sync docs").ok();
    let rows = "import sqlite3; print(sqlite3.connect('docs/a.db').execute('select x from t').fetchall())";
    assert_eq!(lap.shell(&format!("python3 -c \"{rows}\"")), "[('first',), ('desk',)]");
    lap.shell(r"git --git-dir docs/.git\ \(desk\) fsck --strict");
    Ok(())
}

fn checkpoints() -> Result<(), String> {
    let sql = |file: &str, statements: &str, end: &str| {
        format!(
            "python3 -c \"import os, sqlite3; db = sqlite3.connect('{file}', isolation_level=None)
for statement in '{statements}'.split(';'): rows = db.execute(statement).fetchall()
print(rows, flush=True); {end}\"\n"
        )
    };
    // The write-ahead log is restarted, so stale frames follow the new frames. One database grows and then shrinks, and
    // another ends in an unfinished transaction.
    let begin = "pragma page_size=1024; pragma journal_mode=wal; create table t(x); insert into t values (zeroblob(3e6));\
        pragma wal_checkpoint(restart); insert into t values (randomblob(9000))";
    let unfinished = "pragma cache_size=1; begin; insert into t values (randomblob(90000))";
    let setup = [("a.db", "delete from t; vacuum"), ("b.db", unfinished), ("c.db", "")]
        .map(|(file, more)| sql(file, &format!("{begin}; {more}"), "os._exit(0)"));
    let count = |file| sql(file, "select count(*) from t", "db.close()");
    let insert = |file| sql(file, "insert into t values (random())", "db.close()");
    // Each machine takes a turn as the reader, because `desk` recorded its digests as the sender of the files and `lap`
    // as their receiver.
    for reading in 0..2 {
        let homes = pair(&setup.concat());
        let [reader, writer] = [&homes[reading], &homes[1 - reading]];
        for home in &homes {
            home.run("sync --pause docs").ok();
        }
        writer.shell(&["cd docs; rm b.db*;", &insert("a.db"), &insert("c.db")].concat());
        writer.run("sync --resume docs").ok();
        reader.shell(&["cd docs;", &count("a.db"), &count("b.db"), &insert("c.db")].concat());
        reader.run("sync --resume docs").ok();
        assert_eq!(reader.fields("conflicts docs", &["path"]), ["c.db"]);
        assert_eq!(reader.shell(&["cd docs; test ! -e b.db &&", &count("a.db")].concat()), "[(1,)]");
    }
    Ok(())
}

fn rotation() -> Result<(), String> {
    let setup = "mkdir -p docs/.git; cd docs; echo 0 | tee a b same >.git/HEAD; ln -s a l";
    let mut desk = UserHome::new(NODE.daemon().environment("P2P_NODE_JOIN", "").start(), setup);
    let code = text(&desk.node.json(["network", "code"])["code"]);
    let mut lap = UserHome::new(NODE.daemon().environment("P2P_NODE_JOIN", &code).bootstrap(&desk.node).start(), "");
    desk.node.wait_for_peers(1);
    desk.run("sync --two-way --encrypt docs").ok();
    lap.run("sync --two-way docs").ok();
    let stamps = |home: &UserHome| home.shell("cd docs; stat -c '%i %z' same .git/HEAD l");
    let before = [&desk, &lap].map(stamps);

    desk.node.keep_addresses();
    desk.node.terminate();
    lap.shell("echo lap >docs/b");
    lap.node.wait_for_file("docs/b", Some("lap\n"));
    let old = stored_chunks(&lap.node);
    lap.node.terminate();
    desk.node.restart();
    desk.node.json(["network", "rotate", "--recovery-file", utf8(&desk.node.data_dir().join("recovery.txt"))]);
    desk.shell("echo desk >docs/a");
    desk.node.wait_for_file("docs/a", Some("desk\n"));
    lap.node.restart();
    for home in [&desk, &lap] {
        home.wait_for_docs(".git/HEAD=0 a=desk b=lap l=-> a same=0");
        home.node.wait_for_file("docs/b", Some("lap\n"));
        home.node.wait_for_file("docs/a", Some("desk\n"));
    }
    assert_eq!([&desk, &lap].map(stamps), before);
    let placed = desk.node.json(["stat", "docs"])["placement"].as_array().cloned().expect("its chunks");
    assert!(!placed.is_empty() && placed.iter().all(|chunk| !old.contains(&text(&chunk["cid"]))));
    desk.run("restore docs@1").ok();
    lap.wait_for_docs(".git/HEAD=0 a=0 b=0 l=-> a same=0");
    Ok(())
}
