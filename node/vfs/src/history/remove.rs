//! Removes and restores whole names, and releases their claims.
//!
//! These operations work on every machine, regardless of any writer's claim on the name.

use std::time::Duration;

use p2p_node_cluster::names::catalogue::PublishError;
use p2p_node_content::inspect::{ContentPathForm, ReadError, RestoreChoice};
use p2p_node_store::RecordKind;
use p2p_node_util::{boxed, plain_text::unicode_forms};
use p2p_protocol::{
    PeerId,
    catalogue::{Publication, SoleWriter, WriterKind},
};

use crate::{
    Fs, Result,
    error::FsError,
    names::claim::LOCK_CLAIM,
    records::name_key,
    trees::{EditableTree, TreePath},
    writer::commit::{CopyWait, Receipt, VersionRemark},
};

/// What a reference given for removal resolves to.
#[derive(Clone, Debug)]
pub enum RemovalTarget {
    /// The current versions of whole timelines.
    Whole(Vec<Publication>),
    /// A path inside a name.
    Path(Box<EditableTree>, TreePath),
}

impl Fs {
    /// Looks up what removing `reference` would remove. With `now`, it also matches content in the trash.
    ///
    /// # Errors
    /// Fails if it matches nothing that this machine may remove, or is ambiguous.
    #[boxed]
    pub async fn find_to_remove(&self, reference: &str, now: bool) -> Result<RemovalTarget> {
        let inspect = &self.deps.inspect;
        let is_inside = |reference: &str| matches!(inspect.reference_form(reference), Ok(ContentPathForm::Inside));
        self.prepare_read(reference, false).await?;
        let reference = &inspect.disambiguate(reference).await?;
        self.refresh_whole(reference).await;
        let find = || inspect.entries_to_remove(reference, now);
        if is_inside(reference) {
            let found = async {
                let (tree, path) = self.resolve_tree(reference).await?;
                let path = self.locate_entry(&tree, &path).await?.path;
                Ok(RemovalTarget::Path(Box::new(tree), path))
            };
            match found.await {
                // The reference may also be `MACHINE/NAME` for a name in the trash, so fall through.
                Err(_) if !matches!(find(), Err(ReadError::PathNotAllowed(_))) => {}
                found => return found,
            }
        }
        match self.find_after_catalogue_sync(reference, find).await {
            // An archive may still hold versions of a name that has left the trash.
            Err(ReadError::UnknownName(_)) if now && !self.past().held(Some(reference))?.is_empty() => {
                let shared = self.writable(reference);
                Ok(RemovalTarget::Whole(shared.timelines().iter().map(|line| line.current().clone()).collect()))
            }
            found => Ok(RemovalTarget::Whole(found?)),
        }
    }

    /// Moves the timeline of `current` to the trash, including this machine's acknowledged writes. With `now`, this
    /// machine's versions are withdrawn immediately, and its pin is removed.
    ///
    /// # Errors
    /// Fails if it was removed already, or if the store fails.
    #[boxed]
    pub async fn remove(&self, current: Publication, now: bool) -> Result<Receipt> {
        self.check_limited_top(&current)?;
        if now {
            self.past().release_held(&current.subject(), &|_| true).await?;
        }
        let Some(name) = current.name.clone() else { return self.withdraw(current, now).await };
        let volume = self.volume(&name);
        let mut publisher = volume.publisher.lock().await;
        // A journal that cannot be published must not block the removal. Its files are saved under another name.
        let _stuck = volume.publish_earlier_writes(&mut publisher).await;
        let withdraw = self.withdraw(current, now);
        let receipt = if now { self.past().with_way_back(&name, withdraw).await? } else { withdraw.await? };
        self.deps.store.remove_records(&name_key(RecordKind::Date, &name, &[])).await?;
        self.deps.store.remove_records(&name_key(RecordKind::Rewrites, &name, &[])).await?;
        Ok(receipt)
    }

