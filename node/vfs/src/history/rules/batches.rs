//! Decides which batches of deleted files are added to and removed from a trash tree.

use std::{
    collections::{HashMap, HashSet},
    fmt,
};

use p2p_protocol::{catalogue::Ancestry, dag::ChildLink, seal::WrappedKey};

use crate::{
    names::conflicted_copy::copy_name,
    trees::{TreeEdit, TreePath, WhenTaken},
};

/// Why entries are in the trash.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, derive_more::Display)]
pub enum BatchKind {
    #[display("")]
    Deleted,
    /// Another writer has replaced the entries.
    #[display("{REPLACED}")]
    Replaced,
    /// The entries were replaced in a name that has too many versions or snapshots to keep them all.
    #[display("{CROWDED_OUT}")]
    CrowdedOut,
}

const REPLACED: &str = "-replaced";
const CROWDED_OUT: &str = "-crowded";

/// The fields encoded in the directory name of a batch of deleted or replaced entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BatchName {
    /// The last version that had the entries.
    pub version: u64,
    pub removed_milliseconds: u64,
    /// When the trash period began, in seconds of the publisher's running time.
    pub since: u64,
    /// The number of components in the path of each entry.
    pub depth: usize,
    pub kind: BatchKind,
    /// What that version descends from. A batch from before 0.7 does not say.
    pub ancestry: Option<Ancestry>,
}

impl fmt::Display for BatchName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, removed_milliseconds, since, depth, kind, ancestry } = self;
        write!(formatter, "{version}-{removed_milliseconds}-{since}-{depth}{kind}")?;
        ancestry.iter().try_for_each(|ancestry| write!(formatter, ".{ancestry}"))
    }
}

impl BatchName {
    pub fn parse(text: &str) -> Option<Self> {
        let (text, ancestry) = match text.split_once('.') {
            Some((text, ancestry)) => (text, Some(Ancestry::parse(ancestry)?)),
            None => (text, None),
        };
        let endings = [(REPLACED, BatchKind::Replaced), (CROWDED_OUT, BatchKind::CrowdedOut), ("", BatchKind::Deleted)];
        let (text, kind) = endings.into_iter().find_map(|(ending, kind)| Some((text.strip_suffix(ending)?, kind)))?;
        let numbers: Vec<u64> = text.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [version, removed_milliseconds, since, depth] = numbers[..] else { return None };
        Some(Self { version, removed_milliseconds, since, depth: depth.try_into().ok()?, kind, ancestry })
    }

    /// Returns the fields that stay when a batch is linked again, or moves to another name.
    pub fn deletion(&self) -> (u64, u64, usize, BatchKind) {
        (self.version, self.removed_milliseconds, self.depth, self.kind)
    }

    /// Returns the path in the trash tree for a path in the name.
    pub fn locate(&self, path: &[String]) -> TreePath {
        [&[self.to_string()], path].concat()
    }
}

/// An entry that is about to be linked into a trash tree.
pub struct TrashEntry {
    pub batch: BatchName,
    pub path: TreePath,
    pub link: ChildLink,
    pub attributes: Option<ChildLink>,
    /// The encryption key of the version that contained the entry.
    pub wrapped_key: Option<WrappedKey>,
}

/// Returns the edits that add the `new` entries to a trash tree with these `batches`, and remove the batches that are
/// `over`. Also returns the start of the oldest remaining trash period, or `None` if the tree becomes empty.
pub fn plan_edits(
    batches: &[BatchName],
    new: Vec<&TrashEntry>,
    over: &dyn Fn(&BatchName) -> bool,
    now: u64,
) -> (Vec<TreeEdit>, Option<u64>) {
    let mut edits = Vec::new();
    let mut starts = Vec::new();
    for name in batches {
        if over(name) {
            edits.push(TreeEdit::Remove { path: name.locate(&[]) });
            continue;
        }
        // The running-time clock goes back if the store's index is rebuilt.
        if name.since > now {
            let to = BatchName { since: now, ..name.clone() }.locate(&[]);
            edits.push(TreeEdit::Move { from: name.locate(&[]), to, replace: false });
        }
        starts.push(name.since.min(now));
    }
    // Skip batches that are already linked, because versions are examined again after a crash.
    let linked: HashSet<_> = batches.iter().map(BatchName::deletion).collect();
    let mut placed = HashMap::new();
    for entry in new {
        if over(&entry.batch) || linked.contains(&entry.batch.deletion()) {
            continue;
        }
        // Machines that were apart may have given one number to versions that differ at this path. The name of a
        // conflicted copy tells the user, and `erase`, that both are the same file. A whole batch must keep a name that
        // parses, so it gets the next millisecond instead.
        let mut batch = entry.batch.clone();
        let mut path = entry.path.clone();
        let mut seconds = batch.removed_milliseconds / 1000;
        while placed.get(&(batch.deletion(), path.clone())).is_some_and(|root| *root != entry.link.cid) {
            match path.last_mut().zip(entry.path.last()) {
                Some((last, name)) => *last = copy_name(name, "another machine", seconds),
                None => batch.removed_milliseconds += 1,
            }
            seconds += 1;
        }
        if placed.insert((batch.deletion(), path.clone()), entry.link.cid).is_some() {
            continue;
        }
        let path = batch.locate(&path);
        edits.push(TreeEdit::MakeDirectory { path: path[..path.len() - 1].to_vec(), parents: true });
        edits.push(TreeEdit::Put { path: path.clone(), link: entry.link, taken: WhenTaken::KeepBoth });
        if let Some(link) = entry.attributes {
            edits.push(TreeEdit::Attributes { path, link });
        }
        starts.push(entry.batch.since);
    }
    (edits, starts.into_iter().min())
}
