//! Gives notice when a synced folder rewrites many files within minutes. Only its user can tell ransomware from a
//! reformatting, so the files are saved all the same.
//!
//! Each version's rewritten [`files`] are added up in a record, which outlasts a restart.

mod files;

use std::{collections::HashSet, path::PathBuf};

use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use self::files::{RewrittenFile, count_files, has_all, rewritten_files};
use crate::{Fs, FsNotice, Result, records::KeyedByName as _, tree::EditableTree};

const REWRITES: RecordTable<RewriteRecord> = RecordTable::json(RecordKind::Rewrites);
pub(crate) const FORMATS: StoredFormats = &[&REWRITES];

/// The running time over which rewritten files are added up.
const WINDOW_SECONDS: u64 = 15 * 60;
/// From this number on, files are many if they are one in [`SHARE`] of their folder's.
const MIN_MANY: usize = 20;
const SHARE: usize = 5;
/// These are many in a folder of any size, which also bounds the record and the counting.
const ALWAYS_MANY: usize = 500;
/// A version with at most so many files and such a pause after it is a person's work, which a restore should spare.
const HAND_FILES: usize = 2;
const HAND_PAUSE_SECONDS: u64 = 60;
/// To recognise a restore, so many of its files are looked for in so many versions, and in as many snapshots.
const RESTORE_SAMPLE: usize = 8;
const RESTORE_SOURCES: usize = 64;

/// A version in a form that also finds another machine's snapshot of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionMark {
    number: u64,
    root: String,
}

/// How a user gets the files of an earlier version back.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // The variants document their fields.
pub enum RewriteUndo {
    /// Restore this `reference`. Two-way folders follow.
    Restore { reference: String },
    /// A one-way folder never follows its name. Get `reference` into `parent`, where it replaces the folder.
    Replace { reference: String, parent: PathBuf },
    /// Get a copy of `reference`, because a get cannot replace this one-way folder.
    Copy { reference: String },
}

/// What this machine's folder has rewritten lately. Times are seconds of running time.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RewriteRecord {
    /// Oldest first. No path is in two of them.
    steps: Vec<RewriteStep>,
    /// The folder has at least so many files.
    counted: usize,
    reported_at: Option<u64>,
    restored_at: Option<u64>,
}

/// One version that has rewritten files.
#[derive(Serialize, Deserialize)]
struct RewriteStep {
    at: u64,
    before: VersionMark,
    /// Hashes, because the name may be encrypted.
    paths: Vec<u32>,
}

impl RewriteRecord {
    fn expire(&mut self, now: u64) {
        // The clock goes back if the index is rebuilt.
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

    /// Returns the version from before the rewriting began. There must be a step.
    fn start(&self) -> VersionMark {
        let is_by_hand = |pair: &&[RewriteStep]| {
            pair[0].paths.len() <= HAND_FILES && pair[1].at.abs_diff(pair[0].at) > HAND_PAUSE_SECONDS
        };
        self.steps[self.steps.windows(2).take_while(is_by_hand).count()].before.clone()
    }
}

/// Watches the versions that this machine's folder makes of one name.
pub(crate) struct RewriteWatch<'a> {
    pub(crate) fs: &'a Fs,
    pub(crate) name: &'a str,
}

