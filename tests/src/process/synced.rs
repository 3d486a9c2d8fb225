//! Observes the folders that a daemon syncs.

use serde_json::Value;

use super::{Daemon, TIMEOUT, wait::check, wait_until};

impl Daemon {
    /// Waits until the daemon's first synced folder is in `state`, and returns its line of `sync --json`.
    #[track_caller]
    pub fn wait_for_sync(&self, state: &str) -> Value {
        wait_until(&format!("the folder is {state}"), TIMEOUT, || {
            let line = self.json_lines(["sync"]).remove(0);
            if line["state"] == state { Ok(line) } else { Err(line) }
        })
    }

    /// Waits until `reference` is a file with this content, or with `None` until it does not exist.
    #[track_caller]
    pub fn wait_for_file(&self, reference: &str, content: Option<&str>) {
        wait_until(&format!("{reference} is {content:?}"), TIMEOUT, || {
            let read = self.run(["cat", reference]);
            check(content.map_or(read.code == 4, |content| read.code == 0 && read.text() == content), read)
        });
    }
}
