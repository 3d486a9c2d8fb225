//! Remembers the options of synced folders, so that stopping, renaming or moving a folder never causes excluded files
//! to be sent, or files to be sent unencrypted (`SPEC.md`, "Local records of writers").
//!
//! A [`KnownFolder`] holds all options of one folder, and [`recall`] is the only way to look it up.

mod hashed;
mod vanished;

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use p2p_node_cluster::names::catalogue::{ChangeKind, now_milliseconds};
use p2p_node_content::scanner::PatternMemory;
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{plain_text::composed, rest::REST_INTERVAL};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    Result, SyncDeps, SyncOptions, long_patterns,
    memory_file::PatternMemoryFile,
    options::with_relative_forms,
    record::{FolderSetup, SyncRecord},
    short_hex, unblock,
};

/// The stopped folders, keyed by the hash of the path followed by the time of the stop.
const STOPPED: RecordTable<KnownFolder> = RecordTable::json(RecordKind::KnownFolder);
pub(crate) const FORMATS: StoredFormats = &[&STOPPED, &hashed::STOPPED];

/// Maximum number of records kept per path. A path that is a symbolic link may point to a different directory every
/// day.
const MAX_PER_PATH: usize = 16;
/// The pause before looking for renames, which keeps an error of the store from causing a busy loop.
const RENAME_PAUSE: Duration = Duration::from_millis(100);

/// The options of a folder, with the three keys by which it is recognised: path, name and identity on disk.
#[derive(Clone, Default, Debug, Serialize, Deserialize, derive_more::Deref, derive_more::DerefMut)]
struct KnownFolder {
    #[deref]
    #[deref_mut]
    #[serde(flatten)]
    setup: FolderSetup,
    /// The name of the file that stores the folder's held patterns (patterns that it no longer has, but that still
    /// apply). They can be too large for a record.
    held: String,
    /// The time of the folder's last version, in Unix milliseconds.
    saved_at: u64,
    /// When the folder was stopped or another directory replaced it at its path, in Unix milliseconds. `None` while it
    /// is synced.
    stopped_at: Option<u64>,
}

impl KnownFolder {
    fn of(record: &SyncRecord) -> Self {
        let setup = FolderSetup { name: composed(&record.name).into_owned(), ..record.setup.clone() };
        Self { held: short_hex(&setup.path), setup, saved_at: record.time_milliseconds, stopped_at: None }
    }

    /// Returns the options, adapted for a folder that is now located at `top`.
    fn options_at(&self, top: &Path) -> SyncOptions {
        let mut options = self.options.clone();
        let old_top = self.path();
        if old_top != top {
            options.exclude = with_relative_forms(&options.exclude, &old_top);
            options.omitted = with_relative_forms(&options.omitted, &old_top);
        }
        options
    }
}

/// The options and held patterns of the earlier folders that match a new folder.
pub(super) struct RecalledOptions {
    /// The options of each matching folder, closest match first.
    pub(super) matches: Vec<SyncOptions>,
    pub(super) held: PatternMemory,
    /// Whether the folder of this name was stopped before it could apply a new number of copies.
    pub(super) has_new_copy_count: bool,
}

/// Finds the earlier options of a `new` folder among the stopped folders and the `running` ones.
///
/// Up to three records match: the latest with the same identity, the latest with the same name, and the latest with the
/// same path. So does every folder that has [`vanished`], if the new one has its files. Fails if one of them cannot be
/// read, because the folder could then send files that were excluded.
pub(super) async fn recall(deps: &SyncDeps, running: &[SyncRecord], new: &SyncRecord) -> Result<RecalledOptions> {
    follow_renames(deps).await?;
    STOPPED.list(&deps.store, &new.key_in(&STOPPED))?;
    let own = KnownFolder::of(new);
    let mut known = hashed::find(&deps.store, &own)?;
    known.extend(list_stopped(deps)?);
    known.extend(running.iter().map(KnownFolder::of));
    let latest = |is_match: &dyn Fn(&KnownFolder) -> bool| {
        known.iter().filter(|folder| is_match(folder)).max_by_key(|folder| folder.stopped_at.unwrap_or(u64::MAX))
    };
    let by_identity = latest(&|folder| own.identity.is_some() && folder.identity == own.identity);
    let by_name = latest(&|folder| !own.name.is_empty() && folder.name == own.name);
    let by_path = latest(&|folder| folder.path == own.path);
    let mut found: Vec<_> = [by_identity, by_name, by_path].into_iter().flatten().collect();
    // A hashed record has only some of the options, so it must not be the closest match.
    found.sort_by_key(|folder| folder.stopped_at == hashed::STOPPED_AT);

    let mut matches: Vec<_> = found.iter().map(|folder| folder.options_at(&new.path())).collect();
    // A directory that is recognised by its identity has not come from another disk.
    let is_recognised = by_identity.is_some_and(|folder| folder.stopped_at != hashed::STOPPED_AT);
    let candidates = if is_recognised { &[][..] } else { &known };
    for folder in vanished::moved_to(deps, candidates, &own).await? {
        // Similar files are weaker evidence than the three keys, so only what keeps data private follows them.
        let SyncOptions { exclude, encrypt, .. } = folder.options_at(&new.path());
        matches.push(SyncOptions { exclude, encrypt, ..SyncOptions::default() });
        found.push(folder);
    }
    let files: Vec<_> = found.iter().map(|folder| PatternMemoryFile::named(deps, &folder.held)).collect();
    let memories = unblock(move || files.iter().map(PatternMemoryFile::load).collect::<io::Result<Vec<_>>>()).await?;
    let has_patterns = matches.iter().chain([&new.options]).any(|options| !options.exclude.is_empty());
    let held = match memories.into_iter().flatten().reduce(PatternMemory::joined) {
        Some(held) => held,
        None if has_patterns => PatternMemory::default(),
        None => hashed::unplaced_patterns(deps, &new.name)?,
    };
    let has_new_copy_count = by_name.is_some_and(|folder| folder.has_new_copy_count);
    Ok(RecalledOptions { matches, held, has_new_copy_count })
}

