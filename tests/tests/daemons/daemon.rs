//! Tests the daemon's start-up, shutdown, identity, files and choice of peers.

use std::{
    io,
    net::{TcpListener, TcpStream},
    os::unix::{
        fs::{FileTypeExt, PermissionsExt},
        net::UnixDatagram,
    },
    path::Path,
    process::Stdio,
    thread,
    time::Duration,
};

use p2p_tests::process::{Cluster, ScratchDir, TIMEOUT, reaper, settled, tree, utf8, wait::check, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use super::NODE;

#[test]
fn ready_line_has_peer_id_and_addresses() {
    let plain = NODE.daemon().start();
    let words: Vec<_> = plain.ready_line().split(' ').collect();
    assert_eq!(words.len(), 3, "{}", plain.ready_line());
    assert_eq!(words[0], "ready");
    assert_eq!(words[1], format!("peer={}", plain.peer_id()));
    assert!(words[2].starts_with("listen=/ip4/127.0.0.1/tcp/"), "{}", words[2]);
    assert_ne!(plain.tcp_port(), 0);

    let json = NODE.daemon().arguments(["--json"]).start();
    let ready: serde_json::Value = serde_json::from_str(json.ready_line()).expect("one JSON object");
    assert_eq!(ready["event"], "ready");
    assert_eq!(ready["peer_id"], json.peer_id());
    assert_eq!(Path::new(ready["data_dir"].as_str().expect("a path")), json.data_dir());
    for address in json.listen() {
        assert!(address.ends_with(&format!("/p2p/{}", json.peer_id())), "{address}");
    }
    // The printed address accepts connections.
    let id = plain.json(["connect", &json.listen()[0]]);
    assert_eq!(id["peer_id"], json.peer_id());
}

#[test]
fn a_second_daemon_on_the_same_directory_is_refused() {
    let first = NODE.daemon().start();
    let (status, log) = NODE.daemon().data_dir(first.data_dir()).try_start().expect_err("already in use");
    assert!(status.contains("exit status: 1"), "{status}: {log}");
    assert!(log.contains("already run"), "{log}");
    assert!(log.contains(&first.data_dir().display().to_string()), "{log}");
    assert_eq!(first.status()["peer_id"], first.peer_id());
}

#[test]
fn signal_stops_the_daemon_cleanly_and_in_time() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut node = NODE.daemon().start();
        let work = ScratchDir::new("stop");
        let file = work.join("file");
        tree::write_random(&file, 3, 5 << 20);
        let cid = node.add(&file)["cid"].as_str().expect("a root").to_owned();
        let (status, took) = node.stop(signal);
        assert_eq!(status.code(), Some(0), "{}", node.log());
        assert!(took < Duration::from_secs(10), "the stop took {took:?}, over the limit of 10 s");
        node.run(["status"]).failure(3, "no_daemon");
        node.restart();
        let copy = work.join("copy");
        node.get(&cid, &copy);
        tree::assert_same(&file, &copy);
    }
}

#[test]
fn service_manager_is_notified_of_start_and_stop() {
    let work = ScratchDir::new("notify");
    let path = work.join("manager");
    let manager = UnixDatagram::bind(&path).expect("a fresh directory");
    manager.set_read_timeout(Some(TIMEOUT)).expect("set timeout");
    let receive = || {
        let mut words = [0; 256];
        let length = manager.recv(&mut words).expect("notification");
        String::from_utf8_lossy(&words[..length]).trim().to_owned()
    };
    let mut node = NODE.daemon().environment("NOTIFY_SOCKET", utf8(&path)).start();
    // The daemon extends the start timeout until it is ready.
    let mut extended = 0;
    let ready = loop {
        match receive() {
            word if word.starts_with("EXTEND_TIMEOUT_USEC=") => extended += 1,
            word => break word,
        }
    };
    assert!(ready == "READY=1" && extended > 0, "{ready} after {extended} extensions");
    node.terminate();
    assert_eq!(receive(), "STOPPING=1");
    // A start-up error appears in the service's status.
    let invalid = NODE.daemon().environment("NOTIFY_SOCKET", utf8(&path)).arguments(["--label", " nas"]);
    invalid.try_start().expect_err("a label does not begin with a space");
    let message = receive();
    assert!(message.starts_with("STATUS=") && message.contains("nas"), "{message}");
}

