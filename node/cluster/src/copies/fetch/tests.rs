//! Tests of the fetch driver with mock peers and a paused clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_protocol::Codec;

use super::*;

#[derive(Clone, Default, Debug)]
struct MockHolder {
    chunks: BTreeSet<Cid>,
    silent: bool,
    lies: bool,
}

#[derive(Default)]
struct MockFetchPeers {
    ranked: Vec<PeerId>,
    others: Vec<PeerId>,
    behaviour: BTreeMap<PeerId, MockHolder>,
    chunks: BTreeMap<Cid, Chunk>,
    asked: Mutex<Vec<(PeerId, Vec<Cid>)>>,
    /// Number of requests in flight, excluding dropped requests.
    in_flight: Arc<Mutex<usize>>,
}

struct MockRequestGuard(Arc<Mutex<usize>>);

impl Drop for MockRequestGuard {
    fn drop(&mut self) {
        *self.0.lock().expect("not poisoned") -= 1;
    }
}

impl FetchPeers for MockFetchPeers {
    async fn ranked(&self, _: Multihash, limit: usize) -> Vec<PeerId> {
        self.ranked.iter().take(limit).copied().collect()
    }

    async fn fallbacks(&self, _: Multihash) -> Vec<PeerId> {
        self.others.clone()
    }

    fn nearest(&self, _: &Multihash, limit: usize) -> Option<Vec<PeerId>> {
        Some(self.ranked.iter().take(limit).copied().collect())
    }

    async fn ask(&self, peer: PeerId, cids: Vec<Cid>) -> Result<super::driver::SuppliedChunks, PeerFetchError> {
        *self.in_flight.lock().expect("not poisoned") += 1;
        let _count = MockRequestGuard(self.in_flight.clone());
        self.asked.lock().expect("not poisoned").push((peer, cids.clone()));
        let behaviour = self.behaviour.get(&peer).cloned().unwrap_or_default();
        if behaviour.silent {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(Duration::from_millis(3)).await;
        if behaviour.lies {
            return Err(PeerFetchError::Violation);
        }
        let chunks = cids.iter().map(|cid| behaviour.chunks.contains(cid).then(|| self.chunks[cid].clone())).collect();
        Ok(super::driver::SuppliedChunks { chunks, supplier: peer })
    }
}

fn peers(count: u8) -> Vec<PeerId> {
    (1..=count)
        .map(|seed| Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id())
        .collect()
}

fn chunk(number: u32) -> Chunk {
    Chunk::new(Codec::Raw, Bytes::copy_from_slice(&number.to_be_bytes())).expect("it is short")
}

fn start(model: MockFetchPeers) -> (Arc<MockFetchPeers>, FetchQueue) {
    let model = Arc::new(model);
    let (queue, serving) = driver(model.clone(), 3);
    tokio::spawn(serving);
    (model, queue)
}

#[tokio::test(start_paused = true)]
async fn fetch_avoids_silent_and_lying_peers() {
    let ids = peers(6);
    let chunks: BTreeMap<Cid, Chunk> = (0..200).map(chunk).map(|chunk| (*chunk.cid(), chunk)).collect();
    let all: BTreeSet<Cid> = chunks.keys().copied().collect();
    let behaviour = BTreeMap::from([
        (ids[0], MockHolder { silent: true, ..MockHolder::default() }),
        (ids[1], MockHolder { lies: true, ..MockHolder::default() }),
        (ids[2], MockHolder { chunks: all.iter().copied().take(100).collect(), ..MockHolder::default() }),
        (ids[5], MockHolder { chunks: all.clone(), ..MockHolder::default() }),
    ]);
    let model = MockFetchPeers {
        ranked: ids[..5].to_vec(),
        others: vec![ids[5]],
        behaviour,
        chunks: chunks.clone(),
        ..MockFetchPeers::default()
    };
    let (model, queue) = start(model);
    let got = futures::future::join_all(all.iter().map(|cid| queue.request(*cid, 4))).await;
    for (cid, got) in all.iter().zip(got) {
        let (chunk, from) = got.expect("a peer has it");
        assert_eq!(&chunk, &chunks[cid]);
        assert!(from == ids[2] || from == ids[5]);
    }
    let lies = model.asked.lock().expect("not poisoned").iter().filter(|(peer, _)| *peer == ids[1]).count();
    assert!(lies <= 4, "a liar was asked {lies} times: more than its first window");
}

#[tokio::test(start_paused = true)]
async fn small_chunks_are_batched_and_misses_retried_individually() {
    let ids = peers(2);
    let chunks: BTreeMap<Cid, Chunk> = (0..64).map(chunk).map(|chunk| (*chunk.cid(), chunk)).collect();
    let all: Vec<Cid> = chunks.keys().copied().collect();
    let has = |some: &[Cid]| MockHolder { chunks: some.iter().copied().collect(), ..MockHolder::default() };
    // Only the second peer has the last three chunks.
    let behaviour = BTreeMap::from([(ids[0], has(&all[..61])), (ids[1], has(&all[61..]))]);
    let (model, queue) = start(MockFetchPeers { ranked: ids.clone(), behaviour, chunks, ..MockFetchPeers::default() });
    let got = futures::future::join_all(all.iter().map(|cid| queue.request(*cid, 4))).await;
    for (cid, got) in all.iter().zip(got) {
        let (chunk, from) = got.expect("one of them has it");
        assert_eq!((chunk.cid(), from), (cid, if all[61..].contains(cid) { ids[1] } else { ids[0] }));
    }
    let asked = model.asked.lock().expect("not poisoned").clone();
    assert_eq!(asked[0], (ids[0], all.clone()), "the chunks were not batched");
    assert!(asked[1..].iter().all(|(_, cids)| cids.len() == 1 && all[61..].contains(&cids[0])), "{asked:?}");
    // A large chunk gets its own request.
    let large = futures::future::join_all(all[..2].iter().map(|cid| queue.request(*cid, 1 << 20))).await;
    assert!(large.iter().all(Result::is_ok));
    assert!(model.asked.lock().expect("not poisoned").iter().rev().take(2).all(|(_, cids)| cids.len() == 1));
}

#[tokio::test(start_paused = true)]
async fn duplicate_requests_share_one_not_found_result() {
    let ids = peers(3);
    let (model, queue) = start(MockFetchPeers { ranked: ids.clone(), ..MockFetchPeers::default() });
    let cid = *chunk(1).cid();
    let got = futures::future::join_all((0..10).map(|_| queue.request(cid, 4))).await;
    for got in got {
        assert_eq!(got, Err(FetchError::NotFound { cid, asked: 3 }));
    }
    assert_eq!(model.asked.lock().expect("not poisoned").len(), 3, "each peer was asked once for all ten");
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_fetch_aborts_its_peer_requests() {
    let ids = peers(1);
    let behaviour = BTreeMap::from([(ids[0], MockHolder { silent: true, ..MockHolder::default() })]);
    let (model, queue) = start(MockFetchPeers { ranked: ids, behaviour, ..MockFetchPeers::default() });
    let cid = *chunk(1).cid();
    let waited = tokio::time::timeout(Duration::from_millis(50), queue.request(cid, 4)).await;
    assert!(waited.is_err());
    let in_flight = model.in_flight.clone();
    tokio::time::timeout(Duration::from_secs(1), async {
        while *in_flight.lock().expect("not poisoned") > 0 {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("the request was aborted");
}
