//! Machines behind routers meet: daemons in network namespaces whose addresses nftables translates.
//!
//! Needs root, iproute2 and nftables; where they are missing every test is reported as ignored, with the reason. The path
//! that each pair gets is in the table of docs/guarantees.md.

use std::time::Instant;

use libtest_mimic::Trial;
use p2p_tests::process::{
    Daemon, LONG, Scratch,
    routers::{Family, Internet, Machine, NameServer, Nat, asking_trial, trial},
    text, tree, until, utf8,
    wait::check,
};
use serde_json::Value;

use crate::NODE;

/// What crosses between each pair.
const FILE_BYTES: usize = 50 << 20;

pub fn trials() -> Vec<Trial> {
    let pair = |name, one: &'static [Nat], other: &'static [Nat], path| {
        trial(name, move || {
            let mut internet = Internet::new();
            let (one, other) = (internet.behind(one), internet.behind(other));
            meet(&mut internet, &one, &other, path);
        })
    };
    use Nat::{FullCone, PortRestricted, Symmetric};
    vec![
        pair("reach::two_behind_port_restricted_routers_are_direct", &[PortRestricted], &[PortRestricted], "direct"),
        pair("reach::behind_a_forwarded_port_a_symmetric_router_finds_it", &[FullCone], &[Symmetric], "direct"),
        pair(
            "reach::behind_two_routers_one_is_as_direct_as_behind_one",
            &[PortRestricted; 2],
            &[PortRestricted],
            "direct",
        ),
        pair(
            "reach::a_symmetric_router_needs_a_relay_to_a_port_restricted_one",
            &[Symmetric],
            &[PortRestricted],
            "relayed",
        ),
        pair("reach::two_behind_symmetric_routers_are_relayed", &[Symmetric], &[Symmetric], "relayed"),
        trial("reach::who_has_ipv6_alone_reaches_who_has_ipv4_alone", || {
            let mut internet = Internet::new();
            let (one, other) = (internet.server(Family::V6Guarded), internet.behind(&[PortRestricted]));
            meet(&mut internet, &one, &other, "relayed");
        }),
        asking_trial("reach::a_home_whose_router_speaks_nat_pmp_is_joined_from_anywhere", || asked(Nat::NatPmp)),
        asking_trial("reach::a_home_whose_router_speaks_upnp_is_joined_from_anywhere", || asked(Nat::Upnp)),
        trial("reach::after_a_router_restarts_its_machine_is_back", reboot),
        trial("reach::a_machine_that_moves_to_another_address_is_back", moves),
        trial("reach::a_home_with_a_new_public_address_is_found_through_a_third_member", renumbered),
        trial("reach::a_home_with_a_new_public_address_is_found_by_its_dns_name", named),
    ]
}

/// A daemon as a user starts it, but for mDNS, which finds nobody here.
fn start(machine: &Machine, through: Option<&Daemon>, capacity: &str) -> Daemon {
    let options = machine.on(NODE.daemon().listen::<String>([]).capacity(capacity));
    match through {
        Some(hub) => options.bootstrap(hub).start(),
        None => options.start(),
    }
}

fn path(node: &Daemon, peer: &Daemon) -> Option<String> {
    let peers = node.json_lines(["peers"]);
    peers.iter().find(|line| line["peer_id"] == peer.peer_id()).map(|line| text(&line["path"]))
}

/// Waits until both are connected in this way.
#[track_caller]
fn connected(one: &Daemon, other: &Daemon, expected: &str) {
    for (node, peer) in [(one, other), (other, one)] {
        until(&format!("they are connected, {expected}"), LONG, || {
            let path = path(node, peer);
            check(path.as_deref() == Some(expected), format!("{path:?}"))
        });
    }
}

/// Two machines that know only a third one meet, and a file crosses.
fn meet(internet: &mut Internet, one: &Machine, other: &Machine, expected: &str) {
    let server = internet.server(Family::Both);
    // It has no room for the file, so that it must go from one to the other.
    let hub = start(&server, None, "1MiB");
    let one = start(one, Some(&hub), "2GiB");
    one.wait_for_peers(1);
    until("who came first can be found through the server", LONG, || {
        let listen = one.status()["listen"].clone();
        check(listen.to_string().contains("p2p-circuit"), listen)
    });
    let began = Instant::now();
    let other = start(other, Some(&hub), "2GiB");
    connected(&one, &other, expected);
    let met = began.elapsed();

    let work = Scratch::new("reach");
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::noise_file(&file, 5, FILE_BYTES as u64);
    let added = one.json(["add".as_ref(), "--local".as_ref(), file.as_os_str()]);
    let root = text(&added["cid"]);
    until("the other one knows of it", LONG, || {
        let lines: Vec<Value> = other.json_lines(["ls"]);
        check(lines.iter().any(|line| line["cid"] == root.as_str()), format!("{lines:?}"))
    });
    let began = Instant::now();
    other.get(&root, &copy);
    println!("path={expected} met_seconds={:.2} get_seconds={:.2}", met.as_secs_f64(), began.elapsed().as_secs_f64());
    tree::assert_same(&file, &copy);
    // What they were when they met, they still are.
    connected(&one, &other, expected);
}

