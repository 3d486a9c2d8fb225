//! Tests of the dashboard in a real browser. They are reported as ignored without Chromium and chromedriver.

use std::{env, fs, process::ExitCode};

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use p2p_tests::{
    browser::{Browser, is_installed},
    process::{Cluster, Program, ScratchDir, TIMEOUT, text, timing::median, tree, utf8, wait::check, wait_until},
};

const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let trial = |name: &str, test: fn()| {
        Trial::ignorable_test(name, move || -> Result<Completion, Failed> {
            if !is_installed() {
                return Ok(Completion::ignored_with("needs chromium and chromedriver"));
            }
            test();
            Ok(Completion::Completed)
        })
    };
    let trials = vec![
        trial("catalogue_can_be_listed_searched_and_opened", browse_catalogue),
        trial("file_can_be_uploaded_and_removed", upload_and_remove),
        trial("many_tabs_do_not_exhaust_connections", many_tabs),
        trial("catalogue_of_65536_entries_can_be_scrolled_and_searched", large_catalogue),
    ];
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Saves a screenshot in the directory `P2P_TEST_PICTURES`, if that is set (`scripts/pictures.sh`).
fn save_screenshot(browser: &Browser, name: &str) {
    if let Some(directory) = env::var_os("P2P_TEST_PICTURES") {
        let path = std::path::Path::new(&directory).join(format!("{name}.png.base64"));
        fs::write(path, browser.screenshot()).expect("write file");
    }
}

const PAINTED: &str = "performance.getEntriesByName('first-contentful-paint')[0]?.startTime";
const ROWS: &str = "document.querySelectorAll('.row').length";

/// Prints the dashboard's time to first paint in a running browser. The baseline is a line of text from the same
/// server.
fn print_first_paint(browser: &Browser, what: &str) {
    let page = text(&browser.run("return location.origin"));
    let [mut dashboard, mut baseline] = [Vec::new(), Vec::new()];
    for _ in 0..9 {
        for (path, loaded, times) in
            [("/health/live", "true", &mut baseline), ("/", &*format!("{ROWS} >= 10"), &mut dashboard)]
        {
            browser.open(&format!("{page}{path}"));
            browser.wait("the page is painted", &format!("{loaded} && {PAINTED} > 0"));
            times.push(browser.run(&format!("return {PAINTED}")).as_f64().expect("a time"));
        }
    }
    let [dashboard, baseline] = [dashboard, baseline].map(median);
    println!("in {what}: first_paint_ms={dashboard:.0} of_a_line_of_text_ms={baseline:.0}");
}

fn browse_catalogue() {
    let cluster = Cluster::start_with(NODE, 3, |index, options| {
        options.arguments(["--label", ["nas", "laptop", "attic"][index]])
    });
    let work = ScratchDir::new("browser");
    let album = work.join("Holiday 2026");
    fs::create_dir_all(album.join("letters")).expect("create dir");
    fs::write(album.join("letters/<img src=x onerror=alert(1)>.txt"), "Dear all,\nthe sea is warm.")
        .expect("write file");
    fs::write(album.join("film.bin"), tree::seeded_bytes(1, 5_000_000)).expect("write file");
    cluster[0].json(["add", "--name", "Holiday 2026", utf8(&album)]);
    for number in 0..40 {
        let file = work.join(format!("note {number}.txt"));
        fs::write(&file, format!("note {number}")).expect("write file");
        cluster[1].add(&file);
    }
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    browser.wait("the catalogue is shown", &format!("{ROWS} >= 10 && !location.search"));
    save_screenshot(&browser, "content");
    print_first_paint(&browser, "a whole browser");
    if let Some(engine) = Browser::start_engine(&work.join("engine"), 1200, 800) {
        engine.open(&text(&cluster[0].json(["web"])["url"]));
        engine.wait("the catalogue is shown", &format!("{ROWS} >= 10"));
        print_first_paint(&engine, "its engine");
    }
    // The DOM holds only the visible rows.
    assert!(browser.run(&format!("return {ROWS}")).as_u64().is_some_and(|rows| rows < 41));
    browser.run("const s = document.getElementById('search'); s.value = 'holi'; s.dispatchEvent(new Event('input'))");
    browser.wait("the search has one result", &format!("{ROWS} === 1"));
    browser.run("document.querySelector('.row').click()");
    browser.wait("the entry is open", "document.querySelectorAll('.preview tr').length === 2");
    browser.run("[...document.querySelectorAll('dialog button')].find((b) => b.textContent === 'Who has it?').click()");
    browser.wait("the holders are shown", "document.querySelector('dialog .good') !== null");
    save_screenshot(&browser, "entry");
    browser.run("document.querySelectorAll('.preview tr button')[1].click()");
    browser.wait("the folder is open", "document.querySelectorAll('.preview tr').length === 1");
    browser.run("document.querySelector('.preview tr button').click()");
    browser.wait("the letter is shown", "document.querySelector('.preview pre')?.textContent.startsWith('Dear all')");
    assert_eq!(
        browser.run("return document.querySelectorAll('dialog h2 img').length"),
        0,
        "file names must be escaped"
    );
    browser.run("document.querySelector('dialog').close(); location.hash = '#network'");
    browser.wait("the peers are shown", "document.querySelectorAll('#peers tbody tr').length === 2");
    browser.wait(
        "each chunk has its copies",
        "/here, \\d+ have 3$/.test(document.querySelectorAll('.card')[1].textContent)",
    );
    browser.wait("the members are shown", "document.querySelectorAll('#members tr').length === 3");
    browser.run("document.querySelector('#members button.main').click()");
    browser.wait("the join code is shown", "document.querySelector('.code img')?.naturalWidth > 0");
    browser.run("window.scrollTo(0, 0)");
    save_screenshot(&browser, "network");
}

