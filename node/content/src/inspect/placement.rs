//! Finds the copies of a DAG's chunks by querying every reachable storing peer in batches.

use std::collections::BTreeMap;

use futures::future::join_all;
use p2p_node_cluster::copies::fetch::{ChunkSource as _, FetchError};
use p2p_protocol::{Cid, Key, Multihash, PeerId, catalogue::ContentKind};

use super::{Inspect, ReadError, ResolvedNode, Result, fetch_error, kind, level_walk};
use crate::distinct_chunks::DistinctChunks;

/// Chunks per query: the capacity of one request.
const BATCH: usize = 1024;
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

/// Queries the network for the copies of the DAG rooted at `found`.
pub(super) async fn stat(inspect: &Inspect, found: &ResolvedNode, reference: &str, placement: bool) -> Result<DagStat> {
    let root = *found.chunk.cid();
    let mut distinct = DistinctChunks::new(&inspect.scratch);
    let scratch_error = |why| ReadError::scratch(&inspect.scratch, &why);
    let mut sizes = Vec::new();
    for root in found.listed_roots() {
        // This call writes to disk only once per 65,536 chunks.
        let count = |cid, bytes| distinct.push(&cid, u32::try_from(bytes).unwrap_or(u32::MAX)).map_err(scratch_error);
        sizes.push(level_walk::walk(&found.source, root, reference, true, count).await?);
    }
    let size = sizes[0];
    let mut sorted = inspect.blocking.run(move || distinct.sorted()).await?.map_err(scratch_error)?;
    let mut peers = inspect.locate.sources(&root.hash, usize::MAX).await;
    peers.retain(|peer| *peer != inspect.network.local());
    let wanted = found.wanted.unwrap_or(inspect.replicas);
    let mut tally = CopyTally::default();
    loop {
        let (rest, batch) = inspect
            .blocking
            .run(move || {
                let batch = sorted.take(BATCH);
                (sorted, batch)
            })
            .await?;
        sorted = rest;
        let batch = batch.map_err(scratch_error)?;
        let batch: Vec<_> = batch.into_iter().map(|entry| (entry.cid, entry.length)).collect();
        if batch.is_empty() {
            break;
        }
        let copies = query_holders(inspect, &mut peers, &batch).await.map_err(|why| fetch_error(reference, &why))?;
        for ((cid, bytes), copies) in batch.iter().zip(copies) {
            tally.add(*cid, *bytes, copies, wanted, placement);
        }
        if placement && tally.rows.len() > MAX_ROWS {
            return Err(ReadError::TooManyChunks { reference: reference.to_owned(), most: MAX_ROWS });
        }
    }
    Ok(DagStat {
        root: found.source.stored_cid(root),
        kind: kind(found.node()),
        size,
        chunks: tally.chunks,
        wanted,
        min: count(tally.min.unwrap_or(0)),
        max: count(tally.max),
        holders: tally.holders,
        placement: placement.then_some(tally.rows),
    })
}

fn count(copies: usize) -> u8 {
    u8::try_from(copies).unwrap_or(u8::MAX)
}

#[derive(Default)]
struct CopyTally {
    chunks: u64,
    min: Option<usize>,
    max: usize,
    holders: BTreeMap<PeerId, u64>,
    rows: Vec<ChunkCopies>,
}

impl CopyTally {
    /// Counts one chunk. Its holders are the `wanted` nearest peers that have it, so a substitute for a full peer
    /// counts too.
    fn add(&mut self, cid: Cid, bytes: u32, mut holders: Vec<PeerId>, wanted: u8, placement: bool) {
        self.chunks += 1;
        let key = Key::from(&cid.hash);
        holders.sort_by_cached_key(|peer| Key::from(peer).distance(&key));
        let cached = holders.split_off(holders.len().min(usize::from(wanted)));
        self.min = Some(self.min.map_or(holders.len(), |min| min.min(holders.len())));
        self.max = self.max.max(holders.len());
        for holder in &holders {
            *self.holders.entry(*holder).or_default() += 1;
        }
        if placement {
            self.rows.push(ChunkCopies { cid, bytes, holders, cached });
        }
    }
}

/// Returns the holders of each chunk in a batch, and removes unresponsive peers from `peers`.
async fn query_holders(
    inspect: &Inspect,
    peers: &mut Vec<PeerId>,
    batch: &[(Cid, u32)],
) -> std::result::Result<Vec<Vec<PeerId>>, FetchError> {
    let hashes: Vec<Multihash> = batch.iter().map(|(cid, _)| cid.hash).collect();
    let local = inspect.network.local();
    let (store, own) = (inspect.store.clone(), hashes.clone());
    let own = inspect
        .blocking
        .run(move || own.iter().map(|hash| store.lookup(hash)).collect::<std::result::Result<Vec<_>, _>>())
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
        let mut tally = CopyTally::default();
        let cid = |number: u8| Cid::of(Codec::Raw, &[number]);
        let copies = |held: &[usize]| held.iter().map(|at| peers[*at]).collect::<Vec<_>>();
        tally.add(cid(1), 1, copies(&[0, 1, 2]), 2, true);
        tally.add(cid(2), 1, copies(&[2]), 2, true);
        assert_eq!((tally.chunks, tally.min, tally.max), (2, Some(1), 2));
        let key = Key::from(&cid(1).hash);
        let farthest = peers.iter().max_by_key(|peer| Key::from(*peer).distance(&key)).expect("three");
        assert_eq!(tally.rows[0].cached, vec![*farthest], "the nearest hold it");
        assert_eq!((tally.rows[1].holders.len(), tally.rows[1].cached.len()), (1, 0));
        assert_eq!(tally.holders.values().sum::<u64>(), 3);
        tally.add(cid(3), 1, Vec::new(), 2, false);
        assert_eq!((tally.min, tally.rows.len()), (Some(0), 2));
    }
}
