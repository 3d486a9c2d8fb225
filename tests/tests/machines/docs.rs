//! Runs the `sh` blocks of the README and the user documentation verbatim, each page against its own daemons.
//!
//! Each page becomes one script for `bash -e`. Only the dashboard's port, the date, a disk path and printed
//! placeholders are substituted.

use std::{
    fs,
    os::unix::{
        fs::{PermissionsExt as _, chown, symlink},
        process::CommandExt as _,
    },
    path::Path,
};

use libtest_mimic::Trial;
use p2p_tests::{
    drive::{DriveClient, local_command},
    process::{CommandOutput, ScratchDir, namespace, reaper},
};

use crate::{NODE, trial_with};

/// A user id that is unused on real machines.
const ORDINARY_USER: u32 = 61_005;

/// Prefixes of the lines that are not run. The command line's own tests check that the `p2p-node` lines among them
/// parse.
const NOT_RUN: [&str; 11] = [
    // These commands build and test the project.
    "cargo ",
    "scripts/",
    // The harness starts the daemons itself, on the loopback interface.
    "p2p-node daemon",
    "p2p-node service",
    // These commands run until they are stopped.
    "p2p-node mount",
    "p2p-node watch",
    "rclone mount",
    // These commands need a browser, spare machines, or a person who enters a code.
    "p2p-node open",
    "read ",
    "p2p-node drain",
    "p2p-node network rotate",
];

/// A script that creates the files in the reader's home directory, and defines helper functions for the pages'
/// scenarios.
const HOME: &str = r#"
    for file in holiday/{2024/a.jpg,notes.txt} {Documents/,}taxes/2025.ods Music/song scans/beach.pdf a.pdf b.jpg; do
        mkdir -p "$(dirname $file)" && echo $file >$file
    done
    versions() { for n in $(seq $2); do echo $n >$3/count; p2p-node add -q --keep 30 --name $1 $3; done; }
    mkdir other
    get_on_other_machine() {
        p2p-node() { if [ $1 = get ]; then (cd other; P2P_NODE_DATA_DIR=$OTHER command p2p-node "$@"); else command p2p-node "$@"; fi; }
    }"#;

