//! Runs an rclone process that serves a remote through restic's REST protocol, using HTTP/2 on its standard input and
//! output.
//!
//! The process opens no port, so it needs no password, and it exits with the daemon even if the daemon is killed.

use std::{
    env,
    path::Path,
    process::Stdio,
    sync::{Arc, Mutex},
};

use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use p2p_node_platform::process::helper_command;
use p2p_node_util::{io_reason::reason, lock};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader},
    process::Child,
};
use tokio_util::task::AbortOnDropHandle;

use super::http::PacedRequestBody;
use crate::error::{BackupError, Result};

const MAX_LINE_BYTES: u64 = 4096;
/// Where Homebrew and MacPorts install rclone. The `PATH` of a macOS service includes none of these directories.
const MAC_PLACES: [&str; 3] = ["/opt/homebrew/bin/rclone", "/usr/local/bin/rclone", "/opt/local/bin/rclone"];

pub(super) struct RcloneServer {
    remote: String,
    process: tokio::sync::Mutex<RcloneProcess>,
    /// The last error in rclone's log. Its HTTP responses contain only a status code.
    complaint: Arc<Mutex<String>>,
}

impl RcloneServer {
    pub(super) async fn start(remote: String) -> Result<Self> {
        let complaint = Arc::default();
        let process = RcloneProcess::start(&remote, Arc::clone(&complaint)).await?.into();
        Ok(Self { remote, process, complaint })
    }

    /// Returns the connection to rclone, restarting it if it has exited without logging an error, as it does when the
    /// HTTP/2 handshake stalls for two seconds. A logged error, such as a refused login, would only recur.
    pub(super) async fn connection(&self) -> Result<SendRequest<PacedRequestBody>> {
        let mut process = self.process.lock().await;
        if process.requests.is_closed() && self.complaint().is_empty() {
            *process = RcloneProcess::start(&self.remote, self.complaint.clone()).await?;
        }
        Ok(process.requests.clone())
    }

    pub(super) fn complaint(&self) -> String {
        lock(&self.complaint).clone()
    }

    pub(super) fn forget_complaint(&self) {
        lock(&self.complaint).clear();
    }
}

struct RcloneProcess {
    requests: SendRequest<PacedRequestBody>,
    _child: Child,
    _driver: AbortOnDropHandle<()>,
}

impl RcloneProcess {
    async fn start(remote: &str, complaint: Arc<Mutex<String>>) -> Result<Self> {
        let failed = |why: String| BackupError::NoRclone(why);
        let mut command = helper_command(program());
        // Pass the remote through the environment, because it may contain keys and every user can see a process's
        // arguments.
        command.env("RCLONE_CONFIG_P2PNODETARGET_TYPE", "alias").env("RCLONE_CONFIG_P2PNODETARGET_REMOTE", remote);
        command.args(["serve", "restic", "--stdio", "--b2-hard-delete", "--ask-password=false", "p2pnodetarget:"]);
        // rclone 1.60 logs the reason for a 404 response only at this level.
        command.arg("--log-level=DEBUG").env_remove("RCLONE_VERBOSE").env_remove("RCLONE_QUIET");
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(|why| failed(reason(&why)))?;
        let (Some(input), Some(output), Some(log)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(failed("it has no pipes".to_owned()));
        };
        let pipes = TokioIo::new(tokio::io::join(output, input));
        let (requests, connection) =
            http2::handshake(TokioExecutor::new(), pipes).await.map_err(|why| failed(why.to_string()))?;
        let reading = keep_last_line(log, complaint);
        // A connection error can be ignored here, because the requests report it.
        let driver = tokio::spawn(async move { drop(tokio::join!(connection, reading)) });
        Ok(Self { requests, _child: child, _driver: AbortOnDropHandle::new(driver) })
    }
}

fn program() -> &'static Path {
    let is_in_path = || env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|it| it.join("rclone").exists());
    let places = if cfg!(target_os = "macos") && !is_in_path() { &MAC_PLACES[..] } else { &[] };
    places.iter().map(|place| Path::new(*place)).find(|place| place.exists()).unwrap_or(Path::new("rclone"))
}

/// Returns whether a log line gives the reason for a failure. Other debug lines are discarded, since they may contain
/// credentials.
fn is_complaint(line: &str) -> bool {
    let is_failure = ["ERROR", "CRITICAL", "Failed", "NOTICE: Failed", "Fatal"].iter().any(|it| line.starts_with(it));
    // Version 1.60 logs a failed listing as a dump of pointers.
    (is_failure || line.contains(" request error: ")) && !line.ends_with("object not found") && !line.contains(")(0x")
}

async fn keep_last_line(log: impl AsyncRead + Unpin, last: Arc<Mutex<String>>) {
    let mut log = BufReader::new(log);
    let mut line = Vec::new();
    let mut is_line_start = true;
    while (&mut log).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await.is_ok_and(|read| read > 0) {
        let text = String::from_utf8_lossy(&line);
        // Strip the leading timestamp, which would make each repetition of a failure look like a new one.
        let text = text.trim_start_matches(|c: char| c.is_ascii_digit() || "/: ".contains(c)).trim();
        // Skip every part of a line that the length limit has split, because a cut may fall inside a secret key.
        let is_line_end = line.ends_with(b"\n");
        if is_line_start && is_line_end && is_complaint(text) {
            text.trim_start_matches("DEBUG : ").clone_into(&mut lock(&last));
        }
        is_line_start = is_line_end;
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_part_of_an_overlong_line_is_kept() {
        let log = format!("ERROR : short\n{}cret request error: refused\n", "x".repeat(MAX_LINE_BYTES as usize));
        let last = Arc::default();
        keep_last_line(log.as_bytes(), Arc::clone(&last)).await;
        assert_eq!(*lock(&last), "ERROR : short");
    }
}
