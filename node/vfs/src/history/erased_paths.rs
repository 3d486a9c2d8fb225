//! Recognises erased paths by their salted hashes, so that a request to erase a file does not itself keep its name.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    ops::Range,
    path::Path,
};

use p2p_node_util::plain_text::composed;
use p2p_protocol::{Cid, two_way::copy_name::name_without_conflict};
use serde::{Deserialize, Serialize};

use crate::{names::conflicted_copy::original_name, trees::TreePath};

/// The salted hash of a path or of some content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct SaltedHash([u8; 8]);

/// What is known about the content of an entry.
#[derive(Clone, Copy, Debug)]
pub enum EntryMark {
    /// The entry's root.
    Root(Cid),
    /// The size of a file in a backup, which does not record roots. It only says whether to compare the file's start.
    Size(u64),
    /// The hash of a file's size and of its first [`START_BYTES`](Self::START_BYTES).
    Start(blake3::Hash),
    /// Nothing is known.
    Unknown,
}

impl EntryMark {
    /// The number of bytes by which a file is recognised in a backup.
    pub const START_BYTES: usize = 1 << 20;

    /// Returns the mark of a file of this `size` that begins with `bytes`.
    pub fn of_start(size: u64, bytes: &[u8]) -> Self {
        let start = &bytes[..bytes.len().min(Self::START_BYTES)];
        Self::Start(blake3::Hasher::new().update(&size.to_be_bytes()).update(start).finalize())
    }
}

/// Returns the name of the file that `name` is a conflict copy of, if it has the form of one.
pub(crate) fn uncopied_name(name: &str) -> Option<String> {
    let original = name_without_conflict(name).unwrap_or_else(|| original_name(name));
    (original != name).then_some(original)
}

/// No entry can have these names. As children of a path, they hold its spans with another meaning: the versions in
/// which the path itself is spared, and those in which each entry inside it is erased unless that entry is spared.
const SPARED: &str = "/";
const EACH_ENTRY: &str = "";

/// When a path belonged to the erased file. At other times, another file may have had it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PathSpan {
    /// The numbers of the versions that are known to have the file there.
    versions: Range<u64>,
    /// The contents that the file had at the path. They identify the file in the other versions.
    marks: Vec<SaltedHash>,
}

/// The paths that one request erases.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ErasedPaths {
    salt: [u8; 32],
    spans: BTreeMap<SaltedHash, Vec<PathSpan>>,
    /// The directories above the erased paths.
    parents: BTreeSet<SaltedHash>,
}

impl ErasedPaths {
    /// The hash of the empty path.
    pub const TOP: SaltedHash = SaltedHash([0; 8]);

    /// The span of a path that is erased from every version.
    pub(crate) const ALWAYS: Range<u64> = 0..u64::MAX;

    pub(crate) fn new() -> Self {
        Self { salt: rand::random(), spans: BTreeMap::new(), parents: BTreeSet::new() }
    }

    fn hash(&self, parts: &[&[u8]]) -> SaltedHash {
        SaltedHash(blake3::keyed_hash(&self.salt, &parts.concat()).as_bytes().as_chunks().0[0])
    }

    /// Returns the hash of the entry `name` in the directory `parent`.
    pub fn child(&self, parent: SaltedHash, name: &str) -> SaltedHash {
        self.hash(&[b"p", &parent.0, composed(name).as_bytes()])
    }

    pub(crate) fn of_mark(&self, mark: EntryMark) -> SaltedHash {
        match mark {
            EntryMark::Root(root) => self.hash(&[b"r", &root.hash.digest]),
            EntryMark::Size(bytes) => self.hash(&[b"s", &bytes.to_be_bytes()]),
            EntryMark::Start(hash) => self.hash(&[b"b", hash.as_bytes()]),
            EntryMark::Unknown => self.hash(&[b"u"]),
        }
    }

    /// Erases `path` from these `versions`, and from any other version in which it has one of the `marks`.
    pub(crate) fn insert(&mut self, path: &[String], versions: Range<u64>, marks: &[EntryMark]) {
        let mut hash = Self::TOP;
        for name in path {
            self.parents.insert(hash);
            hash = self.child(hash, name);
        }
        let marks = marks.iter().map(|mark| self.of_mark(*mark)).collect();
        self.spans.entry(hash).or_default().push(PathSpan { versions, marks });
    }

    /// Keeps `path` in these `versions`, although its first `erased` components are an erased path.
    pub(crate) fn spare(&mut self, path: &[String], erased: usize, versions: &Range<u64>) {
        let mut hash = Self::TOP;
        for (depth, name) in (1..).zip(path) {
            self.parents.insert(hash);
            hash = self.child(hash, name);
            if depth >= erased {
                self.add_once(self.child(hash, SPARED), versions);
                if depth < path.len() {
                    self.add_once(self.child(hash, EACH_ENTRY), versions);
                }
            }
        }
    }

    fn add_once(&mut self, key: SaltedHash, versions: &Range<u64>) {
        let spans = self.spans.entry(key).or_default();
        if spans.iter().all(|span| span.versions != *versions) {
            spans.push(PathSpan { versions: versions.clone(), marks: Vec::new() });
        }
    }

