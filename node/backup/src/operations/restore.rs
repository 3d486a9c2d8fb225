//! Implements `backup restore`: repairs the names that still exist in the network, and publishes the newest snapshot of
//! every other name as a version.

mod choice;
mod chunks;
pub(crate) mod context;
mod keyless;
pub(crate) mod outcome;
mod publish;
mod rebuild;
mod repair;
mod resume;
mod tree;

use std::collections::BTreeSet;

use p2p_node_util::{plain_text::composed, progress::JobProgress};
use p2p_protocol::catalogue::Publication;
use rustic_core::repofile::MasterKey;
use tokio::sync::watch::Sender;

use self::{
    choice::ChosenSnapshot,
    context::{BackupRestore, BackupRestoreOptions},
    outcome::{NameRestoral, RestoralKind, RestoredName},
    repair::VersionRepairOutcome,
};
use super::{deps::BackupDeps, folders::is_ahead, suspects::leave_suspects};
use crate::{
    bridge::RuntimeBridge,
    error::{BackupError, Result},
    repository::{
        blobs::BlobReader,
        snapshot::{MAX_LISTED, SnapshotList, shown},
    },
    storage::{TargetAccess, files::RepositoryPart, friend::SavedKeeper},
};

/// Returns what was restored, and the repository's key.
pub(crate) fn restore(
    deps: &BackupDeps,
    bridge: &RuntimeBridge,
    options: &BackupRestoreOptions,
    keeper: Option<SavedKeeper>,
    progress: &Sender<JobProgress>,
) -> Result<(Vec<RestoredName>, MasterKey)> {
    let access = TargetAccess { certificates: options.certificates.clone(), keeper, cache: None };
    // Use the empty name, which no backup can have, so that the restore's lock is not mistaken for a backup's.
    let connection = deps.connect(&options.target, access, "", bridge.clone())?;
    let key = connection.unlock_with_any(&options.secrets)?;
    let session = connection.open(&key, None)?;
    let _lock = session.lock_if_writable()?;
    let snapshots = SnapshotList::read(&session)?;
    connection.faults.retain(|file| file.part == RepositoryPart::Snapshots);
    let is_damage = matches!(connection.check_faults(), Err(BackupError::Damaged(_)));
    let unreadable = |why: String| match is_damage {
        true => BackupError::Damaged(why),
        false => BackupError::Unreachable { target: options.target.to_string(), why },
    };
    let mut restored = Vec::from_iter(snapshots.unreadable.iter().map(|id| RestoredName {
        name: RepositoryPart::Snapshots.file(*id).to_string(),
        time: 0,
        namesakes: Vec::new(),
        outcome: Err(unreadable(
            "this snapshot cannot be read, so one stored folder or file may be missing or out of date".to_owned(),
        )),
    }));
    let restore =
        BackupRestore { deps, bridge, options, snapshots: &snapshots, blobs: BlobReader::open(&session)?, progress };
    // If this machine has just joined, wait until it has received the network's names.
    let fs = deps.fs.clone();
    bridge.run(async move { drop(fs.names().all_names().await) })?;
    let all = restore.choose().map_err(|why| match restored.len() {
        0 => why,
        count => unreadable(format!("{count} of its snapshots cannot be read. {why}")),
    })?;
    let total_bytes = Some(all.iter().map(|chosen| chosen.snapshot.size).sum());
    let mut bytes = 0;
    for chosen in all {
        let name = shown(&chosen.snapshot.path).to_owned();
        progress.send_replace(JobProgress {
            bytes,
            total_bytes,
            current: Some(name.clone()),
            ..JobProgress::default()
        });
        bytes += chosen.snapshot.size;
        let outcome = restore.bring_back(&chosen);
        leave_suspects(deps, &session.repository.key(), &connection.faults);
        session.backend.check()?;
        let name = match &outcome {
            Ok(NameRestoral { name: Some(now), .. }) => now.clone(),
            _ => name,
        };
        restored.push(RestoredName { name, time: chosen.snapshot.time, namesakes: chosen.namesakes, outcome });
    }
    Ok((restored, key))
}

