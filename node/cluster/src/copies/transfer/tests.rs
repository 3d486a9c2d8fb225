//! Tests of sessions between simulated nodes, and with peers that lie, stall or send garbage.

mod packed;

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    AsyncReadExt as _, AsyncWriteExt as _,
    future::{join_all, ready},
};
use p2p_node_net::{Stream, simulated::SimulatedNetwork};
use p2p_protocol::{
    Chunk, Cid, Codec, Label, Multihash, PeerId,
    wire::{
        frame::{FrameHeader, HEADER_BYTES},
        transfer::{PeerHandshake, TransferMessage, limit},
    },
};
use tokio::time::timeout;

use super::*;
use crate::fixture::{AMPLE_CAPACITY, ServeChunks as _, eventually, peer, transfer_protocol};

fn chunk(seed: u32, length: usize) -> Chunk {
    let mut bytes = vec![0; length];
    let mut reader = blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof();
    reader.fill(&mut bytes);
    Chunk::new(Codec::Raw, bytes).expect("tests keep to two mebibytes")
}

/// Returns the encoded size of a message in bytes.
fn frame_len(message: &TransferMessage) -> u64 {
    let mut head = Vec::new();
    let payload = message.encode(0, &mut head);
    (head.len() + payload.len()) as u64
}

async fn write(stream: &mut Stream, request: u32, message: &TransferMessage) {
    let mut out = Vec::new();
    let payload = message.encode(request, &mut out);
    out.extend_from_slice(&payload);
    stream.write_all(&out).await.expect("the other side reads");
}

async fn read(stream: &mut Stream) -> Option<(u32, TransferMessage)> {
    let mut head = [0; HEADER_BYTES];
    stream.read_exact(&mut head).await.ok()?;
    let header = FrameHeader::decode(&head, limit).expect("nodes write headers that they would read");
    let mut body = vec![0; header.length as usize];
    stream.read_exact(&mut body).await.ok()?;
    Some((
        header.request,
        TransferMessage::decode(header.kind, Bytes::from(body)).expect("nodes write what they would read"),
    ))
}

fn handshake() -> TransferMessage {
    let (storing, full, draining) = (true, false, false);
    let label = Label::new("played by a test");
    TransferMessage::PeerHandshake(PeerHandshake {
        indexes_all: false,
        storing,
        full,
        failing: false,
        draining,
        capacity_bytes: 1,
        free_bytes: 1,
        label,
        location: p2p_protocol::site::Location::UNKNOWN,
    })
}

/// Opens a raw stream to a node's transfer service and exchanges handshakes.
async fn raw_stream(fabric: &SimulatedNetwork, seed: u8, to: PeerId) -> Stream {
    let network = fabric.join(peer(seed));
    let mut stream = network.open_stream(to, transfer_protocol()).await.expect("it accepts");
    write(&mut stream, 0, &handshake()).await;
    assert!(matches!(read(&mut stream).await, Some((0, TransferMessage::PeerHandshake(_)))));
    stream
}

/// Starts a peer that the test controls. Yields its first inbound stream after the handshakes.
async fn mock_peer(fabric: &SimulatedNetwork, seed: u8) -> tokio::task::JoinHandle<Stream> {
    let network = fabric.join(peer(seed));
    let mut inbound = network.accept_streams(transfer_protocol(), 4).await.expect("the fabric accepts");
    tokio::spawn(async move {
        let (_, mut stream) = inbound.recv().await.expect("a peer opens a stream");
        write(&mut stream, 0, &handshake()).await;
        assert!(matches!(read(&mut stream).await, Some((0, TransferMessage::PeerHandshake(_)))));
        // The acceptor is leaked, so that later streams hang instead of failing.
        std::mem::forget((inbound, network));
        stream
    })
}

async fn assert_closed(mut stream: Stream) {
    let rest = timeout(Duration::from_secs(60), async { while read(&mut stream).await.is_some() {} });
    assert!(rest.await.is_ok(), "the session was not closed");
}

