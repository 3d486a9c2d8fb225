//! The node's identity: an ed25519 key made at the first start, readable by its owner only, kept for ever; and the
//! [`network`] that it is of.
//!
//! The file holds the key in libp2p's protobuf encoding (libp2p peer-ids spec), so other libp2p tools can read it.

pub mod network;
pub mod web;

use std::{
    fs,
    io::{ErrorKind, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use libp2p::identity::Keypair;
use zeroize::Zeroizing;

/// Why there is no identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Every user of the machine may read the file, and its secret.
    #[error("{} can be read by others (mode {mode:o})", path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// It holds no key.
    #[error("the identity key {} is damaged", .0.display())]
    Damaged(PathBuf),
    /// It names no network.
    #[error("{} does not say which network this node is of: {why}", path.display())]
    Network {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// A new key has no encoding.
    #[error("the new identity key cannot be encoded: {0}")]
    Encoding(String),
    /// The file cannot be read or made.
    #[error("cannot {doing} {}: {why}", path.display())]
    Io {
        /// `read` or `make`.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system says.
        why: std::io::Error,
    },
}

type Result<T, E = IdentityError> = std::result::Result<T, E>;

/// Its name in the data directory.
pub const FILE: &str = "identity.key";
/// The key that takes its place at the next start.
const NEXT_FILE: &str = "identity.next";

/// Files of the data directory that hold a secret.
const SECRETS: [&str; 7] =
    [FILE, NEXT_FILE, network::FILE, network::NEXT_FILE, network::ROTATIONS_FILE, network::RECOVERY_FILE, web::FILE];

/// Reads the key in `directory`, or makes it there if there is none. Whoever calls holds the data directory's lock.
///
/// A file that is damaged, or that every user of the machine may read, is refused: a new identity would silently orphan
/// what the old one published.
pub fn load_or_make(directory: &Path) -> Result<Keypair> {
    withdraw_from_others(directory);
    let path = directory.join(FILE);
    match load(&path)? {
        Some(keypair) => Ok(keypair),
        None => make(directory, FILE),
    }
}

/// Takes the permissions of others on the secrets in `directory` away, and says so.
///
/// Kubernetes gives a volume's files to the group of `fsGroup` at each mount, and a copy that was made without its modes
/// has those of any other file. Neither may keep a node from starting.
fn withdraw_from_others(directory: &Path) {
    let mut modes = 0;
    let mut changed = Vec::new();
    for name in SECRETS {
        let path = directory.join(name);
        // Whoever reads a file says what is wrong with one that cannot be read.
        let Ok(mode) = mode(&path) else { continue };
        if mode & 0o077 == 0 {
            continue;
        }
        // Some file systems agree and change nothing.
        let closed = fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).and_then(|()| self::mode(&path));
        if closed.is_ok_and(|mode| mode & 0o077 == 0) {
            modes |= mode;
            changed.push(name);
        }
    }
    let (files, place) = (changed.join(", "), directory.display());
    if modes & 0o007 != 0 {
        tracing::warn!(
            "every user of this machine could read the secrets in {place} ({files}); only their owner can now. \
             If somebody else uses this machine, give the network a new key: p2p-node network rotate"
        );
    } else if modes != 0 {
        tracing::warn!("the group of {place} could read the secrets in it ({files}); only their owner can now");
    }
}

fn mode(path: &Path) -> std::io::Result<u32> {
    fs::metadata(path).map(|meta| meta.permissions().mode() & 0o777)
}

/// The key that was made to take the place of the one in `directory`; `None`: there is none.
///
/// # Errors
/// As [`load_or_make`].
pub fn next(directory: &Path) -> Result<Option<Keypair>> {
    load(&directory.join(NEXT_FILE))
}

/// Makes a key that is to take the place of the one in `directory`, unless that was done.
///
/// # Errors
/// As [`load_or_make`].
pub fn make_next(directory: &Path) -> Result<Keypair> {
    match next(directory)? {
        Some(keypair) => Ok(keypair),
        None => make(directory, NEXT_FILE),
    }
}

/// Has the next key take the place of the one in `directory`.
///
/// # Errors
/// Where the files cannot be changed.
pub fn take_next(directory: &Path) -> Result<()> {
    let path = directory.join(FILE);
    let taken = fs::rename(directory.join(NEXT_FILE), &path).and_then(|()| fs::File::open(directory)?.sync_all());
    taken.map_err(|error| failed("make", &path, error))
}

fn load(path: &Path) -> Result<Option<Keypair>> {
    let Some(bytes) = read(path)? else { return Ok(None) };
    Keypair::from_protobuf_encoding(&bytes).map(Some).map_err(|_| IdentityError::Damaged(path.to_owned()))
}

/// What a secret file holds; `None` where there is none. One that its group may read is read with a warning: it belongs to
/// another user, or its disk keeps no modes.
fn read(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => Zeroizing::new(bytes),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("read", path, error)),
    };
    let mode = mode(path).map_err(|error| failed("read", path, error))?;
    if mode & 0o007 != 0 {
        return Err(IdentityError::Open { path: path.to_owned(), mode });
    }
    if mode & 0o070 != 0 {
        tracing::warn!("the group of {} can read it (mode {mode:o}), and the secret in it", path.display());
    }
    Ok(Some(bytes))
}

