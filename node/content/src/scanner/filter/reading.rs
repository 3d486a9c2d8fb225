//! Loads exclude patterns into a folder's filter: those that a scan finds on disk, those held in the folder's
//! [memory](crate::scanner::memory), and those that are edited while the scanned files are being uploaded.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    fs::File,
    io,
    path::Path,
};

use p2p_node_platform::{self as platform, Dir, FileHandle as _, OpenFiles};
use p2p_node_util::lock;

use super::{DirectoryRules, FilterQuery, FilterRules, FolderFilter, OtherPatterns};
use crate::scanner::{
    DirectoryListing, EntryScanner, HoldCause, InnerFolder, PATTERN_FILE, PatternList, PatternMemory, SYNCTHING_FILE,
    WithheldPaths,
    checkout::{may_be_put_back, pattern_file_identity},
    memory::{ActiveMemory, HeldPatterns, ListedDirectory, UNREADABLE_SYNCTHING},
    patterns::{disk_ignores_case, slips::find_slips, syncthing},
    search::{SearchOutcome, SearchStep, search},
    work_trees::{GitRules, WorkTrees},
};

/// Maximum number of warnings of each kind for one folder.
const MAX_WARNINGS: usize = 20;

/// The result of reading a directory's pattern file: its text or an error, or `None` if the file does not exist.
type PatternText = Option<Result<String, String>>;

/// The pattern files that were read since the last full scan began.
#[derive(Default, Debug)]
pub(super) struct ReadPatternFiles {
    /// The text of each pattern file, by directory. The folder's root is always present, because that is where users
    /// create their first pattern file.
    texts: HashMap<Vec<String>, PatternText>,
    warnings: BTreeMap<Vec<String>, Vec<String>>,
    /// Parsed `.stignore` files, keyed by their text. They are cached because parsing one may require a search of the
    /// whole folder.
    syncthing: HashMap<String, PatternList>,
    work_trees: WorkTrees,
    /// For each git work tree, one entry that the folder excludes but git does not ignore.
    open_to_git: BTreeMap<Vec<String>, String>,
    /// The first entries that only a mistyped line was meant to exclude, if the folder is not synced. A synced folder
    /// asks about them instead.
    guessed: Vec<String>,
}

/// Returns an id that a directory keeps when it is moved. If the file system has no creation times, a new directory may
/// get the id of a deleted one, which at worst causes an unnecessary confirmation prompt.
fn identity_of(directory: &Dir) -> io::Result<u64> {
    if let Some(id) = directory.unique_id() {
        return Ok(id);
    }
    let born = directory.birth_time().unwrap_or_default().as_nanos();
    let hash = blake3::hash(&[&directory.status()?.id.inode.to_le_bytes()[..], &born.to_le_bytes()].concat());
    Ok(hash.as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes))
}

/// Returns whether the `text` read from a directory's pattern file may be incomplete. That is the case if a program has
/// the file open for writing, or if a second read gives a different text.
fn is_half_written(directory: &Dir, place: &Path, text: Option<&str>) -> bool {
    let has_writer = |file: File| {
        let is_listed = || file.status().is_ok_and(|found| OpenFiles::default().has_writer(PATTERN_FILE, found.id));
        platform::has_writer(&file).unwrap_or_else(is_listed)
    };
    File::open(place.join(PATTERN_FILE)).is_ok_and(has_writer)
        || PatternList::read_text(directory).ok().as_deref() != text
}

impl FilterRules {
    /// Returns the patterns from above the directory at `path` that name paths through it, rewritten as pattern files
    /// for that directory.
    fn inherited(&self, path: &[String]) -> Vec<String> {
        let Some((_, parent)) = path.split_last() else { return Vec::new() };
        let ignores_case = self.ignores_case(parent);
        let mut texts = Vec::from_iter(self.given.inside(path, ignores_case));
        for (depth, rules) in self.above(parent) {
            let lists = [&rules.own].into_iter().chain(rules.others.iter().map(|other| &other.list));
            texts.extend(lists.filter_map(|list| list.inside(&path[depth..], ignores_case)));
        }
        texts.sort_unstable();
        texts.dedup();
        texts
    }

    /// Records an excluded entry if git does not ignore it, and so could copy it into a repository that is synced.
    fn note_if_open_to_git(&mut self, query: FilterQuery<'_>) {
        if let Some(top) = self.read.work_trees.taking(query.directory, query.name, query.is_directory)
            && !self.read.open_to_git.contains_key(top)
            && self.verdict(query, None) == Some(true)
            && !self.excludes(FilterQuery::new(top, ".git", true))
            && !self.excludes(FilterQuery::new(&[top, &[".git".to_owned()]].concat(), "HEAD", false))
        {
            self.read.open_to_git.insert(top.to_vec(), query.path().join("/"));
        }
    }
}

