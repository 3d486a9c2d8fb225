//! Clients for a daemon's WebDAV and restic frontends. They send raw HTTP requests, or run third-party programs such as
//! rclone and restic.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use sha2::{Digest as _, Sha256};

use crate::{
    http::{Response, request},
    process::{Daemon, text},
};

/// The address and password of a daemon's HTTP server.
#[derive(Clone, Debug)]
pub struct DriveClient {
    /// Where the server listens.
    pub address: SocketAddr,
    /// The password that is sent.
    pub password: String,
}

impl DriveClient {
    /// Asks a daemon for its address and token.
    #[track_caller]
    pub fn new(node: &Daemon) -> Self {
        Self::of(&node.json(["web"]))
    }

    /// Creates a client from the output of `web --json`.
    #[track_caller]
    pub fn of(link: &serde_json::Value) -> Self {
        let address = text(&link["url"]).split('/').nth(2).and_then(|address| address.parse().ok());
        Self { address: address.expect("an address"), password: text(&link["token"]) }
    }

    /// Returns a client with the secret that `web --password SCOPE` prints.
    #[track_caller]
    pub fn with_password(node: &Daemon, scope: &str) -> Self {
        Self { password: node.run(["web", "--password", scope]).ok().text().trim().to_owned(), ..Self::new(node) }
    }

    /// Sends a request with the password.
    #[track_caller]
    pub fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("anyone:{}", self.password)));
        request(self.address, method, path, &[&[("Authorization", basic.as_str())], headers].concat(), body)
    }

    /// Sends a request such as `PUT docs/a.txt` below `/dav/`, and checks the status of its response.
    #[track_caller]
    pub fn dav(&self, line: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>, status: u16) -> Response {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let response = self.request(method, &format!("/dav/{path}"), headers, body.as_ref());
        assert_eq!(response.status, status, "{line}: {}", response.text());
        response
    }

    /// Returns the address of the restic repository `name`, with the password.
    pub fn repository(&self, name: &str) -> String {
        format!("rest:http://restic:{}@{}/restic/{name}/", self.password, self.address)
    }

    /// Builds a restic command for the repository `name`. It runs in `directory`, and uses no cache.
    pub fn restic(&self, name: &str, directory: &Path, arguments: &[&str]) -> Command {
        let mut command = local_command("restic", directory);
        command.env("RESTIC_PASSWORD", "test").args(["--no-cache", "-r", &self.repository(name)]).args(arguments);
        command
    }

    /// Builds an rclone command in which `drive:` is this server. It runs in `directory`.
    pub fn rclone(&self, directory: &Path, arguments: &[&str]) -> Command {
        let mut command = local_command("rclone", directory);
        let url = format!("http://{}/dav/", self.address);
        for (name, value) in
            [("TYPE", "webdav"), ("URL", &url), ("VENDOR", "owncloud"), ("BEARER_TOKEN", &self.password)]
        {
            command.env(format!("RCLONE_CONFIG_DRIVE_{name}"), value);
        }
        command.args(arguments);
        command
    }
}

/// Builds a command that has its home in `directory`, and uses no proxy.
pub fn local_command(program: &str, directory: &Path) -> Command {
    // With a bare name and a changed PATH, the standard library would fork the whole test process.
    let mut command = Command::new(find_program(program).unwrap_or_else(|| program.into()));
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("HOME", directory).env("TMPDIR", directory).env("LC_ALL", "C.UTF-8").current_dir(directory);
    command
}

/// Returns the first of `programs` that is not installed.
pub fn missing_program<'a>(programs: &[&'a str]) -> Option<&'a str> {
    programs.iter().copied().find(|program| find_program(program).is_none())
}

fn find_program(program: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories).map(|directory| directory.join(program)).find(|path| path.is_file())
}

/// Returns the name that restic gives to a file with this `content`.
pub fn restic_id(content: impl AsRef<[u8]>) -> String {
    Sha256::digest(content).iter().map(|byte| format!("{byte:02x}")).collect()
}
