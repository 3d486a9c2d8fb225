//! Serialises a two-way sync state into blocks, in postcard's wire format. A change rewrites only the blocks that it
//! affects.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};

use super::{
    DirectoryHead, Dot, MinorMark, StateDirectory, StateFile, StateKind, TwoWayState, VersionVector, WriterId,
    state::sort_files,
};
use crate::{
    Cid,
    dag::{ChildLink, check_new_name},
};

/// Maximum average number of files per block, above which a directory's number of blocks doubles. Such a block takes 32
/// KiB with typical file names, and a fifth of a chunk with the longest names.
const PART_FILES: usize = 256;
/// Number of writers per block of the version vector. A full block takes about 5 KiB.
const BLOCK_WRITERS: usize = 256;

/// Why a stored state is invalid and cannot be merged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum InvalidState {
    #[error("a part of it cannot be decoded")]
    Encoding,
    #[error("{0:?} cannot be the name of a file")]
    Name(String),
    #[error("the folder above {0:?} is unknown")]
    Parent(String),
    #[error("its changes are numbered wrongly")]
    Count,
}

/// The marks of a block's minor changes, each with the position of its entry.
type NumberedMarks = Vec<(usize, MinorMark)>;

/// One block of a directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatePart {
    /// The directory's own metadata. Only the first block has it, so that moving the directory rewrites no other block.
    pub head: Option<DirectoryHead>,
    /// The files whose names [select](part_of) this block.
    pub files: Vec<Arc<StateFile>>,
}

/// Returns the index of the block that holds the entries called `name`, in a directory with `parts` blocks.
pub fn part_of(name: &str, parts: usize) -> usize {
    if parts <= 1 {
        return 0;
    }
    let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d]) as usize % parts
}

impl StatePart {
    /// Encodes the block.
    pub fn encode(&self) -> Vec<u8> {
        let marked = self.files.iter().enumerate().filter_map(|(number, file)| Some((number, file.minor?)));
        let marks: NumberedMarks = marked.collect();
        if marks.is_empty() { encode(self) } else { encode(&(self, marks)) }
    }

    /// Decodes a block, and validates its names so that they are safe to use as path components.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidState> {
        let (mut part, rest): (Self, _) = postcard::take_from_bytes(bytes).map_err(|_| InvalidState::Encoding)?;
        if !rest.is_empty() {
            part.add_marks(decode(rest)?)?;
        }
        let check = |name: &str| check_new_name(name).map_err(|_| InvalidState::Name(name.chars().take(255).collect()));
        part.head.iter().filter(|head| head.id != Dot::TOP).try_for_each(|head| check(&head.place.name))?;
        for StateFile { name, content, .. } in part.files.iter().map(|file| &**file) {
            content.links(name).try_for_each(|(name, _)| check(&name))?;
            let may_have_logs = content.kind == StateKind::File && content.logs.is_sorted_by(|a, b| a.0 < b.0);
            if !may_have_logs && !content.logs.is_empty() {
                return Err(InvalidState::Encoding);
            }
        }
        Ok(part)
    }

    fn add_marks(&mut self, marks: NumberedMarks) -> Result<(), InvalidState> {
        if marks.is_empty() || !marks.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(InvalidState::Encoding);
        }
        for (number, mark) in marks {
            Arc::make_mut(self.files.get_mut(number).ok_or(InvalidState::Encoding)?).minor = Some(mark);
        }
        Ok(())
    }
}

impl StateDirectory {
    /// Splits the directory into blocks for storage.
    pub fn to_parts(&self) -> Vec<StatePart> {
        let count = self.file_count().div_ceil(PART_FILES).next_power_of_two();
        let mut parts = vec![StatePart { head: None, files: Vec::new() }; count];
        parts[0].head = Some(self.head.clone());
        for file in self.files() {
            parts[part_of(&file.name, count)].files.push(file);
        }
        parts
    }

    /// Reassembles a directory from its blocks. `seen` is the version vector of the directory's state, and must cover
    /// the dots of all entries.
    pub fn from_parts(parts: Vec<StatePart>, seen: &VersionVector) -> Result<Self, InvalidState> {
        let head = parts.first().and_then(|first| first.head.clone()).ok_or(InvalidState::Encoding)?;
        let mut files: Vec<_> = parts.into_iter().flat_map(|part| part.files).collect();
        sort_files(&mut files);
        let mut dots: Vec<_> = files.iter().map(|file| file.dot).chain(head.dots.iter().copied()).collect();
        dots.sort_unstable();
        if !dots.is_sorted_by(|a, b| a < b) || !dots.iter().all(|dot| dot.count > 0 && seen.has_seen(*dot)) {
            return Err(InvalidState::Count);
        }
        if !files.iter().all(|file| seen.has_seen(file.real_write())) {
            return Err(InvalidState::Count);
        }
        Ok(Self::new(head, &files))
    }
}

impl VersionVector {
    /// Encodes the version vector as blocks, oldest writers first, so that a commit rewrites only the last block.
    pub fn to_blocks(&self) -> Vec<Vec<u8>> {
        let mut writers: Vec<_> = self.0.iter().map(|(id, (count, label))| (count, id, label)).collect();
        writers.sort_unstable();
        writers.chunks(BLOCK_WRITERS).map(|block| encode(&block)).collect()
    }

    /// Decodes a block from `to_blocks` and adds its writers to this vector.
    pub fn add_block(&mut self, bytes: &[u8]) -> Result<(), InvalidState> {
        let writers: Vec<(u64, WriterId, String)> = decode(bytes)?;
        self.0.extend(writers.into_iter().map(|(count, id, label)| (id, (count, label))));
        Ok(())
    }
}

impl TwoWayState {
    /// Assembles a state from its version vector and directories, checking that the ids are unique and that every
    /// parent exists.
    pub fn from_directories(seen: VersionVector, all: Vec<Arc<StateDirectory>>) -> Result<Self, InvalidState> {
        let count = all.len();
        let state = Self { seen, directories: all.into_iter().map(|one| (one.head.id, one)).collect() };
        let mut places = state.directories.values().map(|directory| &directory.head.place);
        match places.find(|place| place.parent != Dot::TOP && !state.directories.contains_key(&place.parent)) {
            Some(orphan) => Err(InvalidState::Parent(orphan.name.clone())),
            None if state.directories.len() < count => Err(InvalidState::Encoding),
            None => Ok(state),
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    // Serialisation fails only for a sequence of unknown length, which these types do not contain.
    postcard::to_vec(value).unwrap_or_default()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, InvalidState> {
    postcard::from_bytes_exact(bytes).map_err(|_| InvalidState::Encoding)
}

impl Serialize for ChildLink {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.cid.to_bytes()[..], self.tsize).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ChildLink {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (cid, tsize) = <(&[u8], u64)>::deserialize(deserializer)?;
        Ok(Self { cid: Cid::from_bytes(cid).map_err(serde::de::Error::custom)?, tsize })
    }
}
