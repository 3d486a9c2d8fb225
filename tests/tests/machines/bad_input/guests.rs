//! Tests a node that runs as its own Unix user and serves other users. Their files must be read and written with their
//! own permissions.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    io::{Read as _, Write as _},
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _, chown, symlink},
        net::UnixStream,
    },
    path::Path,
    process::Command,
};

use libtest_mimic::{Completion, Failed};
use p2p_tests::process::{
    CommandOutput, Program, ScratchDir, TIMEOUT, isolate, reaper, segments, text, tree, utf8, wait::check, wait_until,
};

use super::NODE;

/// User and group ids that are unused on real machines.
const SERVICE: u32 = 61_001;
const GUEST: u32 = 61_002;
const NON_MEMBER: u32 = 61_004;
const GROUP: u32 = 61_003;
/// Environment variable that makes this binary send a raw request to the socket it names.
const RAW_REQUEST_VAR: &str = "P2P_TEST_ASK";

fn setpriv_prefix(user: u32, group: u32) -> Vec<OsString> {
    let [user, group] = [user, group].map(|number| number.to_string());
    ["setpriv", "--reuid", &user, "--regid", &user, "--groups", &group].map(OsString::from).to_vec()
}

/// Runs a command as `user` with the supplementary `group`.
fn run_as<S: AsRef<OsStr>>(
    (user, group): (u32, u32),
    program: &Path,
    data_dir: &Path,
    args: impl IntoIterator<Item = S>,
) -> CommandOutput {
    let prefix = setpriv_prefix(user, group);
    let mut command = Command::new(&prefix[0]);
    isolate(&mut command);
    // The client keeps its scan cache in the other user's home directory.
    command.envs(program.parent().map(|work| ("XDG_CACHE_HOME", work.join("home/.cache"))));
    command.args(&prefix[1..]).arg(program).arg("--data-dir").arg(data_dir).args(args).current_dir("/");
    CommandOutput::run(command)
}

