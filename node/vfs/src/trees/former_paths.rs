//! Traces a path back through a series of moves.

use super::TreePath;

/// The moves in a list of edits, in order, with paths in composed Unicode form.
#[derive(Clone, Default, Debug)]
pub(crate) struct PathMoves(pub(crate) Vec<(TreePath, TreePath)>);

impl PathMoves {
    /// Returns where the entry at `path` was before the first `count` moves, or `None` if a move vacated that path.
    pub(crate) fn origin(&self, path: &[String], count: usize) -> Option<TreePath> {
        self.0[..count].iter().rev().try_fold(path.to_vec(), |path, (from, to)| match path.strip_prefix(&to[..]) {
            Some(rest) => Some([from, rest].concat()),
            None => (!path.starts_with(from)).then_some(path),
        })
    }
}
