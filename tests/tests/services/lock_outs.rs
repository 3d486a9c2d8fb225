//! Tests that a lock-out makes every machine replace its token and the derived passwords exactly once, while device
//! logins stay valid.

use std::{fs, path::PathBuf};

use p2p_node::{
    api::commands::{network::RotateRequest, web::NewTokenRequest},
    daemon::health::{Act, FindingKind},
    identity::{web, web::DashboardAccess},
};
use p2p_tests::nodes::follower::Follower;
use serde_json::{Value, json};

use crate::{
    client::{Client, Login},
    household::{DESK, Household, NAS, PI, until},
    machines::{LAPTOP, Machine},
};

fn file(home: &Household, machine: Machine, name: &str) -> PathBuf {
    home.on(machine).node.data_dir().join(name)
}

fn rotation(home: &Household, without: &[&str]) -> Value {
    json!({ "recovery": fs::read_to_string(file(home, NAS, "recovery.txt")).unwrap(), "without": without })
}

async fn rotate(home: &Household, without: &[&str]) -> Vec<String> {
    home.on(NAS).command::<RotateRequest>(rotation(home, without)).await.unwrap().remove(0).warnings
}

async fn opens(client: &Client, login: Login<'_>, line: &str) -> bool {
    !client.http(login, line, "").await.is_err_and(|failure| failure.status == Some(401))
}

/// Returns whether each of the token, the drive password and the restic password is accepted.
async fn accepted(client: &Client, access: &DashboardAccess) -> [bool; 3] {
    [
        opens(client, Login::Token(&access.token), "GET /api/v1/network/code").await,
        opens(client, Login::App(&access.drive_password()), "PROPFIND /dav/").await,
        opens(client, Login::App(&access.restic_password()), "GET /restic/backup/config").await,
    ]
}

fn saved(client: &Client) -> DashboardAccess {
    web::load(client.node.data_dir()).unwrap().unwrap()
}

async fn notice(client: &Client) -> Option<String> {
    Some(client.status().await.notices.into_iter().find(|notice| notice.kind == "locked_out")?.message)
}

#[tokio::test(start_paused = true)]
async fn every_machine_replaces_its_token_once_and_says_so_until_dismissed() {
    let mut home = Household::found(4).await;
    let has_reports = async || home.on(NAS).status().await.machines.iter().all(|machine| machine.version.is_some());
    until("the versions are known", has_reports).await;
    let old = Vec::from_iter(home.all().iter().map(saved));
    home.machines.kill(LAPTOP).await;
    home.machines.kill(PI).await;
    until("both are away", async || home.on(NAS).status().await.peers == 1).await;
    // The dashboard still gets its response, although the request invalidates its token.
    let request = rotation(&home, &["laptop"]).to_string();
    let said = home.on(NAS).http(Login::Dashboard, "POST /api/v1/network/rotate", request).await.unwrap();
    assert!(said.contains("pi is offline") && !said.contains("desk"), "{said}");
    assert_eq!(accepted(&home.on(NAS), &old[NAS]).await, [false; 3]);
    // Simulate `pi` being killed after it has saved the new key but before it has saved a new token.
    fs::copy(file(&home, NAS, "rotations"), home.machines.settings(PI).data_dir.join("rotations")).unwrap();
    home.machines.start(PI).await;
    assert_eq!(accepted(&home.on(PI), &old[PI]).await, [false; 3]);
    for machine in [NAS, DESK, PI] {
        until("it says so", async || notice(&home.on(machine)).await.is_some()).await;
        assert_eq!(accepted(&home.on(machine), &old[machine]).await, [false; 3]);
        let new = saved(&home.on(machine));
        home.restart_with(machine, |_| ()).await;
        assert!(notice(&home.on(machine)).await.unwrap().contains("lock-out of laptop"));
        assert_eq!(accepted(&home.on(machine), &new).await, [true; 3]);
    }
    Follower::new(&mut home.machines, DESK).cure(FindingKind::TokenReplaced).await;
    for machine in [NAS, DESK, PI] {
        let new = saved(&home.on(machine));
        until("one dismissal holds for all", async || notice(&home.on(machine)).await.is_none()).await;
        home.restart_with(machine, |_| ()).await;
        assert_eq!(notice(&home.on(machine)).await, None);
        assert_eq!(accepted(&home.on(machine), &new).await, [true; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn logins_of_devices_stay_and_their_unused_codes_end() {
    let mut home = Household::found(3).await;
    let mut devices = Vec::new();
    for (machine, lost) in [(DESK, "desk"), (PI, "pi")] {
        home.machines.kill(machine).await;
        let nas = home.on(NAS);
        devices.push(nas.new_device(&[], false));
        let before = saved(&nas);
        let (code, _) = nas.node.logins().new_code(before.login_salt(), None, Default::default());
        assert!(rotate(&home, &[lost]).await[0].contains("app (created 20"));
        assert_eq!(accepted(&nas, &before).await, [false; 3]);
        assert_eq!(nas.node.logins().redeem(saved(&nas).login_salt(), &code, String::new()), None);
    }
    home.restart_with(NAS, |_| ()).await;
    let nas = home.on(NAS);
    for works in [true, false] {
        for (cookie, password) in &devices {
            assert_eq!(opens(&nas, Login::Phone(cookie), "GET /api/v1/session").await, works);
            assert_eq!(opens(&nas, Login::App(password), "PROPFIND /dav/").await, works);
        }
        nas.command::<NewTokenRequest>(json!({})).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn plain_rotation_and_a_lock_out_before_the_upgrade_replace_no_token() {
    let mut home = Household::found(2).await;
    let old = saved(&home.on(NAS));
    home.machines.kill(DESK).await;
    rotate(&home, &["desk"]).await;
    let as_of_0_3 = json!({ "token": *old.token, "address": null, "served": false });
    fs::write(file(&home, NAS, web::FILE), as_of_0_3.to_string()).unwrap();
    home.restart_with(NAS, |_| ()).await;
    assert_eq!(rotate(&home, &[]).await, [""; 0]);
    assert_eq!(accepted(&home.on(NAS), &old).await, [true; 3]);
    assert_eq!(notice(&home.on(NAS)).await, None);
    let is_advised = async |home: &Household| json!(home.on(NAS).status().await).to_string().contains("--new-token");
    home.restart_with(NAS, |_| ()).await;
    assert!(is_advised(&home).await);
    home.on(NAS).command::<NewTokenRequest>(json!({})).await.unwrap();
    assert!(!is_advised(&home).await);
    home.restart_with(NAS, |_| ()).await;
    assert!(!is_advised(&home).await);
}

#[tokio::test(start_paused = true)]
async fn token_ends_although_the_new_one_cannot_be_saved() {
    let mut home = Household::found(2).await;
    let old = saved(&home.on(NAS));
    home.machines.kill(DESK).await;
    let obstacle = file(&home, NAS, "web.json.new");
    fs::create_dir(&obstacle).unwrap();
    assert!(rotate(&home, &["desk"]).await[0].contains("is unavailable until"));
    assert_eq!(accepted(&home.on(NAS), &old).await, [false; 3]);
    home.restart_with(NAS, |_| ()).await;
    let nas = home.on(NAS);
    assert_eq!(accepted(&nas, &old).await, [false; 3]);
    let repair = move |act: &Act| matches!(act, Act::MakeWritable(_)) && fs::remove_dir(&obstacle).is_ok();
    Follower::new(&mut home.machines, NAS).by_hand(repair).cure(FindingKind::TokenUnsaved).await;
    assert_eq!(accepted(&nas, &saved(&nas)).await, [true; 3]);
}