impl EntryScanner<'_> {
    /// Loads the directory's pattern file, and the `stored` versions of that file, into the filter. `top` is the
    /// folder's path on disk. Fails if the file cannot be read, because scanning the directory could then expose files
    /// that must not leave this machine.
    pub fn read_patterns(&self, listing: &DirectoryListing, top: &Path, stored: Vec<PatternList>) -> io::Result<()> {
        let Self { directory, path, filter, .. } = *self;
        let mut others: Vec<_> = stored.into_iter().map(|list| OtherPatterns { list, hold: None }).collect();
        let place = top.join(path.join("/"));
        let read = listing.has(PATTERN_FILE).then(|| PatternList::read_text(directory));
        filter.note_text(path, &read);
        let text = read.transpose();
        let text = text.map_err(|why| io::Error::other(format!("{PATTERN_FILE} in it cannot be used: {why}")))?;
        let mut own = PatternList::default();
        let mut warnings = Vec::new();
        if let Some(text) = &text {
            own = PatternList::of_file_in(text, directory, &place);
            let file = place.join(PATTERN_FILE);
            warnings.extend(find_slips(text, &place).iter().map(|slip| format!("{}, {slip}", file.display())));
        }
        // The top is always examined, because a folder's first pattern may be written while it is being read.
        if path.is_empty() || text.is_some() || filter.has_patterns() {
            let names = listing.entries().iter().filter_map(|entry| entry.raw.to_str());
            if let Some(ignores_case) = disk_ignores_case(directory, names, |name| listing.has(name)) {
                filter.set_case(path, ignores_case);
            }
        }
        let mut syncthing = None;
        let obeys_syncthing = lock(&filter.0).memory.as_ref().is_some_and(|memory| memory.syncthing().is_some());
        if path.is_empty() && obeys_syncthing && listing.has(SYNCTHING_FILE) {
            syncthing = Some(syncthing::read_text(top).unwrap_or_else(|why| {
                warnings.push(format!("{SYNCTHING_FILE} excludes everything until it can be read: {why}"));
                UNREADABLE_SYNCTHING.to_owned()
            }));
        }
        let is_synced = lock(&filter.0).memory.is_some();
        if is_synced && !path.is_empty() && listing.has(SYNCTHING_FILE) && !listing.has(PATTERN_FILE) {
            let file = place.join(SYNCTHING_FILE);
            warnings.push(format!("{} is ignored; copy its lines into a {PATTERN_FILE} beside it", file.display()));
        }
        if is_synced {
            let git_rules = GitRules::read(&place, listing);
            let read = &mut lock(&filter.0).read;
            read.work_trees.set(path, git_rules);
            read.open_to_git.remove(path);
        }
        let listed = ListedDirectory { path, own: text, syncthing, ..ListedDirectory::default() };
        for HeldPatterns { text, cause, .. } in filter.remember(directory, listed, &place)? {
            let list = match cause {
                HoldCause::Syncthing => filter.syncthing_list(text, top),
                _ => PatternList::of_file(&text, &place),
            };
            others.push(OtherPatterns { list, hold: Some(cause) });
        }
        let is_repository = listing.is_repository();
        filter.set_directory(path, DirectoryRules { own, others, edited: None, is_repository });
        let known = &mut lock(&filter.0).read.warnings;
        if warnings.is_empty() {
            known.remove(path);
        } else {
            known.insert(path.to_vec(), warnings);
        }
        Ok(())
    }
}

impl FolderFilter {
    /// Records the text of the pattern file in the directory `path`. Returns whether it differs from the text recorded
    /// before.
    fn note_text(&self, path: &[String], text: &PatternText) -> bool {
        let texts = &mut lock(&self.0).read.texts;
        let before = match text {
            None if !path.is_empty() => texts.remove(path),
            _ => texts.insert(path.to_vec(), text.clone()),
        };
        before.flatten() != *text
    }

