//! Tracks the individual repository files that a job found damaged, missing or unreadable while the target as a whole
//! was working.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use p2p_node_util::lock;

use crate::storage::files::RepositoryFile;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum FileFault {
    /// The file's content differs from what was written.
    Changed,
    /// The index refers to the file, but the target does not list it.
    Missing,
    /// Reading the file failed for the given reason. Its content may still be intact.
    Unreadable(String),
}

/// The faults that a job has found, by file. Clones share the same map.
#[derive(Clone, Default)]
pub(crate) struct FileFaults(Arc<Mutex<BTreeMap<RepositoryFile, FileFault>>>);

impl FileFaults {
    /// Records a fault of `file`, unless the file already has one.
    pub(crate) fn note(&self, file: RepositoryFile, fault: FileFault) {
        lock(&self.0).entry(file).or_insert(fault);
    }

    /// Returns the fault that most clearly shows damage, with its file.
    pub(crate) fn worst(&self) -> Option<(RepositoryFile, FileFault)> {
        lock(&self.0).iter().min_by_key(|(_, fault)| *fault).map(|(file, fault)| (*file, fault.clone()))
    }

    pub(crate) fn files(&self) -> BTreeSet<RepositoryFile> {
        lock(&self.0).keys().copied().collect()
    }

    pub(crate) fn retain(&self, stays: impl Fn(&RepositoryFile) -> bool) {
        lock(&self.0).retain(|file, _| stays(file));
    }
}
