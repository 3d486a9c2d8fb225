//! Tests that idle machines do not write to their disks, and that their infrequent checkpoints cause no wrong
//! conclusions after a crash.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use p2p_node::{cluster::date, store::StoreImage};
use tokio::time::sleep;

use crate::{
    advice::{run, with_date},
    household::{DESK, Household, NAS},
    machines::{Machine, files_below},
};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns an image of a machine's store, and the mtime of each file in its data directory and its folders.
fn disk(home: &mut Household, machine: Machine) -> (StoreImage, BTreeMap<PathBuf, SystemTime>) {
    let places = [home.machines.settings(machine).data_dir.clone(), home.machines.home(machine, "")];
    let dated = |file: PathBuf| Some((file.clone(), fs::metadata(file).ok()?.modified().ok()?));
    let files = places.iter().flat_map(|place| files_below(place)).filter_map(dated).collect();
    (home.machines.store(machine).image().expect("it is running"), files)
}

#[test]
fn nothing_is_written_in_three_idle_hours() {
    with_date(async |_| {
        let mut home = Household::found(3).await;
        home.write(DESK, "docs/letter", "Dear all");
        home.write(DESK, "photos/beach", "sand");
        run(&mut home, DESK, "sync ~/docs --two-way").await;
        run(&mut home, NAS, "sync ~/docs --two-way").await;
        run(&mut home, DESK, "sync ~/photos").await;
        home.machines.wait(HOUR / 2).await;

        let before = Vec::from_iter(home.machines.all().map(|machine| disk(&mut home, machine)));
        home.machines.wait(3 * HOUR).await;
        for (machine, (store, files)) in before.into_iter().enumerate() {
            let (store_now, files_now) = disk(&mut home, machine);
            assert_eq!(files_now, files);
            assert!(store_now == store, "the store of machine {machine} was written");
        }
    });
}

#[test]
fn a_server_that_crashes_while_idle_is_not_taken_for_a_laptop() {
    for (off_hours, sleeps) in [(0, false), (10, true)] {
        with_date(async |date| {
            let mut home = Household::found(1).await;
            for _ in 0..2 {
                home.machines.wait(4 * HOUR).await;
                home.machines.kill(NAS).await;
                date.set(date::since_epoch() + off_hours * HOUR);
                home.machines.start(NAS).await;
            }
            sleep(Duration::from_secs(60)).await;
            let has_battery = p2p_node_platform::machine::has_battery();
            assert_eq!(home.on(NAS).status().await.machines[0].sleeps, sleeps || has_battery);
        });
    }
}