    fn remember(
        &self,
        directory: &Dir,
        mut listed: ListedDirectory<'_>,
        place: &Path,
    ) -> io::Result<Vec<HeldPatterns>> {
        {
            let rules = lock(&self.0);
            let Some(memory) = &rules.memory else { return Ok(Vec::new()) };
            listed.inherited = rules.inherited(listed.path);
            // Fast path, so that a folder without patterns does no extra work per directory.
            let is_plain = listed.own.is_none() && listed.inherited.is_empty() && !listed.path.is_empty();
            if is_plain && !memory.has_directories() {
                return Ok(Vec::new());
            }
        }
        listed.identity = identity_of(directory)?;
        let text = listed.own.clone();
        if text.is_some() {
            // Check the text again: if the file has just been replaced, the new file's id must not be paired with the
            // old text.
            let file = pattern_file_identity(place);
            listed.file = if PatternList::read_text(directory).ok() == text { file } else { None };
        }
        let change_cause = |is_replaced: bool| {
            let checked_out = (is_replaced && may_be_put_back(place)).then_some(HoldCause::CheckedOut);
            checked_out.or_else(|| is_half_written(directory, place, text.as_deref()).then_some(HoldCause::Vanished))
        };
        Ok(self.with_memory(|memory| memory.note(listed, change_cause)))
    }

    fn syncthing_list(&self, text: String, top: &Path) -> PatternList {
        if let Some(list) = lock(&self.0).read.syncthing.get(&text) {
            return list.clone();
        }
        let list = PatternList::of_syncthing(&text, top);
        lock(&self.0).read.syncthing.insert(text, list.clone());
        list
    }

    pub(super) fn with_memory<T: Default>(&self, work: impl FnOnce(&mut ActiveMemory) -> T) -> T {
        lock(&self.0).memory.as_mut().map(work).unwrap_or_default()
    }

    /// Marks the folder as synced and sets its remembered patterns, so that a pattern stops applying only when the user
    /// intends it.
    pub fn set_memory(&self, memory: PatternMemory) {
        self.set_synced();
        lock(&self.0).memory = Some(ActiveMemory::new(memory));
    }

    /// Scans the folder at `top` with the `given` patterns, and returns the resulting pattern memory. Blocks.
    pub fn learn(top: &Path, given: &[String]) -> PatternMemory {
        let filter = Self::default();
        filter.set_given(given, top);
        filter.set_memory(PatternMemory::default());
        let read = |path: &[String]| {
            let directory = Dir::open(&top.join(path.join("/")))?;
            let listing = DirectoryListing::read(&directory)?;
            EntryScanner::new(&directory, path, &filter, &[]).read_patterns(&listing, top, Vec::new())
        };
        if read(&[]).is_ok() {
            search(top, &[], |path, is_directory| {
                let is_read = is_directory && !filter.hides(path) && read(path).is_ok();
                if is_read { SearchStep::Enter } else { SearchStep::Pass }
            });
        }
        filter.take_changed_memory().unwrap_or_default()
    }

    /// Keeps applying the old `text` of a pattern file that another machine has replaced, starting with the next scan
    /// of its directory. `directory` is `None` if the directory at `path` cannot be opened. Blocks.
    pub fn hold_replaced(&self, directory: Option<&Dir>, path: &[String], text: &str) {
        let identity = directory.and_then(|directory| identity_of(directory).ok());
        // The added newline makes even an empty file count as held, which stops a new `!` pattern from taking effect.
        self.with_memory(|memory| memory.hold(identity, path, format!("{text}\n"), HoldCause::Arrived));
    }

    /// Returns the memory if it has changed since the last call. The caller saves it.
    pub fn take_changed_memory(&self) -> Option<PatternMemory> {
        self.with_memory(ActiveMemory::take_changed)
    }

    /// Starts a full scan by clearing the cached per-directory state, so that deleted directories are forgotten.
    pub fn begin_whole_scan(&self) {
        lock(&self.0).read = ReadPatternFiles::default();
        lock(&self.0).stashes.begin_whole_scan();
        self.with_memory(ActiveMemory::begin_whole_scan);
    }

    /// Drops the held patterns that no longer exclude anything, and returns whether there were any. The filter stops
    /// applying them at the next scan. `unlisted` are the paths that this scan could not enter.
    pub fn end_whole_scan(&self, unlisted: &[Vec<String>]) -> bool {
        self.with_memory(|memory| memory.end_whole_scan(unlisted))
    }

    /// Returns whether a full scan is needed to find out what the held patterns exclude, because patterns have changed
    /// while some are held.
    pub fn needs_whole_scan(&self) -> bool {
        self.with_memory(|memory| memory.is_unsettled)
    }