/// Returns the paths, options and held patterns of the folders that had a name and were stopped after `time`, if one is
/// given, in the order in which each path was stopped.
pub(super) fn stopped_after(
    deps: &SyncDeps,
    time: Option<u64>,
) -> Result<Vec<(PathBuf, SyncOptions, PatternMemoryFile)>> {
    let is_later = |folder: &KnownFolder| time.is_none() || folder.stopped_at > time;
    let folders = list_stopped(deps)?.into_iter().filter(|folder| !folder.name.is_empty() && is_later(folder));
    Ok(folders
        .map(|folder| (folder.path(), folder.setup.options, PatternMemoryFile::named(deps, &folder.held)))
        .collect())
}

fn list_stopped(deps: &SyncDeps) -> Result<Vec<KnownFolder>> {
    let mut folders = Vec::new();
    for (_, mut folder) in STOPPED.list_readable(&deps.store, STOPPED.prefix())? {
        long_patterns::put_back(&deps.store, &mut folder)?;
        folders.push(folder);
    }
    Ok(folders)
}

/// Returns the ids of the long pattern lists that stopped folders use.
pub(super) fn long_patterns(store: &Store) -> Result<Vec<String>, StoreError> {
    let folders = STOPPED.list(store, STOPPED.prefix())?;
    Ok(folders.into_iter().filter_map(|(_, folder)| folder.setup.long_patterns).collect())
}

/// Saves the `held` patterns for a folder that is about to be synced, so that they stay in force.
pub(super) async fn hand_over(deps: &SyncDeps, record: &SyncRecord, held: PatternMemory) -> Result<()> {
    let file = PatternMemoryFile::of(deps, record);
    Ok(unblock(move || file.save(&held)).await?)
}

/// Saves the options of a folder that is stopped, or whose path now leads to another directory.
pub(super) async fn remember(deps: &SyncDeps, record: &SyncRecord) -> Result<()> {
    let all = STOPPED.list_readable(&deps.store, STOPPED.prefix())?;
    // The order of the records must not depend on the clock.
    let stopped_at =
        all.iter().filter_map(|(_, folder)| Some(folder.stopped_at? + 1)).fold(now_milliseconds(), u64::max);
    let key = Bytes::from([&record.key_in(&STOPPED)[..], &stopped_at.to_be_bytes()].concat());
    let held = short_hex(&key);
    let mut new = KnownFolder { held, stopped_at: Some(stopped_at), ..KnownFolder::of(record) };
    long_patterns::take_out(&deps.store, &mut new).await?;

    let source = PatternMemoryFile::of(deps, record);
    let target = PatternMemoryFile::named(deps, &new.held);
    unblock(move || source.copy_to(&target)).await?;

    let mut changes = vec![(key, Some(STOPPED.encode(&new)))];
    let mut outdated_files = Vec::new();
    let newest_first = all.into_iter().rev().filter(|(_, old)| old.path == new.path);
    for (place, (key, old)) in newest_first.enumerate() {
        if place + 1 >= MAX_PER_PATH || old.name == new.name && old.identity == new.identity {
            changes.push((key, None));
            outdated_files.push(PatternMemoryFile::named(deps, &old.held));
        }
    }
    deps.store.change_records(changes).await?;
    Ok(unblock(move || outdated_files.iter().try_for_each(PatternMemoryFile::remove)).await?)
}

/// Updates the name of each stopped folder whose stored folder was renamed with `mv`.
async fn follow_renames(deps: &SyncDeps) -> Result<()> {
    for (key, mut folder) in STOPPED.list_readable(&deps.store, STOPPED.prefix())? {
        let shared = deps.fs.names().writable(&folder.name);
        // A rename that predates the folder's last version applied to an earlier folder with the same name.
        let renamed = shared.timelines().iter().filter(|line| {
            line.current().time_milliseconds >= folder.saved_at
                && !line.is_active()
                && deps.catalogue.rename_of(line).is_some()
        });
        if let Some(line) = renamed.min_by_key(|line| line.current().time_milliseconds)
            && let Some(current) = deps.fs.names().renamed_to(line).await
        {
            // A hashed record under the old name would otherwise apply to the next folder of that name.
            deps.store.remove_record(hashed::key(folder.name.as_bytes())).await?;
            let name = composed(&current.name.unwrap_or_default()).into_owned();
            super::verify::follow_rename(&deps.store, &folder.name, &name).await?;
            folder.name = name;
            folder.saved_at = current.time_milliseconds;
            STOPPED.put(&deps.store, &key, &folder).await?;
        }
    }
    Ok(())
}

/// Follows renames as they happen, because the catalogue forgets an old name after the trash period. Never returns.
pub(super) async fn watch_renames(deps: SyncDeps) {
    let mut changes = deps.catalogue.changes(None).await.expect("only a replay can fail");
    deps.catalogue.caught_up().await;
    loop {
        if let Err(error) = follow_renames(&deps).await {
            tracing::warn!(%error, "cannot check whether the name of a stopped folder has changed");
        }
        let removal = async {
            while let Some(Ok(change)) = changes.next().await
                && change.event != ChangeKind::Removed
            {}
        };
        // The timeout finds a rename whose note has arrived later than the removal of the old name.
        let _either = timeout(REST_INTERVAL, removal).await;
        sleep(RENAME_PAUSE).await;
    }
}
