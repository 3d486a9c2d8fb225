//! Fails a test when a task of a simulated node panics.
//!
//! The runtime and the workers' driver both survive a panic, so a broken invariant would otherwise go unnoticed.

use std::{io::Write as _, panic, path::Path, process, sync::Once, thread};

/// The exit code of a failed test program.
const FAILED: i32 = 101;

/// Makes a panic of the product's own code in a task end the process.
pub(super) fn make_fatal() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if tokio::task::try_id().is_some() && panic.location().is_some_and(|place| is_unintended(place.file())) {
                let test = thread::current().name().unwrap_or_default().to_owned();
                // What `eprintln!` prints is captured, and would be lost with the process.
                let _unread = writeln!(std::io::stderr(), "\n{test}: a node's task {panic}");
                process::exit(FAILED);
            }
            previous_hook(panic);
        }));
    });
}

/// Libraries, whose paths are absolute, may panic on damaged data. Tests and injected faults panic on purpose.
fn is_unintended(file: &str) -> bool {
    Path::new(file).is_relative() && !file.contains("tests") && !Path::new(file).ends_with("worker/faults.rs")
}
