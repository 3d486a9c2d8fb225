//! Benchmarks how quickly the dashboard shows a large folder in Chromium, with the daemon on the same machine. Each
//! figure is from one run.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use p2p_tests::{
    browser::{Browser, is_installed},
    drive::missing_program,
    photos::{Landscape, with_exif},
    process::{ScratchDir, text, utf8, wait::check, wait_until},
};
use serde::Deserialize;
use serde_json::json;

use crate::{
    Setup,
    commands::{command, output, sync_disk},
    figures::{row, row_with_goal},
    input::{make_files, remove},
    network::Network,
    refuse,
};

#[derive(clap::Args)]
pub struct DashboardOptions {
    /// Photos of 12 megapixels, or 0 to leave them out. Each needs up to 6 MB of disk space
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(..=40_000))]
    photos: u32,
    /// HEIC photos of 12 megapixels, or 0 to leave them out. They need libheif's programs
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(..=40_000))]
    heics: u32,
    /// Tiny photos of 25 years to search among, or 0 to leave them out
    #[arg(long, default_value_t = 100_000)]
    library: u32,
    /// Files in the large folder, or 0 to leave it out
    #[arg(long, default_value_t = 100_000)]
    files: u64,
}

const WIDTH: u32 = 1280;
const HEIGHT: u32 = 800;
/// The number of distinct images. Drawing an image takes seconds, so photos share the images and differ in their EXIF
/// blocks.
const DRAWINGS: u32 = 7;
/// The level of sensor noise that makes each photo about 3 MB.
const GRAIN: u8 = 10;
const FILE_BYTES: u64 = 100;
const FOLDER: &str = "folder";

/// The result of `dashboard.js`.
#[derive(Deserialize)]
struct FirstScreen {
    milliseconds: f64,
    items: u32,
    thumbnails: bool,
}

pub fn run(setup: Setup, options: &DashboardOptions) {
    if !is_installed() {
        refuse("chromium and chromedriver are needed");
    }
    if options.heics > 0 && missing_program(&["heif-enc"]).is_some() {
        refuse("libheif's programs are needed, or --heics 0");
    }
    let work = ScratchDir::new("dashboard");
    let folder = work.join(FOLDER);
    let browser = Browser::start(&work.join("profile"), WIDTH, HEIGHT);
    browser.set_viewport(WIDTH, HEIGHT);
    println!("one run at {WIDTH} x {HEIGHT} px, until the first screen is complete and stays as it is");
    if options.photos > 0 {
        let megabytes = make_photos(&browser, &folder, options.photos) / 1e6;
        let network = store(setup, &folder);
        println!("{} photos of 12 megapixels and {megabytes:.1} MB", options.photos);
        report_photos(&browser, &network);
    }
    if options.heics > 0 {
        let megabytes = make_heics(&browser, &work, options.heics) / 1e6;
        let mut network = store(setup, &folder);
        println!("{} HEIC photos of 12 megapixels and {megabytes:.1} MB", options.heics);
        report_heics(&browser, &mut network);
    }
    if options.library > 0 {
        make_library(&browser, &folder, options.library);
        println!("{} tiny photos, in a folder for each month of 25 years", options.library);
        report_finding(&browser, &store(setup, &folder));
    }
    if options.files > 0 {
        make_files(&folder, "file", options.files, FILE_BYTES);
        let network = store(setup, &folder);
        println!("{} files in one folder", options.files);
        report_files(&browser, &network);
    }
}

/// Writes photos that were taken a minute apart, and returns their mean size in bytes.
fn make_photos(browser: &Browser, folder: &Path, count: u32) -> f64 {
    let draw = |seed| Landscape::new(seed, 4000, 3000).grain(GRAIN).draw(browser);
    let drawings: Vec<_> = (0..DRAWINGS.min(count)).map(draw).collect();
    fs::create_dir_all(folder).expect("a writable directory");
    let mut bytes = 0;
    for (minute, drawing) in (0..count).zip(drawings.iter().cycle()) {
        let photo = with_exif(drawing, 1, &exif_time(minute));
        bytes += photo.len();
        fs::write(folder.join(format!("IMG_{minute:05}.jpg")), photo).expect("a writable directory");
    }
    bytes as f64 / f64::from(count)
}

