//! Tests discovery with machines that have many or frequently changing addresses.
//!
//! Needs root and iproute2. Without them every test is reported as ignored, with the reason.

use libtest_mimic::Trial;
use p2p_tests::process::{
    Daemon, TIMEOUT,
    namespace::{IpVersion, Lan, trial},
    wait::check,
    wait_until,
};

use crate::NODE;

/// Number of address changes: one per day for three months.
const CHANGES: usize = 90;
/// Maximum addresses stored per peer.
const MAX_ADDRESSES: usize = 16;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("addresses::new_node_finds_all_peers_after_90_address_changes", address_changes),
        trial("addresses::host_with_200_interfaces_and_its_containers_find_their_peers", containers),
        trial("addresses::phone_gets_a_code_without_a_default_route", no_default_route),
        trial("addresses::listen_address_that_appears_later_is_used", late_listen_address),
        trial("addresses::default_port_is_tried_again_at_each_start", busy_default_port),
    ]
}

/// Waits for a full mesh and asserts that each peer's address list is bounded.
#[track_caller]
fn wait_for_mesh(nodes: &[Daemon]) {
    for node in nodes {
        node.wait_for_peers(nodes.len() - 1);
        for peer in node.json_lines(["peers"]) {
            let addresses = peer["addresses"].as_array().map_or(0, Vec::len);
            assert!((1..=MAX_ADDRESSES).contains(&addresses), "{addresses} addresses: {peer}");
        }
    }
}

fn no_default_route() {
    let lan = Lan::new(1, IpVersion::V4);
    let node = lan.on(0, NODE.daemon().arguments(["--http", ":4280"])).start();
    wait_until("the link has the interface's address", TIMEOUT, || {
        let link = node.run(["web", "--phone"]).text();
        check(link.starts_with("https://10.94.0.1:4280/login?code="), link)
    });
}

fn late_listen_address() {
    const VPN: &str = "/ip4/10.97.0.1/tcp/4242";
    let lan = Lan::new(1, IpVersion::V4);
    let node = lan.on(0, NODE.daemon().listen(["/ip4/127.0.0.1/tcp/0", VPN])).start();
    let finding = format!("is not listening on {VPN} yet");
    let page = node.status_text();
    assert!(page.contains(&finding), "{page}");

    lan.change_address(0, "add", "10.97.0.1/32", "lo");
    wait_until("the daemon listens on the new address", TIMEOUT, || {
        let listen = node.status()["listen"].to_string();
        let page = node.status_text();
        check(listen.contains(VPN) && !page.contains(&finding), page)
    });
}

fn busy_default_port() {
    let lan = Lan::new(1, IpVersion::V4);
    let start = || lan.on(0, NODE.daemon().listen::<String>([])).start();
    let mut first = start();
    let mut second = start();
    let fallback = second.tcp_port();
    second.restart();
    assert_eq!([first.tcp_port(), second.tcp_port()], [4242, fallback]);
    first.terminate();
    second.restart();
    assert_eq!(second.tcp_port(), 4242);
}

fn address_changes() {
    let lan = Lan::new(1, IpVersion::V4);
    let start = |bootstrap: Option<&Daemon>| {
        let options = lan.on(0, NODE.daemon().listen(["/ip4/0.0.0.0/tcp/0", "/ip4/0.0.0.0/udp/0/quic-v1"]));
        match bootstrap {
            Some(first) => options.bootstrap_address(format!("/ip4/127.0.0.1/tcp/{}", first.tcp_port())).start(),
            None => options.start(),
        }
    };
    let mut nodes = vec![start(None)];
    (1..4).for_each(|_| nodes.push(start(nodes.first())));
    wait_for_mesh(&nodes);
    for change in 1..=CHANGES {
        let address = format!("10.97.0.{change}");
        for (present, step) in [(true, "add"), (false, "delete")] {
            lan.change_address(0, step, &format!("{address}/32"), "lo");
            wait_until("the daemons see the change", TIMEOUT, || {
                let seen = nodes.iter().all(|node| {
                    let listen = node.status()["listen"].to_string();
                    listen.contains(&format!("/{address}/")) == present
                });
                check(seen, format!("{step} {address}"))
            });
        }
    }
    nodes.push(start(nodes.first()));
    wait_for_mesh(&nodes);
}

fn containers() {
    let mut lan = Lan::new(2, IpVersion::V4);
    lan.add_many_interfaces(0);
    let first_container = lan.add_containers(0, 2);
    let start = |index| lan.on(index, NODE.daemon().listen::<String>([]).mdns()).start();
    let host = start(0);
    let listen = host.status()["listen"].as_array().map_or(0, Vec::len);
    assert!(listen >= 400, "{listen} addresses");
    // The other LAN machine reaches only the host. The containers reach the host and each other.
    let other = start(1);
    let containers = [start(first_container), start(first_container + 1)];
    host.wait_for_peers(3);
    other.wait_for_peers(1);
    for container in &containers {
        container.wait_for_peers(2);
    }
    for peer in other.json_lines(["peers"]) {
        let addresses = peer["addresses"].as_array().map_or(0, Vec::len);
        assert!((1..=MAX_ADDRESSES).contains(&addresses), "{addresses} addresses: {peer}");
    }
}