    /// Records an entry that a scan excluded. If only held patterns exclude it, it is added to the withheld paths.
    pub fn note_excluded(&self, directory: &[String], name: &str, is_directory: bool) {
        let rules = &mut *lock(&self.0);
        let query = FilterQuery::new(directory, name, is_directory);
        rules.note_if_open_to_git(query);
        let mistyped = RefCell::default();
        let Some(cause) = rules.hold_on(FilterQuery { mistyped: Some(&mistyped), ..query }) else { return };
        let path = [directory, &[name.to_owned()]].concat();
        match &mut rules.memory {
            Some(memory) => memory.withhold(path, cause, mistyped.into_inner()),
            None if cause == HoldCause::Mistyped && rules.read.guessed.len() < MAX_WARNINGS => {
                rules.read.guessed.push(path.join("/"));
            }
            None => {}
        }
    }

    /// Returns the paths that were excluded only by held patterns since the last full scan began.
    pub fn withheld(&self) -> WithheldPaths {
        self.with_memory(|memory| memory.withheld.clone())
    }

    /// Drops the held patterns that the user was asked to confirm for `cause`. The filter stops applying them at the
    /// next full scan.
    pub fn release(&self, cause: HoldCause) {
        self.with_memory(|memory| memory.release(cause));
    }

    /// Returns whether the folder obeys the patterns of a `.stignore`.
    pub fn obeys_syncthing(&self) -> bool {
        self.with_memory(|memory| memory.syncthing().is_some_and(|text| !text.is_empty()))
    }

    /// Returns a warning for each pattern that may not do what its author intended.
    pub fn warnings(&self) -> Vec<String> {
        let rules = lock(&self.0);
        let mut all = rules.read.warnings.values().flatten();
        let mut warnings: Vec<_> = all.by_ref().take(MAX_WARNINGS).cloned().collect();
        if all.next().is_some() {
            warnings.push(format!("more lines in {PATTERN_FILE} files may have mistakes"));
        }
        let guessed = rules.read.guessed.iter();
        warnings.extend(guessed.map(|path| format!("{path} is excluded, because a mistyped pattern seems to mean it")));
        warnings.extend(rules.inner.iter().map(InnerFolder::warning));
        warnings.extend(rules.read.open_to_git.values().take(MAX_WARNINGS).map(|entry| {
            format!(
                "{entry} is excluded, but git would stash or commit it into its repository, which is synced; add it \
                 to .gitignore or .git/info/exclude too, and untrack it if git tracks it"
            )
        }));
        if rules.read.open_to_git.len() > MAX_WARNINGS {
            warnings.push("more repositories have such entries".to_owned());
        }
        warnings
    }

    /// Returns the directories whose pattern files have been read.
    pub fn pattern_directories(&self) -> Vec<Vec<String>> {
        lock(&self.0).read.texts.keys().cloned().collect()
    }

    /// Re-reads the pattern file of the directory at `path`. If it has changed, its new patterns apply immediately, in
    /// addition to the old ones. Blocks.
    pub fn take_edit(&self, top: &Path, path: &[String]) -> PatternEdit {
        let place = top.join(path.join("/"));
        let Ok(directory) = Dir::open(&place) else { return PatternEdit::None };
        let read = directory.status_of(PATTERN_FILE).is_ok().then(|| PatternList::read_text(&directory));
        // The file may be missing for a moment while an editor saves it.
        let has_vanished = matches!(read, Some(Err(_))) && directory.status_of(PATTERN_FILE).is_err();
        if has_vanished || !self.note_text(path, &read) {
            return PatternEdit::None;
        }
        let Some(read) = read else { return PatternEdit::Harmless };
        let list = PatternList::of_file_in(read.as_deref().unwrap_or("*"), &directory, &place);
        {
            let levels = &mut lock(&self.0).directories;
            let rules = levels.entry(path.len()).or_default().entry(path.to_vec()).or_default();
            // An earlier edit was already checked for its effects, so it joins the other versions.
            let earlier = rules.edited.replace(OtherPatterns { list, hold: None });
            rules.others.extend(earlier);
        }
        let outcome = search(top, path, |entry, is_directory| {
            let rules = lock(&self.0);
            let query = FilterQuery::at(entry, is_directory);
            if !rules.has_chosen(query) || rules.excludes(FilterQuery { obeys_edits: false, ..query }) {
                SearchStep::Pass
            } else if rules.excludes(query) {
                SearchStep::Found
            } else {
                SearchStep::Enter
            }
        });
        match outcome {
            SearchOutcome::Exhausted => PatternEdit::Harmless,
            SearchOutcome::Found | SearchOutcome::Incomplete(_) => PatternEdit::HidesMore,
        }
    }
}

/// How a pattern file has changed since a scan read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PatternEdit {
    /// The text is unchanged.
    None,
    /// The edit does not exclude any existing entry that was included before.
    Harmless,
    /// The edit excludes an entry that may already be on its way to other machines.
    HidesMore,
}
