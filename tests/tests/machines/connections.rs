//! Tests that connections follow a machine: each transport is crossed with each event that kills a connection without
//! closing it.
//!
//! Needs root, iproute2 and nftables. Without them every test is reported as ignored, with the reason.

use std::time::Instant;

use libtest_mimic::Trial;
use p2p_tests::process::{
    Daemon, ScratchDir, TIMEOUT,
    namespace::{IpVersion, Lan},
    routers::{AddressFamily, Internet, Nat, RoutedMachine, trial},
    text, tree, utf8,
    wait::check,
    wait_until,
};
use rustix::process::Signal;

use crate::NODE;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Transport {
    Tcp,
    Quic,
    Relay,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Disruption {
    /// The machine gets another address.
    NewAddress,
    /// The daemon dies without a packet, as in a power cut, and starts again.
    Crash,
    /// The machine sleeps until its peer has given up on it.
    Suspend,
    /// The machine's router loses its mappings.
    RouterRestart,
}

pub fn trials() -> Vec<Trial> {
    use Disruption::{Crash, NewAddress, RouterRestart, Suspend};
    let mut trials = vec![
        trial("connections::transfer_moves_to_a_new_cable", new_cable),
        trial("connections::machine_behind_a_forwarded_port_relays_for_one_outside_machine", forwarded_port),
    ];
    for transport in [Transport::Tcp, Transport::Quic, Transport::Relay] {
        for event in [NewAddress, Crash, Suspend, RouterRestart] {
            let name = format!("connections::{transport:?}_survives_{event:?}").to_lowercase();
            trials.push(trial(&name, move || survive(transport, event)));
        }
    }
    trials
}

/// A laptop, and a NAS that it reaches over one transport.
struct LaptopAndNas {
    laptop: Daemon,
    nas: Daemon,
    relay: Option<Daemon>,
    /// The machines of the laptop and of the NAS.
    machines: [RoutedMachine; 2],
    work: ScratchDir,
    internet: Internet,
}

impl LaptopAndNas {
    fn new(transport: Transport, event: Disruption) -> Self {
        let mut internet = Internet::new();
        let is_relayed = transport == Transport::Relay;
        let machines = match event {
            _ if is_relayed => [(); 2].map(|()| internet.add_behind(&[Nat::Symmetric])),
            // A forwarded port would not follow the machine.
            Disruption::NewAddress => [(); 2].map(|()| internet.add_server(AddressFamily::DualStack)),
            _ => [internet.add_behind(&[Nat::Symmetric]), internet.add_behind(&[Nat::FullCone])],
        };
        let listen = if transport == Transport::Quic { "udp/4242/quic-v1" } else { "tcp/4242" };
        let options = |machine: &RoutedMachine| {
            machine.on(NODE.daemon().listen([format!("/ip4/0.0.0.0/{listen}")]).arguments(["--replicas", "2"]))
        };
        let server = internet.add_server(AddressFamily::DualStack);
        let relay = is_relayed.then(|| options(&server).arguments(["--role", "light"]).start());
        let entry = format!("/ip4/{}/{listen}", if is_relayed { &server } else { &machines[1] }.public_address());
        let nas = options(&machines[1]).bootstrap_address(&entry).start();
        if is_relayed {
            wait_until("the NAS has a relay address", TIMEOUT, || {
                let listen = nas.status()["listen"].to_string();
                check(listen.contains("p2p-circuit"), listen)
            });
        }
        let laptop = options(&machines[0]).bootstrap_address(&entry).start();
        Self { laptop, nas, relay, machines, work: ScratchDir::new("connections"), internet }
    }

    /// Disrupts the laptop (side 0) or the NAS (side 1).
    fn disrupt(&mut self, side: usize, event: Disruption) {
        let machine = &mut self.machines[side];
        let (daemon, other) = if side == 0 { (&mut self.laptop, &self.nas) } else { (&mut self.nas, &self.laptop) };
        match event {
            Disruption::NewAddress if self.relay.is_some() => machine.change_local_address(),
            Disruption::NewAddress => drop(self.internet.renumber(machine)),
            Disruption::RouterRestart => self.internet.reboot(machine),
            Disruption::Crash => {
                machine.set_silent(true);
                machine.drop_fins();
                daemon.kill();
                machine.set_silent(false);
                daemon.restart();
            }
            Disruption::Suspend => {
                machine.set_silent(true);
                daemon.signal(Signal::STOP);
                wait_until("the other machine has closed the connection", TIMEOUT, || {
                    // Only traffic reveals a dead connection.
                    other.run(["add", "--name", "probe", utf8(&self.work.join("first"))]);
                    check(!is_connected(other, daemon), "connected")
                });
                daemon.signal(Signal::CONT);
                machine.set_silent(false);
            }
        }
    }

    /// Saves a file under `name` on `from`, and waits until `to` reads it, which needs a working connection.
    fn save(&self, from: &Daemon, to: &Daemon, name: &str) {
        let file = self.work.join(name);
        std::fs::write(&file, name).expect("write file");
        from.run(["add", "--local", "--name", name, utf8(&file)]).ok();
        wait_until(&format!("the save {name} arrives"), TIMEOUT, || {
            let read = to.run(["cat", name]);
            check(read.stdout == name.as_bytes(), read)
        });
    }
}

fn is_connected(node: &Daemon, peer: &Daemon) -> bool {
    node.json_lines(["peers"]).iter().any(|line| line["peer_id"] == peer.peer_id())
}

/// Disrupts each side in turn. A save must then arrive in both directions, and no later command may fail.
fn survive(transport: Transport, event: Disruption) {
    let mut pair = LaptopAndNas::new(transport, event);
    pair.save(&pair.laptop, &pair.nas, "first");
    for side in 0..2 {
        pair.disrupt(side, event);
        let began = Instant::now();
        // The machine that saves must be able to dial: through a NAT, nothing but a keep-alive wakes the other one.
        let is_nas_first = side == 1 && transport == Transport::Relay;
        let (one, other) = if is_nas_first { (&pair.nas, &pair.laptop) } else { (&pair.laptop, &pair.nas) };
        pair.save(one, other, &format!("there{side}"));
        println!("{transport:?} {event:?} side={side} save_seconds={:.1}", began.elapsed().as_secs_f64());
        pair.save(other, one, &format!("back{side}"));
        for round in 0..4 {
            let node = if round % 2 == 0 { other } else { one };
            node.add_random(&pair.work.join(format!("file-{side}-{round}")), side as u64 * 4 + round, 200_000);
        }
        // By now the dead connection may have been closed, which must not end the gossip.
        pair.save(one, other, &format!("later{side}"));
    }
}

/// Two machines are connected over a slow link with public addresses. A cable is plugged in during a transfer.
fn new_cable() {
    const BYTES: u64 = 64 << 20;
    let lan = Lan::new(2, IpVersion::V4);
    for index in 0..2 {
        lan.change_address(index, "delete", &format!("10.94.0.{}/24", index + 1), "eth0");
        lan.change_address(index, "add", &format!("198.51.100.{}/24", index + 1), "eth0");
        lan.limit(index, "4mbit");
    }
    let options = |index| lan.on(index, NODE.daemon().listen::<String>([]));
    let nas = options(0).start();
    let laptop = options(1).bootstrap_address("/ip4/198.51.100.1/tcp/4242").start();
    laptop.wait_for_peers(1);
    let work = ScratchDir::new("cable");
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| laptop.add_random(&work.join("film"), 1, BYTES));
        wait_until("the transfer has begun", TIMEOUT, || check(lan.sent_bytes(1, "eth0") > 1 << 20, "not yet"));
        lan.add_cable("cable", [(0, "192.168.7.1/24"), (1, "192.168.7.2/24")]);
        adding.join().expect("the add succeeds");
    });
    assert!(lan.sent_bytes(1, "cable") > BYTES / 2, "{} bytes used the cable", lan.sent_bytes(1, "cable"));
    assert!(nas.status()["bytes"].as_u64() >= Some(BYTES));
}

/// The only outside machine of a private network reaches one machine at home, and must get a file from the other.
fn forwarded_port() {
    let mut internet = Internet::new();
    let home = internet.add_behind(&[Nat::FullCone]);
    let (second, remote) = (internet.add_beside(&home), internet.add_behind(&[Nat::Symmetric]));
    let options = |machine: &RoutedMachine| machine.on(NODE.daemon().listen::<String>([]));
    let _nas = options(&home).capacity("1MiB").start();
    let desk = options(&second).bootstrap_address("/ip4/192.168.0.2/tcp/4242").start();
    let archive = options(&remote).bootstrap_address(format!("/ip4/{}/tcp/4242", home.public_address())).start();
    wait_until("the archive is connected to the desk", TIMEOUT, || check(is_connected(&archive, &desk), "not yet"));
    let work = ScratchDir::new("forwarded");
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::write_random(&file, 2, 4 << 20);
    archive.get(&text(&desk.json(["add", "--local", utf8(&file)])["cid"]), &copy);
    tree::assert_same(&file, &copy);
}
