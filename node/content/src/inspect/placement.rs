//! Finds the copies of a DAG's chunks by querying every reachable storing peer in batches.

use std::collections::BTreeMap;

use futures::future::join_all;
use p2p_node_cluster::copies::fetch::{ChunkSource as _, FetchError};
use p2p_node_util::boxed;
use p2p_protocol::{ChunkRef, Cid, Key, Multihash, PeerId, catalogue::ContentKind};

use super::{
    Inspect, ReadError, Result, fetch_error, kind,
    level_walk::{LevelScope, walk},
};
use crate::distinct_chunks::DistinctChunks;

/// Maximum rows in a result, which is built in memory at up to a kilobyte per row including its JSON.
const MAX_ROWS: usize = 100_000;

/// A DAG's size and copies, according to the peers that responded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DagStat {
    /// Root of the DAG.
    pub root: Cid,
    /// Kind of the root.
    pub kind: ContentKind,
    /// Content size in bytes.
    pub size: u64,
    /// Number of distinct chunks.
    pub chunks: u64,
    /// Number of wanted copies.
    pub wanted: u8,
    /// Lowest copy count of any chunk, capped at `wanted`.
    pub min: u8,
    /// Highest copy count of any chunk, capped at `wanted`.
    pub max: u8,
    /// Number of chunks per holder.
    pub holders: BTreeMap<PeerId, u64>,
    /// The copies of each chunk, if requested.
    pub placement: Option<Vec<ChunkCopies>>,
}

/// The peers that have one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkCopies {
    /// The chunk.
    pub cid: Cid,
    /// The chunk's length in bytes.
    pub bytes: u32,
    /// The nearest peers that have the chunk, up to the number of wanted copies.
    pub holders: Vec<PeerId>,
    /// Further peers that have the chunk.
    pub cached: Vec<PeerId>,
}

impl Inspect {
    /// Returns a DAG's size, chunk count and copies, querying every reachable storing peer. Stores nothing.
    /// Cancel-safe.
    #[boxed]
    pub async fn stat(&self, reference: &str, placement: bool) -> Result<DagStat> {
        let found = self.resolve(reference).await?;
        self.locate.discovered().await;
        let root = *found.chunk.cid();
        let mut distinct = DistinctChunks::new(&self.scratch);
        let mut sizes = Vec::new();
        for root in found.listed_roots() {
            let visit = |cid, bytes| distinct.push_visited(cid, bytes);
            sizes.push(walk(&found.source, &[root], reference, LevelScope::AllChunks, visit).await?.size);
        }
        let mut sorted = self.sort(distinct).await?;
        let mut peers = self.locate.sources(&root.hash, usize::MAX).await;
        peers.retain(|peer| *peer != self.network.local());
        let mut stat = DagStat {
            root: found.source.stored_cid(root),
            kind: kind(found.node()),
            size: sizes[0],
            chunks: 0,
            wanted: found.wanted.unwrap_or(self.replicas),
            min: 0,
            max: 0,
            holders: BTreeMap::new(),
            placement: placement.then(Vec::new),
        };
        loop {
            let (rest, batch) = self.next_batch(sorted).await?;
            sorted = rest;
            if batch.is_empty() {
                return Ok(stat);
            }
            let copies = query_holders(self, &mut peers, &batch).await.map_err(|why| fetch_error(reference, &why))?;
            for (entry, holders) in batch.into_iter().zip(copies) {
                stat.add(entry.cid, entry.length, holders, |peers, wanted| self.locate.holders_among(peers, wanted));
            }
            if stat.placement.as_ref().is_some_and(|rows| rows.len() > MAX_ROWS) {
                return Err(ReadError::TooManyChunks { reference: reference.to_owned(), most: MAX_ROWS });
            }
        }
    }
}

