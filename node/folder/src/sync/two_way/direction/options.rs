//! Applies the options of a command to a two-way folder.

use std::{collections::HashSet, io, sync::Arc};

use p2p_node_content::scanner::FolderFilter;
use p2p_protocol::two_way::StateKind;

use crate::sync::{
    Result, SyncOptions,
    changes::ChangedPaths,
    two_way::{
        context::TwoWayWorker,
        disk::child_path,
        folder::OpenFolder,
        order::{OrderKind, TwoWayOrder},
        scan::{
            compare::digest_if_unchanged,
            walk::{ScanScope, walk},
        },
    },
};

/// Maximum number of unsent files that a warning lists.
pub(crate) const MAX_NAMED: usize = 10;

impl TwoWayWorker {
    /// Applies new options, and returns notes for the user.
    pub(crate) async fn set_options(&mut self, given: SyncOptions) -> Result<Vec<String>> {
        let path = self.record.path();
        if !self.record.is_saved() {
            self.record.options.update(given);
            return Ok(Vec::new());
        }
        let mut options = self.record.options.clone();
        options.update(given);
        if options == self.record.options {
            return Ok(Vec::new());
        }
        // Send pending changes first only if nothing but `--only` has changed. A new pattern may be meant to stop a
        // pending change from being sent.
        let is_only_narrowed = !options.only.is_empty()
            && options == SyncOptions { only: options.only.clone(), ..self.record.options.clone() };
        if is_only_narrowed && !self.record.is_paused() {
            let changed = ChangedPaths::everything();
            let _rest_is_named =
                self.run_round(&mut TwoWayOrder { changed, kind: OrderKind::SendOnly, ..Default::default() }).await;
        }
        let new = options.clone();
        let deps = self.deps.clone();
        let folder = self.open(false).await?;
        let unsent = folder.with(move |folder| {
            let filter = FolderFilter::default();
            filter.set_two_way(&new.only);
            deps.configure(&filter, &new, &path)?;
            // This scan also marks entries that the old options excluded as hidden. They may have been deleted from
            // disk, which must not count as a deletion.
            let unsent = unsent_outside(folder, &filter)?;
            folder.settings.set_options(&new, &path);
            folder.flush(HashSet::new())?;
            folder.inventory.close()?;
            Ok(unsent)
        });
        let mut unsent = unsent.await?;
        self.record.options = options;
        if unsent.len() > MAX_NAMED {
            let more = unsent.split_off(MAX_NAMED).len();
            unsent.push(format!("and {more} more"));
        }
        let note = format!("these changes are now excluded, and no other machine has them: {}", unsent.join(", "));
        Ok(if unsent.is_empty() { Vec::new() } else { vec![note] })
    }
}

/// Returns the unsent changes that `filter` would exclude, so that they would never be sent. New files that match a
/// pattern are omitted, because they are meant to stay local.
fn unsent_outside(folder: &mut OpenFolder, filter: &FolderFilter) -> io::Result<Vec<String>> {
    let mut unsent = Vec::new();
    for scanned in walk(folder, &ScanScope::whole(Arc::default()))?.directories {
        let above = &scanned.path;
        let is_all_out = (0..above.len()).any(|depth| filter.excludes(&above[..depth], &above[depth], true));
        for (name, file) in &scanned.files {
            let path = child_path(above, name);
            let is_stranded = match scanned.key.and_then(|key| folder.inventory.file(key, name)) {
                Some(_) => is_all_out || filter.excludes(above, name, file.kind == StateKind::Repository),
                None => !filter.has_chosen(&path, false),
            };
            if is_stranded && digest_if_unchanged(folder, &scanned, name, false).is_none() {
                unsent.push(path.join("/"));
            }
        }
    }
    Ok(unsent)
}
