//! Starts, stops and kills `p2p-node mount`.

use std::{
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::process::{Daemon, ScratchDir, TIMEOUT, reaper, wait::check, wait_until};

/// A mounted store. Dropping it kills the process and lazily unmounts the directory.
#[derive(Debug)]
pub struct Mount {
    child: Option<Child>,
    /// A shell that unmounts when its input closes, which also happens if the tests are killed.
    unmounter: Child,
    directory: PathBuf,
    output: ScratchDir,
}

impl Mount {
    /// Runs `mount DIRECTORY ARGS…` against `daemon`, and waits until it has mounted.
    #[track_caller]
    pub fn start(daemon: &Daemon, directory: &Path, args: &[&str]) -> Self {
        let mut command = daemon.command(["mount"]);
        command.arg(directory).args(args);
        Self::spawn(command, directory)
    }

    /// Runs a `command` that mounts on `directory`, and waits for its first line.
    ///
    /// # Panics
    /// If it exits or prints nothing in time.
    #[track_caller]
    pub fn spawn(mut command: Command, directory: &Path) -> Self {
        let output = ScratchDir::new("mount");
        command.stdout(File::create(output.join("stdout")).expect("create file"));
        command.stderr(File::create(output.join("stderr")).expect("create file"));
        let mut unmount = Command::new("sh");
        unmount.args(["-c", r#"read -r _; exec fusermount3 -uz "$0""#]).arg(directory);
        unmount.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let mut mount = Self {
            unmounter: unmount.spawn().expect("spawn sh"),
            child: Some(command.process_group(0).spawn().expect("spawn mount")),
            directory: directory.to_owned(),
            output,
        };
        reaper::register_process(mount.pid());
        wait_until("the store is mounted", TIMEOUT, || {
            assert_eq!(mount.try_wait(), None, "mount has ended");
            check(mount.stdout().ends_with('\n'), "no line yet")
        });
        mount
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.directory
    }

    /// Returns the process id.
    ///
    /// # Panics
    /// If the process has been waited for.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("mount runs").id()
    }

    /// Returns the standard output so far.
    pub fn stdout(&self) -> String {
        fs::read_to_string(self.output.join("stdout")).unwrap_or_default()
    }

    /// Returns the standard error so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.output.join("stderr")).unwrap_or_default()
    }

    /// Sends `signal`, and waits for the process to exit. If the process leaves the directory mounted, it stays mounted
    /// until `self` is dropped.
    #[track_caller]
    pub fn stop(&mut self, signal: Signal) -> ExitStatus {
        kill_process(Pid::from_child(self.child.as_ref().expect("mount runs")), signal).expect("send signal");
        self.wait()
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        wait_until("mount has ended", TIMEOUT, || self.try_wait().ok_or("still running"))
    }

    fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut().expect("mount runs").try_wait().expect("wait for mount")?;
        reaper::unregister_process(self.pid());
        self.child = None;
        Some(status)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
            reaper::unregister_process(child.id());
        }
        // `wait` closes the shell's standard input, which makes it unmount.
        let _ = self.unmounter.wait();
        if std::thread::panicking() {
            eprintln!("--- log of the mount on {}:\n{}", self.directory.display(), self.log());
        }
    }
}
