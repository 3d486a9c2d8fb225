//! Compares two trees by path, reading only the directories and shards that differ. The caller fetches the chunks.

use std::collections::{BTreeSet, HashMap};

use super::{ChildLink, DagError, DirectoryEditor, MAX_ENTRIES};
use crate::{Chunk, Cid, Codec};

/// Number of paths that are compared per round trip. Batching hides the latency of a slow link.
const ROUND_PATHS: usize = 64;

/// A path at which two trees differ.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PathChange {
    /// The path.
    pub path: Vec<String>,
    /// The entry at this path in the old tree, if any.
    pub old: Option<ChildLink>,
    /// The entry at this path in the new tree, if any.
    pub new: Option<ChildLink>,
}

/// How the diff reports a directory that exists in only one of the trees. Changes to a directory's time are never
/// reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiffDepth {
    /// Reports the directory as one change, without reading it. No reported path is then below another.
    Topmost,
    /// Reports each file and symbolic link below the directory.
    Files,
    /// Reports each file, symbolic link and empty directory below the directory.
    Leaves,
    /// Neither reports nor reads the directory. Reports only the directories that both trees have with different modes,
    /// which no other depth does.
    Modes,
}

/// What is known so far about the entry that one tree has at a path.
#[derive(Debug)]
enum DiffSide {
    Absent,
    Unread(Cid),
    NoDirectory,
    Directory(DirectoryEditor),
}

impl DiffSide {
    fn of(link: Option<ChildLink>) -> Self {
        match link {
            None => Self::Absent,
            Some(link) if link.cid.codec == Codec::Raw => Self::NoDirectory,
            Some(link) => Self::Unread(link.cid),
        }
    }

    fn supply(&mut self, chunk: &Chunk) -> Result<(), DagError> {
        match self {
            Self::Directory(directory) if directory.entries().len() > MAX_ENTRIES => {
                return Err(DagError::Shard("its directory has too many entries"));
            }
            Self::Directory(directory) => directory.supply(chunk)?,
            _ => {
                *self = match DirectoryEditor::new(chunk) {
                    Err(DagError::NotADirectory(_)) => Self::NoDirectory,
                    directory => Self::Directory(directory?),
                }
            }
        }
        Ok(())
    }

    fn child(&self, name: &str) -> Option<ChildLink> {
        if let Self::Directory(directory) = self { directory.entries().get(name).copied() } else { None }
    }
}

#[derive(Debug)]
struct PathComparison {
    change: PathChange,
    /// The old side, then the new.
    sides: [DiffSide; 2],
}

impl PathComparison {
    /// Returns the chunks that the old and the new side need next. Both lists are empty once enough has been read to
    /// compare the path.
    fn wanted(&mut self, depth: DiffDepth) -> [Vec<Cid>; 2] {
        use DiffSide::{Absent, Directory, NoDirectory, Unread};
        match &mut self.sides {
            [Absent | NoDirectory, _] | [_, Absent | NoDirectory]
                if matches!(depth, DiffDepth::Topmost | DiffDepth::Modes) =>
            {
                return Default::default();
            }
            // Read the new side first. If it is a file, a `Topmost` diff never reads the old side, whose chunks may be
            // lost.
            [_, Unread(new)] => return [Vec::new(), vec![*new]],
            [Unread(old), _] => return [vec![*old], Vec::new()],
            [Directory(old), Directory(new)] => old.drop_shared_shards(new),
            _ => {}
        }
        self.sides
            .each_ref()
            .map(|side| if let Directory(directory) = side { directory.unread_shards() } else { Vec::new() })
    }
}

/// Lists the differences between two trees, in no particular order.
///
/// Fetch the chunks that [`wanted`](Self::wanted) returns and pass them to [`advance`](Self::advance), until `wanted`
/// returns `None`. The walk is depth first, so only the directories along a few paths are in memory at once.
#[derive(Debug)]
pub struct TreeDiff {
    depth: DiffDepth,
    pending: Vec<PathComparison>,
}

