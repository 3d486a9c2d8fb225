//! Replays the requests of Nextcloud's Android app, as derived from its source code. The comments name the app's
//! classes that send them.

use std::io::Cursor;

use p2p_tests::{
    drive::DriveClient,
    http::{Response, request},
    process::{text, tree::seeded_bytes},
};

use super::{GuestBench, NODE};

const LISTING: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
    <D:propfind xmlns:D="DAV:" xmlns:O="http://owncloud.org/ns" xmlns:N="http://nextcloud.org/ns"><D:prop>
    <D:creationdate/><D:getetag/><D:getcontentlength/><D:resourcetype/><O:permissions/><O:id/><O:fileid/><O:size/>
    <O:favorite/><N:has-preview/><N:is-encrypted/></D:prop></D:propfind>"#;
const PARTS: &str = r#"<propfind xmlns="DAV:"><prop><resourcetype/><getcontentlength/></prop></propfind>"#;
const DETAILS: &str = r#"<propfind xmlns="DAV:" xmlns:N="http://nextcloud.org/ns"><prop>
    <N:creation_time/><N:metadata-photos-size/></prop></propfind>"#;
const AGENT: (&str, &str) = ("User-Agent", "Mozilla/5.0 (Android) Nextcloud-android/3.35.0");
const PART_BYTES: usize = 10_240_000;

#[track_caller]
fn ask(app: &DriveClient, line: &str, headers: &[(&str, &str)], body: &[u8], status: u16) -> Response {
    let line =
        line.replace('~', "/remote.php/dav/files/anyone").replace('^', "/remote.php/dav/uploads/anyone/9e107d9d");
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let response = app.request(method, path, &[headers, &[AGENT]].concat(), body);
    assert_eq!(response.status, status, "{line}: {}", response.text());
    response
}

pub fn run() {
    let mut bench = GuestBench::new(NODE.daemon());
    let app = log_in(&bench);
    photo(&bench, &app);
    video(&mut bench, &app);
}

fn log_in(bench: &GuestBench) -> DriveClient {
    // `AuthenticatorActivity` parses the login code.
    let code = bench.home.fields("web --new-password phone --only docs", &["app_code"]).remove(0);
    let fields =
        Vec::from_iter(code.strip_prefix("nc://login/").expect(&code).split('&').filter_map(|it| it.split_once(':')));
    let [("user", _), ("password", password), ("server", server)] = fields[..] else { panic!("{code}") };
    let address = server.strip_prefix("https://").expect(server).parse().expect("an address");
    // These are the requests of `GetStatusRemoteOperation`, `DetectAuthenticationMethodOperation` and
    // `ConnectivityServiceImpl`.
    let status = request(address, "GET", "/status.php", &[], b"").json_lines().remove(0);
    assert!(status["installed"] == true && text(&status["version"]).split('.').count() == 4);
    assert_eq!(status["extendedSupport"], true);
    assert!(request(address, "HEAD", "/remote.php/dav", &[], b"").header("www-authenticate").starts_with("Basic"));
    assert_eq!(request(address, "GET", "/index.php/204", &[], b"").status, 204);

    let app = DriveClient { address, password: password.to_owned() };
    let ocs = |what: &str| {
        let line = format!("GET /ocs/v2.php/cloud/{what}?format=json");
        ask(&app, &line, &[("OCS-APIREQUEST", "true")], b"", 200).json_lines()[0]["ocs"].take()
    };
    let user = ocs("user");
    assert!(
        user["meta"]["statuscode"] == 200 && user["data"]["id"] == "anyone" && user["data"]["quota"]["free"].is_i64()
    );
    // `GetCapabilitiesRemoteOperation` throws an exception if any of these fields is missing.
    let all = ocs("capabilities");
    for field in [
        "version/edition",
        "version/extendedSupport",
        "version/micro",
        "capabilities/core/pollinterval",
        "capabilities/files/bigfilechunking",
        "capabilities/files_sharing/resharing",
    ] {
        assert!(all.pointer(&format!("/data/{field}")).is_some(), "{field}");
    }
    ask(&app, "HEAD ~/", &[], b"", 200);
    app
}

