//! Gives a filter the patterns that a scan finds, those that its [memory](crate::scanner::memory) holds, and those that
//! are edited while the scan's files are being sent.

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io,
    path::Path,
};

use p2p_node_platform::{self as platform, Dir, FileHandle as _, OpenFiles};
use p2p_node_util::lock;

use super::{DirectoryRules, FilterQuery, FilterRules, FolderFilter, OtherPatterns};
use crate::scanner::{
    DirectoryListing, HoldCause, PATTERN_FILE, PatternList, PatternMemory, SYNCTHING_FILE, WithheldPaths,
    checkout::{may_be_put_back, pattern_file_identity},
    memory::{ActiveMemory, HeldPatterns, ListedDirectory, UNREADABLE_SYNCTHING},
    patterns::{slips::find_slips, syncthing},
    search::{SearchOutcome, SearchStep, search},
    work_trees::{GitRules, WorkTrees},
};

/// Warnings for one folder.
const MAX_WARNINGS: usize = 20;

/// A directory's pattern file: its text, why it cannot be used, or `None` if there is none.
type PatternText = Option<Result<String, String>>;

/// What was read of the pattern files since the last whole scan began.
#[derive(Default, Debug)]
pub(super) struct ReadPatternFiles {
    /// The top is always among them, because that is where people make their first.
    texts: HashMap<Vec<String>, PatternText>,
    warnings: BTreeMap<Vec<String>, Vec<String>>,
    /// The lists of `.stignore` by their texts. Making one may take a look at the whole folder.
    syncthing: HashMap<String, PatternList>,
    work_trees: WorkTrees,
    /// For each work tree, an entry that is left out, and that git does not ignore.
    open_to_git: BTreeMap<Vec<String>, String>,
}

/// Returns a number that a directory keeps when it is moved. Without a time of birth, a new directory may get that of
/// a deleted one, which at worst raises a needless question.
fn identity_of(directory: &Dir) -> io::Result<u64> {
    if let Some(id) = directory.unique_id() {
        return Ok(id);
    }
    let born = directory.birth_time().unwrap_or_default().as_nanos();
    let hash = blake3::hash(&[&directory.status()?.id.inode.to_le_bytes()[..], &born.to_le_bytes()].concat());
    Ok(hash.as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes))
}

/// Returns whether the `text` that was read of a directory's pattern file may be only its beginning. A writer that has
/// finished since shows in a second reading.
fn is_half_written(directory: &Dir, place: &Path, text: Option<&str>) -> bool {
    let has_writer = |file: File| {
        let is_listed = || file.status().is_ok_and(|found| OpenFiles::default().has_writer(PATTERN_FILE, found.id));
        platform::has_writer(&file).unwrap_or_else(is_listed)
    };
    File::open(place.join(PATTERN_FILE)).is_ok_and(has_writer)
        || PatternList::read_text(directory).ok().as_deref() != text
}

impl FilterRules {
    /// Returns what the lists above the directory at `path` say of paths through it.
    fn inherited(&self, path: &[String]) -> Vec<String> {
        let Some((_, parent)) = path.split_last() else { return Vec::new() };
        let mut texts = Vec::from_iter(self.given.inside(path));
        for (depth, rules) in self.above(parent) {
            let lists = [&rules.own].into_iter().chain(rules.others.iter().map(|other| &other.list));
            texts.extend(lists.filter_map(|list| list.inside(&path[depth..])));
        }
        texts.sort_unstable();
        texts.dedup();
        texts
    }

