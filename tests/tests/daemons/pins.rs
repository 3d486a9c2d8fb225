//! Tests pins. A pin is a complete local copy that survives the loss of all peers, kills, new versions and removals
//! until it is unpinned.

use std::{collections::BTreeSet, path::Path, time::Duration};

use p2p_tests::process::{
    Cluster, Daemon, DaemonOptions, ScratchDir,
    placement::{self, stored_chunks},
    text, tree, utf8,
    wait::check,
    wait_until,
};

use super::NODE;

/// Long enough for a grace period, a range scan and the transfers in sequence.
const LONG_TIMEOUT: Duration = Duration::from_secs(240);
const MIB: u64 = 1 << 20;

/// Configures each daemon with two replicas and `more` arguments.
fn settings(more: &'static [&'static str]) -> impl Fn(usize, DaemonOptions) -> DaemonOptions {
    move |_, options| options.arguments(["--replicas", "2"]).arguments(more.iter().copied())
}

/// Returns the `chunks` that `node` does not hold.
fn missing_chunks(node: &Daemon, chunks: &[String]) -> Vec<String> {
    let held = stored_chunks(node);
    chunks.iter().filter(|chunk| !held.contains(*chunk)).cloned().collect()
}

#[track_caller]
fn wait_until_stored(node: &Daemon, chunks: &[String]) {
    wait_until("all chunks are stored", LONG_TIMEOUT, || {
        let missing = missing_chunks(node, chunks);
        check(missing.is_empty(), format!("{} of {} are missing", missing.len(), chunks.len()))
    });
}

#[track_caller]
fn wait_until_freed(node: &Daemon, chunks: &[String]) {
    wait_until("all chunks are freed", LONG_TIMEOUT, || {
        let held = stored_chunks(node);
        let left = chunks.iter().filter(|chunk| held.contains(*chunk)).count();
        check(left == 0, format!("{left} of {} remain", chunks.len()))
    });
}

/// Returns each pin's CID and kind (`name` or `cid`).
fn pinned(node: &Daemon) -> Vec<(String, String)> {
    let lines = node.json_lines(["ls", "--pinned"]);
    lines.iter().map(|line| (text(&line["cid"]), text(&line["pinned"]))).collect()
}

fn add_named(node: &Daemon, name: &str, file: &Path) -> String {
    text(&node.json(["add", "--name", name, "--keep", "1", utf8(file)])["cid"])
}

#[test]
fn pinned_content_is_readable_with_all_peers_dead() {
    let mut cluster = Cluster::start_with(NODE, 5, settings(&[]));
    let work = ScratchDir::new("pinned");
    let (file, directory) = (work.join("film"), work.join("tree"));
    let film = cluster[0].add_random(&file, 901, 20 * MIB + 77);
    tree::generate(&directory, 902, 60);
    let root = text(&cluster[1].json(["add", "--name", "tree", utf8(&directory)])["cid"]);
    let all: Vec<Vec<String>> = [&film, &root].iter().map(|root| placement::chunks(&cluster[0], root)).collect();
    assert!(!missing_chunks(&cluster[4], &all[0]).is_empty() && !missing_chunks(&cluster[4], &all[1]).is_empty());

    let node = &cluster[4];
    assert_eq!(node.run(["pin", &film]).ok().text(), format!("{film}\n"));
    let line = node.json(["pin", "tree"]);
    assert_eq!((text(&line["cid"]), text(&line["pinned"])), (root.clone(), "name".to_owned()), "{line}");
    let again = node.json(["pin", &film]);
    assert!(
        again["chunks"].as_u64().is_some_and(|chunks| chunks as usize > all[0].len()),
        "the count must include the manifest: {again}"
    );
    // When `pin` returns, every chunk is local and has the role `replica`.
    let roles = placement::local_chunks(node);
    for chunk in all.iter().flatten() {
        assert_eq!(roles.get(chunk).map(String::as_str), Some("replica"), "{chunk}");
    }
    assert_eq!(pinned(node), [(film.clone(), "cid".to_owned()), (root.clone(), "name".to_owned())]);
    let shown = node.run(["ls", "--pinned", "-l"]).ok().text();
    assert!(shown.contains(&film) && shown.contains("film") && shown.lines().count() == 2, "{shown}");
    assert_eq!(pinned(&cluster[0]), [], "a pin must not appear on peers");
    // `status` counts the pinned chunks without waiting for the next range scan.
    wait_until("the assigned count equals the stored replicas", LONG_TIMEOUT, || {
        let replicas = placement::local_chunks(node).values().filter(|role| *role == "replica").count();
        let replication = node.status()["replication"].take();
        check(replication["duty"] == replicas && replication["missing"] == 0, format!("{replicas}: {replication}"))
    });
    // The pin does not count as a copy and displaces none on the peers.
    let stat = cluster[0].json(["stat", &film]);
    assert_eq!((&stat["replicas"]["wanted"], &stat["replicas"]["min"]), (&2.into(), &2.into()), "{stat}");
    cluster.nodes[..4].iter_mut().for_each(Daemon::kill);
    let node = &cluster[4];
    node.assert_serves(&film, &file);
    node.assert_serves("tree", &directory);
    let bytes = tree::seeded_bytes(901, (20 * MIB + 77) as usize);
    let cat = node.run(["cat", &film, "--offset", "19000000", "--length", "70"]).ok();
    assert_eq!(cat.stdout, bytes[19_000_000..19_000_070]);
}

