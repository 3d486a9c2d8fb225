//! A machine's node has a user of its own, and others use it: their files are read and written with their rights.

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
use p2p_tests::process::{Output, Program, Scratch, isolate, reaper, text, tree, utf8};

use super::NODE;

/// Users and a group that no machine has.
const SERVICE: u32 = 61_001;
const GUEST: u32 = 61_002;
const STRANGER: u32 = 61_004;
const GROUP: u32 = 61_003;
/// Where a guest is to ask by hand, in a process of its own.
const ASK: &str = "P2P_TEST_ASK";

fn becomes(user: u32, group: u32) -> Vec<OsString> {
    let [user, group] = [user, group].map(|number| number.to_string());
    ["setpriv", "--reuid", &user, "--regid", &user, "--groups", &group].map(OsString::from).to_vec()
}

/// What `user` is answered; `group` is one that he is of.
fn asked<S: AsRef<OsStr>>(
    (user, group): (u32, u32),
    program: &Path,
    data_dir: &Path,
    words: impl IntoIterator<Item = S>,
) -> Output {
    let prefix = becomes(user, group);
    let mut command = Command::new(&prefix[0]);
    isolate(&mut command);
    command.args(&prefix[1..]).arg(program).arg("--data-dir").arg(data_dir).args(words).current_dir("/");
    Output::of(command)
}

/// Asks the socket that the environment names to write a file, where it does; then that is all that this process is for.
pub fn asks_by_hand() -> bool {
    let Some(socket) = env::var_os(ASK) else { return false };
    let body = r#"{"reference":"film","output":"/tmp/written-by-another","directory":"/tmp","force":true}"#;
    let length = body.len();
    let request = format!(
        "POST /v1/get HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let mut stream = UnixStream::connect(socket).expect("it lets the group in");
    stream.write_all(request.as_bytes()).expect("it listens");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers");
    println!("{answer}");
    true
}

pub fn test() -> Result<Completion, Failed> {
    let setpriv = Command::new("setpriv").arg("--version").output().is_ok_and(|output| output.status.success());
    if !rustix::process::geteuid().is_root() || !setpriv {
        return Ok(Completion::ignored_with("it needs root, to be several users, and setpriv"));
    }
    let work = Scratch::new("guests");
    let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("it is ours");
    open(reaper::root());
    open(work.path());
    let made_for = |name: &str, user: u32| {
        let path = work.join(name);
        fs::create_dir(&path).expect("fresh");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).expect("it is ours");
        chown(&path, Some(user), Some(user)).expect("root may");
        path
    };
    // Neither may look into where the tests are built.
    let copied = |path: &Path, name: &str| {
        let copy = work.join(name);
        fs::copy(path, &copy).expect("there is room");
        open(&copy);
        copy
    };
    let program = copied(Path::new(NODE.0), "p2p-node");
    let (home, var) = (made_for("home", GUEST), made_for("var", SERVICE));
    open(&var);
    let data_dir = var.join("node");
    let options = Program(Box::leak(utf8(&program).to_owned().into_boxed_str())).daemon();
    let group = GROUP.to_string();
    let options = options.data_dir(&data_dir).prefix(becomes(SERVICE, GROUP)).arguments(["--group", &group]);
    let node = options.start();

    // What only the guest can read goes in, and comes out as his.
    let private = home.join("private");
    tree::grow(&private, 77, 20);
    symlink("exact", private.join("another")).expect("fresh");
    let owned = Command::new("chown").arg("-Rh").arg(format!("{GUEST}:{GUEST}")).arg(&private).status();
    assert!(owned.is_ok_and(|status| status.success()));
    fs::set_permissions(private.join("exact"), fs::Permissions::from_mode(0o600)).expect("it is ours");
    let guest = (GUEST, GROUP);
    let added = asked(guest, &program, &data_dir, ["add", "--json", "--name", "film", utf8(&private)]).ok().json();
    let hashed = asked(guest, &program, &data_dir, ["add", "--json", "--only-hash", utf8(&private)]).ok().json();
    assert_eq!(added["cid"], hashed["cid"]);
    let copy = home.join("copy");
    let got = asked(guest, &program, &data_dir, ["get", "--json", "film", "-o", utf8(&copy)]).ok().json();
    assert_eq!((&got["cid"], text(&got["path"])), (&added["cid"], utf8(&copy).to_owned()));
    tree::assert_same(&private, &copy);
    assert_eq!(fs::metadata(copy.join("exact")).expect("it was written").uid(), GUEST);

    // Encrypted too, and by standard output.
    let file = private.join("over");
    let sealed = asked(guest, &program, &data_dir, ["add", "--json", "--encrypt", utf8(&file)]).ok().json();
    let reference = format!("{}#{}", text(&sealed["cid"]), text(&sealed["key"]));
    let opened = home.join("opened");
    asked(guest, &program, &data_dir, ["get", &reference, "-o", utf8(&opened)]).ok();
    tree::assert_same(&file, &opened);
    // A file of one chunk, and one with inner nodes.
    for (name, bytes) in [("short", 10), ("long", 1100 * 1024)] {
        let (source, copy) = (work.join(name), home.join(name));
        tree::noise_file(&source, 78, bytes);
        open(&source);
        asked(guest, &program, &data_dir, ["add", "--encrypt", "--chunker=size-1024", "--name", name, utf8(&source)])
            .ok();
        asked(guest, &program, &data_dir, ["get", name, utf8(&copy)]).ok();
        tree::assert_same(&source, &copy);
    }

    // An unreadable file keeps its last copy, in whichever form the name is typed.
    let mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("root may");
    let run = |words: &[&str]| asked(guest, &program, &data_dir, words);
    let nightly = ["add", "--keep-going", "--preserve", "--name", "Zu\u{308}rich", utf8(&private)];
    mode(&private.join(".hidden"), 0o555);
    run(&nightly).ok();
    mode(&file, 0);
    run(&nightly).expect(7);
    // Read-only directories are moved in, merged into and replaced.
    let back = home.join("Zürich");
    run(&["get", "Zürich", utf8(&home)]).ok();
    fs::remove_dir_all(back.join(".hidden")).expect("root may");
    for option in ["--merge", "--merge", "--force"] {
        assert!(run(&["get", "--json", "Zürich", utf8(&home), option]).ok().json()["aside"].is_null());
        tree::assert_same(&private, &back);
    }
    assert!(run(&["add", utf8(&var)]).ok().stderr.contains("own data directory"));

    // The node itself can read none of it, and writes nothing on a guest's word.
    node.run_json(["add", utf8(&private)]).failure(1, "failed");
    let own = copied(&env::current_exe().expect("it runs"), "asks");
    let prefix = becomes(GUEST, GROUP);
    let mut command = Command::new(&prefix[0]);
    command.args(&prefix[1..]).arg(own).env(ASK, data_dir.join("socket")).current_dir("/");
    let answer = Output::of(command).ok().text();
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");

    // Who is not of the group finds nothing.
    let refused = asked((STRANGER, STRANGER), &program, &data_dir, ["ls", "--json"]);
    refused.failure(6, "refused");
    // And a guest reads no key.
    let prefix = becomes(GUEST, GROUP);
    let read = Command::new(&prefix[0]).args(&prefix[1..]).arg("cat").arg(data_dir.join("network.toml")).output();
    assert!(read.is_ok_and(|output| !output.status.success() && output.stdout.is_empty()));
    Ok(Completion::Completed)
}
