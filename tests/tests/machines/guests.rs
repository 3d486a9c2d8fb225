//! Tests guests (limited logins) that sync with `nextcloudcmd` and rclone.

mod android;
mod random;

use std::process::{Child, Command, Stdio};

use libtest_mimic::Trial;
use p2p_tests::{
    drive::{DriveClient, local_command},
    process::{CommandOutput, DaemonOptions, TIMEOUT, UserHome, spare_port, tree, utf8, wait::check, wait_until},
};

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    let trial = |name: &str, test: fn()| {
        trial_with(name, &["nextcloudcmd", "rclone", "restic", "rsync", "sqlite3"], move || {
            test();
            Ok(())
        })
    };
    vec![
        trial("guests::edits_renames_conflicts_and_odd_names_go_both_ways", both_ways),
        trial("guests::large_file_outlasts_kills_of_either_side", kills),
        trial("guests::full_store_reader_and_removed_name_cost_the_guest_nothing", refusals),
        trial("guests::unsent_work_survives_each_reason_for_a_read_only_folder", read_only_folders),
        trial("guests::restored_machine_gets_the_guests_newer_work_back", restored),
        trial("guests::log_of_an_open_database_does_not_reach_the_members", database),
        trial("guests::random_edits_under_faults_lose_no_saved_content", random::run),
        trial("guests::android_app_logs_in_and_uploads_photos", android::run),
        trial("clients::rclone_syncs_as_with_nextcloud", rclone),
    ]
}

/// A machine that syncs `docs` as a two-way folder, and a guest whose copy is `guest/docs` in the same home directory.
struct GuestBench {
    home: UserHome,
    server: String,
    password: String,
}

impl GuestBench {
    fn new(options: DaemonOptions) -> Self {
        let address = format!("127.0.0.1:{}", spare_port());
        let node = options.arguments(["--label", "nas", "--https", "--http", &address]).start();
        let home = UserHome::new(node, "mkdir -p docs/sub guest taxes; echo 1 >docs/a.txt; echo 2 >docs/sub/b");
        home.run("sync --two-way docs").ok();
        home.run("add --name taxes taxes").ok();
        let password = home.text("web --new-password laptop --only docs");
        Self { home, server: format!("http://{address}"), password }
    }

    fn client(&self, options: &[&str]) -> Command {
        let mut command = local_command("nextcloudcmd", &self.home.path(""));
        command.env("OWNCLOUD_CHUNK_SIZE", "1000000").env("OWNCLOUD_MAX_CHUNK_SIZE", "1000000");
        // By default the client skips a file for a while after a failure.
        command.env("OWNCLOUD_BLACKLIST_TIME_MIN", "1").env("OWNCLOUD_BLACKLIST_TIME_MAX", "1");
        command.args(["--trust", "--non-interactive", "-h", "-u", "any one", "-p", &self.password]).args(options);
        command.args([utf8(&self.home.path("guest")), &self.server]);
        command
    }

    fn sync(&self) -> CommandOutput {
        CommandOutput::run(self.client(&[]))
    }

    fn begin_sync(&self, options: &[&str]) -> Child {
        self.client(options).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts")
    }

    #[track_caller]
    fn wait_until_stored(&self) {
        self.home.run("sync docs").ok();
    }

    /// Runs the client until the guest and the machine have the same files.
    #[track_caller]
    fn converge(&self) {
        wait_until("the guest and the member agree", 2 * TIMEOUT, || {
            let code = self.sync().code;
            let differences = self.home.shell("diff -rq -x .p2p-sync docs guest/docs 2>&1 || true");
            check(code == 0 && differences.is_empty(), format!("exit code {code}: {differences}"))
        });
    }

    fn restart(&mut self) {
        self.home.node.kill();
        self.home.node.restart();
    }
}

fn end(mut client: Child) {
    let _has_ended = client.kill();
    client.wait().expect("it was started");
}

const ODD_NAMES: &str = r#"'50% & more #1.txt' 'Grüße 日本 🙂' "it's <b>;+=" 'a%20b' 'x@2' '[1] {2}'"#;