impl BackupRestore<'_> {
    fn bring_back(&self, chosen: &ChosenSnapshot<'_>) -> Result<NameRestoral> {
        let snapshot = chosen.snapshot;
        if snapshot.tags.traits.is_encrypted && snapshot.path.contains('/') {
            return self.restore_keyless(chosen);
        }
        let occupant = self.current_at(&snapshot.path)?;
        if let Some(current) = chosen.heir.as_ref().or(occupant.as_ref()) {
            let VersionRepairOutcome { has_repaired, lost, lacks_records } = self.repair(current, chosen.folder)?;
            if snapshot.tags.network == self.deps.network() && is_ahead(&self.deps.fs, snapshot, current) {
                let (other, done) = self.publish_beside(chosen, &snapshot.path, None)?;
                let kind = RestoralKind::Ahead(other);
                return Ok(NameRestoral { name: current.name.clone(), kind, is_complete: false, ..done });
            }
            if !lost.is_empty() {
                return self.restore_aside(chosen, current, lost);
            }
            if lacks_records {
                return Ok(NameRestoral::incomplete(current, RestoralKind::LacksRecords));
            }
            if snapshot.tags.traits.describes(current) || has_repaired && self.options.at.is_none() {
                let kind = if has_repaired { RestoralKind::Repaired } else { RestoralKind::Found };
                return Ok(NameRestoral { kind, ..NameRestoral::of(current) });
            }
        }
        // The user cannot rename a synced folder to free its name, so the snapshot is published under another name,
        // unless the folder has merely moved on to a newer version.
        let is_synced = occupant.is_some_and(|occupant| occupant.lineage.writer.is_some());
        match self.publish(chosen, &snapshot.path, None) {
            Err(BackupError::NameInUse(name)) if is_synced && (chosen.heir.is_none() || self.options.at.is_some()) => {
                let (other, done) = self.publish_beside(chosen, &name, None)?;
                Ok(NameRestoral { name: Some(name), kind: RestoralKind::Beside(other), is_complete: false, ..done })
            }
            Err(BackupError::NameInUse(name)) if is_synced => Err(BackupError::NewerHere(name)),
            published => published,
        }
    }

    /// Publishes the snapshot under the first of `NAME (restored)`, `NAME (restored 2)` and so on that is free or
    /// already holds it. Also returns the name used.
    fn publish_beside(
        &self,
        chosen: &ChosenSnapshot<'_>,
        name: &str,
        only: Option<&BTreeSet<String>>,
    ) -> Result<(String, NameRestoral)> {
        /// Maximum length of the original name, which leaves space for the ` (restored N)` suffix.
        const MAX_STEM_BYTES: usize = 200;
        let stem = &name[..name.floor_char_boundary(MAX_STEM_BYTES)];
        let mut other = format!("{stem} (restored)");
        let mut number = 1;
        loop {
            match self.publish(chosen, &other, only) {
                Err(BackupError::NameInUse(_)) => number += 1,
                published => return Ok((other, published?)),
            }
            other = format!("{stem} (restored {number})");
        }
    }

    /// Publishes the backup's copies of the `lost` paths under another name, since they may be older than the lost
    /// files.
    fn restore_aside(
        &self,
        chosen: &ChosenSnapshot<'_>,
        current: &Publication,
        lost: BTreeSet<String>,
    ) -> Result<NameRestoral> {
        let path = &chosen.snapshot.path;
        let name = current.name.as_deref().unwrap_or(shown(path));
        // The user may have renamed the damaged folder to free its original name, so try that name first.
        let in_place = (composed(name) != shown(path)).then(|| self.publish(chosen, path, None));
        let published = match in_place {
            None | Some(Err(BackupError::NameInUse(_))) => self.publish_beside(chosen, name, Some(&lost)),
            Some(published) => published.map(|done| (path.clone(), done)),
        };
        let mut unread = Vec::new();
        let aside = match published {
            Err(BackupError::NoSnapshot(_)) => None,
            published => {
                let (other, done) = published?;
                unread = done.lacking;
                Some(other)
            }
        };
        let lacking = lost.into_iter().filter(|path| !path.is_empty()).take(MAX_LISTED).collect();
        Ok(NameRestoral { lacking, ..NameRestoral::incomplete(current, RestoralKind::StillLost { aside, unread }) })
    }
}
