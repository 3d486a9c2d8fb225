//! Finds the stored path of a path on the disk. `etc_` may stand for `etc.`, while the stored `etc_` is another file.

use std::{collections::BTreeMap, path::Path};

use p2p_node_content::ingest::TWO_WAY_DIRECTORY;
use p2p_node_platform::Dir;

use super::{TwoWayRecord, record::TOP};

/// Replaces the `names` of a path in `folder`, as far as its record has them. That is read anew, because a round may
/// hold it for hours. Blocks.
pub(in crate::sync) fn to_stored_names(folder: &Path, names: &mut [String]) {
    let Some(record) = record_of(folder) else { return };
    let folds_case = folder.join(TWO_WAY_DIRECTORY).join("RECORD").exists();
    let mut directory = record.directory(TOP);
    for name in names {
        if let Some((disk_name, file)) = find(&directory.files, name, folds_case) {
            return file.name(disk_name).clone_into(name);
        }
        let Some((_, key)) = find(&directory.children, name, folds_case) else { return };
        directory = record.directory(*key);
        name.clone_from(&directory.note.name);
    }
}

/// Returns the stored name of the whole folder. Blocks.
pub(in crate::sync) fn recorded_name(folder: &Path) -> Option<String> {
    Some(record_of(folder)?.name)
}

fn record_of(folder: &Path) -> Option<TwoWayRecord> {
    TwoWayRecord::load(&Dir::open(&folder.join(TWO_WAY_DIRECTORY)).ok()?).ok()
}

fn find<'a, T>(entries: &'a BTreeMap<String, T>, name: &str, folds_case: bool) -> Option<(&'a String, &'a T)> {
    let folded = name.to_lowercase();
    entries
        .get_key_value(name)
        .or_else(|| entries.iter().find(|(other, _)| folds_case && other.to_lowercase() == folded))
}
