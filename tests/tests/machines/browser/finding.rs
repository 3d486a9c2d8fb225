//! Tests searching in the dashboard: files by path, and photos by folder, name, month and year.

use std::fs;

use p2p_tests::{
    browser::Browser,
    photos::{Landscape, with_exif},
    process::{ScratchDir, text, utf8},
};

use super::NODE;

pub(super) fn trials() -> Vec<(&'static str, fn())> {
    vec![("photos_are_searched_jumped_to_and_hidden", photos)]
}

#[track_caller]
fn wait_for_count(browser: &Browser, count: &str) {
    browser.wait(count, &format!("document.querySelector('#photos [role=status]').textContent === '{count}'"));
}

fn photos() {
    let node = NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--replicas", "1"]).start();
    let work = ScratchDir::new("finding");
    let browser = Browser::start(&work.join("profile"), 1100, 800);
    let write = |path: &str, bytes: &[u8]| {
        let path = work.join("Family").join(path);
        fs::create_dir_all(path.parent().expect("it is inside")).expect("create dir");
        fs::write(path, bytes).expect("write file");
    };
    let scene = Landscape::new(3, 240, 180).draw(&browser);
    let photo = |month: &str, minute: u32| with_exif(&scene, 1, &format!("{month}:14 12:{minute:02}:00"));
    for (folder, month) in [("Garden", "2024:05"), ("Trips/Zürich", "2019:07"), ("Trips/Oslo", "2012:07")] {
        (0..40).for_each(|minute| write(&format!("{folder}/IMG_{minute}.jpg"), &photo(month, minute)));
    }
    write("Best/lake.jpg", &photo("2019:07", 0));
    write("Stickers/.nomedia", b"");
    write("Stickers/Cats/1.jpg", &photo("2020:01", 0));
    write("Taxes/2025/torn.jpg", b"\xff\xd8\xff no picture");
    node.json(["add", "--preserve", "--name", "Family", utf8(&work.join("Family"))]);
    assert_eq!(node.run(["find", "taxes 2025"]).ok().text(), "Family/Taxes/2025/\n");
    assert_eq!(node.run(["find", "taxes/torn", "Family/Taxes"]).ok().text(), "Family/Taxes/2025/torn.jpg\n");
    let undated = node.run(["add", "--name", "Garden", utf8(&work.join("Family/Garden"))]).ok();
    assert!(undated.stderr.contains("--preserve"));

    browser.open(&text(&node.json(["web"])["url"]));
    browser.paste("#search", "taxes 2025");
    browser.wait_for_text(".row[data-name='2025']", "Taxes");
    browser.paste("#search", "");
    browser.open_view("Photos");
    wait_for_count(&browser, "121 pictures");
    assert_eq!(browser.run("return photos.querySelector('select').value"), "");
    browser.run(
        "const years = photos.querySelector('select'); years.value = 2012; years.dispatchEvent(new Event('change'))",
    );
    browser.wait_for_text(".month", "July 2012");
    let heading = "[...photos.querySelectorAll('.month')].at(-1).getBoundingClientRect().top";
    let toolbar = "photos.querySelector('.toolbar').getBoundingClientRect().bottom";
    browser.wait("the year begins below the toolbar", &format!("Math.abs({heading} - {toolbar}) < 3"));
    for (search, count) in [
        ("july", "80 pictures"),
        ("best lake", "1 picture"),
        ("oslo may", "No photo matches “oslo may”"),
        ("2024-05 img_1", "11 pictures"),
        ("zurich July 2019", "40 pictures"),
        ("trips", "80 pictures"),
    ] {
        browser.paste("#photos [type=search]", search);
        wait_for_count(&browser, count);
    }
    browser.assert_accessible("search in photos");

    browser.paste("#photos [type=search]", "torn");
    browser.click(".tile a", "torn.jpg");
    browser.wait_for_text(".slide .blank", "There is no thumbnail, because");
    browser.assert_accessible("picture that cannot be shown");
    browser.click(".viewer [aria-label='More actions']", "");
    browser.click(".popup button", "Hide its folder from Photos");
    wait_for_count(&browser, "No photo matches “torn”");
    browser.click("footer #notice button", "Undo");
    wait_for_count(&browser, "1 picture");
    browser.paste("#photos [type=search]", "");

    browser.open_view("Files");
    browser.click(".row", "Family");
    for (folder, action) in [("Trips", "Hide from Photos"), ("Stickers", "Show in Photos")] {
        browser.click(&format!("[aria-label='Actions for {folder}']"), "");
        browser.click(".popup button", action);
        browser.wait_for_text("#notice", folder);
    }
    browser.open_view("Photos");
    wait_for_count(&browser, "43 pictures");
}
