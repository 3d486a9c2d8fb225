//! Looks through the names in a part of a folder, for a question that cannot wait for the scan.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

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

/// How a search has ended.
#[derive(Debug)]
pub enum SearchOutcome {
    /// With [`SearchStep::Found`].
    Found,
    /// After all that a scan can send.
    Exhausted,
    /// Without a directory that the next try may list.
    Incomplete(io::Error),
}

/// Shows `visit` each path below `start` in the folder at `top`, and whether it is a directory. Blocks.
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
