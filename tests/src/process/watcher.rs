//! Runs `watch --json` and reads its updates.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
    time::Duration,
};

use serde_json::Value;

use super::{Daemon, TIMEOUT, reaper};

/// Time to wait for an update that was just triggered, before the test triggers another.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// A running `watch --json` command, killed on drop.
#[derive(Debug)]
pub struct Watcher {
    child: Child,
    lines: Receiver<String>,
}

impl Watcher {
    /// Starts watching `node` from position `since`, or else from whenever the command connects.
    ///
    /// # Panics
    /// If the command cannot be run.
    #[track_caller]
    pub fn start(node: &Daemon, since: Option<u64>) -> Self {
        let mut command = node.command(["watch", "--json"]);
        if let Some(since) = since {
            command.arg("--since").arg(since.to_string());
        }
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("spawn");
        reaper::register_process(child.id());
        let pipe = child.stdout.take().expect("piped stdio");
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            BufReader::new(pipe).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    /// Returns the next update if it arrives within 500 ms.
    #[track_caller]
    pub fn try_next(&self) -> Option<Value> {
        self.lines.recv_timeout(SHORT_TIMEOUT).ok().map(|line| parse(&line))
    }

    /// Waits for the next `count` updates.
    #[track_caller]
    pub fn next(&self, count: usize) -> Vec<Value> {
        self.next_except(count, "")
    }

    /// Waits for the next `count` updates, skipping updates of `name`.
    ///
    /// # Panics
    /// If they do not arrive.
    #[track_caller]
    pub fn next_except(&self, count: usize, name: &str) -> Vec<Value> {
        let events = std::iter::repeat_with(|| parse(&self.lines.recv_timeout(TIMEOUT).expect("an update is told")));
        events.filter(|event| event["name"] != name).take(count).collect()
    }
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        reaper::unregister_process(self.child.id());
    }
}
