//! The compact in-memory form of a directory in a two-way sync state. Entries stay encoded until they are accessed, and
//! take about 85 bytes each plus their name.

use std::{collections::HashMap, io, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    ContentId, DatabaseLog, DirectoryHead, Dot, EntryContent, EntryShelf, MinorMark, StateFile, StateKind, WriteTime,
    WriterId, packed::PackedBytes,
};
use crate::dag::ChildLink;

/// A directory in a two-way sync state, with its file entries in encoded form.
#[derive(PartialEq, Eq, Debug)]
pub struct StateDirectory {
    /// The directory's id, location and other metadata.
    pub head: DirectoryHead,
    file_count: usize,
    /// A Bloom-style filter of the names that start with a dot: the union of their [bits](hidden_name_bit).
    hidden_names: u64,
    /// A table of the entries' offsets, followed by the entries and their shared fields in postcard's format. In that
    /// format, equal values have equal bytes.
    packed: PackedBytes,
}

type EntryStart = [u8; 8];

/// The fields that the files of one commit usually share. A directory stores each distinct combination only once.
#[derive(Serialize, Deserialize)]
struct CommonFileFields {
    count: u64,
    writer: WriterId,
    time: WriteTime,
    serial: u32,
    kind: StateKind,
    mode: Option<u32>,
}

/// The fields of a [`StateFile`] that are not in `CommonFileFields`. The name comes first, so that a search decodes
/// nothing else.
#[derive(Serialize, Deserialize)]
struct PackedFile<'a> {
    name: &'a str,
    common_start: usize,
    index: u32,
    id: ContentId,
    size: u64,
    node: ChildLink,
    logs: Vec<(DatabaseLog, ChildLink)>,
    minor: Option<MinorMark>,
}

fn append(mut encoded: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, &mut encoded).expect("only a sequence of unknown length fails");
    encoded
}

/// Hashes a name that starts with a dot to one of 64 bits, and returns 0 for any other name.
///
/// Every sync round looks for ignore-pattern files in all directories. This filter answers most of those lookups
/// without loading entries that were moved out of memory.
fn hidden_name_bit(name: &str) -> u64 {
    let sum = |name: &str| name.bytes().fold(0_u32, |sum, byte| (sum * 31 + u32::from(byte)) % 61);
    name.strip_prefix('.').map_or(0, |rest| 1 << sum(rest))
}

impl Default for StateDirectory {
    fn default() -> Self {
        Self::new(DirectoryHead::default(), &[])
    }
}

impl StateDirectory {
    /// Creates a directory. `files` must be sorted by name and then by descending dot, because lookups use binary
    /// search.
    pub fn new(head: DirectoryHead, files: &[Arc<StateFile>]) -> Self {
        let mut encoded = vec![0; files.len() * size_of::<EntryStart>()];
        let mut common_starts = HashMap::new();
        for (number, file) in files.iter().enumerate() {
            let Dot { count, writer, index } = file.dot;
            let EntryContent { kind, id, size, mode, node, logs } = file.content.clone();
            let common = CommonFileFields { count, writer, time: file.time, serial: file.serial, kind, mode };
            let common_start = *common_starts.entry(append(Vec::new(), &common)).or_insert_with_key(|bytes| {
                encoded.extend_from_slice(bytes);
                encoded.len() - bytes.len()
            });
            let start: EntryStart = (encoded.len() as u64).to_le_bytes();
            encoded.as_chunks_mut().0[number] = start;
            let packed = PackedFile { name: &file.name, common_start, index, id, size, node, logs, minor: file.minor };
            encoded = append(encoded, &packed);
        }
        let hidden_names = files.iter().fold(0, |bits, file| bits | hidden_name_bit(&file.name));
        Self { head, file_count: files.len(), hidden_names, packed: PackedBytes::new(&encoded) }
    }

    /// Returns the number of file entries in the directory.
    pub fn file_count(&self) -> usize {
        self.file_count
    }

    /// Decodes all entries.
    pub fn files(&self) -> Vec<Arc<StateFile>> {
        let open = self.open();
        open.starts().iter().map(|start| open.file_at(start)).collect()
    }

    /// Returns the name of each entry.
    pub fn names(&self) -> Vec<String> {
        let open = self.open();
        open.starts().iter().map(|start| open.name_at(start).to_owned()).collect()
    }

    /// Decodes the entries that were written under `name`.
    pub fn named(&self, name: &str) -> Vec<Arc<StateFile>> {
        if hidden_name_bit(name) & !self.hidden_names != 0 {
            return Vec::new();
        }
        let open = self.open();
        let first = open.starts().partition_point(|start| open.name_at(start) < name);
        let starts = open.starts()[first..].iter().take_while(|start| open.name_at(start) == name);
        starts.map(|start| open.file_at(start)).collect()
    }

    /// Returns whether the directory has an entry with the same name and dot as `file`.
    pub fn has(&self, file: &StateFile) -> bool {
        self.named(&file.name).iter().any(|own| own.dot == file.dot)
    }

    /// Returns the size of the encoded entries in bytes, whether they are in memory or on an `EntryShelf`.
    pub fn packed_bytes(&self) -> usize {
        self.packed.length()
    }

    /// Moves the encoded entries out of memory onto `shelf`, unless they were accessed since the previous pass. `pass`
    /// numbers the caller's periodic passes and must increase.
    ///
    /// # Errors
    /// Fails if the shelf cannot store the entries. They then stay where they were.
    pub fn shelve(&self, shelf: &Arc<dyn EntryShelf>, pass: u64) -> io::Result<()> {
        self.packed.shelve(shelf, pass)
    }

    fn open(&self) -> DirectoryReader<'_> {
        DirectoryReader { directory: self, bytes: self.packed.bytes() }
    }
}

/// Keeps the entries of a directory in memory while they are decoded.
struct DirectoryReader<'a> {
    directory: &'a StateDirectory,
    bytes: Arc<[u8]>,
}

impl DirectoryReader<'_> {
    fn starts(&self) -> &[EntryStart] {
        &self.bytes.as_chunks().0[..self.directory.file_count]
    }

    fn name_at(&self, start: &EntryStart) -> &str {
        self.decode(u64::from_le_bytes(*start) as usize)
    }

    fn file_at(&self, start: &EntryStart) -> Arc<StateFile> {
        let PackedFile { name, common_start, index, id, size, node, logs, minor } =
            self.decode(u64::from_le_bytes(*start) as usize);
        let CommonFileFields { count, writer, time, serial, kind, mode } = self.decode(common_start);
        let content = EntryContent { kind, id, size, mode, node, logs };
        let dot = Dot { count, writer, index };
        Arc::new(StateFile {
            dot,
            directory: self.directory.head.id,
            name: name.to_owned(),
            time,
            serial,
            content,
            minor,
        })
    }

    fn decode<'a, T: Deserialize<'a>>(&'a self, start: usize) -> T {
        postcard::from_bytes(&self.bytes[start..]).expect("`new` has encoded an entry there")
    }
}
