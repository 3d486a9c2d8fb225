//! Handles a drive's writes to groups of files that form one state entry: a git repository, or a database and its logs.
//!
//! git changes a repository in many steps. If another machine's version arrives between two steps, the remaining steps
//! must not be applied to it. The first unpublished write therefore *expects* the repository's root, and all the writes
//! are applied to that root. The other machine's repository is then not what the author saw, and is kept as a conflict
//! copy.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node_content::scanner::{self, DATABASE_INDEX, is_database_size};
use p2p_protocol::{
    Cid,
    two_way::{EntryContent, ShownFile, StateKind, is_repository_name},
};

use crate::{
    trees::{TreeEdit, TreePath},
    writer::journal::JournalEntry,
};

fn repository_of(path: &[String]) -> Option<&[String]> {
    path.iter().position(|name| is_repository_name(name)).map(|at| &path[..=at])
}

/// Returns the repositories that `edits` change.
pub(crate) fn repositories_in(edits: &[TreeEdit]) -> BTreeSet<TreePath> {
    let dated =
        edits.iter().filter_map(|edit| if let TreeEdit::SetDirectory { path, .. } = edit { Some(path) } else { None });
    let paths = edits.iter().flat_map(TreeEdit::paths).chain(dated);
    paths.filter_map(|path| repository_of(path)).map(Vec::from).collect()
}

/// If `path` is a git repository, returns the edit that resets it to the root `cid` that a write expects.
pub(super) fn reset_for(path: &[String], cid: Option<Cid>) -> Option<TreeEdit> {
    (repository_of(path) == Some(path)).then(|| TreeEdit::Reset { path: path.to_vec(), cid })
}

/// Makes the writes still `left` in the journal expect the repository `roots` that the just-published writes produced.
pub(crate) fn continue_repositories(left: &mut [JournalEntry], roots: Vec<(TreePath, Option<Cid>)>) {
    for (path, root) in roots {
        let is_moved = |edit: &TreeEdit| edit.paths().any(|above| path.starts_with(above));
        let first =
            left.iter_mut().find(|of| of.edits.iter().any(is_moved) || repositories_in(&of.edits).contains(&path));
        if let Some(first) = first.filter(|first| first.expects.iter().all(|(expected, _)| *expected != path)) {
            first.expects.insert(0, (path, root));
        }
    }
}

fn may_be_database(content: &EntryContent) -> bool {
    content.kind == StateKind::File && is_database_size(content.size)
}

/// Returns the names of the WAL indexes and empty database logs among the `files` of one directory.
///
/// They hold no data, but programs that have the database open on a drive coordinate through them. They are therefore
/// stored, but a synced folder neither writes nor deletes them.
pub fn database_scraps(files: &BTreeMap<String, ShownFile>) -> BTreeSet<String> {
    let is_scrap = |file: &ShownFile| {
        // Use the entry's own name, because a conflict copy is shown under a different one.
        let name = &file.entry().name;
        let database = scanner::database_of(name).and_then(|database| files.get(database));
        database.is_some_and(|database| may_be_database(database.content()))
            && file.content().kind == StateKind::File
            && (file.content().size == 0 || name.ends_with(DATABASE_INDEX))
    };
    files.iter().filter(|(_, file)| is_scrap(file)).map(|(name, _)| name.clone()).collect()
}