#[tokio::test(start_paused = true)]
async fn chunks_of_every_size_round_trip() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, store, b) = fabric.serve(2, AMPLE_CAPACITY).await;
    let sizes = [0, 1, 4096, 16 * 1024, 16 * 1024 + 1, 100_000, 1 << 20, 2 << 20];
    let chunks: Vec<Chunk> = (0..).zip(sizes).map(|(seed, size)| chunk(seed, size)).collect();
    let stored =
        join_all(chunks.iter().map(|chunk| a.store_unless_held(peer(2), chunk.clone(), false, ready(None)))).await;
    assert!(stored.iter().all(Result::is_ok), "{stored:?}");
    for chunk in &chunks {
        assert_eq!(store.get(&chunk.cid().hash).await.expect("it reads"), Some(chunk.clone()));
    }
    let fetched = join_all(chunks.iter().map(|chunk| a.fetch(peer(2), *chunk.cid()))).await;
    for (fetched, chunk) in fetched.into_iter().zip(&chunks) {
        assert_eq!(fetched, Ok(Some(chunk.clone())));
    }
    let bytes: u64 = sizes.iter().map(|size| *size as u64).sum();
    let (sent, received) = a.transferred();
    let put = |bytes: u64, chunks: u64| bytes + chunks * HEADER_BYTES as u64;
    assert!(sent > put(bytes, 8) && sent < put(bytes, 8) + 2048, "{sent} sent of {bytes}");
    assert!(received > put(bytes, 8) && received < put(bytes, 8) + 1024, "{received} received of {bytes}");
    assert_eq!(b.transferred(), (received, sent), "what one sends the other gets");
    let absent = chunk(99, 10);
    assert_eq!(a.fetch(peer(2), *absent.cid()).await, Ok(None));
    let mut hashes: Vec<Multihash> = chunks.iter().map(|chunk| chunk.cid().hash).collect();
    hashes.insert(1, absent.cid().hash);
    let holdings = a.holdings(peer(2), hashes).await.expect("it answers");
    assert_eq!(holdings[1], None);
    assert_eq!(holdings[8], Some(HeldChunk { length: 2 << 20 }));
    let many = vec![absent.cid().hash; 2500];
    assert_eq!(a.holdings(peer(2), many).await, Ok(vec![None; 2500]));
}

#[tokio::test(start_paused = true)]
async fn batched_chunks_are_returned_in_order() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, store, b) = fabric.serve(2, AMPLE_CAPACITY).await;
    // The batch exceeds one frame, and the peer lacks some chunks.
    let chunks: Vec<Chunk> = (0..600).map(|seed| chunk(seed, 10)).collect();
    let there: Vec<Option<Chunk>> =
        chunks.iter().map(|chunk| (chunk.cid().hash.digest[0] > 20).then(|| chunk.clone())).collect();
    join_all(there.iter().flatten().map(|chunk| store.put(chunk.clone()))).await;
    assert!(there.contains(&None));
    let (_, before) = b.transferred();
    let cids: Vec<Cid> = chunks.iter().map(|chunk| *chunk.cid()).collect();
    assert_eq!(a.fetch_all(peer(2), cids.clone()).await, Ok(there));
    let asked = b.transferred().1 - before;
    let own = frame_len(&TransferMessage::PeerHandshake(a.own_handshake()));
    assert!(asked <= own + 3 * HEADER_BYTES as u64 + 34 * 600, "{asked} bytes for three requests");
    assert_eq!(a.fetch_all(peer(2), Vec::new()).await, Ok(Vec::new()));
    // An oversized chunk in a batch counts as missing, which bounds memory.
    let [small, large] = [chunk(700, 64 * 1024), chunk(701, 64 * 1024 + 1)];
    for chunk in [&small, &large] {
        store.put(chunk.clone()).await.expect("enough space");
    }
    let both = vec![*large.cid(), *small.cid()];
    assert_eq!(a.fetch_all(peer(2), both).await, Ok(vec![None, Some(small)]));
    assert_eq!(a.fetch(peer(2), *large.cid()).await, Ok(Some(large)));
}