/// A setup script that leaves a data directory with a damaged photo and an empty `network.toml`. The page that uses it
/// starts its own daemon.
const LAST_DISK: &str = r#"
    start_daemon() {
        rm -f ready
        timeout 300 p2p-node daemon --listen /ip4/127.0.0.1/tcp/0 --no-mdns --http off >ready 2>>daemon.log &
        until [ -s ready ]; do kill -0 $!; sleep 0.1; done
    }
    trap 'kill $!; wait' EXIT
    export P2P_NODE_DATA_DIR=~/disk/data
    start_daemon
    mkdir Photos; echo good >Photos/good.jpg; echo sector-is-fine >Photos/bad.jpg
    p2p-node add -q --name Photos Photos
    kill $!; wait; rm -r Photos
    mv disk/data/recovery.txt .
    : >disk/data/network.toml
    LC_ALL=C sed -i s/sector-is-fine/sector-is-gone/ disk/data/segments/*.seg"#;

/// A setup script that starts a NAS. `lose_nas NAME` replaces it with a new machine, which learns of that name from a
/// laptop but has none of its files.
const MORTAL_NAS: &str = r#"
    export P2P_NODE_LISTEN=/ip4/127.0.0.1/tcp/0 P2P_NODE_NO_MDNS=true P2P_NODE_HTTP=off P2P_NODE_REPLICAS=1
    start() {
        export P2P_NODE_DATA_DIR=~/$1
        timeout 300 p2p-node daemon --label "$@" >$1.ready 2>>daemon.log &
        until [ -s $1.ready ]; do kill -0 $!; sleep 0.1; done
    }
    wait_for_name() { until p2p-node ls | grep $1; do kill -0 $!; sleep 0.1; done; }
    lose_nas() {
        start laptop --role light --join $(p2p-node network code); wait_for_name $1
        p2p-node --data-dir nas stop
        start new --join $(p2p-node network code); wait_for_name $1
    }
    trap 'kill $(jobs -pr); wait' EXIT
    mkdir -p media/usb
    start nas"#;

/// A setup script for the disaster recovery page. It saves the printed backup password, and simulates the loss of the
/// NAS before the first restore and of all machines before the second.
const FIRE: &str = r#"
    p2p-node() {
        case "$1 $2 $#" in
            "backup add 4") command p2p-node "$@" | sed -n 's/^  Password  //p' >password.txt ;;
            "backup restore 7") lose_nas Documents; command p2p-node "$@" >said; grep "was repaired" said ;;
            "backup restore 5") rm -r Documents; start heir; command p2p-node "$@" ;;
            *) command p2p-node "$@" ;;
        esac
    }"#;

/// A setup script for two households. The `friend` commands run in the other one, CODE stands for the code that was
/// printed last, and the house burns before the restore.
const FRIENDS: &str = r#"
    [ $(id -u) != 0 ]
    start neighbour; start nas-2; mv nas-2/recovery.txt .
    p2p-node sync --two-way Documents
    p2p-node() {
        case "$1 $2" in
            "friend add") code=$(command p2p-node --data-dir neighbour "$@") ;;
            "friend rewind") command p2p-node --data-dir neighbour "${@:1:3}" $fire ;;
            "backup restore")
                fire=$(date -u +%FT%T.%3NZ)
                command p2p-node stop; rm -r Documents; start heir; mv heir/recovery.txt new-recovery.txt
                command p2p-node "${@/CODE/$code}" ;;
            *) command p2p-node "${@/CODE/$code}" ;;
        esac
    }"#;

const DEAD_DISK: &str = r#"
    echo secret >password.txt
    p2p-node add --name Photos holiday
    p2p-node backup add usb media/usb/backup --password-file password.txt; p2p-node backup run usb
    lose_nas Photos"#;

/// A setup script for a lab network in which one machine has died. Each line of the page runs on the machine that is
/// named in the comment above that line.
const LAB: &str = r#"
    export P2P_NODE_LISTEN=/ip4/127.0.0.1/tcp/0 P2P_NODE_NO_MDNS=true P2P_NODE_HTTP=off P2P_NODE_REPLICAS=1
    on() { export P2P_NODE_DATA_DIR=~/$1; }
    lab() { timeout 120 p2p-node "$@"; }
    wait_for() { until lab network show | grep -q $1; do [ $SECONDS -lt 120 ]; sleep 0.1; done; }
    trap 'for machine in lab-0{1,2,3} runner; do on $machine; lab stop || true; done; wait' EXIT
    mv scans dist
    on lab-01; lab daemon --label lab-01 & wait_for lab-01
    code=$(lab network code)
    on lab-03; lab daemon --label lab-03 --join $code &
    on lab-01; wait_for lab-03
    mv lab-01/recovery.txt .
    lab network forget lab-03 <recovery.txt || refusal=$?
    [ $refusal = 6 ]
    on lab-03; lab stop"#;

/// Returns a script that sets up what `page` assumes, and a script that checks its results. Both are empty for a page
/// that is not listed here.
fn scenario(page: &str) -> (&'static str, &'static str) {
    match page {
        "README" => ("get_on_other_machine", "diff -r holiday other/holiday; p2p-node stat Documents"),
        "leaving" => ("versions Films 2 scans", "diff -r scans Films; grep -x 1 Films-old/count"),
        "adding" => (
            "versions papers 12 Documents; versions documents 1 Documents",
            "grep -x 12 old/count; test -s 2025.ods; test -s documents/count",
        ),
        "disk-dies" => (DEAD_DISK, "p2p-node get Photos back; diff -r holiday back"),
        "drive" => ("", "rclone check --download Music store:Music"),
        "editing" => ("", "p2p-node cat documents/old/a.pdf; p2p-node cat documents/2026/scans/beach.pdf"),
        "erase" => (
            "echo scan >Documents/passport.jpg; p2p-node sync --two-way Documents
            p2p-node() { [ \"$1 $2\" != 'erase --confirm' ] || set -- \"$@\" --help; command p2p-node \"$@\"; }",
            "test -s Documents/taxes/2025.ods; ! p2p-node cat Documents@1/passport.jpg",
        ),
        "fire" => (FIRE, "test -s Documents/taxes/2025.ods; diff -r Documents/taxes rescued/Documents/taxes"),
        "friends" => (FRIENDS, "test -s Documents/taxes/2025.ods"),
        "getting-back" => (
            "for n in 1 2 3; do echo $n >Documents/notes.txt; [ $n != 3 ] || rm -r Documents/taxes; p2p-node sync Documents; done
            versions holiday 2 holiday; p2p-node rm holiday/2024",
            "grep -x 2 old-notes.txt; grep -x 1 Documents/notes.txt; test -s Documents/taxes/2025.ods",
        ),
        "getting-files" => {
            ("versions photos 1 holiday/2024; versions docs 4 scans", "grep -x 3 out/count; test -s old/a.jpg")
        }
        "ignoring" => ("p2p-node sync --two-way Documents", "p2p-node cat Documents/.p2pignore | grep node_modules"),
        "photos" => ("mkdir immich; cp -r holiday immich/library", "diff -r holiday immich-restored"),
        "many-machines" => {
            (LAB, "on lab-01; lab get --fresh build out; diff -r dist out; ! lab status | grep '^lab-0[23]  '")
        }
        "restic" => ("", "restic dump latest ~/a.pdf"),
        "retention" => (
            "versions thesis 2 scans",
            "p2p-node ls --removed | grep thesis@1; ! p2p-node ls --removed | grep ^thesis/",
        ),
        "last-disk" => (LAST_DISK, "test ! -e Photos/bad.jpg; grep -x good Photos/good.jpg"),
        "one-way" => ("", "diff -r Documents old"),
        "space" => (
            "for n in 1 2 3; do echo $n >Documents/notes.txt; p2p-node sync Documents; done",
            "p2p-node ls --removed; p2p-node restore Documents@2",
        ),
        "sync" => ("", "p2p-node cat Documents/taxes/2025.ods"),
        _ => ("", ""),
    }
}

pub fn trials() -> Vec<Trial> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let parts = ["start", "every-day", "trouble", "fleet", "reference"].map(|part| root.join("docs").join(part));
    let entries = parts.iter().flat_map(|part| fs::read_dir(part).expect("read dir"));
    let is_generated = |path: &Path| ["commands.md", "exit-codes.md", "json.md"].iter().any(|of| path.ends_with(of));
    let in_docs = entries.map(|entry| entry.expect("an entry").path()).filter(|path| !is_generated(path));
    let pages = in_docs.filter(|path| path.extension().is_some_and(|of| of == "md")).chain([root.join("README.md")]);
    let trial = |path: &Path, page: String, fence: &str| {
        let mut text = fs::read_to_string(path).expect("read");
        if scenario(&page).0.contains("start_daemon") {
            text = text.replace("p2p-node daemon &", "start_daemon");
        }
        if scenario(&page).0 == LAB {
            text = text.replace("\np2p-node ", "\nlab ").replace("# On ", "on ").replace(":\n", "\n");
            text = text.replace("lab-02 &", "lab-02 & wait_for lab-01");
        }
        let script = script_of(&text, fence);
        let programs: &[_] = match (script.contains("restic "), script.contains("rclone ")) {
            (true, true) => &["bash", "restic", "rclone"],
            (true, false) => &["bash", "restic"],
            (false, true) => &["bash", "rclone"],
            (false, false) => &["bash"],
        };
        let name = format!("docs::{page}_works_as_written").to_lowercase().replace('-', "_");
        (!script.is_empty()).then(|| trial_with(&name, programs, move || run(&page, &script)))
    };
    let whole_pages = pages.filter_map(|path| trial(&path, path.file_stem()?.to_str()?.to_owned(), "sh\n"));
    // This section starts from another situation than the rest of its page, so its blocks have their own label.
    let last_disk = trial(&root.join("docs/trouble/fire.md"), "last-disk".to_owned(), "sh last-disk\n");
    whole_pages.chain([last_disk.expect("the page has such blocks")]).collect()
}

/// Returns the lines to run from those of a page's code blocks that open with `fence`.
fn script_of(page: &str, fence: &str) -> String {
    let blocks = page.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix(fence));
    let lines = blocks.flat_map(str::lines).filter(|line| !NOT_RUN.iter().any(|start| line.starts_with(start)));
    let as_typed = |line: &str| match line.split_once("# prints PASSWORD") {
        Some((command, _)) => format!("PASSWORD=$({command})\n"),
        // Strip the schedule from a crontab line, leaving only its command.
        None => line.trim_start_matches("0 3 * * * ").replace("=PASSWORD", "=$PASSWORD") + "\n",
    };
    lines.filter(|line| !line.is_empty()).map(as_typed).collect::<String>().replace("2026-05-03", "$(date +%F)")
}

fn run(page: &str, script: &str) -> Result<(), String> {
    let (before, after) = scenario(page);
    // `forget` needs a second machine, because a machine that joined a network drops no versions until it knows which
    // releases its peers run.
    let cluster =
        NODE.cluster(if before.contains("other_machine") || script.contains("p2p-node forget") { 2 } else { 1 });
    let work = ScratchDir::new("docs");
    for folder in ["bin", "home"] {
        fs::create_dir(work.join(folder)).expect("create dir");
    }
    let program = work.join("bin/p2p-node");
    let mut shell = local_command("bash", &work.join("home"));
    if before == FRIENDS && namespace::skip_reason().is_none() {
        // The build directory may be closed to other users.
        fs::copy(NODE.0, program).expect("copy the program");
        for directory in [reaper::root(), work.path()] {
            fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).expect("an own directory");
        }
        chown(work.join("home"), Some(ORDINARY_USER), Some(ORDINARY_USER)).expect("root may give it away");
        shell.uid(ORDINARY_USER).gid(ORDINARY_USER);
    } else {
        symlink(NODE.0, program).expect("link the program");
    }
    let script = script.replace("127.0.0.1:4280", &DriveClient::new(&cluster[0]).address.to_string());
    let script = script.replace("/media/usb", "~/media/usb");
    let nas = if before.contains("lose_nas") || before == FRIENDS { MORTAL_NAS } else { "" };
    // restic would ask for its password on a terminal.
    shell
        .env("RESTIC_PASSWORD", "test")
        .env("TMPDIR", work.path())
        .envs(std::env::var_os("TZ").map(|zone| ("TZ", zone)));
    shell.env("P2P_NODE_DATA_DIR", cluster[0].data_dir());
    shell.envs(cluster.nodes.get(1).map(|other| ("OTHER", other.data_dir())));
    shell.args(["-ec", &format!("PATH=$TMPDIR/bin:$PATH\n{HOME}\n{nas}\n{before}\nset -x\n{script}{after}")]);
    CommandOutput::run(shell).ok();
    Ok(())
}
