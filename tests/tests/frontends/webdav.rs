//! Tests the WebDAV frontend as a file manager uses it.

use p2p_tests::drive::DriveClient;

use crate::laptop_and_nas;

#[test]
fn what_is_saved_on_one_drive_is_on_the_other() {
    let (mut laptop, nas) = laptop_and_nas();
    let drive = DriveClient::new(&laptop.node);
    drive.dav("MKCOL notes", &[], "", 201);
    drive.dav("PUT notes/new", &[], "buy milk", 201);
    drive.dav("MOVE notes/new", &[("Destination", "/dav/notes/shopping")], "", 201);
    nas.node.wait_for_file("notes/shopping", Some("buy milk"));
    laptop.node.kill();

    let drive = DriveClient::new(&nas.node);
    let listing = drive.dav("PROPFIND notes/", &[("Depth", "1")], "", 207).text();
    assert!(listing.contains("notes/shopping") && !listing.contains("notes/new"), "{listing}");
    assert_eq!(drive.dav("GET notes/shopping", &[("Range", "bytes=4-")], "", 206).text(), "milk");
}

#[test]
fn a_deleted_folder_can_be_restored() {
    let (laptop, nas) = laptop_and_nas();
    laptop.text("add --name docs docs");
    let drive = DriveClient::new(&laptop.node);
    drive.dav("DELETE docs/taxes", &[], "", 204);
    nas.node.wait_for_file("docs/taxes/2025", None);
    laptop.text("restore docs/taxes");
    assert_eq!(drive.dav("GET docs/taxes/2025", &[], "", 200).text(), "paid");
}
