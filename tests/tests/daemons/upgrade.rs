//! Tests a rolling upgrade of a network that is in use. Tests whose names begin with `older_` need a release older than
//! the previous one, and run only with `scripts/upgrade.sh --all`.

use std::{env, fs, ops::Range, os::unix::fs::MetadataExt as _, path::Path, thread::sleep, time::Duration};

use p2p_node::{cluster::maintenance::peer_cache, store::Store};
use p2p_protocol::{HashCode, Multihash};
use p2p_tests::{
    drive::DriveClient,
    process::{
        Cluster, Daemon, Program, ScratchDir, TIMEOUT, UserHome,
        placement::{chunks_by_node, stored_chunks, wait_for_gc_cycle},
        settled, text, tree, utf8,
        wait::check,
        wait_until,
    },
};
use rustix::fs::inotify;

use super::{
    NODE,
    shared_names::{save, wait_for_removal, wait_for_text},
};

const MIB: u64 = 1 << 20;

/// Returns the program whose path `scripts/upgrade.sh` has put into `variable`.
fn earlier_program(variable: &str) -> Program {
    let path = env::var(variable).unwrap_or_else(|_| panic!("{variable} is not set; run scripts/upgrade.sh"));
    Program(Box::leak(path.into_boxed_str()))
}

fn last_release() -> Program {
    earlier_program("P2P_NODE_BEFORE")
}

/// Returns the last release that had neither two-way folders nor stored attributes.
fn one_way_release() -> Program {
    earlier_program("P2P_NODE_ONE_WAY")
}

