//! Loads and saves the remembered exclude patterns of a one-way folder, and finds the entries that are hidden only by
//! held patterns (patterns that the folder no longer has, but that still apply).

use std::{io, mem};

use p2p_node_content::scanner::SYNCTHING_FILE;
use p2p_node_vfs::Receipt;

use super::{OneWayRounds, round::RoundOrder};
use crate::sync::{
    Result, SyncDecision, WithheldEntries, changes::ChangedPaths, memory_file::PatternMemoryFile, worker::FolderWorker,
};

impl FolderWorker<OneWayRounds> {
    /// Loads the remembered patterns into the filter, once per worker.
    pub(super) async fn recall_patterns(&mut self) -> Result<()> {
        if self.direction.has_patterns {
            return Ok(());
        }
        let file = PatternMemoryFile::of(&self.deps, &self.record);
        let is_new = !self.record.is_saved();
        let syncthing_file = self.record.path().join(SYNCTHING_FILE);
        let loading = tokio::task::spawn_blocking(move || {
            let mut memory = file.load()?.unwrap_or_default();
            if is_new && p2p_node_platform::link_status(&syncthing_file).is_ok() {
                memory.begin_folder();
                file.save(&memory)?;
            }
            Ok::<_, io::Error>(memory)
        });
        self.inbox.filter.set_memory(loading.await.map_err(io::Error::from)??);
        self.direction.has_patterns = true;
        Ok(())
    }

    /// Writes changes to the remembered patterns durably to disk.
    pub(super) async fn save_patterns(&mut self) -> Result<()> {
        let filter = self.inbox.filter.clone();
        let file = PatternMemoryFile::of(&self.deps, &self.record);
        let unsaved = self.direction.unsaved_patterns.clone();
        let saving = tokio::task::spawn_blocking(move || {
            // Holding the lock prevents the save of an interrupted round from overwriting that of the next round.
            let unsaved = &mut *p2p_node_util::lock(&unsaved);
            *unsaved = filter.take_changed_memory().or(unsaved.take());
            unsaved.as_ref().map(|memory| file.save(memory)).transpose()?;
            *unsaved = None;
            Ok::<_, io::Error>(())
        });
        Ok(saving.await.map_err(io::Error::from)??)
    }

    /// Determines which entries the held patterns hide, after a walk of the `changed` paths that could not list the
    /// `unlisted` directories.
    pub(super) fn settle_patterns(&mut self, changed: &ChangedPaths, unlisted: &[Vec<String>]) {
        let filter = &self.inbox.filter;
        self.direction.must_walk_again = if changed.is_everything() {
            self.direction.withheld = WithheldEntries::of(&filter.withheld());
            filter.end_whole_scan(unlisted)
        } else {
            filter.needs_whole_scan()
        };
    }

    /// Walks the whole folder if the last round has added or released held patterns, so that the folder's status asks
    /// the user about the right entries. Returns the latest version, which may be the given `receipt`.
    pub(super) async fn walk_for_patterns(
        &mut self,
        mut receipt: Option<Receipt>,
        is_command: bool,
    ) -> Result<Option<Receipt>> {
        // The first walk may itself release held patterns, which makes a second walk necessary.
        for _ in 0..2 {
            if mem::take(&mut self.direction.must_walk_again) {
                // For a command, pass `Scan`: busy files must still not be postponed, but the user's decision applied
                // only to the previous round.
                let decision = is_command.then_some(SyncDecision::Scan);
                let order = RoundOrder { changed: ChangedPaths::everything(), decision, ..RoundOrder::default() };
                receipt = self.round(order).await?.or(receipt);
            }
        }
        if self.direction.must_walk_again {
            self.inbox.report([Vec::new()]);
        }
        Ok(receipt)
    }
}
