//! Tests that every machine reports a disk that hangs or returns errors as failing, and never as full.

use std::{io::ErrorKind, time::Duration};

use p2p_node::{
    api::commands::add::AddRequest,
    daemon::health::FindingKind,
    report::{DiskState, MachineState},
};
use p2p_tests::nodes::follower::findings;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    advice::with_date,
    household::{DESK, Household, NAS},
};

/// What else happens once the disk has failed.
#[derive(Clone, Copy, Debug)]
enum Meanwhile {
    Nothing,
    OwnSave,
    OthersSave,
    /// A new share link makes the machines exchange their status reports and save their lists of links.
    Exchange,
}

fn begin_save(home: &Household, machine: usize) {
    let request = json!({ "path": home.write(machine, "new", "new"), "shown": "new", "options": { "name": "new" } });
    let client = home.on(machine);
    tokio::task::spawn_local(async move { client.command::<AddRequest>(request).await.is_ok() });
}

async fn check(hangs: bool) {
    for meanwhile in [Meanwhile::Nothing, Meanwhile::OwnSave, Meanwhile::OthersSave, Meanwhile::Exchange] {
        let home = Household::found(2).await;
        home.save(DESK, "docs", "text").await;
        sleep(Duration::from_secs(30)).await;
        match hangs {
            true => home.machines.store(NAS).set_disk_hanging(true),
            false => home.machines.store(NAS).set_disk_error(ErrorKind::TimedOut),
        }
        match meanwhile {
            Meanwhile::Nothing => {}
            Meanwhile::OwnSave => begin_save(&home, NAS),
            Meanwhile::OthersSave => begin_save(&home, DESK),
            Meanwhile::Exchange => drop(home.on(DESK).share("docs").await.expect("it is shared")),
        }
        for _ in 0..10 {
            sleep(Duration::from_secs(5)).await;
            let nas = home.on(DESK).node.status().checked_report().await.machines.remove(1);
            assert_ne!(nas.state, MachineState::Full, "{meanwhile:?}");
            let found = findings(&home.on(DESK)).await;
            let mut remedies = found.iter().flat_map(|finding| &finding.remedies);
            assert!(remedies.all(|remedy| remedy.loss.is_none()), "{meanwhile:?}: {found:#?}");
            assert!(found.iter().all(|finding| finding.kind != FindingKind::MachineFull), "{meanwhile:?}");
            if home.all().iter().all(has_alert) {
                assert_eq!(nas.disk.map(|disk| disk.state), Some(DiskState::Failing));
                break;
            }
        }
        assert_eq!(Vec::from_iter(home.all().iter().map(has_alert)), [true, true], "{meanwhile:?}");
    }
}

fn has_alert(client: &crate::client::Client) -> bool {
    client.node.status().report().alerts.iter().any(|alert| alert.message.starts_with("nas's disk is failing"))
}

#[test]
fn a_disk_that_hangs() {
    with_date(async |_| tokio::task::LocalSet::new().run_until(check(true)).await);
}

#[test]
fn a_disk_with_errors() {
    with_date(async |_| tokio::task::LocalSet::new().run_until(check(false)).await);
}
