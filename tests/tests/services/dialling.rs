//! Tests which machines a node keeps dialling. A storing member must be dialled until it leaves the network, however
//! long it is offline.

use std::time::Duration;

use p2p_node::{api::commands::network::RotateRequest, settings::MachineRole};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::household::{DESK, Household, NAS, PI, until};

#[tokio::test(start_paused = true)]
async fn machine_is_dialled_until_it_is_light_or_locked_out() {
    let mut home = Household::found(3).await;
    until("both are dialled", async || home.machines.dialled_by(NAS) == [DESK, PI]).await;
    home.restart_with(PI, |settings| settings.role = MachineRole::Light).await;
    until("the light one is not", async || home.machines.dialled_by(NAS) == [DESK]).await;

    home.machines.kill(DESK).await;
    home.machines.kill(PI).await;
    sleep(Duration::from_secs(2 * 3600)).await;
    assert_eq!(home.machines.dialled_by(NAS), [DESK]);

    let store = home.machines.store(NAS);
    for (peer, row) in store.meta("peers").expect("an open store") {
        let mut row: Value = serde_json::from_slice(&row).expect("JSON");
        row["met_unix_seconds"] = 1.into();
        store.set_meta("peers", &peer, row.to_string().as_bytes()).expect("an open store");
    }
    home.restart_with(NAS, |_| ()).await;
    assert_eq!(home.machines.dialled_by(NAS), [DESK], "after years and a restart");

    let recovery = std::fs::read_to_string(home.machines.settings(NAS).data_dir.join("recovery.txt")).expect("a code");
    let request = json!({ "recovery": recovery.trim(), "without": ["desk"] });
    home.on(NAS).command::<RotateRequest>(request).await.expect("the key is rotated");
    until("nobody is dialled", async || home.machines.dialled_by(NAS).is_empty()).await;
}
