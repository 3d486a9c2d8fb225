//! Finds the holders of chunks. Queries the nearest peers first, then all other peers for chunks that were not found.

use p2p_node_util::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use futures::future::join_all;
use p2p_protocol::{Key, Multihash, PeerId};

use super::{locate::LocateService, transfer::TransferService};

/// Queries peers about batches of chunks. A peer that fails to answer is skipped from then on.
#[derive(Debug)]
pub struct HolderFinder {
    transfer: TransferService,
    locate: LocateService,
    unresponsive: Mutex<BTreeSet<PeerId>>,
}

impl HolderFinder {
    /// Creates a finder with no unresponsive peers.
    pub fn new(transfer: TransferService, locate: LocateService) -> Self {
        Self { transfer, locate, unresponsive: Mutex::default() }
    }

    /// Excludes `peers` from all queries by treating them as unresponsive.
    #[must_use]
    pub fn without(self, peers: BTreeSet<PeerId>) -> Self {
        Self { unresponsive: peers.into(), ..self }
    }

    /// Returns, for each hash, the peers that claim to hold it. `copies` is the wanted number of copies. A batch of
    /// 1024 costs each peer one or two requests. Cancel-safe.
    pub async fn find(&self, hashes: &[Multihash], copies: u8) -> Vec<Vec<PeerId>> {
        let mut found: Vec<BTreeSet<PeerId>> = vec![BTreeSet::new(); hashes.len()];
        if let Some(first) = hashes.first() {
            // In a large network this runs a DHT lookup around the first hash. The other hashes are ranked against the
            // peers known after that lookup.
            self.locate.ranked(first, 1).await;
        }
        let locate = self.locate.clone();
        let near = |hash: &Multihash| locate.candidates_cached(&Key::from(hash), copies.into());
        let queries = group_by_peer((0..).zip(hashes).map(|(at, hash)| (at, near(hash))));
        self.ask(queries, hashes, &mut found).await;
        let not_found: Vec<usize> = (0..hashes.len()).filter(|at| found[*at].is_empty()).collect();
        if !not_found.is_empty() {
            let all_peers = self.locate.connected();
            let beyond = not_found.iter().map(|at| {
                let asked = near(&hashes[*at]);
                (*at, all_peers.iter().copied().filter(|peer| !asked.contains(peer)).collect())
            });
            let queries = group_by_peer(beyond);
            self.ask(queries, hashes, &mut found).await;
        }
        found.into_iter().map(|peers| peers.into_iter().collect()).collect()
    }

    /// Returns the peers that failed to answer.
    pub fn unresponsive(&self) -> BTreeSet<PeerId> {
        lock(&self.unresponsive).clone()
    }

    async fn ask(
        &self,
        mut queries: BTreeMap<PeerId, Vec<usize>>,
        hashes: &[Multihash],
        found: &mut [BTreeSet<PeerId>],
    ) {
        let local = self.locate.local();
        queries.retain(|peer, _| *peer != local && !lock(&self.unresponsive).contains(peer));
        let mut requests = Vec::with_capacity(queries.len());
        for (peer, indices) in &queries {
            let asked = indices.iter().map(|at| hashes[*at]).collect();
            requests.push(self.transfer.holdings(*peer, asked));
        }
        let answers = join_all(requests).await;
        for ((peer, indices), answer) in queries.iter().zip(answers) {
            match answer {
                Ok(held) => {
                    let has = indices.iter().zip(&held).filter(|(_, held)| held.is_some());
                    for (at, _) in has {
                        found[*at].insert(*peer);
                    }
                }
                Err(error) => {
                    tracing::debug!("skipping {peer}, whose holdings query failed: {error}");
                    lock(&self.unresponsive).insert(*peer);
                }
            }
        }
    }
}

/// Groups chunk indices by the peer to query.
fn group_by_peer(peers: impl Iterator<Item = (usize, Vec<PeerId>)>) -> BTreeMap<PeerId, Vec<usize>> {
    let mut queries: BTreeMap<PeerId, Vec<usize>> = BTreeMap::new();
    for (at, peers) in peers {
        peers.into_iter().for_each(|peer| queries.entry(peer).or_default().push(at));
    }
    queries
}
