//! Finds damaged files just before a sync round would read and save them.
//!
//! A rename or a `chmod` changes a file's stamp, and new options make a round read every file. If the watches have seen
//! no write to such a file, but it differs from its stored entry, it is reported like any unexplained difference. The
//! round then keeps the stored entry.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use futures::{StreamExt as _, stream};
use p2p_node_content::ingest::is_database;
use p2p_node_platform::{self as platform, FileKind, FileStatus};
use p2p_node_util::{lock, progress::JobProgress};
use p2p_node_vfs::{StoredNode, View, ViewedEntry, trees::TreePath};
use tokio::sync::watch;

use super::{
    Difference, DifferenceKind, ReportedDifferences,
    compare::{FolderWalk, Reading},
    paths_below,
};
use crate::sync::{Result, changes::ChangedPaths, unblock};

/// How many files are compared concurrently. Each has a descriptor open, and may wait for a peer.
const CONCURRENT_FILES: usize = 16;

/// Returns the status of the file at `path`, if the watches would have reported any write to it. Blocks.
fn watched_status(path: &Path) -> Option<FileStatus> {
    let status = platform::link_status(path).ok()?;
    // A write through another link raises no event here.
    if status.kind != FileKind::File || status.is_placeholder || status.links > 1 {
        return None;
    }
    // A write through a memory map raises no event until the file is closed.
    let file = platform::open_file(path).ok()?;
    (platform::has_writer(&file) != Some(true) && !is_database(&file, &status)).then_some(status)
}

/// Returns the files in the `renamed` directories whose metadata has changed at or after the Unix time `since`. A
/// rename ends a directory's watches until the next scan, so a `chmod` there raises no event. Blocks.
fn changed_below(top: &Path, renamed: &[TreePath], since: i64) -> BTreeSet<TreePath> {
    renamed.iter().flat_map(|directory| paths_below(top, directory, |_, status| status.changed.0 >= since)).collect()
}

impl ReportedDifferences {
    /// Checks the files that were only renamed or given a new mode.
    pub(in crate::sync) async fn check_relabelled(&self) {
        let inbox = self.view.borrow().inbox.clone();
        let paths = lock(&inbox.handled).relabelled();
        if paths.is_empty() {
            return;
        }
        let top = self.view.borrow().record.path();
        let mut renamed = paths.clone();
        let since = {
            let handled = lock(&inbox.handled);
            renamed.retain(|path| handled.saved_path(path).is_some_and(|saved| saved != *path));
            handled.scanned_until
        };
        let mut suspects = unblock(move || Ok(changed_below(&top, &renamed, since))).await.unwrap_or_default();
        suspects.extend(paths.iter().cloned());
        self.check(suspects).await;
        lock(&inbox.handled).note_checked(paths);
    }

    /// Checks all files that were not written. Call this before every file is read again.
    pub(in crate::sync) async fn check_unwritten(&self, progress: &watch::Sender<JobProgress>) {
        let view = self.view.borrow().clone();
        if lock(&view.inbox.handled).saved_path(&[]).is_none() {
            return;
        }
        let walk = FolderWalk::new(&self.deps, &view, ChangedPaths::everything(), Reading::All, progress.clone());
        if let Ok(walk) = walk.await
            && let Ok(totals) = walk.run().await
        {
            let suspects = totals.differences.into_iter().filter(|difference| difference.has_stored_stamp);
            self.check(suspects.map(|difference| difference.path).collect()).await;
        }
    }

    /// Reports those of the files at `paths` that are damaged. A file that cannot be compared is saved as usual.
    async fn check(&self, paths: BTreeSet<TreePath>) {
        if paths.is_empty() {
            return;
        }
        let name = self.view.borrow().record.name.clone();
        let Ok(stored) = self.deps.fs.writer().merged_view(&name).await else { return };
        let Ok(top) = self.deps.fs.names().view_in(stored.tree().head.clone(), Vec::new()).await else { return };
        let checks = stream::iter(paths).map(|path| self.damage_at(path, &stored, &top));
        let found = checks.buffer_unordered(CONCURRENT_FILES).filter_map(|found| async { found.ok().flatten() });
        let mut damaged: Vec<_> = found.collect().await;
        if !damaged.is_empty() {
            let mut earlier = self.list();
            earlier.retain(|known| damaged.iter().all(|new| new.path != known.path));
            damaged.extend(earlier);
            self.replace(&damaged).await;
        }
    }

    async fn damage_at(&self, path: TreePath, stored: &View, top: &ViewedEntry) -> Result<Option<Difference>> {
        let inbox = self.view.borrow().inbox.clone();
        let save_watch = self.view.borrow().save_watch.clone();
        let on_disk = Arc::<Path>::from(self.view.borrow().record.path().join(path.join("/")));
        let look = || {
            let on_disk = on_disk.clone();
            unblock(move || Ok(watched_status(&on_disk)))
        };
        let Some(saved_path) = lock(&inbox.handled).saved_path(&path) else { return Ok(None) };
        let Some(status) = look().await? else { return Ok(None) };
        if status.modified.0 >= lock(&inbox.handled).scanned_until {
            return Ok(None);
        }
        let Some(link) = stored.link(&saved_path).await? else { return Ok(None) };
        let StoredNode::File(mut leaves) = top.node(saved_path.join("/"), link).await? else { return Ok(None) };
        if leaves.size != status.size {
            return Ok(None);
        }
        loop {
            let on_disk = on_disk.clone();
            let compare = move || Ok((leaves.page_matches(&platform::open_file(&on_disk)?)?, leaves));
            let (is_equal, compared) = unblock(compare).await?;
            leaves = compared;
            lock(&save_watch).step();
            match is_equal {
                true if leaves.is_last_page() => return Ok(None),
                true => leaves.next_page().await?,
                false => break,
            }
        }
        let is_unchanged = look().await?.is_some_and(|now| now.changed == status.changed && now.id == status.id);
        if !is_unchanged || lock(&inbox.handled).saved_path(&path).as_ref() != Some(&saved_path) {
            return Ok(None);
        }
        let difference = Difference::new(saved_path, DifferenceKind::Content, Some(status), Some(link));
        Ok(Some(Difference { has_stored_stamp: true, ..difference }))
    }
}
