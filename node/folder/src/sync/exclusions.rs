//! Decides which exclusions a folder has beyond those of its last command: earlier patterns that the command omitted,
//! the patterns of its stored versions, and those of the synced folders inside it.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_content::scanner::{FolderFilter, InnerFolder, PatternMemory, with_held_patterns};
use p2p_node_platform::canonicalize;
use p2p_node_util::{boxed, lock};
use p2p_node_vfs::SyncedSource;
use p2p_protocol::catalogue::Timeline;

use super::{
    EarlierPatterns, FolderCondition, FolderSyncError, HoldCause, Result, SyncCommand, SyncDecision, SyncDeps,
    SyncOptions, SyncService, known, memory_file::PatternMemoryFile,
};

/// What a running or stopped folder keeps from being sent.
struct FolderExclusions {
    patterns: Vec<String>,
    memory: PatternMemoryFile,
    encrypts: bool,
    is_stopped: bool,
}

impl SyncDeps {
    /// Returns the synced folders at or below `top` that restrict what a version of `top` may contain. Those
    /// that were stopped by the time `forgot_at` do not count. Blocks.
    fn inner_folders(&self, top: &Path, is_encrypted: bool, forgot_at: Option<u64>) -> Result<Vec<InnerFolder>> {
        let mut known = BTreeMap::new();
        for (path, options, memory) in known::stopped_after(self, forgot_at)? {
            let SyncOptions { exclude: patterns, encrypt: encrypts, .. } = options;
            known.insert(path, FolderExclusions { patterns, memory, encrypts, is_stopped: true });
        }
        for SyncedSource { path, exclude: patterns, is_encrypted: encrypts, .. } in self.fs.names().synced_sources() {
            let memory = PatternMemoryFile::at(self, &path);
            known.insert(path, FolderExclusions { patterns, memory, encrypts, is_stopped: false });
        }
        let mut inner = Vec::new();
        for (place, FolderExclusions { mut patterns, memory, encrypts, is_stopped }) in known {
            patterns.retain(|pattern| !pattern.is_empty());
            let held = memory.load().map(|memory| memory.unwrap_or_default().holds_only());
            let may_exclude = !patterns.is_empty() || !held.as_ref().is_ok_and(PatternMemory::is_empty);
            // The disk of a folder that restricts nothing is not touched, because it may be asleep or hung.
            let Some(path) = (encrypts || may_exclude).then(|| names_below(top, &place)).flatten() else { continue };
            let is_left_out = encrypts && !is_encrypted && !path.is_empty();
            if is_left_out || may_exclude {
                let held = held.map_err(|why| io::Error::other(format!("{}: {why}", place.display())))?;
                inner.push(InnerFolder { path, patterns, held, is_left_out, is_stopped });
            }
        }
        Ok(inner)
    }

    /// Gives `filter` all configured exclusions of the synced folder at `top`. Blocks.
    pub(super) fn configure(&self, filter: &FolderFilter, options: &SyncOptions, top: &Path) -> io::Result<()> {
        let inner = self.inner_folders(top, options.encrypt, options.forgot_at);
        let mut inner = inner.map_err(io::Error::other)?;
        inner.retain(|folder| !folder.path.is_empty());
        filter.set_inner(&inner, top);
        filter.set_given(&options.exclude, top);
        filter.set_repeated(options.repeated_patterns().as_deref(), top);
        Ok(())
    }

    /// Returns the patterns that the current versions of `name` store, as the options of earlier folders.
    pub(super) async fn options_of_versions(&self, name: &str) -> Result<Vec<SyncOptions>> {
        let mut all = Vec::new();
        for head in self.fs.names().named(name).active().map(Timeline::current) {
            if self.fs.names().open_version(head.clone()).is_ok() {
                all.push(SyncOptions {
                    exclude: self.fs.names().stored_patterns(head).await?,
                    ..SyncOptions::default()
                });
            }
        }
        all.retain(|options| !options.exclude.is_empty());
        Ok(all)
    }
}

/// Returns the path of the existing directory `inner` relative to `top`, if it is at or below it. Blocks.
fn names_below(top: &Path, inner: &Path) -> Option<Vec<String>> {
    let inner = canonicalize(inner).ok()?;
    let inside = inner.strip_prefix(canonicalize(top).ok()?).ok()?;
    Some(inside.iter().map(|name| name.to_string_lossy().into_owned()).collect())
}

impl SyncService {
    /// Returns the synced folders at or below `top` whose exclusions an add of `top` must respect.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    #[boxed]
    pub async fn inner_folders(
        &self,
        top: PathBuf,
        is_encrypted: bool,
        forgets_stopped: bool,
    ) -> Result<Vec<InnerFolder>> {
        let deps = self.deps.clone();
        let forgot_at = forgets_stopped.then(now_milliseconds);
        let finding = tokio::task::spawn_blocking(move || deps.inner_folders(&top, is_encrypted, forgot_at));
        finding.await.map_err(|_| FolderSyncError::Stopped)?
    }

    /// Sets the command's exclude patterns to those that the folder will have from now on. Returns the earlier patterns
    /// that the command did not repeat.
    pub(super) fn give_patterns(&self, path: &Path, command: &mut SyncCommand) -> Result<Vec<String>> {
        let view = lock(&self.folders).get(path).map(|folder| folder.view.borrow().clone());
        let asks_about_omitted = match view.ok_or(FolderSyncError::Stopped)?.describe(&self.deps.fs).condition {
            FolderCondition::Withholds(withheld) => withheld.cause == HoldCause::Omitted,
            condition => matches!(condition, FolderCondition::InStep),
        };
        let mut folders = lock(&self.folders);
        let folder = folders.get_mut(path).ok_or(FolderSyncError::Stopped)?;
        let earlier = folder.record().setup.options;
        let confirms = command.decision == SyncDecision::Confirm;
        if confirms
            && asks_about_omitted
            && let Some(repeated) = earlier.repeated_patterns()
        {
            command.decision = SyncDecision::Scan;
            if command.options.exclude.is_empty() {
                command.options.exclude = repeated;
            }
        }
        let ended = earlier.patterns_ended_by(&command.options);
        command.options.forgot_at = command.options.forgets_patterns().then(now_milliseconds);
        let SyncOptions { exclude: given, omitted, .. } = &mut command.options;
        omitted.clear();
        match command.earlier_patterns {
            _ if ended.is_empty() => {}
            EarlierPatterns::Hold | EarlierPatterns::Ask if confirms => command.earlier_patterns = EarlierPatterns::End,
            EarlierPatterns::Hold => {
                // Ending an exception excludes more, so it needs no confirmation.
                *omitted = Vec::from_iter(ended.iter().filter(|pattern| !pattern.starts_with('!')).cloned());
                if !omitted.is_empty() {
                    *given = with_held_patterns(&earlier.exclude, given);
                }
            }
            EarlierPatterns::Keep => *given = earlier.patterns_with(given),
            EarlierPatterns::Ask => *given = earlier.patterns_narrowed_by(given),
            EarlierPatterns::End => {}
        }
        if !given.is_empty() {
            folder.last_given.clone_from(given);
        }
        Ok(ended)
    }
}
