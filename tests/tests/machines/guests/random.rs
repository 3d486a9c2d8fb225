//! A randomised test in which a guest and two members edit one folder, while any of them may be killed or suspended.
//!
//! Content may disappear only if a user has replaced or deleted it on a disk that had it. `P2P_TEST_SEED` selects
//! another random sequence.

use std::{collections::BTreeSet, fs, io::Write as _, path::Path, time::Duration};

use p2p_tests::process::{
    TIMEOUT, UserHome,
    two_way::files_in,
    wait::{check, sleep_random},
    wait_until,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use rustix::process::Signal;

use super::{GuestBench, NODE, end};

const STEPS: usize = 120;
const PATHS: [&str; 8] = ["a.txt", "c", "d", "sub/b", "sub/e", "sub/deep/f", "new/g", "new/h"];

/// Moves `file` to `aside`, and returns its content. It is read after the move, because a daemon may replace it at any
/// moment.
fn take(file: &Path, aside: &Path) -> Option<String> {
    fs::rename(file, aside).and_then(|()| fs::read_to_string(aside)).ok()
}

fn create(file: &Path, content: &str) -> bool {
    let made = fs::create_dir_all(file.with_file_name("")).and_then(|()| fs::File::create_new(file));
    made.and_then(|mut file| file.write_all(content.as_bytes())).is_ok()
}

pub fn run() {
    let seed = std::env::var("P2P_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut rng = StdRng::seed_from_u64(seed);
    let mut bench = GuestBench::new(NODE.daemon());
    bench.home.node.keep_addresses();
    let mut desk = UserHome::new(NODE.daemon().bootstrap(&bench.home.node).start(), "");
    desk.node.wait_for_peers(1);
    desk.run("sync --two-way docs").ok();
    bench.sync().ok();
    let folders = [bench.home.path("guest/docs"), bench.home.path("docs"), desk.path("docs")];
    let aside = desk.path("aside");
    let mut saved = BTreeSet::new();
    for step in 0..STEPS {
        let folder = folders.choose(&mut rng).expect("three");
        let [file, other] = [(); 2].map(|()| folder.join(PATHS.choose(&mut rng).expect("some")));
        let action = rng.random_range(0..24);
        println!("{step}: action {action} on {}", file.display());
        match action {
            0..13 => {
                saved.remove(&take(&file, &aside).unwrap_or_default());
                // The client detects changes only by size and by mtime in whole seconds, so each step writes a
                // different length.
                let content = format!("{step}{}", ".".repeat(step + 2));
                if action > 1 && create(&file, &content) {
                    saved.insert(content);
                }
            }
            13 | 14 => {
                let flags = rustix::fs::RenameFlags::NOREPLACE;
                let _absent_or_taken =
                    rustix::fs::renameat_with(rustix::fs::CWD, &file, rustix::fs::CWD, &other, flags);
            }
            15..19 => drop(bench.sync()),
            19 | 20 => {
                let client = bench.begin_sync(&[]);
                sleep_random(&mut rng, Duration::from_millis(400));
                if action == 20 {
                    bench.restart();
                }
                end(client);
            }
            21 => desk.node.signal(Signal::STOP),
            22 => desk.node.signal(Signal::CONT),
            _ => {
                desk.node.kill();
                desk.node.restart();
            }
        }
        sleep_random(&mut rng, Duration::from_millis(300));
    }
    desk.node.signal(Signal::CONT);
    let files = wait_until("all three agree", 3 * TIMEOUT, || {
        bench.sync();
        let mut all = folders.each_ref().map(|folder| files_in(folder));
        // The client never uploads or deletes the partial download that it leaves behind when it is killed.
        all[0].retain(|path, _| !path.contains(".~"));
        check(all[0] == all[1] && all[1] == all[2], format!("seed {seed}: {all:#?}")).map(|()| all[0].clone())
    });
    println!("{} contents are owed", saved.len());
    saved.retain(|content| files.values().all(|found| found != content));
    // The client sends no precondition when it creates or deletes a file, so it can overwrite content that arrived
    // after its listing. Such content must still be in the history.
    for line in bench.home.node.json_lines(["history", "docs"]).windows(2) {
        if !saved.is_empty() && line[0]["device"] == "laptop" {
            let old = format!("{}/docs@{}", line[1]["publisher"].as_str().expect("an id"), line[1]["version"]);
            println!("looking for {saved:?} in {old}");
            for path in PATHS {
                saved.remove(&bench.home.run(&format!("cat {old}/{path}")).text());
            }
        }
    }
    assert!(saved.is_empty(), "seed {seed} has lost {saved:?}");
}
