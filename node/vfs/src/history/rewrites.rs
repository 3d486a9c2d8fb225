//! Detects possible ransomware: raises a notice when a synced folder or a drive rewrites many files within minutes, or
//! a device deletes many.
//!
//! Only a person can tell ransomware from a batch of edited photos, so the changes are saved regardless. The rewritten
//! [`files`] of each version are accumulated in a record that survives a restart. A version in which [`text`] files
//! remain text is not counted. Each version is judged separately, because a sample of the whole 15-minute window would
//! mix edited photos with a later `git pull` and report both.

mod files;
pub(crate) mod text;

use std::{collections::HashSet, future::ready};

use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use self::files::{RewrittenFile, count_files, has_all, path_hash, rewritten_files};
use super::{History, is_scratch};
use crate::{
    Result,
    names::{
        notices::{FsNotice, RewriteUndo, VersionMark},
        opening::EditableTree,
    },
    records::KeyedByName as _,
    trees::TreePath,
    writer::{hooks::DriveWrites, side_effects::is_side_effect},
};

const REWRITES: RecordTable<RewriteRecord> = RecordTable::json(RecordKind::Rewrites);
pub(crate) const FORMATS: StoredFormats = &[&REWRITES];

/// The window, in seconds of running time, over which rewritten files are accumulated.
const WINDOW_SECONDS: u64 = 15 * 60;
/// Minimum number of rewritten files for a notice. They must also be at least one in [`SHARE`] of the folder's files.
const MIN_MANY: usize = 20;
const SHARE: usize = 5;
/// Number of rewritten files that raises a notice in a folder of any size. It also bounds the record and the counting.
const ALWAYS_MANY: usize = 500;
/// A version that rewrites at most `HAND_FILES` files and is followed by a pause of over `HAND_PAUSE_SECONDS` is taken
/// to be a manual edit, which the suggested restore should preserve.
const HAND_FILES: usize = 2;
const HAND_PAUSE_SECONDS: u64 = 60;
/// To recognise a restore, `RESTORE_SAMPLE` of the rewritten files are looked up in up to `RESTORE_SOURCES` earlier
/// versions, and in as many snapshots.
const RESTORE_SAMPLE: usize = 8;
const RESTORE_SOURCES: usize = 64;

/// The files that this machine, or one of its devices, has rewritten recently. Times are in seconds of running time.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RewriteRecord {
    /// The versions that rewrote files, oldest first. No path appears in two steps.
    steps: Vec<RewriteStep>,
    /// A lower bound on the number of files in the folder.
    counted: usize,
    reported_at: Option<u64>,
    restored_at: Option<u64>,
}

/// One version that has rewritten files.
#[derive(Serialize, Deserialize)]
struct RewriteStep {
    at: u64,
    before: VersionMark,
    /// Hashes of the rewritten paths. The paths themselves are not stored, because the name may be encrypted.
    paths: Vec<u32>,
}

impl RewriteRecord {
    fn expire(&mut self, now: u64) {
        // Use the absolute difference, because the running-time clock goes back if the store's index is rebuilt.
        let is_recent = |at: &u64| now.abs_diff(*at) <= WINDOW_SECONDS;
        self.steps.retain(|step| is_recent(&step.at));
        self.reported_at = self.reported_at.filter(is_recent);
        self.restored_at = self.restored_at.filter(is_recent);
        if self.paths().count() < MIN_MANY {
            self.counted = 0;
        }
    }

    fn paths(&self) -> impl Iterator<Item = u32> {
        self.steps.iter().flat_map(|step| step.paths.iter().copied())
    }

    /// Returns the last version from before the rewriting began. `steps` must not be empty.
    fn start(&self) -> VersionMark {
        let is_by_hand = |pair: &&[RewriteStep]| {
            pair[0].paths.len() <= HAND_FILES && pair[1].at.abs_diff(pair[0].at) > HAND_PAUSE_SECONDS
        };
        self.steps[self.steps.windows(2).take_while(is_by_hand).count()].before.clone()
    }
}

/// Selects a record: whose changes it accumulates, and whether they are rewrites or deletions.
#[derive(Clone, Copy)]
struct RewriteTally<'a> {
    device: Option<&'a str>,
    are_deleted: bool,
}

