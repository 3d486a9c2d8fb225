//! Tests backups to targets behind a server, including runs that are slow enough to be interrupted.

use std::{
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    time::Duration,
};

use libtest_mimic::Trial;
use p2p_tests::{
    drive::{DriveClient, local_command},
    http::request,
    process::{ScratchDir, TIMEOUT, UserHome, link::WanLink, reaper, tree, wait::check, wait_until},
};

use super::{MIB, back_up, founder, judge, quick_repository, restic, snapshots, trial, with_sample};
use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    vec![
        with_rclone("rest_server_gets_it_and_its_login_stays_secret", rest_server),
        with_rclone("first_run_goes_on_after_kills_and_keeps_a_prune_out", slow_run),
        with_rclone("version_that_is_removed_during_a_run_is_written_whole", removed_version),
        with_rclone("rclone_that_exits_is_started_again", exiting_rclone),
        trial("network_that_refuses_deletions_gets_it_and_the_own_network_does_not", other_network),
        trial_with("backup::bucket_gets_it_through_rclone", &["restic", "python3", "rclone", "weed"], bucket),
    ]
}

pub fn with_rclone(name: &str, body: fn() -> Result<(), String>) -> Trial {
    trial_with(&format!("backup::{name}"), &["restic", "python3", "rclone"], body)
}

/// A server process, which is stopped when the test ends.
pub struct Server(Child);

impl Server {
    pub fn start(mut command: Command, port: u16) -> Self {
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("start");
        reaper::register_process(child.id());
        let server = Self(child);
        wait_until("the server listens", TIMEOUT, || TcpStream::connect(("127.0.0.1", port)));
        server
    }

    /// Serves the directory `served`. Returns its address.
    pub fn rest(home: &UserHome) -> (Self, String) {
        let [port] = free_ports();
        let mut command = local_command("rclone", &home.path(""));
        command.args(["serve", "restic", "served", "--user", "me", "--pass", "login/word"]);
        command.args(["--addr", &format!("127.0.0.1:{port}")]);
        (Self::start(command, port), format!("rest:http://me:login%2Fword@127.0.0.1:{port}/"))
    }
}

