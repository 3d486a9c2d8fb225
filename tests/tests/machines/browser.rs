//! Tests of the dashboard in a real browser. They are reported as ignored without Chromium and chromedriver.

mod backups;
mod claims;
mod devices;
mod editing;
mod engines;
mod finding;
mod first_run;
mod household;
mod past;
mod photos;
mod remedies;
mod settings;
mod slips;
mod uploads;

use std::{env, fs};

use libtest_mimic::{Completion, Failed, Trial};
use p2p_protocol::admission::JoinCode;
use p2p_tests::{
    browser::{Browser, is_installed},
    process::{
        Cluster, DaemonOptions, ScratchDir, TIMEOUT, default_join_code, text, timing::median, tree, utf8, wait::check,
        wait_until,
    },
};

use crate::NODE;

pub fn trials() -> Vec<Trial> {
    let trial = |name: &str, test: fn()| {
        Trial::ignorable_test(format!("browser::{name}"), move || -> Result<Completion, Failed> {
            if !is_installed() {
                return Ok(Completion::ignored_with("needs chromium and chromedriver"));
            }
            test();
            Ok(Completion::Completed)
        })
    };
    let mut trials = vec![
        trial("files_machines_and_verdict_are_shown", browse_catalogue),
        trial("phone_has_an_address_for_each_file_and_keeps_actions_in_view", phone_navigation),
        trial("role_is_offered_with_its_effect_and_outlasts_a_restart", change_role),
        trial("archive_is_offered_and_then_shown_as_is_a_backup", archive),
        trial("machines_page_says_whether_each_site_can_be_lost", sites),
        trial("login_link_works_from_another_site", login_from_elsewhere),
        trial("many_tabs_do_not_exhaust_connections", many_tabs),
        trial("catalogue_of_65536_entries_can_be_scrolled_and_searched", large_catalogue),
    ];
    let modules = [
        backups::trials(),
        claims::trials(),
        devices::trials(),
        editing::trials(),
        finding::trials(),
        first_run::trials(),
        remedies::trials(),
        household::trials(),
        past::trials(),
        photos::trials(),
        settings::trials(),
        slips::trials(),
        uploads::trials(),
    ];
    trials.extend(modules.into_iter().flatten().map(|(name, test)| trial(name, test)));
    let needed = &["chromedriver", "chromium", "faketime"];
    trials.push(crate::trial_with(
        "browser::last_copy_is_the_headline_and_not_an_idle_phone",
        needed,
        claims::last_copy,
    ));
    trials.extend(engines::trials());
    trials
}

/// Saves a screenshot in the directory `P2P_TEST_PICTURES`, if that is set (`scripts/pictures.sh`).
fn save_screenshot(browser: &Browser, name: &str) {
    if let Some(directory) = env::var_os("P2P_TEST_PICTURES") {
        // Show the test's scratch directory as a home directory, and hide the markup that tests put into names.
        browser.run(
            r"const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
            while (texts.nextNode()) {
                const text = texts.currentNode;
                text.data = text.data.replace(/\S*p2p-tests-[^/]+\/[^/]+/, '~').replace('Private <b>', 'Private');
            }",
        );
        let path = std::path::Path::new(&directory).join(format!("{name}.png.base64"));
        fs::write(path, browser.screenshot()).expect("write file");
    }
}

/// Puts a daemon into a network called `home`, the default name, so that screenshots show what users see.
fn at_home(options: DaemonOptions) -> DaemonOptions {
    let code = JoinCode::new(default_join_code().secret().clone(), "home", &[]).expect("a valid name");
    options.environment("P2P_NODE_JOIN", code.to_text().as_str())
}

const ROWS: &str = "document.querySelectorAll('#list .row').length";
const BANNER_COLOUR: &str = "return getComputedStyle(document.getElementById('banner')).backgroundColor";
const AMBER: &str = "rgb(255, 226, 163)";

