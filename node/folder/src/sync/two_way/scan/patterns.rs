//! Prevents pattern files from other machines from making this machine send files that it has excluded.
//!
//! A directory applies the stored versions of its pattern file in addition to the one on disk. When another machine
//! replaces a version, the filter *holds* the old patterns: like any other patterns that the folder has lost, they stay
//! in force until they hide nothing or the user consents.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
};

use futures::TryStreamExt as _;
use p2p_node_content::scanner::{MAX_PATTERN_BYTES, PATTERN_FILE, PatternList};
use p2p_node_vfs::{
    trees::composed_path,
    two_way::{EntryReader, StoredMember},
};
use p2p_protocol::two_way::{Dot, StateFile, StateKind, StateLayout};

use crate::sync::{
    changes::ChangedPaths,
    two_way::{
        context::RoundContext,
        folder::{
            OpenFolder,
            settings::{AbsentPatterns, PatternStanding},
        },
        inventory::{DirectoryKey, Inventory},
        listing::FolderScan,
        order::UserAnswer,
    },
};

/// Returns the dots of the pattern files that have been written to this disk, even if the user has changed them since.
fn dots_on_disk(inventory: &Inventory) -> HashSet<Dot> {
    let notes = inventory.directories.keys().filter_map(|key| inventory.pattern_file(*key));
    notes.filter(|note| !note.is_hidden).flat_map(|note| &note.dots).map(|(_, dot)| *dot).collect()
}

/// Returns the stored pattern files with their conflict copies, each with the number of its directory.
fn stored_files(layout: &StateLayout) -> Vec<(usize, Arc<StateFile>)> {
    let mut files = Vec::new();
    for (number, shown) in layout.directories.iter().enumerate() {
        files.extend(shown.parts.iter().flat_map(|part| part.named(PATTERN_FILE)).map(|file| (number, file)));
    }
    files
}

async fn fetch_text(
    reader: &EntryReader,
    file: &StateFile,
    layout: &StateLayout,
    number: usize,
) -> Result<String, String> {
    let mut member = reader.open(file.content.node).await?;
    // Follow a link to a sibling file, because users often link the pattern file to `.gitignore`. Any other link can be
    // resolved only on a disk.
    if let StoredMember::Link(target) = &member
        && let Some(beside) = layout.files(number).get(String::from_utf8_lossy(target).trim_start_matches("./"))
    {
        member = reader.open(beside.content().node).await?;
    }
    let StoredMember::File(_, mut pieces) = member else { return Ok(String::new()) };
    let mut bytes = Vec::new();
    while bytes.len() as u64 <= MAX_PATTERN_BYTES
        && let Some(piece) = pieces.try_next().await?
    {
        bytes.extend_from_slice(&piece);
    }
    PatternList::decode(&bytes)
}

/// Fetches the stored pattern files that are not on the disk. If they have changed, the round scans the whole
/// folder.
pub(crate) async fn update_patterns(round: &RoundContext<'_>) -> io::Result<()> {
    let layout = &round.snapshot.layout;
    let on_disk = round.folder.with(|folder| Ok(dots_on_disk(&folder.inventory))).await?;
    let before = round.locked().settings.now.patterns.clone();
    let mut fetched = HashMap::new();
    let mut replaced = Vec::new();
    for old in &before {
        match old.standing {
            PatternStanding::Stored(dot) if on_disk.contains(&dot) => {}
            PatternStanding::Stored(dot) => _ = fetched.insert(dot, old),
            PatternStanding::Unreadable(_) => {}
            PatternStanding::Replaced | PatternStanding::Asked => replaced.push(old.clone()),
        }
    }
    let mut stored = Vec::new();
    for (number, file) in stored_files(layout) {
        if on_disk.contains(&file.dot) {
            continue;
        }
        let text = match fetched.remove(&file.dot) {
            Some(old) => Ok(old.text.clone()),
            None => fetch_text(&round.snapshot.reader, &file, layout, number).await,
        };
        let (text, standing) = match text {
            Ok(text) => (text, PatternStanding::Stored(file.dot)),
            Err(why) => (String::new(), PatternStanding::Unreadable(why)),
        };
        stored.push(AbsentPatterns { directory: file.directory, path: layout.path(number), text, standing });
    }
    replaced.extend(fetched.into_values().cloned());
    if !replaced.is_empty() {
        let held = round.folder.with(move |folder| {
            hold_replaced(folder, &replaced);
            Ok(())
        });
        held.await?;
    }
    let folder = &mut *round.locked();
    folder.must_scan |= stored != before;
    folder.settings.now.patterns = stored;
    if let Some(UserAnswer::Send(cause)) = round.order.answer {
        folder.filter.release(cause);
    }
    Ok(())
}

/// Returns the stored patterns of the directory at `path` that are not on the disk. `key` is the directory's key,
/// if it is in the inventory. Fails if any cannot be read, because files that must stay local could then be sent.
pub(crate) fn stored_patterns(
    folder: &OpenFolder,
    path: &[String],
    key: Option<DirectoryKey>,
) -> io::Result<Vec<PatternList>> {
    let place = folder.watcher.root.join(path.join("/"));
    let heads = key.map_or(&[][..], |key| &folder.inventory.directory(key).note.heads);
    let composed = composed_path(path);
    let mut lists = Vec::new();
    for absent in &folder.settings.now.patterns {
        if absent.path != composed && heads.iter().all(|head| head.id != absent.directory) {
            continue;
        }
        if let PatternStanding::Unreadable(why) = &absent.standing {
            return Err(io::Error::other(format!("its stored {PATTERN_FILE} cannot be used: {why}")));
        }
        lists.push(PatternList::of_file(&absent.text, &place));
    }
    Ok(lists)
}

/// Keeps in force the patterns of stored versions that were replaced before they reached this disk.
fn hold_replaced(folder: &mut OpenFolder, replaced: &[AbsentPatterns]) {
    let keys = folder.inventory.by_id();
    for old in replaced {
        let path = keys.get(&old.directory).map_or_else(|| old.path.clone(), |key| folder.inventory.path(*key));
        folder.filter.hold_replaced(folder.disk.open_path(&path, None).ok().as_ref(), &path, &old.text);
    }
    folder.note_memory();
}

/// If a directory's pattern file is a symbolic link, returns the file name of its target.
pub(crate) fn linked_patterns(folder: &OpenFolder, key: DirectoryKey) -> Option<String> {
    folder.inventory.pattern_file(key).filter(|note| note.kind == StateKind::Link)?;
    let target = folder.open(key).and_then(|directory| directory.read_link(PATTERN_FILE)).ok()?;
    String::from_utf8_lossy(&target).rsplit('/').next().map(str::to_owned)
}

/// Copies what the filter has learnt during a scan into the settings. The next flush saves it.
pub(crate) fn note_patterns(folder: &mut OpenFolder, scan: &mut FolderScan) {
    if scan.is_whole {
        scan.withheld = folder.filter.withheld();
    } else if folder.filter.needs_whole_scan() {
        folder.findings.revisit = ChangedPaths::everything();
    }
    folder.note_memory();
}

/// Releases the held patterns that excluded nothing in a full `scan`, and returns whether there were any.
pub(crate) fn end_idle_patterns(folder: &mut OpenFolder, scan: &FolderScan) -> bool {
    let unchosen = scan.directories.iter().flat_map(|scanned| &scanned.unchosen);
    let unlisted: Vec<_> = scan.unreadable.iter().chain(unchosen).cloned().collect();
    let has_ended = folder.filter.end_whole_scan(&unlisted);
    folder.note_memory();
    has_ended
}
