//! Removes snapshots and frees their space, either automatically within a budget or at the user's request.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use p2p_protocol::PeerId;
use rustic_core::{
    FileType, Id, LimitOption, PruneOptions, PrunePlan, TreeId,
    repofile::{BlobType, IndexFile, IndexPack},
};

use super::{
    check::check_listings,
    job::BackupJob,
    quota::{PruneAllowance, note_quota},
    retention::{AgedSnapshot, DAY_SECONDS, local_day, retained},
    spares::SpareFiles,
};
use crate::{
    error::{BackupError, Result},
    repository::{
        lock::{HeldRepositoryLock, LockMode},
        losses::check_trees,
        packs::survey,
        session::RepositorySession,
        snapshot::{SnapshotList, shown},
    },
    storage::files::RepositoryPart,
};

/// Within this period, automatic pruning frees at most 1/`BUDGET_DIVISOR` of the repository.
const BUDGET_SECONDS: u64 = 30 * DAY_SECONDS;
const BUDGET_DIVISOR: u64 = 5;

/// What a prune has removed, or would remove.
#[derive(Clone, Default, Debug)]
pub struct PruneOutcome {
    /// The number of snapshots removed.
    pub snapshots: u64,
    /// The names that are no longer stored in the network. All their snapshots are removed.
    pub names: Vec<String>,
    /// The removed names whose snapshots stay, because one of the `awaited` machines may have restored them.
    pub kept: Vec<String>,
    /// The offline machines that may have restored a name in `kept`.
    pub awaited: BTreeSet<PeerId>,
    /// Descriptions of the permanently lost items that are removed from their snapshots. The list may be truncated.
    pub lost: Vec<String>,
    /// The approximate number of bytes freed.
    pub freed_bytes: u64,
    /// Whether the target holds deleted files for 30 days before it frees them.
    pub is_delayed: bool,
}

/// Whether a prune changes anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PruneMode {
    /// Only reports what would be removed.
    DryRun,
    /// Removes the snapshots and frees their space.
    Remove,
}

/// Removes expired snapshots, at most once a day, unless that would exceed the pruning budget. If a stale lock prevents
/// this, the lock is reported to the user and the run does not fail.
pub(crate) fn forget_expired(job: &BackupJob, session: &RepositorySession, snapshots: &SnapshotList) -> Result<()> {
    let stale_lock = match prune_if_due(job, session, snapshots) {
        Ok(()) => None,
        Err(BackupError::StaleLock { host, .. }) => Some(host),
        Err(why) => return Err(why),
    };
    job.note_if_changed(|ledger| ledger.stale_lock = stale_lock);
    Ok(())
}

fn prune_if_due(job: &BackupJob, session: &RepositorySession, snapshots: &SnapshotList) -> Result<()> {
    let now = job.fs().names().running_seconds();
    let expired = expired(job, snapshots);
    let ledger = job.ledger();
    let is_due = ledger.thinned_at.is_none_or(|at| now.abs_diff(at) >= DAY_SECONDS);
    // Never prune a damaged backup: its older snapshots may be the only intact ones.
    if expired.is_empty() || !is_due || ledger.damage.is_some() || !snapshots.unreadable.is_empty() {
        return Ok(());
    }
    match session.check_deletions() {
        Err(BackupError::AppendOnly(_)) => {
            job.note(|ledger| ledger.thinned_at = Some(now));
            return Ok(());
        }
        probed => probed?,
    }
    let lock = session.lock(LockMode::Pruning)?;
    let allowance = match session.storage().quota()? {
        Some(quota) => Some(PruneAllowance::automatic(&quota, metadata_bytes(session, &expired)?)),
        None => None,
    };
    let plan = plan_within(session, &expired, allowance)?;
    // Waiting helps, because the target frees earlier deletions as time passes.
    let must_wait = allowance.is_some_and(|allowance| !allowance.allows(&plan));
    let mut freed = ledger.freed;
    freed.retain(|(at, _)| now.saturating_sub(*at) < BUDGET_SECONDS);
    let earlier: u64 = freed.iter().map(|(_, bytes)| bytes).sum();
    let sizes = plan.stats.size_sum();
    let has_vanished = !SpareFiles { job, session }.vanished()?.is_empty();
    // Unused data in partly used packs counts against the budget too, because it is unreachable once its snapshots are
    // removed.
    let is_within_budget = !has_vanished && earlier + sizes.unused <= (earlier + sizes.total()) / BUDGET_DIVISOR;
    let prunes = is_within_budget && !must_wait;
    if prunes {
        freed.push((now, sizes.remove + sizes.repackrm));
    }
    job.note(|ledger| {
        ledger.thinned_at = Some(now);
        ledger.freed = freed;
        ledger.waiting_bytes = if is_within_budget { 0 } else { sizes.unused };
    });
    if prunes { remove(job, session, &lock, &expired, plan) } else { Ok(()) }
}

