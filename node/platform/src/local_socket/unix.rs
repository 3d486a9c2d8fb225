//! Binds and connects to the local API's Unix socket, and manages its location, its permissions and the replacement of
//! a stale socket.
//!
//! The socket is `DIR/socket`. A Unix address holds 108 bytes (104 on some systems), so if the data directory's path is
//! long, the socket is in the user's runtime directory and `DIR/socket.path` points to it. It is also in a runtime
//! directory if the data directory's disk is read-only or full.
//!
//! The socket's mode is 0600, and each side checks the other's uid. If a group is configured, its members can connect
//! too, and are identified as other users ([`LocalUser`]).

use std::{
    ffi::OsString,
    fs, io,
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use rustix::io::Errno;
use tokio::net::{UnixListener, UnixStream};

use super::{LocalConnectError, LocalUser, already_served, foreign_listener, unknown_user};
use crate::error::{PlatformError, Result};

/// The daemon's end of a connection.
pub type AcceptedStream = UnixStream;
/// A command's end of a connection.
pub type ConnectedStream = UnixStream;

/// File name of the socket in the data directory.
const SOCKET: &str = "socket";
/// File that holds the socket's path when the socket is outside the data directory.
const POINTER: &str = "socket.path";
/// The runtime directory of the packaged service (`RuntimeDirectory=`).
const SERVICE_RUNTIME_DIR: &str = "/run/p2p-node";
/// Maximum socket path length, a little below the limit of every Unix.
const MAX_PATH_BYTES: usize = 100;
/// Maximum number of bytes read from [`POINTER`].
const MAX_POINTER_BYTES: u64 = 4096;

/// Send buffer size. A 256 KiB response fits whole, which avoids wake-ups for parts of it. Linux doubles the value for
/// its own overhead.
const SEND_BUFFER_BYTES: usize = 256 * 1024;

/// A bound socket; dropping it removes it from the file system.
#[derive(Debug)]
pub struct ApiSocket {
    listener: UnixListener,
    path: PathBuf,
    pointer: Option<PathBuf>,
    /// Whether the data directory is read-only or full.
    read_only: bool,
    /// Whether a group may connect too.
    shared: bool,
}

impl ApiSocket {
    /// Binds the socket of the absolute path `data_dir`. The caller holds the directory's lock, so an existing socket
    /// is stale and is replaced, unless it accepts connections.
    pub async fn bind(data_dir: &Path) -> Result<Self> {
        // The first variable is set for a system service, the second for a user session.
        let runtime =
            ["RUNTIME_DIRECTORY", "XDG_RUNTIME_DIR"].into_iter().find_map(std::env::var_os).map(PathBuf::from);
        Self::bind_with(data_dir, runtime.as_deref(), &std::env::temp_dir()).await
    }

    /// Lets the members of `group`, whose gid is `id`, connect. They can traverse the data directory but not list it.
    ///
    /// # Errors
    /// The group does not exist, this user is not a member, or the data directory's path is too long.
    pub fn share(&mut self, data_dir: &Path, group: &str, id: Option<u32>) -> Result<()> {
        let cannot = |why: &str| {
            PlatformError::failed(format!("Cannot give the group \"{}\" access: {why}", group.escape_debug()))
        };
        if self.pointer.is_some() {
            let why = format!("the path of the data directory {} is too long for that", data_dir.display());
            return Err(cannot(&why).hint("use --data-dir to choose a shorter path"));
        }
        let found = id.ok_or_else(|| cannot("there is no such group"))?;
        let failed = |why: io::Error| {
            cannot(&why.to_string()).hint("the user that runs the daemon must be a member of the group")
        };
        let grant_access = |path: &Path, mode| {
            std::os::unix::fs::chown(path, None, Some(found))?;
            fs::set_permissions(path, fs::Permissions::from_mode(mode))
        };
        if self.read_only {
            // The data directory cannot be changed, so it is accessible only if an earlier start shared it.
            self.shared = true;
            return grant_access(&self.path, 0o660).map_err(failed);
        }
        // All other entries become owner-only, except files of other users, such as settings written by root.
        let own = crate::current_user();
        for entry in fs::read_dir(data_dir).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let found = entry.metadata().map_err(failed)?;
            if found.uid() == own && !found.is_symlink() {
                let mode = if found.is_dir() { 0o700 } else { 0o600 };
                fs::set_permissions(entry.path(), fs::Permissions::from_mode(mode)).map_err(failed)?;
            }
        }
        for (path, mode) in [(data_dir, 0o710), (&self.path, 0o660)] {
            grant_access(path, mode).map_err(failed)?;
        }
        self.shared = true;
        Ok(())
    }

    /// Like [`ApiSocket::bind`], with the runtime and temporary directories passed in.
    async fn bind_with(data_dir: &Path, runtime: Option<&Path>, temporary: &Path) -> Result<Self> {
        let default_path = data_dir.join(SOCKET);
        let marker = data_dir.join(POINTER);
        let read_only = !is_writable(data_dir);
        let path = if fits_socket_address(&default_path) && !read_only {
            default_path.clone()
        } else {
            fallback_path(data_dir, runtime, temporary)?
        };
        if !read_only {
            if let Ok(Some(old)) = read_pointer(&marker) {
                remove_stale(&old).await?;
            }
            remove_stale(&default_path).await?;
        }
        remove_stale(&path).await?;
        let cannot = |error: io::Error| {
            PlatformError::failed(format!("Cannot create the local socket {}: {error}", path.display()))
        };
        let listener = UnixListener::bind(&path).map_err(|error| {
            // FAT refuses a socket, and exFAT's FUSE driver makes a regular file instead.
            let is_regular = path.is_file() && fs::remove_file(&path).is_ok();
            let is_refused = crate::is_unsupported(&error) || error.raw_os_error() == Some(Errno::PERM.raw_os_error());
            if path == default_path && (is_regular || is_refused) {
                return crate::unix::file_system::unsuitable(data_dir, "cannot hold the daemon's socket");
            }
            cannot(error)
        })?;
        let mut socket = Self { listener, path: path.clone(), pointer: None, read_only, shared: false };
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).map_err(cannot)?;
        if read_only {
            tracing::info!(socket = %path.display(), "the data directory is not writable, so the local socket is outside it");
        } else if path == default_path {
            let _absent = fs::remove_file(&marker);
        } else {
            fs::write(&marker, path.as_os_str().as_bytes()).map_err(|error| {
                PlatformError::failed(format!("The file {} cannot be written: {error}", marker.display()))
            })?;
            socket.pointer = Some(marker);
        }
        Ok(socket)
    }

    /// The path that the socket is bound to.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Accepts the next connection of a permitted user. Other connections are closed and logged. Cancel-safe.
    pub async fn accept(&self) -> io::Result<(UnixStream, LocalUser)> {
        loop {
            let (stream, _) = self.listener.accept().await?;
            // Failure is harmless, because the default buffer size works too.
            let _smaller = rustix::net::sockopt::set_socket_send_buffer_size(&stream, SEND_BUFFER_BYTES);
            match stream.peer_cred() {
                Ok(peer) if is_trusted(peer.uid()) => return Ok((stream, LocalUser::Owner)),
                // The kernel checked group membership when the client connected.
                Ok(_) if self.shared => return Ok((stream, LocalUser::Other)),
                Ok(peer) => {
                    tracing::warn!(uid = peer.uid(), "another user's connection to the local socket was closed")
                }
                Err(error) => tracing::warn!(%error, "closed a connection from an unknown user"),
            }
        }
    }
}