fn make_library(browser: &Browser, folder: &Path, count: u32) {
    let drawing = Landscape::new(0, 64, 48).draw(browser);
    for number in 0..count {
        let month = format!("{}:{:02}", 2000 + number % 300 / 12, 1 + number % 12);
        let photo = with_exif(&drawing, 1, &exif_time(number / 300).replace("2026:05", &month));
        let album = folder.join(month.replace(':', "/Trip "));
        fs::create_dir_all(&album).expect("a writable directory");
        fs::write(album.join(format!("IMG_{number:06}.jpg")), photo).expect("a writable directory");
    }
}

fn report_finding(browser: &Browser, network: &Network) {
    wait_until("the photos are prepared", Duration::from_secs(3600), || {
        check(network[0].log().contains("the newest photos are prepared"), "not yet")
    });
    row("  opening Photos", open_folder(browser, network, Arrival::PhotosTab).seconds());
    browser.open(&text(&network[0].json(["web"])["url"]));
    browser.open_view("Photos");
    browser.wait_for_text("#photos .tile", "IMG_");
    for (act, field, event, value) in [
        ("a jump to", "select", "change", "2003"),
        ("a search for", "[type=search]", "input", "july 2011"),
        ("a search for", "[type=search]", "input", "img_0007"),
        ("a search for", "[type=search]", "input", "trip"),
    ] {
        let screen = browser.run(&format!(
            "{}
            const field = document.querySelector('#photos {field}');
            const screen = timeFirstScreen(performance.now());
            field.value = '{value}';
            field.dispatchEvent(new Event('{event}'));
            return screen;",
            include_str!("dashboard.js")
        ));
        let screen: FirstScreen = serde_json::from_value(screen).expect("a measurement");
        row_with_goal(&format!("  {act} {value}, with {} thumbnails", screen.items), screen.seconds(), "0.3 s");
        let requests = "performance.getEntriesByType('resource').filter(({ name }) => name.includes('/v1/photos'))";
        let answer = browser.run(&format!("return Math.round({requests}.at(-1).duration)"));
        row("    of which the daemon's list", format!("{answer} ms"));
        browser.run("performance.clearResourceTimings()");
    }
    browser.open("about:blank");
}

fn exif_time(minute: u32) -> String {
    let hour = minute / 60;
    format!("2026:05:{:02} {:02}:{:02}:00", 1 + hour / 24, hour % 24, minute % 60)
}

/// Like [`make_photos`], but writes HEIC files. Encoding is slow, so all are copies of one file, each with a different
/// timestamp.
fn make_heics(browser: &Browser, work: &ScratchDir, count: u32) -> f64 {
    let jpeg = work.join("model.jpg");
    let heic = work.join("model.heic");
    let first = exif_time(0);
    let drawing = Landscape::new(0, 4000, 3000).grain(GRAIN).draw(browser);
    fs::write(&jpeg, with_exif(&drawing, 1, &first)).expect("a writable directory");
    output(command("heif-enc", ["-q", "45", "-p", "preset=ultrafast", "-o", utf8(&heic), utf8(&jpeg)]));
    let mut photo = fs::read(heic).expect("heif-enc has written it");
    let at = photo.windows(first.len()).position(|bytes| bytes == first.as_bytes()).expect("it has the Exif block");
    let folder = work.join(FOLDER);
    fs::create_dir_all(&folder).expect("a writable directory");
    for minute in 0..count {
        photo[at..at + first.len()].copy_from_slice(exif_time(minute).as_bytes());
        fs::write(folder.join(format!("IMG_{minute:05}.HEIC")), &photo).expect("a writable directory");
    }
    photo.len() as f64
}

