//! Small disks for full-disk and power-cut tests: a tmpfs, or an ext4, exFAT or NTFS image.
//!
//! Each is mounted in a private mount namespace, which a sleeping process keeps alive, and is unmounted when that
//! process exits. Needs root and util-linux (`unshare`, `nsenter`).

use std::{
    ffi::{OsStr, OsString},
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use super::{DaemonOptions, ScratchDir, reaper};

/// A disk of a few MiB.
#[derive(Debug)]
pub struct SmallDisk {
    holder: Child,
    path: PathBuf,
    _scratch: ScratchDir,
}

impl SmallDisk {
    /// Mounts a tmpfs of `mebibytes`, or returns the reason why it cannot.
    pub fn new(mebibytes: u32) -> Result<Self, String> {
        Self::mount(r#"mount -t tmpfs -o size="$1"m none "$0""#, mebibytes.to_string().as_ref())
    }

    /// Mounts the ext4 image `file`, or returns the reason why it cannot. Journal commits are delayed, so a copy of the
    /// image shows the state after a power cut.
    pub fn image(file: &Path) -> Result<Self, String> {
        Self::mount(r#"mount -t ext4 -o loop,commit=300 "$1" "$0""#, file.as_os_str())
    }

    /// Formats `file` as 32 MiB of exFAT and mounts it with FUSE, or returns the reason why it cannot.
    pub fn exfat(file: &Path) -> Result<Self, String> {
        // A loop device that is detached while open is released when its last user closes it.
        let mount = r#"mkfs.exfat "$1" && l=$(losetup -f --show "$1") &&
            { mount.exfat-fuse "$l" "$0"; losetup -d "$l"; mountpoint "$0"; }"#;
        Self::fuse(mount, file).map_err(|reason| format!("{reason}; exFAT also needs exfatprogs and exfat-fuse"))
    }

    /// Formats `file` as 32 MiB of NTFS and mounts it with the Windows rules for file names.
    pub fn ntfs(file: &Path) -> Result<Self, String> {
        let mount = r#"mkntfs -F -Q "$1" && lowntfs-3g -o ignore_case,windows_names "$1" "$0""#;
        Self::fuse(mount, file).map_err(|reason| format!("{reason}; NTFS also needs ntfs-3g"))
    }

    /// Pools two tmpfs file systems with mergerfs and its default policy. They are mounted as `large` and `small` in
    /// the empty directory `branches`, and the script `setup` runs there before the pool is mounted.
    pub fn mergerfs(branches: &Path, setup: &str) -> Result<Self, String> {
        let mount = format!(
            r#"(cd "$1" && mkdir large small && mount -t tmpfs -o size=64m none large && mount -t tmpfs -o size=32m none small &&
            {setup} && mergerfs -o minfreespace=1M,allow_other "$1/large:$1/small" "$0") >/dev/null"#
        );
        Self::mount(&mount, branches.as_os_str()).map_err(|reason| format!("{reason}; a pool also needs mergerfs"))
    }

    /// Mounts a FUSE image. The driver exits when the mount point is removed, which unmounts it in every namespace. It
    /// must not be killed: as the last process of its namespace it would deadlock on its own unmount request.
    fn fuse(mount: &str, file: &Path) -> Result<Self, String> {
        Self::mount(&format!(r#"truncate -s 32M "$1" && ({mount}) >/dev/null"#), file.as_os_str())
    }

    fn mount(command: &str, argument: &OsStr) -> Result<Self, String> {
        let scratch = ScratchDir::new("disk");
        let path = scratch.path().to_owned();
        let script = format!("{command} && echo mounted && exec sleep 86400");
        let mut holder = Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .arg(&path)
            .arg(argument)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| format!("a small disk needs unshare: {error}"))?;
        reaper::register_process(holder.id());
        let mut line = String::new();
        let pipe = holder.stdout.take().map(BufReader::new);
        let read = pipe.map(|mut pipe| pipe.read_line(&mut line));
        let disk = Self { holder, path, _scratch: scratch };
        if !matches!(read, Some(Ok(1..))) || line.trim() != "mounted" {
            return Err("mounting a small disk needs root, and a disk image also needs a loop device".into());
        }
        let entered = disk.enter(Command::new("nsenter")).arg("true").status();
        if !entered.is_ok_and(|status| status.success()) {
            return Err("a small disk needs nsenter".into());
        }
        Ok(disk)
    }

    /// Returns the mount point, as seen inside the namespace.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a path to the disk from outside the namespace, through `/proc`. Using it needs root.
    pub fn external_path(&self) -> PathBuf {
        let mut path = OsString::from(format!("/proc/{}/root", self.holder.id()));
        path.push(&self.path);
        path.into()
    }

    /// Makes a daemon run in the disk's namespace, with its data directory on the disk.
    #[must_use]
    pub fn on(&self, options: DaemonOptions) -> DaemonOptions {
        let namespace = self.namespace();
        options.data_dir(self.path.join("d")).prefix(["nsenter".into(), namespace])
    }

    /// Makes a daemon run in the disk's namespace, with its data directory elsewhere.
    #[must_use]
    pub fn visible_to(&self, options: DaemonOptions) -> DaemonOptions {
        let namespace = self.namespace();
        options.prefix(["nsenter".into(), namespace])
    }

    /// Runs a shell command in the disk's top directory. Returns whether it succeeded, and its stdout.
    pub fn shell(&self, line: &str) -> (bool, String) {
        let mut command = self.enter(Command::new("nsenter"));
        let output = command.args(["sh", "-c", r#"cd "$0" && eval "$1""#]).arg(&self.path).arg(line).output();
        output.map_or_else(
            |error| (false, error.to_string()),
            |output| (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned()),
        )
    }

    /// Returns the `nsenter` argument for the disk's namespace.
    pub fn namespace(&self) -> OsString {
        format!("--mount=/proc/{}/ns/mnt", self.holder.id()).into()
    }

    fn enter(&self, mut command: Command) -> Command {
        command.arg(self.namespace());
        command
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
        reaper::unregister_process(self.holder.id());
    }
}
