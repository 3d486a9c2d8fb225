//! Recognises *side-effect files*, such as lock files, which programs write when a user merely opens a file or folder.
//!
//! Writing them does not claim the name, and does not block an `add`.

use p2p_protocol::catalogue::{BaseVersion, SharedName, VersionParent};

use super::Writer;
use crate::trees::{TreeEdit, diff};

/// Returns whether a path is an editor's lock or swap file, or a file manager's metadata file for a folder.
pub fn is_side_effect(path: &[String]) -> bool {
    let Some(name) = path.last() else { return false };
    let is_lock = name.starts_with(".~lock.") || name.starts_with("~$") || name.starts_with(".#");
    let is_swap =
        name.starts_with('.') && [".swp", ".swo", ".swx", ".swpx", ".kate-swp"].iter().any(|end| name.ends_with(end));
    let records = [".DS_Store", "._.DS_Store", "Thumbs.db", "desktop.ini", ".directory"];
    is_lock || is_swap || records.iter().any(|record| name.eq_ignore_ascii_case(record))
}

/// Returns whether a drive's write touches only side-effect files. The edit with which every save ensures that its
/// parent folder exists is ignored.
pub(crate) fn has_only_side_effects(edits: &[TreeEdit]) -> bool {
    let of_files = edits.iter().filter(|edit| !matches!(edit, TreeEdit::MakeDirectory { parents: true, .. }));
    let mut paths = of_files.flat_map(TreeEdit::paths).peekable();
    paths.peek().is_some() && paths.all(|path| is_side_effect(path))
}

impl Writer {
    /// Returns a parent that also continues the current version, if that version differs from `parent` only in
    /// side-effect files. Returns `None` if the two cannot be compared.
    pub(crate) async fn past_side_effects(&self, shared: &SharedName, parent: &VersionParent) -> Option<VersionParent> {
        let previous = shared.previous(&self.names().local(), parent)?;
        let mut base = match parent {
            VersionParent::Folder(base) if base.root == previous.root => base.clone(),
            VersionParent::Unknown if !self.deps.catalogue.is_of_other_copy(previous) => BaseVersion::of(previous),
            _ => return None,
        };
        let current = shared.timeline_of(previous)?.current();
        if !current.terms().is_edit || current.root == previous.root || current.wrapped_key != previous.wrapped_key {
            return None;
        }
        let old = self.names().open_version(previous.clone()).ok()?;
        let new = self.names().open_version(current.clone()).ok()?;
        let changes = diff(&self.trees().nodes(&new), old.root(), new.root()).await.ok()?;
        if !changes.iter().all(|change| is_side_effect(&change.path)) {
            return None;
        }
        base.take_over(current);
        Some(VersionParent::Folder(base))
    }
}
