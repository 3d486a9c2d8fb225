//! Repairs a damaged repository.
//!
//! ```text
//! suspects ─▶ read again ─▶ salvage, set aside, reindex ─▶ a run stores what the network has
//!                 delete what is set aside ◀─ no ─ is anything still lost? ─ yes ─▶ report it until a prune drops it
//! ```
//!
//! A pack that could not be read may still be intact, so it stays on the target as long as any snapshot is missing
//! data.

use std::collections::{BTreeMap, BTreeSet};

use rustic_core::RepairIndexOptions;

use super::{job::BackupJob, local_files::BackupDamage, retention::local_day, spares::SpareFiles};
use crate::{
    error::{BackupError, Result},
    repository::{
        lock::LockMode,
        losses::LossFinder,
        packs::{NewPack, PackedBlob, check_pack, each_indexed, read_header, survey},
        session::RepositorySession,
        snapshot::{MAX_LISTED, STATE_DIRECTORY, SnapshotList},
    },
    storage::files::{RepositoryFile, RepositoryPart},
};

/// Maximum number of lost files that are listed by name in the backup's state.
const MAX_NAMED: usize = 20;

/// Takes the faulty packs and index files out of use, and salvages every blob that can still be read from them.
pub(crate) fn set_damage_aside(job: &BackupJob, session: &RepositorySession) -> Result<()> {
    let lock = session.lock(LockMode::Exclusive)?;
    let ledger = job.ledger();
    survey(session)?;
    let is_pack = |file: &RepositoryFile| file.part == RepositoryPart::Data;
    let doubtful = job.faults.files().into_iter().chain(ledger.suspects.clone()).chain(ledger.set_aside.clone());
    let mut doubtful = BTreeMap::from_iter(doubtful.filter(is_pack).map(|file| (file.id, Vec::new())));
    each_indexed(session, |pack| {
        doubtful.entry(*pack.id).and_modify(|blobs| *blobs = PackedBlob::all_in(pack).collect());
        Ok(())
    })?;
    let mut aside = job.faults.files();
    aside.retain(|file| file.part == RepositoryPart::Index);
    aside.extend(ledger.set_aside.iter().filter(|file| !is_pack(file)));
    for (pack, size) in session.storage().list(RepositoryPart::Data)? {
        let Some(mut blobs) = doubtful.remove(&pack) else { continue };
        if blobs.is_empty() {
            blobs = read_header(session, pack, size)?;
        }
        // Read the pack again: the earlier failure may have been transient, such as a loose cable.
        if check_pack(session, pack, &blobs)? {
            continue;
        }
        let file = RepositoryPart::Data.file(pack);
        aside.insert(file);
        if !ledger.set_aside.contains(&file) {
            salvage(session, file, &blobs)?;
        }
    }
    job.faults.retain(|file| !is_pack(file) && file.part != RepositoryPart::Index);
    session.backend.set_hidden(aside.clone());
    session.backend.outcome(session.repository.repair_index(&RepairIndexOptions::default(), false))?;
    aside.extend(session.backend.doomed());
    session.backend.set_doomed(BTreeSet::new());
    job.note(|ledger| {
        ledger.set_aside = aside;
        ledger.index = None;
        ledger.whole_trees.clear();
        ledger.checkpoints.clear();
    });
    // Fail if a pack's header was unreadable during reindexing, because the new index does not include that pack.
    job.forget_known_faults();
    if job.faults.files().iter().any(is_pack) {
        return session.connection.check_faults();
    }
    // A server may not say that it lacks the right to read a file. Intact packs would then lose their only index, so an
    // index that is not delivered stays until `conclude` has found that no snapshot needs those packs.
    let aside = job.ledger().set_aside;
    let is_undelivered_index = |file: &RepositoryFile| {
        file.part == RepositoryPart::Index && !matches!(session.storage().read(*file, None), Ok(Some(_)))
    };
    if !session.connection.target.is_disk() && aside.iter().any(is_pack) && aside.iter().any(is_undelivered_index) {
        return Ok(());
    }
    lock.confirm()?;
    delete_set_aside(job, session, &[RepositoryPart::Index])
}

fn salvage(session: &RepositorySession, pack: RepositoryFile, blobs: &[PackedBlob]) -> Result<()> {
    let mut salvaged = NewPack::default();
    for blob in blobs {
        if let Some(sealed) = blob.read(session, pack.id)?
            && blob.open(&session.cipher, &sealed).is_some()
        {
            salvaged.add(blob, &sealed);
        }
    }
    salvaged.write(session).map(drop)
}

