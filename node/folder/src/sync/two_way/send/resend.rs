//! Resends files from a two-way folder that the store has lost, so that data can be recovered from any machine that
//! still has it.
//!
//! Resending has to recreate exactly the same chunks. This fails for a file's lost root chunk if the time or mode on
//! disk differs from the stored value, and the name must then be removed and added again. If the two-way state is lost
//! and is no longer in memory, the user must run `sync --confirm`.

use std::collections::HashSet;

use p2p_node_content::{inspect::LostFiles, scanner::companion_endings};
use p2p_node_util::{lock, plain_text::composed};
use p2p_node_vfs::tree::composed_path;
use p2p_protocol::{catalogue::Publication, chunker::ChunkerKind};

use crate::sync::{
    Result,
    changes::ChangedPaths,
    loss_watch::LossSigns,
    two_way::{context::TwoWayRound, disk::child_path, listing::FolderScan, read::EntryToRead, scan::walk::ScanScope},
};

impl TwoWayRound<'_> {
    /// Checks for lost chunks if a check is due, and repairs them from the folder's files. A failure does not stop
    /// other work.
    pub(crate) async fn resend_lost(&mut self) {
        let deps = &self.worker.deps;
        if !self.order.changed.is_everything()
            || self.order.overtakes.is_some()
            || !lock(&self.folder.0).record.is_joined
        {
            return;
        }
        let signs = LossSigns::now(deps);
        if !signs.are_new_since(self.worker.losses_checked.as_ref()) || !signs.can_be_checked(deps) {
            return;
        }
        let Some(versions) = deps.fs.two_way_versions(&self.worker.record.name) else { return };
        self.worker.losses_checked = Some(signs);
        if let Err(error) = self.repair(versions.current()).await {
            tracing::warn!("Cannot send the lost files of {} again: {error}", self.worker.record.name);
        }
    }

    async fn repair(&self, version: &Publication) -> Result<()> {
        let name = &self.worker.direction.name;
        let fs = &self.worker.deps.fs;
        if fs.is_whole(version).await? {
            return Ok(());
        }
        let scope =
            ScanScope { distrusted: ChangedPaths::everything(), ..ScanScope::whole(self.snapshot.layout.clone()) };
        let scan = &self.folder.with(move |folder| folder.scan(&scope)).await?;
        // A file reproduces its chunks only with the chunker that it was stored with, and earlier releases used the
        // standard chunker.
        let mut all_cuts = vec![self.cuts(), ChunkerKind::default()];
        all_cuts.dedup();
        for cuts in all_cuts {
            let entries = entries_with(&name.repair_directories(version).await?, scan);
            let to_read = |file: &(usize, String)| EntryToRead::scanned(scan, file);
            // Each `read` call stops at a deadline, but always finishes at least one entry.
            let mut done = 0;
            while done < entries.len() {
                let (read, _) = self.read(scan, entries[done..].iter().map(to_read).collect(), true, cuts).await?;
                done += read.len();
            }
            if fs.is_whole(version).await? {
                return Ok(());
            }
        }
        fs.repair_manifest(version).await?;
        Ok(())
    }
}

/// Returns the scanned entries that contain a lost file, or all entries if the list of lost files is truncated.
fn entries_with(lost: &LostFiles, scan: &FolderScan) -> Vec<(usize, String)> {
    let mut paths = HashSet::new();
    for path in &lost.paths {
        let path = composed(path);
        // Add the paths of the enclosing entries too: a whole repository is one entry, and so is a database with its
        // logs.
        paths.extend(path.match_indices('/').map(|(end, _)| path[..end].to_owned()));
        paths.extend(companion_endings().filter_map(|ending| path.strip_suffix(ending)).map(str::to_owned));
        paths.insert(path.into_owned());
    }
    let is_cut_short = lost.count > lost.paths.len() as u64;
    let mut entries = Vec::new();
    for (index, directory) in scan.directories.iter().enumerate() {
        for name in directory.files.keys() {
            if is_cut_short || paths.contains(&composed_path(&child_path(&directory.path, name)).join("/")) {
                entries.push((index, name.clone()));
            }
        }
    }
    entries
}
