//! Manages the current process: its stack size, its resource usage, the signals that stop it, and the helper programs
//! that it runs.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{io::AsyncWriteExt as _, process::Command};

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;

/// Resource usage of this process.
#[derive(Clone, Copy, Default, Debug)]
pub struct ProcessStats {
    /// CPU time, in user mode and in the kernel.
    pub cpu: Duration,
    /// The size of the resident set (the working set on Windows).
    pub resident_bytes: u64,
    /// File descriptors, or on Windows handles of any kind.
    pub open_files: u64,
}

/// Builds the command for a helper program of the daemon. Dropping the child's handle kills it.
pub fn helper_command(path: &Path) -> Command {
    let mut program = Command::new(path);
    // A daemon without a console would otherwise open a console window for the helper.
    #[cfg(windows)]
    program.creation_flags(windows_sys::Win32::System::Threading::CREATE_NO_WINDOW);
    // The helper must not write to the daemon's standard output, which carries the `ready` line, nor see its join code.
    program.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true);
    program.env_remove("P2P_NODE_JOIN").env_remove("NOTIFY_SOCKET");
    program
}

/// Runs a helper program with `input` on its standard input. Returns the reason if it fails.
pub async fn run_helper(path: PathBuf, arguments: Vec<String>, input: String) -> Result<(), String> {
    let command = path.display();
    let mut program = helper_command(&path);
    program.args(arguments);
    let mut child = program.spawn().map_err(|why| format!("{command} cannot be started: {why}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        let _not_read = stdin.write_all(input.as_bytes()).await;
    }
    let status = child.wait().await.map_err(|why| why.to_string())?;
    if status.success() { Ok(()) } else { Err(format!("{command} failed with {status}")) }
}
