//! Counts the system calls, written bytes and allocated bytes of a file transfer. Unlike time, these do not depend on
//! the machine, so they reveal smaller frames, double writes and extra buffers.

use std::{collections::BTreeMap, fs};

use p2p_tests::process::{Daemon, ScratchDir, text, tree, utf8};

use super::NODE;

/// Size of the transferred file in MiB.
const FILE_MIB: u64 = 128;

/// I/O counters of a process.
#[derive(Clone, Copy, Debug)]
struct IoCounters {
    /// Write system calls: to files, to sockets, and to wake threads.
    writes: u64,
    /// Bytes passed to write calls.
    written_bytes: u64,
    /// Bytes destined for the disk.
    disk_bytes: u64,
}

impl IoCounters {
    fn read(node: &Daemon) -> Self {
        let counts = fs::read_to_string(format!("/proc/{}/io", node.pid())).expect("read");
        let counts: BTreeMap<&str, u64> = counts
            .lines()
            .filter_map(|line| line.split_once(": "))
            .map(|(name, count)| (name, count.parse().expect("a number")))
            .collect();
        Self { writes: counts["syscw"], written_bytes: counts["wchar"], disk_bytes: counts["write_bytes"] }
    }

    /// Runs `work` and returns the growth of `node`'s counters per MiB of the file.
    fn measure(node: &Daemon, what: &str, work: impl FnOnce()) -> Self {
        let before = Self::read(node);
        work();
        let after = Self::read(node);
        let per_mib = |count: fn(&Self) -> u64| (count(&after) - count(&before)) / FILE_MIB;
        let counts = Self {
            writes: per_mib(|counts| counts.writes),
            written_bytes: per_mib(|counts| counts.written_bytes),
            disk_bytes: per_mib(|counts| counts.disk_bytes),
        };
        println!("{what}, for each MiB: {counts:?}");
        counts
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's /proc")]
fn transfer_uses_few_syscalls_and_writes_once() {
    let work = ScratchDir::new("counts");
    let counted = ["holder", "reader"].map(|name| work.join(name));
    let [holder_path, reader_path] = counted.each_ref().map(|path| utf8(path));
    let mut holder = NODE.daemon().environment("P2P_TEST_ALLOCATED", holder_path).start();
    let reader = NODE.daemon().environment("P2P_TEST_ALLOCATED", reader_path).capacity("0").bootstrap(&holder);
    let mut reader = reader.start();
    reader.wait_for_peers(1);
    let (file, copy) = (work.join("file"), work.join("copy"));
    tree::write_random(&file, 91, FILE_MIB << 20);
    let mut root = String::new();
    let added = IoCounters::measure(&holder, "add", || {
        root = text(&holder.json(["add", "--replicas", "1", utf8(&file)])["cid"]);
    });
    let mut received = None;
    let sent = IoCounters::measure(&holder, "get (holder)", || {
        received = Some(IoCounters::measure(&reader, "get (reader)", || drop(reader.get(&root, &copy))));
    });
    let received = received.expect("reader counters");
    assert!(fs::read(&file).expect("read") == fs::read(&copy).expect("read"));
    for IoCounters { writes, written_bytes, disk_bytes } in [added, sent, received] {
        // A MiB takes 16 frames. The other writes wake threads, and are more frequent on a busy machine.
        assert!(writes <= 64, "{writes} calls");
        assert!(written_bytes <= 1_100_000, "{written_bytes} bytes were written for each MiB");
        assert!(disk_bytes <= 1_150_000, "{disk_bytes} bytes went to the disk for each MiB");
    }
    // Each node allocates memory for the chunk and its TLS records, and the holder does so twice. Buffers that could
    // not be reused add up to 0.9 times the file size. One more buffer per chunk would exceed these limits.
    for (node, path, limit) in [(&mut reader, &counted[1], 2.5), (&mut holder, &counted[0], 3.5)] {
        assert!(node.terminate().0.success());
        let bytes: u64 = fs::read_to_string(path).expect("read").parse().expect("a number");
        let ratio = bytes as f64 / (FILE_MIB << 20) as f64;
        println!("allocated, of the file's bytes: {ratio:.2}");
        assert!(ratio <= limit, "{ratio:.2} times the file was allocated");
    }
}
