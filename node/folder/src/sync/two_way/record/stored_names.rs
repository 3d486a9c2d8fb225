//! Maps a path on disk to its stored path. The two differ if the disk cannot represent a name: `etc_` on disk may stand
//! for the stored `etc.`, while the stored `etc_` is a different file.

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, Weak},
};

use p2p_node_content::scanner::TWO_WAY_DIRECTORY;
use p2p_node_platform::{Dir, FileHandle as _};
use p2p_node_util::lock;
use p2p_node_vfs::StandInNames;

use super::{TOP, TwoWayRecord, file::RecordFile};

/// Gives commands read access to a folder's record, even while a round keeps the record's file open for hours.
#[derive(Default, Debug)]
pub(crate) struct RecordAccess(Mutex<Weak<RecordFile>>);

impl RecordAccess {
    /// Opens the record's file for a round, and shares it with readers. Blocks.
    pub(crate) fn open(&self, private: &Dir) -> io::Result<Arc<RecordFile>> {
        let file = Arc::new(RecordFile::in_directory(private)?);
        *lock(&self.0) = Arc::downgrade(&file);
        Ok(file)
    }
}

impl StandInNames for RecordAccess {
    fn to_stored_names(&self, folder: &Path, names: &mut [String]) {
        // Holding the lock prevents a round from starting during the lookup.
        let of_round = lock(&self.0);
        let Ok(record) = of_round.upgrade().map_or_else(|| idle_record(folder), TwoWayRecord::peek) else { return };
        let folds_case = folder.join(TWO_WAY_DIRECTORY).join("RECORD").exists();
        let mut key = TOP;
        for name in names {
            if let Some((disk_name, file)) = find(&record.saved_files(key).unwrap_or_default(), name, folds_case) {
                return file.name(disk_name).clone_into(name);
            }
            let Some((_, child)) = find(&record.directory(key).children, name, folds_case) else { return };
            key = *child;
            name.clone_from(&record.directory(key).note.name);
        }
    }
}

/// Returns the name under which the folder is stored, according to its record. Blocks.
pub(crate) fn recorded_name(folder: &Path) -> Option<String> {
    Some(idle_record(folder).ok()?.name)
}

fn idle_record(folder: &Path) -> io::Result<TwoWayRecord> {
    let private = Dir::open(&folder.join(TWO_WAY_DIRECTORY))?;
    let file = Arc::new(RecordFile::in_directory(&private)?);
    match TwoWayRecord::peek(file.clone()) {
        // After the daemon was killed, the file must be repaired before it can be read.
        Err(_) if private.claim() => {
            TwoWayRecord::load(file.clone())?.close()?;
            TwoWayRecord::peek(file)
        }
        record => record,
    }
}

fn find<'a, T>(entries: &'a BTreeMap<String, T>, name: &str, folds_case: bool) -> Option<(&'a String, &'a T)> {
    let folded = name.to_lowercase();
    entries
        .get_key_value(name)
        .or_else(|| entries.iter().find(|(other, _)| folds_case && other.to_lowercase() == folded))
}
