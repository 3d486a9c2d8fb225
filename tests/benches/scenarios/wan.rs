//! Benchmarks transfers over emulated WAN links, relative to a bare TLS stream.

use std::time::Duration;

use p2p_tests::{
    bare_stream::BareStream,
    process::{
        Daemon,
        link::WanLink,
        timing::{read_over_links, time_over_link},
    },
};

use super::NODE;

pub fn wan_speed() {
    let only = std::env::var("LINK").ok();
    // The columns are round trip in ms, download and upload rate in Mbit/s, and file size in MiB.
    for (round_trip, down, up, mebibytes) in [
        (20, 1000, 1000, 512),
        (20, 100, 100, 64),
        (20, 100, 20, 64),
        (100, 1000, 1000, 512),
        (100, 100, 100, 64),
        (250, 100, 100, 64),
        (250, 10, 10, 16),
    ] {
        if only.as_ref().is_some_and(|only| *only != format!("{round_trip} {down}")) {
            continue;
        }
        let link = WanLink::asymmetric(Duration::from_millis(round_trip / 2), up * 125_000, down * 125_000);
        let stream = BareStream::Tls.time(mebibytes, |port| link.proxy_tcp(port));
        println!("{round_trip} ms, {down} and {up} Mbit/s, {mebibytes} MiB: a TLS stream {stream:.2} s");
        let report = |what: &str, (get, add): (f64, f64)| {
            let add = stream * down as f64 / up as f64 / add;
            println!("  {what}: get {:.2} of its speed, add {add:.2}", stream / get);
        };
        let tcp = |holder: &Daemon| format!("/ip4/127.0.0.1/tcp/{}", link.proxy_tcp(holder.tcp_port()));
        report("TCP", time_over_link(NODE.for_benchmark(), "/ip4/127.0.0.1/tcp/0", mebibytes << 20, tcp));
        // On two cores, the emulated link cannot forward datagrams at higher rates.
        for lost in if down <= 100 { &[0, 2][..] } else { &[] } {
            let quic =
                |holder: &Daemon| format!("/ip4/127.0.0.1/udp/{}/quic-v1", link.proxy_udp(holder.udp_port(), *lost));
            report(
                &format!("QUIC, {lost} % lost"),
                time_over_link(NODE.for_benchmark(), "/ip4/127.0.0.1/udp/0/quic-v1", mebibytes << 20, quic),
            );
        }
    }
}

pub fn several_holders() {
    /// 20 Mbit/s, in bytes per second.
    const RATE: u64 = 2_500_000;
    let program = NODE.for_benchmark();
    let (_, of_three) = read_over_links(program, [RATE; 3]);
    println!("three equal holders: {of_three:.2} times one link's speed");
    let (_, without) = read_over_links(program, [RATE * 4; 2]);
    let (_, with) = read_over_links(program, [RATE * 4, RATE * 4, RATE / 4]);
    println!("two fast holders and a slow one: {:.2} times the speed without it", with / without);
}
