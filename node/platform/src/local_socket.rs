//! The connection between a daemon and the command-line clients on its machine: a Unix socket, or a named pipe on
//! Windows.
//!
//! A named pipe cannot be half-closed, so a protocol that uses this connection must mark the end of a request itself.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{io, path::Path};

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;
use crate::error::PlatformError;

/// The user at the other end of an accepted connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LocalUser {
    /// The daemon's user, or root.
    Owner,
    /// A member of the group that the socket is shared with.
    Other,
}

/// Why [`connect`] failed.
#[derive(Debug)]
pub enum LocalConnectError {
    /// No daemon is listening.
    NoDaemon,
    /// This user may not connect.
    Denied,
    /// The listening process cannot be verified to be the daemon.
    Untrusted(PlatformError),
}

impl From<io::Error> for LocalConnectError {
    fn from(why: io::Error) -> Self {
        if why.kind() == io::ErrorKind::PermissionDenied { Self::Denied } else { Self::NoDaemon }
    }
}

fn unknown_user(why: io::Error) -> LocalConnectError {
    LocalConnectError::Untrusted(PlatformError::failed(format!("The daemon's user is not known: {why}")))
}

fn foreign_listener(path: &Path) -> PlatformError {
    PlatformError::refused(format!("The process that listens on {} belongs to another user", path.display()))
        .hint("do not trust it; stop your daemon and start it again")
}

fn already_served(path: &Path) -> PlatformError {
    PlatformError::failed(format!("Another daemon is already listening on {}", path.display()))
        .hint("stop it first, or use a different --data-dir for this one")
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn clients_at_once_get_all_that_was_written_before_the_close() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(matches!(connect(directory.path()).await, Err(LocalConnectError::NoDaemon)));
        let socket = ApiSocket::bind(directory.path()).await.expect("bound");
        let cancelled = tokio::time::timeout(std::time::Duration::ZERO, socket.accept()).await;
        assert!(cancelled.is_err());
        let sizes = [1, 5_000, 2_000_000];
        let serve = async {
            for size in sizes {
                let (mut stream, user) = socket.accept().await.expect("accepted");
                assert_eq!(user, LocalUser::Owner);
                stream.read_u8().await.expect("a request");
                stream.write_all(&vec![7; size]).await.expect("written");
            }
        };
        let ask = async || {
            let (mut stream, is_own) = connect(directory.path()).await.expect("connected");
            assert!(is_own);
            stream.write_u8(1).await.expect("written");
            stream.read_to_end(&mut Vec::new()).await.expect("read")
        };
        let ((), first, second, third) = tokio::join!(serve, ask(), ask(), ask());
        assert_eq!(first + second + third, sizes.iter().sum::<usize>());
    }
}