impl TreeDiff {
    /// Starts comparing the old and new entries of each of `starts`.
    pub fn new(starts: impl IntoIterator<Item = PathChange>, depth: DiffDepth) -> Self {
        let mut diff = Self { depth, pending: Vec::new() };
        starts.into_iter().for_each(|change| diff.queue(change));
        diff
    }

    /// Returns the chunks of the old tree and of the new tree that the next step reads. Both sets may be empty. Returns
    /// `None` when the comparison is complete.
    pub fn wanted(&mut self) -> Option<[BTreeSet<Cid>; 2]> {
        let mut all: [BTreeSet<Cid>; 2] = Default::default();
        for comparison in self.pending.iter_mut().rev().take(ROUND_PATHS) {
            all.iter_mut().zip(comparison.wanted(self.depth)).for_each(|(all, wanted)| all.extend(wanted));
        }
        (!self.pending.is_empty()).then_some(all)
    }

    /// Performs one step with the requested chunks, keyed by CID, and returns the changes that it found.
    pub fn advance(&mut self, chunks: &HashMap<Cid, Chunk>) -> Result<Vec<PathChange>, DagError> {
        let mut changes = Vec::new();
        for mut comparison in self.pending.split_off(self.pending.len().saturating_sub(ROUND_PATHS)) {
            let wanted = comparison.wanted(self.depth);
            for (side, wanted) in comparison.sides.iter_mut().zip(wanted) {
                for cid in wanted {
                    side.supply(chunks.get(&cid).ok_or(DagError::Unrequested(cid))?)?;
                }
            }
            if comparison.wanted(self.depth).iter().all(Vec::is_empty) {
                changes.extend(self.decide(comparison));
            } else {
                self.pending.push(comparison);
            }
        }
        Ok(changes)
    }

    fn queue(&mut self, change: PathChange) {
        if change.old.map(|old| old.cid) != change.new.map(|new| new.cid) {
            self.pending.push(PathComparison { sides: [change.old, change.new].map(DiffSide::of), change });
        }
    }