/// Returns the size of the index and of these `snapshots`.
fn metadata_bytes(session: &RepositorySession, snapshots: &BTreeSet<Id>) -> Result<u64> {
    let mut files = session.list(FileType::Snapshot)?;
    files.retain(|id, _| snapshots.contains(id));
    files.extend(session.list(FileType::Index)?);
    Ok(files.into_values().map(u64::from).sum())
}

/// Returns the snapshots that a prune would remove, and a summary of the affected names. The `moved` folders are kept.
pub(super) fn doomed(
    job: &BackupJob,
    snapshots: &SnapshotList,
    moved: &BTreeSet<String>,
) -> Result<(BTreeSet<Id>, PruneOutcome)> {
    let selection = job.selection(snapshots)?;
    let lacking = job.ledger().lacking;
    // A removed folder may have been moved into the part that the last run could not read.
    let has_gaps = selection.versions.iter().any(|selected| lacking.contains_key(selected.shown()));
    let mut doomed = expired(job, snapshots);
    let mut outcome = PruneOutcome::default();
    // Drop removed folders only with full knowledge. Otherwise a folder may have been restored or renamed without this
    // machine knowing.
    if job.fs().names().knows_all_names() && !has_gaps {
        for (folder, awaited) in selection.removed.iter().filter(|(folder, _)| !moved.contains(*folder)) {
            let all = snapshots.of_folder(folder);
            let name = all.last().map(|last| shown(&last.path).to_owned());
            if awaited.is_empty() {
                outcome.names.extend(name);
                doomed.extend(all.iter().map(|snapshot| snapshot.id));
            } else {
                outcome.kept.extend(name);
                outcome.awaited.extend(awaited);
            }
        }
    }
    outcome.names.sort();
    outcome.kept.sort();
    outcome.snapshots = doomed.len() as u64;
    Ok((doomed, outcome))
}

pub(super) fn prune_in(
    job: &BackupJob,
    session: &RepositorySession,
    mode: PruneMode,
    moved: &BTreeSet<String>,
) -> Result<PruneOutcome> {
    let lock = match mode {
        PruneMode::DryRun => session.lock_if_writable()?,
        PruneMode::Remove => Some(session.lock(LockMode::Exclusive)?),
    };
    let (doomed, outcome) = doomed(job, &check_listings(job, session)?, moved)?;
    let allowance = session.storage().quota()?.as_ref().map(PruneAllowance::manual);
    let plan = plan_within(session, &doomed, allowance)?;
    let sizes = plan.stats.size_sum();
    let freed_bytes = sizes.remove + sizes.repackrm + plan.stats.size_unref;
    if mode == PruneMode::Remove
        && let Some(lock) = &lock
    {
        SpareFiles { job, session }.give_up_vanished()?;
        remove(job, session, lock, &doomed, plan)?;
        job.note(|ledger| {
            ledger.freed.clear();
            ledger.waiting_bytes = 0;
            ledger.stale_lock = None;
        });
        // A new connection, because the first one keeps returning the failure of a repack.
        if allowance.is_some() {
            note_quota(job, &job.connect()?)?;
        }
    }
    Ok(PruneOutcome { freed_bytes, is_delayed: allowance.is_some(), ..outcome })
}

/// Records and returns when each of this network's snapshots was first seen. Snapshots of an earlier network never
/// expire, because they may be all that is left of that network.
pub(crate) fn note_ages(job: &BackupJob, snapshots: &SnapshotList) -> BTreeMap<Id, u64> {
    let now = job.fs().names().running_seconds();
    let before = job.ledger().seen;
    // Keep the entries of unreadable snapshots: a repair uses them to recognise a damaged snapshot as this network's.
    let mut seen = BTreeMap::from_iter(snapshots.unreadable.iter().filter_map(|id| Some((*id, *before.get(id)?))));
    for snapshot in snapshots.folders_of(job.deps.network()).flatten() {
        // Clamp to `now`, because the node's running time goes backwards if the store's index is rebuilt.
        seen.insert(snapshot.id, before.get(&snapshot.id).map_or(now, |since| now.min(*since)));
    }
    job.note_if_changed(|ledger| ledger.seen.clone_from(&seen));
    seen
}