#[test]
fn unmounted_data_directory_is_not_treated_as_a_first_start() {
    let work = ScratchDir::new("unmounted");
    let (data, elsewhere, marker) = (work.join("data"), work.join("elsewhere"), work.join("started"));
    let options = NODE.daemon().data_dir(&data).arguments(["--mount-check", utf8(&marker)]);
    let mut node = options.start();
    let peer = node.peer_id().to_owned();
    node.terminate();
    std::fs::rename(&data, &elsewhere).expect("rename");
    std::fs::create_dir(&data).expect("create dir");
    let (status, log) = node.try_restart().expect_err("the disk is not mounted");
    assert!(status.contains("exit status: 2") && log.contains("not mounted"), "{status}: {log}");
    assert!(tree::unexpected_names(&data, &[]).is_empty(), "something was made below the mount point");
    std::fs::remove_dir(&data).expect("remove dir");
    std::fs::rename(&elsewhere, &data).expect("rename");
    node.restart();
    assert_eq!(node.peer_id(), peer);
}

/// A daemon must survive other SIGHUPs, because `restic unlock` sends that signal to a daemon that is writing a backup.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux")]
fn sighup_stops_a_daemon_only_if_its_terminal_has_closed() {
    const LAUNCHERS: [&str; 3] = ["env", "nohup", "setsid"];
    let work = ScratchDir::new("hangup");
    let start = |launcher| {
        format!(
            "env --default-signal=HUP {launcher} \"$PROGRAM\" --data-dir {launcher} daemon -v --no-mdns --http off \
             --listen /ip4/127.0.0.1/tcp/0 >{launcher}.log 2>&1 & echo $! >{launcher}.pid;"
        )
    };
    let mut command = NODE.in_terminal(&format!("{} wait", LAUNCHERS.map(start).concat()));
    let mut terminal = command.current_dir(work.path()).stdout(Stdio::null()).spawn().expect("util-linux is installed");
    reaper::register_process(terminal.id());
    let read = |file: String| std::fs::read_to_string(work.join(file)).unwrap_or_default();
    let log = |launcher| read(format!("{launcher}.log"));
    let daemons = LAUNCHERS.map(|launcher| {
        let pid = wait_until("it has started", TIMEOUT, || read(format!("{launcher}.pid")).trim().parse::<u32>());
        reaper::register_process(pid);
        wait_until("it is ready", TIMEOUT, || check(log(launcher).contains("ready peer="), log(launcher)));
        pid
    });

    for pid in daemons {
        kill_process(Pid::from_raw(pid.cast_signed()).expect("a pid"), Signal::HUP).expect("send signal");
    }
    // A daemon checks its terminal once more two seconds after the signal.
    thread::sleep(Duration::from_secs(3));
    for launcher in LAUNCHERS {
        NODE.run_on(&work.join(launcher), ["peers"]).ok();
    }

    terminal.kill().expect("send signal");
    terminal.wait().expect("wait for child");
    reaper::unregister_process(terminal.id());
    wait_until("it has stopped cleanly", TIMEOUT, || check(log("env").contains(" stopped"), log("env")));
    for launcher in ["nohup", "setsid"] {
        NODE.run_on(&work.join(launcher), ["peers"]).ok();
        NODE.run_on(&work.join(launcher), ["stop"]).ok();
    }
    daemons.into_iter().for_each(reaper::unregister_process);
}

#[test]
fn json_log_includes_the_request_span() {
    let mut node = NODE.daemon().arguments(["--log-format", "json", "-v"]).start();
    node.status();
    node.terminate();
    let log = node.log();
    let lines: Vec<serde_json::Value> = log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let answered =
        lines.iter().find(|line| line["fields"]["message"] == "answered" && line["span"]["route"] == "/v1/status");
    assert!(answered.is_some_and(|line| line["span"]["id"].is_u64() && line["level"] == "DEBUG"), "{log}");
    let (status, log) =
        NODE.daemon().arguments(["--log-format", "xml"]).try_start().expect_err("the log format is invalid");
    assert!(status.contains("exit status: 2") && log.contains("neither text nor json"), "{status}: {log}");
}

