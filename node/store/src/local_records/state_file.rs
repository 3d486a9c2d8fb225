//! Reads and writes small state files, each of which is replaced atomically as a whole.

use std::{
    fs,
    io::{self, ErrorKind, Read as _, Write as _},
    path::Path,
};

use p2p_node_platform::{Dir, if_found, privacy, sync_directory, sync_file};
use p2p_node_util::io_reason::reason;
use serde::{Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use super::{RecordPurpose, StoredFormat, UnreadableRecords};
use crate::convert::state_files;

/// A kind of state file, which holds one `T` and is readable only by its owner. A crash leaves either the old or the
/// new file.
///
/// Loading and saving block. The caller must serialise concurrent saves of the same file.
#[derive(Debug)]
pub struct LocalStateFile<T> {
    /// The file's name or, if there are many files of this kind, the name of their directory.
    pub name: &'static str,
    purpose: RecordPurpose,
    encode: fn(&T) -> Option<Vec<u8>>,
    decode: fn(&[u8]) -> Option<T>,
}

impl<T: Serialize + DeserializeOwned> LocalStateFile<T> {
    /// Defines a state file that contains one line of JSON.
    pub const fn json(name: &'static str, purpose: RecordPurpose) -> Self {
        Self::new(name, purpose, |value| serde_json::to_vec(value).ok(), |bytes| serde_json::from_slice(bytes).ok())
    }

    /// Defines a state file that contains indented JSON, for files that a user may have to read.
    pub const fn indented_json(name: &'static str, purpose: RecordPurpose) -> Self {
        Self { encode: |value| serde_json::to_vec_pretty(value).ok(), ..Self::json(name, purpose) }
    }
}

impl<T> LocalStateFile<T> {
    /// Defines a state file with a custom encoding.
    pub const fn new(
        name: &'static str,
        purpose: RecordPurpose,
        encode: fn(&T) -> Option<Vec<u8>>,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Self {
        Self { name, purpose, encode, decode }
    }

    /// Reads the file at `path`, or returns `None` if there is none. A failure is also listed in `unreadable`.
    pub fn load(&self, path: &Path, unreadable: &UnreadableRecords) -> io::Result<Option<T>> {
        let loaded = self.read(fs::File::open(path));
        match &loaded {
            Ok(_) => unreadable.remove_file(path),
            Err(why) => unreadable.add_file(path, self.purpose, reason(why)),
        }
        loaded
    }

    /// Like [`load`](Self::load), but returns `None` for an unreadable file. Only for callers that behave safely
    /// without the file.
    pub fn load_readable(&self, path: &Path, unreadable: &UnreadableRecords) -> Option<T> {
        self.load(path, unreadable).ok().flatten()
    }

    /// Replaces the file at `path`. Fails if the existing file could not be loaded, because `value` would then be
    /// missing that file's data.
    pub fn save(&self, path: &Path, value: &T, unreadable: &UnreadableRecords) -> io::Result<()> {
        self.save_encoded(path, &self.encode(value)?, unreadable)
    }

    /// Like [`save`](Self::save), for a value that was [encoded](Self::encode) under a lock.
    pub fn save_encoded(&self, path: &Path, bytes: &[u8], unreadable: &UnreadableRecords) -> io::Result<()> {
        if unreadable.has_file(path) {
            if path.try_exists()? {
                return Err(io::Error::other("an unreadable file exists at that path, and must be set aside first"));
            }
            unreadable.remove_file(path);
        }
        replace_private_file(path, bytes)
    }

    /// Reads the file from a user's folder, without following symlinks. On an error, the caller must stop syncing the
    /// folder and report the failure.
    pub fn load_in(&self, directory: &Dir) -> io::Result<Option<T>> {
        self.read(directory.open_file(self.name))
    }

    /// Replaces the file that [`load_in`](Self::load_in) has read.
    pub fn save_in(&self, directory: &Dir, value: &T) -> io::Result<()> {
        let temporary = format!("{}.new", self.name);
        let _absent = directory.remove_file(&temporary);
        let mut file = directory.create_file(&temporary, 0o600)?;
        file.write_all(&self.encode(value)?)?;
        sync_file(&file)?;
        drop(file);
        directory.rename(&temporary, directory, self.name)?;
        directory.sync()
    }

    /// Encodes `value` as the content of a file.
    pub fn encode(&self, value: &T) -> io::Result<Zeroizing<Vec<u8>>> {
        (self.encode)(value).map(Zeroizing::new).ok_or_else(|| io::Error::other("it cannot be encoded"))
    }

    /// Decodes the bytes of a file, or fails with [`ErrorKind::InvalidData`].
    pub fn decode(&self, bytes: &[u8]) -> io::Result<T> {
        let converted = state_files::convert(self.name, bytes);
        let bytes = converted.as_ref().map_or(bytes, |converted| converted);
        // Use a fixed message, because the parser's own could quote a secret.
        (self.decode)(bytes).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "it is damaged"))
    }

    fn read(&self, opened: io::Result<fs::File>) -> io::Result<Option<T>> {
        let Some(mut file) = if_found(opened)? else { return Ok(None) };
        let mut bytes = Zeroizing::new(Vec::new());
        file.read_to_end(&mut bytes)?;
        self.decode(&bytes).map(Some)
    }
}

impl<T> StoredFormat for LocalStateFile<T> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn rewrite(&self, _: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        (self.encode)(&self.decode(value).ok()?)
    }
}

/// Durably replaces a file by one that only its owner can read. A crash leaves the old or the new one. Blocks.
pub fn replace_private_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    if_found(fs::remove_file(&temporary))?;
    let mut file = privacy::create_secret(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary, path)?;
    sync_directory(path.parent().ok_or(ErrorKind::NotFound)?)
}