/// A household's files: the machine that adds each, its path, and its size in kB.
const FILES: [(usize, &str, usize); 15] = [
    (2, "Website/index.html", 48),
    (0, "Music/Piano lesson.mp3", 3400),
    (1, "Recipes/Apple pie.txt", 3),
    (1, "Passport scan.jpg", 840),
    (2, "Mail archive/2025.mbox", 1900),
    (1, "Household budget.ods", 64),
    (0, "Birthday.mp4", 4300),
    (1, "Tax return 2025.pdf", 412),
    (0, "Photos/Summer 2026/Beach.jpg", 2900),
    (0, "Photos/Summer 2026/Harbour.jpg", 2400),
    (1, "Documents/Insurance/Car.pdf", 220),
    (1, "Documents/Letters/Landlord.odt", 31),
    (1, "Documents/Taxes/Receipts 2025.pdf", 960),
    (1, "Documents/CV.pdf", 120),
    (1, "Documents/Rental contract.pdf", 530),
];

fn change_role() {
    let mut cluster = NODE.cluster(2);
    let work = ScratchDir::new("browser");
    fs::create_dir(work.join("<b>Mail")).and_then(|()| fs::write(work.join("<b>Mail/a"), "a")).expect("write file");
    cluster[1].run(["sync", utf8(&work.join("<b>Mail"))]).ok();
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    browser.open_view("Machines");
    browser.wait_for_text("#machines .folder-state[title*='last saved']", "<b>Mail: up to date");
    browser.open_view("This machine");
    browser.paste("[name=role]", "light");
    browser.click("#settings button", "Save");
    browser.wait_for_text("dialog", "Files will be on only 1 machine, but 3 copies are wanted.");
    browser.click("dialog button", "Save");
    browser.wait("the dialog has closed", "!document.querySelector('dialog')");
    wait_until("the node has the new role", TIMEOUT, || {
        let status = cluster[0].run_json(["status"]).json();
        check(status["role"] == "light", status)
    });
    cluster.nodes[0].restart();
    assert_eq!(cluster[0].status()["role"], "light");
}

fn sites() {
    let work = ScratchDir::new("sites");
    let nas = NODE.daemon().arguments(["--label", "nas", "--site", "home"]).start();
    let mut pi =
        NODE.daemon().arguments(["--label", "pi", "--site", "<b>barn", "--trust-site"]).bootstrap(&nas).start();
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&nas.json(["web"])["url"]));
    browser.open_view("Machines");
    browser.wait_for_text("#sites", "Site <b>barn (pi): It can be lost, as of ");
    browser.wait_for_text("#sites", "Site home (nas): It can be lost, as of ");
    pi.terminate();
    browser.wait_for_text("#sites", "Losing home may lose files: pi is offline.");
}

fn login_from_elsewhere() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("browser");
    let link = text(&node.json(["web"])["url"]);
    let browser = Browser::start(&work.join("profile"), 390, 800);
    browser.open(link.split("login").next().expect("an origin"));
    browser.wait_for_text("h1", "You are not logged in");
    browser.assert_accessible("logged out");
    // A browser treats `localhost` and `127.0.0.1` as different sites, so this is a cross-site navigation.
    browser.open(link.replace("127.0.0.1", "localhost").split("login").next().expect("an origin"));
    browser.run(&format!("location = '{link}'"));
    browser.wait_for_text("nav a", "Files");
}

fn archive() {
    let mut cluster = NODE.cluster(2);
    let work = ScratchDir::new("browser");
    fs::write(work.join("file"), "text").expect("write file");
    cluster[0].run(["add", "--replicas", "1", utf8(&work.join("file"))]).ok();
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    browser.open_view("Machines");
    browser.wait_for_text("#archives", "No single machine has everything.");
    cluster.join(NODE.daemon().arguments(["--archive", "--label", "<b>pi"]));
    browser.wait_for_text("#archives", "Archive: <b>pi has everything as of ");
    cluster[2].run(["backup", "add", "usb", utf8(&work.join("usb"))]).ok();
    browser.wait_for_text("#backups", "usb on <b>pi is complete as of ");
    browser.assert_accessible("archive");
}

