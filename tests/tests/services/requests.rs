//! Tests requests in the forms in which users and scripts send them.

use std::time::Duration;

use p2p_node::report::LinkReach;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, until},
};

#[tokio::test(start_paused = true)]
async fn ls_lists_its_reference_within_the_logins_folders() {
    let home = Household::found(1).await;
    for name in ["docs", "private"] {
        home.save(NAS, name, name).await;
    }
    let nas = home.on(NAS);
    let (guest, _) = nas.new_device(&["docs"], false);
    for login in [Login::Dashboard, Login::Phone(&guest)] {
        assert!(nas.http(login, "GET /api/v1/ls?reference=docs", "").await.unwrap().contains(r#""name":"text""#));
        assert_eq!(nas.http(login, "GET /api/v1/cat?reference=docs/text", "").await.unwrap(), "docs");
    }
    let other = nas.http(Login::Phone(&guest), "POST /api/v1/ls", r#"{"reference":"private"}"#).await;
    assert!(other.unwrap_err().is_refusal);
}

#[tokio::test(start_paused = true)]
async fn password_from_paper_opens_the_drive_and_an_endless_upload_is_not_begun() {
    let home = Household::found(1).await;
    let nas = home.on(NAS);
    for password in [nas.access().drive_password().to_string(), nas.new_device(&[], false).1] {
        nas.http(Login::App(&password.to_uppercase().replace('-', " ")), "PROPFIND /dav/", "").await.unwrap();
    }
    let line = "PUT /api/v1/uploads/1?path=a&size=100000000000000000";
    assert!(nas.http(Login::Dashboard, line, "a").await.unwrap_err().message.contains("at most 16 TiB"));
}

#[tokio::test(start_paused = true)]
async fn link_from_a_laptop_has_the_address_of_a_machine_that_serves_the_home() {
    let mut home = Household::found(2).await;
    home.save(DESK, "docs", "text").await;
    home.on(NAS).node.serve_shares_at("192.0.2.7:4281".parse().unwrap());
    let desk = home.on(DESK);
    let link = async || desk.node.share("docs", Duration::from_secs(60)).await.unwrap();
    until("it is the NAS's", async || link().await.url.starts_with("http://192.0.2.7:4281/s/")).await;
    home.machines.kill(NAS).await;
    until("the NAS is away", async || desk.status().await.peers == 0).await;
    assert_eq!(link().await.reach, Some(LinkReach::Machine));
}