impl Drop for ApiSocket {
    fn drop(&mut self) {
        // Errors are ignored: the file may already be gone, and the daemon is exiting.
        let _gone = fs::remove_file(&self.path);
        if let Some(pointer) = &self.pointer {
            let _gone = fs::remove_file(pointer);
        }
    }
}

/// Connects to the daemon of `data_dir` and returns whether it runs as this user.
pub async fn connect(data_dir: &Path) -> Result<(ConnectedStream, bool), LocalConnectError> {
    let path = read_pointer(&data_dir.join(POINTER))?.unwrap_or_else(|| data_dir.join(SOCKET));
    if !fits_socket_address(&path) {
        return Err(LocalConnectError::NoDaemon);
    }
    let stream = match UnixStream::connect(&path).await {
        Ok(stream) => stream,
        Err(error) => connect_fallback(data_dir).await.ok_or(error)?,
    };
    let peer = stream.peer_cred().map_err(unknown_user)?;
    // Also accept the owner of the data directory: by choosing that directory, the user trusts its owner.
    let expected = is_trusted(peer.uid()) || fs::metadata(data_dir).is_ok_and(|meta| meta.uid() == peer.uid());
    if !expected {
        return Err(LocalConnectError::Untrusted(foreign_listener(&path)));
    }
    Ok((stream, peer.uid() == crate::current_user()))
}

