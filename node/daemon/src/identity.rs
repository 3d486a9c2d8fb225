//! Stores the node's identity and its [`network`] membership. The identity is a permanent ed25519 key, generated at the
//! first start and readable only by its owner.
//!
//! The file uses libp2p's protobuf encoding (libp2p peer-ids spec), so other libp2p tools can read it.

pub mod browser_code;
pub mod epoch;
pub mod logins;
pub(crate) mod meter;
pub mod network;
pub mod scope;
pub mod web;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
};

use libp2p::identity::Keypair;
use p2p_node_platform::{
    if_found,
    privacy::{self, mode},
    sync_directory,
};
use p2p_node_store::replace_private_file;
use p2p_node_util::lock;
use zeroize::Zeroizing;

/// Failure to load or save the identity or another secret file.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A secret file is readable by every user of the machine.
    #[error("{} can be read by others (mode {mode:o})", path.display())]
    WorldReadable {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// The data directory cannot be used for an ephemeral machine.
    #[error("this machine cannot be ephemeral, because {0}")]
    NotEphemeral(&'static str),
    /// The file contains no valid key.
    #[error("the identity key {} is damaged", .0.display())]
    Damaged(PathBuf),
    /// The dashboard's access file is invalid.
    #[error("the dashboard's access file {} is damaged", .0.display())]
    DamagedDashboard(PathBuf),
    /// The network file is invalid.
    #[error("{} is not a valid network file: {why}", path.display())]
    Network {
        /// The file.
        path: PathBuf,
        /// The parse error.
        why: String,
    },
    /// The file of the network's key rotations is invalid.
    #[error("the network's earlier keys in {} cannot be read: {why}", path.display())]
    Rotations {
        /// The file.
        path: PathBuf,
        /// The parse error.
        why: String,
    },
    /// No further device can log in.
    #[error("this machine already has {} device logins", logins::MAX_LOGINS)]
    TooManyLogins,
    /// A key or secret file cannot be serialised.
    #[error("a secret file cannot be encoded: {0}")]
    Encoding(String),
    /// A file operation failed.
    #[error("cannot {doing} {}: {why}", path.display())]
    Io {
        /// The operation: `read`, `create` or `remove`.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The OS error.
        why: std::io::Error,
    },
}

type Result<T, E = IdentityError> = std::result::Result<T, E>;

/// Name of the key file in the data directory.
pub const FILE: &str = "identity.key";
/// File of the key that replaces the identity at the next start.
const NEXT_FILE: &str = "identity.next";

/// Files of the data directory that hold a secret.
const SECRET_FILES: [&str; 7] =
    [FILE, NEXT_FILE, network::FILE, network::NEXT_FILE, network::ROTATIONS_FILE, network::RECOVERY_FILE, web::FILE];

/// Loads the key in `directory`, creating it if absent. The caller must hold the data directory's lock.
///
/// A damaged or world-readable file is an error: a new identity would silently orphan the old identity's publications.
pub fn load_or_create(directory: &Path) -> Result<Keypair> {
    restrict_permissions(directory);
    load_or_create_key(directory, FILE)
}

/// Removes group and world permissions from the secret files in `directory`, with a warning.
///
/// Kubernetes grants `fsGroup` access to a volume's files at each mount, and files copied without their modes get
/// default permissions. Neither may prevent a start.
fn restrict_permissions(directory: &Path) {
    let mut modes = 0;
    let mut changed = Vec::new();
    for name in SECRET_FILES {
        let path = directory.join(name);
        // An unreadable file is reported later, when it is loaded.
        let Ok(mode) = mode(&path) else { continue };
        if mode & 0o077 == 0 {
            continue;
        }
        // Some file systems report success without changing the mode.
        let new_mode = privacy::restrict(&path).and_then(|()| privacy::mode(&path));
        if new_mode.is_ok_and(|mode| mode & 0o077 == 0) {
            modes |= mode;
            changed.push(name);
        }
    }
    let (files, place) = (changed.join(", "), directory.display());
    if modes & 0o007 != 0 {
        tracing::warn!(
            "every user of this machine could read the secrets in {place} ({files}); now only their owner can. If \
             other people use this machine, change the network's key: p2p-node network rotate"
        );
    } else if modes != 0 {
        tracing::warn!("the group of {place} could read the secrets in it ({files}); now only their owner can");
    }
}

/// Loads the pending replacement key, if any.
///
/// # Errors
/// Same as [`load_or_create`].
pub fn load_next(directory: &Path) -> Result<Option<Keypair>> {
    load(&directory.join(NEXT_FILE))
}

/// Returns the pending replacement key, creating it if absent.
///
/// # Errors
/// Same as [`load_or_create`].
pub fn create_next(directory: &Path) -> Result<Keypair> {
    load_or_create_key(directory, NEXT_FILE)
}

/// Replaces the identity with the pending key.
///
/// # Errors
/// Fails if the file cannot be renamed.
pub fn promote_next(directory: &Path) -> Result<()> {
    let path = directory.join(FILE);
    let renamed = fs::rename(directory.join(NEXT_FILE), &path).and_then(|()| sync_directory(directory));
    renamed.map_err(|error| io_error("create", &path, error))
}

fn load(path: &Path) -> Result<Option<Keypair>> {
    let Some(bytes) = read_secret(path)? else { return Ok(None) };
    Keypair::from_protobuf_encoding(&bytes).map(Some).map_err(|_| IdentityError::Damaged(path.to_owned()))
}

/// Reads a secret file, or returns `None` if it is absent. A group-readable file causes only a warning, because its
/// mode could not be fixed at startup: another user owns it, or its file system has no modes.
pub(crate) fn read_secret(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>> {
    let unreadable = |error| io_error("read", path, error);
    let Some(bytes) = if_found(fs::read(path)).map_err(unreadable)?.map(Zeroizing::new) else { return Ok(None) };
    let mode = mode(path).map_err(unreadable)?;
    if mode & 0o007 != 0 {
        return Err(IdentityError::WorldReadable { path: path.to_owned(), mode });
    }
    if mode & 0o070 != 0 {
        tracing::warn!("{} contains a secret and is readable by its group (mode {mode:o})", path.display());
    }
    Ok(Some(bytes))
}

fn load_or_create_key(directory: &Path, file: &str) -> Result<Keypair> {
    if let Some(keypair) = load(&directory.join(file))? {
        return Ok(keypair);
    }
    let keypair = Keypair::generate_ed25519();
    let bytes = keypair.to_protobuf_encoding().map_err(|why| IdentityError::Encoding(why.to_string()))?;
    write_secret(directory, file, &Zeroizing::new(bytes))?;
    Ok(keypair)
}

/// Serialises file replacement: a local key rotation can race with a rotation received from a peer.
static WRITE_LOCK: Mutex<()> = Mutex::new(());

/// Atomically writes `bytes` to the file `name`, readable only by its owner.
pub(crate) fn write_secret(directory: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let _held = lock(&WRITE_LOCK);
    let path = directory.join(name);
    replace_private_file(&path, bytes).map_err(|error| io_error("create", &path, error))
}

pub(crate) fn io_error(doing: &'static str, path: &Path, why: std::io::Error) -> IdentityError {
    IdentityError::Io { doing, path: path.to_owned(), why }
}

#[cfg(test)]
mod tests {
    #[cfg(unix)]
    use p2p_node_platform::privacy::set_mode;

    use super::*;

    #[test]
    fn key_is_created_once_and_persists() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = load_or_create(directory.path()).expect("made");
        let again = load_or_create(directory.path()).expect("read");
        assert_eq!(first.public(), again.public());
        assert_eq!(mode(&directory.path().join(FILE)).expect("there"), 0o600);
    }

    #[test]
    fn concurrent_writes_leave_an_intact_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::thread::scope(|scope| {
            for writer in 0..8_u8 {
                let path = directory.path();
                scope.spawn(move || (0..20).for_each(|_| write_secret(path, FILE, &[writer; 64]).expect("written")));
            }
        });
        let left = fs::read(directory.path().join(FILE)).expect("there");
        assert!(left.len() == 64 && left.windows(2).all(|pair| pair[0] == pair[1]), "{left:?}");
    }

    #[cfg(unix)]
    #[test]
    fn loose_permissions_are_restricted_to_the_owner() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let made = load_or_create(directory.path()).expect("made");
        let path = directory.path().join(FILE);
        // These modes result from `fsGroup` and from copying without modes.
        for open in [0o660, 0o644] {
            for name in SECRET_FILES {
                fs::write(directory.path().join(name), fs::read(&path).expect("there")).expect("ours");
                set_mode(&directory.path().join(name), open).expect("ours");
            }
            assert_eq!(load_or_create(directory.path()).expect("it opens").public(), made.public());
            for name in SECRET_FILES {
                assert_eq!(mode(&directory.path().join(name)).expect("there"), 0o600, "{name}");
            }
        }
    }

    #[cfg(unix)]
    #[test]
    fn world_readable_secret_is_refused_but_group_readable_is_not() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join(FILE);
        fs::write(&path, "a secret").expect("ours");
        for (open, refused) in [(0o640, false), (0o604, true)] {
            set_mode(&path, open).expect("ours");
            assert_eq!(matches!(read_secret(&path), Err(IdentityError::WorldReadable { .. })), refused, "{open:o}");
        }
    }

    #[test]
    fn promoted_key_replaces_the_identity() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = load_or_create(directory.path()).expect("made");
        assert!(load_next(directory.path()).expect("there is nothing to read").is_none());
        let second = create_next(directory.path()).expect("made");
        // A second call before promotion returns the same key.
        assert_eq!(create_next(directory.path()).expect("read").public(), second.public());
        assert_eq!(load_or_create(directory.path()).expect("read").public(), first.public());
        promote_next(directory.path()).expect("renamed");
        assert_eq!(load_or_create(directory.path()).expect("read").public(), second.public());
        assert!(load_next(directory.path()).expect("there is nothing to read").is_none());
    }

    #[test]
    fn a_damaged_key_is_refused_and_left_alone() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        load_or_create(directory.path()).expect("made");
        let path = directory.path().join(FILE);
        fs::write(&path, b"garbage").expect("written");
        assert!(matches!(load_or_create(directory.path()), Err(IdentityError::Damaged(_))));
        assert_eq!(fs::read(&path).expect("there"), b"garbage");
    }
}
