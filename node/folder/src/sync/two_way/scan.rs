//! The first phase of a round: finds the local changes.

pub(crate) mod compare;
pub(crate) mod dates;
pub(crate) mod displaced;
pub(crate) mod found;
pub(crate) mod patterns;
pub(crate) mod saved_content;
pub(crate) mod side_effects;
pub(crate) mod walk;

use std::mem;

use p2p_node_util::lock;
use p2p_node_vfs::folder_base;
use tokio::time::Instant;

use self::{found::FoundChanges, walk::ScanScope};
use super::{
    context::TwoWayRound,
    disk::child_path,
    listing::{FolderScan, WithheldEntries},
};
use crate::sync::Result;

impl TwoWayRound<'_> {
    /// Scans the folder, and finds the entries that must be read.
    pub(crate) async fn find_changes(&mut self) -> Result<FoundChanges> {
        self.update_patterns().await?;
        let began = Instant::now();
        let mut found = FoundChanges { scan: self.scan().await?, ..FoundChanges::default() };
        if let Some(batch) = &self.order.batch {
            found.waiting = batch.later_files;
            found.has_more = batch.later_files > 0;
            found.must_yield_later = found.has_more;
        }
        if found.scan.is_whole {
            self.worker.direction.withheld = WithheldEntries::of(&found.scan.withheld);
            self.worker.direction.placeholders =
                found.scan.directories.iter().map(|scanned| scanned.placeholders).sum();
        }
        self.worker.check_for_damage().await;
        let differences = lock(&self.worker.view.borrow().differences).clone();
        let closed = self.order.closed.clone();
        let layout = self.snapshot.layout.clone();
        let is_background = self.order.is_background;
        let is_batch = self.order.batch.is_some();
        let renames = lock(&self.worker.intake).renames.clone();
        let reported = mem::take(&mut *lock(&self.worker.inbox.renames));
        let inbox = self.worker.inbox.clone();
        let compared = self.folder.with(move |folder| {
            folder.track_renames(reported, &renames);
            folder.find_changed_files(&mut found, &closed, &inbox.writers, &layout);
            folder.keep_saved_content(&mut found, &differences, &layout);
            if is_background {
                found.unfinished = folder.unfinished_files(&found, &renames, &inbox.copies);
            }
            found.changed_slots = folder.examine_displaced(0);
            found.yields |= found.changed_slots.iter().any(|slot| folder.has_changed_silently(*slot));
            let gone = found.scan.gone_files(&folder.record).count();
            // Defer deletions in a batch round: without watches, only an ordinary round can tell where a missing entry
            // has moved.
            found.has_more |= is_batch && (gone > 0 || !found.scan.gone_directories(&folder.record).is_empty());
            folder.findings.unsent = (found.changed.len() + found.changed_slots.len() + gone) as u64;
            Ok(found)
        });
        let found = self.find_corrected_dates(compared.await?).await?;
        self.search_time = self.search_time.max(began.elapsed());
        let found = self.settle_side_effects(found).await?;
        // A regular scan covers everything that earlier rounds left unsaved, so it replaces the list of unsaved paths.
        if self.order.overtakes.is_none() && !found.scan.directories.is_empty() {
            let paths =
                found.changed.iter().map(|(index, name)| child_path(&found.scan.directories[*index].path, name));
            lock(&self.worker.save_watch).set_unsaved(paths);
        }
        tracing::debug!(directories = found.scan.directories.len(), changed = found.changed.len(), "scanned");
        Ok(found)
    }

    /// Initialises a new record from the version that the folder came from, and returns whether there is such a
    /// version.
    pub(crate) async fn recall_base(&self) -> bool {
        if !lock(&self.folder.0).record.is_new() {
            return false;
        }
        let Some(id) = folder_base::identify_async(&self.worker.record.path()).await else { return false };
        let base = self.worker.direction.name.base_of(&id, &self.snapshot).await;
        base.inspect(|base| lock(&self.folder.0).record.begin_at(base, &self.snapshot.layout)).is_some()
    }

    pub(crate) async fn scan(&self) -> Result<FolderScan> {
        let mut scope = ScanScope::whole(self.snapshot.layout.clone());
        scope.distrusted.extend(self.order.closed.iter().cloned());
        let changed = self.order.changed.clone();
        let batch = self.order.batch.as_ref().map(|batch| batch.paths.clone());
        let inbox = self.worker.inbox.clone();
        let scanned = self.folder.with(move |folder| {
            if let Some(batch) = batch {
                scope.changed = batch;
            } else if !folder.must_scan {
                scope.changed = changed;
            }
            if scope.changed.is_empty() {
                return Ok(FolderScan::default());
            }
            scope.is_quick = !scope.changed.is_everything();
            let mut scan = folder.scan(&scope)?;
            scope.is_quick = false;
            if scan.is_whole && folder.end_idle_patterns(&scan) {
                scan = folder.scan(&scope)?;
            }
            // A missing entry may have moved to a directory that was not listed, or was listed before the move. If so,
            // scan again.
            let meanwhile = lock(&inbox.pending).paths.clone();
            let misses =
                scan.gone_files(&folder.record).next().is_some() || !scan.gone_directories(&folder.record).is_empty();
            if misses && !(meanwhile.is_empty() && scan.unlisted.is_empty()) {
                scope.changed.merge(meanwhile);
                scan = folder.scan(&scope)?;
            }
            folder.findings.revisit.extend(scan.unlisted.clone());
            Ok(scan)
        });
        Ok(scanned.await?)
    }
}
