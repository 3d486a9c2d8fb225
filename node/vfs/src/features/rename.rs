//! Renames a name together with its history.
//!
//! A rename publishes the retained versions under the new name, and removes the old name last. Changes from a machine
//! that did not know of the rename are forwarded to the new name. A name that is moved into a folder cannot take its
//! history along.

use std::{collections::HashSet, time::Duration};

use p2p_node_util::boxed;
use p2p_protocol::catalogue::{Publication, Timeline};
use tokio::time::timeout;

use crate::{
    Fs, Result,
    error::FsError,
    trees::{EditableTree, TreeEdit, confirm_root},
    writer::commit::{CopyWait, EditSource, Receipt, VersionRemark},
};

/// How long the holder of one name's lock waits for another name's lock. Two names that were swapped could otherwise
/// deadlock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

impl Fs {
    /// Moves a name's versions, snapshots and policy to the unused `name`. Returns the receipts for the new name and
    /// for the removal of the old name.
    ///
    /// # Errors
    /// Fails if the old name has another writer or a conflict. After [`FsError::Changed`] both names may exist.
    #[boxed]
    pub async fn rename(&self, tree: &EditableTree, name: &str) -> Result<[Receipt; 2]> {
        self.check_movable(tree)?;
        let name = self.valid_name(name)?;
        let catalogue = &self.deps.catalogue;
        self.check_joined().await?;
        self.refresh(&[tree.name.clone(), name.clone()]).await;
        // A quorum read does not fetch snapshots, so also wait for the catalogue sync.
        catalogue.caught_up().await;
        if self.past().is_being_revised(&tree.name) {
            return Err(FsError::BeingErased(tree.name.clone()));
        }
        let job = self.begin_job(CopyWait::default().replication(tree.head.replicas)).await?;
        confirm_root(&self.nodes(tree), tree.root(), &job).await?;
        let report = job.finish().await?;

        let volume = self.volume(&name);
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let target = catalogue.writable(&name);
        if target.active().next().is_some() {
            return Err(FsError::Exists(name));
        }
        let shared = catalogue.writable(&tree.name);
        let line = shared.timeline_of(&tree.head).filter(|line| line.is_active());
        let line = line.ok_or_else(|| FsError::Changed(tree.name.clone()))?;
        let moved = self.open_version(line.current().clone())?;
        self.check_movable(&moved)?;
        self.end_copy_settings(&target).await?;
        self.past().carry_device_files(&tree.name, &name).await?;
        let current = catalogue.publish_history(line, &name, self.past().policy_of(line)).await?;
        self.past().begin_retention(&name).await?;
        if let Some(renamed) = catalogue.writable(&name).timeline_of(&current)
            && catalogue.copy_setting(line).is_some()
        {
            catalogue.set_copies(renamed, Some(current.replicas)).await?;
        }
        if let Err(error) = self.past().carry_trash(line.current(), &current).await {
            tracing::warn!(%error, "cannot move the deleted files to the new name, so they remain under the old one");
        }
        drop(publisher);

        // Confirm the new name and the rename note first, so that a machine that learns of the removal can find both.
        let note = catalogue.note_rename(line, &current).await?;
        let arrival = self.confirm(Receipt { report: Some(report), ..Receipt::of(current) }, CopyWait::default()).await;
        self.confirm(Receipt::of(note), CopyWait::default()).await;
        Ok([arrival, self.remove_moved(&moved).await?])
    }

    fn check_movable(&self, EditableTree { name, head, .. }: &EditableTree) -> Result<()> {
        self.check_limited_top(head)?;
        self.check_claim(head, None)?;
        if head.lineage.has_state {
            return Err(FsError::MovesTwoWay(name.clone()));
        }
        if !self.others(head).is_empty() {
            return Err(FsError::MovesConflict(name.clone()));
        }
        Ok(())
    }

