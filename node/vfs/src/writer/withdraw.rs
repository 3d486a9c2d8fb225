//! Publishes the removal of a whole name.

use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;

use super::{Writer, receipt::Receipt};
use crate::{Result, error::FsError, names::opening::EditableTree, trees::CopyWait};

impl Writer {
    /// Moves the timeline of `current` to the trash, and asks the peers to confirm that.
    pub(crate) async fn withdraw(&self, current: Publication) -> Result<Receipt> {
        let removal = self.publish_removal(current, false).await?;
        Ok(self.confirm(Receipt::of(removal), CopyWait::default()).await)
    }

    /// Publishes the version that moves a name to the trash. With `now`, or without a trash, it removes the name.
    pub(crate) async fn publish_removal(&self, current: Publication, now: bool) -> Result<Publication> {
        let catalogue = &self.deps.catalogue;
        let removed = if !self.names().shares_names() {
            catalogue.remove(current.key()).await?
        } else if now || self.deps.trash_period.is_zero() {
            catalogue.remove_now(current).await?
        } else {
            catalogue.move_to_trash(current).await?
        };
        Ok(removed)
    }

    /// Removes a name after its content, `moved`, has been stored elsewhere.
    ///
    /// # Errors
    /// [`FsError::Changed`] if the name was written to since. It is not removed in that case.
    #[boxed]
    pub async fn remove_moved(&self, moved: &EditableTree) -> Result<Receipt> {
        self.names().check_limited_top(&moved.head)?;
        let volume = self.volume(&moved.name);
        let mut publisher = volume.publisher.lock().await;
        volume.publish_earlier_writes(&mut publisher).await?;
        let head = self.names().follow(&moved.head)?;
        if head.root != moved.head.root {
            return Err(FsError::Changed(moved.name.clone()));
        }
        self.withdraw(head).await
    }
}
