//! Lists the formats of all of a node's local records, and implements the command that sets unreadable records aside.

use p2p_node_store::{StoredFormat, UnreadableGroup};
use p2p_node_util::boxed;

use crate::{
    devices,
    error::{Error, Result},
    health, identity, node,
    node::LocalNode,
    report::UnreadableLine,
    shares,
    shares::ShareTable,
};

/// Returns every table and state file of a node.
pub fn stored_formats() -> Vec<&'static dyn StoredFormat> {
    [
        devices::seen::FORMATS,
        identity::logins::FORMATS,
        identity::web::FORMATS,
        health::FORMATS,
        node::FORMATS,
        node::new_identity::FORMATS,
        shares::FORMATS,
        &p2p_node_backup::stored_formats(),
        &p2p_node_cluster::stored_formats(),
        &p2p_node_content::stored_formats(),
        &p2p_node_folder::stored_formats(),
        &p2p_node_vfs::stored_formats(),
    ]
    .concat()
}

impl From<UnreadableGroup> for UnreadableLine {
    fn from(group: UnreadableGroup) -> Self {
        Self {
            place: group.place,
            what: group.purpose.what.to_owned(),
            count: group.count as u64,
            why: group.why,
            loss: group.purpose.loss.to_owned(),
            holds_space: group.holds_chunks,
            moved_to: None,
        }
    }
}

impl LocalNode {
    /// Moves the unreadable records into files in the data directory, so that the node continues without them.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    #[boxed]
    pub async fn set_aside_unreadable(&self) -> Result<Vec<UnreadableLine>> {
        let mut lines = Vec::new();
        for (group, file) in self.services().store.set_aside_unreadable(self.data_dir()).await? {
            lines.push(UnreadableLine { moved_to: Some(file.display().to_string()), ..group.into() });
        }
        // Save the state now. Changes made while an unreadable file blocked saving exist only in memory.
        let node = self.clone();
        let save = move || {
            node.logins().save_or_warn();
            node.backups().service.on_set_aside();
        };
        tokio::task::spawn_blocking(save)
            .await
            .map_err(|why| Error::failed(format!("Cannot save the state: {why}")))?;
        self.take_shares(ShareTable::default()).await?;
        self.monitor().save().await;
        Ok(lines)
    }
}
