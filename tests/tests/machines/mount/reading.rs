//! Tests reads through the mount of a light laptop: what it fetches from a NAS, what it caches, and how it behaves when
//! the NAS is offline.

use std::{collections::BTreeSet, fs, ops::Range};

use p2p_tests::process::{Daemon, TIMEOUT, UserHome, tree, utf8, wait::check, wait_until};
use rustix::process::Signal;

use super::{MIB, mount_store, python::Python, wait_for_message};
use crate::NODE;

/// Returns a NAS that stores `files`, given as `name/file` paths with their sizes in bytes, and a laptop that has the
/// originals in its home directory.
fn nas_and_laptop(files: &[(&str, u64)]) -> (Daemon, UserHome) {
    let nas = NODE.daemon().arguments(["--replicas", "1"]).start();
    let options = NODE.daemon().capacity("256MiB").arguments(["--role", "light", "--replicas", "1"]);
    let laptop = UserHome::new(options.bootstrap(&nas).start(), "");
    laptop.node.wait_for_peers(1);
    let mut names = BTreeSet::new();
    for (seed, &(file, bytes)) in (1..).zip(files) {
        let (name, _) = file.split_once('/').expect("a file in a name");
        fs::create_dir_all(laptop.path(name)).expect("create dir");
        tree::write_random(&laptop.path(file), seed, bytes);
        names.insert(name);
    }
    for name in names {
        nas.json(["add", "--name", name, utf8(&laptop.path(name))]);
        wait_until("the laptop knows the name", TIMEOUT, || check(laptop.text("ls").contains(name), name));
    }
    (nas, laptop)
}

fn received(home: &UserHome) -> u64 {
    home.node.status()["transfers"]["received_bytes"].as_u64().expect("a number")
}

fn sent(home: &UserHome) -> u64 {
    home.node.status()["transfers"]["sent_bytes"].as_u64().expect("a number")
}

fn cached(home: &UserHome) -> u64 {
    home.node.status()["cache_bytes"].as_u64().expect("a number")
}

#[track_caller]
fn assert_below(bytes: u64, limit: u64) {
    assert!(bytes < limit, "{bytes} bytes, of {limit} allowed");
}

#[track_caller]
fn wait_for_bytes(what: &str, range: Range<u64>, count: impl Fn() -> u64) {
    wait_until(what, TIMEOUT, || {
        let bytes = count();
        check(range.contains(&bytes), format!("{bytes} is not in {range:?}"))
    });
}

pub fn traffic() -> Result<(), String> {
    let (nas, laptop) = nas_and_laptop(&[("films/long", 24 * MIB), ("films/poster", MIB / 2)]);
    let mount = mount_store(&laptop, &[]);
    let python = Python::start(&laptop);
    assert_eq!(laptop.shell("find Store -type f -printf '%f %s\\n' | sort"), "long 25165824\nposter 524288");
    assert_below(received(&laptop), MIB / 4);
    // `statvfs` must report the NAS's free space, which exceeds the laptop's capacity of 256 MiB.
    python.wait_for("df = os.statvfs('Store'); assert 256 * MIB < df.f_bavail * df.f_frsize <= 2048 * MIB, df");

    python.run("same(read('Store/films/long', 15 * MIB + 9, 100), read('films/long', 15 * MIB + 9, 100))");
    assert_below(received(&laptop), 3 * MIB / 2);

    // The change touches two chunks, and the NAS may fetch them while they are being sent.
    let before = received(&laptop);
    python.run(
        "change = random.Random(1).randbytes(MIB)
        for path in ['films/long', 'Store/films/long']:
            with open(path, 'r+b') as file:
                file.seek(20 * MIB + 1000)
                file.write(change)
        write('Store/films/done', b'yes')",
    );
    nas.wait_for_file("films/done", Some("yes"));
    nas.assert_serves("films/long", &laptop.path("films/long"));
    assert_below(received(&laptop) - before, 3 * MIB);
    assert_below(sent(&laptop), 5 * MIB);

    let before = received(&laptop);
    python.run(
        "film = open('Store/films/long', 'rb')
        same(b''.join(film.read(MIB // 16) for _ in range(40)), read('films/long', 0, 40 * MIB // 16))",
    );
    wait_for_bytes("it has read ahead", 4 * MIB..13 * MIB, || received(&laptop) - before);
    python.run("film.close()");

    drop(mount);
    let mount = mount_store(&laptop, &["--cache", "4MiB"]);
    laptop.shell("cmp films/long Store/films/long");
    wait_for_bytes("the cache is within its size", MIB..4 * MIB + 1, || cached(&laptop));

    // For a file that is too large for the cache, only the blocks that are read before read-ahead starts are cached.
    drop(mount);
    let _mount = mount_store(&laptop, &[]);
    laptop.shell("truncate -s 300M Store/films/long; cmp -n 24M films/long Store/films/long");
    assert_below(cached(&laptop), 9 * MIB);
    Ok(())
}

pub fn absent_holder() -> Result<(), String> {
    let files = ["films/seen", "films/slow", "films/never", "papers/pinned"].map(|file| (file, 2 * MIB));
    let (mut nas, mut laptop) = nas_and_laptop(&files);
    laptop.text("pin papers");
    let mount = mount_store(&laptop, &[]);
    laptop.shell("ls -l Store/films; cmp films/seen Store/films/seen");
    wait_for_bytes("the film is cached", 2 * MIB..u64::MAX, || cached(&laptop));

    // The test calls libc's `read` directly, because Python's own reads restart after a signal.
    let python = Python::start(&laptop);
    python.run(
        "signal.signal(signal.SIGINT, lambda *_: None)
        read_once = ctypes.CDLL(None, use_errno=True).read
        buffer = ctypes.create_string_buffer(100)
        slow = os.open('Store/films/slow', os.O_RDONLY)",
    );
    nas.signal(Signal::STOP);
    python.begin(
        "write('reading', b'')
        same(read_once(slow, buffer, 100), -1)
        same(errno.errorcode[ctypes.get_errno()], 'EINTR')",
    );
    laptop.wait_for(&format!("[ -e reading ] && grep '^State:.[SD]' /proc/{}/status", python.pid()));
    // These commands must not wait for the slow read. If they did, that read would fail with EIO before the signal is
    // sent.
    laptop.shell("ls -l Store/films; cmp films/seen Store/films/seen; cmp papers/pinned Store/papers/pinned");
    python.interrupt();
    python.finish();
    python.run("fails('EIO', os.read, slow, 100)");
    wait_for_message(&mount, "machine");
    nas.signal(Signal::CONT);
    python.wait_for("same(os.pread(slow, 100, 0), read('films/slow', 0, 100))");
    python.run("os.close(slow)");

    nas.kill();
    drop(mount);
    laptop.node.terminate();
    laptop.node.restart();
    let _mount = mount_store(&laptop, &[]);
    laptop.shell("cmp films/seen Store/films/seen; cmp papers/pinned Store/papers/pinned");
    python.run("fails('EIO', read, 'Store/films/never', 0, 100)");
    Ok(())
}
