//! This process: its stack, its resources, the signals that stop it, and the programs that it runs.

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
    /// Processor time, in the program and in the kernel.
    pub cpu: Duration,
    /// The resident or working set.
    pub resident_bytes: u64,
    /// File descriptors, or on Windows handles of any kind.
    pub open_files: u64,
}

/// Prepares a program that works for the daemon. Dropping its handle ends it.
pub fn helper_command(path: &Path) -> Command {
    let mut program = Command::new(path);
    // A daemon without a console would otherwise open a window for it.
    #[cfg(windows)]
    program.creation_flags(windows_sys::Win32::System::Threading::CREATE_NO_WINDOW);
    // The daemon's standard output is for its `ready` line, and its join code is not for others.
    program.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true);
    program.env_remove("P2P_NODE_JOIN").env_remove("NOTIFY_SOCKET");
    program
}

/// Runs a program for the daemon with `input` on its standard input, and says why if it fails.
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
