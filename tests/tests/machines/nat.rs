//! Tests NAT traversal, using daemons in network namespaces behind nftables routers.
//!
//! Needs root, iproute2 and nftables. Without them every test is reported as ignored, with the reason.
//! docs/reference/guarantees.md lists the expected path for each pair.

use std::time::Instant;

use libtest_mimic::Trial;
use p2p_tests::process::{
    Daemon, ScratchDir, TIMEOUT,
    routers::{AddressFamily, Internet, NameServer, Nat, RoutedMachine, port_mapping_trial, trial},
    text, tree, utf8,
    wait::check,
    wait_until,
};
use serde_json::Value;

use crate::NODE;

/// Size of the file transferred between each pair.
const FILE_BYTES: usize = 50 << 20;

pub fn trials() -> Vec<Trial> {
    let pair = |name, one: &'static [Nat], other: &'static [Nat], path| {
        trial(name, move || {
            let mut internet = Internet::new();
            let (one, other) = (internet.add_behind(one), internet.add_behind(other));
            connect_and_transfer(&mut internet, &one, &other, path);
        })
    };
    use Nat::{FullCone, PortRestricted, Symmetric};
    vec![
        trial("nat::hole_punching_is_retried_after_an_outage", retry_after_outage),
        trial("nat::pair_that_reaches_the_hub_by_tcp_and_by_quic_is_direct", mixed_transports),
        pair("nat::port_restricted_pair_is_direct", &[PortRestricted], &[PortRestricted], "direct"),
        pair("nat::full_cone_and_symmetric_are_direct", &[FullCone], &[Symmetric], "direct"),
        pair("nat::double_nat_and_port_restricted_are_direct", &[PortRestricted; 2], &[PortRestricted], "direct"),
        pair("nat::symmetric_and_port_restricted_are_relayed", &[Symmetric], &[PortRestricted], "relayed"),
        pair("nat::symmetric_pair_is_relayed", &[Symmetric], &[Symmetric], "relayed"),
        trial("nat::ipv6_only_and_ipv4_only_are_relayed", || {
            let mut internet = Internet::new();
            let (one, other) =
                (internet.add_server(AddressFamily::V6Firewalled), internet.add_behind(&[PortRestricted]));
            connect_and_transfer(&mut internet, &one, &other, "relayed");
        }),
        port_mapping_trial("nat::nat_pmp_makes_a_home_reachable", || port_mapping(Nat::NatPmp)),
        port_mapping_trial("nat::upnp_makes_a_home_reachable", || port_mapping(Nat::Upnp)),
        trial("nat::machine_reconnects_after_a_router_reboot", reboot),
        trial("nat::machine_reconnects_after_a_local_address_change", local_address_change),
        trial("nat::new_public_address_is_found_through_a_third_member", new_address_via_member),
        trial("nat::new_public_address_is_found_by_dns_name", new_address_via_dns),
    ]
}

/// Starts a daemon as a user would, but without mDNS, which would find no peers here.
fn start(machine: &RoutedMachine, bootstrap: Option<&Daemon>, capacity: &str) -> Daemon {
    let options = machine.on(NODE.daemon().listen::<String>([]).capacity(capacity));
    match bootstrap {
        Some(hub) => options.bootstrap(hub).start(),
        None => options.start(),
    }
}

fn path(node: &Daemon, peer: &Daemon) -> Option<String> {
    let peers = node.json_lines(["peers"]);
    peers.iter().find(|line| line["peer_id"] == peer.peer_id()).map(|line| text(&line["path"]))
}

/// Waits until both daemons report a connection of the `expected` kind to each other.
#[track_caller]
fn wait_for_path(one: &Daemon, other: &Daemon, expected: &str) {
    for (node, peer) in [(one, other), (other, one)] {
        wait_until(&format!("the connection is {expected}"), TIMEOUT, || {
            let path = path(node, peer);
            check(path.as_deref() == Some(expected), format!("{path:?}"))
        });
    }
}

