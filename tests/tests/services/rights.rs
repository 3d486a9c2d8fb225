//! Tests that every HTTP route is listed in the table of access rights, and that the guard enforces that table.

use p2p_node::web::rights::{Credential, credentials_for};

use crate::{
    client::Login,
    household::{Household, NAS},
};

#[tokio::test(start_paused = true)]
async fn every_route_is_listed_and_opens_only_to_its_credentials() {
    let home = Household::found(1).await;
    let client = home.on(NAS);
    let routes = client.routes();
    assert!(routes.contains("/api/v1/rm") && routes.contains("/dav/{*path}"), "{routes:?}");
    let (phone, app) = client.new_device(&[], false);
    let (reader, _) = client.new_device(&[], true);
    for route in routes {
        let accepted = credentials_for(&route);
        assert!(!accepted.is_empty(), "{route} is not in the table of node/frontends/web/src/rights.rs");
        for (login, credential) in [
            (Login::Friend, Credential::Nothing),
            (Login::Drive, Credential::DrivePassword),
            (Login::Restic, Credential::ResticPassword),
            (Login::App(&app), Credential::DrivePassword),
            (Login::Phone(&phone), Credential::PhoneLogin),
            (Login::Phone(&reader), Credential::ReadingLogin),
            (Login::Phone(&app), Credential::Nothing),
            (Login::App(&phone), Credential::Nothing),
            (Login::Dashboard, Credential::Token),
        ] {
            // No route has this method, so a request that passes the guard does nothing.
            let line = format!("TRACE {}", route.replace(['{', '*', '}'], ""));
            let failure = client.http(login, &line, "").await.expect_err("there is no such method");
            let is_refused = failure.status == Some(401) || failure.message.contains(r#""kind":"refused""#);
            assert_eq!(is_refused, !accepted.contains(&credential), "{credential:?}: {failure:?}");
        }
    }
    assert!(credentials_for("/api/v1/unlisted").is_empty());
}
