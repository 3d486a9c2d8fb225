//! Tests the thumbnails and dates of HEIC, AVIF, TIFF and video files, and the external programs that decode them.

mod pages;

use std::{env, fs, net::SocketAddr, os::unix::fs::symlink, path::Path, process::Command};

use libtest_mimic::Trial;
use p2p_tests::{
    http::{Response, request},
    photos::with_exif,
    process::{Daemon, ScratchDir, TIMEOUT, text, tree, utf8, wait::check, wait_until},
};
use serde_json::{Value, json};

use crate::{NODE, trial_with};

const CODECS: &[&str] = &["ffmpeg", "heif-enc", "exiftool"];
const WITH_BROWSER: &[&str] = &["ffmpeg", "heif-enc", "chromium", "chromedriver"];
/// ffmpeg's input: a black picture whose upper left quarter is white.
const MARKED: &str = "-f lavfi -i color=black:128x64:r=5,drawbox=0:0:64:32:white:fill";

pub fn trials() -> Vec<Trial> {
    let trial = |name: &str, programs, test: fn()| {
        trial_with(&format!("phone_media::{name}"), programs, move || {
            test();
            Ok(())
        })
    };
    vec![
        trial("full_machine_prepares_thumbnails_unasked_and_light_one_does_not", CODECS, preparation),
        trial("each_format_has_an_upright_thumbnail_and_its_date", CODECS, formats),
        trial("library_has_all_folders_and_follows_their_changes", CODECS, library),
        trial("friend_sees_months_and_thumbnails_and_no_litter", CODECS, friend),
        trial("photos_view_has_months_and_treats_a_live_photo_as_one", WITH_BROWSER, pages::photos_view),
        trial("page_says_what_to_install_and_that_then_works", WITH_BROWSER, pages::missing_programs),
        #[cfg(target_os = "linux")]
        trial_with("phone_media::converter_has_one_file_limits_and_no_network", CODECS, confinement),
    ]
}

/// Runs a program in `folder`. `line` is split at spaces, so no argument may contain a space.
#[track_caller]
fn run(folder: &Path, line: &str) {
    fs::create_dir_all(folder).expect("create dir");
    let words: Vec<_> = line.split_whitespace().collect();
    let output = Command::new(words[0]).args(&words[1..]).current_dir(folder).output().expect("it is installed");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Writes a HEIC or AVIF photo that was taken at noon on `day`. heif-enc puts the Exif block after the pixel data.
fn write_photo(folder: &Path, name: &str, orientation: u16, day: &str) {
    run(folder, &format!("ffmpeg {MARKED} -frames:v 1 model.jpg"));
    let model = folder.join("model.jpg");
    let taken = format!("{} 12:00:00", day.replace('-', ":"));
    fs::write(&model, with_exif(&fs::read(&model).expect("read file"), orientation, &taken)).expect("write file");
    let format = if name.ends_with(".avif") { "--avif" } else { "" };
    run(folder, &format!("heif-enc {format} -o {name} model.jpg"));
    fs::remove_file(model).expect("remove file");
}

/// Adds an `irot` rotation property to a HEIC file. Phones write it in addition to the Exif orientation, but older
/// versions of heif-enc omit it.
fn turn_right(path: &Path) {
    let mut photo = fs::read(path).expect("read file");
    let find = |kind: &[u8]| photo.windows(4).position(|bytes| bytes == kind);
    if find(b"irot").is_none() {
        // `irot` overwrites the optional `pixi` property. Its value counts anticlockwise quarter turns.
        let at = find(b"pixi").expect("the property");
        photo[at..at + 5].copy_from_slice(b"irot\x03");
        fs::write(path, photo).expect("write file");
    }
}

fn write_video(folder: &Path, name: &str, options: &str, day: &str) {
    run(folder, &format!("ffmpeg {MARKED} {options} -metadata creation_time={day}T12:00:00Z {name}"));
}

/// Stores the folder `Phone`, which has a Live Photo, a long video with the same number as a photo, an older subfolder,
/// and junk files.
fn add_phone(node: &Daemon, work: &ScratchDir) {
    let phone = work.join("Phone");
    write_photo(&phone, "IMG_1.HEIC", 1, "2024-07-20");
    write_video(&phone, "IMG_1.MOV", "-t 3", "2024-07-20");
    write_photo(&phone, "IMG_2.avif", 1, "2024-06-11");
    write_video(&phone, "IMG_2.mp4", "-t 20", "2024-06-10");
    write_photo(&phone.join("Old"), "IMG_3.HEIC", 1, "2021-03-15");
    write_video(&phone.join("Old"), "IMG_3.MOV", "-t 3", "2020-03-15");
    fs::create_dir(phone.join("@eaDir")).expect("create dir");
    for litter in ["@eaDir/small.heic", "._IMG_1.HEIC", ".trashed-1-IMG_0.HEIC"] {
        fs::copy(phone.join("IMG_1.HEIC"), phone.join(litter)).expect("copy file");
    }
    node.json(["add", "--name", "Phone", utf8(&phone)]);
}

/// Links the installed converters into `folder`.
fn install_converters(folder: &Path) {
    let path = env::var_os("PATH").expect("a PATH");
    for name in ["ffmpeg", "heif-dec", "heif-convert"] {
        if let Some(program) = env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.exists()) {
            symlink(program, folder.join(name)).expect("create link");
        }
    }
}