fn make(directory: &Path, file: &str) -> Result<Keypair> {
    let keypair = Keypair::generate_ed25519();
    let bytes = keypair.to_protobuf_encoding().map_err(|why| IdentityError::Encoding(why.to_string()))?;
    replace(directory, file, &Zeroizing::new(bytes))?;
    Ok(keypair)
}

/// Held while a file is replaced: a rotation that is typed and one that another member tells of come at the same time.
static REPLACING: Mutex<()> = Mutex::new(());

/// Puts `bytes` into the file `name`, for its owner alone.
fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let _held = REPLACING.lock().unwrap_or_else(PoisonError::into_inner);
    // Written aside and renamed, so that a crash leaves what was there or all of it.
    let (path, temporary) = (directory.join(name), directory.join(format!("{name}.new")));
    let write = || -> std::io::Result<()> {
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        fs::File::open(directory)?.sync_all()
    };
    write().map_err(|error| failed("make", &path, error))
}

fn failed(doing: &'static str, path: &Path, why: std::io::Error) -> IdentityError {
    IdentityError::Io { doing, path: path.to_owned(), why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_made_once_and_stays() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = load_or_make(directory.path()).expect("made");
        let again = load_or_make(directory.path()).expect("read");
        assert_eq!(first.public(), again.public());
        let mode = fs::metadata(directory.path().join(FILE)).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn one_file_is_replaced_by_many_at_once() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::thread::scope(|scope| {
            for writer in 0..8_u8 {
                let path = directory.path();
                scope.spawn(move || (0..20).for_each(|_| replace(path, FILE, &[writer; 64]).expect("written")));
            }
        });
        let left = fs::read(directory.path().join(FILE)).expect("there");
        assert!(left.len() == 64 && left.windows(2).all(|pair| pair[0] == pair[1]), "{left:?}");
    }

    #[test]
    fn secrets_that_others_can_read_are_their_owners_again() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let made = load_or_make(directory.path()).expect("made");
        let path = directory.path().join(FILE);
        // As `fsGroup` leaves them, and as a copy without modes has them.
        for open in [0o660, 0o644] {
            for name in SECRETS {
                fs::write(directory.path().join(name), fs::read(&path).expect("there")).expect("ours");
                fs::set_permissions(directory.path().join(name), fs::Permissions::from_mode(open)).expect("ours");
            }
            assert_eq!(load_or_make(directory.path()).expect("it opens").public(), made.public());
            for name in SECRETS {
                assert_eq!(mode(&directory.path().join(name)).expect("there"), 0o600, "{name}");
            }
        }
    }

    #[test]
    fn a_secret_that_stays_readable_for_all_is_refused_and_one_for_a_group_is_not() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join(FILE);
        fs::write(&path, "a secret").expect("ours");
        for (open, refused) in [(0o640, false), (0o604, true)] {
            fs::set_permissions(&path, fs::Permissions::from_mode(open)).expect("ours");
            assert_eq!(matches!(read(&path), Err(IdentityError::Open { .. })), refused, "{open:o}");
        }
    }

    #[test]
    fn the_next_key_takes_the_place_of_the_first() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = load_or_make(directory.path()).expect("made");
        assert!(next(directory.path()).expect("there is nothing to read").is_none());
        let second = make_next(directory.path()).expect("made");
        // Asked for again before it was taken, it is the same.
        assert_eq!(make_next(directory.path()).expect("read").public(), second.public());
        assert_eq!(load_or_make(directory.path()).expect("read").public(), first.public());
        take_next(directory.path()).expect("renamed");
        assert_eq!(load_or_make(directory.path()).expect("read").public(), second.public());
        assert!(next(directory.path()).expect("there is nothing to read").is_none());
    }

    #[test]
    fn a_damaged_key_is_refused_and_left_alone() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        load_or_make(directory.path()).expect("made");
        let path = directory.path().join(FILE);
        fs::write(&path, b"garbage").expect("written");
        assert!(matches!(load_or_make(directory.path()), Err(IdentityError::Damaged(_))));
        assert_eq!(fs::read(&path).expect("there"), b"garbage");
    }
}
