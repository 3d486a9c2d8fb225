//! Tests that a command waits for a daemon that is starting, but not for a daemon that is not running.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
    thread,
};

use p2p_tests::process::{TIMEOUT, wait::check, wait_until};

use super::NODE;

#[test]
fn command_waits_as_long_as_the_start_takes() {
    let mut node = NODE.daemon().start();
    node.terminate();
    let mark = node.data_dir().join("starting");
    assert!(!mark.exists());
    // The `format` file is replaced by a named pipe, so the daemon's start blocks when it reads that file.
    let format = node.data_dir().join("format");
    let number = fs::read(&format).expect("read file");
    let aside = node.data_dir().join("aside");
    fs::rename(&format, &aside).expect("rename");
    assert!(Command::new("mkfifo").arg(&format).status().expect("mkfifo runs").success());

    let mut command = node.command(["ls"]);
    let restarting = thread::spawn(move || {
        node.restart();
        node
    });
    wait_until("the daemon is starting", TIMEOUT, || check(mark.exists(), "no mark"));
    let mut waiting = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut said = BufReader::new(waiting.stderr.take().expect("a pipe")).lines();
    let first = said.next().expect("a line").expect("text");

    let mut pipe = fs::File::create(&format).expect("the daemon reads it");
    fs::rename(&aside, &format).expect("rename");
    std::io::Write::write_all(&mut pipe, &number).expect("write");
    drop(pipe);
    let mut node = restarting.join().expect("it has started");
    assert!(waiting.wait().expect("it ends").success(), "{first}");
    assert!(first.contains("waiting for the daemon"), "{first}");

    node.kill();
    fs::write(&mark, "").expect("a kill can leave the mark");
    assert!(node.run(["ls"]).expect_code(3).stderr.contains("No daemon is running"));
}