struct MediaClient {
    address: SocketAddr,
    bearer: String,
}

impl MediaClient {
    fn new(node: &Daemon) -> Self {
        let link = text(&node.json(["web"])["url"]);
        let (address, token) = link.trim_start_matches("http://").split_once("/login?token=").expect("a login link");
        Self { address: address.parse().expect("an address"), bearer: format!("Bearer {token}") }
    }

    fn get(&self, path: &str) -> Response {
        request(self.address, "GET", path, &[("Authorization", &self.bearer)], b"")
    }

    /// Returns the response of `browse` or `photos` once the daemon has read all dates.
    fn settled(&self, query: &str) -> Value {
        wait_until("the dates are read", TIMEOUT, || {
            let page = self.get(&format!("/api/v1/{query}")).json_lines().remove(0);
            check(page["undated"] == 0 || page["reading"] == false, page.to_string()).map(|()| page)
        })
    }
}

fn column(page: &Value, field: &str) -> Value {
    page["entries"].as_array().expect("rows").iter().map(|row| row[field].clone()).collect()
}

/// Describes the orientation of a thumbnail of the [`MARKED`] picture.
#[track_caller]
fn pose(thumbnail: &Response) -> &'static str {
    assert_eq!(thumbnail.status, 200, "{}", thumbnail.text());
    let picture = image::load_from_memory(&thumbnail.body).expect("a JPEG").into_luma8();
    let (width, height) = picture.dimensions();
    let is_white = |quarters: u32| picture[(width * quarters / 4, height / 4)][0] > 200;
    match [is_white(1), is_white(3)] {
        [true, false] if width == 2 * height => "as drawn",
        [false, true] if height == 2 * width => "turned right",
        _ => "wrong",
    }
}