#[test]
fn pin_by_cid_survives_removal_until_unpinned() {
    let cluster = Cluster::start_with(NODE, 4, settings(&["--gc-grace", "2s", "--audit-interval", "2s"]));
    let work = ScratchDir::new("unpinned");
    let (removed_file, kept_file) = (work.join("goes"), work.join("stays"));
    let removed = cluster[0].add_random(&removed_file, 911, 14 * MIB);
    let kept = cluster[0].add_random(&kept_file, 912, 5 * MIB);
    let chunks_of = |root: &str| placement::chunks(&cluster[0], root);
    let (removed_chunks, kept_chunks) = (chunks_of(&removed), chunks_of(&kept));
    let node = &cluster[3];
    for root in [&removed, &kept] {
        node.json(["pin", root]);
    }
    cluster[0].run(["rm", &removed]).ok();
    cluster.nodes[..3].iter().for_each(|other| wait_until_freed(other, &removed_chunks));
    // Neither `verify` nor garbage collection deletes pinned chunks.
    node.run(["verify"]).ok();
    let freed = node.json(["gc"]);
    assert_eq!((&freed["chunks_freed"], &freed["kept_in_grace"]), (&0.into(), &0.into()), "{freed}");
    assert_eq!(missing_chunks(node, &removed_chunks), [""; 0]);
    node.assert_serves(&removed, &removed_file);
    cluster[1].assert_serves(&removed, &removed_file);
    assert_eq!(pinned(node).len(), 2);

    assert_eq!(node.run(["unpin", &removed]).ok().text(), format!("{removed}\n"));
    assert_eq!(pinned(node), [(kept.clone(), "cid".to_owned())]);
    wait_until_freed(node, &removed_chunks);
    assert_eq!(cluster[1].run(["get", &removed, "-o", utf8(&work.join("nothing"))]).code, 4);
    let refused = node.run_json(["unpin", &removed]).failure(4, "not_found");
    assert!(refused.contains("is not pinned on this machine"), "{refused}");
    // Unpinned chunks that are assigned to peers become cached copies. They are still referenced, so they are not
    // freed.
    node.json(["unpin", &kept]);
    let nearest = |chunk: &String| placement::closest(chunk, cluster.nodes.iter().map(Daemon::peer_id), 2);
    wait_until("the chunks have their unpinned roles", LONG_TIMEOUT, || {
        let roles = placement::local_chunks(node);
        let wrong: Vec<_> = kept_chunks
            .iter()
            .filter(|chunk| {
                let expected = if nearest(chunk).contains(&node.peer_id()) { "replica" } else { "cache" };
                roles.get(*chunk).map(String::as_str) != Some(expected)
            })
            .collect();
        check(wrong.is_empty(), format!("{wrong:?}"))
    });
    assert!(placement::misplaced(&cluster.nodes, &kept_chunks, 2).is_empty(), "the replicas must not move");
    cluster[1].assert_serves(&kept, &kept_file);
}

