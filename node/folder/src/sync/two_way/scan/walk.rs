//! Scans the changed parts of a two-way folder, and matches each directory on disk to a directory in the inventory.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    io::{self},
    sync::Arc,
    time::Duration,
};

use p2p_node_content::scanner::{
    DATABASE_INDEX, DirectoryListing, EntryScanner, EntryVerdict, FolderFilter, REPOSITORY_ENTRIES, companion_endings,
    companions, database_of, is_two_way_directory, may_be_database,
};
use p2p_node_platform::{Dir, FileHandle as _, FileKind};
use p2p_node_util::{io_reason::reason, lock, plain_text::composed};
use p2p_node_vfs::trees::{TreePath, composed_path};
use p2p_protocol::two_way::{StateKind, StateLayout, is_repository_name};

use super::patterns::{linked_patterns, note_patterns, stored_patterns};
use crate::sync::{
    changes::ChangedPaths,
    two_way::{
        disk::{check_length, child_path, entry::DiskEntry, is_leftover, remove_all},
        folder::OpenFolder,
        inventory::{DirectoryKey, Inventory, TOP},
        listing::{DirectoryOnDisk, FolderScan, ScannedFile, SentDate},
    },
};

/// A file whose modification time is this close to the current time counts as being written.
const BUSY: Duration = Duration::from_millis(400);

/// What a scan looks at.
pub(crate) struct ScanScope {
    pub(crate) changed: ChangedPaths,
    /// Whether the scan skips the contents of a moved directory, so that the move is sent at once however large the
    /// directory is.
    pub(crate) is_quick: bool,
    /// The files that are included in the result even if their stamps match the inventory.
    pub(crate) distrusted: ChangedPaths,
    pub(crate) layout: Arc<StateLayout>,
}

impl ScanScope {
    pub(crate) fn whole(layout: Arc<StateLayout>) -> Self {
        Self { changed: ChangedPaths::everything(), is_quick: false, distrusted: ChangedPaths::default(), layout }
    }
}

/// A directory that is being listed, with what the inventory and the merged state have at its location.
#[derive(Clone, Copy)]
struct DirectoryAsKnown<'a> {
    directory: &'a Dir,
    listing: &'a DirectoryListing,
    key: Option<DirectoryKey>,
    /// The directory's index in `layout`.
    stored: Option<usize>,
    layout: &'a StateLayout,
}

pub(crate) fn walk(folder: &mut OpenFolder, scope: &ScanScope) -> io::Result<FolderScan> {
    let changed = &scope.changed;
    let mut identities: HashMap<_, _> =
        folder.inventory.directories.iter().filter_map(|(key, noted)| Some((noted.note.identity?, *key))).collect();
    let mut scan = FolderScan { is_whole: changed.is_everything(), ..FolderScan::default() };
    if scan.is_whole {
        folder.filter.begin_whole_scan();
    }
    // The directories still to list. Each item is the parent's index, the path, and the recorded directory at that
    // path.
    let mut open = vec![(0, TreePath::new(), Some(TOP))];
    while let Some((parent, path, expected)) = open.pop() {
        lock(&folder.save_watch).step();
        let mut scanned = DirectoryOnDisk { parent, path, ..DirectoryOnDisk::default() };
        let listed = folder.disk.open_path(&scanned.path, None).and_then(|directory| {
            let status = directory.status()?;
            scanned.mode = folder.disk.mode(&status);
            scanned.portable_mode = folder.disk.portable_mode(&directory, &status);
            scanned.identity = folder.disk.identity(&directory).filter(|_| expected != Some(TOP));
            scanned.key = scanned.identity.and_then(|id| identities.remove(&id)).or(expected.filter(|key| *key == TOP));
            if scope.is_quick && scanned.key.is_some() && scanned.key != expected {
                scanned.only = Some(BTreeSet::new());
                scan.unlisted.push(scanned.path.clone());
                return Ok(());
            }
            let is_known =
                expected.is_some_and(|key| folder.inventory.directory(key).note.identity == scanned.identity);
            let is_partial = is_known && scan.directories.get(parent).is_none_or(|above| above.only.is_some());
            scanned.only = changed.names_in(&scanned.path).filter(|_| is_partial).map(with_companions);
            if expected.and_then(|key| linked_patterns(folder, key)).is_some_and(|name| scanned.covers(&name)) {
                scanned.only = None;
            }
            if scanned.only.is_none() {
                folder.watcher.watch(&scanned.path.iter().map(String::as_str).collect::<Vec<_>>());
            }
            list(folder, &directory, &mut scanned, expected, &scope.layout)
        });
        if let Err(why) = listed {
            let Some(above) = scan.directories.get_mut(parent) else { return Err(why) };
            note_failure(folder, above, scanned.disk_name(), &why);
            scan.unreadable.push(scanned.path);
            continue;
        }
        let noted = scanned.key.or(expected).map(|key| &folder.inventory.directory(key).children);
        for name in &scanned.children {
            let expected = noted.and_then(|children| children.get(name)).copied();
            open.push((scan.directories.len(), child_path(&scanned.path, name), expected));
        }
        if let Some(key) = scanned.key
            && !scope.distrusted.touch(&Vec::from_iter(scanned.path.iter().map(String::as_str)))
            && scanned.only.is_none()
            && scanned.matches(folder.inventory.files(key))
        {
            scanned.has_recorded_files = true;
            scanned.files.clear();
            folder.inventory.unload(key);
        }
        scan.directories.push(scanned);
    }
    scan.recognise(&folder.inventory, Vec::new());
    scan.recognise(&folder.inventory, scan.gone_directories(&folder.inventory));
    for (scanned, key) in scan.recorded() {
        scanned.hidden.iter().for_each(|name| folder.inventory.hide(key, name));
        if scanned.only.is_none() {
            folder.inventory.hide_excluded(key, scanned, &folder.filter);
            // The directory's patterns may have changed, so its wanted files must be determined again.
            folder.inventory.directories.entry(key).and_modify(|noted| noted.applied = None);
        }
        if scanned.has_recorded_files {
            folder.inventory.unload(key);
        }
    }
    note_patterns(folder, &mut scan);
    Ok(scan)
}