fn both_ways() {
    let mut bench = GuestBench::new(NODE.daemon());
    let home = &bench.home;
    // Over TLS, `nextcloudcmd` 3.7 occasionally crashes on exit, so only the resulting files are checked here.
    bench.server = bench.server.replace("http:", "https:");
    bench.sync();
    bench.server = bench.server.replace("https:", "http:");
    assert_eq!(home.shell("ls guest; cat guest/docs/a.txt guest/docs/sub/b"), "docs\n1\n2");
    bench.sync().ok();
    home.shell("echo 10 >guest/docs/a.txt; mv guest/docs/sub guest/docs/moved; : >guest/docs/empty; echo 3 >docs/c");
    bench.wait_until_stored();
    bench.sync().ok();
    home.wait_for_docs("a.txt=10 c=3 empty= moved/b=2");
    assert_eq!(home.fields("history docs/a.txt", &["device"]), ["laptop", ""]);
    home.shell("mv docs/moved docs/again; rm docs/c guest/docs/empty");
    bench.wait_until_stored();
    bench.converge();
    home.wait_for_docs("a.txt=10 again/b=2");

    // The two files have the same size and mtime, so only a checksum shows that they differ.
    home.shell("echo own >docs/a.txt; echo not >guest/docs/a.txt; touch -d 2026-05-03 {,guest/}docs/a.txt");
    bench.wait_until_stored();
    bench.converge();
    assert_eq!(home.shell("cat docs/a.txt docs/a*conflicted*"), "own\nnot");
    assert_eq!(home.fields("conflicts", &["path"]), ["a.txt"]);
    home.run("conflicts docs/a.txt --keep laptop").ok();
    home.wait_for_docs("a.txt=not again/b=2");

    home.shell(&format!(r#"for name in {ODD_NAMES}; do echo 1 >"docs/$name"; echo 2 >"guest/docs/again/$name"; done"#));
    home.shell("touch -d @0 docs/x@2; touch -d 1965-01-01 docs/a%20b; touch -d 2200-01-01 docs/50*");
    bench.wait_until_stored();
    bench.converge();
    assert_eq!(home.shell("find guest/docs -type f | wc -l"), "14");
}

fn kills() {
    let mut bench = GuestBench::new(NODE.daemon());
    bench.sync().ok();
    let parts = format!("[ $(ls -A {}/uploads | wc -l) -ge 2 ]", utf8(bench.home.node.data_dir()));
    for (seed, kills_daemon) in [(1, false), (2, true)] {
        tree::write_random(&bench.home.path("film"), seed, 30_000_000 + seed);
        bench.home.shell("cp film guest/docs/");
        let client = bench.begin_sync(&["--uplimit", "10000"]);
        bench.home.wait_for(&parts);
        if kills_daemon {
            bench.restart();
        }
        end(client);
        bench.converge();
        bench.home.shell("cmp film docs/film; test -s guest/docs/sub/b");
    }
    assert!(bench.home.fields("history docs/film", &["size"]) == ["30000002", "30000001"]);
}

fn refusals() {
    let mut bench = GuestBench::new(NODE.daemon().capacity("8MiB"));
    bench.sync().ok();
    let home = &bench.home;
    tree::write_random(&home.path("guest/docs/film"), 1, 7_800_000);
    home.shell("echo 3 >guest/docs/small; echo '*' >guest/docs/.p2pignore");
    assert_ne!(bench.sync().code, 0);
    home.wait_for_docs("a.txt=1 small=3 sub/b=2");
    home.shell("rm guest/docs/{film,.p2pignore}");

    home.run("rm docs").ok();
    home.shell("echo 4 >guest/docs/meanwhile");
    bench.sync();
    assert_eq!(home.shell("cat guest/docs/{a.txt,sub/b,meanwhile}"), "1\n2\n4");
    home.run("restore docs").ok();
    bench.sync();
    assert_eq!(home.text("cat docs/meanwhile"), "4");
    home.shell("rm -r guest/docs");
    bench.sync();
    assert_eq!(home.text("cat docs/a.txt"), "1");

    bench.password = home.text("web --new-password reader --only docs --read-only");
    bench.sync();
    let before = home.fields("ls", &["cid"]);
    home.shell("rm guest/docs/small; echo edited >guest/docs/a.txt; echo added >guest/docs/new");
    bench.sync();
    assert_eq!(home.fields("ls", &["cid"]), before);
    home.shell("grep -r edited guest/docs; grep added guest/docs/new; test -s guest/docs/small");
}

/// From version 3.16 on, the client deletes new files in a folder whose permissions forbid creating them.
fn read_only_folders() {
    let mut bench = GuestBench::new(NODE.daemon());
    let home = &bench.home;
    let desk = UserHome::new(NODE.daemon().bootstrap(&home.node).start(), "");
    desk.node.wait_for_peers(1);
    home.shell("mkdir -p backup claimed docs/.git; for top in backup claimed docs/.git; do echo old >$top/old; done");
    home.run("sync backup").ok();
    home.run("sync docs").ok();
    home.run("add --name claimed claimed").ok();
    wait_until("the other machine has claimed the folder", TIMEOUT, || {
        let status = DriveClient::new(&desk.node).request("PUT", "/dav/claimed/old", &[], b"theirs").status;
        check(status == 204, format!("status {status}"))
    });
    wait_until("the claim has arrived", TIMEOUT, || check(home.text("cat claimed/old") == "theirs", "not yet"));
    let restic = format!(
        "rest:http://me:{}@{}/restic/repository/",
        home.text("web --password restic"),
        DriveClient::new(&home.node).address
    );
    home.shell(&format!("RESTIC_PASSWORD=secret restic --no-cache -r {restic} init"));

    let names = "--only docs --only backup --only claimed --only repository";
    for (reason, limits, folder, existing) in [
        ("the login", "--only docs --read-only", "docs", Some("a.txt")),
        ("a one-way folder", names, "backup", Some("old")),
        ("another machine's claim", names, "claimed", Some("old")),
        ("a git repository", names, "docs/.git", Some("old")),
        ("a restic repository", names, "repository", Some("config")),
        ("the top of the drive", names, ".", None),
    ] {
        bench.password = bench.home.text(&format!("web --new-password laptop {limits}"));
        bench.home.shell("rm -rf guest; mkdir guest");
        bench.sync().ok();
        let stored = bench.home.fields("ls", &["cid"]);
        let place = format!("cd guest/{folder}");
        bench.home.shell(&format!("{place}; echo unsent >new; mkdir album; echo unsent >album/photo"));
        if let Some(file) = existing {
            bench.home.shell(&format!("{place}; chmod u+w {file}; echo 'an unsent edit' >{file}"));
        }
        // The client runs twice, because its second run acts on the state that the first run has recorded.
        bench.sync();
        bench.sync();
        let kept = bench.home.shell(&format!("{place}; cat new album/photo; grep -rh 'unsent edit' . || true"));
        let expected = if existing.is_some() { "unsent\nunsent\nan unsent edit" } else { "unsent\nunsent" };
        assert_eq!(kept, expected, "{reason}");
        assert_eq!(bench.home.fields("ls", &["cid"]), stored, "{reason}");
    }
}

fn restored() {
    let mut bench = GuestBench::new(NODE.daemon());
    let data = utf8(bench.home.node.data_dir()).to_owned();
    let while_off = |bench: &mut GuestBench, script: &str| {
        bench.home.node.kill();
        bench.home.shell(script);
        bench.home.node.restart();
    };
    bench.home.shell("echo 3 >docs/gone");
    bench.converge();
    // A restart must not be mistaken for a restore from backup, so this deletion must persist.
    bench.home.shell("rm docs/gone");
    bench.wait_until_stored();
    while_off(&mut bench, &format!("cp -a {data} saved; cp -a docs saved-docs"));
    bench.home.shell("echo newer >guest/docs/a.txt; echo 4 >guest/docs/new");
    bench.converge();
    bench.home.wait_for_docs("a.txt=newer new=4 sub/b=2");
    while_off(&mut bench, &format!("rsync -ac --delete saved/ {data}; rsync -ac --delete saved-docs/ docs"));
    bench.converge();
    assert_eq!(bench.home.shell("cat docs/a*conflicted* docs/new"), "newer\n4");
}

fn database() {
    let bench = GuestBench::new(NODE.daemon());
    bench.sync().ok();
    bench.home.shell(r"cd guest/docs; printf '\x37\x7f\x06\x82 pages' >notes.db-wal; echo Lisbon >travel-journal");
    bench.sync();
    assert_eq!(bench.home.text("cat docs/travel-journal"), "Lisbon");
    assert!(!bench.home.text("ls docs").contains("notes"));
    bench.home.shell("test -s guest/docs/notes.db-wal; rm guest/docs/notes.db-wal");

    let write_in_log = "sqlite3 docs/a.db '.dbconfig no_ckpt_on_close on' \"insert into t values ('owner')\"";
    bench.home.shell("sqlite3 docs/a.db 'pragma journal_mode=wal; create table t(x)'; touch -d 2020-01-01 docs/a.db");
    bench.converge();
    bench.home.shell(&format!("{write_in_log}; sqlite3 guest/docs/a.db \"insert into t values ('guest')\""));
    bench.home.shell("touch -d 2021-01-01 guest/docs/a.db");
    bench.wait_until_stored();
    bench.sync();
    let rows = "for file in *.db; do sqlite3 \"$file\" 'select * from t'; done | sort | xargs";
    assert_eq!(bench.home.shell(&format!("cp -r guest/docs seen; cd seen; {rows}")), "guest owner");

    let source = format!("--webdav-url {}/dav/ --webdav-bearer-token {} :webdav:docs", bench.server, bench.password);
    let one_by_one = "rclone move --transfers 1 --checkers 1 --order-by name --check-first --include '/a.db*'";
    bench.home.shell(
        "mkdir docs/old; sqlite3 docs/old/a.db '.dbconfig no_ckpt_on_close on' \
         'pragma journal_mode=wal; create table u(x)'",
    );
    bench.home.run("sync docs").ok();
    bench.home.shell(&format!("{one_by_one} --ignore-times {source} :webdav:docs/old"));
    bench.home.shell(&format!("{one_by_one} {source}/old moved"));
    assert_eq!(bench.home.shell(&format!("cd moved; {rows}")), "owner");
}

fn rclone() {
    let mut bench = GuestBench::new(NODE.daemon().capacity("40MiB"));
    let address = DriveClient::new(&bench.home.node).address;
    let run = |bench: &GuestBench, script: &str| {
        bench.home.shell(&format!(
            "export RCLONE_WEBDAV_URL=http://{address}/remote.php/dav/files/me RCLONE_WEBDAV_VENDOR=nextcloud
            export RCLONE_WEBDAV_BEARER_TOKEN={} RCLONE_RETRIES=1 RCLONE_LOW_LEVEL_RETRIES=1
            refused() {{ ! rclone \"${{@:2}}\" 2>said && grep -q $1 said || {{ cat said; false; }}; }}
            {script}",
            bench.password
        ))
    };
    tree::write_random(&bench.home.path("film"), 1, 25_000_000);
    tree::write_random(&bench.home.path("second"), 2, 14_000_000);
    run(
        &bench,
        &format!(
            r#"rclone sync :webdav: guest; cp film guest/docs; for name in {ODD_NAMES}; do echo 1 >"guest/docs/$name"; done
        rclone sync guest/docs :webdav:docs; rclone moveto :webdav:docs/{{sub,moved}}; mv guest/docs/{{sub,moved}}
        refused 507 copy second :webdav:docs; RCLONE_WEBDAV_VENDOR=owncloud refused 507 copyto second :webdav:docs/a.txt"#
        ),
    );
    bench.restart();
    run(&bench, "rclone check guest :webdav:; rclone sha1sum :webdav:docs/film | sha1sum -c");
    bench.home.wait_for("diff -r -x .p2p-sync docs guest/docs");
    // Another login has never seen these files, so its uploads keep them. Its own later edits make no further copy.
    bench.password = bench.home.text("web --new-password phone --only docs");
    run(
        &bench,
        "mkdir phone; for text in other again; do echo $text >phone/a.txt; rclone copy -I phone :webdav:docs; done",
    );
    bench.home.wait_for("[ \"$(cat docs/a.txt docs/a*conflicted* | xargs)\" = 'again 1' ]");
    bench.password = bench.home.text("web --new-password reader --only docs --read-only");
    run(&bench, "refused 403 deletefile :webdav:docs/a.txt");
    bench.home.run("rm docs").ok();
    run(&bench, "refused 503 sync :webdav: guest; cmp film guest/docs/film");
}
