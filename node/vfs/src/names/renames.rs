//! Follows the notes that record the renames of a name.

use std::collections::HashSet;

use p2p_protocol::catalogue::{Publication, Timeline};

use super::Names;

/// A stored folder: a timeline, and the timelines under its former names that rename notes connect to it.
///
/// A rename copies the history, so whatever deletes from the history must reach the former timelines too. Their names
/// may have been reused, so it must act on the timelines and not on the names.
#[derive(Debug)]
pub(crate) struct StoredFolder {
    pub(crate) line: Timeline,
    /// The former timelines that are still in the trash.
    pub(crate) former: Vec<Timeline>,
}

impl Names {
    /// Returns the folder whose last timeline is `line`.
    pub(crate) async fn folder_of(&self, line: &Timeline) -> StoredFolder {
        self.deps.catalogue.caught_up().await;
        let mut former = Vec::new();
        for old in self.trashed().await {
            if old != *line
                && self.deps.catalogue.rename_of(&old).is_some()
                && self
                    .last_of_renames(&old)
                    .await
                    .is_some_and(|last| last.includes(line.current()) && last.current().name == line.current().name)
            {
                former.push(old);
            }
        }
        StoredFolder { line: line.clone(), former }
    }

    /// Follows the renames of `line`, and returns the current version under the final name, unless that name was
    /// removed.
    pub async fn renamed_to(&self, line: &Timeline) -> Option<Publication> {
        let last = self.last_of_renames(line).await?;
        (last.is_active() && self.deps.catalogue.rename_of(line).is_some()).then(|| last.current().clone())
    }

    /// Follows the renames of `line` to the final timeline. Returns `None` if a rename leads to an unknown timeline.
    pub(crate) async fn last_of_renames(&self, line: &Timeline) -> Option<Timeline> {
        let catalogue = &self.deps.catalogue;
        let mut line = line.clone();
        let mut followed = HashSet::new();
        loop {
            // Ask for the rename note, because a catalogue sync may deliver the removal before it.
            for entry in catalogue.rename_entries(&line) {
                self.deps.catalogue_sync.refresh(&entry).await;
            }
            let Some(note) = catalogue.rename_of(&line) else { return Some(line) };
            if !followed.insert(note.version_key()) {
                return None;
            }
            self.deps.catalogue_sync.refresh(&note.label).await;
            line = catalogue.writable(&note.label).timeline_of(&note)?.clone();
            if line.is_active() {
                return Some(line);
            }
        }
    }
}