fn note_failure(folder: &mut OpenFolder, above: &mut DirectoryOnDisk, name: &str, why: &io::Error) {
    if why.kind() == io::ErrorKind::NotFound {
        above.unsteady.insert(name.to_owned());
        folder.findings.look_again(&above.path, name);
    } else {
        above.hidden.insert(name.to_owned());
        folder.findings.skip(&above.path, name, reason(why));
    }
}

fn list(
    folder: &mut OpenFolder,
    directory: &Dir,
    scanned: &mut DirectoryOnDisk,
    expected: Option<DirectoryKey>,
    layout: &StateLayout,
) -> io::Result<()> {
    let listing = DirectoryListing::read(directory)?;
    scanned.is_empty = listing.entries().is_empty();
    if scanned.only.is_none() {
        let stored = stored_patterns(folder, &scanned.path, scanned.key.or(expected))?;
        scanner(folder, directory, &scanned.path).read_patterns(&listing, &folder.watcher.root, stored)?;
    }
    let stored = scanned.key.and_then(|key| layout.number_of(folder.inventory.directory(key).note.id()));
    let stored = stored.or_else(|| layout.find(&composed_path(&scanned.path)));
    let known = DirectoryAsKnown { directory, listing: &listing, key: scanned.key.or(expected), stored, layout };
    let mut taken = HashSet::new();
    #[cfg(feature = "simulated")]
    scanned.unsteady.extend(crate::sync::blind_spots::overlooked_in(&folder.watcher.root, &scanned.path));
    for listed in listing.entries() {
        let name = &*listed.raw.to_string_lossy();
        if is_leftover(name) {
            let _tried_again_by_the_next_scan = remove_all(directory, &listed.raw);
        }
        if !scanned.covers(name) || taken.contains(name) || is_two_way_directory(name) {
            continue;
        }
        let added = match scanner(folder, directory, &scanned.path).look_at(listed) {
            Ok(EntryVerdict::Read(kind)) => add_entry(folder, scanned, name, kind, known),
            Ok(verdict) => leave_out(folder, scanned, name, verdict).map(|()| None),
            Err(why) => Err(why),
        };
        match added {
            Ok(entry) => taken.extend(entry.iter().flat_map(DiskEntry::companions).map(|end| [name, end].concat())),
            Err(why) => {
                // A database's logs must not be synced without the database.
                scanned.unsteady.extend(companions(name));
                note_failure(folder, scanned, name, &why);
            }
        }
    }
    Ok(())
}

fn scanner<'a>(folder: &'a OpenFolder, directory: &'a Dir, path: &'a [String]) -> EntryScanner<'a> {
    EntryScanner::new(directory, path, &folder.filter, &folder.disk.reserved)
}

