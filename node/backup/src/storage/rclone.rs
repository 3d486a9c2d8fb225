//! An rclone process that serves a remote as restic's REST protocol, in HTTP/2 on its standard input and output.
//!
//! It opens no port, so it needs no password, and it ends with the daemon even after a kill.

use std::{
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
use crate::{BackupError, Result};

const MAX_LINE_BYTES: u64 = 4096;

pub(super) struct RcloneProcess {
    pub(super) requests: SendRequest<PacedRequestBody>,
    /// The last line of its log. Its answers have only a status.
    complaint: Arc<Mutex<String>>,
    _child: Child,
    _driver: AbortOnDropHandle<()>,
}

impl RcloneProcess {
    pub(super) async fn start(remote: String) -> Result<Self> {
        let failed = |why: String| BackupError::NoRclone(why);
        let mut command = helper_command(Path::new("rclone"));
        // A remote can have its keys inside. Every user sees the arguments, but not the environment.
        command.env("RCLONE_CONFIG_P2PNODETARGET_TYPE", "alias").env("RCLONE_CONFIG_P2PNODETARGET_REMOTE", remote);
        command.args(["serve", "restic", "--stdio", "--b2-hard-delete", "--ask-password=false", "p2pnodetarget:"]);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(|why| failed(reason(&why)))?;
        let (Some(input), Some(output), Some(log)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(failed("it has no pipes".to_owned()));
        };
        let pipes = TokioIo::new(tokio::io::join(output, input));
        let (requests, connection) =
            http2::handshake(TokioExecutor::new(), pipes).await.map_err(|why| failed(why.to_string()))?;
        let complaint = Arc::<Mutex<String>>::default();
        let reading = keep_last_line(log, complaint.clone());
        // The requests report a broken connection.
        let driver = tokio::spawn(async move { drop(tokio::join!(connection, reading)) });
        Ok(Self { requests, complaint, _child: child, _driver: AbortOnDropHandle::new(driver) })
    }

    pub(super) fn complaint(&self) -> String {
        lock(&self.complaint).clone()
    }
}

async fn keep_last_line(log: impl AsyncRead + Unpin, last: Arc<Mutex<String>>) {
    let mut log = BufReader::new(log);
    let mut line = Vec::new();
    while (&mut log).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await.is_ok_and(|read| read > 0) {
        let text = String::from_utf8_lossy(&line);
        // The date and time before it would make each failure a new one.
        let text = text.trim_start_matches(|c: char| c.is_ascii_digit() || "/: ".contains(c)).trim();
        // The rest of a line that was cut may begin in the middle of a key.
        if !text.is_empty() && line.ends_with(b"\n") && !text.starts_with("NOTICE") {
            text.clone_into(&mut lock(&last));
        }
        line.clear();
    }
}