#[tokio::test(start_paused = true)]
async fn existing_chunk_is_acknowledged_without_upload() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, store, b) = fabric.serve(2, AMPLE_CAPACITY).await;
    let chunk = chunk(1, 1 << 20);
    store.put(chunk.clone()).await.expect("enough space");
    a.store_unless_held(peer(2), chunk.clone(), false, ready(None)).await.expect("it keeps it");
    let offer = TransferMessage::Offer(vec![ChunkRef { cid: *chunk.cid(), length: 1 << 20 }]);
    let (asked, answered) = (frame_len(&offer), frame_len(&TransferMessage::Kept));
    let (own, other) =
        (TransferMessage::PeerHandshake(a.own_handshake()), TransferMessage::PeerHandshake(b.own_handshake()));
    assert_eq!(a.transferred(), (frame_len(&own) + asked, frame_len(&other) + answered), "the frames, and no chunk");
    assert_eq!(a.offer(peer(2), *chunk.cid(), 1 << 20).await, Ok(OfferReply::Kept));
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_requests_share_one_session() {
    let fabric = SimulatedNetwork::default();
    let (_, store, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, _, b) = fabric.serve(2, AMPLE_CAPACITY).await;
    let chunks: Vec<Chunk> = (0..700).map(|seed| chunk(seed, if seed % 20 == 0 { 1 << 20 } else { 3000 })).collect();
    for chunk in &chunks {
        store.put(chunk.clone()).await.expect("enough space");
    }
    let fetched = join_all(chunks.iter().map(|chunk| b.fetch(peer(1), *chunk.cid()))).await;
    assert!(fetched.iter().zip(&chunks).all(|(fetched, chunk)| *fetched == Ok(Some(chunk.clone()))));
    // The private field is inspected, because this memory bound has no observable behaviour.
    assert_eq!(lock(&b.shared.slots).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn session_survives_cancelled_calls() {
    let fabric = SimulatedNetwork::default();
    let (_, store, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, _, b) = fabric.serve(2, AMPLE_CAPACITY).await;
    let chunks: Vec<Chunk> = (0..64).map(|seed| chunk(seed, 300_000)).collect();
    for chunk in &chunks {
        store.put(chunk.clone()).await.expect("enough space");
    }
    for round in 0..20_u64 {
        let all = join_all(chunks.iter().map(|chunk| b.fetch(peer(1), *chunk.cid())));
        tokio::select! {
            biased;
            () = async { for _ in 0..round { tokio::task::yield_now().await } } => {}
            _ = all => {}
        }
    }
    for chunk in &chunks {
        assert_eq!(b.fetch(peer(1), *chunk.cid()).await, Ok(Some(chunk.clone())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_serves_wrong_bytes_is_banned_and_its_chunk_refused() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let liar = mock_peer(&fabric, 2).await;
    tokio::spawn(async move {
        let mut stream = liar.await.expect("mock peer runs");
        while let Some((request, TransferMessage::Want(hashes))) = read(&mut stream).await {
            for at in 0..hashes.len() as u32 {
                write(&mut stream, request + at, &TransferMessage::Chunk(vec![7; 100_000].into())).await;
            }
        }
    });
    let refused = a.fetch(peer(2), *chunk(1, 100_000).cid()).await;
    assert!(matches!(&refused, Err(TransferError::Violation { peer: liar, .. }) if *liar == peer(2)), "{refused:?}");
    eventually("the liar is banned", || fabric.bans().iter().any(|ban| (ban.by, ban.peer) == (peer(1), peer(2)))).await;
}

#[tokio::test(start_paused = true)]
async fn unsolicited_reply_bans_the_peer() {
    let wanted = chunk(1, 10);
    for answer in
        [TransferMessage::Chunk(vec![0; 2 << 20].into()), TransferMessage::Kept, TransferMessage::Holdings(vec![None])]
    {
        let fabric = SimulatedNetwork::default();
        let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
        let liar = mock_peer(&fabric, 2).await;
        tokio::spawn(async move {
            let mut stream = liar.await.expect("mock peer runs");
            let (request, _) = read(&mut stream).await.expect("it is asked");
            write(&mut stream, request + 7, &answer).await;
            while read(&mut stream).await.is_some() {}
        });
        let refused = a.fetch(peer(2), *wanted.cid()).await;
        assert!(matches!(refused, Err(TransferError::Violation { .. })), "{refused:?}");
        eventually("it is banned", || fabric.bans().len() == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_upload_is_refused_and_sender_banned() {
    for length in [100, 200_000] {
        let fabric = SimulatedNetwork::default();
        let (_, store, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
        let mut stream = raw_stream(&fabric, 2, peer(1)).await;
        let promised = *chunk(1, length).cid();
        write(&mut stream, 1, &TransferMessage::Put(promised, vec![1; length].into())).await;
        assert_closed(stream).await;
        eventually("the sender is banned", || fabric.bans().iter().any(|ban| ban.peer == peer(2))).await;
        assert_eq!(store.usage().chunks, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_and_garbage_frames_are_refused_at_the_header() {
    let cid = *chunk(1, 10).cid();
    let mut put = Vec::new();
    let _ = TransferMessage::Put(cid, Bytes::new()).encode(1, &mut put);
    let claim = FrameHeader { kind: put[0], request: 1, length: u32::MAX }.encode();
    for bytes in [claim.to_vec(), vec![0xff; 64], b"GET / HTTP/1.1\r\n\r\n".to_vec(), TransferMessage::Kept.encoded()] {
        let fabric = SimulatedNetwork::default();
        let (_, _, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
        let mut stream = raw_stream(&fabric, 2, peer(1)).await;
        stream.write_all(&bytes).await.expect("it is read");
        assert_closed(stream).await;
        eventually("it is banned", || fabric.bans().iter().any(|ban| ban.peer == peer(2))).await;
    }
}

trait EncodeFrame {
    fn encoded(&self) -> Vec<u8>;
}

impl EncodeFrame for TransferMessage {
    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let payload = self.encode(1, &mut out);
        out.extend_from_slice(&payload);
        out
    }
}

#[tokio::test(start_paused = true)]
async fn missing_handshake_or_stalled_frame_closes_the_session() {
    let fabric = SimulatedNetwork::default();
    let (_, _, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let network = fabric.join(peer(2));
    let silent = network.open_stream(peer(1), transfer_protocol()).await.expect("it accepts");
    assert_closed(silent).await;
    let mut half = raw_stream(&fabric, 3, peer(1)).await;
    half.write_all(&TransferMessage::Want(vec![chunk(1, 1).cid().hash]).encoded()[..20]).await.expect("it is read");
    assert_closed(half).await;
    assert!(fabric.bans().is_empty(), "slow is not hostile");
}

#[tokio::test(start_paused = true)]
async fn silence_while_requests_are_open_ends_the_session() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let silent = mock_peer(&fabric, 2).await;
    let began = tokio::time::Instant::now();
    let (one, two) = tokio::join!(
        a.fetch(peer(2), *chunk(1, 1).cid()),
        a.store_unless_held(peer(2), chunk(2, 9), false, ready(None))
    );
    assert_eq!(one, Err(TransferError::Timeout { peer: peer(2) }));
    assert_eq!(two, Err(TransferError::Timeout { peer: peer(2) }));
    assert!(began.elapsed() >= Duration::from_secs(20));
    drop(silent.await);
}

#[tokio::test(start_paused = true)]
async fn idle_session_stays_open() {
    let fabric = SimulatedNetwork::default();
    let (_, store, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, _, b) = fabric.serve(2, AMPLE_CAPACITY).await;
    let chunk = chunk(1, 5);
    store.put(chunk.clone()).await.expect("enough space");
    assert!(b.fetch(peer(1), *chunk.cid()).await.is_ok());
    let session = b.shared.session(peer(1)).await.expect("it is open");
    tokio::time::sleep(Duration::from_secs(7200)).await;
    assert_eq!(b.fetch(peer(1), *chunk.cid()).await, Ok(Some(chunk)));
    // The session must not have been reopened. That has no observable behaviour, so the pointers are compared.
    assert!(Arc::ptr_eq(&session, &b.shared.session(peer(1)).await.expect("it is open")));
}

#[tokio::test(start_paused = true)]
async fn a_session_that_breaks_fails_its_requests_and_a_new_one_is_opened() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let silent = mock_peer(&fabric, 2).await;
    let wanted = *chunk(1, 1).cid();
    let asking = tokio::spawn({
        let a = a.clone();
        async move { a.fetch(peer(2), wanted).await }
    });
    let stream = silent.await.expect("mock peer runs");
    fabric.take_offline(peer(2));
    let failed = asking.await.expect("it does not panic");
    assert!(matches!(failed, Err(TransferError::Net(_))), "{failed:?}");
    drop(stream);
    assert!(matches!(a.fetch(peer(2), wanted).await, Err(TransferError::Net(_))));
    let (_, store, _b) = fabric.serve(2, AMPLE_CAPACITY).await;
    store.put(chunk(1, 1)).await.expect("enough space");
    fabric.bring_online(peer(2));
    assert_eq!(a.fetch(peer(2), wanted).await, Ok(Some(chunk(1, 1))));
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_share_one_failed_open() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let network = fabric.join(peer(2));
    let _inbound = network.accept_streams(transfer_protocol(), 64).await.expect("the fabric accepts");
    let began = tokio::time::Instant::now();
    let cid = *chunk(1, 1).cid();
    let all = join_all((0..50).map(|_| a.fetch(peer(2), cid))).await;
    assert!(all.iter().all(Result::is_err));
    assert!(began.elapsed() < Duration::from_secs(30), "fifty waits one after the other: {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn non_storing_peer_refuses_and_full_peer_reports_no_space() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, _, _client) = fabric.serve(2, 0).await;
    let (_, _, _full) = fabric.serve(3, 50_000).await;
    assert!(!a.handshake(peer(2)).await.expect("it greets").storing);
    assert!(a.handshake(peer(3)).await.expect("it greets").storing);
    for length in [10, 100_000] {
        let refused = a.store_unless_held(peer(2), chunk(1, length), false, ready(None)).await;
        assert!(matches!(refused, Err(TransferError::Refused { .. })), "{refused:?}");
    }
    assert_eq!(
        a.store_unless_held(peer(3), chunk(1, 100_000), false, ready(None)).await,
        Err(TransferError::NoSpace { peer: peer(3) })
    );
    let session = a.shared.session(peer(3)).await.expect("it is open");
    assert_eq!(session.put(chunk(1, 100_000)).await, Err(TransferError::NoSpace { peer: peer(3) }));
    assert_eq!(a.store_unless_held(peer(3), chunk(1, 10_000), false, ready(None)).await, Ok(()));
    let free = a.refresh(peer(3)).await.expect("it answers").free_bytes;
    assert!(free <= 40_000, "{free}");
}

/// Sends 30,000 requests for a missing chunk and returns the time taken.
async fn flood(mut stream: Stream) -> Duration {
    let began = tokio::time::Instant::now();
    let (mut asked, mut answered) = (0, HashMap::new());
    while asked < 30_000_u32 {
        write(&mut stream, asked, &TransferMessage::Want(vec![chunk(1, 1).cid().hash; 250])).await;
        for _ in 0..250 {
            let (request, message) = read(&mut stream).await.expect("it goes on");
            assert_eq!(message, TransferMessage::Missing);
            answered.insert(request, ());
        }
        asked += 250;
    }
    assert_eq!(answered.len(), 30_000);
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_requests_is_slowed_and_not_banned() {
    let fabric = SimulatedNetwork::default();
    let (_, _, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let took = flood(raw_stream(&fabric, 2, peer(1)).await).await;
    assert!(took >= Duration::from_millis(150), "{took:?}");
    assert!(fabric.bans().is_empty());
}

#[tokio::test(start_paused = true)]
async fn strangers_share_a_rate_limit_that_spares_known_peers() {
    let fabric = SimulatedNetwork::default();
    let (_, _, node) = fabric.serve(1, AMPLE_CAPACITY).await;
    node.shared.references.restore_established([peer(9)]);
    let strangers = join_all([2, 3, 4, 5].map(|seed| raw_stream(&fabric, seed, peer(1)))).await;
    let known = raw_stream(&fabric, 9, peer(1)).await;
    let (slowed, took) = futures::join!(join_all(strangers.into_iter().map(flood)), flood(known));
    let slowest = slowed.into_iter().max().expect("there are four");
    assert!(slowest >= Duration::from_millis(1000), "{slowest:?}");
    assert!(took < slowest / 2, "{took:?}, and {slowest:?} for strangers");
}

#[tokio::test(start_paused = true)]
async fn third_inbound_session_evicts_the_oldest() {
    let fabric = SimulatedNetwork::default();
    let (_, _, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let network = fabric.join(peer(2));
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut stream = network.open_stream(peer(1), transfer_protocol()).await.expect("it accepts");
        write(&mut stream, 0, &handshake()).await;
        assert!(matches!(read(&mut stream).await, Some((0, TransferMessage::PeerHandshake(_)))));
        streams.push(stream);
    }
    assert_closed(streams.remove(0)).await;
    for mut stream in streams {
        write(&mut stream, 5, &TransferMessage::Greet).await;
        assert!(matches!(read(&mut stream).await, Some((5, TransferMessage::PeerHandshake(_)))));
    }
}

#[tokio::test]
async fn half_of_inbound_sessions_are_reserved_for_known_peers() {
    let fabric = SimulatedNetwork::default();
    let (_, _, node) = fabric.serve(1, AMPLE_CAPACITY).await;
    let admit = |peer| node.shared.admit(peer, 0).is_some();
    let admitted = (0..2 * MAX_INBOUND).filter(|_| admit(PeerId::random())).count();
    assert_eq!(admitted, MAX_STRANGER_INBOUND);
    node.shared.references.restore_established([peer(9)]);
    assert!(admit(peer(9)) && !admit(peer(8)));
}

#[tokio::test(start_paused = true)]
async fn unknown_frame_kind_is_answered_unsupported_without_a_ban() {
    let fabric = SimulatedNetwork::default();
    let (_, store, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let network = fabric.join(peer(2));
    let mut stream = network.open_stream(peer(1), transfer_protocol()).await.expect("it accepts");
    write(&mut stream, 0, &handshake()).await;
    assert!(matches!(read(&mut stream).await, Some((0, TransferMessage::PeerHandshake(_)))));

    let other = chunk(2, 10);
    for length in [0, 1, 65_536] {
        let mut unknown = FrameHeader { kind: 0x40, request: 7, length }.encode().to_vec();
        unknown.resize(HEADER_BYTES + length as usize, 0x31);
        stream.write_all(&unknown).await.expect("it is read");
        assert_eq!(read(&mut stream).await, Some((7, TransferMessage::Unsupported)));
    }
    // The session still works.
    write(&mut stream, 8, &TransferMessage::Put(*other.cid(), other.clone().into_bytes())).await;
    assert_eq!(read(&mut stream).await, Some((8, TransferMessage::Kept)));
    assert_eq!((store.usage().chunks, fabric.bans()), (1, Vec::new()));
    // A frame one byte over the limit for unknown kinds is a violation.
    stream.write_all(&FrameHeader { kind: 0x40, request: 9, length: 65_537 }.encode()).await.expect("it is read");
    assert_closed(stream).await;
    eventually("it is banned", || fabric.bans().len() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn unknown_frame_kinds_are_rate_limited() {
    let fabric = SimulatedNetwork::default();
    let (_, _, _a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let mut stream = raw_stream(&fabric, 2, peer(1)).await;
    let began = tokio::time::Instant::now();
    for _ in 0..300 {
        let frames: Vec<u8> =
            (0..100).flat_map(|request| FrameHeader { kind: 0x40, request, length: 0 }.encode()).collect();
        stream.write_all(&frames).await.expect("it is read");
        for request in 0..100 {
            assert_eq!(read(&mut stream).await, Some((request, TransferMessage::Unsupported)));
        }
    }
    assert!(began.elapsed() >= Duration::from_millis(150), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unknown_reply_fails_its_request_but_not_the_session() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let later = mock_peer(&fabric, 2).await;
    let kept = chunk(3, 100);
    let given = kept.clone();
    tokio::spawn(async move {
        let mut stream = later.await.expect("mock peer runs");
        while let Some((request, message)) = read(&mut stream).await {
            match message {
                // A single reply covers the whole frame.
                TransferMessage::Offer(_) => write(&mut stream, request, &TransferMessage::Unsupported).await,
                TransferMessage::Want(hashes) if hashes.contains(&given.cid().hash) => {
                    write(&mut stream, request, &TransferMessage::Chunk(given.clone().into_bytes())).await;
                }
                _ => {
                    let mut unknown = FrameHeader { kind: 0x60, request, length: 60_000 }.encode().to_vec();
                    unknown.resize(HEADER_BYTES + 60_000, 9);
                    stream.write_all(&unknown).await.expect("it is read");
                }
            }
        }
    });
    let unsupported = TransferError::Unsupported { peer: peer(2) };
    let began = tokio::time::Instant::now();
    let offers = join_all((0..50).map(|seed| a.offer(peer(2), *chunk(seed, 10).cid(), 10))).await;
    assert!(offers.iter().all(|offer| *offer == Err(unsupported.clone())), "{offers:?}");
    assert!(began.elapsed() < Duration::from_secs(1), "some offers timed out");
    assert_eq!(a.fetch(peer(2), *chunk(1, 10).cid()).await, Err(unsupported.clone()));
    assert_eq!(a.shared.session(peer(2)).await.expect("it is open").put(chunk(2, 10)).await, Err(unsupported.clone()));
    assert_eq!(a.holdings(peer(2), vec![kept.cid().hash]).await, Err(unsupported));
    let session = a.shared.session(peer(2)).await.expect("it is open");
    assert_eq!(a.fetch(peer(2), *kept.cid()).await, Ok(Some(kept)));
    // The session must not have been reopened. That has no observable behaviour, so the pointers are compared.
    assert!(Arc::ptr_eq(&session, &a.shared.session(peer(2)).await.expect("it is open")));
    assert!(fabric.bans().is_empty());
}

#[tokio::test(start_paused = true)]
async fn take_fetches_from_the_source_or_falls_back_to_upload() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, store, b) = fabric.serve(2, AMPLE_CAPACITY).await;
    let (_, other, c) = fabric.serve(3, AMPLE_CAPACITY).await;
    let given = chunk(1, 500_000);
    other.put(given.clone()).await.expect("enough space");
    a.store_unless_held(peer(2), given.clone(), false, ready(Some(peer(3)))).await.expect("it is kept");
    assert_eq!(store.get(&given.cid().hash).await.expect("it reads"), Some(given.clone()));
    assert!(a.transferred().0 < 1000 && c.transferred().0 > 500_000, "the other one sent it");
    // Repeated `Take` requests do not transfer the chunk again.
    let (frames, sent) = (a.shared.session(peer(2)).await.expect("it is open"), c.transferred().0);
    let offer = ChunkRef { cid: *given.cid(), length: 1 };
    let again = join_all((0..20).map(|_| frames.take(peer(3), offer))).await;
    assert!(again.iter().all(|kept| *kept == Ok(true)) && c.transferred().0 == sent, "{again:?}");
    // Concurrent `Take` requests for a new chunk transfer it only a few times.
    let wanted = chunk(8, 500_000);
    other.put(wanted.clone()).await.expect("enough space");
    let offer = ChunkRef { cid: *wanted.cid(), length: 1 };
    let at_once = join_all((0..100).map(|_| frames.take(peer(3), offer))).await;
    let times = (c.transferred().0 - sent) / 500_000;
    assert!(at_once.iter().all(|kept| *kept == Ok(true)) && (1..=4).contains(&times), "{times} times: {at_once:?}");
    // The requester uploads the chunk if the source lacks it, is not connected or is the receiver itself.
    for (seed, source) in [(2, peer(3)), (3, peer(9)), (4, peer(2)), (5, peer(1))] {
        let chunk = chunk(seed, 200_000);
        a.store_unless_held(peer(2), chunk.clone(), false, ready(Some(source))).await.expect("it is kept");
        assert!(store.lookup(&chunk.cid().hash).expect("it reads").is_some());
    }
    assert!(a.transferred().0 > 800_000 && fabric.bans().is_empty());
    // A silent source times out after a second, and a lying source is banned.
    let began = tokio::time::Instant::now();
    let silent = mock_peer(&fabric, 7).await;
    a.store_unless_held(peer(2), chunk(6, 200_000), false, ready(Some(peer(7)))).await.expect("it is kept");
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    drop(silent.await);
    let liar = mock_peer(&fabric, 8).await;
    let lying = tokio::spawn(async move {
        let mut stream = liar.await.expect("a peer asks");
        let Some((request, TransferMessage::Want(_))) = read(&mut stream).await else { panic!("it wants the chunk") };
        write(&mut stream, request, &TransferMessage::Chunk(Bytes::from_static(b"something else"))).await;
        stream
    });
    a.store_unless_held(peer(2), chunk(7, 200_000), false, ready(Some(peer(8)))).await.expect("it is kept");
    eventually("the liar is refused", || fabric.bans().iter().any(|ban| ban.by == peer(2) && ban.peer == peer(8)))
        .await;
    assert_eq!(fabric.bans().len(), 1);
    drop((lying.await, b));
}