    /// Returns whether `path` is the one that the user has named.
    pub(crate) fn is_named(&self, path: &[String]) -> bool {
        let hash = path.iter().fold(Self::TOP, |parent, name| self.child(parent, name));
        self.spans.get(&hash).is_some_and(|spans| spans.iter().any(|span| span.versions == Self::ALWAYS))
    }

    /// Returns the paths in the folder at `top` that are [always erased](Self::is_always_erased). Blocks.
    pub(crate) fn on_disk(&self, top: &Path) -> io::Result<Vec<TreePath>> {
        let mut found = Vec::new();
        let mut open = vec![(TreePath::new(), Self::TOP)];
        while let Some((above, directory)) = open.pop() {
            for entry in fs::read_dir(top.join(above.join("/")))? {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                let child = self.child(directory, &name);
                let path = [&above[..], &[name]].concat();
                if self.is_always_erased(&path) {
                    found.push(path);
                } else if self.has_below(child) && entry.file_type()?.is_dir() {
                    open.push((path, child));
                }
            }
        }
        Ok(found)
    }

    /// Returns whether `path` is the one that the user has named, or a conflict copy or a log of it.
    pub(crate) fn is_always_erased(&self, path: &[String]) -> bool {
        let Some((name, above)) = path.split_last() else { return false };
        let parent = above.iter().fold(Self::TOP, |parent, name| self.child(parent, name));
        self.spans_of(parent, name).any(|span| span.versions == Self::ALWAYS)
    }

    /// Returns whether an erased path lies below the directory with this hash.
    pub fn has_below(&self, directory: SaltedHash) -> bool {
        self.parents.contains(&directory)
    }

    /// Yields the hash of an entry's own path and, if it is a conflict copy, of the file that it is a copy of.
    fn hashes_of(&self, parent: SaltedHash, name: &str) -> impl Iterator<Item = SaltedHash> {
        let names = std::iter::successors(Some(name.to_owned()), |name| uncopied_name(name));
        names.map(move |name| self.child(parent, &name))
    }

    fn spans_of(&self, parent: SaltedHash, name: &str) -> impl Iterator<Item = &PathSpan> {
        self.hashes_of(parent, name).filter_map(|hash| self.spans.get(&hash)).flatten()
    }

    /// Returns the ranges of versions from which `path`, or a directory above it, is known to be erased.
    pub(crate) fn spans_along(&self, path: &[String]) -> Vec<Range<u64>> {
        let mut spans = Vec::new();
        let mut parent = Self::TOP;
        for name in path {
            spans.extend(self.spans_of(parent, name).map(|span| span.versions.clone()));
            parent = self.child(parent, name);
        }
        spans
    }

    /// Returns whether the entry `name` of `parent`, or something below it, is erased from any version.
    pub(crate) fn may_affect(&self, parent: SaltedHash, name: &str) -> bool {
        self.has_below(self.child(parent, name))
            || self.spans_of(parent, name).chain(self.spans_of(parent, EACH_ENTRY)).next().is_some()
    }

    /// Returns whether the entry `name` of `parent` is erased from the version with this `number`.
    pub fn erases(&self, parent: SaltedHash, name: &str, number: u64, mark: EntryMark) -> bool {
        if self.spans_of(parent, name).any(|span| span.marks.contains(&self.of_mark(mark))) {
            return true;
        }
        let has_number = |span: &PathSpan| span.versions.contains(&number);
        self.spans_of(parent, name).chain(self.spans_of(parent, EACH_ENTRY)).any(has_number)
            && !self.hashes_of(parent, name).any(|hash| self.spans_of(hash, SPARED).any(has_number))
    }

    /// Returns a value that is equal for two version numbers only if the same paths are erased from both.
    pub fn era_of(&self, number: u64) -> usize {
        let limits = self.spans.values().flatten().flat_map(|span| [span.versions.start, span.versions.end]);
        limits.filter(|limit| *limit <= number).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_erased_with_its_conflict_copies_and_only_while_it_was_the_files() {
        let mut paths = ErasedPaths::new();
        paths.insert(&["caf\u{e9}.txt".to_owned()], ErasedPaths::ALWAYS, &[]);
        paths.insert(&["scan.jpg".to_owned()], 3..5, &[EntryMark::Size(70)]);
        for (name, number, size, is_erased) in [
            ("cafe\u{301}.txt", 1, 1, true),
            ("caf\u{e9} (conflict, desk (old), 2026-05-03 14.07 2).txt", 1, 1, true),
            ("caf\u{e9} (conflicted copy desk 2026-05-03 140700).txt", 1, 1, true),
            ("caf\u{e9} (conflict, a, 2026-05-03 14.07) (conflict, b, 2026-05-04 09.00).txt", 1, 1, true),
            ("caf\u{e9} (conflict, resolved).txt", 1, 1, false),
            ("caf\u{e9} (2).txt", 1, 1, false),
            ("Caf\u{e9}.txt", 1, 1, false),
            ("scan.jpg", 2, 1, false),
            ("scan.jpg", 4, 1, true),
            ("scan.jpg", 5, 1, false),
            ("scan.jpg", 5, 70, true),
        ] {
            assert_eq!(
                paths.erases(ErasedPaths::TOP, name, number, EntryMark::Size(size)),
                is_erased,
                "{name}@{number}"
            );
        }
    }
}
