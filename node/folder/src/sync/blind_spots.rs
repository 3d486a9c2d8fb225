//! Fault injection for simulations: makes the sync engine overlook a path, to test that verification detects it.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Mutex,
};

use p2p_node_util::lock;

static OVERLOOKED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Makes the scans of all synced folders overlook the file at this canonical path, or see it again.
pub fn set_overlooked(path: &Path, is_overlooked: bool) {
    let paths = &mut *lock(&OVERLOOKED);
    if is_overlooked {
        paths.insert(path.to_owned());
    } else {
        paths.remove(path);
    }
}

/// Returns the overlooked names in a directory of the folder at `top`.
pub(super) fn overlooked_in(top: &Path, directory: &[String]) -> Vec<String> {
    let paths = lock(&OVERLOOKED);
    let inside = paths.iter().filter(|path| path.parent() == Some(&top.join(directory.join("/"))));
    inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect()
}
