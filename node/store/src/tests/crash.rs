//! Tests that acknowledged changes survive `kill -9`.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
};

use super::{chunk, directory, open, run};

const DIRECTORY: &str = "P2P_NODE_TEST_CRASH_DIRECTORY";
const FIRST: &str = "P2P_NODE_TEST_CRASH_FIRST";
const ROUNDS: u64 = 20;

/// Prints and flushes a line, so that the parent receives it even if this process is killed.
fn report(line: &str) {
    let mut out = std::io::stdout().lock();
    // The parent may already have exited.
    let _ = writeln!(out, "{line}");
    let _ = out.flush();
}

/// Not a test: the process that is killed. It does nothing unless its parent started it.
#[test]
#[ignore = "started by acknowledged_chunks_survive_kill_9"]
fn child() {
    let Ok(directory) = std::env::var(DIRECTORY) else { return };
    let first: u64 = std::env::var(FIRST).expect("both are set").parse().expect("a number");
    run(async {
        let store = open(directory.as_ref());
        // The process is killed long before this loop ends.
        for start in (first..first + 1_000_000).step_by(8) {
            let puts = (start..start + 8).map(|seed| {
                let store = store.clone();
                async move {
                    store.put(chunk(seed, (seed % 2000) as usize + 8)).await.expect("enough space");
                    report(&format!("+{seed}"));
                }
            });
            futures::future::join_all(puts).await;
            // Removals trigger compaction. Each is reported before (`~`) and after (`-`).
            let removed: Vec<_> = (start..start + 6).collect();
            removed.iter().for_each(|seed| report(&format!("~{seed}")));
            let hashes = removed.iter().map(|seed| chunk(*seed, (seed % 2000) as usize + 8).cid().hash).collect();
            store.remove(hashes).await.expect("it writes");
            removed.iter().for_each(|seed| report(&format!("-{seed}")));
        }
    });
}

#[test]
fn acknowledged_chunks_survive_kill_9() {
    let directory = directory();
    let (mut stored, mut removed) = (BTreeSet::new(), BTreeSet::new());
    for round in 0..ROUNDS {
        let first = round * 10_000_000;
        let mut child = Command::new(std::env::current_exe().expect("it runs"))
            .args(["--exact", "tests::crash::child", "--ignored", "--nocapture"])
            .env(DIRECTORY, directory.path())
            .env(FIRST, first.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("the test binary starts");
        let out = BufReader::new(child.stdout.take().expect("it is piped"));
        // Each round kills at a different point. Lines printed until the kill takes effect count too.
        let until = 20 + (round * 37) % 200;
        let mut reports = 0;
        for line in out.lines() {
            let line = line.expect("it is text");
            // The test harness prints its own lines, and the test name before the first report.
            let Some(at) = line.rfind(['+', '~', '-']) else { continue };
            let Ok(seed) = line[at + 1..].parse::<u64>() else { continue };
            reports += 1;
            match &line[at..=at] {
                "+" => drop(stored.insert(seed)),
                "~" => drop(stored.remove(&seed)),
                _ => drop(removed.insert(seed)),
            }
            if reports == until {
                child.kill().expect("it is ours");
            }
        }
        child.wait().expect("it is ours");
        assert!(reports >= until, "round {round}: it ended by itself after {reports}");
        run(async {
            let store = open(directory.path());
            for seed in &stored {
                let chunk = chunk(*seed, (seed % 2000) as usize + 8);
                let found = store.get(&chunk.cid().hash).await.expect("it reads");
                assert_eq!(found, Some(chunk), "round {round}: {seed} was acknowledged");
            }
            for seed in &removed {
                let chunk = chunk(*seed, (seed % 2000) as usize + 8);
                assert_eq!(
                    store.lookup(&chunk.cid().hash).expect("it reads"),
                    None,
                    "round {round}: {seed} was removed"
                );
            }
            store.close().await.expect("it closes");
        });
    }
    assert!(stored.len() > 100, "{}", stored.len());
}