    /// Notes an entry that a pattern leaves out, if git could copy it into a repository that is synced.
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

impl FolderFilter {
    /// See [`EntryScanner::read_patterns`](crate::scanner::EntryScanner::read_patterns).
    pub(in crate::scanner) fn read_directory(
        &self,
        directory: &Dir,
        path: &[String],
        listing: &DirectoryListing,
        top: &Path,
        stored: Vec<PatternList>,
    ) -> io::Result<()> {
        let mut others: Vec<_> = stored.into_iter().map(|list| OtherPatterns { list, hold: None }).collect();
        let place = top.join(path.join("/"));
        let read = listing.has(PATTERN_FILE).then(|| PatternList::read_text(directory));
        self.note_text(path, &read);
        let text = read.transpose();
        let text = text.map_err(|why| io::Error::other(format!("{PATTERN_FILE} in it cannot be used: {why}")))?;
        let mut own = PatternList::default();
        let mut warnings = Vec::new();
        if let Some(text) = &text {
            own = PatternList::of_file(text, &place);
            let file = place.join(PATTERN_FILE);
            warnings.extend(find_slips(text, &place).iter().map(|slip| format!("{}, {slip}", file.display())));
        }
        let mut syncthing = None;
        let obeys_syncthing = lock(&self.0).memory.as_ref().is_some_and(|memory| memory.syncthing().is_some());
        if path.is_empty() && obeys_syncthing && listing.has(SYNCTHING_FILE) {
            syncthing = Some(syncthing::read_text(top).unwrap_or_else(|why| {
                warnings.push(format!("{SYNCTHING_FILE} excludes everything until it can be read: {why}"));
                UNREADABLE_SYNCTHING.to_owned()
            }));
        }
        let is_synced = lock(&self.0).memory.is_some();
        if is_synced && !path.is_empty() && listing.has(SYNCTHING_FILE) && !listing.has(PATTERN_FILE) {
            let file = place.join(SYNCTHING_FILE);
            warnings.push(format!("{} is ignored; copy its lines into a {PATTERN_FILE} beside it", file.display()));
        }
        if is_synced {
            let git_rules = GitRules::read(&place, listing);
            let read = &mut lock(&self.0).read;
            read.work_trees.set(path, git_rules);
            read.open_to_git.remove(path);
        }
        let listed = ListedDirectory { path, own: text, syncthing, ..ListedDirectory::default() };
        for HeldPatterns { text, cause, .. } in self.remember(directory, listed, &place)? {
            let list = match cause {
                HoldCause::Syncthing => self.syncthing_list(text, top),
                _ => PatternList::of_file(&text, &place),
            };
            others.push(OtherPatterns { list, hold: Some(cause) });
        }
        self.set_directory(path, DirectoryRules { own, others, edited: None, is_repository: listing.is_repository() });
        let known = &mut lock(&self.0).read.warnings;
        if warnings.is_empty() {
            known.remove(path);
        } else {
            known.insert(path.to_vec(), warnings);
        }
        Ok(())
    }

