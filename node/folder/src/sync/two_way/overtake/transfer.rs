//! Describes a long transfer, and decides which changes may overtake it.

use std::{
    collections::{HashMap, HashSet},
    io, mem,
    ops::Range,
};

use p2p_node_vfs::trees::TreePath;
use p2p_protocol::two_way::{Dot, StateKind};

use crate::sync::{
    intake::{SMALL_FILES, SmallAllowance},
    two_way::{
        disk::child_path,
        folder::OpenFolder,
        inventory::Inventory,
        listing::{DirectoryOnDisk, FolderScan, ReadEntry, ScannedFile},
        plan::wanted::WantedFile,
        read::{EntryToRead, ReadPlace},
        scan::found::FoundChanges,
        select::SmallEntries,
    },
};

/// The base of a local change: the dots that it replaces, and the identity of its directory.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct ChangeBase {
    identity: Option<u64>,
    dots: Option<Vec<(Dot, Dot)>>,
}

impl ChangeBase {
    fn of(inventory: &Inventory, scanned: &DirectoryOnDisk, name: &str) -> Self {
        let note = scanned.key.and_then(|key| inventory.file(key, name));
        Self { identity: scanned.identity, dots: note.map(|note| note.dots.clone()) }
    }
}

#[derive(Debug)]
pub(crate) struct SentFile {
    base: ChangeBase,
    stamp: Option<u64>,
}

/// The files that a round is sending or receiving.
#[derive(Default, Debug)]
pub(crate) struct LongTransfer {
    pub(crate) sending: HashMap<TreePath, SentFile>,
    /// The smallest files in `sending`. They are sent by a separate round instead of waiting for the large files.
    pub(crate) hurried: HashSet<TreePath>,
    pub(crate) receiving: HashSet<Dot>,
    pub(crate) slots: Range<u64>,
}

impl LongTransfer {
    pub(crate) fn upload(inventory: &Inventory, scan: &FolderScan, changed: &[(usize, String)]) -> Self {
        let mut transfer = Self::default();
        for (index, name) in changed {
            let scanned = &scan.directories[*index];
            let sent = SentFile { base: ChangeBase::of(inventory, scanned, name), stamp: scanned.files[name].stamp };
            transfer.sending.insert(child_path(&scanned.path, name), sent);
        }
        let mut smallest = changed.to_vec();
        keep_smallest(scan, &mut smallest, |_, _| true);
        // If all files are small, or very many are, a separate round for some of them gains nothing.
        if smallest.len() < changed.len().min(SMALL_FILES) {
            transfer
                .hurried
                .extend(smallest.iter().map(|(index, name)| child_path(&scan.directories[*index].path, name)));
        }
        transfer
    }

    pub(crate) fn download(steps: &[WantedFile], slots: Range<u64>) -> Self {
        let receiving = steps.iter().filter_map(WantedFile::entry).map(|entry| entry.dot).collect();
        Self { receiving, slots, ..Self::default() }
    }

    /// Keeps only those changes in `found` that may overtake this transfer. Returns whether another small round would
    /// find more.
    pub(crate) fn leave_small_changes(&self, found: &mut FoundChanges) -> bool {
        let count = found.changed.len() + mem::take(&mut found.changed_slots).len();
        let is_free = |path: &TreePath, file: &ScannedFile| {
            let is_as_sent = |sent: &SentFile| sent.stamp == file.stamp && sent.stamp.is_some();
            self.hurried.contains(path) || !self.sending.get(path).is_some_and(is_as_sent)
        };
        let allowance = keep_smallest(&found.scan, &mut found.changed, is_free);
        // Defer deletions: a file that seems deleted may have been moved to one of the paths that were not read.
        found.has_more |= found.changed.len() < count || !self.sending.is_empty();
        allowance.is_used_up
    }

    pub(crate) fn lets_pass(&self, step: &WantedFile, allowance: &mut SmallAllowance) -> bool {
        step.entry().is_none_or(|entry| {
            let has_known_size = entry.content.kind != StateKind::Repository;
            has_known_size && !self.receiving.contains(&entry.dot) && allowance.take(entry.content.size)
        })
    }
}

/// Keeps only the smallest of the `changed` files for which `is_free` holds, as many as fit into one small round's
/// budget. Returns that budget.
fn keep_smallest(
    scan: &FolderScan,
    changed: &mut Vec<(usize, String)>,
    is_free: impl Fn(&TreePath, &ScannedFile) -> bool,
) -> SmallAllowance {
    let small = SmallEntries::among(scan, changed);
    changed.sort_by_cached_key(|(index, name)| scan.directories[*index].files[name].size);
    let mut allowance = SmallAllowance::default();
    changed.retain(|(index, name)| {
        let scanned = &scan.directories[*index];
        let file = &scanned.files[name];
        small.has(scanned, name) && is_free(&child_path(&scanned.path, name), file) && allowance.take(file.size)
    });
    changed.sort();
    allowance
}

/// The files that an upload has read and stored while other rounds overtook it.
pub(crate) struct FinishedReads {
    transfer: LongTransfer,
    reads: HashMap<TreePath, Box<ReadEntry>>,
}

impl FinishedReads {
    pub(crate) fn new(
        transfer: LongTransfer,
        scan: &FolderScan,
        done: Vec<(EntryToRead, io::Result<Box<ReadEntry>>)>,
    ) -> Self {
        let mut reads = HashMap::new();
        for (job, read) in done {
            if let (ReadPlace::Scanned(index), Ok(read)) = (job.place, read) {
                reads.insert(child_path(&scan.directories[index].path, &job.name), read);
            }
        }
        Self { transfer, reads }
    }

    /// Attaches the uploaded content to the matching changes of a new scan. Skips a change whose base has changed,
    /// because it would now replace something that its author never saw.
    pub(crate) fn carry_into(mut self, found: &mut FoundChanges, folder: &mut OpenFolder) {
        found.changed.retain(|(index, name)| {
            let scanned = &mut found.scan.directories[*index];
            let path = child_path(&scanned.path, name);
            if self.transfer.sending.get(&path).map(|sent| &sent.base)
                != Some(&ChangeBase::of(&folder.inventory, scanned, name))
            {
                return true;
            }
            let (Some(file), Some(read)) = (scanned.files.get_mut(name), self.reads.remove(&path)) else { return true };
            if file.stamp != read.stamp {
                folder.findings.revisit.extend([path]);
            }
            file.read = Some(read);
            false
        });
    }
}
