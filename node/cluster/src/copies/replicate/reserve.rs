//! Law 17: removing has a reserve. A version without a file needs new directories and a new manifest.
//!
//! The reserve is the last resort. Otherwise everyday removals would use up that of a small machine that is always full.

use p2p_node_store::PutTarget;
use p2p_node_util::boxed;
use p2p_protocol::Chunk;

use super::{TransferError, job::ReplicationJobState};

impl ReplicationJobState {
    /// Stores a chunk that no machine had room for in the reserves of the nearest. Returns the number of copies.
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