#[test]
fn explicit_port_in_use_is_an_error() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("the loopback has free ports");
    let address = format!("/ip4/127.0.0.1/tcp/{}", taken.local_addr().expect("local address").port());
    let (status, log) = NODE.daemon().listen([&address]).try_start().expect_err("the port is taken");
    assert!(status.contains("exit status: 1"), "{status}: {log}");
    assert!(log.contains(&address), "{log}");

    // Another daemon's port also counts as in use, although libp2p would share it.
    let first = NODE.daemon().start();
    let address = format!("/ip4/127.0.0.1/tcp/{}", first.tcp_port());
    let (status, log) = NODE.daemon().listen([&address]).try_start().expect_err("the port is taken");
    assert!(status.contains("exit status: 1"), "{status}: {log}");
}

#[test]
fn commands_report_a_missing_daemon() {
    let nowhere = ScratchDir::new("nowhere");
    let file = nowhere.join("file");
    std::fs::write(&file, "content").expect("write file");
    let cid = "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku";
    let path = file.to_str().expect("a temporary path is text");
    let commands: [&[&str]; 9] = [
        &["status"],
        &["peers"],
        &["ls"],
        &["stat", cid],
        &["get", cid],
        &["cat", cid],
        &["add", path],
        &["watch"],
        &["connect", "/ip4/127.0.0.1/tcp/1"],
    ];
    for command in commands {
        let mut json = command.to_vec();
        json.push("--json");
        let message = NODE.run_on(&nowhere.join("d"), &json).failure(3, "no_daemon");
        assert!(message.contains(&nowhere.join("d").display().to_string()), "{message}");
        NODE.run_on(&nowhere.join("d"), command).failure(3, "no_daemon");
    }
    assert!(!nowhere.join("d").exists(), "a command created the data directory");

    // The stale socket of a killed daemon gives the same error.
    let mut node = NODE.daemon().start();
    node.kill();
    node.run(["status"]).failure(3, "no_daemon");
}