/// Deletes the set-aside files of the given `parts`. If the target refuses deletions, the files remain set aside.
fn delete_set_aside(job: &BackupJob, session: &RepositorySession, parts: &[RepositoryPart]) -> Result<()> {
    let mut aside = job.ledger().set_aside;
    let due = Vec::from_iter(parts.iter().flat_map(|part| aside.iter().filter(|file| file.part == *part)).copied());
    for file in due {
        match (SpareFiles { job, session }).remove(file) {
            Ok(()) => drop(aside.remove(&file)),
            Err(BackupError::Refused { .. }) => break,
            Err(why) => return Err(why),
        }
    }
    session.backend.set_hidden(aside.clone());
    job.note(|ledger| ledger.set_aside = aside);
    Ok(())
}

/// Finishes a repair: records the data that the run could not store again or, if nothing is lost, deletes the set-aside
/// files.
pub(crate) fn conclude(job: &BackupJob, session: &RepositorySession) -> Result<()> {
    let lock = session.lock(LockMode::Exclusive)?;
    delete_set_aside(job, session, &[RepositoryPart::Snapshots])?;
    let snapshots = SnapshotList::read(session)?;
    for (id, _) in session.storage().list(RepositoryPart::Keys)? {
        session.connection.fetch_whole(RepositoryPart::Keys.file(id))?;
    }
    let ledger = job.ledger();
    let mut unmendable = job.faults.files();
    unmendable.retain(|file| file.needs_spare() && !ledger.is_foreign(file));
    job.faults.retain(|file| !file.needs_spare());
    let mut named = Vec::from_iter(unmendable.iter().map(|file| format!("its file {file}")));
    let repository = session.indexed()?;
    let mut finder = LossFinder::new(session, &repository);
    let mut paths = BTreeMap::new();
    for (id, (tree, time)) in &snapshots.all {
        if let Some(losses) = finder.below(*tree)? {
            unmendable.insert(RepositoryPart::Snapshots.file(*id));
            let own = snapshots.folders.values().flatten().find(|snapshot| snapshot.id == *id);
            let top = own.map_or_else(|| format!("the snapshot {id}"), |own| format!("/{}", own.path));
            paths.extend(losses.paths.iter().map(|path| match path {
                _ if path.is_empty() => (format!("all of {top}"), *time),
                _ if path.starts_with(STATE_DIRECTORY) => (format!("the two-way state of {top}"), *time),
                _ => (format!("/{path}"), *time),
            }));
        }
    }
    named.extend(paths.iter().take(MAX_NAMED).map(|(path, time)| format!("{path} as of {}", local_day(*time))));
    if paths.len() > MAX_NAMED {
        let bound = if paths.len() < MAX_LISTED { "" } else { "at least " };
        named.push(format!("{bound}{} more", paths.len() - MAX_NAMED));
    }
    if unmendable.is_empty() && snapshots.unreadable.is_empty() {
        lock.confirm()?;
        delete_set_aside(job, session, &[RepositoryPart::Index, RepositoryPart::Data])?;
    }
    job.note(|ledger| {
        ledger.suspects.clear();
        ledger.unmendable = unmendable;
        ledger.lost = named;
        let what = ledger.remaining_damage().or(ledger.damage.take().map(|damage| damage.what));
        ledger.damage = what.map(|what| BackupDamage { what, ..BackupDamage::default() });
    });
    Ok(())
}

/// Removes the entries that [`conclude`] reported as lost, if they are still lost. The rest of each snapshot is kept.
pub(crate) fn drop_unmendable(job: &BackupJob, session: &RepositorySession) -> Result<()> {
    let lock = session.lock(LockMode::Exclusive)?;
    let snapshots = SnapshotList::read(session)?;
    job.forget_known_faults();
    let repository = session.indexed()?;
    let mut finder = LossFinder::new(session, &repository);
    for file in job.ledger().unmendable {
        if let Some((tree, _)) = snapshots.all.get(&file.id) {
            let Some(losses) = finder.below(*tree)? else { continue };
            finder.save_remains(file.id, *tree, &losses)?;
        } else if session.connection.fetch_whole(file)?.is_some() {
            continue;
        }
        job.forget_known_faults();
        lock.confirm()?;
        SpareFiles { job, session }.remove(file)?;
    }
    drop(lock);
    conclude(job, session)
}
