//! Tracks which files the watches have seen only renamed or given a new mode since they were last saved. Such a file
//! must still have its saved content, so any other content is [damage](super::verify).

use std::collections::BTreeMap;

use notify::{
    EventKind,
    event::{ModifyKind, RenameMode},
};
use p2p_node_vfs::trees::TreePath;

use super::changes::ChangedPaths;

/// What has happened to an entry, and to everything below it, since it was last saved.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Handling {
    /// The entry may have been written.
    Written,
    /// The entry was only renamed or given new metadata. It was saved at this path.
    Relabelled(TreePath),
}

/// The entries of a folder that have had watch events or are unsaved. The others have their saved content.
#[derive(Debug)]
pub(super) struct HandledPaths {
    marks: BTreeMap<TreePath, Handling>,
    /// The Unix time before which every file was modified that the last full scan found saved. A file with a later time
    /// may have been written where the watches do not see it, such as through a hard link that is gone again.
    pub(super) scanned_until: i64,
}

impl Default for HandledPaths {
    /// Anything may have been written before the watches began.
    fn default() -> Self {
        Self { marks: [(Vec::new(), Handling::Written)].into(), scanned_until: i64::MIN }
    }
}

impl HandledPaths {
    /// Records a watch event.
    pub(super) fn note(&mut self, kind: EventKind, paths: &[TreePath]) {
        match (kind, paths) {
            // If both ends of a rename are in the folder, a third event follows those for the two ends.
            (EventKind::Modify(ModifyKind::Name(RenameMode::From)), _) => {}
            (EventKind::Modify(ModifyKind::Name(RenameMode::Both)), [from, to]) => self.rename(from, to),
            (EventKind::Modify(ModifyKind::Metadata(_)), [path]) => {
                if let Some(saved) = self.saved_path(path) {
                    self.marks.insert(path.clone(), Handling::Relabelled(saved));
                }
            }
            _ => paths.iter().for_each(|path| self.note_written(path)),
        }
    }

    pub(super) fn note_written(&mut self, path: &[String]) {
        // One mark covers a whole new directory, so copying a tree into the folder takes no memory here.
        if self.saved_path(path).is_some() {
            self.marks.insert(path.to_vec(), Handling::Written);
        }
    }

    fn rename(&mut self, from: &[String], to: &[String]) {
        // An exchange of two entries is reported like a rename there and back.
        let saved = self.saved_path(from).filter(|saved| saved != to);
        let handling = saved.map_or(Handling::Written, Handling::Relabelled);
        let below = self.marks.range(from.to_vec()..).take_while(|(path, _)| path.starts_with(from));
        for old in Vec::from_iter(below.map(|(path, _)| path.clone())) {
            let moved = self.marks.remove(&old).map(|mark| ([to, &old[from.len()..]].concat(), mark));
            self.marks.extend(moved);
        }
        self.marks.insert(to.to_vec(), handling);
        self.marks.insert(from.to_vec(), Handling::Written);
    }

    /// Returns the path at which the entry that is now at `path` was saved, or `None` if it may have been written.
    pub(super) fn saved_path(&self, path: &[String]) -> Option<TreePath> {
        let mut saved = None;
        for end in 0..=path.len() {
            match self.marks.get(&path[..end]) {
                Some(Handling::Written) => return None,
                Some(Handling::Relabelled(origin)) => saved = Some([origin, &path[end..]].concat()),
                None => {}
            }
        }
        Some(saved.unwrap_or_else(|| path.to_vec()))
    }

    /// Returns the entries that were only renamed or given new metadata.
    pub(super) fn relabelled(&self) -> Vec<TreePath> {
        let relabelled = self.marks.iter().filter(|(_, handling)| **handling != Handling::Written);
        relabelled.map(|(path, _)| path.clone()).collect()
    }

    /// Ends the marks of entries that are about to be saved. Until that has succeeded, it is uncertain under which path
    /// a renamed entry is stored.
    pub(super) fn note_checked(&mut self, paths: Vec<TreePath>) {
        for path in paths {
            match self.marks.get(&path) {
                Some(Handling::Relabelled(origin)) if *origin == path => self.marks.remove(&path),
                _ => self.marks.insert(path, Handling::Written),
            };
        }
    }

    /// Records that everything is saved, apart from the `unsaved` paths and the `pending` events.
    pub(super) fn note_saved(&mut self, unsaved: impl Iterator<Item = TreePath>, pending: &ChangedPaths) {
        let handling_of = |path: &TreePath| match self.marks.get(path) {
            Some(relabelled) if self.saved_path(path).is_some() => relabelled.clone(),
            _ => Handling::Written,
        };
        // The rename of a directory moves the marks below it to paths that have had no event of their own.
        let moved = self.marks.keys().filter(|path| pending.has_ancestor_of(path));
        let pending = pending.paths().chain(moved).map(|path| (path.clone(), handling_of(path)));
        self.marks = pending.chain(unsaved.map(|path| (path, Handling::Written))).collect();
    }
}

#[cfg(test)]
mod tests {
    use notify::event::{DataChange, MetadataKind};

    use super::*;

    fn path_of(text: &str) -> TreePath {
        text.split('/').map(str::to_owned).collect()
    }

    #[test]
    fn only_an_unwritten_entry_has_a_saved_path() {
        for (events, expected) in [
            ("chmod d/f", Some("d/f")),
            ("mv d/a d/f", Some("d/a")),
            ("mv d/a b; chmod b; mv b d/f", Some("d/a")),
            ("mv e/a e/f; mv e d", Some("e/a")),
            ("mv d x; mv e d; chmod d/f", Some("e/f")),
            ("mv d/f d/a; mv d/a d/f", None),
            ("write d/f; chmod d/f", None),
            ("chmod d/f; write d/f", None),
            ("write d/a; mv d/a d/f", None),
            ("write e/f; mv e d; chmod d/f", None),
            ("arrive d; chmod d/f", None),
            ("write d/f; mv d/a d/f", Some("d/a")),
        ] {
            let mut handled = HandledPaths { marks: BTreeMap::new(), scanned_until: 0 };
            for event in events.split("; ") {
                let (verb, paths) = event.split_once(' ').expect("it has a path");
                let paths = Vec::from_iter(paths.split(' ').map(path_of));
                let mut note = |kind, paths| handled.note(EventKind::Modify(kind), paths);
                match verb {
                    "chmod" => note(ModifyKind::Metadata(MetadataKind::Any), &paths),
                    "write" => note(ModifyKind::Data(DataChange::Any), &paths),
                    "arrive" => note(ModifyKind::Name(RenameMode::To), &paths),
                    _ => {
                        note(ModifyKind::Name(RenameMode::From), &paths[..1]);
                        note(ModifyKind::Name(RenameMode::To), &paths[1..]);
                        note(ModifyKind::Name(RenameMode::Both), &paths);
                    }
                }
            }
            assert_eq!(handled.saved_path(&path_of("d/f")), expected.map(path_of), "{events}");
            let pending = events.split("; ").flat_map(|event| event.split(' ').skip(1).map(path_of));
            handled.note_saved(std::iter::empty(), &ChangedPaths::exactly(pending));
            assert_eq!(handled.saved_path(&path_of("d/f")), expected.map(path_of), "{events}, during a round");
        }
    }
}