fn browse_catalogue() {
    let mut cluster = Cluster::start_with(NODE, 3, |index, options| {
        at_home(options)
            .arguments(["--label", ["nas", "laptop", "server"][index]])
            .capacity(["4GiB", "1GiB", "2GiB"][index])
    });
    let work = ScratchDir::new("browser");
    let mut entries = Vec::new();
    for (seed, (machine, path, kilobytes)) in (0..).zip(FILES) {
        fs::create_dir_all(work.join(path).parent().expect("a parent")).expect("create dir");
        fs::write(work.join(path), tree::seeded_bytes(seed, kilobytes * 1000)).expect("write file");
        entries.push((machine, path.split('/').next().expect("a name")));
    }
    entries.dedup();
    for (machine, name) in entries {
        cluster[machine].json(["add", "--name", name, utf8(&work.join(name))]);
    }
    let browser = Browser::start(&work.join("profile"), 1200, 800);
    browser.open(&text(&cluster[0].json(["web"])["url"]));
    browser.set_viewport(1100, 660);
    browser.wait("the catalogue is shown", &format!("{ROWS} >= 10 && !location.search"));
    browser.wait_for_text("[data-level=safe] header #state", "Safe on 3 machines");
    browser.wait_for_text("#list .row .publisher", "");
    browser.wait_for_text("#list .columns .publisher", "Machine");
    save_screenshot(&browser, "files");
    browser.assert_accessible("all files");
    browser.run("const s = document.getElementById('search'); s.value = 'docu'; s.dispatchEvent(new Event('input'))");
    browser.wait("the search has one result", &format!("{ROWS} === 1"));
    browser.click(".row", "Documents");
    browser.wait_for_text("#entry .row", "Taxes");
    let has_heading = browser.run("return document.querySelector('#entry .columns .publisher').checkVisibility()");
    assert_eq!(has_heading, false, "the rows of a folder show no machine");
    browser.run("document.activeElement.blur()");
    save_screenshot(&browser, "entry");
    browser.set_viewport(390, 780);
    save_screenshot(&browser, "phone");
    browser.click(".tabs button", "Details");
    browser.click("#copies button", "Check the copies");
    browser.wait_for_text("#copies .good", "Safe on 3 machines");
    browser.wait_for_text("#state", "Safe on 3 machines");
    browser.assert_accessible("details");
    for copies in [4, 3] {
        browser.click("#copies button", "Change the number");
        browser.wait_for_text("dialog", "How many machines");
        browser.assert_accessible("copies");
        browser.run(&format!("document.querySelector('dialog input').value = {copies}"));
        browser.click("dialog button", "Save");
        browser.wait_for_text("#notice", &format!("is set to {copies} copies"));
    }
    for node in &cluster.nodes {
        assert_eq!(node.json(["copies", "Documents", "3"])["copies"], 3);
    }
    browser.click("#notice button", "✕");

    browser.set_viewport(1100, 520);
    browser.open_view("Machines");
    browser.wait_for_text("#machines tr:nth-child(2)", "free of 1.0 GiB for copies");
    cluster[1].kill();
    browser.wait_for_text("[data-level=warning] #state", "laptop is offline: 2 of 3 copies are reachable");
    browser.wait_for_text("#machines tr:nth-child(2) .badge.muted", "offline");
    assert_ne!(browser.run(BANNER_COLOUR), AMBER, "a short absence is routine");
    save_screenshot(&browser, "network");
    browser.wait_in_banner("#advice", "laptop has been offline since ");
    assert_eq!(
        browser.run("return ['ring', 'work'].some((id) => document.getElementById(id).checkVisibility())"),
        false
    );
    browser.click("#details summary", "Details");
    browser.wait_for_text("#ring", "server");
    browser.wait_for_text("#work", "fetching missing copies");
}