/// Connects two machines that know only a third one, and transfers a file between them.
fn connect_and_transfer(internet: &mut Internet, one: &RoutedMachine, other: &RoutedMachine, expected: &str) {
    let server = internet.add_server(AddressFamily::DualStack);
    // The hub has no space for the file, so the file must come from the other machine.
    let hub = start(&server, None, "1MiB");
    let one = start(one, Some(&hub), "2GiB");
    one.wait_for_peers(1);
    wait_until("the first machine has a relay address", TIMEOUT, || {
        let listen = one.status()["listen"].clone();
        check(listen.to_string().contains("p2p-circuit"), listen)
    });
    let started = Instant::now();
    let other = start(other, Some(&hub), "2GiB");
    wait_for_path(&one, &other, expected);
    let connect_time = started.elapsed();

    let work = ScratchDir::new("reach");
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::write_random(&file, 5, FILE_BYTES as u64);
    let added = one.json(["add".as_ref(), "--local".as_ref(), file.as_os_str()]);
    let root = text(&added["cid"]);
    wait_until("the second machine lists the file", TIMEOUT, || {
        let lines: Vec<Value> = other.json_lines(["ls"]);
        check(lines.iter().any(|line| line["cid"] == root.as_str()), format!("{lines:?}"))
    });
    let started = Instant::now();
    other.get(&root, &copy);
    println!(
        "path={expected} met_seconds={:.2} get_seconds={:.2}",
        connect_time.as_secs_f64(),
        started.elapsed().as_secs_f64()
    );
    tree::assert_same(&file, &copy);
    // The kind of path is unchanged after the transfer.
    wait_for_path(&one, &other, expected);
}

/// Connects a machine behind a port-mapping router and a machine that can only dial out, using only the join code.
fn port_mapping(nat: Nat) {
    let mut internet = Internet::new();
    let (home, remote) = (internet.add_behind(&[nat]), internet.add_behind(&[Nat::Symmetric]));
    let without_join_code =
        |machine: &RoutedMachine| machine.on(NODE.daemon().listen::<String>([]).environment("P2P_NODE_JOIN", ""));
    let one = without_join_code(&home).start();
    wait_until("the router has mapped the ports", TIMEOUT, || {
        let listen = one.status()["listen"].to_string();
        check(listen.matches("/ip4/11.0.0.").count() == 2, listen)
    });
    let code = text(&one.json(["network", "code"])["code"]);
    let started = Instant::now();
    let other = without_join_code(&remote).environment("P2P_NODE_JOIN", &code).start();
    wait_for_path(&one, &other, "direct");
    let connect_time = started.elapsed();
    let work = ScratchDir::new("asked");
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::write_random(&file, 7, 5 << 20);
    let added = one.json(["add".as_ref(), file.as_os_str()]);
    other.get(&text(&added["cid"]), &copy);
    tree::assert_same(&file, &copy);
    println!("forwarded={nat:?} met_seconds={:.2}", connect_time.as_secs_f64());
}

/// Tests two machines whose connections use different transports. A dial races TCP against QUIC, and here a different
/// transport wins on each machine.
fn mixed_transports() {
    let mut internet = Internet::new();
    let server = internet.add_server(AddressFamily::DualStack);
    let _hub = start(&server, None, "2GiB");
    let [one, other] = ["tcp/4242", "udp/4242/quic-v1"].map(|transport| {
        let options = internet.add_behind(&[Nat::PortRestricted]).on(NODE.daemon().listen::<String>([]));
        options.bootstrap_address(format!("/ip4/{}/{transport}", server.public_address())).start()
    });
    wait_for_path(&one, &other, "direct");
}

/// Blocks the direct path until libp2p has given up hole punching.
fn retry_after_outage() {
    let mut internet = Internet::new();
    let hub = start(&internet.add_server(AddressFamily::DualStack), None, "2GiB");
    let homes = [(); 2].map(|()| internet.add_behind(&[Nat::PortRestricted]));
    homes[0].block(Some(&homes[1]));
    let [one, other] = [&homes[0], &homes[1]].map(|home| {
        let options = NODE.daemon().listen::<String>([]).environment("RUST_LOG", "p2p_node_net::driver=debug");
        home.on(options).bootstrap(&hub).start()
    });
    wait_for_path(&one, &other, "relayed");
    wait_until("hole punching has failed", TIMEOUT, || {
        let log = one.log() + &other.log();
        check(log.contains("hole punching finished"), log)
    });
    homes[0].block(None);
    wait_for_path(&one, &other, "direct");
}

