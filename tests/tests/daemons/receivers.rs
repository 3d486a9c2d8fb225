//! Tests that alerts are delivered to a program, a URL and the desktop.

use std::{fs, os::unix::fs::PermissionsExt as _};

use p2p_tests::{
    process::{ScratchDir, TIMEOUT, text, utf8, wait::check, wait_until},
    webhook::Webhook,
};
use serde_json::Value;

use crate::NODE;

const NAME: &str = "<b>$(id) `id` {{.kind}} \"ü\" &";

#[test]
fn receiver_that_hangs_or_is_down_delays_nothing_and_gets_all_after_a_restart() {
    let work = ScratchDir::new("receivers");
    fs::write(work.join("notify-send"), "#!/bin/sh\nprintf '%s\\n' \"$4\" >>\"$0.log\"").expect("write");
    fs::set_permissions(work.join("notify-send"), fs::Permissions::from_mode(0o755)).expect("chmod");
    let webhook = Webhook::start(Some("Basic bWU6YUBi"));
    let mut node = NODE
        .daemon()
        .arguments(["--label", "nas", "--repair-delay", "1s", "--desktop-alerts"])
        .arguments(["--alert-url", &format!("http://me:a%40b@{}/topic", webhook.address)])
        .environment("P2P_NODE_ON_ALERT", &format!("tee -a '{}'", utf8(&work.join("my alerts"))))
        .environment("PATH", &format!("{}:/usr/bin:/bin", utf8(work.path())))
        .environment("DISPLAY", ":0")
        .start();
    let lines = |file: &str, count: usize| {
        wait_until(file, TIMEOUT, || {
            let all = fs::read_to_string(work.join(file)).unwrap_or_default();
            check(all.matches('\n').count() == count, &all).map(|()| Vec::from_iter(all.lines().map(str::to_owned)))
        })
    };
    let folder = work.join(NAME);
    fs::create_dir(&folder).and_then(|()| fs::write(folder.join("a"), "a")).expect("write");
    node.run(["sync", utf8(&folder)]).ok();

    let mut hanging = webhook.taken.lock().expect("no panic");
    fs::rename(&folder, work.join("moved")).expect("move");
    lines("my alerts", 1);
    assert_eq!(node.run_json(["status", "--exit-code"]).expect_code(5).json()["alerts"][0]["kind"], "folder");
    *hanging = None;
    drop(hanging);
    fs::rename(work.join("moved"), &folder).expect("move");
    let sent: Vec<Value> = lines("my alerts", 2).iter().map(|line| line.parse().expect("JSON")).collect();
    assert_eq!([&sent[0]["event"], &sent[1]["event"], &sent[1]["label"]], ["raised", "cleared", "nas"]);
    assert!(text(&sent[0]["message"]).contains(NAME), "{sent:?}");
    assert!(lines("notify-send.log", 2)[0].contains("&lt;b&gt;$(id) `id` {{.kind}} \"ü\" &amp;"));
    let status = node.status_text();
    assert!(status.contains("alert-url: 2 not sent yet") && !status.contains("topic"), "{status}");
    assert!(status.contains("closed"), "the receiver's reason is shown: {status}");

    node.run(["stop"]).ok();
    node.run(["stop"]).expect_code(3);
    *webhook.taken.lock().expect("no panic") = Some(Vec::new());
    node.restart();
    wait_until("the address has both", TIMEOUT, || check(webhook.messages().len() == 2, "not yet"));
    for (posted, sent) in webhook.messages().iter().zip(&sent) {
        assert!(["event", "kind", "label", "message"].iter().all(|field| posted[field] == sent[field]), "{posted}");
        assert_eq!(posted["content"], sent["message"], "for Discord");
        assert!(text(&posted["text"]).contains("&lt;b&gt;$(id)"), "for Slack: {posted}");
    }
}

#[test]
fn heartbeat_reaches_its_address() {
    let webhook = Webhook::start(None);
    let _node =
        NODE.daemon().environment("P2P_NODE_HEARTBEAT_URL", &format!("http://{}/alive", webhook.address)).start();
    wait_until("the first beat", TIMEOUT, || check(webhook.messages() == ["alive"], "not yet"));
}
