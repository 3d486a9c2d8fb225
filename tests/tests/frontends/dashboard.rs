//! Tests the HTTP requests that the dashboard makes, and those of a browser that opens a share link.

use p2p_tests::{drive::DriveClient, http::request};

use crate::laptop_and_nas;

#[test]
fn an_upload_reaches_the_other_machine_and_needs_the_token() {
    let (laptop, nas) = laptop_and_nas();
    laptop.text("add --name docs docs");
    let DriveClient { address, password } = DriveClient::new(&laptop.node);
    let bearer = format!("Bearer {password}");
    let headers = [("Authorization", &*bearer), ("Content-Type", "application/json")];
    let part = "/api/v1/uploads/first?into=docs&path=scan&size=4&offset=0";
    assert_eq!(request(address, "PUT", part, &[], b"page").status, 401);
    assert_eq!(request(address, "PUT", part, &headers, b"page").status, 200);
    let done = request(address, "POST", "/api/v1/uploads", &headers, br#"{"into":"docs","ids":["first"]}"#);
    assert_eq!(done.status, 200, "{}", done.text());
    assert_eq!(request(address, "GET", "/content/docs/scan", &headers, b"").text(), "page");
    nas.node.wait_for_file("docs/scan", Some("page"));
}

#[test]
fn a_link_opens_its_file_until_that_is_removed() {
    let (laptop, nas) = laptop_and_nas();
    laptop.text("add --name docs docs");
    let address = DriveClient::new(&nas.node).address;
    let url = nas.fields("share docs/letter", &["url"]).remove(0);
    let download = format!("/{}?download=1", url.splitn(4, '/').last().expect("a path"));
    assert_eq!(request(address, "GET", &download, &[], b"").text(), "draft");
    nas.text("rm docs/letter");
    assert_eq!(request(address, "GET", &download, &[], b"").status, 404);
}
