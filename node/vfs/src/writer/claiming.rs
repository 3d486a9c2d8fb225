//! Takes and releases the [claims](crate::names::claim) on names.

use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::catalogue::{Publication, SoleWriter, WriterKind};

use super::{Writer, receipt::Receipt, side_effects::has_only_side_effects};
use crate::{Result, names::claim::LOCK_CLAIM, trees::CopyWait};

impl Writer {
    /// Releases this machine's claim on `name` if its drive only locked files and changed nothing. Call it after the
    /// last lock in the name is released.
    ///
    /// # Errors
    /// Fails if the name is unknown, or if the store fails.
    #[boxed]
    pub async fn release_unused_claim(&self, name: &str) -> Result<()> {
        let is_idle =
            self.volume(name).state.lock().await.journal.iter().all(|entry| has_only_side_effects(&entry.edits));
        let head = self.view(name).await?.tree().head.clone();
        if is_idle && self.names().own_claim(&head) == Some(LOCK_CLAIM) {
            self.set_claim(&head, None).await?;
        }
        Ok(())
    }

    /// Releases the claim on a name, so that every machine may write to it again.
    ///
    /// # Errors
    /// Fails if the reference is not a whole name, or if this machine may not change it.
    #[boxed]
    pub async fn release(&self, reference: &str) -> Result<Receipt> {
        self.names().refresh_whole(reference).await;
        let (version, path) =
            self.names().find_after_catalogue_sync(reference, || self.names().find_version(reference)).await?;
        if !path.is_empty() {
            return Err(ReadError::PathNotAllowed(reference.to_owned()).into());
        }
        if !self.names().shares_names() && version.publisher != self.names().local() {
            self.names().check_claim(&version, None)?;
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
        let is_synced = |head: &&Publication| self.names().is_synced_one_way_here(head);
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
        if self.names().own_claim(&head).is_some() || head.lineage.has_state {
            return self.names().check_claim(&head, Some(WriterKind::Drive));
        }
        let claimed = self.set_claim(&head, Some(LOCK_CLAIM)).await?;
        // Ask again after publishing: if two machines claim concurrently, at least one now sees the other.
        self.deps.catalogue_sync.refresh(&self.names().published_form(name)).await;
        let shared = self.names().named(&self.names().published_form(name));
        let line = shared.timeline_of(&claimed.publication);
        line.map_or(Ok(()), |line| self.names().check_claim(line.current(), Some(WriterKind::Drive)))
    }

    pub(crate) async fn set_claim(&self, head: &Publication, writer: Option<SoleWriter>) -> Result<Receipt> {
        let receipt = self.volume(head.name.as_deref().unwrap_or_default()).commit_claim(head, writer).await?;
        Ok(self.confirm(receipt, CopyWait::default()).await)
    }
}
