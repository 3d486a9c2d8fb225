//! Tests backups at a friend's with real daemons: through routers, and with either side killed.

use std::{
    thread,
    time::{Duration, Instant},
};

use libtest_mimic::Trial;
use p2p_tests::process::{
    CommandOutput, DaemonOptions, TIMEOUT, UserHome,
    fixture::copy_quick_repository,
    routers::{self, AddressFamily, Internet, Nat, RoutedMachine},
    tree, utf8,
    wait::{check, sleep_random},
    wait_until,
};
use rand::{SeedableRng as _, rngs::StdRng};

use super::{MIB, founder, judge, restic, trial, with_sample};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("friend_keeps_what_was_acknowledged_when_either_side_is_killed", kills),
        trial("friend_on_the_same_network_is_no_second_site_unless_trusted", site),
        routers::port_mapping_trial("backup::friend_is_reached_with_the_code_alone", mapped_keeper),
        routers::trial("backup::friend_with_a_forwarded_port_is_reached", forwarded_keeper),
        routers::trial("backup::friend_reaches_a_writer_with_a_forwarded_port", forwarded_writer),
        routers::trial("backup::friend_is_reached_through_a_relay", relayed),
    ]
}

/// The options of `friend add` for a keeper, whose directory has a repository with fast key derivation.
const OFFER: &str = "friend add neighbours --size 1G --dir kept";

fn start_keeper(options: DaemonOptions) -> UserHome {
    let keeper = UserHome::new(options.start(), "");
    copy_quick_repository("red", &keeper.path("kept"));
    keeper
}

fn add_backup(owner: &UserHome, code: &str, options: &str) {
    owner.run(format!("backup add next-door {code} --password-file password {options}").trim_end()).ok();
}

fn kills() -> Result<(), String> {
    let mut homes = [with_sample(founder()), start_keeper(founder())];
    let repository = homes[1].path("kept");
    add_backup(&homes[0], &homes[1].text(OFFER), "--every 30d");
    homes[0].run("backup run next-door").ok();
    let mut rng = StdRng::seed_from_u64(120);
    let mut acknowledged = Vec::new();
    for round in 0..8 {
        let name = format!("round-{round}");
        tree::write_random(&homes[0].path(&name), 100 + round as u64, 8 * MIB);
        homes[0].run(&format!("add --name {name} {name}")).ok();
        let run = homes[0].node.command(["backup", "run", "next-door"]);
        let running = thread::spawn(|| CommandOutput::run(run));
        sleep_random(&mut rng, Duration::from_millis(600));
        let victim = &mut homes[round % 2].node;
        victim.kill();
        victim.restart();
        if running.join().expect("the thread ends").code == 0 {
            acknowledged.push(name);
        }
        // Check before the next run, which would store a lost file again.
        for name in acknowledged.drain(..) {
            let dump = format!("dump --no-lock --path /{name} latest /{name} | cmp - {name}");
            restic(&homes[0], utf8(&repository), &dump);
        }
    }
    homes[0].run("backup run next-door").ok();
    homes[0].run("backup verify next-door").ok();
    judge(&homes[0], utf8(&repository));
    Ok(())
}

fn site() -> Result<(), String> {
    let mut owner = UserHome::new(founder().start(), "echo secret >password");
    let keeper = start_keeper(founder());
    owner.run("add --name file password").ok();
    add_backup(&owner, &keeper.text(OFFER), "");
    owner.run("backup run next-door").ok();
    let sites = owner.node.status()["sites"].clone();
    assert!(sites[0]["problem"].to_string().contains("--trust-site") && sites[1]["name"] == "next-door", "{sites}");
    let after_a_fire = |owner: &UserHome| owner.node.json(["what-if", "--site", "home"])["safety"].clone();
    assert_eq!(after_a_fire(&owner)["level"], "critical");
    let options = owner.node.options();
    *options = options.clone().arguments(["--trust-site"]);
    owner.node.restart();
    wait_until("the house can be lost", TIMEOUT, || {
        let sites = owner.node.status()["sites"].clone();
        check(sites[0]["can_be_lost"] == true, sites)
    });
    let safety = after_a_fire(&owner);
    assert!(safety["level"] == "warning" && safety["summary"].to_string().contains("backup next-door"), "{safety}");
    Ok(())
}

