//! Stores the chunks of a removal in reserved space, so that a full store can always be emptied. Even deleting a file
//! writes a new version, with new directories and a new manifest.
//!
//! The reserve is used only as a last resort. Otherwise everyday removals would use up the reserve of a small machine
//! that is always full.

use p2p_node_store::PutTarget;
use p2p_node_util::boxed;
use p2p_protocol::Chunk;

use super::{TransferError, job::ReplicationJobState};

impl ReplicationJobState {
    /// Stores a chunk that no machine had space for in the reserved space of its closest peers. Returns the number of
    /// copies stored.
    #[boxed]
    pub(super) async fn store_in_reserves(&self, chunk: &Chunk, missing: bool) -> u8 {
        let shared = &self.shared;
        let mut copies = 0;
        for peer in shared.locate.candidates(&chunk.cid().hash, self.options.wanted).await {
            let is_stored = match shared.backoff_error(&peer) {
                _ if peer == shared.locate.local() => {
                    shared.references.put_hinted(chunk.clone(), missing, PutTarget::Reserve).await.is_ok()
                }
                None | Some(TransferError::NoSpace { .. }) => {
                    shared.transfer.put_in_reserve(peer, chunk.clone()).await.is_ok()
                }
                Some(_) => false,
            };
            if is_stored {
                self.note_promise(peer, chunk.to_ref()).await;
                copies += 1;
            }
            if copies == self.options.wanted {
                break;
            }
        }
        copies
    }
}
