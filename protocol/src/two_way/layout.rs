//! Derives the visible directory tree from a two-way sync state.
//!
//! Conflict copies are computed here and never written into a state. Otherwise, each machine would create its own
//! conflict copies, and deleted copies would reappear.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use super::{
    DirectoryHead, Dot, EntryContent, StateDirectory, StateFile, TwoWayState, copy_name::copy_name, state::sort_files,
};

/// A directory of the visible tree. It combines all directories in the state that have the same path.
#[derive(Clone, Default, Debug)]
pub struct ShownDirectory {
    /// Index of the parent directory in `StateLayout::directories`. The root directory is its own parent.
    pub parent: usize,
    /// The last component of the path.
    pub name: String,
    /// The state's directories that have this path, sorted by id. Only the root directory can have none.
    pub parts: Vec<Arc<StateDirectory>>,
    /// The subdirectories by name, as indexes into `StateLayout::directories`.
    pub children: BTreeMap<String, usize>,
}

impl ShownDirectory {
    /// Returns the id under which new entries are written.
    pub fn id(&self) -> Dot {
        self.parts.first().map_or(Dot::TOP, |first| first.head.id)
    }

    /// Yields the metadata of each directory in `parts`.
    pub fn heads(&self) -> impl Iterator<Item = &DirectoryHead> {
        self.parts.iter().map(|part| &part.head)
    }

    /// Returns the directory's permission bits, if any writer has set them.
    pub fn mode(&self) -> Option<u32> {
        self.heads().filter_map(|head| head.mode).max().map(|(_, mode)| mode)
    }

    /// Returns whether `other`, a directory from another state, has the same permissions and
    /// [files](StateLayout::files).
    pub fn has_same_files(&self, other: &Self) -> bool {
        self.parts == other.parts && self.children.keys().eq(other.children.keys())
    }
}

/// A file of the visible tree: one or more entries that have the same path and the same content, highest dot first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShownFile(Vec<Arc<StateFile>>);

impl ShownFile {
    /// Returns the entry that represents the file in the tree, which is the entry with the highest dot. The file is a
    /// conflict copy if it is shown under a name other than this entry's.
    pub fn entry(&self) -> &StateFile {
        &self.0[0]
    }

    /// Returns the content of the entry that represents the file in the tree.
    pub fn content(&self) -> &EntryContent {
        &self.0[0].content
    }

    /// Returns all entries.
    pub fn entries(&self) -> &[Arc<StateFile>] {
        &self.0
    }
}

/// A state, with its directories arranged as a tree.
#[derive(Debug)]
pub struct StateLayout {
    /// The state.
    pub state: Arc<TwoWayState>,
    /// The directories of the tree. The root has index 0, and every other directory comes after its parent.
    pub directories: Vec<ShownDirectory>,
    numbers: HashMap<Dot, usize>,
}

impl Default for StateLayout {
    fn default() -> Self {
        Self::of(Arc::default())
    }
}

impl StateLayout {
    /// Computes the layout of a state. The cost depends on the number of directories, not on the number of files.
    pub fn of(state: Arc<TwoWayState>) -> Self {
        let lifted = cycle_cuts(&state);
        let mut below = HashMap::<_, Vec<_>>::new();
        for (id, directory) in state.directories.iter().filter(|(id, _)| **id != Dot::TOP) {
            let parent = if lifted.contains(id) { Dot::TOP } else { directory.head.place.parent };
            below.entry(parent).or_default().push(directory);
        }
        let parts = Vec::from_iter(state.directories.get(&Dot::TOP).cloned());
        let mut directories = vec![ShownDirectory { parts, ..ShownDirectory::default() }];
        let mut numbers = HashMap::from([(Dot::TOP, 0)]);
        let mut parent = 0;
        while let Some(above) = directories.get(parent) {
            let ids = above.heads().map(|head| head.id).chain([above.id()]);
            let mut inside: Vec<_> = ids.filter_map(|id| below.remove(&id)).flatten().cloned().collect();
            inside.sort_by(|a, b| (&a.head.place.name, a.head.id).cmp(&(&b.head.place.name, b.head.id)));
            for parts in inside.chunk_by(|a, b| a.head.place.name == b.head.place.name) {
                let name = parts[0].head.place.name.clone();
                let number = directories.len();
                numbers.extend(parts.iter().map(|part| (part.head.id, number)));
                directories[parent].children.insert(name.clone(), number);
                directories.push(ShownDirectory { parent, name, parts: parts.to_vec(), children: BTreeMap::new() });
            }
            parent += 1;
        }
        Self { state, directories, numbers }
    }