/// Two households, each behind a router. A [`Nat::FullCone`] forwards port 4242, which is left to the friendship.
struct Street {
    owner: UserHome,
    keeper: UserHome,
    owners_machine: RoutedMachine,
    keepers_machine: RoutedMachine,
    internet: Internet,
}

fn on(machine: &RoutedMachine) -> DaemonOptions {
    machine.on(founder().listen(["/ip4/0.0.0.0/tcp/4300", "/ip4/0.0.0.0/udp/4300/quic-v1"]))
}

impl Street {
    fn new(owners_router: Nat, keepers_router: Nat) -> Self {
        let mut internet = Internet::new();
        let [owners_machine, keepers_machine] = [owners_router, keepers_router].map(|nat| internet.add_behind(&[nat]));
        let owner = UserHome::new(on(&owners_machine).start(), "echo secret >password");
        Self { owner, keeper: start_keeper(on(&keepers_machine)), owners_machine, keepers_machine, internet }
    }

    /// Changes a file, and asserts that one run brings it to the keeper.
    #[track_caller]
    fn assert_backs_up(&self) {
        let used = || self.keeper.node.json(["friend"])["used"].as_u64().expect("a number");
        let before = used();
        tree::write_random(&self.owner.path("file"), before, MIB);
        self.owner.run("add --name file file").ok();
        self.owner.run("backup run next-door").ok();
        assert!(used() > before + MIB);
    }
}

fn mapped_keeper() {
    let mut street = Street::new(Nat::Symmetric, Nat::NatPmp);
    add_backup(&street.owner, &street.keeper.text(OFFER), "");
    street.assert_backs_up();
    street.internet.renumber(&mut street.owners_machine);
    street.assert_backs_up();

    let options = street.owner.node.options();
    *options = options.clone().arguments(["--upload-rate", "200KiB"]);
    street.owner.node.restart();
    let began = Instant::now();
    street.assert_backs_up();
    // A slow machine only takes longer, so this bound cannot fail by chance.
    assert!(began.elapsed() > Duration::from_secs(3), "the rate limit is ignored");
}

fn forwarded_keeper() {
    let mut street = Street::new(Nat::Symmetric, Nat::FullCone);
    let code = street.keeper.text(&format!("{OFFER} --port 4242"));
    add_backup(&street.owner, &code, &format!("--connect {}:4242", street.keepers_machine.public_address()));
    street.assert_backs_up();
    // This is the remedy of the alert, for the only reachable side having moved.
    let address = street.internet.renumber(&mut street.keepers_machine);
    let target = street.owner.fields("backup", &["target"]).remove(0);
    street.owner.run(&format!("backup add next-door {target} --connect {address}:4242")).ok();
    street.assert_backs_up();
}

fn forwarded_writer() {
    let mut street = Street::new(Nat::FullCone, Nat::Symmetric);
    let code = street.keeper.text(&format!("{OFFER} --connect {}:4242", street.owners_machine.public_address()));
    add_backup(&street.owner, &code, "--port 4242");
    street.assert_backs_up();
    street.internet.renumber(&mut street.keepers_machine);
    street.assert_backs_up();
}

fn relayed() {
    let mut street = Street::new(Nat::Symmetric, Nat::Symmetric);
    let server = street.internet.add_server(AddressFamily::DualStack);
    let relay = UserHome::new(on(&server).start(), "");
    street.keeper.run(OFFER).ok();
    let address = relay.text(&format!("friend relay street {}", street.keeper.text("friend relay neighbours")));
    add_backup(&street.owner, &street.keeper.text(&format!("friend add neighbours --connect {address}")), "");
    street.assert_backs_up();
    street.internet.renumber(&mut street.keepers_machine);
    street.assert_backs_up();
    assert_eq!(relay.fields("friend", &["state", "used"]), ["relaying 0"]);
}
