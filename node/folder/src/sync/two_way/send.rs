//! The third phase of a round: reads the selected files, and stores their chunks in the network.

pub(crate) mod resend;

use std::{io, mem, time::Duration};

use futures::future::BoxFuture;
use p2p_node_content::{ingest::SentCopies, scanner::TWO_WAY_DIRECTORY};
use p2p_node_util::io_reason::reason;
use p2p_protocol::two_way::StateKind;

use super::{
    backlog::SendBacklog,
    context::{MIN_READ_TIME, RoundContext},
    disk::repository::{self, StoredObjects},
    listing::{FolderScan, ReadEntry},
    read::{EntryToRead, ReadPlace, ReadResults, chunker, read_entries},
    scan::found::FoundChanges,
    select::SelectedChanges,
};
use crate::sync::{Result, intake::SMALL_BYTES};

const MAX_READ_TIME: Duration = Duration::from_secs(600);

/// Changes whose chunks are stored, so that they can be committed.
pub(crate) struct StoredChanges {
    pub(crate) found: FoundChanges,
    /// The displaced files that were read, by slot.
    pub(crate) displaced: Vec<(u64, ReadEntry)>,
    /// Set if all chunks of the files that were read have just been sent.
    pub(crate) sent: Option<SentCopies>,
}

/// The files that are being read and stored.
pub(crate) struct Upload {
    pub(crate) found: FoundChanges,
    /// All selected files, small ones first. Only the first `limit` are read.
    pub(crate) files: Vec<(usize, String)>,
    limit: usize,
    reuses_objects: bool,
}

/// Begins to store the `selected` files. The returned future does the work, and borrows nothing.
pub(crate) async fn begin_upload(
    round: &RoundContext<'_>,
    SelectedChanges(mut found): SelectedChanges,
) -> (Upload, BoxFuture<'static, Result<ReadResults>>) {
    let mut files = mem::take(&mut found.changed);
    let size = |(index, name): &(usize, String)| found.scan.directories[*index].files[name].size;
    files.sort_by_cached_key(|file| size(file) / SMALL_BYTES);
    let batch = round.order.batch.as_ref();
    let bytes = files.iter().map(size).sum::<u64>() + batch.map_or(0, |batch| batch.later_bytes);
    round.order.progress.send_modify(|progress| progress.total_bytes = Some(progress.bytes + bytes));
    let limit = match batch {
        Some(batch) => batch.paths.paths().count(),
        None => round.worker.deps.batch_limit.among(files.len()),
    };
    let mut jobs: Vec<_> = found.changed_slots.iter().copied().map(EntryToRead::displaced).collect();
    for file in files.iter().take(limit) {
        let mut job = EntryToRead::scanned(&found.scan, file);
        job.objects = stored_objects(round, &found.scan, file.0, &file.1).await.unwrap_or_default();
        jobs.push(job);
    }
    let unsent = (found.changed_slots.len() + files.len()) as u64;
    if unsent > 0 {
        round.worker.view.send_modify(|view| view.show_work(unsent + batch.map_or(0, |batch| batch.later_files)));
    }
    let reuses_objects = jobs.iter().any(|job| !job.objects.is_empty());
    let reading = read_entries(round, &found.scan, jobs, true, chunker(round));
    (Upload { found, files, limit, reuses_objects }, reading)
}

impl Upload {
    /// Prepares the following rounds for the files that remain after `done` entries were read.
    pub(crate) fn plan_next_rounds(&self, round: &mut RoundContext<'_>, done: usize) {
        let is_cut_short = done < self.found.changed_slots.len() + self.files.len();
        let goes_on = is_cut_short || round.order.batch.as_ref().is_some_and(|batch| batch.later_files > 0);
        let read_time = &mut round.worker.direction.read_time;
        *read_time = if goes_on { (2 * *read_time).min(MAX_READ_TIME) } else { MIN_READ_TIME };
        let taken = self.files.len().min(self.limit);
        if done < self.found.changed_slots.len() + taken {
            // The link is slow, so discard the backlog: a new scan then costs comparatively little, and keeps small
            // files first.
            round.worker.direction.backlog = SendBacklog::default();
        } else if round.order.batch.is_none() && taken > 0 {
            let rest = self.files[taken..].to_vec();
            round.worker.direction.backlog =
                SendBacklog::new(&round.locked().inventory, &self.found.scan, rest, self.limit);
        }
    }

    /// Attaches the results to the changes.
    pub(crate) fn finish(self, round: &RoundContext<'_>, (done, sent): ReadResults) -> StoredChanges {
        let Self { mut found, files, reuses_objects, .. } = self;
        let mut unsent = (found.changed_slots.len() + files.len()) as u64;
        let is_cut_short = (done.len() as u64) < unsent;
        found.has_more |= is_cut_short;
        found.must_yield_later |= is_cut_short;
        let mut displaced = Vec::new();
        let findings = &mut round.locked().findings;
        for (EntryToRead { place, name, .. }, read) in done {
            unsent -= u64::from(read.is_ok());
            match (place, read) {
                (ReadPlace::Displaced(slot), Ok(read)) => displaced.push((slot, *read)),
                (ReadPlace::Displaced(_), Err(why)) => {
                    findings.skip(&[TWO_WAY_DIRECTORY.to_owned()], &name, reason(&why))
                }
                (ReadPlace::Scanned(index), read) => {
                    let scanned = &mut found.scan.directories[index];
                    match read {
                        Ok(read) => drop(scanned.files.entry(name).and_modify(|file| file.read = Some(read))),
                        Err(why) if why.kind() == io::ErrorKind::NotFound => findings.look_again(&scanned.path, &name),
                        Err(why) => findings.skip(&scanned.path, &name, reason(&why)),
                    }
                }
            }
        }
        found.waiting += unsent;
        StoredChanges { found, displaced, sent: sent.filter(|_| !reuses_objects) }
    }
}

/// Returns the objects of a repository that the state already has, and that need not be read again.
async fn stored_objects(
    round: &RoundContext<'_>,
    scan: &FolderScan,
    index: usize,
    name: &str,
) -> Option<StoredObjects> {
    let scanned = Some(&scan.directories[index]).filter(|of| of.files[name].kind == StateKind::Repository)?;
    let id = round.locked().inventory.directory(scanned.key?).note.id();
    let stored = round.snapshot.layout.state.directories.get(&id)?.named(name).into_iter().next()?;
    let members = round.snapshot.reader.list(stored.content.node).await.ok()?;
    Some(repository::stored_objects(&round.snapshot.reader, &members).await)
}