/// Returns a link of 4 MiB/s to the REST server at `address`, and the server's address through that link.
fn slow_link(address: &str) -> (WanLink, String) {
    let (start, port) = address.trim_end_matches('/').rsplit_once(':').expect("a port");
    let link = WanLink::new(Duration::ZERO, 4 * MIB);
    let address = format!("{start}:{}/", link.proxy_tcp(port.parse().expect("a port")));
    (link, address)
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub fn free_ports<const COUNT: usize>() -> [u16; COUNT] {
    let listeners = [(); COUNT].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    listeners.map(|listener| listener.local_addr().expect("an address").port())
}

fn rest_server() -> Result<(), String> {
    let home = with_sample(NODE.daemon().arguments(["-v"]));
    let (server, address) = Server::rest(&home);
    let wrong = home.run(&format!("backup add usb {}", address.replace("word", "wrong"))).expect_code(6).stderr;
    back_up(&home, &address);
    home.run("backup verify usb").ok();
    home.run("backup prune usb").ok();
    judge(&home, &address);
    drop(server);
    let away = home.run("backup run usb").expect_code(1).stderr;
    assert!(away.contains("cannot be used now"), "{away}");
    // A browser can read the backup's status and run it, but is shown no secret.
    let browser = DriveClient::new(&home.node);
    let bearer = format!("Bearer {}", browser.password);
    let headers = [("Authorization", &*bearer), ("Content-Type", "application/json")];
    let ask =
        |command: &str, body: &[u8]| request(browser.address, "POST", &format!("/api/v1/{command}"), &headers, body);
    let shown = ask("status", b"{}").text();
    assert!(shown.contains(r#""name":"usb""#), "{shown}");
    let failed = ask("backup-run", br#"{"name":"usb"}"#).text();
    assert!(failed.contains("cannot be used now"), "{failed}");
    let all = [wrong, away, shown, failed, home.node.log(), home.text("status --json"), home.text("backup")].concat();
    assert!(!["Fword", "/word", "Fwrong", "secret"].iter().any(|secret| all.contains(secret)), "{all}");
    Ok(())
}

fn wait_for_packs(home: &UserHome, count: usize) {
    wait_until("packs have arrived", TIMEOUT, || {
        let packs = home.shell("ls served/data/*/* 2>/dev/null | grep -v partial || true");
        check(packs.lines().count() >= count, packs)
    });
}

fn slow_run() -> Result<(), String> {
    let mut home = with_sample(NODE.daemon());
    for seed in 0..16 {
        tree::write_random(&home.path(&format!("files/part-{seed}")), 10 + seed, 4 * MIB);
    }
    home.run("add --name files files").ok();
    quick_repository(&home, "served");
    let (_server, address) = Server::rest(&home);
    let (_link, slow) = slow_link(&address);
    home.run(&format!("backup add usb {slow} --password-file password --every 12s")).ok();
    wait_for_packs(&home, 1);
    home.shell("mkdir docs; echo 1 >docs/a");
    home.run("sync --two-way docs").ok();
    assert!(home.text("backup").contains("In progress"), "a sync does not wait for the run");
    assert!(restic(&home, &address, "prune 2>&1 || true").contains("already locked"));
    home.node.kill();
    home.node.restart();
    wait_for_packs(&home, 3);
    assert!(home.node.terminate().0.success());
    assert_eq!(restic(&home, "served", "snapshots --json --no-lock --path /files"), "[]");
    home.node.restart();
    home.run("backup run usb").ok();
    // Data that was uploaded before the restart is reused instead of being uploaded again.
    assert!(home.shell("du -sm served | cut -f1").parse::<u64>().expect("a size") < 84 + 8);
    home.run("backup rm usb").ok();
    judge(&home, &address);
    restic(&home, &address, "prune");
    Ok(())
}

fn removed_version() -> Result<(), String> {
    let options = founder().fast_repair("12s");
    let home = UserHome::new(options.start(), "echo secret >password");
    tree::write_random(&home.path("film"), 1, 128 * MIB);
    home.run("add --name film film").ok();
    quick_repository(&home, "served");
    let (_server, address) = Server::rest(&home);
    let (_link, slow) = slow_link(&address);
    home.run(&format!("backup add usb {slow} --password-file password")).ok();
    wait_for_packs(&home, 1);
    home.run("rm --now film").ok();
    home.run("backup run usb").ok();
    restic(&home, "served", "dump --tag complete latest /film | cmp - film");
    Ok(())
}

fn other_network() -> Result<(), String> {
    let home = with_sample(NODE.daemon());
    let own = home.run(&format!("backup add usb {}", DriveClient::new(&home.node).repository("own")));
    assert!(own.expect_code(6).stderr.contains("is inside this network"));
    let friend = NODE.daemon().network("friend").arguments(["--append-only"]).start();
    let address = DriveClient::with_password(&friend, "restic").repository("guest");
    back_up(&home, &address);
    home.shell("echo new >files/new");
    home.run("add --name files files").ok();
    home.run("backup run usb").ok();
    assert!(home.run("backup prune usb").expect_code(6).stderr.contains("refuses deletions"));
    assert_eq!(home.fields("backup", &["state"]), ["ok"]);
    assert_eq!(snapshots(&home, &address).len(), 2);
    // The refused command has left a repository behind, which is marked as the backup of a p2p-node.
    assert_eq!(home.fields("backup", &["other_backups"]), [r#"["own"]"#]);
    judge(&home, &address);
    Ok(())
}

fn exiting_rclone() -> Result<(), String> {
    let programs = ScratchDir::new("rclone");
    let path = std::env::var("PATH").expect("a search path");
    // Every other start exits once the connection is open.
    let script = r#"#!/bin/sh
        rm "$0.exited" 2>/dev/null && PATH=${PATH#*:} exec rclone "$@"
        touch "$0.exited" "$0.used" && head -c 1 >/dev/null"#;
    std::fs::write(programs.join("rclone"), script).expect("write");
    let home = with_sample(NODE.daemon().environment("PATH", &format!("{}:{path}", programs.path().display())));
    home.shell(&format!("chmod +x {}", programs.join("rclone").display()));
    back_up(&home, &format!("rclone::local:{}", home.path("repository").display()));
    assert!(programs.join("rclone.used").exists());
    judge(&home, "repository");
    Ok(())
}

fn bucket() -> Result<(), String> {
    let ports = free_ports::<8>();
    let remote = format!(
        "[s3]\ntype = s3\nprovider = Other\naccess_key_id = me\nsecret_access_key = word\nendpoint = http://127.0.0.1:{}\n",
        ports[0]
    );
    let settings = ScratchDir::new("bucket");
    let config = settings.join("rclone.conf");
    std::fs::write(&config, remote).expect("write");
    // Debian's rclone cannot use S3 if `AWS_CA_BUNDLE` is set.
    let options = NODE.daemon().environment("AWS_CA_BUNDLE", "");
    let home = with_sample(options.environment("RCLONE_CONFIG", &config.to_string_lossy()));
    home.shell(&format!("mkdir -p .config/rclone; cp {} .config/rclone/", config.display()));
    let mut command = local_command("weed", settings.path());
    command.args(["server", "-s3", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.volumeSizeLimitMB=64"]);
    command.args(["-volume.max=20", "-master.telemetry=false", "-s3.port.iceberg=0"]);
    command.env("AWS_ACCESS_KEY_ID", "me").env("AWS_SECRET_ACCESS_KEY", "word");
    let parts = ["s3", "master", "volume", "filer"].map(|part| [format!("-{part}.port"), format!("-{part}.port.grpc")]);
    command.args(parts.iter().flatten().zip(ports).map(|(option, port)| format!("{option}={port}")));
    let _server = Server::start(command, ports[0]);
    home.shell("rclone mkdir s3:bucket");
    back_up(&home, "rclone:s3:bucket/home");
    home.run("backup verify usb").ok();
    judge(&home, "rclone:s3:bucket/home");
    Ok(())
}