fn phone_navigation() {
    let [top, folder, file] = ["Grüße #1 ?a=b&c", "100% 日本 %2F+🦀", "<img src=x onerror=alert(1)>.txt"];
    let node = NODE.daemon().environment("P2P_NODE_JOIN", "").arguments(["--label", "<img src=x>"]).start();
    let work = ScratchDir::new("phone");
    let root = work.join(top);
    fs::create_dir_all(root.join(folder)).expect("create dir");
    fs::write(root.join(folder).join(file), "<img src=x> Dear all\n".repeat(200)).expect("write file");
    node.json(["add", "--name", top, utf8(&root)]);
    let browser = Browser::start(&work.join("profile"), 500, 900);
    browser.open(&text(&node.json(["web"])["url"]));
    browser.set_viewport(360, 640);
    browser.wait_for_text("[data-level=warning] #state", "Only on 1 machine");
    assert_eq!(browser.run(BANNER_COLOUR), AMBER);
    browser.click(".row", top);
    browser.click("#entry .row", folder);
    browser.click("#entry .row", file);
    browser.wait_for_text(".preview pre", "Dear all");
    browser.reload();
    browser.wait_for_text(".preview pre", "Dear all");
    browser.wait_for_text("h1", "<img src=x>");
    let images = browser.run("return document.querySelectorAll('img:not(.brand > img)').length");
    assert_eq!(images, 0, "names and content must stay text");
    let in_view = "
        const main = document.getElementById('main');
        main.scrollTop = main.scrollHeight;
        return main.scrollTop > 0 && [...document.querySelectorAll('#state, nav a:not(.occasional), #back, #download')].every((element) => {
            const { x, y, width, height } = element.getBoundingClientRect();
            return x + width <= 360 && element.contains(document.elementFromPoint(x + width / 2, y + height / 2));
        })";
    assert_eq!(browser.run(in_view), true, "header and actions must stay in view");

    let address = text(&browser.run("return location.href"));
    let go_up = || {
        browser.click("#back", "Back");
        browser.wait_for_text("#entry-title", folder);
        browser.run("history.back()");
        browser.wait_for_text("#entry-title", top);
        browser.run("history.back()");
        browser.wait_for_text(".row", top);
    };
    go_up();
    // The address also works in a tab without a history, and follows new versions.
    browser.open_in_tab(&address);
    browser.wait_for_text(".preview pre", "Dear all");
    fs::write(root.join(folder).join(file), "Second draft").expect("write file");
    node.json(["add", "--name", top, utf8(&root)]);
    browser.wait_for_text(".preview pre", "Second draft");
    go_up();
    browser.run("location.hash = '#content/50%/nothing'");
    browser.wait_for_text("#entry .bad", "There is no such file or folder");
}

/// Opens more tabs, and leaves more pages in the back/forward cache, than the browser's six connections per host.
fn many_tabs() {
    let cluster = Cluster::start(NODE, 1);
    let work = ScratchDir::new("tabs");
    let browser = Browser::start_complete(&work.join("profile"));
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
    browser.go("back");
    browser.wait("the earlier page is shown", "location.pathname === '/health/live'");
    browser.go("forward");
    browser
        .wait("the page is live again", "document.getElementById('state').textContent.startsWith('No other machine')");
}

/// Script that mocks a large catalogue, so that the test need not build one, and scrolls through it.
const LARGE_CATALOGUE_SCRIPT: &str = "
    const line = (at) => JSON.stringify({ name: `entry ${at}`, cid: `bafy${at}`, kind: 'file', size: at, publisher: '12D3KooWnobody',
        updated: new Date(1e12 + at * 1000).toISOString(), version: 1 });
    const lines = Array.from({ length: 65536 }, (_, at) => line(at)).join('\\n');
    const real = window.fetch;
    window.fetch = (url, ...rest) => (String(url).startsWith('api/v1/ls?') ? Promise.resolve(new Response(lines)) : real(url, ...rest));
    // The first frames scroll at a user's pace, the rest by hundreds of rows.
    const HAND = 20;
    window.frames_ms = { hand: [], jumps: [] };
    // This timer detects a browser that has stopped rendering frames.
    let drawn = true;
    setInterval(() => {
        window.stalled = !drawn && !window.scrolled;
        drawn = false;
        requestAnimationFrame(() => { drawn = true; });
    }, 20000);
    import(new URL('content.js', document.querySelector('script').src)).then(async ({ load }) => {
        await load();
        const list = document.getElementById('main');
        let last = performance.now();
        const step = () => {
            const now = performance.now();
            const slow = window.frames_ms.hand.length < HAND;
            window.frames_ms[slow ? 'hand' : 'jumps'].push(now - last);
            last = now;
            // In a very tall list, rounding can keep the last scroll position short of `scrollHeight`.
            const before = list.scrollTop;
            list.scrollTop += slow ? 150 : 20000;
            if (list.scrollTop > before) requestAnimationFrame(step);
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
        let browser = Browser::start(&profile, 1200, 800);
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
