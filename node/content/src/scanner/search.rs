//! Looks through the names in a part of a folder, for a question that cannot wait for the scan.

use std::path::Path;

use p2p_node_platform::{Dir, FileKind};

use super::is_two_way_directory;

/// How a search goes on after an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SearchStep {
    /// Into it, if it is a directory.
    Enter,
    /// With the next entry.
    Pass,
    /// Not at all.
    Found,
}

/// Shows `visit` each path below `start` in the folder at `top`, and whether it is a directory. Returns whether it has
/// found one. What cannot be listed is passed over, as no scan could send it. Blocks.
pub fn search(top: &Path, start: &[String], mut visit: impl FnMut(&[String], bool) -> SearchStep) -> bool {
    let mut open = vec![start.to_vec()];
    while let Some(mut path) = open.pop() {
        let Ok(directory) = Dir::open(&top.join(path.join("/"))) else { continue };
        for (raw, kind) in directory.entries(usize::MAX).unwrap_or_default() {
            let Some(name) = raw.to_str().filter(|name| !is_two_way_directory(name)) else { continue };
            let kind = kind.or_else(|| directory.status_of(name).ok().map(|status| status.kind));
            let is_directory = kind == Some(FileKind::Directory);
            path.push(name.to_owned());
            match visit(&path, is_directory) {
                SearchStep::Found => return true,
                SearchStep::Enter if is_directory && !directory.has_store_mounted_on(name) => open.push(path.clone()),
                SearchStep::Enter | SearchStep::Pass => {}
            }
            path.pop();
        }
    }
    false
}
