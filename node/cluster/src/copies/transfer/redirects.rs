//! Decides when a holder redirects the request for a chunk to another reader of it.
//!
//! Each request is redirected to the chunk's previous reader, so the readers form a chain, and each passes the chunk on
//! once. The holder then sends it about once, however many readers there are.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use p2p_node_util::{lock, recent::RecentValues};
use p2p_protocol::{Multihash, PeerId, site::SiteId};
use tokio::time::Instant;

/// Smaller chunks are always sent, because a redirect costs the reader a round trip.
pub(super) const MIN_LENT_BYTES: usize = 32 << 10;
/// How long a chunk's last reader is remembered.
const READER_MEMORY: Duration = Duration::from_secs(60);
/// Number of chunks whose last reader is remembered: 4 GiB of standard chunks.
const REMEMBERED_CHUNKS: usize = 4096;
/// A holder is busy while `BUSY_READERS` peers have asked it for large chunks within `BUSY_TIME`. With two readers, the
/// faster one would be held to the pace of the slower one, for little gain.
const BUSY_READERS: usize = 3;
const BUSY_TIME: Duration = Duration::from_secs(2);

/// A peer that seeks a chunk.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChunkSeeker {
    pub(super) peer: PeerId,
    /// `None` for a machine that may be anywhere.
    pub(super) site: Option<SiteId>,
    /// Whether other readers may be redirected to it.
    pub(super) lends: bool,
}

/// The peers that have recently read large chunks from this node.
#[derive(Default)]
pub(super) struct RecentReaders {
    active: Mutex<HashMap<PeerId, Instant>>,
    /// The last reader of each chunk at each site.
    last: RecentValues<(Multihash, SiteId), (PeerId, Instant), REMEMBERED_CHUNKS>,
}

impl RecentReaders {
    /// Records that `seeker` reads a large chunk, and returns the reader from which it should get it instead.
    pub(super) fn redirect(&self, hash: Multihash, seeker: ChunkSeeker) -> Option<PeerId> {
        let now = Instant::now();
        // The lock is held to the end, so that concurrent requests for a chunk form one chain.
        let mut active = lock(&self.active);
        active.retain(|_, asked| now - *asked < BUSY_TIME);
        active.insert(seeker.peer, now);
        let key = (hash, seeker.site?);
        let previous = self.last.get(&key);
        if seeker.lends {
            self.last.insert(key, (seeker.peer, now));
        }
        let (reader, asked) = previous?;
        (active.len() >= BUSY_READERS && reader != seeker.peer && now - asked < READER_MEMORY).then_some(reader)
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{Cid, Codec, site::Site};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_holder_redirects_to_the_last_lender_of_the_same_site() {
        let peers = [(); 6].map(|()| PeerId::random());
        let hash = Cid::of(Codec::Raw, b"film").hash;
        let readers = RecentReaders::default();
        // Each row has the seconds before the request, the seeker, its site, whether it lends, and its lender.
        let requests = [
            (0, 0, Some("home"), true, None),
            (0, 1, Some("home"), true, None),
            (0, 2, Some("home"), false, Some(1)),
            (0, 3, Some("home"), true, Some(1)),
            (0, 3, Some("home"), true, None),
            (0, 4, Some("cabin"), true, None),
            (0, 5, None, true, None),
            (0, 0, Some("home"), true, Some(3)),
            (3, 1, Some("home"), false, None),
            (58, 1, Some("home"), false, None),
            (0, 2, Some("home"), false, None),
            (0, 3, Some("home"), false, None),
        ];
        for (row, (seconds, seeker, site, lends, lender)) in requests.into_iter().enumerate() {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            let site = site.map(|site| site.parse::<Site>().unwrap().id());
            let redirect = readers.redirect(hash, ChunkSeeker { peer: peers[seeker], site, lends });
            assert_eq!(redirect, lender.map(|at: usize| peers[at]), "row {row}");
        }
    }
}