/// Measures thumbnails as a user would see them on the next day: the daemon has prepared them in the background, and is
/// restarted so that none is cached in memory.
fn report_heics(browser: &Browser, network: &mut Network) {
    let started = Instant::now();
    wait_until("the photos are prepared", Duration::from_secs(3600), || {
        check(network[0].log().contains("the newest photos are prepared"), "not yet")
    });
    row("  prepared in the background after", format!("{} s", started.elapsed().as_secs()));
    row("  the daemon's peak memory meanwhile", format!("{:.0} MiB", network.peak_mebibytes()));
    for (place, arrival) in [("their folder", Arrival::Click), ("Photos", Arrival::PhotosTab)] {
        network.nodes[0].terminate();
        network.nodes[0].restart();
        let screen = open_folder(browser, network, arrival);
        row_with_goal(&format!("  first {} thumbnails in {place}", screen.items), screen.seconds(), "0.3 s");
    }
}

/// Moves `folder` into a new daemon and restarts the daemon, so that the add affects neither its caches nor its peak
/// memory.
fn store(setup: Setup, folder: &Path) -> Network {
    let mut network = Network::found_with(setup.program.daemon().arguments(["--replicas", "1"]), 1);
    output(network[0].command(["add", "--preserve", "--name", FOLDER, utf8(folder)]));
    remove(folder);
    network.settle(Duration::from_secs(1));
    network.nodes[0].terminate();
    network.nodes[0].restart();
    sync_disk();
    network
}

fn report_photos(browser: &Browser, network: &Network) {
    for (state, goal) in [("never made before", "4 s"), ("made before", "0.5 s")] {
        let screen = open_folder(browser, network, Arrival::Click);
        assert!(screen.thumbnails, "the photos are shown as rows");
        row_with_goal(&format!("  first {} thumbnails, {state}", screen.items), screen.seconds(), goal);
    }
    row("  again, with loading the page itself", open_folder(browser, network, Arrival::Address).seconds());
    row_with_goal("  the daemon's peak memory", format!("{:.0} MiB", network.peak_mebibytes()), "300 MiB");
}

fn report_files(browser: &Browser, network: &Network) {
    let screen = open_folder(browser, network, Arrival::Click);
    row_with_goal(&format!("  first {} rows", screen.items), screen.seconds(), "1 s");
    row("  again, with loading the page itself", open_folder(browser, network, Arrival::Address).seconds());
}

impl FirstScreen {
    fn seconds(&self) -> String {
        format!("{:.2} s", self.milliseconds / 1000.0)
    }
}

/// The user action from which the time is measured.
#[derive(Clone, Copy)]
enum Arrival {
    /// A click on the folder in the list of all files.
    Click,
    /// A click on the Photos tab.
    PhotosTab,
    /// The navigation to the folder's address.
    Address,
}

/// Opens the folder in a newly loaded page, with the browser's cache empty.
fn open_folder(browser: &Browser, network: &Network, arrival: Arrival) -> FirstScreen {
    let script = include_str!("dashboard.js");
    network.settle(Duration::from_secs(1));
    browser.devtools("Network.clearBrowserCache", &json!({}));
    browser.open(&text(&network[0].json(["web"])["url"]));
    browser.wait_for_text("#list .row", FOLDER);
    let click = |selector: &str| {
        browser.run(&format!(
            "{script}
            const screen = timeFirstScreen(performance.now());
            document.querySelector('{selector}').click();
            return screen;"
        ))
    };
    let screen = match arrival {
        Arrival::Click => click("#list .row"),
        Arrival::PhotosTab => click("nav [href=\"#photos\"]"),
        Arrival::Address => {
            let origin = text(&browser.run("return location.origin"));
            browser.open("about:blank");
            browser.devtools("Network.clearBrowserCache", &json!({}));
            let source = format!("{script}\nwindow.firstScreen = timeFirstScreen(0);");
            let added = browser.devtools("Page.addScriptToEvaluateOnNewDocument", &json!({ "source": source }));
            browser.open(&format!("{origin}/#content/{FOLDER}"));
            browser.devtools("Page.removeScriptToEvaluateOnNewDocument", &added);
            browser.run("return window.firstScreen")
        }
    };
    // An open page would keep the daemon from becoming idle.
    browser.open("about:blank");
    serde_json::from_value(screen).expect("a measurement")
}