/// Returns whether the directory `name` is a git repository that is synced as one entry. A repository that is
/// already synced file by file stays that way, because the stored folder has it in that form. Release 0.2 stored
/// every bare repository so.
fn is_repository(folder: &OpenFolder, name: &str, known: DirectoryAsKnown<'_>) -> io::Result<bool> {
    if is_repository_name(name) {
        return Ok(true);
    }
    // An empty recorded directory can still become a repository, because it may have been created for a `git init`.
    let recorded = known.key.and_then(|key| folder.inventory.directory(key).children.get(name));
    if recorded.is_some_and(|key| !folder.inventory.directory(*key).is_empty()) {
        return Ok(false);
    }
    let directory = folder.disk.enter(known.directory, name)?;
    let has = |entry: &&str| directory.status_of(entry).is_ok();
    let note = known.key.and_then(|key| folder.inventory.file(key, name));
    if note.is_some_and(|note| note.kind == StateKind::Repository) {
        // A partly deleted repository remains one entry, so that the deletion guard judges it as a whole.
        return Ok(REPOSITORY_ENTRIES.iter().any(has));
    }
    let stored = known.stored.and_then(|above| known.layout.directories[above].children.get(&*composed(name)));
    let is_stored_apart = stored.map(|number| &known.layout.directories[*number]).is_some_and(|stored| {
        recorded.is_none() || !stored.children.is_empty() || stored.parts.iter().any(|part| part.file_count() > 0)
    });
    let has_moved = || recorded.is_none() && folder.inventory.has_identity(folder.disk.identity(&directory));
    Ok(!is_stored_apart && REPOSITORY_ENTRIES.iter().all(has) && !has_moved())
}

/// Marks an entry that is not synced as hidden. Fails if the user should be told about the entry.
fn leave_out(folder: &OpenFolder, scanned: &mut DirectoryOnDisk, name: &str, verdict: EntryVerdict) -> io::Result<()> {
    match verdict {
        EntryVerdict::Special(FileKind::Junction) => {
            return Err(io::Error::other("it is a junction or link; sync its target as a separate folder"));
        }
        EntryVerdict::Special(_) if scanned.key.is_some_and(|key| folder.inventory.file(key, name).is_some()) => {
            return Err(io::Error::other("it was replaced by a pipe, socket or device"));
        }
        EntryVerdict::CloudStub => return Err(io::Error::other("it is in iCloud only; download it in Finder")),
        EntryVerdict::Placeholder => scanned.placeholders += 1,
        EntryVerdict::Excluded(kind) => {
            let path = child_path(&scanned.path, name);
            if !folder.filter.has_chosen(&path, kind == FileKind::Directory) {
                scanned.unchosen.push(path);
            }
        }
        _ => {}
    }
    scanned.hidden.insert(name.to_owned());
    Ok(())
}

/// Fails if an entry has an excluded member, because an entry can only be sent as a whole.
fn check_members(folder: &OpenFolder, scanned: &DirectoryOnDisk, name: &str, entry: &DiskEntry) -> io::Result<()> {
    // The log of a real database is part of its content, so patterns do not apply to the log.
    if entry.size() > 0 && may_be_database(entry.status()) || !folder.filter.has_patterns() {
        return Ok(());
    }
    for (member, status) in &entry.members[1..] {
        let is_directory = status.kind == FileKind::Directory;
        let is_inside = entry.kind == StateKind::Repository;
        let shown = [name, member].join(if is_inside { "/" } else { "" });
        let path: TreePath = scanned.path.iter().cloned().chain(shown.split('/').map(str::to_owned)).collect();
        let is_excluded = match is_inside {
            true => folder.filter.excludes_member(&path, scanned.path.len() + 1, is_directory),
            false => folder.filter.excludes(&scanned.path, &shown, false),
        };
        if is_excluded {
            folder.filter.note_excluded(&path[..path.len() - 1], &path[path.len() - 1], is_directory);
            let why = format!(
                "it can be synced only together with {shown}, which is excluded; move the excluded item \
                 elsewhere, or exclude both"
            );
            return Err(io::Error::other(why));
        }
    }
    Ok(())
}

