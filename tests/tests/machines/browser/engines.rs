//! Tests share links, a phone's login and the file viewer in Firefox and WebKit.

use std::{fs, path::Path, process::Command};

use libtest_mimic::Trial;
use p2p_tests::{
    browser::{Browser, engines},
    drive::missing_program,
    process::{CommandOutput, ScratchDir, text, utf8},
};

use crate::{NODE, trial_with};

const ORIGIN: &str = "http://nas.invalid";

pub(super) fn trials() -> [Trial; 2] {
    [
        trial_with("browser::firefox_opens_a_link_a_login_and_the_viewer", engines::FIREFOX, || {
            visit(engines::firefox)
        }),
        trial_with("browser::webkit_opens_a_link_a_login_and_the_viewer", engines::WEBKIT, || visit(engines::webkit)),
    ]
}

fn visit(start: fn(&Path) -> Browser) -> Result<(), String> {
    if let Some(program) = missing_program(&["ffmpeg"]) {
        return Err(format!("{program} is not installed"));
    }
    let work = ScratchDir::new("engines");
    fs::create_dir(work.join("Trip")).expect("create dir");
    for (name, frames) in [("beach.jpg", "1"), ("dunes.png", "1"), ("waves.webm", "50")] {
        let mut draw = Command::new("ffmpeg");
        draw.args(["-nostdin", "-f", "lavfi", "-i", "testsrc", "-pix_fmt", "yuv420p", "-frames:v", frames]);
        draw.arg(work.join("Trip").join(name));
        CommandOutput::run(draw).ok();
    }
    let node = NODE.daemon().arguments(["--http-origin", ORIGIN]).start();
    node.json(["add", "--name", "Trip", utf8(&work.join("Trip"))]);
    let owner = text(&node.json(["web"])["url"]);
    let (origin, _) = owner.split_once("/login").expect("a link");
    let link_of = |command: &[&str]| text(&node.json(command)["url"]).replace(ORIGIN, origin);
    let browser = start(&work.join("home"));

    browser.open(&link_of(&["share", "Trip"]));
    browser.wait("a friend sees thumbnails", "[...document.images].filter((image) => image.naturalWidth).length >= 2");
    browser.click("a[href*='waves.webm']", "");
    let plays = "[...document.querySelectorAll('video')]
        .some((video) => (video.muted = true, video.play(), video.played.length > 0 && video.videoWidth > 0))";
    browser.wait("a friend's film plays", plays);

    // A browser treats `localhost` and `127.0.0.1` as different sites, so the login is a cross-site navigation.
    browser.open(&origin.replace("127.0.0.1", "localhost"));
    browser.wait_for_text("h1", "You are not logged in");
    let login = link_of(&["web", "--phone", "--only", "Trip"]);
    browser.run(&format!("document.querySelector('a').href = '{login}'"));
    browser.click("a", "");
    browser.click(".row", "Trip");
    browser.click(".tile:has(.loaded)", "beach.jpg");
    let images = "[...document.querySelectorAll('.slide:not([hidden]) img')]";
    browser.wait("the viewer shows it", &format!("{images}.some((i) => i.alt === 'beach.jpg' && i.naturalWidth > 0)"));
    browser.run("history.back()");
    browser.click("body:not(:has(.viewer)) .tile", "waves.webm");
    browser.wait("the viewer plays the film", plays);
    Ok(())
}
