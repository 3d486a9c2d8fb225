//! Remembers the git stashes that contain excluded files. Any repository that contains such a stash is withheld from
//! sync until the user confirms. Performs no I/O.

use serde::{Deserialize, Serialize};

use super::{ActiveMemory, HoldCause};

/// Maximum number of remembered stashes. Beyond it the oldest is evicted, except for those that await the user's
/// confirmation.
const MAX_STASHES: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::scanner) struct StashedEntry {
    /// The entry's path in the folder at the time when the stash was found.
    pub(in crate::scanner) path: Vec<String>,
    /// The id of the entry's git object, or `None` if the stash is unfinished.
    pub(in crate::scanner) id: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RememberedStash {
    /// The id of the stash's commit.
    id: String,
    left_out: Vec<StashedEntry>,
    is_allowed: bool,
    /// Whether the last full scan withheld a repository because of this stash.
    is_asked: bool,
}

impl ActiveMemory {
    pub(in crate::scanner) fn knows_stash(&self, id: &str) -> bool {
        self.memory.stashes.iter().any(|stash| stash.id == id)
    }

    /// Returns whether the user has already agreed to send the object `id` as part of another stash.
    pub(in crate::scanner) fn allows_stashed(&self, id: &str) -> bool {
        let allowed = self.memory.stashes.iter().filter(|stash| stash.is_allowed);
        allowed.flat_map(|stash| &stash.left_out).any(|entry| entry.id.as_deref() == Some(id))
    }

    /// Remembers a stash and its excluded entries, `left_out`. A stash without excluded entries is allowed to be sent.
    pub(in crate::scanner) fn note_stash(&mut self, id: String, left_out: Vec<StashedEntry>) {
        if self.knows_stash(&id) {
            return;
        }
        let stashes = &mut self.memory.stashes;
        if stashes.len() >= MAX_STASHES
            && let Some(oldest) = stashes.iter().position(|stash| !stash.is_asked)
        {
            stashes.remove(oldest);
        }
        stashes.push(RememberedStash { id, is_allowed: left_out.is_empty(), left_out, is_asked: false });
        self.has_changed = true;
    }

    pub(in crate::scanner) fn forget_stash(&mut self, id: &str) {
        self.has_changed |= self.knows_stash(id);
        self.memory.stashes.retain(|stash| stash.id != id);
    }

    pub(in crate::scanner) fn held_stashes(&self) -> Vec<String> {
        self.memory.stashes.iter().filter(|stash| !stash.is_allowed).map(|stash| stash.id.clone()).collect()
    }

    /// Records that a scanned repository contains the held stash `id`, and lists the stash's excluded entries as
    /// withheld.
    pub(in crate::scanner) fn withhold_stash(&mut self, id: &str) {
        let Some(stash) = self.memory.stashes.iter().find(|stash| stash.id == id) else { return };
        for entry in &stash.left_out {
            self.withheld.entry(entry.path.clone()).or_insert(HoldCause::Stashed);
        }
        self.is_unsettled |= !stash.is_asked;
        self.found_stashes.insert(id.to_owned());
    }

    pub(super) fn ask_about_found_stashes(&mut self) {
        for stash in &mut self.memory.stashes {
            stash.is_asked = self.found_stashes.contains(&stash.id);
        }
    }

    pub(super) fn release_stashes(&mut self) {
        for stash in &mut self.memory.stashes {
            stash.is_allowed |= stash.is_asked;
        }
    }
}
