//! Restores hard links: writes a file once under its first name, and links its other names to it.

use std::{collections::HashMap, io, sync::Arc};

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_util::lock;
use p2p_protocol::Cid;
use tokio::sync::Mutex;

use super::{
    OutputDir,
    entry::{EntryOutcome, EntryWriter},
    open_below,
};
use crate::{
    export::{
        Result,
        wanted::{Unrestored, is_private},
    },
    scan_cache::RecordedEntry,
};

/// Maximum number of hard-linked files that are tracked, at about 400 bytes each. Beyond this limit, each name is
/// written as a separate file.
const MAX_FILES: usize = 500_000;

/// The first name under which each hard-linked file was written, keyed by the root CIDs of its content and its
/// attributes.
#[derive(Default, Debug)]
pub(in crate::export) struct FirstNames(std::sync::Mutex<HashMap<(Cid, Cid), SharedFirstName>>);

/// The first name of a hard-linked file. It stays locked while the file is written, so that the file's other names wait
/// for it.
type SharedFirstName = Arc<Mutex<Option<FirstName>>>;

#[derive(Clone, Debug)]
struct FirstName {
    path: String,
    in_partial: bool,
    entry: RecordedEntry,
}

/// Creates the entry of `writer` as a hard link to an earlier name of the same file. Runs `separately` to write the
/// file instead if there is no earlier name or linking fails.
pub(super) async fn write<S: ChunkSource>(
    writer: &EntryWriter<'_, S>,
    attributes: Cid,
    separately: impl Future<Output = Result<EntryOutcome>>,
) -> Result<EntryOutcome> {
    let (job, key) = (writer.job, (writer.cid, attributes));
    let shared = {
        let mut files = lock(&job.first_names.0);
        (files.len() < MAX_FILES || files.contains_key(&key)).then(|| files.entry(key).or_default().clone())
    };
    if let Some(shared) = shared {
        let mut locked = shared.lock().await;
        let Some(first) = locked.clone() else {
            let outcome = separately.await?;
            let written = match &outcome {
                EntryOutcome::Written { entry, .. } => Some((entry.clone(), true)),
                EntryOutcome::Kept { entry, in_partial } => Some((entry.clone(), *in_partial)),
                EntryOutcome::Entered(_) => None,
            };
            *locked =
                written.map(|(entry, in_partial)| FirstName { path: writer.dir.path(&writer.name), in_partial, entry });
            return Ok(outcome);
        };
        drop(locked);
        let entry = first.entry.clone();
        let begun = writer.begun;
        let keeps_private = job.keeps_private();
        let link = move |dir: Arc<OutputDir>, name: &str| Ok(link(&first, &dir, name, begun, keeps_private).ok());
        if let Some(in_partial) = writer.on_disk(link).await? {
            return Ok(EntryOutcome::Kept { entry, in_partial });
        }
    }
    job.unrestored.note(Unrestored::HardLinks);
    separately.await
}

/// Creates `name` as a hard link to `first`. Returns `false` if the destination already has that link. Blocks.
fn link(first: &FirstName, dir: &OutputDir, name: &str, begun: bool, keeps_private: bool) -> io::Result<bool> {
    let (above, first_name) = first.path.rsplit_once('/').unwrap_or(("", &first.path));
    let top = dir.top();
    let from = if first.in_partial { top.open()? } else { top.destination.clone().ok_or(io::ErrorKind::NotFound)? };
    let (from, into) = (open_below(from, above)?, dir.open()?);
    let (file, existing) = (from.status_of(first_name)?, dir.open_destination().and_then(|at| at.status_of(name).ok()));
    if keeps_private && existing.is_some_and(|existing| is_private(existing.mode) && !is_private(file.mode)) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    if begun {
        into.remove_file(name)?;
    }
    if existing.is_some_and(|existing| existing.id == file.id) {
        return Ok(false);
    }
    from.hard_link(first_name, &into, name).map(|()| true)
}