impl DagStat {
    /// Counts one chunk. Its holders are the replica set among the peers that have it, so a substitute for a full peer
    /// counts too.
    fn add(
        &mut self,
        cid: Cid,
        bytes: u32,
        mut cached: Vec<PeerId>,
        replica_set: impl Fn(Vec<PeerId>, u8) -> Vec<PeerId>,
    ) {
        let key = Key::from(&cid.hash);
        cached.sort_by_cached_key(|peer| Key::from(peer).distance(&key));
        let copies = u8::try_from(cached.len()).unwrap_or(u8::MAX).min(self.wanted);
        let holders = replica_set(cached.clone(), self.wanted);
        cached.retain(|peer| !holders.contains(peer));
        self.min = if self.chunks == 0 { copies } else { self.min.min(copies) };
        self.max = self.max.max(copies);
        self.chunks += 1;
        for holder in &holders {
            *self.holders.entry(*holder).or_default() += 1;
        }
        if let Some(rows) = &mut self.placement {
            rows.push(ChunkCopies { cid, bytes, holders, cached });
        }
    }
}

/// Returns the holders of each chunk in a batch, and removes unresponsive peers from `peers`.
async fn query_holders(
    inspect: &Inspect,
    peers: &mut Vec<PeerId>,
    batch: &[ChunkRef],
) -> Result<Vec<Vec<PeerId>>, FetchError> {
    let hashes: Vec<Multihash> = batch.iter().map(|entry| entry.cid.hash).collect();
    let local = inspect.network.local();
    let (store, own) = (inspect.store.clone(), hashes.clone());
    let own = inspect
        .blocking
        .run(move || own.iter().map(|hash| store.lookup(hash)).collect::<Result<Vec<_>, _>>())
        .await
        .map_err(|why| FetchError::Store(why.to_string()))??;
    let mut copies: Vec<Vec<PeerId>> =
        own.into_iter().map(|entry| entry.map(|_| local).into_iter().collect()).collect();
    let answers = join_all(peers.iter().map(|peer| inspect.transfer.holdings(*peer, hashes.clone()))).await;
    let mut unresponsive = Vec::new();
    for (peer, answer) in peers.iter().zip(answers) {
        match answer {
            Ok(holdings) => {
                for (copies, holding) in copies.iter_mut().zip(holdings) {
                    copies.extend(holding.map(|_| *peer));
                }
            }
            Err(why) => {
                tracing::debug!("skipping {peer}, which did not report its holdings: {why}");
                unresponsive.push(*peer);
            }
        }
    }
    peers.retain(|peer| !unresponsive.contains(peer));
    Ok(copies)
}

#[cfg(test)]
mod tests {
    use libp2p::identity::Keypair;
    use p2p_protocol::Codec;

    use super::*;

    #[test]
    fn tally_counts_nearest_holders_and_tracks_min_and_max() {
        let peers: Vec<PeerId> = (1..4)
            .map(|seed| Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id())
            .collect();
        let cid = |number: u8| Cid::of(Codec::Raw, &[number]);
        let mut tally = DagStat {
            root: cid(0),
            kind: ContentKind::File,
            size: 0,
            chunks: 0,
            wanted: 2,
            min: 0,
            max: 0,
            holders: BTreeMap::new(),
            placement: Some(Vec::new()),
        };
        let copies = |held: &[usize]| held.iter().map(|at| peers[*at]).collect::<Vec<_>>();
        let nearest = |peers: Vec<PeerId>, wanted: u8| peers.into_iter().take(wanted.into()).collect();
        tally.add(cid(1), 1, copies(&[0, 1, 2]), nearest);
        tally.add(cid(2), 1, copies(&[2]), nearest);
        assert_eq!((tally.chunks, tally.min, tally.max), (2, 1, 2));
        let key = Key::from(&cid(1).hash);
        let farthest = peers.iter().max_by_key(|peer| Key::from(*peer).distance(&key)).expect("three");
        let rows = tally.placement.take().expect("they were requested");
        assert_eq!(rows[0].cached, vec![*farthest], "the nearest hold it");
        assert_eq!((rows[1].holders.len(), rows[1].cached.len()), (1, 0));
        assert_eq!(tally.holders.values().sum::<u64>(), 3);
        tally.add(cid(3), 1, Vec::new(), nearest);
        assert_eq!((tally.min, tally.placement), (0, None));
    }
}