    /// Checks that a command can move a whole name into a folder, which leaves its earlier versions behind.
    ///
    /// # Errors
    /// Fails if it has another writer or a conflict, or if it has earlier versions and there is no trash to keep them.
    pub fn check_whole_move(&self, tree: &EditableTree) -> Result<Option<VersionRemark>> {
        self.check_movable(tree)?;
        let shared = self.writable(&tree.name);
        let has_history = shared.timeline_of(&tree.head).is_some_and(|line| line.versions().len() > 1);
        if has_history && (!self.shares_names() || self.deps.trash_period.is_zero()) {
            return Err(FsError::MovesHistory(tree.name.clone()));
        }
        Ok(has_history.then(|| VersionRemark::HistoryStays(tree.name.clone())))
    }

    /// Like [`check_whole_move`](Self::check_whole_move), for a drive. A drive cannot show a warning, so the move is
    /// refused if it would discard more history than the last day's edits.
    ///
    /// # Errors
    /// Also [`FsError::EndsHistory`].
    pub fn check_silent_move(&self, tree: &EditableTree) -> Result<()> {
        self.check_whole_move(tree)?;
        let shared = self.writable(&tree.name);
        let Some(line) = shared.timeline_of(&tree.head) else { return Ok(()) };
        let is_count_chosen = self.past().policy_of(line).keep.is_some();
        let lasting = line.versions().iter().filter(|old| is_count_chosen || !old.terms().is_edit);
        let (periodic, _) = self.deps.catalogue.snapshots_by_purpose(line);
        if lasting.chain(&periodic).any(|old| old.is_content() && old.size > 0 && old.root != tree.head.root) {
            return Err(FsError::EndsHistory(tree.name.clone()));
        }
        Ok(())
    }

    /// Follows the renames of `line`, and returns the current version under the final name, unless that name was
    /// removed.
    pub async fn renamed_to(&self, line: &Timeline) -> Option<Publication> {
        let last = self.last_of_renames(line).await?;
        (last.is_active() && self.deps.catalogue.rename_of(line).is_some()).then(|| last.current().clone())
    }

    /// Follows the renames of `line` to the final timeline. Returns `None` if a rename leads to an unknown timeline.
    pub(crate) async fn last_of_renames(&self, line: &Timeline) -> Option<Timeline> {
        let catalogue = &self.deps.catalogue;
        let mut line = line.clone();
        let mut followed = HashSet::new();
        loop {
            // Ask for the rename note, because a catalogue sync may deliver the removal before it.
            for entry in catalogue.rename_entries(&line) {
                self.deps.catalogue_sync.refresh(&entry).await;
            }
            let Some(note) = catalogue.rename_of(&line) else { return Some(line) };
            if !followed.insert(note.version_key()) {
                return None;
            }
            self.deps.catalogue_sync.refresh(&note.label).await;
            line = catalogue.writable(&note.label).timeline_of(&note)?.clone();
            if line.is_active() {
                return Some(line);
            }
        }
    }

    /// Moves this machine's pins to the new names of renamed folders. Otherwise the pins would receive no further
    /// versions.
    pub(crate) async fn move_renamed_pins(&self) -> Result<()> {
        for pinned in self.deps.pin.pinned_names()? {
            let shared = self.deps.catalogue.shared(&pinned.subject());
            // A pin is inherited by a folder that replaces a removed one, and either folder may have been renamed.
            for version in [Some(&pinned), shared.follow(&pinned)] {
                if let Some(line) = version.and_then(|version| shared.timeline_of(version))
                    && !line.is_active()
                    && let Some(renamed) = self.renamed_to(line).await
                {
                    if let Err(error) = self.deps.pin.follow_rename(&pinned, renamed).await {
                        tracing::warn!(%error, "cannot move the pin of {} to its new name", pinned.label);
                    }
                    break;
                }
            }
        }
        Ok(())
    }

    /// Applies to `tree` the changes that were made under its previous name. The caller holds the lock of the previous
    /// name.
    pub(crate) async fn forward_edits(
        &self,
        tree: &EditableTree,
        groups: &[Vec<TreeEdit>],
        source: EditSource<'_>,
    ) -> Result<Receipt> {
        let volume = self.volume(&tree.name);
        let mut publisher = timeout(LOCK_TIMEOUT, volume.publisher.lock()).await.map_err(|_| FsError::Busy)?;
        Box::pin(volume.commit_edits(&mut publisher, tree, groups, CopyWait::default(), source.forwarded())).await
    }
}