#[test]
fn interrupted_pin_resumes_after_a_restart() {
    let slow = |index: usize, options: DaemonOptions| {
        let options = options.arguments(["--replicas", "2"]);
        if index == 3 { options.arguments(["--repair-rate", "2MiB"]) } else { options }
    };
    let mut cluster = Cluster::start_with(NODE, 4, slow);
    let work = ScratchDir::new("cut-off");
    let file = work.join("file");
    let root = cluster[0].add_random(&file, 921, 40 * MIB);
    let chunks = placement::chunks(&cluster[0], &root);
    let before = missing_chunks(&cluster[3], &chunks).len();
    assert!(before > 4, "{before}");
    let mut waiting = cluster[3].command(["pin", &root]).spawn().expect("spawn");
    wait_until("some chunks have arrived", LONG_TIMEOUT, || {
        let left = missing_chunks(&cluster[3], &chunks).len();
        check(left < before, left)
    });
    let node = &mut cluster.nodes[3];
    node.keep_addresses();
    node.kill();
    assert!(!waiting.wait().expect("wait for child").success(), "the interrupted pin reported success");
    node.restart();
    let node = &cluster[3];
    assert_eq!(pinned(node), [(root.clone(), "cid".to_owned())]);
    wait_until_stored(node, &chunks);
    // Pinning again waits until the manifest is local too.
    node.json(["pin", &root]);
    cluster.nodes[..3].iter_mut().for_each(Daemon::kill);
    cluster[3].assert_serves(&root, &file);
}

#[test]
fn pin_by_name_follows_new_versions_and_ends_on_removal() {
    let mut cluster = Cluster::start_with(NODE, 4, settings(&["--gc-grace", "2s", "--audit-interval", "2s"]));
    let work = ScratchDir::new("followed");
    let files: Vec<_> = (0..3).map(|version| work.join(format!("version-{version}"))).collect();
    for (seed, file) in (931..).zip(&files) {
        tree::write_random(file, seed, 10 * MIB);
    }
    let first = add_named(&cluster[0], "site", &files[0]);
    let first_chunks = placement::chunks(&cluster[0], &first);
    assert_eq!(cluster[3].run(["pin", "site"]).ok().text(), format!("{first}\n"));
    assert_eq!(missing_chunks(&cluster[3], &first_chunks), [""; 0]);

    let second = add_named(&cluster[0], "site", &files[1]);
    let second_chunks = placement::chunks(&cluster[0], &second);
    wait_until_stored(&cluster[3], &second_chunks);
    wait_until_freed(&cluster[3], &first_chunks);
    assert_eq!(pinned(&cluster[3]), [(second.clone(), "name".to_owned())]);
    let refused = cluster[3].run_json(["unpin", &second]).failure(4, "not_found");
    assert!(refused.contains("pinned by its name: site"), "{refused}");

    // The pin also follows a version that was published while the node was offline.
    let node = &mut cluster.nodes[3];
    node.keep_addresses();
    node.kill();
    let third =
        text(&cluster[0].run_json(["add", "--name", "site", "--keep", "1", utf8(&files[2])]).json_lines()[0]["cid"]);
    let third_chunks = placement::chunks(&cluster[0], &third);
    cluster.nodes[3].restart();
    wait_until_stored(&cluster[3], &third_chunks);
    wait_until_freed(&cluster[3], &second_chunks);

    cluster[0].run(["rm", "--now", "site"]).ok();
    cluster[3].run(["rm", "--now", "site"]).ok();
    wait_until("the pin is removed", LONG_TIMEOUT, || {
        let pins = pinned(&cluster[3]);
        check(pins.is_empty(), format!("{pins:?}"))
    });
    wait_until_freed(&cluster[3], &third_chunks);
    assert_eq!(cluster[3].run(["unpin", "site"]).code, 4);
    // Publishing the name again does not revive the pin.
    add_named(&cluster[0], "site", &files[0]);
    assert_eq!(pinned(&cluster[3]), []);
}

#[test]
fn path_inside_a_tree_can_be_pinned() {
    let mut cluster = Cluster::start_with(NODE, 4, settings(&["--gc-grace", "2s"]));
    let work = ScratchDir::new("inside");
    let directory = work.join("tree");
    std::fs::create_dir_all(directory.join("sub/deep")).expect("create dir");
    tree::write_random(&directory.join("sub/deep/file"), 941, 12 * MIB);
    tree::write_random(&directory.join("other"), 942, 2 * MIB);
    let root = text(&cluster[0].add(&directory)["cid"]);
    let inside = format!("{root}/sub/deep/file");
    let file = text(&cluster[0].json(["stat", &inside])["cid"]);
    let chunks = placement::chunks(&cluster[0], &inside);
    let node = &cluster[3];
    assert_eq!(node.run(["pin", &inside]).ok().text(), format!("{file}\n"));
    assert_eq!(pinned(node), [(file.clone(), "cid".to_owned())]);
    assert_eq!(node.json_lines(["ls", "--pinned"])[0]["name"], "file");
    // The pin survives the removal and garbage collection of the enclosing tree.
    cluster[0].run(["rm", &root]).ok();
    cluster.nodes[..3].iter().for_each(|other| wait_until_freed(other, &chunks));
    assert_eq!(missing_chunks(node, &chunks), [""; 0]);
    cluster.nodes[..3].iter_mut().for_each(Daemon::kill);
    let node = &cluster[3];
    node.assert_serves(&file, &directory.join("sub/deep/file"));
    node.run(["unpin", &file]).ok();
    assert_eq!(pinned(node), []);
}

