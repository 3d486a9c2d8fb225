//! Finds the files in a git stash that the folder's patterns exclude. Every function blocks.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    io,
    path::Path,
};

use p2p_node_platform::Dir;
use p2p_node_util::lock;

use super::{FilterQuery, FolderFilter};
use crate::scanner::{
    MAX_PATTERN_BYTES, PATTERN_FILE, PatternList, SearchOutcome, SearchStep,
    editors::edited_files,
    git::{GitObjects, GitTreeEntry, if_present, stashes::GitStash},
    is_litter,
    memory::StashedEntry,
    search,
};

/// Maximum directory depth that is examined, because a corrupt git tree may contain itself.
pub(super) const MAX_DEPTH: usize = 256;
/// Maximum number of excluded entries recorded per stash. An excluded directory counts as one entry.
const MAX_ENTRIES: usize = 100;

pub(super) struct StashedFiles<'a> {
    filter: &'a FolderFilter,
    objects: &'a GitObjects,
    /// The folder's path on disk.
    top: &'a Path,
    /// The pattern files, by directory. They are read separately, because the scan may not have reached them yet, or
    /// they may exist only in the stash.
    lists: HashMap<Vec<String>, PatternList>,
    found: Vec<StashedEntry>,
}

/// Reads the pattern file of the directory at `place`. Returns an empty list if the directory or the file does not
/// exist.
fn read_patterns(place: &Path) -> io::Result<PatternList> {
    let read = |directory: Dir| {
        directory.status_of(PATTERN_FILE)?;
        PatternList::read_text(&directory).map_err(|why| io::Error::other(format!("{PATTERN_FILE}: {why}")))
    };
    let text = if_present(&place.to_string_lossy(), Dir::open(place).and_then(read))?;
    Ok(PatternList::of_file(&text.unwrap_or_default(), place))
}

impl<'a> StashedFiles<'a> {
    pub(super) fn new(filter: &'a FolderFilter, objects: &'a GitObjects, top: &'a Path) -> Self {
        Self { filter, objects, top, lists: HashMap::new(), found: Vec::new() }
    }

    /// Returns the excluded entries in a `stash` of `work_tree`, except for content that the user has already agreed to
    /// send.
    pub(super) fn left_out(mut self, stash: &GitStash, work_tree: &[String]) -> io::Result<Vec<StashedEntry>> {
        if stash.first_id().is_none() {
            self.take_all_of(work_tree)?;
        }
        let base = stash.base(self.objects)?;
        for tree in stash.trees(self.objects)?.iter().filter(|tree| Some(*tree) != base.as_ref()) {
            self.compare(tree, base.as_deref(), work_tree)?;
        }
        Ok(self.found)
    }

    fn take_all_of(&mut self, work_tree: &[String]) -> io::Result<()> {
        let mut failure = Ok(());
        let outcome = search(self.top, work_tree, |path, is_directory| {
            if path.last().is_some_and(|name| name == ".git") {
                return SearchStep::Pass;
            }
            match self.take_if_excluded(path, is_directory, None) {
                Ok(true) => SearchStep::Pass,
                Ok(false) => SearchStep::Enter,
                Err(why) => {
                    failure = Err(why);
                    SearchStep::Found
                }
            }
        });
        if let SearchOutcome::Incomplete(why) = outcome { Err(why) } else { failure }
    }

    /// Collects the excluded entries among those in which the stashed `tree` of `directory` differs from the
    /// `committed` tree.
    fn compare(&mut self, tree: &str, committed: Option<&str>, directory: &[String]) -> io::Result<()> {
        let committed = committed.map_or(Ok(None), |id| self.objects.list(id))?.unwrap_or_default();
        let committed: BTreeMap<_, _> = committed.iter().map(|entry| (&entry.name, entry)).collect();
        let Some(entries) = self.objects.list(tree)? else {
            return self.objects.check_borrowed(tree);
        };
        if let Some(entry) = entries.iter().find(|entry| entry.name == PATTERN_FILE)
            && let Some(file) = self.objects.read(&entry.id, MAX_PATTERN_BYTES)?
            && let Ok(text) = PatternList::decode(&file.content)
        {
            self.lists.insert(directory.to_vec(), PatternList::of_file(&text, &self.top.join(directory.join("/"))));
        }
        for GitTreeEntry { name, id, is_directory } in entries {
            let before = committed.get(&name).copied();
            let path = [directory, &[name]].concat();
            if before.is_some_and(|before| before.id == id) || self.take_if_excluded(&path, is_directory, Some(&id))? {
                continue;
            }
            if is_directory && path.len() < MAX_DEPTH {
                self.compare(&id, before.filter(|before| before.is_directory).map(|before| &*before.id), &path)?;
            }
        }
        Ok(())
    }

    fn take_if_excluded(&mut self, path: &[String], is_directory: bool, id: Option<&str>) -> io::Result<bool> {
        let query = FilterQuery::at(path, is_directory);
        for depth in 0..path.len() {
            if let Entry::Vacant(unread) = self.lists.entry(path[..depth].to_vec()) {
                unread.insert(read_patterns(&self.top.join(path[..depth].join("/")))?);
            }
        }
        let mut names = edited_files(query.name).chain([query.name]);
        if is_litter(query.name) || !names.any(|name| self.has_pattern_for(FilterQuery { name, ..query })) {
            return Ok(false);
        }
        let is_allowed = |id: &str| self.filter.with_memory(|memory| memory.allows_stashed(id));
        if self.found.len() < MAX_ENTRIES && !id.is_some_and(is_allowed) {
            self.found.push(StashedEntry { path: path.to_vec(), id: id.map(str::to_owned) });
        }
        Ok(true)
    }

    fn has_pattern_for(&self, query: FilterQuery<'_>) -> bool {
        let path = query.path();
        let by_files = (0..path.len())
            .rev()
            .find_map(|depth| self.lists.get(&query.directory[..depth])?.excludes(&path[depth..], query.is_directory));
        by_files == Some(true) || lock(&self.filter.0).verdict(query, None) == Some(true)
    }
}