#[test]
fn identity_persists_and_its_files_are_private() {
    let mut node = NODE.daemon().start();
    let peer = node.peer_id().to_owned();
    let mode = |name: &str| {
        let path = node.data_dir().join(name);
        let kind = std::fs::symlink_metadata(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (kind.permissions().mode() & 0o777, kind.file_type())
    };
    assert_eq!(mode("identity.key").0, 0o600);
    assert_eq!(mode("").0, 0o700);
    let (permissions, kind) = mode("socket");
    assert!(kind.is_socket());
    assert_eq!(permissions, 0o600);
    node.restart();
    assert_eq!(node.peer_id(), peer);
    assert!(node.terminate().0.success());
    node.restart();
    assert_eq!(node.peer_id(), peer);
}

#[test]
fn a_data_directory_whose_path_is_too_long_for_a_socket_works() {
    let scratch = ScratchDir::new("long");
    let mut path = scratch.path().to_owned();
    while path.as_os_str().len() < 200 {
        path.push("a-rather-long-name-of-a-directory");
    }
    let mut node = NODE.daemon().data_dir(&path).start();
    assert_eq!(node.status()["peer_id"], node.peer_id());
    // The sockets of two long directories do not collide.
    let other = NODE.daemon().data_dir(path.join("other")).start();
    assert_eq!(other.status()["peer_id"], other.peer_id());
    assert_eq!(node.status()["peer_id"], node.peer_id());
    assert!(node.terminate().0.success());
    node.run(["status"]).failure(3, "no_daemon");
}

#[test]
fn status_peers_and_connect_have_the_documented_fields() {
    let one = NODE.daemon().capacity("64MiB").start();
    let two = NODE.daemon().arguments(["--replicas", "2"]).start();
    let connected = one.json(["connect", &two.listen()[0]]);
    assert_eq!(connected["peer_id"], two.peer_id());
    assert_eq!(one.run(["connect", &two.listen()[0]]).ok().text().trim(), two.peer_id());
    settled([&one, &two]);

    let status = one.status();
    assert_eq!(status["peer_id"], one.peer_id());
    assert_eq!(status["network"], "main");
    assert!(!status["version"].as_str().expect("a version").is_empty());
    assert!(status["uptime"].as_f64().expect("seconds") > 0.0);
    assert_eq!(status["peers"], 1);
    assert_eq!(status["chunks"], 0);
    assert_eq!(status["bytes"], 0);
    assert_eq!(status["capacity"], 64 << 20);
    assert_eq!(status["replication"]["factor"], 3);
    assert_eq!(two.status()["replication"]["factor"], 2);
    assert_eq!(status["replication"]["under_replicated"], 0);
    assert_eq!(status["replication"]["in_flight"], 0);
    assert!(status["transfers"]["sent_bytes"].is_u64() && status["transfers"]["received_bytes"].is_u64());
    let listen = status["listen"].as_array().expect("a list");
    assert!(listen.iter().any(|address| address == one.listen()[0].as_str()), "{status}");
    assert!(!one.run(["status"]).ok().text().trim().is_empty());

    let peers = one.json_lines(["peers"]);
    assert_eq!(peers.len(), 1);
    assert_eq!(peers[0]["peer_id"], two.peer_id());
    assert_eq!(peers[0]["source"], "manual");
    assert!(peers[0]["agent"].as_str().expect("an agent").contains("p2p-node"));
    assert!(!peers[0]["addresses"].as_array().expect("a list").is_empty());
    assert_eq!(two.json_lines(["peers"])[0]["source"], "incoming");
    wait_until("the round trip is measured", TIMEOUT, || {
        let peers = one.json_lines(["peers"]);
        check(peers[0]["latency"].as_f64().is_some_and(|seconds| seconds > 0.0), format!("{peers:?}"))
    });

    // `connect` fails for a closed port, a malformed address and the node's own peer id.
    let silent = TcpListener::bind("127.0.0.1:0").expect("the loopback has free ports");
    let port = silent.local_addr().expect("local address").port();
    drop(silent);
    let message = one.run_json(["connect", &format!("/ip4/127.0.0.1/tcp/{port}")]).failure(1, "failed");
    assert!(message.contains(&port.to_string()), "{message}");
    one.run_json(["connect", "127.0.0.1"]).failure(2, "usage");
    let wrong = format!("/ip4/127.0.0.1/tcp/{}/p2p/{}", two.tcp_port(), one.peer_id());
    assert_ne!(one.run_json(["connect", &wrong]).code, 0, "a node must not connect to itself");
}

#[test]
fn nodes_of_different_networks_never_mix() {
    let one = NODE.daemon().network("one").start();
    let two = NODE.daemon().network("two").bootstrap(&one).start();
    let message = two.run_json(["connect", &one.listen()[0]]).failure(1, "failed");
    assert!(message.contains("network"), "{message}");
    let third = NODE.daemon().network("one").bootstrap(&one).bootstrap(&two).start();
    settled([&third, &one]);
    let work = ScratchDir::new("networks");
    let file = work.join("file");
    tree::write_random(&file, 1, 100_000);
    let cid = one.add(&file)["cid"].as_str().expect("a root").to_owned();
    wait_until("the file is known in its own network", TIMEOUT, || {
        check(third.json_lines(["ls"]).iter().any(|line| line["cid"] == cid.as_str()), "not yet")
    });
    for _ in 0..3 {
        assert_eq!(two.known_peers(), 0);
        assert!(two.json_lines(["ls"]).is_empty());
        assert!(two.json_lines(["peers"]).is_empty());
        two.run_json(["get", &cid, "-o", work.join("stolen").to_str().expect("text")]).failure(4, "not_found");
    }
    assert!(!work.join("stolen").exists());
    // Each node warns that its network is open.
    for node in [&one, &two, &third] {
        wait_until("the warning is logged", TIMEOUT, || check(node.log().contains("open to all"), node.log()));
    }
}

#[test]
fn known_peers_are_found_again_after_a_restart_without_bootstrap() {
    let mut cluster = Cluster::start(NODE, 3);
    // The third node restarts without a bootstrap address and finds both peers from its saved addresses.
    assert!(cluster[2].terminate().0.success());
    let third_dir = cluster[2].data_dir().to_owned();
    cluster[0].wait_for_peers(1);
    let again = NODE.daemon().data_dir(&third_dir).start();
    again.wait_for_peers(2);
    let peers = again.json_lines(["peers"]);
    for node in &cluster.nodes[..2] {
        assert!(peers.iter().any(|peer| peer["peer_id"] == node.peer_id()), "{peers:?}");
    }
}

#[test]
fn options_come_from_flags_then_the_environment_then_the_file() {
    let scratch = ScratchDir::new("config");
    std::fs::create_dir(scratch.join("d")).expect("create dir");
    std::fs::write(scratch.join("d/config.toml"), "replicas = 5\nnetwork = \"file\"\ncapacity = \"5MiB\"\n")
        .expect("write file");
    let on = || NODE.daemon().data_dir(scratch.join("d")).environment("P2P_NODE_JOIN", "");
    let mut node = on().capacity("7MiB").start();
    let status = node.status();
    assert_eq!(status["replication"]["factor"], 5);
    assert_eq!(status["network"], "file");
    assert_eq!(status["capacity"], 7 << 20, "the flag beats the file");
    node.kill();

    let node = on().environment("P2P_NODE_REPLICAS", "4").start();
    assert_eq!(node.status()["replication"]["factor"], 4, "the environment beats the file");

    let elsewhere = scratch.join("elsewhere.toml");
    std::fs::write(&elsewhere, "replicas = 99\n").expect("write file");
    let path = elsewhere.to_str().expect("text");
    let (status, log) = NODE.daemon().arguments(["--config", path]).try_start().expect_err("99 is too many");
    assert!(status.contains("exit status: 2"), "{status}: {log}");
    assert!(log.contains("replicas"), "{log}");
}

/// Starts a proxy to `port` that delays each connection by a second, and returns its port. It runs until the process
/// exits.
fn spawn_slow_proxy(port: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback has free ports");
    let proxy_port = listener.local_addr().expect("local address").port();
    thread::spawn(move || {
        for near in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || {
                // This sleep emulates a slow link.
                thread::sleep(Duration::from_secs(1));
                let Ok(far) = TcpStream::connect(("127.0.0.1", port)) else { return };
                let pump = |mut from: &TcpStream, mut to: &TcpStream| drop(io::copy(&mut from, &mut to));
                thread::scope(|scope| {
                    scope.spawn(|| pump(&near, &far));
                    pump(&far, &near);
                });
            });
        }
    });
    proxy_port
}

