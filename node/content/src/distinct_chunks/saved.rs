//! Persists a set of chunks and their use counts in a file, to which each change of the set is appended (`SPEC.md`, "On
//! disk").
//!
//! The file is a cache and is never synced to disk. One checksum covers the whole file, so after a crash, a full disk
//! or a concurrent writer it is either intact or rejected.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use p2p_node_platform::{self as platform, PositionedIo as _};

use super::{DistinctChunks, READ_RECORDS, RECORD_BYTES, uses_of};

/// Key derivation context of the checksum. Change it whenever the layout of the file or of its records changes.
const CHECKSUM_CONTEXT: &str = "p2p-node saved chunks 1";
const LABEL_BYTES: usize = 80;
const TRAILER_BYTES: usize = LABEL_BYTES + blake3::OUT_LEN;

/// Opaque bytes, chosen by the caller, that identify what a saved set describes.
pub type SetLabel = [u8; LABEL_BYTES];

/// A file with the records of a set, then its label, and then the checksum of both. Every method blocks.
#[derive(Debug)]
pub struct SavedChunks {
    path: PathBuf,
    /// The hash state over all records in the file.
    hasher: Box<blake3::Hasher>,
    label: SetLabel,
}

fn damaged() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

impl SavedChunks {
    /// The size of a record in the file.
    pub const RECORD_BYTES: u64 = RECORD_BYTES as u64;

    /// Saves `set` to `path`, replacing any existing file. `path` must be on the file system that the set spills to.
    pub fn create(path: &Path, set: &mut DistinctChunks, label: SetLabel) -> io::Result<Self> {
        std::fs::create_dir_all(&set.directory)?;
        let new = tempfile::NamedTempFile::new_in(&set.directory)?;
        let saved = Self::empty(path, label).write(new.as_file(), set)?;
        path.parent().map(platform::create_private_directory).transpose()?;
        new.persist(path)?;
        Ok(saved)
    }

    /// Returns the label of the file at `path` without verifying the checksum.
    pub fn peek_label(path: &Path) -> io::Result<SetLabel> {
        Ok(read_trailer(&File::open(path)?)?.1)
    }

    /// Adds the use counts saved at `path` to `set`. Fails if the checksum does not match.
    pub fn load(path: &Path, mut set: DistinctChunks) -> io::Result<(Self, DistinctChunks)> {
        let file = File::open(path)?;
        let (end, label, checksum) = read_trailer(&file)?;
        let mut saved = Self::empty(path, label);
        let mut piece = vec![[0; RECORD_BYTES]; READ_RECORDS];
        while saved.end() < end {
            let left = usize::try_from((end - saved.end()) / RECORD_BYTES as u64).unwrap_or(usize::MAX);
            let piece = &mut piece[..left.min(READ_RECORDS)];
            file.read_exact_at(piece.as_flattened_mut(), saved.end())?;
            saved.hasher.update(piece.as_flattened());
            piece.iter().try_for_each(|record| set.push_record(*record))?;
        }
        if saved.checksum() == checksum { Ok((saved, set)) } else { Err(damaged()) }
    }

    /// Appends the use counts in `change` and sets the file's label to `label`. Fails if the file has changed since
    /// this handle last read or wrote it.
    pub fn append(self, change: &mut DistinctChunks, label: SetLabel) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(&self.path)?;
        if read_trailer(&file)? != (self.end(), self.label, self.checksum()) {
            return Err(damaged());
        }
        Self { label, ..self }.write(&file, change)
    }

    /// Returns the label that identifies what the set describes.
    pub fn label(&self) -> &SetLabel {
        &self.label
    }

    /// Returns the number of records in the file, including records that cancel each other out.
    pub fn records(&self) -> u64 {
        self.end() / RECORD_BYTES as u64
    }

    fn empty(path: &Path, label: SetLabel) -> Self {
        Self { path: path.to_owned(), hasher: blake3::Hasher::new_derive_key(CHECKSUM_CONTEXT).into(), label }
    }

    fn end(&self) -> u64 {
        self.hasher.count()
    }

    fn checksum(&self) -> blake3::Hash {
        self.hasher.clone().update(&self.label).finalize()
    }

    /// Writes the records of `set` over the old trailer, followed by a new trailer. A small set takes a single write.
    fn write(mut self, file: &File, set: &mut DistinctChunks) -> io::Result<Self> {
        let mut sums = set.snapshot()?.source;
        loop {
            let mut piece = Vec::new();
            while piece.len() < READ_RECORDS * RECORD_BYTES
                && let Some(record) = sums.next()?
            {
                if uses_of(&record) != 0 {
                    piece.extend_from_slice(&record);
                }
            }
            let start = self.end();
            self.hasher.update(&piece);
            if piece.len() < READ_RECORDS * RECORD_BYTES {
                piece.extend_from_slice(&self.label);
                piece.extend_from_slice(self.checksum().as_bytes());
                return file.write_all_at(&piece, start).map(|()| self);
            }
            file.write_all_at(&piece, start)?;
        }
    }
}

/// Returns where the records end, the label and the checksum.
fn read_trailer(file: &File) -> io::Result<(u64, SetLabel, blake3::Hash)> {
    let end = file.metadata()?.len().checked_sub(TRAILER_BYTES as u64);
    let end = end.filter(|end| end.is_multiple_of(RECORD_BYTES as u64)).ok_or_else(damaged)?;
    let mut label = [0; LABEL_BYTES];
    let mut checksum = [0; blake3::OUT_LEN];
    file.read_exact_at(&mut label, end)?;
    file.read_exact_at(&mut checksum, end + LABEL_BYTES as u64)?;
    Ok((end, label, checksum.into()))
}