/// Tries the socket locations that a daemon uses when its data directory is not writable.
async fn connect_fallback(data_dir: &Path) -> Option<UnixStream> {
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    // The caller checks the uid of the process that answers.
    for directory in
        [Some(SERVICE_RUNTIME_DIR.into()), runtime, Some(user_socket_dir(&std::env::temp_dir()))].into_iter().flatten()
    {
        let path = directory.join(fallback_name(data_dir));
        if fits_socket_address(&path)
            && let Ok(stream) = UnixStream::connect(path).await
        {
            return Some(stream);
        }
    }
    None
}

/// Returns false if the directory's disk is read-only or full.
fn is_writable(directory: &Path) -> bool {
    let path = directory.join("socket.new");
    let full = |error: io::Error| {
        use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        matches!(error.kind(), ReadOnlyFilesystem | StorageFull | QuotaExceeded)
    };
    let made = fs::File::create(&path).map(drop).and_then(|()| fs::remove_file(&path));
    // Other errors surface when the socket is bound.
    !made.is_err_and(full)
}

fn fits_socket_address(path: &Path) -> bool {
    path.as_os_str().len() <= MAX_PATH_BYTES
}

/// Whether `uid` is this user or root, which can do anything anyway.
fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == crate::current_user()
}

/// Reads the socket path from `marker`, if that file exists.
fn read_pointer(marker: &Path) -> io::Result<Option<PathBuf>> {
    let Some(file) = crate::if_found(fs::File::open(marker))? else { return Ok(None) };
    let mut path = Vec::new();
    io::Read::read_to_end(&mut io::Read::take(file, MAX_POINTER_BYTES), &mut path)?;
    Ok((!path.is_empty()).then(|| PathBuf::from(OsString::from_vec(path))))
}

/// Returns the file name of a socket outside its data directory.
fn fallback_name(data_dir: &Path) -> String {
    let hash = blake3::hash(data_dir.as_os_str().as_bytes()).to_hex();
    format!("p2p-node-{}.socket", &hash[..16])
}

/// Returns this user's socket directory under `temporary`.
fn user_socket_dir(temporary: &Path) -> PathBuf {
    temporary.join(format!("p2p-node-{}", crate::current_user()))
}

/// Chooses a socket path outside `data_dir`, in a directory private to this user.
fn fallback_path(data_dir: &Path, runtime: Option<&Path>, temporary: &Path) -> Result<PathBuf> {
    let name = fallback_name(data_dir);
    if let Some(path) =
        runtime.filter(|dir| is_private_dir(dir)).map(|dir| dir.join(&name)).filter(|path| fits_socket_address(path))
    {
        return Ok(path);
    }
    let own = user_socket_dir(temporary);
    match fs::DirBuilder::new().mode(0o700).create(&own) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(PlatformError::failed(format!("Cannot create the directory {}: {error}", own.display())));
        }
        _ => {}
    }
    let path = own.join(&name);
    if !is_private_dir(&own) {
        return Err(PlatformError::refused(format!(
            "The directory {} for the local socket is open to other users",
            own.display()
        ))
        .hint("remove it, or choose a data directory with a shorter path"));
    }
    if !fits_socket_address(&path) {
        return Err(PlatformError::usage(format!("The path of the data directory {} is too long", data_dir.display()))
            .hint(format!("choose one under {} bytes", MAX_PATH_BYTES - SOCKET.len())));
    }
    Ok(path)
}