/// Sends a raw `get` request if `RAW_REQUEST_VAR` is set. Returns `true` in that case, and the process should then
/// exit.
pub fn maybe_send_raw_request() -> bool {
    let Some(socket) = env::var_os(RAW_REQUEST_VAR) else { return false };
    let body = r#"{"reference":"film","output":"/tmp/written-by-another","directory":"/tmp","force":true}"#;
    let length = body.len();
    let request = format!(
        "POST /v3/get HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let mut stream = UnixStream::connect(socket).expect("connect");
    stream.write_all(request.as_bytes()).expect("write");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("read");
    println!("{response}");
    true
}

pub fn test() -> Result<Completion, Failed> {
    let setpriv = Command::new("setpriv").arg("--version").output().is_ok_and(|output| output.status.success());
    if !rustix::process::geteuid().is_root() || !setpriv {
        return Ok(Completion::ignored_with("needs root and setpriv"));
    }
    let work = ScratchDir::new("guests");
    let make_public = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("chmod");
    make_public(reaper::root());
    make_public(work.path());
    let create_owned_dir = |name: &str, user: u32| {
        let path = work.join(name);
        fs::create_dir(&path).expect("create dir");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).expect("chmod");
        chown(&path, Some(user), Some(user)).expect("chown");
        path
    };
    // The binaries are copied because the other users cannot access the build directory.
    let copy_binary = |path: &Path, name: &str| {
        let copy = work.join(name);
        fs::copy(path, &copy).expect("copy file");
        make_public(&copy);
        copy
    };
    let program = copy_binary(Path::new(NODE.0), "p2p-node");
    let (home, var) = (create_owned_dir("home", GUEST), create_owned_dir("var", SERVICE));
    make_public(&var);
    let data_dir = var.join("node");
    let options = Program(Box::leak(utf8(&program).to_owned().into_boxed_str())).daemon();
    let group = GROUP.to_string();
    let options = options.data_dir(&data_dir).prefix(setpriv_prefix(SERVICE, GROUP)).arguments(["--group", &group]);
    let node = options.fast_repair("4s").start();

    // Files that only the other user can read are added, and the retrieved copies belong to that user.
    let private = home.join("private");
    tree::generate(&private, 77, 20);
    symlink("exact", private.join("another")).expect("symlink");
    let owned = Command::new("chown").arg("-Rh").arg(format!("{GUEST}:{GUEST}")).arg(&private).status();
    assert!(owned.is_ok_and(|status| status.success()));
    fs::set_permissions(private.join("exact"), fs::Permissions::from_mode(0o600)).expect("chmod");
    let guest = (GUEST, GROUP);
    let added = run_as(guest, &program, &data_dir, ["add", "--json", "--name", "film", utf8(&private)]).ok().json();
    let hashed = run_as(guest, &program, &data_dir, ["add", "--json", "--only-hash", utf8(&private)]).ok().json();
    assert_eq!(added["cid"], hashed["cid"]);
    let copy = home.join("copy");
    let got = run_as(guest, &program, &data_dir, ["get", "--json", "film", "-o", utf8(&copy)]).ok().json();
    assert_eq!((&got["cid"], text(&got["path"])), (&added["cid"], utf8(&copy).to_owned()));
    tree::assert_same(&private, &copy);
    assert_eq!(fs::metadata(copy.join("exact")).expect("metadata").uid(), GUEST);

    let refused = run_as(guest, &program, &data_dir, ["backup", "add", "usb", utf8(&var.join("usb"))]).expect_code(6);
    assert!(refused.stderr.contains("can add a backup") && refused.stderr.contains("sudo"), "{refused}");

    // `get` reports a lost file by name, and still retrieves the other files.
    let photos = work.join("photos");
    fs::create_dir(&photos).expect("create dir");
    tree::write_random(&photos.join("lost"), 900_001, 5000);
    tree::write_random(&photos.join("whole"), 900_002, 5000);
    node.run(["add", "--name", "photos", utf8(&photos)]).ok();
    segments::corrupt(&node, &photos.join("lost"), &[100]);
    let rescued = home.join("rescued");
    let stopped =
        run_as(guest, &program, &data_dir, ["get", "--json", "photos", utf8(&rescued)]).failure(4, "not_found");
    assert!(stopped.contains("photos/lost") && stopped.contains("--keep-going"), "{stopped}");
    let got = run_as(guest, &program, &data_dir, ["get", "--json", "--keep-going", "photos", utf8(&rescued)]);
    assert_eq!(got.expect_code(7).json()["skipped"][0]["path"], "lost");
    fs::remove_file(photos.join("lost")).expect("remove file");
    tree::assert_same(&photos, &rescued);
    assert!(node.run(["verify", "photos"]).expect_code(1).text().contains("photos/lost"));
    node.run(["rm", "--now", "photos"]).ok();

    // The other user has a separate scan cache, and rereads the files if their chunks have been deleted.
    assert!(home.join(".cache/p2p-node-scans").is_dir());
    let add_again =
        || run_as(guest, &program, &data_dir, ["add", "--json", "--name", "film", utf8(&private)]).ok().json();
    assert_eq!(add_again()["chunks"], added["chunks"]);
    node.run(["rm", "--now", "film"]).ok();
    wait_until("the tree is freed", TIMEOUT, || check(node.status()["chunks"] == 0, "chunks are left"));
    assert_eq!(add_again()["chunks_new"], added["chunks"]);
    node.run(["verify", "film"]).ok();

    // Encrypted content works too.
    let file = private.join("over");
    let sealed = run_as(guest, &program, &data_dir, ["add", "--json", "--encrypt", utf8(&file)]).ok().json();
    let reference = format!("{}#{}", text(&sealed["cid"]), text(&sealed["key"]));
    let opened = home.join("opened");
    run_as(guest, &program, &data_dir, ["get", &reference, "-o", utf8(&opened)]).ok();
    tree::assert_same(&file, &opened);
    // One file is a single chunk, and the other has inner nodes.
    for (name, bytes) in [("short", 10), ("long", 1100 * 1024)] {
        let (source, copy) = (work.join(name), home.join(name));
        tree::write_random(&source, 78, bytes);
        make_public(&source);
        run_as(guest, &program, &data_dir, ["add", "--encrypt", "--chunker=size-1024", "--name", name, utf8(&source)])
            .ok();
        run_as(guest, &program, &data_dir, ["get", name, utf8(&copy)]).ok();
        tree::assert_same(&source, &copy);
        // The other user does not have the key, but the scan cache lets the client reuse the chunks of the old file.
        fs::File::options().append(true).open(&source).and_then(|mut file| file.write_all(b"more")).expect("append");
        run_as(guest, &program, &data_dir, ["add", "--encrypt", "--chunker=size-1024", "--name", name, utf8(&source)])
            .ok();
        let got = run_as(guest, &program, &data_dir, ["get", "--json", name, utf8(&copy)]).ok().json();
        assert!(got["from"][node.peer_id()].as_u64().is_some_and(|bytes| bytes < 100_000), "{got}");
        tree::assert_same(&source, &copy);
    }

    // An unreadable file keeps its previous content, whichever Unicode form the entry's name is typed in.
    let mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("chmod");
    let run = |args: &[&str]| run_as(guest, &program, &data_dir, args);
    let nightly = ["add", "--keep-going", "--preserve", "--name", "Zu\u{308}rich", utf8(&private)];
    mode(&private.join(".hidden"), 0o555);
    run(&nightly).ok();
    mode(&file, 0);
    run(&nightly).expect_code(7);
    // Read-only directories are moved in, updated, merged into and replaced.
    let restored = home.join("Zürich");
    run(&["get", "Zürich", utf8(&home)]).ok();
    fs::write(private.join(".hidden/later"), "later").expect("write file");
    make_public(&private.join(".hidden/later"));
    run(&nightly).expect_code(7);
    run(&["get", "Zürich", utf8(&home)]).ok();
    tree::assert_same(&private, &restored);
    fs::remove_dir_all(restored.join(".hidden")).expect("remove dir");
    for option in ["--merge", "--merge", "--force"] {
        assert!(run(&["get", "--json", "Zürich", utf8(&home), option]).ok().json()["aside"].is_null());
        tree::assert_same(&private, &restored);
    }
    assert!(run(&["add", utf8(&var)]).ok().stderr.contains("own data directory"));

    // The daemon cannot read the other user's files, and refuses to write files at that user's request.
    node.run_json(["add", utf8(&private)]).failure(1, "failed");
    let test_binary = copy_binary(&env::current_exe().expect("current exe"), "asks");
    let prefix = setpriv_prefix(GUEST, GROUP);
    let mut command = Command::new(&prefix[0]);
    command.args(&prefix[1..]).arg(test_binary).env(RAW_REQUEST_VAR, data_dir.join("socket")).current_dir("/");
    let response = CommandOutput::run(command).ok().text();
    assert!(response.starts_with("HTTP/1.1 403 "), "{response}");

    // Users outside the group are refused.
    let refused = run_as((NON_MEMBER, NON_MEMBER), &program, &data_dir, ["ls", "--json"]);
    refused.failure(6, "refused");
    // The other user cannot read the network key.
    let prefix = setpriv_prefix(GUEST, GROUP);
    let read = Command::new(&prefix[0]).args(&prefix[1..]).arg("cat").arg(data_dir.join("network.toml")).output();
    assert!(read.is_ok_and(|output| !output.status.success() && output.stdout.is_empty()));
    Ok(Completion::Completed)
}
