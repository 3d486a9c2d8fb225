//! Tests `--upload-rate` and `--download-rate` between two network namespaces with public addresses or in a VPN.

use std::{process::Command, time::Instant};

use libtest_mimic::Trial;
use p2p_tests::process::{
    ScratchDir,
    namespace::{IpVersion, Lan, trial},
    text, tree, utf8,
};

use crate::NODE;

const RATE: u64 = 512 << 10;
const BYTES: u64 = 12 * RATE;

pub fn trials() -> Vec<Trial> {
    vec![
        trial("rates::upload_over_tcp", || limit(0, "--upload-rate", "tcp/0")),
        trial("rates::upload_over_quic", || limit(0, "--upload-rate", "udp/0/quic-v1")),
        trial("rates::download_over_tcp", || limit(1, "--download-rate", "tcp/0")),
        trial("rates::download_over_quic", || limit(1, "--download-rate", "udp/0/quic-v1")),
        trial("rates::files_over_http_are_limited_in_a_vpn_that_looks_like_ethernet", http_in_a_vpn),
    ]
}

/// Checks the rate at which machine 0 sends a file to machine 1. Only an upper bound is asserted, because a busy
/// processor can lower the rate.
fn limit(limited: usize, option: &str, transport: &str) {
    let lan = Lan::new(2, IpVersion::V4);
    let options = |index: usize| {
        let address = format!("198.51.100.{}", index + 1);
        lan.change_address(index, "add", &format!("{address}/24"), "eth0");
        let options = NODE.daemon().listen([format!("/ip4/{address}/{transport}")]);
        lan.on(index, options.arguments([option, &if index == limited { RATE } else { 0 }.to_string()]))
    };
    let sender = options(0).start();
    let _receiver = options(1).bootstrap(&sender).start();
    sender.wait_for_peers(1);
    let work = ScratchDir::new("rates");
    let began = Instant::now();
    sender.add_random(&work.join("file"), 1, BYTES);
    let share = BYTES as f64 / began.elapsed().as_secs_f64() / RATE as f64;
    let sent = lan.sent_bytes(0, "eth0") as f64 / BYTES as f64;
    println!("{option} over {transport}: {share:.2} of the limit, {:.2} with all headers", share * sent);
    assert!(sent >= 1.0 && share <= 1.1);
}

/// Transfers a file over WebDAV in both directions, through a tunnel that has a private subnet.
fn http_in_a_vpn() {
    let lan = Lan::new(2, IpVersion::V4);
    let run = |index: usize, line: &str| {
        let output = Command::new("nsenter").arg(lan.namespace(index)).args(line.split(' ')).output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
    };
    for (index, other) in [(0, 2), (1, 1)] {
        run(index, &format!("ip link add vpn type vxlan id 7 remote 10.94.0.{other} dstport 4789"));
        run(index, &format!("ip address add 10.147.17.{}/24 dev vpn", index + 1));
        run(index, "ip link set vpn up");
    }
    let rate = RATE.to_string();
    let options = ["--http", "0.0.0.0:4280", "--https=false", "--upload-rate", &rate, "--download-rate", &rate];
    let node = lan.on(0, NODE.daemon().arguments(options)).start();
    let token = text(&node.json(["web"])["token"]);
    node.run(["mkdir", "docs"]).ok();
    let work = ScratchDir::new("rates");
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::write_random(&file, 1, BYTES / 2);
    for transfer in [format!("-T {}", utf8(&file)), format!("-o {}", utf8(&copy))] {
        let began = Instant::now();
        run(1, &format!("curl -fsS --noproxy * -u me:{token} {transfer} http://10.147.17.1:4280/dav/docs/file"));
        let share = (BYTES / 2) as f64 / began.elapsed().as_secs_f64() / RATE as f64;
        assert!(share <= 1.1, "{transfer}: {share:.2} of the limit");
    }
    tree::assert_same(&file, &copy);
}