impl RewriteWatch<'_> {
    /// Examines the version `new` that a folder has made of `heads`, the current one first. The caller does not hold
    /// the name's lock.
    #[boxed]
    pub(crate) async fn examine(&self, heads: &[Publication], new: &Publication) {
        // The version is published, so its commit must not fail.
        if let Err(error) = self.add_up(heads, new).await {
            tracing::warn!(%error, "cannot tell whether many files of a folder were rewritten");
        }
    }

    async fn add_up(&self, heads: &[Publication], new: &Publication) -> Result<()> {
        let fs = self.fs;
        let new = fs.open_version(new.clone())?;
        let heads = heads.iter().map(|head| fs.open_version(head.clone())).collect::<Result<Vec<_>>>()?;
        // With another key every file has another address.
        if heads.iter().any(|head| head.content_key() != new.content_key()) {
            return Ok(());
        }
        let Some((old, merged)) = heads.split_first() else { return Ok(()) };
        let files = rewritten_files(fs, old, merged, &new, ALWAYS_MANY).await;

        let now = fs.now();
        let saved = REWRITES.readable_of(&fs.deps.store, Some(self.name))?.pop();
        let mut record = saved.map(|(_, record)| record).unwrap_or_default();
        record.expire(now);
        let mut known: HashSet<_> = record.paths().collect();
        let paths: Vec<_> = files.iter().map(RewrittenFile::path_hash).filter(|path| known.insert(*path)).collect();
        if paths.is_empty() {
            return Ok(());
        }
        let is_many = self.is_many(known.len(), old, &mut record).await?;
        // A restore can take several versions too, and its last ones may be small.
        if (is_many || record.restored_at.is_some()) && self.is_restore(&files, &new).await {
            // One file that changes back and forth must not hide the others.
            if files.len() > HAND_FILES {
                record.steps.clear();
                record.restored_at = Some(now);
            }
        } else {
            let before = VersionMark { number: old.head.version, root: old.head.root.to_string() };
            record.steps.push(RewriteStep { at: now, before, paths });
            if is_many {
                // While the rewriting goes on, only its first notice names a version without any damage.
                if record.reported_at.is_none() || fs.notice_board().count_rewrites(self.name)? == 0 {
                    self.report(record.start(), known.len() as u64).await?;
                }
                record = RewriteRecord { reported_at: Some(now), ..RewriteRecord::default() };
            }
        }
        Ok(fs.deps.store.put_record(REWRITES.key(self.name, &[]), REWRITES.encode(&record)).await?)
    }

    async fn is_many(&self, rewritten: usize, folder: &EditableTree, record: &mut RewriteRecord) -> Result<bool> {
        if !(MIN_MANY..ALWAYS_MANY).contains(&rewritten) {
            return Ok(rewritten >= ALWAYS_MANY);
        }
        let largest_folder = rewritten * SHARE;
        if record.counted <= largest_folder {
            // Counting twice as far spares the next versions a count.
            record.counted = count_files(self.fs, folder, 2 * largest_folder).await?;
        }
        Ok(record.counted <= largest_folder)
    }

    /// Returns whether the `files` of `new` are as an earlier version has them.
    async fn is_restore(&self, files: &[RewrittenFile], new: &EditableTree) -> bool {
        let shared = self.fs.writable(self.name);
        let Some(line) = shared.timeline_of(&new.head) else { return false };
        let sample: Vec<_> = files.iter().step_by(files.len().div_ceil(RESTORE_SAMPLE)).collect();
        let mut sources: Vec<_> = line.versions().iter().take(RESTORE_SOURCES).cloned().collect();
        sources.extend(self.fs.snapshots(line).into_iter().take(RESTORE_SOURCES));
        sources.retain(|source| source.is_content() && source.version < new.head.version);
        for source in sources {
            if has_all(self.fs, &source, &sample).await.unwrap_or(false) {
                return true;
            }
        }
        false
    }

    async fn report(&self, before: VersionMark, files: u64) -> Result<()> {
        let fs = self.fs;
        let version = self.find(&before);
        let machine = fs.machine_name(&fs.local());
        let notice = FsNotice::Rewritten { name: self.name.to_owned(), machine, files, before, undo: None };
        fs.notice_board().give(notice).await?;
        // Versions are thinned after a day, and the user may be away for longer.
        if let Some(version) = version {
            let volume = fs.volume(self.name);
            let _publisher = volume.publisher.lock().await;
            if let Err(error) = fs.keep_for_trash_period(self.name, &version).await {
                tracing::warn!(%error, "the version from before many files were rewritten may stay for only a day");
            }
        }
        Ok(())
    }

    fn find(&self, mark: &VersionMark) -> Option<Publication> {
        let shared = self.fs.writable(self.name);
        let snapshots = shared.timelines().iter().flat_map(|line| self.fs.snapshots(line));
        let mut all = shared.versions().cloned().chain(snapshots);
        all.find(|old| old.version == mark.number && old.is_content() && old.root.to_string() == mark.root)
    }

    /// Returns the way back to `before` as things are now: the folder may have moved, and the version may be gone.
    pub(crate) fn undo(&self, before: &VersionMark) -> Option<RewriteUndo> {
        let version = self.find(before)?;
        let reference = self.fs.numbered_reference(&version);
        let shared = self.fs.writable(self.name);
        let source = shared.active().flat_map(|line| line.heads()).find_map(|head| self.fs.synced_source(head));
        let Some(folder) = source.map(|source| source.path) else { return Some(RewriteUndo::Restore { reference }) };
        // A get calls its folder after the name, and refuses to replace one that holds the data directory.
        let is_replaceable = folder.ends_with(self.name) && !self.fs.deps.scratch.starts_with(&folder);
        Some(match folder.parent() {
            Some(parent) if is_replaceable => RewriteUndo::Replace { reference, parent: parent.to_owned() },
            _ => RewriteUndo::Copy { reference },
        })
    }
}
