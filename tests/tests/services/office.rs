//! Simulates an office of complete nodes in which machines and containers regularly join and leave.
//! `simulator/src/year.rs` simulates such an office at full size.

use std::{collections::VecDeque, time::Duration};

use p2p_node::{cluster::date, report::AlertChange};
use tokio::time::sleep;

use crate::{
    advice::with_date,
    household::{Household, NAS, TRASH_PERIOD, until},
    leaving::{build, drain, forget, reads_fresh, receive_alerts},
    machines::label,
};

const WEEK: Duration = Duration::from_hours(7 * 24);

/// Simulating idle machines costs processor time, so each week consists of a jump of the date and one trash period of
/// running time.
#[test]
fn year_loses_nothing_and_keeps_nothing_of_the_machines_that_have_gone() {
    with_date(async |date| {
        let mut home = Household::found(5).await;
        home.save(NAS, "docs", "text").await;
        let mut machines = VecDeque::from_iter(0..5);
        let mut sizes = Vec::new();
        let mut inboxes = Vec::from_iter(home.all().iter().map(receive_alerts));
        for week in 0..52 {
            if week % 10 == 5 {
                let old = *machines.iter().min().unwrap();
                machines.retain(|machine| *machine != old);
                machines.push_back(home.join(old).await);
                inboxes.push(receive_alerts(&home.on(machines[4])));
                if old % 2 == 0 {
                    drain(&home, old).await;
                    home.machines.kill(old).await;
                } else {
                    home.machines.kill(old).await;
                    forget(&home, machines[0], old).await.unwrap();
                }
            }
            // Let repairs finish before the date jumps. Otherwise they would appear to have taken a week.
            for client in machines.iter().map(|machine| home.on(*machine)) {
                until("no copy is missing", async || client.status().await.replication.under_replicated == 0).await;
            }
            machines.rotate_left(1);
            let off = machines[0];
            let watcher = home.on(machines[1]);
            home.machines.kill(off).await;
            let (killed, _) = build(&mut home, machines[1], &format!("nightly {week}")).await;
            home.machines.kill(killed).await;
            let (ended, _) = build(&mut home, machines[1], &format!("release {week}")).await;
            home.machines.end(ended).await;
            date.set(date::since_epoch() + WEEK);
            sleep(TRASH_PERIOD * 5 / 4).await;
            home.machines.start(off).await;
            inboxes.push(receive_alerts(&home.on(off)));
            home.settled().await;

            until("all is safe", async || home.on(off).is_safe().await).await;
            assert_eq!(home.on(off).cat("build").await.unwrap(), format!("release {week}"));
            assert_eq!(home.on(off).cat("docs/text").await.unwrap(), "text");
            for event in inboxes.iter().flat_map(|inbox| std::mem::take(&mut *inbox.lock().unwrap())) {
                let is_true =
                    event.alert.kind == "left" || event.alert.kind == "away" && event.alert.label == label(off);
                assert!(is_true || event.event == AlertChange::Cleared, "week {week}: {event:?}");
            }
            let services = watcher.node.services();
            let member_list = services.catalogue.member_list().lock().clone();
            let containers = member_list.notes().filter(|signed| signed.note().departure.is_ephemeral()).count();
            let records = services.store.meta("peers").unwrap().len();
            let chunks = home.stored(machines[1]).await.len();
            sizes.push([
                member_list.entries().count(),
                records,
                containers,
                services.catalogue.count_and_fingerprint().0,
                chunks,
            ]);
        }
        // The state must stay bounded although 109 machines have left. A container's tombstone and membership note are
        // kept for some weeks after its build.
        println!("{sizes:?}");
        assert!(sizes.iter().all(|week| week.iter().zip([7, 7, 32, 34, 12]).all(|(size, most)| *size <= most)));
    });
}

/// The name has more writers than a lineage can list, and more versions than fit in one response.
#[tokio::test(start_paused = true)]
async fn name_with_a_hundred_writers_is_read_fresh_and_pruned() {
    let mut home = Household::found(2).await;
    home.restart_with(NAS, |settings| settings.trash_period = 5 * TRASH_PERIOD).await;
    home.save(NAS, "build", "by a lasting machine").await;
    for number in 0..110 {
        let (job, _) = build(&mut home, NAS, &number.to_string()).await;
        assert!(number < 109 || reads_fresh(&home.on(job), "build").await);
        home.machines.end(job).await;
    }
    for client in home.all() {
        until("the last two and the lasting machine's stay", async || {
            client.history("build").await.unwrap().len() == 3
        })
        .await;
        assert_eq!(client.node.fs().names().named("build").active().flat_map(|line| line.heads()).count(), 1);
    }
}
