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

use super::{Inventory, TOP, file::InventoryFile};

/// Gives commands read access to a folder's inventory, even while a round keeps the inventory's file open for hours.
#[derive(Default, Debug)]
pub(crate) struct InventoryAccess(Mutex<Weak<InventoryFile>>);

impl InventoryAccess {
    /// Opens the inventory's file for a round, and shares it with readers. Blocks.
    pub(crate) fn open(&self, private: &Dir) -> io::Result<Arc<InventoryFile>> {
        let file = Arc::new(InventoryFile::in_directory(private)?);
        *lock(&self.0) = Arc::downgrade(&file);
        Ok(file)
    }
}

impl StandInNames for InventoryAccess {
    fn to_stored_names(&self, folder: &Path, names: &mut [String]) {
        // Holding the lock prevents a round from starting during the lookup.
        let of_round = lock(&self.0);
        let Ok(inventory) = of_round.upgrade().map_or_else(|| idle_inventory(folder), Inventory::peek) else { return };
        let folds_case = folder.join(TWO_WAY_DIRECTORY).join("RECORD").exists();
        let mut key = TOP;
        for name in names {
            if let Some((disk_name, file)) = find(&inventory.saved_files(key).unwrap_or_default(), name, folds_case) {
                return file.name(disk_name).clone_into(name);
            }
            let Some((_, child)) = find(&inventory.directory(key).children, name, folds_case) else { return };
            key = *child;
            name.clone_from(&inventory.directory(key).note.name);
        }
    }
}

/// Returns the name under which the folder is stored, according to its inventory. Blocks.
pub(crate) fn recorded_name(folder: &Path) -> Option<String> {
    Some(idle_inventory(folder).ok()?.name)
}

fn idle_inventory(folder: &Path) -> io::Result<Inventory> {
    let private = Dir::open(&folder.join(TWO_WAY_DIRECTORY))?;
    let file = Arc::new(InventoryFile::in_directory(&private)?);
    match Inventory::peek(file.clone()) {
        // After the daemon was killed, the file must be repaired before it can be read.
        Err(_) if private.claim() => {
            Inventory::load(file.clone())?.close()?;
            Inventory::peek(file)
        }
        inventory => inventory,
    }
}

fn find<'a, T>(entries: &'a BTreeMap<String, T>, name: &str, folds_case: bool) -> Option<(&'a String, &'a T)> {
    let folded = name.to_lowercase();
    entries
        .get_key_value(name)
        .or_else(|| entries.iter().find(|(other, _)| folds_case && other.to_lowercase() == folded))
}