/// Checks this machine's new versions of one name for mass rewrites.
pub(crate) struct RewriteWatch<'a> {
    pub(crate) history: &'a History,
    pub(crate) name: &'a str,
}

impl RewriteWatch<'_> {
    /// Examines the version `new`, which a synced folder or a `drive` made from `heads` (the current head first). The
    /// caller must not hold the name's lock.
    #[boxed]
    pub(crate) async fn examine(&self, heads: &[Publication], new: &Publication, drive: Option<&DriveWrites>) {
        let volume = self.history.writer().volume(self.name);
        let _in_order = volume.examining.lock().await;
        // Only log an error: the version is already published, so its commit must not fail.
        if let Err(error) = self.compare(heads, new, drive).await {
            tracing::warn!(%error, "cannot tell whether many files of a folder were rewritten");
        }
    }

    async fn compare(&self, heads: &[Publication], new: &Publication, drive: Option<&DriveWrites>) -> Result<()> {
        let history = self.history;
        let new = history.names().open_version(new.clone())?;
        let heads = heads.iter().map(|head| history.names().open_version(head.clone())).collect::<Result<Vec<_>>>()?;
        // With a different key every file has a different CID, so the versions cannot be compared.
        if heads.iter().any(|head| head.content_key() != new.content_key()) {
            return Ok(());
        }
        let Some((old, merged)) = heads.split_first() else { return Ok(()) };
        let is_own = |path: &[String]| drive.is_none_or(|drive| drive.cover(path));
        let device = drive.and_then(|drive| drive.device.as_deref());
        let mut files = rewritten_files(history, old, merged, &new, ALWAYS_MANY).await;
        files.retain(|file| is_own(&file.path));
        if text::are_still_text(&history.trees().nodes(old), &history.trees().nodes(&new), &files).await {
            files.clear();
        }
        let paths = files.iter().map(|file| path_hash(&file.path)).collect();
        let tally = RewriteTally { device, are_deleted: false };
        self.add_up(tally, old, paths, self.is_restore(&files, &new)).await?;
        // Count deletions only for devices. A synced folder already asks before it deletes many files.
        if device.is_none() {
            return Ok(());
        }
        let mut deleted = history.count_deleted(&old.head, &new.head).await?;
        deleted.retain(|(path, count)| is_own(path) && !is_scratch(path, *count > 1) && !is_side_effect(path));
        let each_file = |(path, count): &(TreePath, u64)| {
            let hash = path_hash(path);
            (0..*count).map(move |number| hash ^ number as u32)
        };
        // A file that was both renamed and rewritten was already counted above.
        let paths = deleted.iter().flat_map(each_file).skip(files.len()).take(ALWAYS_MANY).collect();
        self.add_up(RewriteTally { are_deleted: true, ..tally }, old, paths, ready(false)).await
    }

    async fn add_up(
        &self,
        tally: RewriteTally<'_>,
        old: &EditableTree,
        mut paths: Vec<u32>,
        is_restore: impl Future<Output = bool>,
    ) -> Result<()> {
        let history = self.history;
        let now = history.names().now();
        let author = tally.device.map(|device| blake3::hash(format!("{}{device}", tally.are_deleted).as_bytes()));
        let key = REWRITES.key(self.name, author.as_ref().map_or(&[], |hash| &hash.as_bytes()[..8]));
        let mut record = REWRITES.get_readable(&history.deps.store, &key)?.unwrap_or_default();
        record.expire(now);
        let is_by_hand = paths.len() <= HAND_FILES;
        let mut known: HashSet<_> = record.paths().collect();
        paths.retain(|path| known.insert(*path));
        if paths.is_empty() {
            return Ok(());
        }
        let is_many = self.is_many(known.len(), old, &mut record).await?;
        // A restore can span several versions too, and its last versions may be small.
        if (is_many || record.restored_at.is_some()) && is_restore.await {
            // A single file that changes back and forth must not reset the count for the others.
            if !is_by_hand {
                record.steps.clear();
                record.restored_at = Some(now);
            }
        } else {
            let before = VersionMark { number: old.head.version, root: old.head.root.to_string() };
            record.steps.push(RewriteStep { at: now, before, paths });
            if is_many {
                // Report ongoing rewriting only once, because only the first notice names an undamaged version.
                if record.reported_at.is_none() || history.names().count_rewrite_notices(self.name)? == 0 {
                    self.report(tally, record.start(), known.len() as u64).await?;
                }
                record = RewriteRecord { reported_at: Some(now), ..RewriteRecord::default() };
            }
        }
        Ok(history.deps.store.put_record(key, REWRITES.encode(&record)).await?)
    }

    async fn is_many(&self, rewritten: usize, folder: &EditableTree, record: &mut RewriteRecord) -> Result<bool> {
        if !(MIN_MANY..ALWAYS_MANY).contains(&rewritten) {
            return Ok(rewritten >= ALWAYS_MANY);
        }
        let largest_folder = rewritten * SHARE;
        if record.counted <= largest_folder {
            // Count twice as far as needed, so that the next versions need not count again.
            record.counted = count_files(self.history, folder, 2 * largest_folder).await?;
        }
        Ok(record.counted <= largest_folder)
    }

    /// Returns whether a sample of the rewritten `files` of `new` matches an earlier version, which indicates a
    /// restore.
    async fn is_restore(&self, files: &[RewrittenFile], new: &EditableTree) -> bool {
        let shared = self.history.names().writable(self.name);
        let Some(line) = shared.timeline_of(&new.head) else { return false };
        let sample: Vec<_> = files.iter().step_by(files.len().div_ceil(RESTORE_SAMPLE)).collect();
        let mut sources: Vec<_> = line.versions().iter().take(RESTORE_SOURCES).cloned().collect();
        sources.extend(self.history.names().snapshots(line).into_iter().take(RESTORE_SOURCES));
        sources.retain(|source| source.is_content() && source.version < new.head.version);
        for source in sources {
            if has_all(self.history, &source, &sample).await.unwrap_or(false) {
                return true;
            }
        }
        false
    }

    async fn report(&self, tally: RewriteTally<'_>, before: VersionMark, files: u64) -> Result<()> {
        let history = self.history;
        let version = self.find(&before);
        let machine = history.names().machine_name(&history.names().local());
        let notice = FsNotice::Rewritten {
            name: self.name.to_owned(),
            machine,
            files,
            before,
            device: tally.device.map(str::to_owned),
            are_deleted: tally.are_deleted,
            undo: None,
        };
        history.names().give_notice(notice).await?;
        // Keep the undamaged version: versions are pruned after a day, and the user may not see the notice that soon.
        if let Some(version) = version {
            let volume = history.writer().volume(self.name);
            let _publisher = volume.publisher.lock().await;
            if let Err(error) = history.keep_for_trash_period(self.name, &version).await {
                tracing::warn!(%error, "the last version before many files were rewritten may be kept for only a day");
            }
        }
        Ok(())
    }

    fn find(&self, mark: &VersionMark) -> Option<Publication> {
        let shared = self.history.names().writable(self.name);
        let snapshots = shared.timelines().iter().flat_map(|line| self.history.names().snapshots(line));
        let mut all = shared.versions().cloned().chain(snapshots);
        all.find(|old| old.version == mark.number && old.is_content() && old.root.to_string() == mark.root)
    }

    /// Returns how the user can get `before` back. This is computed on demand, because the folder may have moved and
    /// the version may have been pruned.
    pub(crate) fn undo(&self, before: &VersionMark) -> Option<RewriteUndo> {
        let version = self.find(before)?;
        let reference = self.history.names().numbered_reference(&version);
        let shared = self.history.names().writable(self.name);
        let source =
            shared.active().flat_map(|line| line.heads()).find_map(|head| self.history.names().synced_source(head));
        let Some(folder) = source.map(|source| source.path) else { return Some(RewriteUndo::Restore { reference }) };
        // `get` names its output folder after the name, and refuses to replace a folder that holds the data directory.
        let is_replaceable = folder.ends_with(self.name) && !self.history.deps.scratch.starts_with(&folder);
        Some(match folder.parent() {
            Some(parent) if is_replaceable => RewriteUndo::Replace { reference, parent: parent.to_owned() },
            _ => RewriteUndo::Copy { reference },
        })
    }
}
