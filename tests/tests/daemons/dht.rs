//! Compares `dht` with keys and distances that are computed without the program.

use std::{collections::BTreeSet, fs};

use p2p_node::net::NetTuning;
use p2p_tests::{
    process::{
        Cluster, Daemon, ScratchDir, TIMEOUT,
        placement::{chunk_key, distance, local_chunks, peer_key},
        text, utf8,
        wait::check,
        wait_until,
    },
    swarm::{SwarmOptions, multiaddr},
};
use rustix::process::Signal;
use serde_json::Value;

use crate::NODE;

/// The CID of an empty file, which no test here stores.
const ABSENT: &str = "bafkr4ifpcne3t5pzugtkaqcn5i3nzskjtpfslsnnyejlpte2spfoihzsmi";

fn hex(bytes: [u8; 32]) -> String {
    bytes.map(|byte| format!("{byte:02x}")).concat()
}

fn rows(list: &Value) -> &[Value] {
    list.as_array().expect("a list")
}

fn ids(list: &Value) -> Vec<String> {
    rows(list).iter().map(|row| text(&row["peer_id"])).collect()
}

/// Checks the key and the distances of a lookup for `cid`, and that it has found the nearest 20 of `peers`.
fn check_lookup(lookup: &Value, cid: &str, peers: &[String]) -> Result<(), String> {
    let key = chunk_key(cid);
    assert_eq!(lookup["cid"], cid);
    assert_eq!(lookup["key"], hex(key));
    for row in rows(&lookup["closest"]) {
        assert_eq!(row["distance"], hex(distance(&key, &text(&row["peer_id"]))), "{row}");
    }
    let mut nearest = peers.to_vec();
    nearest.sort_by_key(|peer| distance(&key, peer));
    nearest.truncate(20);
    check(ids(&lookup["closest"]) == nearest, format!("{lookup} has not found {nearest:?}"))
}

/// Checks that each peer in the routing table of `node` is in the right bucket, and returns them all.
fn routing_table(node: &Daemon) -> BTreeSet<String> {
    let table = node.json(["dht"]);
    let key = peer_key(node.peer_id());
    assert_eq!(table["key"], hex(key));
    for bucket in rows(&table["buckets"]) {
        for peer in ids(&bucket["peers"]) {
            let high_bits = u128::from_be_bytes(distance(&key, &peer).as_chunks().0[0]);
            assert_eq!(bucket["index"], 128 + high_bits.ilog2(), "{peer}");
        }
    }
    rows(&table["buckets"]).iter().flat_map(|bucket| ids(&bucket["peers"])).collect()
}

#[test]
fn a_small_network_is_really_asked() {
    let cluster = Cluster::start_with(NODE, 5, |index, options| options.arguments(["--label", &format!("m{index}")]));
    let (nodes, all) = (&cluster.nodes, cluster.peer_ids());
    let (asker, others) = (&nodes[4], BTreeSet::from_iter(all[..4].iter().cloned()));
    assert_eq!(routing_table(asker), others);

    let work = ScratchDir::new("dht");
    fs::create_dir(work.join("docs")).expect("create dir");
    fs::write(work.join("docs/a.txt"), "hello").expect("write");
    let add = |options: &[&str]| text(&nodes[0].json([&["add", utf8(&work.join("docs"))], options].concat())["cid"]);
    let (root, sealed) = (add(&["--name", "docs"]), add(&["--encrypt"]));
    wait_until("the name is known", TIMEOUT, || check(asker.run(["ls"]).text().contains("docs"), "not yet"));
    let file = text(&asker.json(["ls", "docs/a.txt"])["cid"]);

    for (reference, cid) in
        [("docs", &*root), ("docs@1", &root), ("docs/a.txt", &file), (&sealed, &sealed), (ABSENT, ABSENT)]
    {
        let lookup = asker.json(["dht", reference]);
        check_lookup(&lookup, cid, &all).expect(reference);
        assert_eq!(BTreeSet::from_iter(ids(&lookup["asked"])), others, "{reference}");
        assert!(rows(&lookup["asked"]).iter().all(|row| row["answered"] == true), "{lookup}");
        for (rank, row) in rows(&lookup["closest"]).iter().enumerate() {
            let index = all.iter().position(|peer| row["peer_id"] == *peer).expect("a member");
            assert_eq!(row["label"], format!("m{index}"));
            assert_eq!(row["this"] == true, index == 4);
            assert_eq!(row["holds"], local_chunks(&nodes[index]).contains_key(cid), "{reference}: {row}");
            assert!(rank >= 3 || row["holds"] == (cid != ABSENT), "{reference}: {lookup}");
        }
    }
    asker.run_json(["dht", "nothing"]).failure(4, "not_found");
    asker.run_json(["dht", "docs/nothing"]).failure(4, "not_found");

    let shown = asker.run(["dht", "docs"]).ok().text();
    let own_distance = &hex(distance(&chunk_key(&root), &all[4]))[..8];
    let own_row = shown.lines().find(|line| line.starts_with(own_distance)).expect(&shown);
    assert!(own_row.ends_with(&format!("m4 ({}), this machine", all[4])), "{shown}");
    assert!(asker.run(["dht"]).ok().text().contains(&format!("m0 ({})", all[0])));
    let chunks = asker.run(["stat", "docs", "--chunks"]).ok().text();
    let root_row = chunks.lines().find(|line| line.starts_with(&root)).expect(&chunks);
    assert!(root_row.contains(&format!("m0 {}", all[0])), "{chunks}");

    // An answer from the peer table would list a frozen machine, whose connection is still open.
    nodes[1].signal(Signal::STOP);
    let lookup = asker.json(["dht", "docs"]);
    nodes[1].signal(Signal::CONT);
    assert!(!ids(&lookup["closest"]).contains(&all[1]), "{lookup}");
    let silent = rows(&lookup["asked"]).iter().find(|row| row["peer_id"] == all[1]);
    assert_eq!(silent.expect("it was asked")["answered"], false);
}