/// Returns the snapshots that the retention policy no longer keeps.
fn expired(job: &BackupJob, snapshots: &SnapshotList) -> BTreeSet<Id> {
    let seen = note_ages(job, snapshots);
    let now = job.fs().names().running_seconds();
    let mut expired = BTreeSet::new();
    for own in snapshots.folders_of(job.deps.network()) {
        let kept = retained(&Vec::from_iter(own.iter().map(|snapshot| AgedSnapshot {
            day: local_day(snapshot.time),
            age: now.saturating_sub(seen[&snapshot.id]),
            is_complete: snapshot.tags.is_complete,
        })));
        expired.extend(own.iter().enumerate().filter(|(at, _)| !kept.contains(at)).map(|(_, snapshot)| snapshot.id));
    }
    expired
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Repacking {
    /// Deletes only entirely unused packs, which needs almost no free space.
    None,
    /// Repacks until at most 5 % of the data is unused, as restic does.
    Some,
    /// Like `Some`, but writes at most this many per cent of the repository, and does not merge small packs.
    UpTo(u64),
    /// Repacks every pack that has an unused blob.
    All,
}

/// Builds the prune options. Under an exclusive lock no writer can need an unused pack, so packs are deleted at once
/// instead of after `rustic_core`'s one-day delay.
fn options(without: &BTreeSet<Id>, repacking: Repacking) -> PruneOptions {
    let limit = match repacking {
        Repacking::None => LimitOption::Percentage(0),
        Repacking::Some | Repacking::All => LimitOption::Unlimited,
        Repacking::UpTo(share) => LimitOption::Percentage(share),
    };
    let without = Vec::from_iter(without.iter().map(|id| (*id).into()));
    let mut options = PruneOptions::default().instant_delete(true).fast_repack(true);
    if repacking == Repacking::All {
        options.max_unused = LimitOption::Percentage(0);
    }
    options.max_repack(limit).no_resize(matches!(repacking, Repacking::UpTo(_) | Repacking::All)).ignore_snaps(without)
}

/// Returns the plan that repacks the most within the `allowance`. If none fits, returns one that repacks nothing.
fn plan_within(
    session: &RepositorySession,
    without: &BTreeSet<Id>,
    allowance: Option<PruneAllowance>,
) -> Result<PrunePlan> {
    let Some(allowance) = allowance else { return plan(session, without, Repacking::Some) };
    for share in allowance.repack_shares() {
        let plan = plan(session, without, Repacking::UpTo(share))?;
        if allowance.allows(&plan) {
            return Ok(plan);
        }
    }
    plan(session, without, Repacking::None)
}

fn plan(session: &RepositorySession, without: &BTreeSet<Id>, repacking: Repacking) -> Result<PrunePlan> {
    let planned = session.backend.outcome(session.repository.prune_plan(&options(without, repacking)));
    // `rustic_core` does not say which of its errors indicate damage, so check for missing data here.
    if let Err(BackupError::Internal(_)) = planned {
        check_trees(session, &session.indexed()?, SnapshotList::read(session)?.trees())?;
    }
    planned
}

/// Removes `snapshots`, and every blob that no other snapshot needs. Fails unless all those blobs are gone.
pub(crate) fn remove_without_trace(job: &BackupJob, lock: &HeldRepositoryLock, snapshots: &BTreeSet<Id>) -> Result<()> {
    let session = &job.open()?;
    // A snapshot's copy must be whole before the snapshot is removed.
    check_trees(session, &session.indexed()?, SnapshotList::read(session)?.trees())?;
    remove(job, session, lock, snapshots, plan(session, snapshots, Repacking::All)?)?;
    // On a full target, that has repacked less. Otherwise this finds nothing to do.
    let session = &job.open()?;
    let staying = Vec::from_iter(SnapshotList::read(session)?.trees());
    free(session, lock, &staying, plan(session, &BTreeSet::new(), Repacking::All)?)
}

fn remove(
    job: &BackupJob,
    session: &RepositorySession,
    lock: &HeldRepositoryLock,
    snapshots: &BTreeSet<Id>,
    planned: PrunePlan,
) -> Result<()> {
    let mut staying = SnapshotList::read(session)?.all;
    session.connection.check_faults()?;
    staying.retain(|id, _| !snapshots.contains(id));
    let staying = Vec::from_iter(staying.into_values().map(|(tree, _)| tree));
    job.note(|ledger| ledger.whole_trees = &ledger.whole_trees & &BTreeSet::from_iter(staying.iter().copied()));
    lock.confirm()?;
    snapshots.iter().try_for_each(|id| SpareFiles { job, session }.remove(RepositoryPart::Snapshots.file(*id)))?;
    // Repacking uses up all available space, so the reserved space is released only for a step that does not repack.
    let storage = session.storage();
    let free_anew = |repacking| {
        match repacking {
            Repacking::None => storage.release_reserve()?,
            Repacking::Some | Repacking::UpTo(_) | Repacking::All => storage.keep_reserve()?,
        }
        // Open a new session, because the first one keeps returning its recorded failure.
        let session = job.open()?;
        free(&session, lock, &staying, plan(&session, &BTreeSet::new(), repacking)?)
    };
    match storage.keep_reserve().and_then(|()| free(session, lock, &staying, planned)) {
        // A friend frees nothing yet, so a second attempt at repacking would only use up more of the quota.
        Err(BackupError::Full { .. }) if job.settings.target.is_friend() => free_anew(Repacking::None)?,
        Err(BackupError::Full { .. }) => {
            free_anew(Repacking::None)?;
            let repacked = free_anew(Repacking::Some);
            if let Err(BackupError::Full { .. }) = repacked {
                // The failed repack has filled the space that the previous step freed, so delete its packs again.
                free_anew(Repacking::None)?;
            }
            repacked?;
        }
        freed => freed?,
    }
    Ok(())
}

/// Writes the new packs and index, and deletes the old ones only if the `staying` trees are complete without them.
fn free(session: &RepositorySession, lock: &HeldRepositoryLock, staying: &[TreeId], plan: PrunePlan) -> Result<()> {
    let ambiguous = ambiguous_packs(session)?;
    session.backend.outcome(session.repository.prune(&options(&BTreeSet::new(), Repacking::Some), plan))?;
    let mut doomed = session.backend.doomed();
    let spared = ambiguous.into_iter().filter(|pack| doomed.remove(&RepositoryPart::Data.file(*pack.id)));
    let spared = IndexFile { packs: spared.collect(), ..IndexFile::default() };
    if !spared.packs.is_empty() {
        session.save(RepositoryPart::Index, &spared)?;
    }
    if doomed.is_empty() {
        return Ok(());
    }
    session.backend.set_doomed(doomed);
    survey(session)?;
    session.connection.check_faults()?;
    check_trees(session, &session.indexed()?, staying.iter().copied())?;
    session.delete_doomed(lock)
}

/// Returns the packs to keep when a tree blob and a data blob have identical bytes: one pack for each of the two blobs.
/// `rustic_core` treats them as duplicates, and would drop one.
fn ambiguous_packs(session: &RepositorySession) -> Result<Vec<IndexPack>> {
    let each_pack = |visit: &mut dyn FnMut(IndexPack)| -> Result<()> {
        for index in session.backend.outcome(session.repository.stream_files::<IndexFile>())? {
            let (_, index) = session.backend.outcome(index)?;
            for pack in index.packs {
                visit(pack);
            }
        }
        Ok(())
    };
    let ids = |pack: &IndexPack, kind| Vec::from_iter(pack.blobs.iter().filter(|it| it.tpe == kind).map(|it| it.id));
    let mut trees = HashSet::new();
    each_pack(&mut |pack| trees.extend(ids(&pack, BlobType::Tree)))?;
    let mut twins = HashSet::new();
    let mut packs = BTreeMap::new();
    each_pack(&mut |pack| {
        let known = twins.len();
        twins.extend(ids(&pack, BlobType::Data).into_iter().filter(|id| trees.contains(id)));
        if twins.len() > known {
            packs.insert(pack.id, pack);
        }
    })?;
    if !twins.is_empty() {
        each_pack(&mut |pack| {
            if ids(&pack, BlobType::Tree).iter().filter(|id| twins.remove(id)).count() > 0 {
                packs.insert(pack.id, pack);
            }
        })?;
    }
    Ok(packs.into_values().collect())
}
