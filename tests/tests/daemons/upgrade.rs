//! Upgrades a household from the last release, one machine at a time, while all machines are in use.

use std::{collections::BTreeSet, env};

use p2p_tests::process::{
    DaemonOptions, Program, TIMEOUT, UserHome, placement::wait_for_gc_cycle, settled, text, utf8, wait::check,
    wait_until,
};

use super::NODE;

/// Returns the program whose path `scripts/upgrade.sh` has put into the environment.
fn last_release() -> Program {
    let path = env::var("P2P_NODE_BEFORE").expect("P2P_NODE_BEFORE is set; run scripts/upgrade.sh");
    Program(Box::leak(path.into_boxed_str()))
}

fn start(label: &str, options: DaemonOptions) -> UserHome {
    let options = options.arguments(["--label", label, "--gc-grace", "5s"]);
    let mut home = UserHome::new(options.start(), "mkdir docs");
    home.node.keep_addresses();
    home
}

/// Waits until the status of `home` asks for the upgrade of exactly these machines.
#[track_caller]
fn wait_for_advice(home: &UserHome, labels: &[&str]) {
    let expected = BTreeSet::from_iter(labels.iter().map(|label| format!("{label} runs 0.5; upgrade it")));
    wait_until("the status names the machines to upgrade", TIMEOUT, || {
        let page = home.text("status");
        let advice = page.lines().filter(|line| line.contains(" runs ")).map(|line| line.trim_matches(['-', ' ', '.']));
        check(BTreeSet::from_iter(advice.map(str::to_owned)) == expected, page)
    });
}

#[test]
#[ignore = "run by scripts/upgrade.sh"]
fn household_in_use_is_upgraded_one_machine_at_a_time_and_loses_nothing() {
    let mut nas = start("nas", last_release().daemon().environment("P2P_NODE_JOIN", ""));
    let code = text(&nas.node.json(["network", "code"])["code"]);
    let member = || last_release().daemon().environment("P2P_NODE_JOIN", &code).bootstrap(&nas.node);
    let mut desk = start("desk", member());
    let [mut air, mut pro] = ["air", "pro"].map(|label| start(label, member().arguments(["--role", "light"])));
    settled([&nas.node, &desk.node, &air.node, &pro.node]);
    nas.shell("for file in a b c d both; do echo 1 >docs/$file; done; seq 200000 >film; echo 1 >note");
    for line in ["add --name film film", "add --name note note"] {
        nas.run(line).ok();
    }
    for home in [&nas, &desk, &air, &pro] {
        // On a busy machine, the last release's first sync can fail with "try again".
        wait_until("the folder is synced", TIMEOUT, || {
            let done = home.run("sync --two-way docs");
            check(done.code == 0, done)
        });
        home.wait_for_docs("a=1 b=1 both=1 c=1 d=1");
    }
    settled([&nas.node, &desk.node, &air.node, &pro.node]);

    // The new program is installed, but the daemon has not been restarted.
    let refusal = NODE.run_on(nas.node.data_dir(), ["--json", "rm", "film"]).failure(6, "refused");
    assert!(refusal.contains("The daemon is version 0.5.0"), "{refusal}");
    assert!(NODE.run_on(nas.node.data_dir(), ["status"]).ok().stderr.contains("restart the daemon"));
    NODE.run_on(nas.node.data_dir(), ["stop"]).ok();
    nas.node.restart_with_program(NODE);
    wait_for_advice(&nas, &["air", "desk", "pro"]);
    air.node.restart_with_program(NODE);
    wait_for_advice(&nas, &["desk", "pro"]);

    // Each side now has one storing machine and one light laptop, and goes on working by itself.
    air.shell("echo 2 >docs/a; rm docs/b; echo new >docs/both; seq 2 200000 >by-air");
    pro.shell("echo 2 >docs/c; rm docs/d; echo old >docs/both; seq 3 200000 >by-pro");
    for (home, line) in [(&air, "add --name by-air by-air"), (&pro, "add --name by-pro by-pro"), (&desk, "rm note")] {
        let done = home.run(line);
        // Exit code 5 says that the change is made, but has too few copies.
        assert!([0, 5].contains(&done.code), "{done}");
    }
    nas.wait_for_docs("a=2 both=new c=1 d=1");
    desk.wait_for_docs("a=1 b=1 both=old c=2");
    nas.run("cat by-pro").expect_code(4);
    desk.run("cat by-air").expect_code(4);

    // A key rotation reaches the other side, although nothing else does.
    let recovery = nas.node.data_dir().join("recovery.txt");
    nas.node.run(["network", "rotate", "--recovery-file", utf8(&recovery)]).ok();
    wait_until("the last release has the new key", TIMEOUT, || {
        let network = desk.node.json(["network", "show"]);
        check(network["key_version"] == 2, network)
    });

    // The last laptop is left without any peer, and keeps its changes to itself.
    desk.node.restart_with_program(NODE);
    wait_for_advice(&nas, &["pro"]);
    pro.shell("echo 1 >docs/e; rm docs/c; seq 4 200000 >alone");
    pro.run("add --name alone alone").expect_code(5);
    pro.node.restart_with_program(NODE);

    let homes = [&nas, &desk, &air, &pro];
    for home in homes {
        // Either edit of `both` may win, and the other one is kept beside it.
        home.wait_for(r#"[ "$(cat docs/both* | sort | xargs)" = "new old" ]"#);
        home.wait_for(r#"[ "$(cd docs; grep . $(ls | grep -v both) | xargs)" = "a:2 e:1" ]"#);
        wait_for_advice(home, &[]);
    }
    settled(homes.map(|home| &home.node));
    wait_for_gc_cycle([&nas.node, &desk.node], 1);
    wait_until("everything is safe", TIMEOUT, || {
        let page = nas.text("status");
        check(page.starts_with("Safe on 2 machines"), page)
    });
    let added = [("film", &nas), ("by-air", &air), ("by-pro", &pro), ("alone", &pro)];
    for home in homes {
        added.iter().for_each(|(name, writer)| home.node.assert_serves(name, &writer.path(name)));
        home.run("cat note").expect_code(4);
        assert_eq!(home.text("cat docs@1/b"), "1");
    }
    nas.run("restore note").ok();

    nas.node.terminate();
    let (_, log) = last_release().daemon().data_dir(nas.node.data_dir()).try_start().expect_err("there is no way back");
    assert!(log.contains("format 5"), "{log}");
}
