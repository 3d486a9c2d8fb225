//! Searches the paths in part of a folder, for checks that cannot wait for the next scan.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use p2p_node_platform::{Dir, FileKind};

use super::is_two_way_directory;

/// How a search continues after visiting an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SearchStep {
    /// Descend into the entry if it is a directory.
    Enter,
    /// Continue with the next entry, without descending.
    Pass,
    /// Stop the search.
    Found,
}

/// How a search ended.
#[derive(Debug)]
pub enum SearchOutcome {
    /// The visitor returned [`SearchStep::Found`].
    Found,
    /// The search visited everything that a scan could upload, without a match.
    Exhausted,
    /// A directory could not be listed because of an error that may be temporary.
    Incomplete(io::Error),
}

/// Calls `visit` with each path below `start` in the folder at `top`, and with whether that path is a directory.
/// Blocks.
pub fn search(top: &Path, start: &[String], mut visit: impl FnMut(&[String], bool) -> SearchStep) -> SearchOutcome {
    let mut outcome = SearchOutcome::Exhausted;
    let mut open = vec![start.to_vec()];
    while let Some(mut path) = open.pop() {
        let opened = Dir::open(&top.join(path.join("/")));
        let (entries, directory) = match opened.and_then(|directory| Ok((directory.entries(usize::MAX)?, directory))) {
            Ok(listed) => listed,
            Err(why) => {
                if !matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied) {
                    outcome = SearchOutcome::Incomplete(why);
                }
                continue;
            }
        };
        for (raw, kind) in entries {
            let Some(name) = raw.to_str().filter(|name| !is_two_way_directory(name)) else { continue };
            let kind = kind.or_else(|| directory.status_of(name).ok().map(|status| status.kind));
            let is_directory = kind == Some(FileKind::Directory);
            path.push(name.to_owned());
            match visit(&path, is_directory) {
                SearchStep::Found => return SearchOutcome::Found,
                SearchStep::Enter if is_directory && !directory.has_store_mounted_on(name) => open.push(path.clone()),
                SearchStep::Enter | SearchStep::Pass => {}
            }
            path.pop();
        }
    }
    outcome
}