/// Opens more tabs, and leaves more pages in the back/forward cache, than the browser's six connections per host.
fn many_tabs() {
    let cluster = Cluster::start(NODE, 1);
    let work = ScratchDir::new("tabs");
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    let read = "!document.getElementById('empty').hidden";
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    browser.wait("the catalogue was read", read);
    let page = text(&browser.run("return location.origin"));
    for _ in 0..8 {
        browser.open_in_tab(&page);
        browser.wait("the catalogue was read in another tab", read);
    }
    for _ in 0..8 {
        browser.open(&format!("{page}/health/live"));
        browser.open(&page);
        browser.wait("the catalogue was read again", read);
    }
    browser.run("history.back()");
    browser.run("history.forward()");
    browser.wait("the page is live again", "document.getElementById('state').textContent.startsWith('0 peers')");
}

/// Script that mocks a large catalogue, so that the test need not build one, and scrolls through it.
const LARGE_CATALOGUE_SCRIPT: &str = "
    const line = (at) => JSON.stringify({ name: `entry ${at}`, cid: `bafy${at}`, kind: 'file', size: at, publisher: '12D3KooWnobody',
        updated: new Date(1e12 + at * 1000).toISOString(), version: 1 });
    const lines = Array.from({ length: 65536 }, (_, at) => line(at)).join('\\n');
    const real = window.fetch;
    window.fetch = (url, ...rest) => (String(url).startsWith('/api/v1/ls?') ? Promise.resolve(new Response(lines)) : real(url, ...rest));
    // The first frames scroll at a user's pace, the rest by hundreds of rows.
    const HAND = 200;
    window.frames_ms = { hand: [], jumps: [] };
    // This timer detects a browser that has stopped rendering frames.
    let drawn = true;
    setInterval(() => {
        window.stalled = !drawn && !window.scrolled;
        drawn = false;
        requestAnimationFrame(() => { drawn = true; });
    }, 20000);
    import('/content.js').then(async ({ load }) => {
        await load();
        const list = document.getElementById('list');
        let last = performance.now();
        const step = () => {
            const now = performance.now();
            const slow = window.frames_ms.hand.length < HAND;
            window.frames_ms[slow ? 'hand' : 'jumps'].push(now - last);
            last = now;
            list.scrollTop += slow ? 150 : 20000;
            if (list.scrollTop + list.clientHeight < list.scrollHeight) requestAnimationFrame(step);
            else requestAnimationFrame(() => { window.scrolled = true; });
        };
        requestAnimationFrame(step);
    });
";

fn large_catalogue() {
    let cluster = Cluster::start(NODE, 1);
    let work = ScratchDir::new("large");
    let mut attempt = 0;
    let browser = loop {
        attempt += 1;
        let profile = work.join(format!("profile-{attempt}"));
        let browser = Browser::start_engine(&profile, 1200, 800).unwrap_or_else(|| Browser::start(&profile, 1200, 800));
        browser.open(&text(&cluster[0].json(["web"])["url"]));
        browser.wait("the page is loaded", "!document.getElementById('empty').hidden");
        browser.run(LARGE_CATALOGUE_SCRIPT);
        browser.wait("the list is scrolled to the end", "window.scrolled === true || window.stalled === true");
        if browser.run("return window.scrolled === true") == true {
            break browser;
        }
        let state = browser.run("return [document.visibilityState, window.frames_ms.hand.length]");
        println!("the browser stopped rendering frames: {state}");
        assert!(attempt < 3, "the browser stalled in all three attempts");
    };
    browser.wait(
        "the last row is visible",
        "[...document.querySelectorAll('.row')].some((row) => row.textContent.includes('entry 0'))",
    );
    assert!(
        browser.run(&format!("return {ROWS}")).as_u64().is_some_and(|rows| rows < 100),
        "only visible rows may be in the DOM"
    );
    for mode in ["hand", "jumps"] {
        let frames = browser.run(&format!("return window.frames_ms.{mode}"));
        let frames: Vec<f64> = serde_json::from_value(frames).expect("times");
        let slowest = frames.iter().copied().fold(0.0, f64::max);
        println!("{mode}: frames={} median_ms={:.0} slowest_ms={slowest:.0}", frames.len(), median(frames));
    }
    browser.run(
        "const s = document.getElementById('search'); s.value = 'entry 65535'; s.dispatchEvent(new Event('input'))",
    );
    browser.wait("the search has one result", &format!("{ROWS} === 1"));
}

fn upload_and_remove() {
    let cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("dropped");
    let file = work.join("a film.bin");
    tree::write_random(&file, 3, 9_000_000);
    let browser = Browser::start(&work.join("profile"), 500, 900);
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    browser.wait("the empty catalogue is shown", "!document.getElementById('empty').hidden");
    browser.choose_file("#files", &file);
    browser.wait(
        "the upload is shown as safe",
        "document.querySelector('#uploads .good')?.textContent.startsWith('safe: 3')",
    );
    browser.wait("the upload is listed without a reload", &format!("{ROWS} === 1"));
    save_screenshot(&browser, "phone");
    let listed = cluster[2].json_lines(["ls"]);
    assert_eq!((listed.len(), &listed[0]["name"]), (1, &"a film.bin".into()));
    cluster[2].assert_serves(&text(&listed[0]["cid"]), &file);
    browser.run("document.querySelector('.row').click(); window.confirm = () => true");
    browser.run("document.querySelector('dialog button.danger').click()");
    wait_until("the entry is removed on the peer", TIMEOUT, || {
        let listed = cluster[2].json_lines(["ls"]);
        check(listed.is_empty(), format!("{listed:?}"))
    });
    browser.wait("the page shows an empty catalogue", "!document.getElementById('empty').hidden");
}
