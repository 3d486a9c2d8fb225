//! Recognises new local files that are identical to files already stored under the name, so that they are not sent and
//! cause no conflict.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
};

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::trees::composed_path;
use p2p_protocol::two_way::{ContentId, StateKind, StateLayout};

use crate::sync::{
    Result,
    two_way::{
        context::RoundContext,
        disk::child_path,
        inventory::Inventory,
        listing::{DirectoryOnDisk, FolderScan, ReadEntry},
        read::{EntryToRead, ReadPlace, chunker, read_entries},
    },
    unblock,
};

/// How many bytes are read per task on the blocking thread pool.
const READ_BYTES: u64 = 1 << 20;

/// Hashes the new files that may equal stored files, and removes those that do from `changed`.
pub(crate) async fn recognise_stored(
    round: &RoundContext<'_>,
    scan: &mut FolderScan,
    changed: &mut Vec<(usize, String)>,
) -> Result<()> {
    let twins = stored_twins(&round.locked().inventory, scan, &round.snapshot.layout, changed);
    let unproven: Vec<_> = twins
        .keys()
        .filter(|(index, name)| {
            !round.worker.direction.must_store.contains(&child_path(&scan.directories[*index].path, name))
        })
        .map(|file| EntryToRead::scanned(scan, file))
        .collect();
    for (job, read) in read_entries(round, scan, unproven, false, chunker(round)).await?.0 {
        let (ReadPlace::Scanned(index), Ok(mut read)) = (job.place, read) else { continue };
        let ids = &twins[&(index, job.name.clone())];
        let mut twin = ids.iter().copied().find(|id| [read.content.id, read.id_as_cut].contains(id));
        if twin.is_none() {
            twin = twin_in_other_cuts(round, &scan.directories[index], &job.name, &read).await;
        }
        if let Some(id) = twin {
            read.content.id = id;
            scan.directories[index].files.entry(job.name).and_modify(|file| file.read = Some(read));
        }
    }
    changed.retain(|(index, name)| scan.directories[*index].files[name].read.is_none());
    Ok(())
}

/// Returns the id of the stored file at the same path if it has the same content with different chunk boundaries.
/// In-place writes leave boundaries that no chunker produces.
async fn twin_in_other_cuts(
    round: &RoundContext<'_>,
    scanned: &DirectoryOnDisk,
    name: &str,
    read: &ReadEntry,
) -> Option<ContentId> {
    let stored = scanned.stored_namesakes(name, &round.snapshot.layout).into_iter().max_by_key(|file| file.dot)?;
    let disk = round.locked().disk.clone();
    let path = scanned.path.clone();
    let name = name.to_owned();
    let file = unblock(move || disk.open_path(&path, None)?.open_file(name)).await.ok()?;
    let bytes = bytes_of(file);
    round.snapshot.reader.is_cut_of(&stored.content, &read.content, bytes).await.then_some(stored.content.id)
}

/// Streams a file, for a comparison with a stored one.
pub(crate) fn bytes_of(file: File) -> BoxStream<'static, Result<Bytes, ()>> {
    stream::try_unfold(file, |file| unblock(move || read_on(file))).map_err(drop).boxed()
}

fn read_on(file: File) -> io::Result<Option<(Bytes, File)>> {
    let mut bytes = Vec::new();
    (&file).take(READ_BYTES).read_to_end(&mut bytes)?;
    Ok((!bytes.is_empty()).then(|| (bytes.into(), file)))
}

/// Returns the `changed` files that may equal a stored file, each with the content ids that would prove it. Hashing
/// these files first avoids sending them again.
fn stored_twins(
    inventory: &Inventory,
    scan: &FolderScan,
    layout: &StateLayout,
    changed: &[(usize, String)],
) -> BTreeMap<(usize, String), Vec<ContentId>> {
    let mut twins = BTreeMap::new();
    for files in changed.chunk_by(|a, b| a.0 == b.0) {
        let scanned = &scan.directories[files[0].0];
        let there = layout.find(&composed_path(&scanned.path)).map(|number| layout.files(number)).unwrap_or_default();
        for (index, name) in files {
            let file = &scanned.files[name];
            let note = scanned.key.and_then(|key| inventory.file(key, name));
            let stored = there.get(&*composed(name)).map(|there| there.content()).map(|of| (of.kind, of.size, of.id));
            let is_alike = |(kind, size, _): &(StateKind, u64, _)| *kind == file.kind && *size == file.size;
            let alike = stored.into_iter().chain(note.map(|note| (note.kind, note.size, note.id))).filter(is_alike);
            let ids: Vec<_> = alike.map(|(.., id)| id).collect();
            if !ids.is_empty() && note.is_none_or(|note| note.digest.is_none()) {
                twins.insert((*index, name.clone()), ids);
            }
        }
    }
    twins
}