fn formats() {
    let work = ScratchDir::new("formats");
    let folder = work.path();
    let day = "2019-07-14";
    write_photo(folder, "plain.heic", 1, day);
    write_photo(folder, "plain.avif", 1, day);
    write_photo(folder, "turned.heic", 6, day);
    turn_right(&folder.join("turned.heic"));
    run(folder, &format!("ffmpeg {MARKED} -frames:v 1 -pix_fmt rgb24 turned.tif"));
    run(folder, &format!("exiftool -overwrite_original -Orientation#=6 -DateTimeOriginal={day}T12:00:00 turned.tif"));
    write_video(folder, "turned.mp4", "-t 1", day);
    run(folder, "exiftool -overwrite_original -Rotation=90 turned.mp4");
    write_video(folder, "narrow-pixels.mkv", "-t 1 -vf scale=64:64", day);
    // These videos are 80 MiB each, which is more than the daemon reads of any file.
    let long = "-t 16 -s 1024x512 -c:v rawvideo -pix_fmt uyvy422";
    write_video(folder, "index-last.mov", long, day);
    write_video(folder, "index-first.mov", &format!("{long} -movflags faststart"), day);
    let node = NODE.daemon().environment("TZ", "UTC").start();
    node.json(["add", "--encrypt", "--name", "media", utf8(folder)]);
    let client = MediaClient::new(&node);
    let page = client.settled("browse?reference=media&sort=taken");
    assert_eq!(page["total"], 8);
    for row in page["entries"].as_array().expect("rows") {
        let name = text(&row["name"]);
        let expected = if name.starts_with("turned") { "turned right" } else { "as drawn" };
        assert_eq!(pose(&client.get(&format!("/thumbnail/media/{name}"))), expected, "{name}");
        assert_eq!(row["taken"], "2019-07-14T12:00:00", "{name}");
    }

    let playlist = work.join("playlist.mp4");
    let other = work.join("turned.mp4");
    let lines = format!("#EXTM3U\n#EXT-X-TARGETDURATION:1\n#EXTINF:1,\n{}\n#EXT-X-ENDLIST\n", utf8(&other));
    fs::write(&playlist, lines).expect("write file");
    node.json(["add", "--name", "playlist.mp4", utf8(&playlist)]);
    let refused = client.get("/thumbnail/playlist.mp4");
    assert!(refused.status == 415 && refused.text().contains("format cannot be shown"), "{}", refused.text());
}

fn library() {
    let work = ScratchDir::new("library");
    let mut node = NODE.daemon().environment("TZ", "UTC").start();
    add_phone(&node, &work);
    write_photo(&work.join("Private/a/b"), "c.heic", 1, "2024-07-10");
    node.json(["add", "--encrypt", "--name", "Private", utf8(&work.join("Private"))]);
    let client = MediaClient::new(&node);
    let page = client.settled("photos");
    let newest = ["Phone/IMG_1.HEIC", "Private/a/b/c.heic", "Phone/IMG_2.avif", "Phone/IMG_2.mp4"];
    let old = ["Phone/Old/IMG_3.HEIC", "Phone/Old/IMG_3.MOV"];
    assert_eq!(column(&page, "reference"), json!([&newest[..], &old].concat()));
    assert_eq!(column(&page, "motion"), json!(["IMG_1.MOV", null, null, null, null, null]));
    assert_eq!(page["months"][1], json!({"month": "2024-06", "count": 2}));
    let part = client.settled("photos?offset=1&limit=1&find=Phone/IMG_2.mp4");
    assert_eq!(column(&part, "reference"), json!([newest[1]]));
    assert_eq!(part["index"], 3);
    assert_eq!(client.settled("browse?reference=Phone&sort=taken")["total"], 5, "a script sees both files");

    node.terminate();
    node.restart();
    let client = MediaClient::new(&node);
    assert_eq!(client.settled("photos"), page);
    node.run(["rm", "Private"]).ok();
    node.run(["rm", "Phone/IMG_1.HEIC"]).ok();
    let left = column(&client.settled("photos"), "reference");
    assert_eq!(left, json!([&["Phone/IMG_1.MOV"], &newest[2..], &old].concat()));
}

fn friend() {
    let work = ScratchDir::new("friend");
    let node = NODE.daemon().start();
    add_phone(&node, &work);
    let link = text(&node.json(["share", "Phone"])["url"]);
    let link = &link[link.find("/s/").expect("a link")..];
    let address = MediaClient::new(&node).address;
    let get = |path: &str| request(address, "GET", &format!("{link}{path}"), &[], b"");
    let page = wait_until("the newest come first", TIMEOUT, || {
        let page = get("").text();
        let places = ["July 2024", "IMG_1.HEIC", "June 2024", "IMG_2.mp4"].map(|part| page.find(part));
        check(places[0].is_some() && places.is_sorted(), page.clone()).map(|()| page)
    });
    assert!(page.contains("more days"), "{page}");
    assert!(!["IMG_1.MOV", "eaDir", "._", "trashed"].iter().any(|hidden| page.contains(hidden)), "{page}");
    assert_eq!(get("/@eaDir/small.heic").status, 404);
    assert!(get("/IMG_1.HEIC").text().contains("IMG_1.MOV"));
    for name in ["IMG_1.HEIC", "IMG_2.mp4"] {
        assert_eq!(pose(&get(&format!("/{name}?thumbnail=small"))), "as drawn");
    }
}

