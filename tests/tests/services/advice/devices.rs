//! Tests the remedies for findings about inactive or refused devices, and about expiring certificates.

use super::*;
use crate::{
    client::Login,
    devices::{device, send},
};

const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn silent_device_is_told_to_the_other_machines() {
    with_date(async |date| {
        let mut home = with_docs(2).await;
        let nas = home.on(NAS);
        let [_, awake] = ["the phone", "awake"].map(|label| device(&nas, label, json!({ "warn_after": 7 * 86_400 })).1);
        device(&nas, "unwatched", json!({}));
        skip_eight_days(date).await;
        nas.http(Login::App(&awake), "GET /dav/", "").await.unwrap();
        let is_told = |it: &Finding| it.report.summary.starts_with("the phone has not contacted nas");
        until("desk hears of it", async || findings(&home.on(DESK)).await.iter().any(is_told)).await;
        user(&mut home, NAS).choosing("no longer in use").cure(FindingKind::DeviceSilent).await;
    });
}

#[test]
fn device_leaves_the_last_tenth_and_is_reported_after_a_day() {
    with_date(async |date| {
        let mut home = with_docs(1).await;
        set_capacity(&mut home, NAS, 4_000_000).await;
        let nas = home.on(NAS);
        let (_, app) = nas.new_device(&["docs"], false);
        let mut count = 0;
        while send(&nas, &app, &format!("docs/{count}"), 50_000).await == 200 {
            count += 1;
        }
        let used = nas.status().await.disk_bytes;
        assert!((3_400_000..3_620_000).contains(&used), "{used}");
        assert_eq!(send(&nas, &nas.access().drive_password(), "docs/owner", 100_000).await, 200);
        nas.http(Login::App(&app), "DELETE /dav/docs/text", "").await.expect("that needs no room");
        sleep(MOMENT).await;
        assert_eq!(send(&nas, &app, "docs/late", 50_000).await, 507);
        assert!(findings(&nas).await.iter().all(|it| it.kind != FindingKind::DeviceRefused));
        date.set(date::since_epoch() + DAY);
        user(&mut home, NAS).cure(FindingKind::DeviceRefused).await;
        assert_eq!(send(&home.on(NAS), &app, "docs/late", 50_000).await, 200);
    });
}

#[test]
fn quota_comes_free_with_time_and_a_file_that_never_fits_is_reported() {
    with_date(async |date| {
        let mut home = with_docs(1).await;
        let nas = home.on(NAS);
        let (_, app) = device(&nas, "the phone", json!({ "quota": 1000 }));
        for _ in 0..2 {
            assert_eq!([send(&nas, &app, "docs/a", 900).await, send(&nas, &app, "docs/b", 2000).await], [200, 507]);
            date.set(date::since_epoch() + DAY);
        }
        user(&mut home, NAS).choosing("--quota").cure(FindingKind::DeviceRefused).await;
    });
}

#[tokio::test(start_paused = true)]
async fn device_whose_folder_is_gone_is_reported() {
    let mut home = with_docs(1).await;
    home.on(NAS).new_device(&["docs"], false);
    for choice in ["mistake", "new password"] {
        home.rm(NAS, "docs").await;
        user(&mut home, NAS).choosing(choice).cure(FindingKind::DeviceRefused).await;
    }
}

#[test]
fn own_certificate_changes_only_by_command() {
    with_date(async |date| {
        let mut home = with_docs(1).await;
        home.machines.settings(NAS).https = true;
        let report = |home: &Household| home.on(NAS).node.https().expect("it is on").report().expect("it has one");
        home.restart_with(NAS, |_| {}).await;
        let first = report(&home);
        date.set(date::since_epoch() + 785 * DAY);
        home.restart_with(NAS, |_| {}).await;
        assert_eq!(report(&home), first);
        date.set(date::since_epoch() + 5 * DAY);
        user(&mut home, NAS).cure(FindingKind::CertificateUnfit).await;
        assert_ne!(report(&home).fingerprint, first.fingerprint);
        fs::write(home.on(NAS).node.data_dir().join("https.pem"), "").unwrap();
        home.restart_with(NAS, |_| {}).await;
        user(&mut home, NAS).cure(FindingKind::CertificateUnfit).await;
    });
}

#[tokio::test(start_paused = true)]
async fn files_are_read_every_minute_and_taken_when_they_match() {
    let mut home = with_docs(1).await;
    let [old, new] =
        ["old.example", "new.example"].map(|name| rcgen::generate_simple_self_signed([name.into()]).unwrap());
    let key = home.write(NAS, "key.pem", &old.signing_key.serialize_pem());
    home.machines.settings(NAS).https = true;
    let chain = home.write(NAS, "chain.pem", &old.cert.pem());
    home.machines.settings(NAS).https_cert = Some(chain);
    home.machines.settings(NAS).https_key = Some(key.clone());
    home.restart_with(NAS, |_| {}).await;
    let https = home.on(NAS).node.https().expect("it is on").clone();
    home.write(NAS, "chain.pem", &new.cert.pem());
    let finish = |_: &Act| https.names("old.example") && fs::write(&key, new.signing_key.serialize_pem()).is_ok();
    let finding = user(&mut home, NAS).by_hand(finish).within(8 * MOMENT).cure(FindingKind::CertificateUnfit).await;
    assert!(finding.report.summary.contains("does not match") && https.names("new.example"));
}

#[tokio::test(start_paused = true)]
async fn device_whose_folder_another_drive_has_claimed_is_reported() {
    let mut home = with_docs(2).await;
    let (_, app) = home.on(NAS).new_device(&["docs"], false);
    home.on(DESK).http(Login::Drive, "PUT /dav/docs/note", "note").await.expect("it is saved");
    home.wait_for_file("docs/note", "note").await;
    assert_eq!(send(&home.on(NAS), &app, "docs/photo", 10).await, 403);
    user(&mut home, NAS).choosing("no longer writes to it").cure(FindingKind::DeviceRefused).await;
    assert_eq!(send(&home.on(NAS), &app, "docs/photo", 10).await, 200);
}

#[test]
fn device_without_limits_is_reported_after_a_day_of_refusals_by_a_claim() {
    with_date(async |date| {
        let mut home = with_docs(2).await;
        let (_, app) = home.on(NAS).new_device(&[], false);
        home.on(DESK).http(Login::Drive, "PUT /dav/docs/note", "note").await.expect("it is saved");
        home.wait_for_file("docs/note", "note").await;
        for _ in 0..2 {
            assert!(findings(&home.on(NAS)).await.iter().all(|it| it.kind != FindingKind::DeviceRefused));
            assert_eq!(send(&home.on(NAS), &app, "docs/photo", 10).await, 403);
            date.set(date::since_epoch() + DAY);
        }
        user(&mut home, NAS).choosing("no longer writes to it").cure(FindingKind::DeviceRefused).await;
    });
}

#[test]
fn device_with_a_target_beyond_its_limits_is_reported() {
    with_date(async |date| {
        let mut home = with_docs(1).await;
        let (_, app) = home.on(NAS).new_device(&["docs"], false);
        for _ in 0..2 {
            for target in ["InstantUpload/photo", "Videos/film", ".thumbnails/photo"] {
                assert_eq!(send(&home.on(NAS), &app, target, 10).await, 403);
            }
            date.set(date::since_epoch() + DAY);
        }
        user(&mut home, NAS).cure(FindingKind::DeviceRefused).await;
    });
}
