//! Tests the dashboard's photo grid, its viewer, and the previews of other files.

use std::{
    fs,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use p2p_tests::{
    browser::Browser,
    photos::{Landscape, with_exif},
    process::{Cluster, ScratchDir, text, utf8},
};
use serde_json::json;

use super::{NODE, at_home, save_screenshot};

const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";
const LEFT: &str = "\u{e012}";
const RIGHT: &str = "\u{e014}";

/// The number of photos, which is more than the page fetches at once. Removing one photo does not change the number of
/// rows in a three-column grid.
const PHOTOS: usize = 122;
/// The number of distinct images, which is enough to fill a screen without repeats.
const SCENES: u32 = 15;
/// The scene that is stored sideways.
const PORTRAIT: u32 = 1;

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![
        ("photos_are_a_grid_in_the_order_taken_and_open_in_a_viewer", grid_and_viewer),
        ("pdf_text_audio_and_video_open_in_the_page", previews),
    ]
}

/// Returns a photo's file name. The newest photo has the lowest number, so sorting by name would give the wrong order.
fn photo_name(position: usize) -> String {
    format!("IMG_{} #&.jpg", 2000 + position)
}

fn write_album(browser: &Browser, folder: &Path) {
    let draw = |seed| match seed {
        PORTRAIT => (Landscape::new(seed, 360, 480).sideways().draw(browser), 6),
        _ => (Landscape::new(seed, 480, 360).draw(browser), 1),
    };
    let scenes: Vec<_> = (0..SCENES).map(draw).collect();
    fs::create_dir_all(folder).expect("create dir");
    for (position, (jpeg, orientation)) in scenes.iter().cycle().take(PHOTOS).enumerate() {
        let taken = format!("2024:07:{:02} {}:00:00", 28 - position / 6, 20 - position % 6);
        fs::write(folder.join(photo_name(position)), with_exif(jpeg, *orientation, &taken)).expect("write file");
    }
    fs::write(folder.join("damaged.jpg"), b"\xff\xd8\xff no picture").expect("write file");
    let damaged = fs::File::options().write(true).open(folder.join("damaged.jpg")).expect("open file");
    damaged.set_modified(UNIX_EPOCH + Duration::from_secs(1_700_000_000)).expect("set the time");
}

fn swipe(browser: &Browser, from: u32, to: u32) {
    let finger = |x| json!([{"x": x, "y": 250}]);
    for (kind, points) in [("touchStart", finger(from)), ("touchMove", finger(to)), ("touchEnd", json!([]))] {
        browser.devtools("Input.dispatchTouchEvent", &json!({"type": kind, "touchPoints": points}));
    }
}

#[track_caller]
fn wait_for_photo(browser: &Browser, position: usize) {
    let name = json!(photo_name(position));
    let images = "[...document.querySelectorAll('.slide:not([hidden]) img')]";
    browser.wait(&format!("{name} is shown"), &format!("{images}.some((i) => i.alt === {name} && i.naturalWidth > 0)"));
    browser.wait("it has an address", &format!("new URLSearchParams(location.hash).get('photo') === {name}"));
}

fn grid_and_viewer() {
    let cluster = Cluster::start_with(NODE, 2, |index, options| {
        at_home(options).arguments(["--label", ["nas", "laptop"][index], "--replicas", "2"])
    });
    let work = ScratchDir::new("photos");
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    write_album(&browser, &work.join("Photos/Summer holidays"));
    cluster[0].json(["add", "--preserve", "--name", "Photos", utf8(&work.join("Photos"))]);
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    browser.set_viewport(1100, 750);
    browser.click(".row", "Photos");
    browser.click(".row", "Summer holidays");
    let names: Vec<_> = (0..15).map(photo_name).collect();
    let loaded = "[...document.querySelectorAll('.tile:has(.loaded)')].slice(0, 15).map((tile) => tile.dataset.name)";
    browser.wait("the thumbnails have the newest first", &format!("{loaded}.join() == {}", json!(names)));
    let is_tall =
        "return [...main.querySelectorAll('img')].slice(0, 3).map((image) => image.naturalHeight > image.naturalWidth)";
    assert_eq!(browser.run(is_tall), json!([false, true, false]));
    browser.wait_for_text(".period", "2024");
    browser.wait_for_text("#state", "Safe on 2 machines");
    browser.run("document.activeElement.blur()");
    save_screenshot(&browser, "content");
    browser.assert_accessible("photo grid");

    browser.run("document.querySelector('.tile a').focus()");
    browser.press(&format!("{RIGHT}{ENTER}"));
    wait_for_photo(&browser, 1);
    browser.assert_accessible("viewer");
    browser.press(&format!("{LEFT}{LEFT}{RIGHT}{RIGHT}"));
    wait_for_photo(&browser, 2);
    browser.press(ESCAPE);
    browser.wait_for_text("body:not(:has(.viewer)) .tile:focus-within", &photo_name(1));

    browser.set_viewport(390, 780);
    browser.wait("the grid is narrow", "document.querySelector('#entry [style*=\"--columns: 3\"]') !== null");
    let scrolled = browser.run("main.scrollTop = main.scrollHeight; return main.scrollTop");
    browser.wait_for_text(".tile.plain", "damaged.jpg");
    browser.click(".tile", &photo_name(115));
    wait_for_photo(&browser, 115);
    swipe(&browser, 300, 100);
    wait_for_photo(&browser, 116);
    swipe(&browser, 100, 300);
    wait_for_photo(&browser, 115);
    browser.reload();
    wait_for_photo(&browser, 115);

    browser.click(".viewer [aria-label='More actions']", "");
    browser.click(".popup button", "Remove");
    wait_for_photo(&browser, 116);
    browser.wait_for_text(".viewer", "116 of 122");
    browser.click(".viewer button", "Undo");
    browser.wait_for_text(".viewer", "117 of 123");
    browser.run("history.back()");
    browser.wait_for_text("body:not(:has(.viewer)) .tile", &photo_name(115));
    assert_eq!(browser.run("return main.scrollTop"), scrolled, "Back returns to the same place");

    browser.click(".tile", "damaged.jpg");
    browser.wait_for_text(".viewer", "This picture cannot be shown here.");
    browser.click(".viewer [aria-label='More actions']", "");
    browser.click(".popup button", "Versions and details");
    browser.wait_for_text("#entry-title", "damaged.jpg");
    browser.click("#back", "Back");
    browser.wait_for_text(".tile", "damaged.jpg");
    browser.click("[aria-label='Show as list']", "");
    browser.wait_for_text("#entry .row", &photo_name(0));
}