    /// Queues the differing children of the directories at a path, and returns the change to report for the path
    /// itself, if any.
    fn decide(&mut self, PathComparison { change, sides }: PathComparison) -> Option<PathChange> {
        let entries = sides.each_ref().map(|side| match side {
            DiffSide::Directory(directory) => Some(directory.entries()),
            _ => None,
        });
        let are_directories = entries.iter().all(Option::is_some);
        match self.depth {
            DiffDepth::Topmost if !are_directories => return Some(change),
            DiffDepth::Modes if !are_directories => return None,
            _ => {}
        }
        for name in BTreeSet::from_iter(entries.iter().flatten().flat_map(|entries| entries.keys())) {
            let [old, new] = sides.each_ref().map(|side| side.child(name));
            if old != new {
                self.queue(PathChange { path: [&change.path[..], std::slice::from_ref(name)].concat(), old, new });
            }
        }
        if let (DiffDepth::Modes, [DiffSide::Directory(old), DiffSide::Directory(new)]) = (self.depth, &sides) {
            return (old.metadata.mode != new.metadata.mode).then_some(change);
        }
        let lists_empty = self.depth == DiffDepth::Leaves && !are_directories;
        let [lists_old, lists_new] = entries.map(|side| side.is_none_or(|entries| lists_empty && entries.is_empty()));
        let (old, new) = (change.old.filter(|_| lists_old), change.new.filter(|_| lists_new));
        (old.is_some() || new.is_some()).then_some(PathChange { path: change.path, old, new })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::dag::{DagLink, DagProfile, DirectoryBuilder, FileBuilder, FileMetadata};

    /// A model of a tree, mapping paths to file contents. Paths below a file are ignored.
    type ModelFiles = BTreeMap<Vec<String>, u8>;

    fn visible(files: ModelFiles) -> ModelFiles {
        let is_hidden = |path: &[String]| (1..path.len()).any(|end| files.contains_key(&path[..end]));
        files.iter().filter(|(path, _)| !is_hidden(path)).map(|(path, content)| (path.clone(), *content)).collect()
    }

    /// Builds the entry at `path`. Even small directories are sharded, and a file whose content is an odd number gets a
    /// DAG-PB root.
    fn build(files: &ModelFiles, path: &[String], chunks: &mut HashMap<Cid, Chunk>) -> DagLink {
        let mut made = Vec::new();
        let link = if let Some(content) = files.get(path) {
            let mut file = FileBuilder::new(FileMetadata { mode: (content % 2 == 1).then_some(0o600), mtime: None });
            file.add_leaf(DagLink::leaf(&Chunk::new(Codec::Raw, vec![*content]).unwrap()), &mut made);
            file.finish(&mut made)
        } else {
            let profile = DagProfile::STANDARD.with_shard_threshold(150);
            let mut directory = DirectoryBuilder::with_profile(FileMetadata::default(), profile);
            let below = files.keys().filter_map(|file| file.strip_prefix(path)?.first());
            for name in BTreeSet::from_iter(below) {
                let link = build(files, &[path, std::slice::from_ref(name)].concat(), chunks);
                directory.add_entry(name.clone(), link).unwrap();
            }
            directory.finish(&mut |chunk| made.push(chunk)).unwrap()
        };
        chunks.extend(made.into_iter().map(|chunk| (*chunk.cid(), chunk)));
        link
    }

    /// Returns the changes, and the number of chunks that were read.
    fn compare(trees: [&ModelFiles; 2], depth: DiffDepth) -> (Vec<PathChange>, usize) {
        let mut chunks = HashMap::new();
        let [old, new] = trees.map(|files| build(files, &[], &mut chunks));
        let [old, new] = [old, new].map(|link| Some(ChildLink { cid: link.cid, tsize: link.tsize }));
        let mut diff = TreeDiff::new([PathChange { path: Vec::new(), old, new }], depth);
        let (mut changes, mut read) = (Vec::new(), 0);
        while let Some(wanted) = diff.wanted() {
            let fetched: HashMap<_, _> = wanted.iter().flatten().map(|cid| (*cid, chunks[cid].clone())).collect();
            read += fetched.len();
            changes.extend(diff.advance(&fetched).unwrap());
        }
        (changes, read)
    }

    fn files() -> impl Strategy<Value = ModelFiles> {
        let path = prop::collection::vec((0..6_u8).prop_map(|name| name.to_string()), 1..4);
        prop::collection::btree_map(path, 0..4_u8, 0..30)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn changes_are_those_of_the_lists_of_files(shared in files(), mut old in files(), mut new in files()) {
            old.extend(shared.clone());
            new.extend(shared);
            let (old, new) = (visible(old), visible(new));
            let differing = old.keys().chain(new.keys()).filter(|path| old.get(*path) != new.get(*path));
            let expected: BTreeSet<_> = differing.map(|path| (path.clone(), old.contains_key(path), new.contains_key(path))).collect();

            let changes = compare([&old, &new], DiffDepth::Files).0.into_iter();
            let mut found: Vec<_> = changes.map(|change| (change.path, change.old.is_some(), change.new.is_some())).collect();
            found.sort();
            prop_assert_eq!(found, Vec::from_iter(expected.clone()));

            let topmost = compare([&old, &new], DiffDepth::Topmost).0;
            for (path, ..) in &expected {
                prop_assert_eq!(topmost.iter().filter(|change| path.starts_with(&change.path)).count(), 1);
            }
            prop_assert!(topmost.iter().all(|change| expected.iter().any(|(path, ..)| path.starts_with(&change.path))));
        }
    }

    #[test]
    fn one_change_in_a_large_tree_reads_the_chunks_above_it() {
        let path = |number: u32| vec![(number % 4).to_string(), number.to_string()];
        let old: ModelFiles = (0..4000).map(|number| (path(number), 1)).collect();
        let mut new = old.clone();
        new.insert(path(7), 3);
        let (changes, read) = compare([&old, &new], DiffDepth::Leaves);
        assert_eq!(changes.iter().map(|change| &change.path).collect::<Vec<_>>(), [&path(7)]);
        assert!(read <= 12, "{read} chunks");
    }
}