    /// Returns the index of the visible directory that contains the state's directory `id`.
    pub fn number_of(&self, id: Dot) -> Option<usize> {
        self.numbers.get(&id).copied()
    }

    /// Returns the index of the directory at `path`.
    pub fn find(&self, path: &[String]) -> Option<usize> {
        path.iter().try_fold(0, |number: usize, name| self.directories[number].children.get(name).copied())
    }

    /// Returns the path of the directory with index `number`.
    pub fn path(&self, mut number: usize) -> Vec<String> {
        let mut path = Vec::new();
        while number != 0 {
            path.push(self.directories[number].name.clone());
            number = self.directories[number].parent;
        }
        path.reverse();
        path
    }

    /// Returns the files of the directory with index `number`, by their visible names.
    ///
    /// If names collide, a subdirectory takes precedence over a file, and among files the highest real write does. The
    /// other files are shown as conflict copies.
    pub fn files(&self, number: usize) -> BTreeMap<String, ShownFile> {
        let directory = &self.directories[number];
        let mut entries: Vec<_> = directory.parts.iter().flat_map(|part| part.files()).collect();
        sort_files(&mut entries);
        let mut shown = BTreeMap::new();
        let mut logs = HashSet::new();
        let mut show = |name: String, file: &ShownFile| {
            let is_taken = |name: &String| {
                directory.children.contains_key(name) || shown.contains_key(name) || logs.contains(name)
            };
            let own_logs: Vec<_> = file.content().logs.iter().map(|(log, _)| log.beside(&name)).collect();
            let is_free = !is_taken(&name) && !own_logs.iter().any(is_taken);
            if is_free {
                logs.extend(own_logs);
                shown.insert(name, file.clone());
            }
            is_free
        };
        let files = entries.chunk_by(|a, b| a.name == b.name).flat_map(by_content);
        let copies: Vec<_> = files.filter(|file| !show(file.entry().name.clone(), file)).collect();
        // The search for a free name resumes after the last number used. Otherwise, many conflict copies from the same
        // minute would take quadratic time.
        let mut last_numbers = HashMap::new();
        for copy in copies {
            let name =
                |number| copy_name(copy.entry(), self.state.seen.label(copy.entry().real_write().writer), number);
            let first = u64::from(copy.entry().serial.max(1));
            let last = last_numbers.entry(name(first)).or_insert(first - 1);
            *last = (*last + 1..).find(|number| show(name(*number), &copy)).unwrap_or_default();
        }
        shown
    }
}

/// Groups the sorted entries of one name by their content, and returns the groups with the newest write first.
fn by_content(entries: &[Arc<StateFile>]) -> Vec<ShownFile> {
    if let [only] = entries {
        return vec![ShownFile(vec![only.clone()])];
    }
    // Concurrent minor changes to one write are one file, although fetches into a repository differ in content.
    let mut shown = HashMap::new();
    for entry in entries {
        shown.entry(entry.real_write()).or_insert((entry.content.id, entry.content.kind));
    }
    let mut entries = entries.to_vec();
    entries.sort_by_key(|entry| shown[&entry.real_write()].0);
    let groups = entries.chunk_by(|a, b| shown[&a.real_write()] == shown[&b.real_write()]);
    let mut files: Vec<_> = groups.map(|group| ShownFile(group.to_vec())).collect();
    files.sort_by_key(|file| std::cmp::Reverse(file.0.iter().map(|entry| entry.real_write()).max()));
    files
}

/// Finds the cycles that concurrent directory moves have created, and returns the most recently moved directory of each
/// cycle. The layout breaks the cycle by placing that directory in the root.
fn cycle_cuts(state: &TwoWayState) -> HashSet<Dot> {
    let mut visited = HashSet::from([Dot::TOP]);
    let mut cuts = HashSet::new();
    for mut id in state.directories.keys().copied() {
        let mut chain = Vec::new();
        while let Some(directory) = state.directories.get(&id).filter(|_| visited.insert(id)) {
            chain.push(&directory.head);
            id = directory.head.place.parent;
        }
        let cycle = chain.into_iter().skip_while(|head| head.id != id);
        cuts.extend(cycle.max_by_key(|head| (head.place.dot, head.id)).map(|head| head.id));
    }
    cuts
}
