//! Renames a name together with its history.
//!
//! A rename publishes the retained versions under the new name, and removes the old name last. Changes from a machine
//! that did not know of the rename are forwarded to the new name. A name that is moved into a folder cannot take its
//! history along.

use p2p_node_util::boxed;

use super::History;
use crate::{
    Result,
    error::FsError,
    names::opening::EditableTree,
    trees::{CopyWait, confirm_root},
    writer::receipt::{Receipt, VersionRemark},
};

impl History {
    /// Moves a name's versions, snapshots and policy to the unused `name`. Returns the receipts for the new name and
    /// for the removal of the old name.
    ///
    /// # Errors
    /// Fails if the old name has another writer or a conflict. After [`FsError::Changed`] both names may exist.
    #[boxed]
    pub async fn rename(&self, tree: &EditableTree, name: &str) -> Result<[Receipt; 2]> {
        self.check_movable(tree)?;
        let name = self.writer().valid_name(name)?;
        let catalogue = &self.deps.catalogue;
        self.names().check_joined().await?;
        self.names().refresh(&[tree.name.clone(), name.clone()]).await;
        // A quorum read does not fetch snapshots, so also wait for the catalogue sync.
        catalogue.caught_up().await;
        if self.is_being_revised(&tree.name) {
            return Err(FsError::BeingErased(tree.name.clone()));
        }
        let job = self.trees().begin_job(CopyWait::default().replication(tree.head.replicas)).await?;
        confirm_root(&self.trees().nodes(tree), tree.root(), &job).await?;
        let report = job.finish().await?;

        let volume = self.writer().volume(&name);
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let target = catalogue.writable(&name);
        if target.active().next().is_some() {
            return Err(FsError::Exists(name));
        }
        let shared = catalogue.writable(&tree.name);
        let line = shared.timeline_of(&tree.head).filter(|line| line.is_active());
        let line = line.ok_or_else(|| FsError::Changed(tree.name.clone()))?;
        let moved = self.names().open_version(line.current().clone())?;
        self.check_movable(&moved)?;
        self.writer().end_copy_settings(&target).await?;
        self.writer().carry_device_files(&tree.name, &name).await?;
        let current = catalogue.publish_history(line, &name, self.names().policy_of(line)).await?;
        self.begin_retention(&name).await?;
        if let Some(renamed) = catalogue.writable(&name).timeline_of(&current)
            && catalogue.copy_setting(line).is_some()
        {
            catalogue.set_copies(renamed, Some(current.replicas)).await?;
        }
        if let Err(error) = self.carry_trash(line.current(), &current).await {
            tracing::warn!(%error, "cannot move the deleted files to the new name, so they remain under the old one");
        }
        drop(publisher);

        // Confirm the new name and the rename note first, so that a machine that learns of the removal can find both.
        let note = catalogue.note_rename(line, &current).await?;
        let arrival =
            self.writer().confirm(Receipt { report: Some(report), ..Receipt::of(current) }, CopyWait::default()).await;
        self.writer().confirm(Receipt::of(note), CopyWait::default()).await;
        Ok([arrival, self.writer().remove_moved(&moved).await?])
    }

    fn check_movable(&self, EditableTree { name, head, .. }: &EditableTree) -> Result<()> {
        self.names().check_limited_top(head)?;
        self.names().check_claim(head, None)?;
        if head.lineage.has_state {
            return Err(FsError::MovesTwoWay(name.clone()));
        }
        if !self.names().others(head).is_empty() {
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
        let shared = self.names().writable(&tree.name);
        let has_history = shared.timeline_of(&tree.head).is_some_and(|line| line.versions().len() > 1);
        if has_history && (!self.names().shares_names() || self.deps.trash_period.is_zero()) {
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
        let shared = self.names().writable(&tree.name);
        let Some(line) = shared.timeline_of(&tree.head) else { return Ok(()) };
        let is_count_chosen = self.names().policy_of(line).keep.is_some();
        let lasting = line.versions().iter().filter(|old| is_count_chosen || !old.terms().is_edit);
        let (periodic, _) = self.deps.catalogue.snapshots_by_purpose(line);
        if lasting.chain(&periodic).any(|old| old.is_content() && old.size > 0 && old.root != tree.head.root) {
            return Err(FsError::EndsHistory(tree.name.clone()));
        }
        Ok(())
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
                    && let Some(renamed) = self.names().renamed_to(line).await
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
}