/// Prevents the [index and empty logs](p2p_node_vfs::two_way::database_scraps) of a `database` from counting as new
/// or deleted. The inventory can contain such a file if it arrived before its database, or under an earlier release.
fn hide_scraps(folder: &OpenFolder, scanned: &mut DirectoryOnDisk, database: &str, known: DirectoryAsKnown<'_>) {
    for name in companions(database) {
        let is_index = name.ends_with(DATABASE_INDEX);
        let note = known.key.and_then(|key| folder.inventory.file(key, &name));
        let is_noted = note.is_some_and(|note| note.kind == StateKind::File && (is_index || note.size == 0));
        let is_scrap = match known.listing.has(&name).then(|| known.directory.status_of(&name)) {
            Some(Ok(found)) => found.kind == FileKind::File && (is_index || is_noted && found.size == 0),
            _ => is_noted,
        };
        if is_scrap {
            scanned.hidden.insert(name);
        }
    }
}

/// Adds an entry to `scanned`, and returns it unless it is a directory.
fn add_entry(
    folder: &OpenFolder,
    scanned: &mut DirectoryOnDisk,
    name: &str,
    kind: FileKind,
    known: DirectoryAsKnown<'_>,
) -> io::Result<Option<DiskEntry>> {
    check_length(&folder.inventory.name, &scanned.path, name)?;
    if composed(name) != name && known.listing.has(&composed(name)) {
        return Err(io::Error::other("another file has this name in another Unicode form; rename one"));
    }
    if kind == FileKind::Directory && !is_repository(folder, name, known)? {
        scanned.children.insert(name.to_owned());
        return Ok(None);
    }
    if kind == FileKind::Directory && folder.filter.excludes_repository(&child_path(&scanned.path, name)) {
        folder.filter.note_excluded(&child_path(&scanned.path, name), "HEAD", false);
        scanned.hidden.insert(name.to_owned());
        return Ok(None);
    }
    let entry = DiskEntry::inspect(known.directory, name, &|other| known.listing.has(other))?;
    let entry = entry.filter(|entry| entry.status().kind == kind).ok_or(io::ErrorKind::NotFound)?;
    check_members(folder, scanned, name, &entry)?;
    if may_be_database(entry.status()) {
        hide_scraps(folder, scanned, name, known);
    }
    let own_path = || scanned.path.iter().map(String::as_str).chain([name]);
    let inside = entry.members.iter().filter(|(_, status)| status.kind == FileKind::Directory);
    for (path, _) in inside.filter(|(path, _)| !path.starts_with("objects/")) {
        folder.watcher.watch(&Vec::from_iter(own_path().chain(path.split_terminator('/'))));
    }
    let has_other_names = kind == FileKind::File && entry.status().links > 1;
    if has_other_names {
        folder.watcher.watch_file(&Vec::from_iter(own_path()), entry.status().id.inode, scanned.only.is_some());
    }
    let file = ScannedFile {
        has_other_names,
        has_companions: entry.companions().next().is_some(),
        kind: entry.kind,
        size: entry.size(),
        inode: entry.status().id.inode,
        mode: folder.disk.mode(entry.status()),
        modified: entry.status().modified.0,
        sent_date: SentDate::OnDisk,
        stamp: entry.settled_stamp(&folder.disk),
        is_busy: entry.was_written_within(BUSY),
        read: None,
    };
    scanned.files.insert(name.to_owned(), file);
    Ok(Some(entry))
}

/// Adds the names that belong to the same entry as any of `names`: a database and its companion files.
fn with_companions(mut names: BTreeSet<String>) -> BTreeSet<String> {
    for name in names.clone() {
        for base in database_of(&name).into_iter().chain([&*name]) {
            names.extend(companion_endings().chain([""]).map(|ending| [base, ending].concat()));
        }
    }
    names
}

impl Inventory {
    /// Marks the entries of a `scanned` directory that `filter` excludes as hidden.
    pub(crate) fn hide_excluded(&mut self, key: DirectoryKey, scanned: &DirectoryOnDisk, filter: &FolderFilter) {
        let files = if scanned.has_recorded_files { None } else { Some(self.visible_files(key)) };
        let files = files.into_iter().flatten().map(|(name, note)| (name, note.kind == StateKind::Repository));
        let children = self.directory(key).children.iter().filter(|(_, child)| !self.directory(**child).note.is_hidden);
        let entries = files.chain(children.map(|(name, _)| (name, true)));
        let excluded = entries.filter(|(name, is_directory)| filter.excludes(&scanned.path, name, *is_directory));
        for name in excluded.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.hide(key, &name);
        }
    }
}
