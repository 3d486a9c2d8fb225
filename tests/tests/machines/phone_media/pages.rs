//! Tests a phone's photos and videos in a browser: the Photos view, Live Photos, and a machine without the converter
//! programs.

use p2p_tests::{
    browser::Browser,
    process::{Daemon, ScratchDir, text, utf8},
};
use serde_json::json;

use super::{add_phone, install_converters};
use crate::NODE;

const DOWN: &str = "\u{e015}";
const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";
const ALL: &str = "July 2024,IMG_1.HEIC,June 2024,IMG_2.avif,IMG_2.mp4,March 2021,IMG_3.HEIC,March 2020,IMG_3.MOV";

fn open_photos(node: &Daemon, work: &ScratchDir) -> Browser {
    let browser = Browser::start(&work.join("profile"), 1200, 900);
    browser.open(&text(&node.json(["web"])["url"]));
    browser.set_viewport(390, 900);
    browser.click("nav a", "Photos");
    browser
}

/// Waits for these headings and loaded thumbnails.
#[track_caller]
fn wait_for_grid(browser: &Browser, expected: &str) {
    let cells = "[...document.querySelectorAll('.month, .tile:has(.loaded)')]";
    let shown = format!("{cells}.map((cell) => cell.dataset.name ?? cell.textContent).join()");
    browser.wait(expected, &format!("{shown} === {}", json!(expected)));
}

#[track_caller]
fn wait_for_picture(browser: &Browser, route: &str) {
    let image = format!("document.querySelector('.slide:not([hidden]) img:not(.draft)[src*=\"/{route}\"]')");
    browser.wait(route, &format!("{image}?.naturalWidth === 128"));
}

fn choose(browser: &Browser, action: &str) {
    browser.click(".viewer [aria-label='More actions']", "");
    browser.click(".popup button", action);
}

pub(super) fn photos_view() {
    let work = ScratchDir::new("photos-view");
    let node = NODE.daemon().environment("TZ", "UTC").start();
    let browser = open_photos(&node, &work);
    browser.wait_for_text("#photos .blank:not([hidden])", "no photos yet");
    add_phone(&node, &work);
    wait_for_grid(&browser, ALL);
    browser.wait_for_text("#photos", "3 pictures, 2 videos");
    browser.wait_for_text(".tile-badge", "0:20");
    browser.assert_accessible("photos");
    browser.run("document.querySelector('.tile a').focus()");
    browser.press(DOWN);
    browser.wait_for_text(".tile:focus-within", "IMG_2.avif");

    browser.click(".tile a", "IMG_1.HEIC");
    wait_for_picture(&browser, "thumbnail/Phone/IMG_1.HEIC");
    browser.reload();
    wait_for_picture(&browser, "thumbnail/Phone/IMG_1.HEIC");
    browser.run("addEventListener('playing', ({ target }) => { window.played = target.src; }, { capture: true })");
    // The button is activated with a key press, because a browser does not start playback after a scripted click.
    browser.wait_for_text(".viewer button:not([hidden])", "Live");
    browser.run("document.querySelector('.viewer [title*=Live]').focus()");
    browser.press(ENTER);
    browser.wait("its video plays", "window.played?.endsWith('/Phone/IMG_1.MOV') === true");
    choose(&browser, "Remove");
    browser.wait_for_text(".viewer", "1 of 4");
    browser.click(".viewer button", "Undo");
    browser.wait_for_text(".viewer", "Restored 2 items");
    browser.wait_for_text(".viewer", "2 of 5");
    browser.press(ESCAPE);
    browser.wait("the viewer is closed", "location.hash === '#photos' && !document.querySelector('.viewer')");
    wait_for_grid(&browser, ALL);

    browser.click(".tile a", "IMG_1.HEIC");
    choose(&browser, "Open its folder");
    wait_for_grid(&browser, "July 2024,IMG_1.HEIC,June 2024,IMG_2.avif,IMG_2.mp4");
    browser.click("[aria-label='Select IMG_1.HEIC']", "");
    browser.wait_for_text("#edit", "Download ZIP");
    browser.click("#edit button", "Move");
    browser.click(".picker button", "Old");
    browser.wait_for_text(".picker", "Phone / Old");
    browser.click("dialog button", "Move here");
    wait_for_grid(&browser, "June 2024,IMG_2.avif,IMG_2.mp4");
    assert_eq!(node.json_lines(["ls", "Phone/Old"]).len(), 4);
}

pub(super) fn missing_programs() {
    let work = ScratchDir::new("missing-programs");
    let programs = ScratchDir::new("programs");
    let node = NODE.daemon().environment("TZ", "UTC").environment("PATH", utf8(programs.path())).start();
    add_phone(&node, &work);
    let browser = open_photos(&node, &work);
    browser.wait_for_text("#photos", "apt install libheif-examples ffmpeg");
    browser.wait_for_text(".tile.plain", "Live");
    browser.assert_accessible("photos without thumbnails");
    browser.click(".tile.plain a", "IMG_2.avif");
    wait_for_picture(&browser, "content/Phone/IMG_2.avif");
    choose(&browser, "Open its folder");
    browser.wait_for_text("#entry", "apt install libheif-examples ffmpeg");

    install_converters(programs.path());
    browser.click("nav a", "Photos");
    browser.reload();
    wait_for_grid(&browser, ALL);
    assert_eq!(browser.run("return document.querySelector('.photo-advice')"), json!(null));
}