fn reboot() {
    let mut internet = Internet::new();
    let server = internet.add_server(AddressFamily::DualStack);
    let mut home = internet.add_behind(&[Nat::PortRestricted]);
    let remote = internet.add_behind(&[Nat::PortRestricted]);
    let hub = start(&server, None, "2GiB");
    let one = start(&home, Some(&hub), "2GiB");
    one.wait_for_peers(1);
    let other = start(&remote, Some(&hub), "2GiB");
    wait_for_path(&one, &other, "direct");
    internet.reboot(&mut home);
    let started = Instant::now();
    let work = ScratchDir::new("reboot");
    wait_until("an add is replicated again", TIMEOUT, || {
        let file = work.join("file");
        tree::write_random(&file, 6, 1 << 20);
        let output = one.run_json(["add".as_ref(), file.as_os_str()]);
        check(output.code == 0, output)
    });
    println!("after_reboot_seconds={:.2}", started.elapsed().as_secs_f64());
    wait_for_path(&one, &other, "direct");
}

/// Changes the public address of two home machines. They and a remote laptop know a member with a fixed address.
fn new_address_via_member() {
    let mut internet = Internet::new();
    let server = internet.add_server(AddressFamily::DualStack);
    let mut home = internet.add_behind(&[Nat::FullCone]);
    let (second, remote) = (internet.add_beside(&home), internet.add_behind(&[Nat::PortRestricted]));
    let hub = start(&server, None, "2GiB");
    let at_home = [&home, &second].map(|machine| start(machine, Some(&hub), "2GiB"));
    let mut laptop = start(&remote, Some(&hub), "2GiB");
    let wait_for_home = |laptop: &Daemon| {
        for node in &at_home {
            wait_until("the laptop is connected to the machines at home", TIMEOUT, || {
                check(path(laptop, node).is_some() && path(node, laptop).is_some(), node.peer_id())
            });
        }
    };
    wait_for_home(&laptop);
    laptop.terminate();
    internet.renumber(&mut home);
    laptop.restart();
    wait_for_home(&laptop);
    // The address now changes while the laptop is connected. Only traffic reveals a dead connection, and an add with
    // four copies uses every connection.
    internet.renumber(&mut home);
    wait_for_replicated_add(&laptop, 4);
    wait_for_home(&laptop);
}

/// Changes the public address of a home machine with a forwarded port. The remote machine can only dial out and knows
/// only its DNS name.
fn new_address_via_dns() {
    let mut internet = Internet::new();
    let (mut home, remote) = (internet.add_behind(&[Nat::FullCone]), internet.add_behind(&[Nat::Symmetric]));
    let dns = NameServer::new(&remote, env!("CARGO_BIN_EXE_name-server"), &home.public_address());
    let one = start(&home, None, "2GiB");
    let options = dns.on(&remote, NODE.daemon().listen::<String>([]));
    let mut laptop = options.bootstrap_address("/dns4/home.example.org/tcp/4242").start();
    wait_for_path(&laptop, &one, "direct");
    // The address changes once while the laptop is off and once while it is connected.
    laptop.terminate();
    dns.set_address(&internet.renumber(&mut home));
    laptop.restart();
    wait_for_path(&laptop, &one, "direct");
    dns.set_address(&internet.renumber(&mut home));
    wait_for_replicated_add(&laptop, 2);
    wait_for_path(&laptop, &one, "direct");
}

/// Retries an add until `copies` machines, including this one, store it, which shows that their connections work.
#[track_caller]
fn wait_for_replicated_add(node: &Daemon, copies: usize) {
    let work = ScratchDir::new("everywhere");
    wait_until(&format!("an add reaches {copies} machines"), TIMEOUT, || {
        let file = work.join("file");
        tree::write_random(&file, 8, 1 << 20);
        let output = node.run_json(["add", &format!("--replicas={copies}"), utf8(&file)]);
        check(output.code == 0, output)
    });
}

fn local_address_change() {
    let mut internet = Internet::new();
    let server = internet.add_server(AddressFamily::DualStack);
    let home = internet.add_behind(&[Nat::PortRestricted]);
    let hub = start(&server, None, "2GiB");
    let one = start(&home, Some(&hub), "2GiB");
    one.wait_for_peers(1);
    home.change_local_address();
    let started = Instant::now();
    wait_until("the machine is connected from its new address", TIMEOUT, || {
        let listen = one.status()["listen"].to_string();
        let peers = hub.json_lines(["peers"]);
        let advertised = peers.iter().any(|peer| peer["addresses"].to_string().contains("192.168.0.3"));
        check(listen.contains("192.168.0.3") && advertised, format!("{listen} {peers:?}"))
    });
    println!("after_moving_seconds={:.2}", started.elapsed().as_secs_f64());
}
