//! Tests which logins may press a remedy's button, and the scope of dismissing a finding.

use p2p_node::api::commands::space::ForgetRequest;

use super::*;
use crate::{client::Login, machines::LAPTOP};

async fn drop_a_version(home: &Household, content: &str) {
    home.save(NAS, "docs", content).await;
    sleep(MOMENT).await;
    home.on(NAS).command::<ForgetRequest>(json!({ "reference": "docs", "before": i64::MAX })).await.unwrap();
    sleep(4 * MOMENT).await;
}

async fn notices(home: &Household) -> Vec<usize> {
    sleep(8 * MOMENT).await;
    let mut counts = Vec::new();
    for machine in [DESK, PI, LAPTOP] {
        counts.push(home.on(machine).status().await.notices.len());
    }
    counts
}

#[tokio::test(start_paused = true)]
async fn one_dismissal_ends_a_notice_everywhere_but_not_the_next_and_not_by_its_author() {
    let mut home = with_docs(4).await;
    home.machines.kill(LAPTOP).await;
    drop_a_version(&home, "second").await;
    run(&mut home, DESK, "status --dismiss").await;
    home.machines.start(LAPTOP).await;
    assert_eq!(notices(&home).await, [0; 3], "also on a machine that slept through both");
    ends_safe(&home, NAS).await;

    drop_a_version(&home, "third").await;
    run(&mut home, NAS, "status --dismiss").await;
    assert_eq!(notices(&home).await, [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn button_needs_the_rights_of_its_command_and_a_finding_that_still_advises_it() {
    let home = with_docs(3).await;
    drop_a_version(&home, "second").await;
    let advice = |machine| format!("Once you have dealt with this, run `p2p-node status --dismiss` on {machine}.");
    let desk = home.on(DESK);
    let [phone, guest] = [&[][..], &["docs"]].map(|only| desk.new_device(only, false).0);
    let unread = json!({ "advice": advice("desk"), "trouble": "what it said a while ago" }).to_string();
    assert!(desk.http(Login::Dashboard, "POST /api/v1/remedy", unread).await.unwrap_err().is_refusal);
    for (login, machine, status) in [
        (Login::Phone(&phone), "desk", Some(403)),
        (Login::Phone(&guest), "desk", Some(403)),
        (Login::Dashboard, "pi", Some(404)),
        (Login::Dashboard, "desk", None),
        (Login::Dashboard, "desk", Some(404)),
    ] {
        let pressed = desk.http(login, "POST /api/v1/remedy", json!({ "advice": advice(machine) }).to_string()).await;
        assert_eq!(pressed.err().and_then(|failure| failure.status), status, "{machine}");
    }
    assert_eq!(desk.status().await.notices, []);
}