#[test]
fn pin_fails_for_oversized_or_unavailable_content() {
    let mut cluster = Cluster::start_with(NODE, 3, |index, options| {
        if index == 2 { options.capacity("8MiB") } else { options }.arguments(["--replicas", "1"])
    });
    let work = ScratchDir::new("refused");
    let root = cluster[0].add_random(&work.join("large"), 951, 30 * MIB);
    let refused = cluster[2].run_json(["pin", &root]).failure(6, "refused");
    assert!(refused.contains("space for"), "{refused}");
    assert_eq!(pinned(&cluster[2]), []);
    assert_eq!(cluster[2].run(["pin", "no-such-name"]).code, 4);
    assert_eq!(cluster[2].run(["pin", "bafynotacid"]).code, 2);
    // Only the killed node holds all the chunks.
    let unreplicated = cluster[1].json(["add", "--local", utf8(&work.join("large")), "--chunker", "size-65536"]);
    cluster.nodes[1].kill();
    let missing = cluster[0].run(["pin", &text(&unreplicated["cid"])]);
    assert_eq!(missing.code, 4, "{missing}");
}

#[test]
fn pin_survives_eviction_from_a_full_catalogue() {
    const NAMES: usize = 6;
    let few = |index: usize, options: DaemonOptions| {
        if index == 0 { options.arguments(["--catalogue-entries", "16"]) } else { options }
    };
    let mut cluster = Cluster::start_with(NODE, 2, few);
    let work = ScratchDir::new("pushed-out");
    let add = |node: &Daemon, number: usize| {
        let file = work.join(format!("{number}"));
        tree::write_random(&file, 940 + number as u64, 10_000);
        add_named(node, &format!("name {number}"), &file)
    };
    let mut expected: Vec<_> = (0..NAMES).map(|number| (add(&cluster[1], number), "name".to_owned())).collect();
    for number in 0..NAMES {
        // The pin fails until the name has reached this node.
        wait_until("the name is pinned", LONG_TIMEOUT, || {
            let output = cluster[0].run(["pin", &format!("name {number}")]);
            check(output.code == 0, output)
        });
    }
    assert_eq!(pinned(&cluster[0]), expected);
    let listed = |node: &Daemon| -> BTreeSet<String> {
        node.json_lines(["ls"]).iter().map(|line| text(&line["name"])).collect()
    };
    let evicted = |node: &Daemon| {
        let listed = listed(node);
        (0..NAMES).find(|number| !listed.contains(&format!("name {number}")))
    };
    for number in NAMES..40 {
        let file = work.join(format!("{number}"));
        tree::write_random(&file, 940 + number as u64, 10_000);
        // The peer's catalogue may have no space for the entry.
        let output = cluster[1].run(["add", "--name", &format!("name {number}"), utf8(&file)]);
        assert!(matches!(output.code, 0 | 5), "{output}");
        if evicted(&cluster[0]).is_some() {
            break;
        }
    }
    wait_until("a pinned entry is evicted", LONG_TIMEOUT, || {
        check(evicted(&cluster[0]).is_some(), format!("{:?}", listed(&cluster[0])))
    });
    let lines = cluster[0].json_lines(["ls", "--pinned"]);
    assert_eq!(pinned(&cluster[0]), expected, "{lines:?}");
    assert!(lines.iter().all(|line| line["size"] == 10_000 && line["publisher"] == cluster[1].peer_id()), "{lines:?}");

    // The pins survive a restart with no peer online.
    cluster[1].kill();
    cluster[0].kill();
    cluster[0].restart();
    assert_eq!(pinned(&cluster[0]), expected);
    cluster[0].run(["verify"]).ok();
    let position = evicted(&cluster[0]).expect("an evicted entry");
    let cat = cluster[0].run(["cat", &expected[position].0]).ok();
    assert_eq!(cat.stdout, tree::seeded_bytes(940 + position as u64, 10_000));
    cluster[0].run(["unpin", &format!("name {position}")]).ok();
    expected.remove(position);
    assert_eq!(pinned(&cluster[0]), expected);
}