/// Returns the last release that had no prefix trees, synced folders or drives.
fn format_2_release() -> Program {
    earlier_program("P2P_NODE_FORMAT_2")
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn rolling_upgrade_from_the_last_release_keeps_all_content_available() {
    rolling_upgrade(last_release());
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn older_network_keeps_all_content_available_in_a_rolling_upgrade() {
    rolling_upgrade(format_2_release());
}

fn rolling_upgrade(from: Program) {
    let mut cluster = Cluster::start(from, 4);
    let work = ScratchDir::new("upgrade");
    let mut added = Vec::new();
    let mut add_and_check = |cluster: &Cluster, index: usize| {
        let file = work.join(format!("{}", added.len()));
        let seed = 900 + added.len() as u64;
        let content = [tree::seeded_bytes(seed, MIB as usize), tree::seeded_text(seed, 2 * MIB as usize)].concat();
        fs::write(&file, content).expect("write file");
        let root = cluster[index].add_best_effort(&file, &[]);
        added.push((root, file));
        for (root, file) in &added {
            cluster.nodes.iter().for_each(|node| node.assert_serves(root, file));
        }
    };
    add_and_check(&cluster, 0);
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].restart_with_program(NODE);
        cluster.settled();
        // Content flows in both directions between old and new versions.
        add_and_check(&cluster, index);
        add_and_check(&cluster, (index + 1) % 4);
    }
    let catalogues: Vec<_> = cluster.nodes.iter().map(|node| node.json_lines(["ls"]).len()).collect();
    assert_eq!(catalogues, [9; 4]);
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn older_machine_delays_the_pruning_of_departed_machines_versions_until_its_upgrade() {
    let work = ScratchDir::new("upgrade");
    let quick = |program: Program| program.daemon().fast_repair("1s").arguments(["--trash-period", "2s"]);
    let nas = quick(NODE).environment("P2P_NODE_JOIN", "").start();
    let code = text(&nas.json(["network", "code"])["code"]);
    let member = |program| quick(program).environment("P2P_NODE_JOIN", &code).bootstrap(&nas);
    let mut old = member(earlier_program("P2P_NODE_0_3")).start();
    let mut leavers = [(); 4].map(|()| member(NODE).start());
    settled(leavers.iter().chain([&nas, &old]));
    for number in 1..=3 {
        let mut job = member(NODE).arguments(["--ephemeral"]).start();
        fs::write(work.join("build"), number.to_string()).expect("write file");
        job.run(["add", "--name", "build", "--replace", "--keep", "1", utf8(&work.join("build"))]).ok();
        job.terminate();
    }
    for leaver in &mut leavers[1..] {
        leaver.run(["drain"]).ok();
        leaver.kill();
    }
    leavers[0].kill();
    nas.wait_for_peers(1);
    let recovery = nas.data_dir().join("recovery.txt");
    nas.run(["network", "forget", leavers[0].peer_id(), "--recovery-file", utf8(&recovery)]).ok();
    for node in [&nas, &old] {
        assert_eq!(node.run(["cat", "--fresh", "build"]).ok().text(), "3");
    }
    wait_for_gc_cycle([&nas], 1);
    assert_eq!(nas.json_lines(["history", "build"]).len(), 3);
    assert!(nas.json(["status", "--check"])["safety"].to_string().contains("until you upgrade"));
    old.restart_with_program(NODE);
    for node in [&nas, &old] {
        wait_until("the builds are thinned", TIMEOUT, || {
            check(node.json_lines(["history", "build"]).len() == 1, "not yet")
        });
    }
}

/// Writes five names on `node`, each through a different kind of writer. Each name starts with `side`, and each round
/// adds a file to it.
fn write_in_every_way(node: &Daemon, side: &str, round: usize, work: &ScratchDir) {
    let (file, content) = (format!("{round}"), format!("{side} {round}"));
    let (synced, added) = (work.join(format!("{side}-synced")), work.join(format!("{side}-added")));
    for folder in [&synced, &added] {
        fs::create_dir_all(folder).expect("create dir");
        fs::write(folder.join(&file), &content).expect("write file");
    }
    node.run(["sync", utf8(&synced)]).ok();
    node.run(["add", "--name", &format!("{side}-added"), utf8(&added)]).ok();

    let (drive, restic) = (DriveClient::new(node), DriveClient::with_password(node, "restic"));
    let post = |path: &str, body: &str| {
        let response = restic.request("POST", &format!("/restic/{side}-restic/{path}"), &[], body.as_bytes());
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    };
    if round == 0 {
        node.run(["mkdir", &format!("{side}-edited")]).ok();
        drive.dav(&format!("MKCOL {side}-drive"), &[], "", 201);
        post("?create=true", "");
        post("config", "config");
    }
    node.run(["add", "--into", &format!("{side}-edited"), utf8(&added.join(&file))]).ok();
    drive.dav(&format!("PUT {side}-drive/{file}"), &[], &content, 201);
    post(&restic_path(&content), &content);
}

/// Returns the path of a restic snapshot, which is named after its SHA-256.
fn restic_path(content: &str) -> String {
    let hash = Multihash::of(HashCode::Sha2_256, content.as_bytes()).to_bytes();
    format!("snapshots/{}", String::from_iter(hash[2..].iter().map(|byte| format!("{byte:02x}"))))
}

/// Waits until all `nodes` read what [`write_in_every_way`] wrote in the `rounds`.
fn wait_for_every_way(nodes: &[Daemon], side: &str, rounds: Range<usize>) {
    for (node, round) in nodes.iter().flat_map(|node| rounds.clone().map(move |round| (node, round))) {
        let content = format!("{side} {round}");
        for way in ["synced", "added", "edited", "drive"] {
            node.wait_for_file(&format!("{side}-{way}/{round}"), Some(&content));
        }
        node.wait_for_file(&format!("{side}-restic/{}", restic_path(&content)), Some(&content));
    }
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn both_releases_write_in_every_way_and_read_each_other() {
    let options = ["--http", "127.0.0.1:0", "--gc-grace", "5s"];
    let mut cluster = Cluster::start_with(last_release(), 3, |_, daemon| daemon.arguments(options));
    cluster.nodes.iter_mut().for_each(Daemon::keep_addresses);
    let (work, sides) = (ScratchDir::new("every-way"), ["new", "old"]);
    let write_on_both = |cluster: &Cluster, round: usize| {
        cluster.settled();
        sides.iter().zip(&cluster.nodes).for_each(|(side, node)| write_in_every_way(node, side, round, &work));
        sides.iter().for_each(|side| wait_for_every_way(&cluster.nodes, side, 0..round + 1));
    };
    write_on_both(&cluster, 0);
    cluster[0].restart_with_program(NODE);
    write_on_both(&cluster, 1);

    for (own, other) in [(0, 1), (1, 0)] {
        let (node, name) = (&cluster[own], |way: &str| format!("{}-{way}", sides[other]));
        for way in ["synced", "drive", "restic"] {
            assert_ne!(node.run(["mkdir", &format!("{}/intruder", name(way))]).code, 0, "{way} has one writer");
        }
        node.run(["mv", &name("edited/1"), &name("edited/moved")]).ok();
        node.run(["rm", &name("edited/0")]).ok();
        cluster[other].wait_for_file(&name("edited/0"), None);
        cluster[other].run(["mv", &name("edited/moved"), &name("edited/1")]).ok();
        cluster[other].run(["add", "--into", &name("edited"), utf8(&work.join(name("added/0")))]).ok();
        node.run(["rm", &name("added")]).ok();
        wait_for_removal(&cluster.nodes, &name("added"));
        cluster[other].run(["restore", &name("added")]).ok();

        let short_lived = save(&cluster[other], &name("short"), &work.join(name("short")), sides[other]);
        cluster[other].run(["rm", "--now", &name("short")]).ok();
        wait_until("both releases free it", TIMEOUT, || {
            let root = short_lived.text().trim().to_owned();
            check(chunks_by_node(&cluster.nodes).iter().all(|held| !held.contains(&root)), "not yet")
        });
    }
    wait_for_gc_cycle(&cluster.nodes, 1);
    write_on_both(&cluster, 2);

    (1..3).for_each(|index| cluster[index].restart_with_program(NODE));
    write_on_both(&cluster, 3);
    wait_for_gc_cycle(&cluster.nodes, 2);
    assert_no_bans(&cluster);
    cluster.nodes[..2].iter_mut().for_each(Daemon::kill);
    sides.iter().for_each(|side| wait_for_every_way(&cluster.nodes[2..], side, 0..4));
}

/// Runs `work`, and returns the names of the files in `folders` that any process read meanwhile. It uses inotify,
/// because a daemon's count of bytes read would include its store's reads for repairs.
fn files_read(folders: [&str; 2], work: impl FnOnce()) -> Vec<String> {
    let watcher = inotify::init(inotify::CreateFlags::NONBLOCK).expect("a watcher");
    for folder in folders {
        inotify::add_watch(&watcher, folder, inotify::WatchFlags::ACCESS).expect("a watch");
    }
    work();
    let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(&watcher, &mut buffer);
    let mut read = Vec::new();
    while let Ok(event) = events.next() {
        read.extend(
            event.file_name().map(|name| format!("{}/{}", folders[event.wd() as usize - 1], name.to_string_lossy())),
        );
    }
    read
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn older_machines_keep_attributes_and_an_upgrade_reads_no_folder_again() {
    let mut cluster = Cluster::start_with(one_way_release(), 2, |_, daemon| daemon.arguments(["--gc-grace", "5s"]));
    cluster.nodes.iter_mut().for_each(Daemon::keep_addresses);
    let work = ScratchDir::new("records");
    let [folder, copy] = ["docs", "copy"].map(|name| utf8(&work.join(name)).to_owned());
    fs::create_dir(&folder).expect("create dir");
    tree::write_random(&work.join("docs/film"), 1, 16 * MIB);
    fs::hard_link(work.join("docs/film"), work.join("docs/same")).expect("link file");
    // The scan cache does not trust files that are less than two seconds old, and its own timestamp is rounded down to
    // a second. Each command therefore runs again after a pause.
    let (sync, get) = (["sync", &folder], ["get", "docs", "-o", &copy]);
    for pause in [0, 3100] {
        sleep(Duration::from_millis(pause));
        cluster[0].run(sync).ok();
        cluster[0].run(get).ok();
    }

    let mut read = files_read([&folder, &copy], || {
        cluster[0].restart_with_program(NODE);
        cluster.settled();
        let node = &cluster[0];
        assert!(node.run(sync).ok().stderr.contains("sync --preserve"));
        assert_eq!(node.run(sync).ok().stderr, "", "it is said once");
        assert_eq!(node.json_lines(["history", "docs"]).len(), 1, "the folder keeps its options");
        fs::write(work.join("docs/new"), "new").expect("write file");
        node.run(sync).ok();
        node.run(get).ok();
    });
    read.retain(|path| !path.ends_with("/new"));
    read.dedup();
    assert!(read.is_empty(), "{read:?} were read again");
    tree::assert_same(&work.join("docs"), &work.join("copy"));

    cluster[0].run(["sync", "--preserve", &folder]).ok();
    wait_until("the older machine has it", TIMEOUT, || check(cluster[1].run(["ls", "docs@3"]).code == 0, "not yet"));
    cluster[1].get("docs", &work.join("old"));
    tree::assert_same(&work.join("docs"), &work.join("old"));
    wait_for_gc_cycle(&cluster.nodes, 1);
    cluster[0].kill();
    cluster[1].restart_with_program(NODE);
    cluster[1].get("docs", &work.join("new"));
    assert_eq!(fs::metadata(work.join("new/film")).expect("it exists").nlink(), 2);
}

fn format_of(node: &Daemon) -> String {
    fs::read_to_string(node.data_dir().join("format")).expect("read").trim().to_owned()
}

/// Adds a random file that is large enough for a manifest, under its file name.
fn add_with_manifest(node: &Daemon, file: &Path, seed: u64) -> String {
    tree::write_random(file, seed, 40 << 10);
    let name = file.file_name().and_then(|name| name.to_str()).expect("a file name");
    node.add_best_effort(file, &["--chunker", "size-1024", "--name", name])
}

fn wait_for_note(node: &Daemon, note: &str) {
    wait_until(note, TIMEOUT, || {
        let notes = node.json(["status", "--check"])["safety"]["notes"].to_string();
        check(notes.contains(note), notes)
    });
}

/// Starts machines m0, m1, … with a short grace period.
fn start_labelled(program: Program, count: usize) -> Cluster {
    let mut cluster = Cluster::start_with(program, count, |index, options| {
        options.network("upgrade").arguments(["--gc-grace", "5s", "--label", &format!("m{index}")])
    });
    cluster.nodes.iter_mut().for_each(Daemon::keep_addresses);
    cluster
}

fn assert_no_bans(cluster: &Cluster) {
    for log in cluster.nodes.iter().map(Daemon::log) {
        assert!(!log.contains("broke the") && !log.contains("violated"), "{log}");
    }
}

#[test]
fn first_add_of_a_new_cluster_raises_the_format_everywhere() {
    let (cluster, work) = (Cluster::start(NODE, 2), ScratchDir::new("first-add"));
    assert!(cluster.nodes.iter().all(|node| format_of(node) == "2"));
    tree::write_random(&work.join("file"), 1, 40 << 10);
    cluster[1].add_best_effort(&work.join("file"), &["--chunker", "size-1024"]);
    assert!(cluster.nodes.iter().all(|node| format_of(node) == "4"));
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn older_network_moves_nothing_and_switches_after_the_last_upgrade() {
    let before = format_2_release();
    let (mut cluster, work) = (start_labelled(before, 4), ScratchDir::new("mixed"));
    cluster.nodes[..3].iter_mut().for_each(|node| node.restart_with_program(NODE));
    cluster.settled();
    add_with_manifest(&cluster[0], &work.join("by-new"), 1);
    add_with_manifest(&cluster[3], &work.join("by-old"), 2);
    wait_for_note(&cluster[0], "is upgraded on m3.");
    let held = chunks_by_node(&cluster.nodes);
    cluster[3].restart_with_program(NODE);
    cluster.settled();
    wait_for_gc_cycle(&cluster.nodes, 3);
    assert_eq!(chunks_by_node(&cluster.nodes), held);

    add_with_manifest(&cluster[1], &work.join("tree"), 4);
    assert_eq!(format_of(&cluster[1]), "4");
    wait_for_gc_cycle(&cluster.nodes, 5);
    for node in &cluster.nodes {
        wait_until("the format is raised", TIMEOUT, || check(format_of(node) == "4", "not yet"));
        ["by-new", "by-old", "tree"].iter().for_each(|name| node.assert_serves(name, &work.join(name)));
    }
    assert_no_bans(&cluster);
    cluster[0].terminate();
    let refused = before.daemon().network("upgrade").data_dir(cluster[0].data_dir()).try_start();
    let (_, log) = refused.expect_err("the older program refuses the directory");
    assert!(log.contains("format 4"), "{log}");
}

#[tokio::test]
#[ignore = "run by scripts/upgrade.sh"]
async fn older_machine_that_slept_through_the_switch_loses_nothing() {
    let before = format_2_release();
    let (mut cluster, work) = (start_labelled(before, 3), ScratchDir::new("sleeper"));
    add_with_manifest(&cluster[0], &work.join("flat"), 1);
    for node in &mut cluster.nodes[..2] {
        node.terminate();
        // Make this node forget the offline machine, as it would by itself after 30 days.
        let store = Store::open(node.data_dir(), None).expect("open");
        store.remove_records(b"fresh/member/").await.expect("remove records");
        peer_cache::clear(&store).expect("clear");
        store.close().await.expect("close");
    }
    let offline = add_with_manifest(&cluster[2], &work.join("offline"), 2);
    let held = stored_chunks(&cluster[2]);
    cluster[2].terminate();
    cluster.nodes[..2].iter_mut().for_each(|node| node.restart_with_program(NODE));
    cluster[0].wait_for_peers(1);
    // The offline machine's chunks were referenced by a publication that it can parse, and are now referenced only by a
    // publication in the new format.
    add_with_manifest(&cluster[0], &work.join("tree"), 1);
    assert_eq!(format_of(&cluster[0]), "4");
    cluster[0].run(["rm", "flat"]).ok();
    wait_for_gc_cycle(&cluster.nodes[..2], 3);
    // Gossip would replay recent messages over a new connection. Restarting all nodes clears those messages.
    cluster.nodes.iter_mut().for_each(Daemon::kill);
    cluster.nodes.iter_mut().for_each(Daemon::restart);

    cluster.nodes[..2].iter().for_each(|node| wait_for_note(node, "Upgrade p2p-node on m2:"));
    wait_until("its own file is copied", TIMEOUT, || check(stored_chunks(&cluster[0]).contains(&offline), "not yet"));
    let later = add_with_manifest(&cluster[1], &work.join("later"), 4);
    add_with_manifest(&cluster[2], &work.join("by-old"), 5);
    wait_for_gc_cycle(cluster.nodes.iter().rev(), 6);
    let kept = stored_chunks(&cluster[2]);
    assert!(kept.is_superset(&held) && !kept.contains(&later));
    assert_ne!(cluster[2].run(["cat", "--fresh", "flat"]).code, 0);

    cluster[2].restart_with_program(NODE);
    cluster.settled();
    wait_until("all hold the same", TIMEOUT, || {
        let held = chunks_by_node(&cluster.nodes);
        check(held.iter().all(|chunks| *chunks == held[0]), "not yet")
    });
    assert_no_bans(&cluster);
    cluster.nodes[..2].iter_mut().for_each(Daemon::kill);
    ["tree", "offline", "later", "by-old"].iter().for_each(|name| cluster[2].assert_serves(name, &work.join(name)));
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn older_machine_goes_on_reading_names_that_others_share() {
    let older = format_2_release();
    let (mut cluster, work) = (Cluster::start(older, 1), ScratchDir::new("older-names"));
    (0..2).for_each(|_| _ = cluster.join(NODE.daemon()));
    let (old, laptop, nas) = (&cluster[0], &cluster[1], &cluster[2]);
    save(old, "documents", &work.join("old"), "first");
    for (node, command) in [(laptop, "rm"), (nas, "restore")] {
        node.run([command, "documents"]).ok();
        assert_eq!(old.run(["cat", "documents/text"]).ok().text(), "first");
    }
    nas.get("documents", &work.join("nas"));
    save(nas, "documents", &work.join("nas"), "second");
    wait_for_text([laptop], "documents", "second");
    // The older release needs the publisher's id to resolve a name that two machines have published.
    wait_for_text([old], &format!("{}/documents", nas.peer_id()), "second");
    laptop.run(["rm", "--now", "documents"]).ok();
    old.run(["verify"]).ok();
    assert!(!old.log().contains("ERROR"), "{}", old.log());
    assert_no_bans(&cluster);
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn older_programs_version_changes_no_two_way_folder() {
    let old = UserHome::new(one_way_release().daemon().start(), "");
    let new = UserHome::new(NODE.daemon().bootstrap(&old.node).start(), "mkdir docs; echo 1 >docs/a; echo 2 >docs/b");
    settled([&old.node, &new.node]);
    new.run("sync --two-way docs").ok();
    old.run("get docs").ok();
    old.shell("rm docs/a");
    old.run("add --name docs docs").ok();
    assert!(new.node.wait_for_sync("apart")["summary"].to_string().contains("older p2p-node"));
    old.node.wait_for_file("docs/a", Some("1\n"));
    new.wait_for_docs("a=1 b=2");
    DriveClient::of(&old.node.json(["web"])).dav("PUT docs/c", &[], "4", 403);
    assert_eq!(new.fields("sync --confirm docs", &["state"]), ["in_step"]);
    new.wait_for_docs("a=1 b=2");
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn archive_outlasts_a_house_of_the_last_release() {
    let mut cluster = Cluster::start(last_release(), 4);
    let work = ScratchDir::new("upgrade");
    cluster.join(NODE.daemon().arguments(["--archive"]));
    write_in_every_way(&cluster[0], "old", 0, &work);
    cluster[1].add_random(&work.join("film"), 1, 8 * MIB);
    wait_for_every_way(&cluster.nodes[1..2], "old", 0..1);
    let listed = cluster[1].json_lines(["ls"]);
    let archive = cluster.nodes.pop().expect("it has joined");
    wait_until("the archive is complete", TIMEOUT, || {
        let is_listed = archive.json_lines(["ls"]).iter().map(|of| &of["cid"]).eq(listed.iter().map(|of| &of["cid"]));
        let archives = archive.status()["archives"].clone();
        check(is_listed && archives[0]["missing_bytes"] == 0, archives)
    });
    drop(cluster);
    for (index, line) in listed.iter().enumerate() {
        archive.get(line["cid"].as_str().expect("a CID"), &work.join(format!("copy-{index}")));
    }
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn both_releases_share_a_two_way_folder_and_their_status() {
    let old = UserHome::new(last_release().daemon().start(), "mkdir docs; echo 1 >docs/a; echo 2 >docs/b");
    let new = UserHome::new(NODE.daemon().bootstrap(&old.node).start(), "mkdir docs");
    settled([&old.node, &new.node]);
    old.run("sync --two-way docs").ok();
    new.run("sync --two-way docs").ok();
    new.wait_for_docs("a=1 b=2");
    new.shell("rm docs/a");
    old.shell("echo 3 >docs/c");
    for home in [&old, &new] {
        home.wait_for_docs("b=2 c=3");
        assert_eq!(home.fields("ls", &["name"]), ["docs"]);
        wait_until("it reads the other's status card", TIMEOUT, || {
            let other = &home.node.json(["status", "--check"])["machines"][1];
            check(other["folders"][0]["name"] == "docs", other)
        });
    }
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn corrected_dates_reach_upgraded_machines_and_the_last_release_does_not_undo_them() {
    let old = UserHome::new(last_release().daemon().start(), "mkdir docs; echo 1 >docs/photo");
    let [one, two] = [(); 2].map(|()| UserHome::new(NODE.daemon().bootstrap(&old.node).start(), ""));
    settled([&old.node, &one.node, &two.node]);
    let settle = || [&old, &one, &two, &old, &one, &two].map(|home| home.run("sync --two-way docs").ok());
    settle();
    for (home, script) in [(&one, "touch -d 2020-07-01 docs/photo"), (&old, "chmod 600 docs/photo")] {
        home.shell(script);
        settle();
        settle();
        let versions = one.fields("history docs", &["version"]);
        settle();
        assert_eq!(one.fields("history docs", &["version"]), versions, "{script}");
        assert_eq!([&one, &two].map(|home| home.shell("date -r docs/photo +%F; ls docs")), ["2020-07-01\nphoto"; 2]);
    }
    assert_eq!([&old, &one, &two].map(|home| home.shell("stat -c %a docs/photo")), ["600"; 3]);
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn folders_that_the_last_release_has_stopped_keep_their_options() {
    let setup = "for f in same renamed moved both; do
        mkdir $f; echo 0 >$f/k; echo secret | tee $f/key >$f/diary; echo diary >$f/.p2pignore; done";
    let mut home = UserHome::new(last_release().daemon().start(), setup);
    for folder in ["same", "renamed", "moved", "both --two-way"] {
        home.run(&format!("sync --encrypt --exclude key {folder}")).ok();
    }
    home.shell("rm same/.p2pignore moved/.p2pignore");
    home.run("rm both/.p2pignore").ok();
    for folder in ["same", "renamed", "moved", "both"] {
        home.run(&format!("sync {folder}"));
        home.run(&format!("sync --stop {folder}")).ok();
    }
    home.node.restart_with_program(NODE);
    home.shell("mv renamed new; mkdir disk; cp -a moved disk; rm -r moved");
    for (folder, code) in [("same", 6), ("new", 0), ("disk/moved", 6), ("both --two-way", 6)] {
        let said = home.run(&format!("sync {folder}")).expect_code(code).to_string();
        assert!(said.contains("; encrypted; excludes key"), "{said}");
    }
    for name in ["same", "new", "moved", "both"] {
        home.run(&format!("cat {name}/k")).ok();
        home.run(&format!("cat {name}/key")).expect_code(4);
        home.run(&format!("cat {name}/diary")).expect_code(4);
    }
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn both_releases_share_a_repository_and_a_database_and_stay_quiet() {
    let work = |who: &str| {
        format!(
            r#"mkdir -p docs; cd docs; git init -q; echo {who} >{who}; git add {who}
            git -c user.name=a -c user.email=a@example.org commit -qm {who}
            python3 -c "import sqlite3; sqlite3.connect('a.db').execute('create table {who}(x)')""#
        )
    };
    let old = UserHome::new(last_release().daemon().start(), &work("one"));
    let new = UserHome::new(NODE.daemon().bootstrap(&old.node).start(), "");
    settled([&old.node, &new.node]);
    let settle = || [&old, &new, &old].map(|home| home.fields("sync --two-way docs", &["state", "conflicts"]).concat());
    settle();
    for (home, script) in [
        (&new, work("two")),
        (&old, work("three")),
        (&new, "git -C docs rm -q --cached one".into()),
        (&new, "git clone -q --bare --no-local docs docs/bare".into()),
        (&new, "seq 900000 >docs/large; echo 1 >docs/small".into()),
        (&old, "echo 2 >>docs/large".into()),
        (&new, "mv docs/large docs/larger; echo 2 >docs/small".into()),
    ] {
        home.shell(&script);
        settle();
        let versions = new.fields("history docs", &["version"]);
        let look = "cd docs; git fsck; git log --format=%s; git status -s; find bare -type f | sort
            cksum a.db $(ls | grep -e large -e small)";
        assert_eq!(old.shell(look), new.shell(look));
        assert_eq!(settle(), ["in_step 0"; 3]);
        assert_eq!(new.fields("history docs", &["version"]), versions);
    }

    // The new release must accept the folder record of the previous release, and conclude from it that nothing has
    // changed.
    let versions = new.fields("history docs", &["version"]);
    old.run("sync --stop docs").ok();
    new.run("sync --stop docs").ok();
    new.shell(&format!("rm -r docs; mv {} docs", old.path("docs").display()));
    new.run("sync --two-way docs").ok();
    assert_eq!(new.fields("history docs", &["version"]), versions);
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn older_cuts_make_no_conflict_and_an_upgrade_sends_nothing_again() {
    let files = "mkdir docs backup; seq 300000 >docs/a; seq 500 >docs/small; seq 2 300000 >backup/b";
    let mut old = UserHome::new(earlier_program("P2P_NODE_FORMAT_3").daemon().start(), files);
    old.node.keep_addresses();
    let new = UserHome::new(NODE.daemon().bootstrap(&old.node).start(), files);
    settled([&old.node, &new.node]);
    old.run("sync backup").ok();
    let sync = |home: &UserHome| home.fields("sync --two-way docs", &["state", "conflicts"]).concat();
    assert_eq!([&old, &new].map(sync), ["in_step 0"; 2]);

    // While disconnected, each release writes the same file and splits it at its own chunk boundaries.
    old.node.terminate();
    new.shell("seq 3 300000 >docs/same; seq 4 300000 >docs/new; seq 600 >docs/small");
    new.run("sync --two-way docs");
    new.node.signal(rustix::process::Signal::STOP);
    old.shell("seq 3 300000 >docs/same");
    old.node.restart();
    old.run("sync --two-way docs");
    new.node.signal(rustix::process::Signal::CONT);
    wait_until("both have all", TIMEOUT, || check(old.shell("cksum docs/*") == new.shell("cksum docs/*"), "not yet"));
    assert_eq!([&old, &new].map(sync), ["in_step 0"; 2]);
    assert_eq!(new.shell("echo docs/*").trim(), "docs/a docs/new docs/same docs/small");

    let stored = || new.node.status()["bytes"].as_u64().expect("a number");
    wait_until("both hold the same", TIMEOUT, || check(old.node.status()["bytes"] == stored(), "not yet"));
    let before = stored();
    old.node.restart_with_program(NODE);
    old.node.wait_for_peers(1);
    old.shell("touch docs/* backup/*");
    old.run("sync backup").ok();
    assert_eq!([&old, &new].map(sync), ["in_step 0"; 2]);
    assert!(stored() < before + 20_000, "{} after {before}", stored());
    old.run("verify").ok();
    assert!(old.node.status()["disk_bytes"].as_u64() < Some(before / 2), "the scrub compresses");
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn backup_of_the_last_release_repairs_a_name_and_follows_its_rename() {
    let founder = last_release().daemon().environment("P2P_NODE_JOIN", "");
    let setup = "mkdir -p old/a; echo 1 >old/a/sector-is-fine; echo 2 >old/deleted; echo secret >password";
    let mut home = UserHome::new(founder.start(), setup);
    let add = "backup add usb usb --password-file password";
    for line in ["add --preserve --name old old", add, "backup run usb", "rm old/deleted", "backup run usb"] {
        home.run(line).ok();
    }
    home.node.terminate();
    home.shell(&format!("LC_ALL=C sed -i s/sector-is-fine/sector-is-gone/ {}/segments/*", utf8(home.node.data_dir())));
    home.node.restart_with_program(NODE);
    let restore = "backup restore usb --password-file password";
    assert!(home.text(restore).contains("was repaired and is complete again"));
    assert_eq!(home.text("cat old/a/sector-is-fine"), "1");

    for line in ["mv old new", "backup run usb"] {
        home.run(line).ok();
        assert_eq!(home.fields("backup prune usb", &["snapshots"]), ["0"]);
    }
    assert_eq!(home.fields(restore, &["name", "existed"]), ["new true"]);
    home.run("rm new").ok();
    assert_eq!(home.fields("backup prune usb", &["snapshots", "names"]), [r#"3 ["new"]"#]);
}