/// A script that records a short WebM video and returns its bytes.
const RECORD_FILM: &str = "
    const canvas = document.createElement('canvas');
    const context = canvas.getContext('2d');
    const painter = setInterval(() => context.fillRect(Math.random() * 300, 50, 20, 20), 20);
    const recorder = new MediaRecorder(canvas.captureStream(), { mimeType: 'video/webm' });
    const parts = [];
    recorder.ondataavailable = ({ data }) => data.size && parts.push(data) === 3 && recorder.stop();
    recorder.start(50);
    return new Promise((resolve) => { recorder.onstop = resolve; }).then(async () => {
        clearInterval(painter);
        return [...new Uint8Array(await new Blob(parts).arrayBuffer())];
    });
";

const BLANK_PDF: &[u8] = b"%PDF-1.4\n1 0 obj<</Type/Catalog/Pages 2 0 R>>endobj\n\
    2 0 obj<</Type/Pages/Kids[3 0 R]/Count 1>>endobj\n\
    3 0 obj<</Type/Page/Parent 2 0 R/MediaBox[0 0 595 842]>>endobj\ntrailer<</Root 1 0 R>>\n%%EOF";

/// A WAV header for 8,000 one-byte samples, which last one second.
const WAV_HEADER: &[u8] =
    b"RIFF\x64\x1f\0\0WAVEfmt \x10\0\0\0\x01\0\x01\0\x40\x1f\0\0\x40\x1f\0\0\x01\0\x08\0data\x40\x1f\0\0";

fn previews() {
    let cluster = Cluster::start(NODE, 1);
    let work = ScratchDir::new("previews");
    let browser = Browser::start_complete(&work.join("profile"));
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    let film: Vec<u8> = serde_json::from_value(browser.run(RECORD_FILM)).expect("bytes");
    let sound = [WAV_HEADER, &[128; 8000]].concat();
    let files: [(&str, &[u8], &str); 6] = [
        ("film.webm", &film, "querySelector('video')?.videoWidth === 300"),
        ("sound.wav", &sound, "querySelector('audio')?.duration === 1"),
        ("form.pdf", BLANK_PDF, "querySelector('iframe')?.contentDocument?.contentType === 'application/pdf'"),
        ("broken.mp4", b"no film", "textContent.includes('cannot play')"),
        ("program", b"\x7fELF\0\xff", "textContent.includes('no preview')"),
        ("letter.txt", b"Gr\xfc\xdfe", "querySelector('pre')?.textContent === 'Grüße'"),
    ];
    let folder = work.join("mixed");
    fs::create_dir(&folder).expect("create dir");
    for (name, bytes, _) in files {
        fs::write(folder.join(name), bytes).expect("write file");
    }
    cluster[0].json(["add", "--name", "mixed", utf8(&folder)]);
    browser.click(".row", "mixed");
    for (name, _, condition) in files {
        browser.click(".row", name);
        browser.wait(&format!("{name} is shown"), &format!("document.querySelector('.preview').{condition}"));
        if matches!(name, "form.pdf" | "letter.txt") {
            browser.assert_accessible(name);
        }
        browser.click("#back", "Back");
    }
}
