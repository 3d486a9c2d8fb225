//! A directory of a state. Its entries stay encoded, at about 120 bytes each, until somebody looks at them.

use std::sync::Arc;

use serde::Deserialize;

use super::{DirectoryHead, Dot, StateFile};

/// A directory of a state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StateDirectory {
    /// Its id and place.
    pub head: DirectoryHead,
    /// The entries in postcard's format, in which equal ones have equal bytes.
    encoded: Box<[u8]>,
    /// Where each begins.
    starts: Box<[usize]>,
}

/// The first fields of an encoded [`StateFile`].
#[derive(Deserialize)]
struct StateFileStart<'a> {
    dot: Dot,
    name: &'a str,
}

impl StateDirectory {
    /// Makes a directory. Lookups need its `files` sorted by name, and then by falling dot.
    pub fn new(head: DirectoryHead, files: &[Arc<StateFile>]) -> Self {
        let mut encoded = Vec::new();
        let mut starts = Vec::with_capacity(files.len());
        for file in files {
            starts.push(encoded.len());
            encoded = postcard::to_extend(file, encoded).expect("only a sequence of unknown length fails");
        }
        // A copy, because an allocator may keep the spare half of a buffer that it is asked to shrink.
        Self { head, encoded: encoded.as_slice().into(), starts: starts.into() }
    }

    /// Returns the number of its entries.
    pub fn file_count(&self) -> usize {
        self.starts.len()
    }

    /// Decodes all entries.
    pub fn files(&self) -> Vec<Arc<StateFile>> {
        self.starts.iter().map(|start| self.file_at(*start)).collect()
    }

    /// Returns the name of each entry.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.starts.iter().map(|start| self.decode::<StateFileStart<'_>>(*start).name)
    }

    /// Decodes the entries that were written under `name`.
    pub fn named(&self, name: &str) -> Vec<Arc<StateFile>> {
        self.starts_of(name).map(|start| self.file_at(start)).collect()
    }

    /// Returns whether it has the entry with the dot of `file`.
    pub fn has(&self, file: &StateFile) -> bool {
        self.starts_of(&file.name).any(|start| self.decode::<StateFileStart<'_>>(start).dot == file.dot)
    }

    fn starts_of(&self, name: &str) -> impl Iterator<Item = usize> {
        let name_at = |start: &usize| self.decode::<StateFileStart<'_>>(*start).name;
        let first = self.starts.partition_point(|start| name_at(start) < name);
        self.starts[first..].iter().copied().take_while(move |start| name_at(start) == name)
    }

    fn file_at(&self, start: usize) -> Arc<StateFile> {
        Arc::new(StateFile { directory: self.head.id, ..self.decode(start) })
    }

    fn decode<'a, T: Deserialize<'a>>(&'a self, start: usize) -> T {
        postcard::from_bytes(&self.encoded[start..]).expect("`new` has encoded an entry there")
    }
}