#[test]
fn early_requests_wait_for_the_first_discovery_round() {
    let holder = NODE.daemon().start();
    let work = ScratchDir::new("early");
    let file = work.join("file");
    tree::write_random(&file, 7, 3 << 20);
    let added = holder.json(["add", "--name", "early", &file.display().to_string()]);
    let cid = added["cid"].as_str().expect("a root");
    let address = format!("/ip4/127.0.0.1/tcp/{}", spawn_slow_proxy(holder.tcp_port()));
    let fresh = || NODE.daemon().bootstrap_address(&address).start();

    fresh().get(cid, &work.join("by cid"));
    tree::assert_same(&file, &work.join("by cid"));
    fresh().get("early", &work.join("by name"));
    tree::assert_same(&file, &work.join("by name"));
    assert_eq!(fresh().run(["cat", cid]).ok().stdout.len(), 3 << 20);
    // On a busy machine, the new node may have its own copy before `stat` finishes.
    assert!(matches!(fresh().json(["stat", cid])["replicas"]["max"].as_u64(), Some(1 | 2)));
    assert_eq!(fresh().json_lines(["ls", "early"])[0]["cid"], cid);
}

#[test]
fn unknown_content_is_not_found_after_discovery() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback has free ports");
    let port = listener.local_addr().expect("local address").port();
    drop(listener);
    let alone = NODE.daemon().bootstrap_address(format!("/ip4/127.0.0.1/tcp/{port}")).start();
    alone.run(["get", "no such name"]).failure(4, "not_found");
    alone.run(["cat", "bafkr4ihc4xdzmpsbdnvhngt7nqpexfbhbbx7l7ikhfhcuwwsqoc7gqhzge"]).failure(4, "not_found");
}
