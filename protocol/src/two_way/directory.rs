//! A directory of a state. Its entries stay encoded, at about 85 bytes and a name each, until they are looked at.

use std::{collections::HashMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{ContentId, DatabaseLog, DirectoryHead, Dot, EntryContent, StateFile, StateKind, WriteTime, WriterId};
use crate::dag::ChildLink;

/// A directory of a state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StateDirectory {
    /// Its id and place.
    pub head: DirectoryHead,
    /// The entries and their common fields in postcard's format, in which equal ones have equal bytes.
    encoded: Box<[u8]>,
    /// Where each entry begins.
    starts: Box<[usize]>,
}

/// What the files of one commit usually have in common. A directory has each value once.
#[derive(Serialize, Deserialize)]
struct CommonFileFields {
    count: u64,
    writer: WriterId,
    time: WriteTime,
    serial: u32,
    kind: StateKind,
    mode: Option<u32>,
}

/// The rest of a [`StateFile`]. The name comes first, so that a search decodes nothing else.
#[derive(Serialize, Deserialize)]
struct PackedFile<'a> {
    name: &'a str,
    common_start: usize,
    index: u32,
    id: ContentId,
    size: u64,
    node: ChildLink,
    logs: Vec<(DatabaseLog, ChildLink)>,
}

fn append(encoded: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, encoded).expect("only a sequence of unknown length fails")
}

impl StateDirectory {
    /// Makes a directory. Lookups need its `files` sorted by name, and then by falling dot.
    pub fn new(head: DirectoryHead, files: &[Arc<StateFile>]) -> Self {
        let mut encoded = Vec::new();
        let mut starts = Vec::with_capacity(files.len());
        let mut common_starts = HashMap::new();
        for file in files {
            let Dot { count, writer, index } = file.dot;
            let EntryContent { kind, id, size, mode, node, logs } = file.content.clone();
            let common = CommonFileFields { count, writer, time: file.time, serial: file.serial, kind, mode };
            let common_start = *common_starts.entry(append(Vec::new(), &common)).or_insert_with_key(|bytes| {
                encoded.extend_from_slice(bytes);
                encoded.len() - bytes.len()
            });
            starts.push(encoded.len());
            encoded = append(encoded, &PackedFile { name: &file.name, common_start, index, id, size, node, logs });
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
        self.starts.iter().map(|start| self.decode::<&str>(*start))
    }

    /// Decodes the entries that were written under `name`.
    pub fn named(&self, name: &str) -> Vec<Arc<StateFile>> {
        self.starts_of(name).map(|start| self.file_at(start)).collect()
    }

    /// Returns whether it has the entry with the dot of `file`.
    pub fn has(&self, file: &StateFile) -> bool {
        self.starts_of(&file.name).any(|start| self.file_at(start).dot == file.dot)
    }

    fn starts_of(&self, name: &str) -> impl Iterator<Item = usize> {
        let name_at = |start: &usize| self.decode::<&str>(*start);
        let first = self.starts.partition_point(|start| name_at(start) < name);
        self.starts[first..].iter().copied().take_while(move |start| name_at(start) == name)
    }

    fn file_at(&self, start: usize) -> Arc<StateFile> {
        let PackedFile { name, common_start, index, id, size, node, logs } = self.decode(start);
        let CommonFileFields { count, writer, time, serial, kind, mode } = self.decode(common_start);
        let content = EntryContent { kind, id, size, mode, node, logs };
        let dot = Dot { count, writer, index };
        Arc::new(StateFile { dot, directory: self.head.id, name: name.to_owned(), time, serial, content })
    }

    fn decode<'a, T: Deserialize<'a>>(&'a self, start: usize) -> T {
        postcard::from_bytes(&self.encoded[start..]).expect("`new` has encoded an entry there")
    }
}