/// Two machines and nobody else: one at home, whose router forwards a port where it is asked to, and one that can only go
/// out. All that the second one is told is the code.
fn asked(nat: Nat) {
    let mut internet = Internet::new();
    let (home, away) = (internet.behind(&[nat]), internet.behind(&[Nat::Symmetric]));
    let alone = |machine: &Machine| machine.on(NODE.daemon().listen::<String>([]).environment("P2P_NODE_JOIN", ""));
    let one = alone(&home).start();
    until("the router forwards to it", LONG, || {
        let listen = one.status()["listen"].to_string();
        check(listen.matches("/ip4/11.0.0.").count() == 2, listen)
    });
    let code = text(&one.json(["network", "code"])["code"]);
    let began = Instant::now();
    let other = alone(&away).environment("P2P_NODE_JOIN", &code).start();
    connected(&one, &other, "direct");
    let met = began.elapsed();
    let work = Scratch::new("asked");
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::noise_file(&file, 7, 5 << 20);
    let added = one.json(["add".as_ref(), file.as_os_str()]);
    other.get(&text(&added["cid"]), &copy);
    tree::assert_same(&file, &copy);
    println!("forwarded={nat:?} met_seconds={:.2}", met.as_secs_f64());
}

fn reboot() {
    let mut internet = Internet::new();
    let server = internet.server(Family::Both);
    let mut home = internet.behind(&[Nat::PortRestricted]);
    let away = internet.behind(&[Nat::PortRestricted]);
    let hub = start(&server, None, "2GiB");
    let one = start(&home, Some(&hub), "2GiB");
    one.wait_for_peers(1);
    let other = start(&away, Some(&hub), "2GiB");
    connected(&one, &other, "direct");
    internet.reboot(&mut home);
    let began = Instant::now();
    let work = Scratch::new("reboot");
    until("what is added there is elsewhere too", LONG, || {
        let file = work.join("file");
        tree::noise_file(&file, 6, 1 << 20);
        let output = one.run_json(["add".as_ref(), file.as_os_str()]);
        check(output.code == 0, output)
    });
    println!("after_reboot_seconds={:.2}", began.elapsed().as_secs_f64());
    connected(&one, &other, "direct");
}

/// Two machines at home and a laptop elsewhere know a third member at an address that stays.
fn renumbered() {
    let mut internet = Internet::new();
    let server = internet.server(Family::Both);
    let mut home = internet.behind(&[Nat::FullCone]);
    let (second, away) = (internet.beside(&home), internet.behind(&[Nat::PortRestricted]));
    let hub = start(&server, None, "2GiB");
    let at_home = [&home, &second].map(|machine| start(machine, Some(&hub), "2GiB"));
    let mut laptop = start(&away, Some(&hub), "2GiB");
    let meets = |laptop: &Daemon| {
        for node in &at_home {
            until("the laptop is connected to the machines at home", LONG, || {
                check(path(laptop, node).is_some() && path(node, laptop).is_some(), node.peer_id())
            });
        }
    };
    meets(&laptop);
    laptop.terminate();
    internet.renumber(&mut home);
    laptop.restart();
    meets(&laptop);
    // Now while it is connected. A connection that nothing passes is not known to be dead: four copies need all of them.
    internet.renumber(&mut home);
    adds_everywhere(&laptop, 4);
    meets(&laptop);
}

/// One machine at home, whose router forwards its port, and one elsewhere that can only go out and knows nobody else.
fn named() {
    let mut internet = Internet::new();
    let (mut home, away) = (internet.behind(&[Nat::FullCone]), internet.behind(&[Nat::Symmetric]));
    let names = NameServer::new(&away, env!("CARGO_BIN_EXE_name-server"), &home.public());
    let one = start(&home, None, "2GiB");
    let options = names.on(&away, NODE.daemon().listen::<String>([]));
    let mut laptop = options.bootstrap_address("/dns4/home.example.org/tcp/4242").start();
    connected(&laptop, &one, "direct");
    // Once while it is off, and once while it is connected.
    laptop.terminate();
    names.answer(&internet.renumber(&mut home));
    laptop.restart();
    connected(&laptop, &one, "direct");
    names.answer(&internet.renumber(&mut home));
    adds_everywhere(&laptop, 2);
    connected(&laptop, &one, "direct");
}

/// Waits until something can be added that `copies` machines keep, this one among them: no connection to them is dead.
#[track_caller]
fn adds_everywhere(node: &Daemon, copies: usize) {
    let work = Scratch::new("everywhere");
    until(&format!("what is added is on {copies} machines"), LONG, || {
        let file = work.join("file");
        tree::noise_file(&file, 8, 1 << 20);
        let output = node.run_json(["add", &format!("--replicas={copies}"), utf8(&file)]);
        check(output.code == 0, output)
    });
}

fn moves() {
    let mut internet = Internet::new();
    let server = internet.server(Family::Both);
    let home = internet.behind(&[Nat::PortRestricted]);
    let hub = start(&server, None, "2GiB");
    let one = start(&home, Some(&hub), "2GiB");
    one.wait_for_peers(1);
    home.moves();
    let began = Instant::now();
    until("it is connected from its new address", LONG, || {
        let listen = one.status()["listen"].to_string();
        let peers = hub.json_lines(["peers"]);
        let there = peers.iter().any(|peer| peer["addresses"].to_string().contains("192.168.0.3"));
        check(listen.contains("192.168.0.3") && there, format!("{listen} {peers:?}"))
    });
    println!("after_moving_seconds={:.2}", began.elapsed().as_secs_f64());
}
