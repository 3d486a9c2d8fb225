//! Removes and restores whole names.
//!
//! These operations work on every machine, regardless of any writer's claim on the name.

use std::time::Duration;

use p2p_node_cluster::names::catalogue::PublishError;
use p2p_node_content::inspect::{ContentPathForm, ReadError, RestoreChoice};
use p2p_node_store::RecordKind;
use p2p_node_util::{boxed, plain_text::unicode_forms};
use p2p_protocol::{
    PeerId,
    catalogue::{Publication, WriterKind},
};

use super::History;
use crate::{
    Result,
    error::FsError,
    names::opening::EditableTree,
    records::name_key,
    trees::{CopyWait, TreePath},
    writer::receipt::{Receipt, VersionRemark},
};

/// What a reference given for removal resolves to.
#[derive(Clone, Debug)]
pub enum RemovalTarget {
    /// The current versions of whole timelines.
    Whole(Vec<Publication>),
    /// A path inside a name.
    Path(Box<EditableTree>, TreePath),
}

impl History {
    /// Looks up what removing `reference` would remove. With `now`, it also matches content in the trash.
    ///
    /// # Errors
    /// Fails if it matches nothing that this machine may remove, or is ambiguous.
    #[boxed]
    pub async fn find_to_remove(&self, reference: &str, now: bool) -> Result<RemovalTarget> {
        let inspect = &self.deps.inspect;
        let is_inside = |reference: &str| matches!(inspect.reference_form(reference), Ok(ContentPathForm::Inside));
        self.writer().prepare_read(reference, false).await?;
        let reference = &inspect.disambiguate(reference).await?;
        self.names().refresh_whole(reference).await;
        let find = || inspect.entries_to_remove(reference, now);
        if is_inside(reference) {
            let found = async {
                let (tree, path) = self.writer().resolve_tree(reference).await?;
                let path = self.trees().locate_entry(&tree, &path).await?.path;
                Ok(RemovalTarget::Path(Box::new(tree), path))
            };
            match found.await {
                // The reference may also be `MACHINE/NAME` for a name in the trash, so fall through.
                Err(_) if !matches!(find(), Err(ReadError::PathNotAllowed(_))) => {}
                found => return found,
            }
        }
        match self.names().find_after_catalogue_sync(reference, find).await {
            // An archive may still hold versions of a name that has left the trash.
            Err(ReadError::UnknownName(_)) if now && !self.held(Some(reference))?.is_empty() => {
                let shared = self.names().writable(reference);
                Ok(RemovalTarget::Whole(shared.timelines().iter().map(|line| line.current().clone()).collect()))
            }
            found => Ok(RemovalTarget::Whole(found?)),
        }
    }

    /// Moves the timeline of `current` to the trash, including this machine's acknowledged writes. With `now`, this
    /// machine's versions are withdrawn immediately, also under the folder's former names, and its pin is removed.
    ///
    /// # Errors
    /// Fails if it was removed already, or if the store fails.
    #[boxed]
    pub async fn remove(&self, current: Publication, now: bool) -> Result<Receipt> {
        self.names().check_limited_top(&current)?;
        if now {
            self.release_held(&current.subject(), &|_| true).await?;
        }
        let Some(name) = current.name.clone() else { return self.withdraw(current, now).await };
        let mut remarks = Vec::new();
        // The former names go first, because a command that is repeated after a crash finds them through this one.
        if let Some(line) = self.names().writable(&name).timeline_of(&current).filter(|_line| now) {
            let staying = self.drop_former_names(&self.names().folder_of(line).await.former, u64::MAX).await?;
            remarks.extend(staying.into_keys().map(VersionRemark::FormerNameStays));
        }
        let volume = self.writer().volume(&name);
        let mut publisher = volume.publisher.lock().await;
        // A journal that cannot be published must not block the removal. Its files are saved under another name.
        let _stuck = volume.publish_earlier_writes(&mut publisher).await;
        let withdraw = self.withdraw(current, now);
        let receipt = if now { self.with_way_back(&name, withdraw).await? } else { withdraw.await? };
        self.deps.store.remove_records(&name_key(RecordKind::Date, &name, &[])).await?;
        self.deps.store.remove_records(&name_key(RecordKind::Rewrites, &name, &[])).await?;
        Ok(Receipt { remarks, ..receipt })
    }

    async fn withdraw(&self, current: Publication, now: bool) -> Result<Receipt> {
        let removal = self.writer().publish_removal(current, now).await?;
        if now {
            self.deps.pin.unpin_timeline(&removal).await.map_err(|why| FsError::Pin(why.to_string()))?;
            self.ask_for_overwrite().await;
        }
        Ok(self.writer().confirm(Receipt::of(removal), CopyWait::default()).await)
    }