fn preparation() {
    let work = ScratchDir::new("preparation");
    let programs = ScratchDir::new("programs");
    install_converters(programs.path());
    let daemon = || NODE.daemon().environment("PATH", utf8(programs.path()));
    let full = daemon().arguments(["--replicas", "1"]).start();
    let light = daemon().arguments(["--role", "light"]).bootstrap(&full).start();
    light.wait_for_peers(1);
    write_photo(work.path(), "a.heic", 1, "2024-07-20");
    // Thumbnails are not prepared in the background for a small folder, so this file enlarges it.
    fs::write(work.join("ballast"), tree::seeded_bytes(1, 9 << 20)).expect("write file");
    full.json(["add", "--name", "Phone", utf8(work.path())]);
    wait_until("the photos are prepared", 3 * TIMEOUT, || {
        check(full.log().contains("the newest photos are prepared"), "not yet")
    });
    drop(programs);
    assert_eq!(pose(&MediaClient::new(&full).get("/thumbnail/Phone/a.heic")), "as drawn");
    assert!(!light.data_dir().join("thumbnails").exists());
}

/// Checks that converters are sandboxed. ffmpeg is replaced by a script whose exit code identifies the first forbidden
/// operation that succeeded.
#[cfg(target_os = "linux")]
fn confinement() -> Result<(), String> {
    use std::{net::TcpListener, os::unix::fs::PermissionsExt as _};

    use landlock::{AccessFs, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _};

    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    required.handle_access(AccessFs::ReadFile).map_err(|_| "the kernel has no Landlock")?;
    let work = ScratchDir::new("confinement");
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let port = listener.local_addr().expect("an address").port();
    let folder = utf8(work.path());
    // The title makes this video differ from those of other tests.
    write_video(work.path(), "a.mp4", &format!("-t 1 -metadata title={port}"), "2024-07-20");
    let script = format!(
        "#!/bin/bash
        true <input || exit 1
        true <'{folder}/a.mp4' && exit 2
        true >'{folder}/new' && exit 3
        true <>/dev/tcp/127.0.0.1/{port} && exit 4
        [[ $(ulimit -Hd) == 1048576 && $(ulimit -Ht) == 60 ]] || exit 5
        [[ $OF_THE_DAEMON ]] && exit 6
        echo 'Unsupported codec' >&2
        exit 42\n"
    );
    fs::write(work.join("ffmpeg"), script).expect("write file");
    fs::set_permissions(work.join("ffmpeg"), fs::Permissions::from_mode(0o755)).expect("set the mode");
    let node = NODE.daemon().environment("PATH", folder).environment("OF_THE_DAEMON", "1").start();
    node.json(["add", "--encrypt", "--name", "a.mp4", utf8(&work.join("a.mp4"))]);
    let client = MediaClient::new(&node);
    let refusal = client.get("/thumbnail/a.mp4").text();
    // Only a script that has passed all its checks gives this reason.
    assert!(refusal.contains("ffmpeg has no decoder"), "{refusal}");

    fs::remove_file(work.join("ffmpeg")).expect("remove file");
    install_converters(work.path());
    assert_eq!(pose(&client.get("/thumbnail/a.mp4")), "as drawn", "a program's failure is not cached");
    let video = fs::read(work.join("a.mp4")).expect("read file");
    for parent in [Path::new("/dev/shm"), &node.data_dir().join("tmp")] {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            assert!(!fs::read(entry.path().join("work/input")).is_ok_and(|left| left == video), "{entry:?} is left");
        }
    }
    Ok(())
}
