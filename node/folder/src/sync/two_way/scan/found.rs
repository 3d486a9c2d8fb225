//! Describes the local changes that a scan has found.

use std::collections::HashSet;

use p2p_protocol::dag::ChildLink;

use crate::sync::two_way::{disk::entry::EntryDigest, listing::FolderScan};

/// The local changes that a round has found.
#[derive(Default)]
pub(crate) struct FoundChanges {
    pub(crate) scan: FolderScan,
    /// The entries to read, each with the index of its directory.
    pub(crate) changed: Vec<(usize, String)>,
    /// The files of which only the time, or only the mode, seems to have changed. They stay here until their stored
    /// times have been read.
    pub(crate) touched: Vec<TouchedFile>,
    /// The slots of the displaced files that have changed and must be read.
    pub(crate) changed_slots: Vec<u64>,
    /// The number of deferred changes, such as side effects that are waiting for a connection.
    pub(crate) waiting: u64,
    /// Whether these changes must lose any conflict with concurrent changes.
    pub(crate) yields: bool,
    /// The changed files that appear to be half written.
    pub(crate) unfinished: HashSet<(usize, String)>,
    /// The changed files that are not read in this round, because they are busy or the intake has deferred or refused
    /// them.
    pub(crate) left_unread: Vec<(usize, String)>,
    /// Whether some changed files have not been read yet. A file that seems deleted may have been moved to one of them.
    pub(crate) has_more: bool,
    /// Whether an unread file may conflict with a stored file, in which case the folder's first sync is not complete
    /// yet.
    pub(crate) must_yield_later: bool,
    /// Whether the inventory is new, and starts from the version that the folder came from.
    pub(crate) has_base: bool,
}

/// A scanned file whose content matches the inventory, but whose stamp (size, times and inode) has changed.
pub(crate) struct TouchedFile {
    /// The index of its directory in the scan.
    pub(crate) index: usize,
    pub(crate) name: String,
    /// The digest if the time has changed. `None` if the mode has.
    pub(crate) digest: Option<EntryDigest>,
    /// The root chunk of the file's stored entry.
    pub(crate) root: ChildLink,
}
