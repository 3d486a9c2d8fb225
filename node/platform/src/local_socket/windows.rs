//! Creates and connects to the local API's named pipe. Its DACL admits only the current user, and clients on other
//! machines are rejected.
//!
//! Any user can create a pipe with any name, but cannot make another user its owner, so both ends check the owner. A
//! pipe instance is closed and never disconnected, because disconnecting would discard data that the client has not
//! read yet.

#![allow(unsafe_code)]

use std::{
    io,
    os::windows::io::AsRawHandle,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::{
    net::windows::named_pipe::{ClientOptions, NamedPipeClient, NamedPipeServer, ServerOptions},
    sync::Mutex,
    time::{Instant, sleep},
};
use windows_sys::Win32::{Foundation::ERROR_PIPE_BUSY, Security::SECURITY_ATTRIBUTES};

use super::{LocalConnectError, LocalUser, already_served, foreign_listener, unknown_user};
use crate::{
    error::{PlatformError, Result},
    privacy::windows::{AccessList, OwnerOnly, user_sid},
};

/// The daemon's end of a connection.
pub type AcceptedStream = NamedPipeServer;
/// A command's end of a connection.
pub type ConnectedStream = NamedPipeClient;

/// The pipe's buffer size. A 256 KiB response fits whole, which avoids wake-ups for parts of it.
const BUFFER_BYTES: u32 = 256 * 1024;
/// The pause before a client retries a busy pipe. A pipe has no backlog, so it is busy from one client's arrival until
/// the daemon has created the next instance.
const BUSY_PAUSE: Duration = Duration::from_millis(5);
/// How long a client retries a busy pipe. It equals the time that a command waits for the start of a response.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// A listening pipe.
#[derive(Debug)]
pub struct ApiSocket {
    path: PathBuf,
    /// The pipe instance for the next client. One always exists, so the name is never free for another user to take.
    waiting: Mutex<NamedPipeServer>,
}

impl ApiSocket {
    /// Creates the pipe of the absolute path `data_dir`. The caller holds the directory's lock.
    pub async fn bind(data_dir: &Path) -> Result<Self> {
        let path = pipe_path(data_dir);
        // Detect a running daemon by connecting. `FILE_FLAG_FIRST_PIPE_INSTANCE` would also fail while a client still
        // holds an instance from an earlier daemon.
        if ClientOptions::new().open(&path).and_then(|pipe| is_own(&pipe)).unwrap_or(false) {
            return Err(already_served(&path));
        }
        let cannot = |why| PlatformError::failed(format!("Cannot create the pipe {}: {why}", path.display()));
        let first = create_instance(&path).map_err(cannot)?;
        if !is_own(&first).map_err(cannot)? {
            return Err(foreign_listener(&path).hint("stop that process, or use a different --data-dir"));
        }
        Ok(Self { path, waiting: Mutex::new(first) })
    }

    /// Always fails, because the pipe cannot be shared with a group on Windows.
    pub fn share(&mut self, _data_dir: &Path, _group: &str, _id: Option<u32>) -> Result<()> {
        Err(PlatformError::usage("--group is not available on Windows")
            .hint("omit --group; each user can run their own daemon"))
    }

    /// The pipe's name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Accepts the next connection. Cancel-safe.
    pub async fn accept(&self) -> io::Result<(AcceptedStream, LocalUser)> {
        let mut waiting = self.waiting.lock().await;
        let connected = waiting.connect().await;
        // Replace the instance even if its connection has failed.
        let stream = std::mem::replace(&mut *waiting, create_instance(&self.path)?);
        connected.map(|()| (stream, LocalUser::Owner))
    }
}

/// Connects to the daemon of `data_dir` and returns whether it runs as this user, which it always does.
pub async fn connect(data_dir: &Path) -> Result<(ConnectedStream, bool), LocalConnectError> {
    let path = pipe_path(data_dir);
    let deadline = Instant::now() + BUSY_TIMEOUT;
    let stream = loop {
        // The default options let the server identify this user, but not act as this user.
        match ClientOptions::new().open(&path) {
            Err(why) if why.raw_os_error() == Some(ERROR_PIPE_BUSY as i32) && Instant::now() < deadline => {
                sleep(BUSY_PAUSE).await
            }
            opened => break opened?,
        }
    };
    if !is_own(&stream).map_err(unknown_user)? {
        return Err(LocalConnectError::Untrusted(foreign_listener(&path)));
    }
    Ok((stream, true))
}

/// Returns the pipe's name, which is the same for every spelling of `data_dir`.
fn pipe_path(data_dir: &Path) -> PathBuf {
    // Some RAM disks cannot resolve paths.
    let resolved = crate::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let spelling = PathBuf::from_iter(resolved.components()).to_string_lossy().to_lowercase();
    format!(r"\\.\pipe\p2p-node-{}", &blake3::hash(spelling.as_bytes()).to_hex()[..32]).into()
}

fn create_instance(path: &Path) -> io::Result<NamedPipeServer> {
    let descriptor = OwnerOnly::new()?;
    let mut attributes = SECURITY_ATTRIBUTES {
        nLength: size_of::<SECURITY_ATTRIBUTES>() as u32,
        lpSecurityDescriptor: descriptor.as_ptr(),
        bInheritHandle: 0,
    };
    let mut options = ServerOptions::new();
    options.reject_remote_clients(true).in_buffer_size(BUFFER_BYTES).out_buffer_size(BUFFER_BYTES);
    // SAFETY: the attributes and their descriptor outlive the call.
    unsafe { options.create_with_security_attributes_raw(path, (&raw mut attributes).cast()) }
}

fn is_own(pipe: &impl AsRawHandle) -> io::Result<bool> {
    Ok(AccessList::of(pipe)?.owner == Some(user_sid()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_pipe_admits_its_user_alone_under_any_spelling() {
        let directory = tempfile::tempdir().expect("a directory");
        let _socket = ApiSocket::bind(directory.path()).await.expect("bound");
        let spelling = directory.path().to_string_lossy().to_ascii_uppercase().replace('\\', "/") + "/./";
        let (stream, _) = connect(Path::new(&spelling)).await.expect("connected");
        assert_eq!(AccessList::of(&stream).expect("a list").admitted, [user_sid().expect("a user")]);
    }

    #[tokio::test]
    async fn a_second_daemon_is_refused_and_the_first_goes_on() {
        let directory = tempfile::tempdir().expect("a directory");
        let socket = ApiSocket::bind(directory.path()).await.expect("bound");
        assert!(ApiSocket::bind(directory.path()).await.is_err_and(|why| why.message.contains("Another daemon")));
        socket.accept().await.expect("the second daemon's probe");
        assert!(connect(directory.path()).await.is_ok());
    }
}
