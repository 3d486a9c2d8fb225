//! Tests members that have another protocol number (`protocol/SPEC.md`, "Compatibility").

use std::time::Duration;

use p2p_node::settings::MachineRole;
use p2p_protocol::wire::version::PROTOCOL;
use p2p_tests::process::tree::incompressible_text;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::{LAPTOP, Machine, REPAIR_DELAY},
};

const SETTLE: Duration = Duration::from_secs(30);

#[tokio::test(start_paused = true)]
async fn status_names_the_older_machine_and_calls_nobody_offline() {
    let earlier = (PROTOCOL - 1, "0.5.3");
    let later = (PROTOCOL + 1, "1.12.0");
    // Each case has the changed machines, the machine that is asked, and what it says.
    let cases: [(&[Machine], _, Machine, &[&str]); 5] = [
        (&[PI], earlier, NAS, &["pi runs 0.5; upgrade it"]),
        (&[LAPTOP], earlier, NAS, &["laptop runs 0.5; upgrade it"]),
        (&[PI], earlier, LAPTOP, &["pi runs 0.5; upgrade it"]),
        (&[PI], later, NAS, &["pi runs 1.12; upgrade nas"]),
        (
            &[DESK, PI, LAPTOP],
            earlier,
            NAS,
            &["desk runs 0.5; upgrade it", "laptop runs 0.5; upgrade it", "pi runs 0.5; upgrade it"],
        ),
    ];
    for (changed, (protocol, version), asked, expected) in cases {
        let mut home = Household::found(4).await;
        home.restart_with(LAPTOP, |settings| settings.role = MachineRole::Light).await;
        home.save(NAS, "docs", "text").await;
        changed.iter().for_each(|machine| home.machines.set_program(*machine, protocol, version));
        sleep(SETTLE).await;
        let status = home.on(asked).status().await;
        let overview = status.overview.expect("an overview");
        let mut said =
            Vec::from_iter(overview.others.iter().chain([&overview.headline]).map(|of| of.trim_end_matches('.')));
        assert!(overview.headline.contains("; upgrade") && !said.concat().contains("offline"), "{overview:?}");
        said.retain(|sentence| sentence.contains("; upgrade"));
        said.sort_unstable();
        assert_eq!(said, expected);
        let marked = status.machines.iter().filter(|machine| machine.incompatible);
        assert_eq!(
            Vec::from_iter(marked.map(|machine| machine.version.as_deref())),
            vec![Some(version); changed.len()]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn machine_that_awaits_its_upgrade_keeps_its_places_unlike_one_that_is_off() {
    for is_off in [false, true] {
        let mut home = Household::found(4).await;
        for name in (0..12).map(|number| format!("film{number}")) {
            home.write(NAS, &name, &incompressible_text(&name, 10_000));
            home.add(NAS, &name, json!({ "name": name, "replicas": 3 })).await;
        }
        sleep(2 * REPAIR_DELAY).await;
        let chunks = |home: &Household| [NAS, DESK, LAPTOP].map(|machine| home.machines.store(machine).usage().chunks);
        let before = chunks(&home);
        if is_off {
            home.machines.kill(PI).await;
        } else {
            home.machines.set_program(PI, PROTOCOL - 1, "0.5.0");
        }
        sleep(10 * REPAIR_DELAY).await;
        assert_eq!(chunks(&home) != before, is_off, "{before:?}");
        assert_eq!(home.on(NAS).status().await.alerts.len(), usize::from(is_off));
        if !is_off {
            home.machines.set_program(PI, PROTOCOL, env!("CARGO_PKG_VERSION"));
            until("it is safe again", async || home.on(NAS).is_safe().await).await;
            assert_eq!(chunks(&home), before);
        }
    }
}