    /// Returns how long this machine keeps the content after `removal`, which is a trash marker or a final removal.
    pub fn kept_after(&self, removal: &Publication) -> Duration {
        if removal.removed { self.deps.grace_period } else { self.deps.trash_period }
    }

    /// Returns the versions that restoring `reference` would bring back. Unnamed content is also found by its label.
    ///
    /// # Errors
    /// Fails if it matches nothing that this machine may restore, or is ambiguous.
    #[boxed]
    pub async fn find_to_restore(&self, reference: &str) -> Result<Vec<Publication>> {
        self.writer().prepare_read(reference, false).await?;
        self.names().refresh_whole(reference).await;
        let found =
            self.names().find_after_catalogue_sync(reference, || self.deps.inspect.entries_to_restore(reference)).await;
        if matches!(found, Err(ReadError::NoVersion { .. }))
            && let Some((dropped, _)) = self.find_dropped(reference)?
        {
            return Ok(vec![dropped]);
        }
        let why = match found {
            Ok(RestoreChoice::Versions(mut versions)) => {
                for version in &mut versions {
                    let shared = self.deps.catalogue.shared(&version.subject());
                    if let Some(line) = shared.timeline_of(version)
                        && !line.is_active()
                        && line.current() == version
                    {
                        *version = self.content_in_trash(line).await;
                    }
                }
                return Ok(versions);
            }
            Ok(RestoreChoice::NotRemoved(name)) => return Err(PublishError::NotRemoved(name).into()),
            Err(why @ (ReadError::UnknownName(_) | ReadError::InTrash(_) | ReadError::OnlyLabel { .. })) => why,
            Err(why) => return Err(why.into()),
        };
        let (forms, trashed) = (unicode_forms(reference), self.names().trashed().await);
        let mut marks =
            trashed.iter().map(|line| line.current()).filter(|mark| mark.name.is_none() && forms.contains(&mark.label));
        let first = marks.next().ok_or(why)?;
        if marks.any(|other| other.root != first.root) {
            return Err(FsError::SeveralInTrash(reference.to_owned()));
        }
        Ok(vec![first.clone()])
    }

    /// Makes the content of `version` current again. Its chunks are renewed rather than just checked, because otherwise
    /// the first chunks could be freed while the last are being checked.
    ///
    /// # Errors
    /// Fails if a chunk is lost, or if the version is no longer retained.
    #[boxed]
    pub async fn restore(&self, mut version: Publication) -> Result<Receipt> {
        self.writer().check_limited_restore(&version).await?;
        // Keep the name's current number of copies if it was raised after this version.
        let shared = self.deps.catalogue.shared(&version.subject());
        let heads = shared.timeline_of(&version).into_iter().flat_map(|line| line.heads());
        version.replicas = heads.map(|head| head.replicas).fold(version.replicas, u8::max);
        let mut heads = shared.timeline_of(&version).into_iter().flat_map(|line| line.heads());
        let synced = heads.find(|head| head.writer_kind() == Some(WriterKind::Sync));
        let folder = synced.map(|head| self.names().synced_source(head).map(|source| source.path));
        self.names().renew(&version, |_| true).await?;
        let volume = self.writer().volume(version.name.as_deref().unwrap_or_default());
        if let Some(line) = shared.timeline_of(&version).filter(|line| crate::writer::two_way::is_two_way(line)) {
            if !line.is_active() {
                let restored = self.deps.catalogue.restore(line.current().clone()).await?;
                // The trash marker describes only one head. Restoring its tree would undo the other heads' saves, so
                // merge them.
                if restored.lineage.has_state && restored.root == version.root {
                    let _merger_tries_again = volume.join_heads().await;
                    let current =
                        self.writer().two_way_versions(&volume.name).map_or(restored, |all| all.current().clone());
                    return Ok(self.writer().confirm(Receipt::of(current), CopyWait::default()).await);
                }
            }
            return Ok(self.writer().confirm(volume.restore_two_way(version).await?, CopyWait::default()).await);
        }
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let restored = self.deps.catalogue.restore(version).await?;
        drop(publisher);
        let mut remarks = Vec::from_iter(self.deps.inspect.namesake_warning(&restored).map(VersionRemark::Ambiguous));
        remarks.extend(folder.map(VersionRemark::FolderStays));
        remarks.extend(self.names().is_unsealed(&restored).then_some(VersionRemark::Unsealed));
        Ok(self.writer().confirm(Receipt { remarks, ..Receipt::of(restored) }, CopyWait::default()).await)
    }

    /// Republishes the heads that the `leaving` machines published, because locking those machines out would undo their
    /// changes.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn adopt_heads(&self, leaving: impl Fn(&PeerId) -> bool) -> Result<()> {
        self.deps.inspect.wait_for_catalogue().await;
        Ok(self.deps.catalogue.adopt_heads(leaving).await?)
    }
}
