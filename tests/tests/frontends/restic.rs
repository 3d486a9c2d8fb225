//! Tests the restic frontend with the requests of restic's REST protocol.

use p2p_tests::drive::restic_id;
use p2p_tests::{drive::DriveClient, process::UserHome};

use crate::laptop_and_nas;

fn address(kind: &str, content: &str) -> String {
    format!("/restic/backup/{kind}/{}", restic_id(content))
}

fn init(home: &UserHome) -> DriveClient {
    let client = DriveClient::with_password(&home.node, "restic");
    for path in ["/restic/backup/?create=true", &address("keys", "key"), "/restic/backup/config"] {
        assert_eq!(client.request("POST", path, &[], b"key").status, 200, "{path}");
    }
    client
}

#[test]
fn a_backup_is_on_the_other_machine_when_its_snapshot_is_acknowledged() {
    let (mut laptop, nas) = laptop_and_nas();
    let client = init(&laptop);
    let kinds = ["data", "index", "snapshots"];
    for kind in kinds {
        assert_eq!(client.request("POST", &address(kind, kind), &[], kind.as_bytes()).status, 200, "{kind}");
    }
    laptop.node.kill();
    let client = DriveClient::with_password(&nas.node, "restic");
    for kind in kinds {
        assert_eq!(client.request("GET", &address(kind, kind), &[], b"").text(), kind);
    }
}

#[test]
fn a_pack_that_was_damaged_on_its_way_is_refused() {
    let (laptop, _nas) = laptop_and_nas();
    let client = init(&laptop);
    let pack = address("data", "pack");
    assert_eq!(client.request("POST", &pack, &[], b"peck").status, 400);
    assert_eq!(client.request("GET", &pack, &[], b"").status, 404);
}
