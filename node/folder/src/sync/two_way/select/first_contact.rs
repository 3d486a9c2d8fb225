//! Handles the first sync of a folder with an existing name. This first sync deletes nothing.

use p2p_node_util::plain_text::composed;
use p2p_node_vfs::trees::composed_path;
use p2p_protocol::two_way::StateLayout;

use crate::sync::two_way::{
    inventory::{DirectoryNote, FileNote, Inventory, InventoryChange},
    listing::FolderScan,
};

/// How the files of a folder compare with those of the name that it joins.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, derive_more::Display)]
#[display("{equal} equal, {different} different, {only_here} only in the folder, {only_stored} only in the store")]
pub struct FirstContact {
    equal: u64,
    different: u64,
    only_here: u64,
    only_stored: u64,
}

impl FirstContact {
    /// Compares a scan with the stored state. Exactly those scanned files that equal their stored files must have been
    /// read already.
    pub(crate) fn of(scan: &FolderScan, layout: &StateLayout) -> Self {
        let mut counts = Self::default();
        for scanned in &scan.directories {
            let there =
                layout.find(&composed_path(&scanned.path)).map(|number| layout.files(number)).unwrap_or_default();
            for (name, file) in &scanned.files {
                match (there.contains_key(&*composed(name)), &file.read) {
                    (true, Some(_)) => counts.equal += 1,
                    (true, None) => counts.different += 1,
                    (false, _) => counts.only_here += 1,
                }
            }
        }
        let stored: u64 = (0..layout.directories.len()).map(|number| layout.files(number).len() as u64).sum();
        Self { only_stored: stored.saturating_sub(counts.equal + counts.different), ..counts }
    }

    /// Returns whether joining needs the user's consent: both sides have files, and these differ.
    pub(crate) fn needs_consent(&self) -> bool {
        let common = self.equal + self.different;
        common + self.only_here > 0
            && common + self.only_stored > 0
            && self.different + self.only_here + self.only_stored > 0
    }
}

impl Inventory {
    /// Fills an empty inventory with `base`, the version that the folder came from. Files that are unchanged since that
    /// version are then updated from the store, and missing files are fetched.
    pub(crate) fn begin_at(&mut self, base: &StateLayout, now: &StateLayout) {
        // If `base` predates the name's conversion to two-way sync, its dots are meaningless in the current state.
        let is_merged = now.state.seen.covers(&base.state.seen);
        for (key, shown) in (0..).zip(&base.directories) {
            let is_still_there = || now.find(&base.path(key as usize)).is_some();
            let note = DirectoryNote {
                parent: shown.parent as u64,
                disk_name: shown.name.clone(),
                name: shown.name.clone(),
                heads: shown.heads().filter(|_| is_merged || !is_still_there()).cloned().collect(),
                is_hidden: true,
                ..DirectoryNote::default()
            };
            self.change(InventoryChange::Directory(key, Some(note)));
            for (name, file) in base.files(key as usize) {
                let mut note = FileNote { is_hidden: true, ..FileNote::of(&file, &name, &name) };
                note.dots.retain(|_| is_merged);
                self.change(InventoryChange::File(key, name, Some(note)));
            }
        }
    }
}