fn photo(bench: &GuestBench, app: &DriveClient) {
    let mut jpeg = Cursor::new(Vec::new());
    image::RgbImage::new(64, 48).write_to(&mut jpeg, image::ImageFormat::Jpeg).expect("it is in memory");
    // Missing paths must give 404, because `UploadFileOperation` interprets 403 as "the file exists".
    for absent in ["InstantUpload/a.jpg", "Photos/a.txt", "taxes", "docs/2026/05/"] {
        ask(app, &format!("HEAD ~/{absent}"), &[], b"", 404);
    }
    for (folder, status) in [("2026/05/", 409), ("2026/", 201), ("2026/05/", 201), ("2026/", 405)] {
        ask(app, &format!("MKCOL ~/docs/{folder}"), &[], b"", status);
    }
    let times = [("X-OC-Mtime", "1777777777"), ("X-OC-Ctime", "1777777770")];
    let put = ask(app, "PUT ~/docs/2026/05/IMG_0001.jpg", &times, jpeg.get_ref(), 201);
    bench.home.wait_for("[ $(stat -c %Y docs/2026/05/IMG_0001.jpg) = 1777777777 ]");

    // `RemoteFile.isSame` compares these properties after the app is reinstalled.
    let details = ask(app, "PROPFIND ~/docs/2026/05/IMG_0001.jpg", &[("Depth", "0")], DETAILS.as_bytes(), 207).text();
    for part in ["<nc:creation_time>1777777770<", "<nc:metadata-photos-size><width>64</width><height>48</height><"] {
        assert!(details.contains(part), "{part} in {details}");
    }

    // `WebdavEntry` reads only the first group of properties in each response.
    let listing = ask(app, "PROPFIND ~/docs/2026/05/", &[("Depth", "1")], LISTING.as_bytes(), 207).text();
    let found = Vec::from_iter(listing.split("<d:response>").skip(1).filter_map(|it| Some(it.split_once("200 OK")?.0)));
    assert!(found[0].starts_with("<d:href>/remote.php/dav/files/anyone/docs/2026/05/<") && found[0].contains("CK<"));
    let id = put.header("oc-fileid");
    for part in [&format!("<oc:fileid>{id}<"), put.header("etag").trim_matches('"'), "<nc:has-preview>true<"] {
        assert!(found[1].contains(part) && !found[1].contains("favorite"), "{part} in {listing}");
    }
    let stranger = DriveClient { password: bench.home.text("web --new-password other --only taxes"), ..app.clone() };
    for preview in [
        &format!("core/preview?fileId={id}&x=256&y=256&a=1&mode=cover&forceIcon=0"),
        "core/preview.png?file=%2Fdocs%2F2026%2F05%2FIMG_0001.jpg&x=1080&y=1920",
        "apps/files/api/v1/thumbnail/256/256/docs/2026/05/IMG_0001.jpg",
    ] {
        let line = format!("GET /index.php/{preview}");
        assert_eq!(ask(app, &line, &[], b"", 200).header("content-type"), "image/jpeg");
        ask(&stranger, &line, &[], b"", 404);
    }
}

/// Uploads a video in parts, as `ChunkedFileUploadRemoteOperation` does.
fn video(bench: &mut GuestBench, app: &DriveClient) {
    let video = seeded_bytes(1, PART_BYTES + 1000);
    let address = format!("{}/remote.php/dav/files/anyone/docs/VID%200001.mp4", bench.server);
    let to = ("Destination", &*address);
    let begin = || {
        ask(app, "MKCOL ^", &[to], b"", 201);
        ask(app, "PUT ^/000001", &[to], &video[..PART_BYTES], 201);
    };
    begin();
    bench.restart();
    ask(app, "PUT ^/000002", &[to], &video[PART_BYTES..], 404);
    ask(app, "MOVE ^/.file", &[to], b"", 404);
    begin();
    ask(app, "MKCOL ^", &[to], b"", 405);
    let listing = ask(app, "PROPFIND ^", &[("Depth", "1")], PARTS.as_bytes(), 207).text();
    assert!(listing.contains("/000001<") && listing.contains(">10240000<"), "{listing}");
    ask(app, "PUT ^/000002", &[to], &video[PART_BYTES..], 201);
    ask(app, "MOVE ^/.file", &[to, ("If", &format!("<{address}> ([\"other\"])"))], b"", 412);
    let moved = ask(app, "MOVE ^/.file", &[to, ("Overwrite", "T"), ("X-OC-Mtime", "1777777777")], b"", 201);

    // `StreamMediaFileOperation` requests a direct link, because the video player sends no password.
    ask(app, "PROPFIND ~/docs/", &[("Depth", "1")], LISTING.as_bytes(), 207);
    let form = format!("fileId={}", moved.header("oc-fileid"));
    let direct = ask(app, "POST /ocs/v2.php/apps/dav/api/v1/direct?format=json", &[], form.as_bytes(), 200);
    let url = text(&direct.json_lines()[0]["ocs"]["data"]["url"]).to_owned();
    let played =
        request(app.address, "GET", url.strip_prefix(&bench.server).expect(&url), &[("Range", "bytes=5-9")], b"");
    assert_eq!((played.status, &played.body[..]), (206, &video[5..10]));

    // Other clients also send the checksum or length of the whole file, and a mismatch must be refused.
    for wrong in [("OC-Checksum", "SHA1:00"), ("OC-Total-Length", "10241000")] {
        begin();
        ask(app, "MOVE ^/.file", &[to, wrong], b"", 400);
    }
    assert!(bench.home.run_words(&["cat", "docs/VID 0001.mp4"]).ok().stdout == video);
}