    /// Returns whether the text is another than the last that was noted.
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
            // A folder without patterns pays nothing for each of its directories.
            let is_plain = listed.own.is_none() && listed.inherited.is_empty() && !listed.path.is_empty();
            if is_plain && !memory.has_directories() {
                return Ok(Vec::new());
            }
        }
        listed.identity = identity_of(directory)?;
        let text = listed.own.clone();
        if text.is_some() {
            // A file that is replaced just now must not lend its number to the old text.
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

    /// Makes it the filter of a synced folder, whose patterns end only on purpose.
    pub fn set_memory(&self, memory: PatternMemory) {
        self.set_synced();
        lock(&self.0).memory = Some(ActiveMemory::new(memory));
    }

    /// Returns what a scan would remember of the folder at `top` with these `given` patterns. Blocks.
    pub fn learn(top: &Path, given: &[String]) -> PatternMemory {
        let filter = Self::default();
        filter.set_given(given, top);
        filter.set_memory(PatternMemory::default());
        let read = |path: &[String]| {
            let directory = Dir::open(&top.join(path.join("/")))?;
            filter.read_directory(&directory, path, &DirectoryListing::read(&directory)?, top, Vec::new())
        };
        if read(&[]).is_ok() {
            search(top, &[], |path, is_directory| {
                let is_read = is_directory && !filter.hides(path) && read(path).is_ok();
                if is_read { SearchStep::Enter } else { SearchStep::Pass }
            });
        }
        filter.take_changed_memory().unwrap_or_default()
    }

    /// Holds a version of a pattern file that another machine has replaced, from the next scan of its directory on.
    /// `directory` is `None` if the one at `path` cannot be opened. Blocks.
    pub fn hold_replaced(&self, directory: Option<&Dir>, path: &[String], text: &str) {
        let identity = directory.and_then(|directory| identity_of(directory).ok());
        // An empty text holds too, against a new `!`.
        self.with_memory(|memory| memory.hold(identity, path, format!("{text}\n"), HoldCause::Arrived));
    }

    /// Returns the memory if it has changed since the last call. The caller saves it.
    pub fn take_changed_memory(&self) -> Option<PatternMemory> {
        self.with_memory(ActiveMemory::take_changed)
    }

    /// Forgets what only the directories had that no longer exist.
    pub fn begin_whole_scan(&self) {
        lock(&self.0).read = ReadPatternFiles::default();
        lock(&self.0).stashes.begin_whole_scan();
        self.with_memory(ActiveMemory::begin_whole_scan);
    }

    /// Ends the held patterns that hide nothing, and returns whether there were any. They leave the filter with the
    /// next scan. `unlisted` are the paths that this one could not enter.
    pub fn end_whole_scan(&self, unlisted: &[Vec<String>]) -> bool {
        self.with_memory(|memory| memory.end_whole_scan(unlisted))
    }

    /// Returns whether patterns have changed while some are held. Only a whole scan can tell what those hide now.
    pub fn needs_whole_scan(&self) -> bool {
        self.with_memory(|memory| memory.is_unsettled)
    }

    /// Notes an entry that a scan leaves out, in case only held patterns do so.
    pub fn note_excluded(&self, directory: &[String], name: &str, is_directory: bool) {
        let rules = &mut *lock(&self.0);
        rules.note_if_open_to_git(FilterQuery::new(directory, name, is_directory));
        if rules.memory.is_some()
            && let Some(cause) = rules.hold_on(FilterQuery::new(directory, name, is_directory))
            && let Some(memory) = &mut rules.memory
        {
            memory.withheld.insert([directory, &[name.to_owned()]].concat(), cause);
        }
    }

    /// Returns what only held patterns have left out since the last whole scan began.
    pub fn withheld(&self) -> WithheldPaths {
        self.with_memory(|memory| memory.withheld.clone())
    }

    /// Ends the held patterns that the user was asked about. They leave the filter with the next whole scan.
    pub fn release(&self, cause: HoldCause) {
        self.with_memory(|memory| memory.release(cause));
    }

    /// Returns whether the folder obeys the patterns of a `.stignore`.
    pub fn obeys_syncthing(&self) -> bool {
        self.with_memory(|memory| memory.syncthing().is_some_and(|text| !text.is_empty()))
    }

    /// Returns a sentence for each pattern that may not do what its author meant.
    pub fn warnings(&self) -> Vec<String> {
        let rules = lock(&self.0);
        let mut all = rules.read.warnings.values().flatten();
        let mut warnings: Vec<_> = all.by_ref().take(MAX_WARNINGS).cloned().collect();
        if all.next().is_some() {
            warnings.push(format!("more lines in {PATTERN_FILE} files may have mistakes"));
        }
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

    /// Reads the pattern file of the directory at `path` again, and obeys a new text at once, beside the old. Blocks.
    pub fn take_edit(&self, top: &Path, path: &[String]) -> PatternEdit {
        let place = top.join(path.join("/"));
        let Ok(directory) = Dir::open(&place) else { return PatternEdit::None };
        let read = directory.status_of(PATTERN_FILE).is_ok().then(|| PatternList::read_text(&directory));
        // An editor's save takes the file away for a moment.
        let has_vanished = matches!(read, Some(Err(_))) && directory.status_of(PATTERN_FILE).is_err();
        if has_vanished || !self.note_text(path, &read) {
            return PatternEdit::None;
        }
        let Some(read) = read else { return PatternEdit::Harmless };
        let list = PatternList::of_file(read.as_deref().unwrap_or("*"), &place);
        {
            let levels = &mut lock(&self.0).directories;
            let rules = levels.entry(path.len()).or_default().entry(path.to_vec()).or_default();
            // The edit before this one has had its turn.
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

/// What has happened to a pattern file since it was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PatternEdit {
    /// It has the same text.
    None,
    /// It leaves out nothing that is on the disk and was taken in before.
    Harmless,
    /// It leaves out an entry that may be on its way to other machines.
    HidesMore,
}
