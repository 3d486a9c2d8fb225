//! Keeps a folder's exclusions in force when files from other machines replace its pattern files.

use std::io;

use p2p_node_content::scanner::{PATTERN_FILE, PatternList};
use p2p_node_platform::FileKind;
use p2p_protocol::two_way::StateKind;

use crate::sync::{
    changes::ChangedPaths,
    two_way::{
        folder::OpenFolder,
        inventory::{DirectoryKey, FileSwap},
        scan::patterns::linked_patterns,
    },
};

/// Keeps the current patterns in force when `swaps` replace their pattern files. The absence of a pattern file is
/// remembered too, so that an incoming `!` pattern cannot expose files.
pub(crate) fn keep_patterns(folder: &mut OpenFolder, swaps: &[FileSwap]) -> io::Result<()> {
    let is_swapped = |name: String| swaps.iter().any(|swap| swap.disk_name == name);
    let linked =
        folder.inventory.directories.keys().filter(|key| linked_patterns(folder, **key).is_some_and(is_swapped));
    let mut keys: Vec<_> = linked.copied().collect();
    keys.extend(swaps.iter().filter(|swap| swap.disk_name == PATTERN_FILE).map(|swap| swap.directory));
    keys.into_iter().try_for_each(|key| keep_patterns_of(folder, key))
}

/// Marks the git stashes that arrive with these `swaps` as allowed, so that the user is not asked about them.
pub(crate) fn allow_arriving_stashes(folder: &mut OpenFolder, swaps: &[FileSwap]) {
    for swap in swaps.iter().filter(|swap| swap.new.as_ref().is_some_and(|new| new.kind == StateKind::Repository)) {
        if let Ok(repository) = folder.disk.private.open_directory(swap.slot.to_string()) {
            folder.filter.allow_stashes_in(&repository);
            folder.note_memory();
        }
    }
}

fn has_only_synced_entries(folder: &OpenFolder, top: DirectoryKey) -> bool {
    folder.inventory.below(top, |_| true).into_iter().all(|key| {
        let is_synced = |name: &str| match folder.inventory.file(key, name) {
            Some(note) => !note.is_hidden,
            None => folder.inventory.directory(key).children.contains_key(name),
        };
        let names = folder.open(key).and_then(|directory| directory.names());
        names.is_ok_and(|names| names.iter().all(|name| name.to_str().is_some_and(is_synced)))
    })
}

fn keep_patterns_of(folder: &mut OpenFolder, key: DirectoryKey) -> io::Result<()> {
    let above = folder.open(key)?;
    let text = match PatternList::read_text(&above) {
        Ok(text) => text,
        // It is unknown what an unusable pattern file was meant to exclude, so exclude everything.
        Err(_) if above.status_of(PATTERN_FILE).is_ok_and(|found| found.kind == FileKind::File) => "*".to_owned(),
        // Everything that a `!` pattern could expose is already in the store, as at a first sync, so no patterns
        // need to be held.
        Err(_) if has_only_synced_entries(folder, key) => {
            folder.findings.revisit = ChangedPaths::everything();
            return Ok(());
        }
        Err(_) => String::new(),
    };
    folder.filter.hold_replaced(Some(&above), &folder.inventory.path(key), &text);
    folder.note_memory();
    folder.findings.revisit = ChangedPaths::everything();
    Ok(())
}
