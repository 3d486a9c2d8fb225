//! Fails a test when a task of a simulated node panics.
//!
//! Both the tokio runtime and the driver of background workers survive a panic, so a broken invariant would otherwise
//! go unnoticed.

use std::{io::Write as _, panic, path::Path, process, sync::Once, thread};

/// The exit code of a failed test program.
const FAILED: i32 = 101;

/// Installs a panic hook that exits the process if non-test code of this workspace panics inside a tokio task.
pub(super) fn make_fatal() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if tokio::task::try_id().is_some() && panic.location().is_some_and(|place| is_unintended(place.file())) {
                let test = thread::current().name().unwrap_or_default().to_owned();
                // Write to stderr directly, because the test harness captures `eprintln!`, and that output would be
                // lost when the process exits.
                let _unread = writeln!(std::io::stderr(), "\n{test}: a node's task {panic}");
                process::exit(FAILED);
            }
            previous_hook(panic);
        }));
    });
}

/// Returns whether a panic in the source file `file` is a bug. Dependencies, whose paths are absolute, may panic on
/// damaged data, and tests and injected faults panic on purpose.
fn is_unintended(file: &str) -> bool {
    Path::new(file).is_relative() && !file.contains("tests") && !Path::new(file).ends_with("worker/faults.rs")
}
