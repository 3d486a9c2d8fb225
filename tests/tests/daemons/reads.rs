//! Tests the memory use of reads through the daemon's socket.

use std::{fs, io::Read as _, process::Stdio};

use p2p_tests::process::ScratchDir;

use super::NODE;

#[test]
fn stalled_readers_share_one_read_ahead_and_block_no_other_reader() {
    let node = NODE.daemon().start();
    let work = ScratchDir::new("stalled");
    let file = work.join("film");
    let root = node.add_random(&file, 31, 24 << 20);
    let before = node.resident_memory();
    let stall = |_| {
        let mut reader = node.command(["cat", &root]).stdout(Stdio::piped()).spawn().expect("spawn");
        reader.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("read");
        reader
    };
    let stalled: Vec<_> = (0..40).map(stall).collect();
    node.assert_serves(&root, &file);
    assert!(node.run(["export", &root]).ok().stdout.len() > 24 << 20);
    let grown = node.resident_memory().saturating_sub(before);
    assert!(grown < 320 << 20, "{grown} bytes; 40 windows of 16 MiB are twice the limit");
    let content = fs::read(&file).expect("read");
    for (index, mut reader) in stalled.into_iter().enumerate() {
        // Closing a reader's pipe makes it exit.
        reader.stdout.take_if(|_| index % 20 != 0);
        let rest = reader.wait_with_output().expect("wait for child").stdout;
        assert!(index % 20 != 0 || rest == content[1..]);
    }
}