/// Whether `dir` is a real directory of this user that others cannot list or change. Its group may traverse it.
fn is_private_dir(dir: &Path) -> bool {
    dir.is_absolute()
        && fs::symlink_metadata(dir)
            .is_ok_and(|meta| meta.is_dir() && meta.uid() == crate::current_user() && meta.mode() & 0o067 == 0)
}

/// Removes a stale socket. Fails if `path` is in use or is not a socket.
async fn remove_stale(path: &Path) -> Result<()> {
    let Ok(meta) = fs::symlink_metadata(path) else { return Ok(()) };
    if !meta.file_type().is_socket() {
        return Err(PlatformError::failed(format!(
            "Cannot create the local socket: {} exists and is not a socket",
            path.display()
        ))
        .hint("move it elsewhere"));
    }
    if fits_socket_address(path) && UnixStream::connect(path).await.is_ok() {
        return Err(already_served(path));
    }
    fs::remove_file(path).map_err(|error| {
        PlatformError::failed(format!("The stale socket {} cannot be removed: {error}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::PlatformErrorKind as Kind;

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).map(|m| m.mode() & 0o777).unwrap_or_default()
    }

    #[tokio::test]
    async fn socket_is_private_and_removed_on_drop() -> Result<()> {
        let dir = tempfile::tempdir().map_err(|e| PlatformError::failed(e.to_string()))?;
        let socket = ApiSocket::bind(dir.path()).await?;
        assert_eq!(mode(socket.path()), 0o600);
        let (near, far) = tokio::join!(connect(dir.path()), socket.accept());
        assert!(near.is_ok() && far.is_ok());
        let path = socket.path().to_owned();
        drop(socket);
        assert!(!path.exists());
        Ok(())
    }

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_a_live_one_is_not() -> Result<()> {
        let dir = tempfile::tempdir().map_err(|e| PlatformError::failed(e.to_string()))?;
        let path = dir.path().join(SOCKET);
        // A killed daemon leaves a socket file without a listener.
        drop(UnixListener::bind(&path).map_err(|e| PlatformError::failed(e.to_string()))?);
        assert!(path.exists());
        assert!(matches!(connect(dir.path()).await, Err(LocalConnectError::NoDaemon)));
        let live = ApiSocket::bind(dir.path()).await?;
        let second = ApiSocket::bind(dir.path()).await;
        assert!(second.is_err_and(|e| e.kind == Kind::Failed && e.message.contains("Another daemon")));
        assert!(connect(dir.path()).await.is_ok(), "the first one still answers");
        drop(live);
        fs::write(&path, "mine").map_err(|e| PlatformError::failed(e.to_string()))?;
        assert!(ApiSocket::bind(dir.path()).await.is_err(), "a file of the user's is not removed");
        assert!(path.exists());
        Ok(())
    }

    #[tokio::test]
    async fn long_path_moves_socket_to_private_directory() -> Result<()> {
        let failed = |e: io::Error| PlatformError::failed(e.to_string());
        let dir = tempfile::tempdir().map_err(failed)?;
        let temporary = dir.path().join("t");
        let long = dir.path().join("d".repeat(120));
        for made in [&temporary, &long] {
            fs::create_dir(made).map_err(failed)?;
        }
        let socket = ApiSocket::bind_with(&long, None, &temporary).await?;
        assert!(socket.path().starts_with(&temporary) && fits_socket_address(socket.path()));
        assert_eq!(socket.path().parent().map(mode), Some(0o700));
        assert!(connect(&long).await.is_ok());
        let marker = long.join(POINTER);
        assert!(marker.exists());
        drop(socket);
        assert!(!marker.exists());

        let runtime = dir.path().join("r");
        fs::DirBuilder::new().mode(0o700).create(&runtime).map_err(failed)?;
        let socket = ApiSocket::bind_with(&long, Some(&runtime), &temporary).await?;
        assert!(socket.path().starts_with(&runtime));
        drop(socket);

        let own = temporary.join(format!("p2p-node-{}", crate::current_user()));
        fs::set_permissions(&own, fs::Permissions::from_mode(0o777)).map_err(failed)?;
        let open = ApiSocket::bind_with(&long, None, &temporary).await;
        assert_eq!(open.map_err(|e| e.kind).err(), Some(Kind::Refused));
        Ok(())
    }
}