#[test]
fn a_lone_machine_is_the_closest() {
    let node = NODE.daemon().start();
    assert_eq!(routing_table(&node), BTreeSet::new());
    let lookup = node.json(["dht", ABSENT]);
    check_lookup(&lookup, ABSENT, &[node.peer_id().to_owned()]).expect("only this machine");
    assert!(rows(&lookup["asked"]).is_empty(), "{lookup}");
}

#[test]
fn a_network_larger_than_the_mesh_is_searched() {
    // Bare swarms are much cheaper than daemons. They route lookups, but do not say what they hold.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let tuning = NetTuning { full_mesh: 4, ..SwarmOptions::default().tuning };
    let options =
        SwarmOptions { network: "wide".to_owned(), tuning, ..SwarmOptions::default() }.on_loopback(true, false);
    let first = NODE.daemon().network("wide").start();
    let mut all = vec![first.peer_id().to_owned()];
    let mut swarms = Vec::new();
    for _ in 0..NetTuning::default().full_mesh + 6 {
        let options = SwarmOptions { bootstrap: vec![multiaddr(&first.listen()[0])], ..options.clone() };
        let swarm = runtime.block_on(options.start());
        runtime.block_on(swarm.wait_until("it has joined", |table| table.discovered));
        all.push(swarm.id().to_string());
        swarms.push(swarm);
    }
    let asker = NODE.daemon().network("wide").bootstrap_address(swarms[0].addresses()[0].to_string()).start();
    all.push(asker.peer_id().to_owned());

    let work = ScratchDir::new("dht");
    let stored = first.add_random_best_effort(&work.join("file"), 1, 1000);
    for cid in [&*stored, ABSENT] {
        // A lookup may miss a peer until that peer's neighbours have identified it, or if the machine is overloaded.
        let mut lookup = Value::Null;
        wait_until("the lookup finds the nearest peers", TIMEOUT, || {
            lookup = asker.json(["dht", cid]);
            check_lookup(&lookup, cid, &all)?;
            let of_first = rows(&lookup["closest"]).iter().find(|row| row["peer_id"] == first.peer_id());
            check(of_first.is_none_or(|row| row["holds"] == (cid == stored)), "the daemon has not answered")
        });
        let asked = ids(&lookup["asked"]);
        for row in rows(&lookup["closest"]).iter().filter(|row| row["this"] != true) {
            assert!(asked.contains(&text(&row["peer_id"])), "{row} was not asked");
            assert!(row["peer_id"] == first.peer_id() || row["holds"].is_null(), "{row}");
        }
    }
    assert!(routing_table(&asker).len() >= 20);
}