    pub(crate) async fn withdraw(&self, current: Publication, now: bool) -> Result<Receipt> {
        let catalogue = &self.deps.catalogue;
        let removed = if !self.shares_names() {
            catalogue.remove(current.key()).await?
        } else if now || self.deps.trash_period.is_zero() {
            catalogue.remove_now(current).await?
        } else {
            catalogue.move_to_trash(current).await?
        };
        if now {
            self.deps.pin.unpin_timeline(&removed).await.map_err(|why| FsError::Pin(why.to_string()))?;
            self.ask_for_erasure().await;
        }
        Ok(self.confirm(Receipt::of(removed), CopyWait::default()).await)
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
        self.prepare_read(reference, false).await?;
        self.refresh_whole(reference).await;
        let found = self.find_after_catalogue_sync(reference, || self.deps.inspect.entries_to_restore(reference)).await;
        if matches!(found, Err(ReadError::NoVersion { .. }))
            && let Some((dropped, _)) = self.past().find_dropped(reference)?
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
                        *version = self.past().content_in_trash(line).await;
                    }
                }
                return Ok(versions);
            }
            Ok(RestoreChoice::NotRemoved(name)) => return Err(PublishError::NotRemoved(name).into()),
            Err(why @ (ReadError::UnknownName(_) | ReadError::InTrash(_) | ReadError::OnlyLabel { .. })) => why,
            Err(why) => return Err(why.into()),
        };
        let (forms, trashed) = (unicode_forms(reference), self.trashed().await);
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
        self.check_limited_restore(&version).await?;
        // Keep the name's current number of copies if it was raised after this version.
        let shared = self.deps.catalogue.shared(&version.subject());
        let heads = shared.timeline_of(&version).into_iter().flat_map(|line| line.heads());
        version.replicas = heads.map(|head| head.replicas).fold(version.replicas, u8::max);
        let mut heads = shared.timeline_of(&version).into_iter().flat_map(|line| line.heads());
        let synced = heads.find(|head| head.writer_kind() == Some(WriterKind::Sync));
        let folder = synced.map(|head| self.synced_source(head).map(|source| source.path));
        self.renew(&version, |_| true).await?;
        let volume = self.volume(version.name.as_deref().unwrap_or_default());
        if let Some(line) = shared.timeline_of(&version).filter(|line| crate::writer::two_way::is_two_way(line)) {
            if !line.is_active() {
                let restored = self.deps.catalogue.restore(line.current().clone()).await?;
                // The trash marker describes only one head. Restoring its tree would undo the other heads' saves, so
                // merge them.
                if restored.lineage.has_state && restored.root == version.root {
                    let _merger_tries_again = volume.join_heads().await;
                    let current = self.two_way_versions(&volume.name).map_or(restored, |all| all.current().clone());
                    return Ok(self.confirm(Receipt::of(current), CopyWait::default()).await);
                }
            }
            return Ok(self.confirm(volume.restore_two_way(version).await?, CopyWait::default()).await);
        }
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let restored = self.deps.catalogue.restore(version).await?;
        drop(publisher);
        let mut remarks = Vec::from_iter(self.deps.inspect.namesake_warning(&restored).map(VersionRemark::Ambiguous));
        remarks.extend(folder.map(VersionRemark::FolderStays));
        remarks.extend(self.is_unsealed(&restored).then_some(VersionRemark::Unsealed));
        Ok(self.confirm(Receipt { remarks, ..Receipt::of(restored) }, CopyWait::default()).await)
    }

    /// Releases the claim on a name, so that every machine may write to it again.
    ///
    /// # Errors
    /// Fails if the reference is not a whole name, or if this machine may not change it.
    #[boxed]
    pub async fn release(&self, reference: &str) -> Result<Receipt> {
        self.refresh_whole(reference).await;
        let (version, path) = self.find_after_catalogue_sync(reference, || self.find_version(reference)).await?;
        if !path.is_empty() {
            return Err(ReadError::PathNotAllowed(reference.to_owned()).into());
        }
        if !self.shares_names() && version.publisher != self.local() {
            self.check_claim(&version, None)?;
        }
        self.set_claim(&version, None).await
    }

    /// Releases this machine's claim on a name that it no longer syncs.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn release_synced(&self, name: &str) -> Result<()> {
        let shared = self.deps.catalogue.writable(name);
        let is_synced = |head: &&Publication| self.is_synced_one_way_here(head);
        match shared.active().map(|line| line.current()).find(is_synced) {
            Some(head) => self.set_claim(head, None).await.map(drop),
            None => Ok(()),
        }
    }

    /// Claims a name for this machine's drive before its first write, so that no other machine grants a lock in it.
    ///
    /// # Errors
    /// Fails if the name has another writer, or gets one at the same moment.
    #[boxed]
    pub async fn claim_for_drive(&self, name: &str) -> Result<()> {
        let head = self.view(name).await?.tree().head.clone();
        if self.own_claim(&head).is_some() || head.lineage.has_state {
            return self.check_claim(&head, Some(WriterKind::Drive));
        }
        let claimed = self.set_claim(&head, Some(LOCK_CLAIM)).await?;
        // Ask again after publishing: if two machines claim concurrently, at least one now sees the other.
        self.deps.catalogue_sync.refresh(&self.published_form(name)).await;
        let shared = self.named(&self.published_form(name));
        let line = shared.timeline_of(&claimed.publication);
        line.map_or(Ok(()), |line| self.check_claim(line.current(), Some(WriterKind::Drive)))
    }

    pub(crate) async fn set_claim(&self, head: &Publication, writer: Option<SoleWriter>) -> Result<Receipt> {
        let receipt = self.volume(head.name.as_deref().unwrap_or_default()).commit_claim(head, writer).await?;
        Ok(self.confirm(receipt, CopyWait::default()).await)
    }

    /// Removes a name after its content, `moved`, has been stored elsewhere.
    ///
    /// # Errors
    /// [`FsError::Changed`] if the name was written to since. It is not removed in that case.
    #[boxed]
    pub async fn remove_moved(&self, moved: &EditableTree) -> Result<Receipt> {
        self.check_limited_top(&moved.head)?;
        let volume = self.volume(&moved.name);
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let head = self.follow(&moved.head)?;
        if head.root != moved.head.root {
            return Err(FsError::Changed(moved.name.clone()));
        }
        self.withdraw(head, false).await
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

    /// Asks the peers for the newest versions of the name in `reference`, so that a change applies to them.
    async fn refresh_whole(&self, reference: &str) {
        if self.shares_names() {
            self.deps.locate.discovered().await;
            self.deps.catalogue.wait_for_first_catalogue_sync().await;
            if let Ok(ContentPathForm::Name(_, name)) = self.deps.inspect.reference_form(reference) {
                self.deps.catalogue_sync.refresh(&name).await;
            }
        }
    }
}
