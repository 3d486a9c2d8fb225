//! Provides the baseline for the mount benchmark: `rclone mount` connected to `rclone serve webdav` on a local folder.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use p2p_tests::{
    drive::local_command,
    process::{ScratchDir, utf8},
};

use crate::commands::{Server, command};

/// A server and its mount, both with empty caches. Dropping it unmounts and kills them.
pub struct RcloneMount {
    path: PathBuf,
    client: Server,
    _server: Server,
    // This directory holds rclone's cache, so it must be dropped after the processes.
    home: ScratchDir,
}

impl RcloneMount {
    /// Starts the server and the mount, and waits until `served` is mounted. `arguments` are passed to `rclone mount`.
    pub fn start(served: &Path, cache_mode: &str, arguments: &[String]) -> Self {
        let home = ScratchDir::new("rclone");
        let mut serve = local_command("rclone", home.path());
        serve.args(["serve", "webdav", "--addr", "127.0.0.1:0", utf8(served)]);
        let mut server = Server::start(serve, &home.join("serve.log"));
        let url = format!("http://{}/", server.wait_for_address());

        let path = home.join("mount");
        fs::create_dir(&path).expect("a writable directory");
        let mut mount = local_command("rclone", home.path());
        mount.args(["mount", ":webdav:", utf8(&path), "--webdav-url", &url, "--vfs-cache-mode", cache_mode]);
        mount.args(arguments);
        let client = Server::start(mount, &home.join("mount.log"));

        let mut mount = Self { path, client, _server: server, home };
        let device = |path: &Path| fs::metadata(path).expect("the directory exists").dev();
        mount.client.wait_until(|_| (device(&mount.path) != device(mount.home.path())).then_some(()));
        mount
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for RcloneMount {
    fn drop(&mut self) {
        // Unmounting fails harmlessly if rclone exited before it had mounted anything.
        let _ = command("fusermount3", ["-uz", utf8(&self.path)]).output();
    }
}
