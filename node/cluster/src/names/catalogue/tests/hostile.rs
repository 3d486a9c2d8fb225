//! Tests with peers that violate the catalogue sync protocol.

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use p2p_protocol::{
    reconcile::{IdSet, Initiator, ReconcileLimits, respond},
    wire::{frame::HEADER_BYTES, session::SessionFrame as _, sync::CatalogueSyncFrame},
};

use super::*;

/// A peer whose streams the test drives directly.
struct RawCatalogueSyncPeer {
    peer: PeerId,
    network: Network,
    inbound: mpsc::Receiver<InboundStream>,
}

async fn stranger(fabric: &SimulatedNetwork, seed: u8) -> RawCatalogueSyncPeer {
    stranger_with(fabric, seed, 4).await
}

/// Creates a peer that queues `backlog` inbound streams, after which no more open.
async fn stranger_with(fabric: &SimulatedNetwork, seed: u8, backlog: usize) -> RawCatalogueSyncPeer {
    let peer = keypair(seed).public().to_peer_id();
    let network = fabric.join(peer);
    let inbound = network.accept_streams(TOPIC, backlog).await.expect("streams are accepted");
    RawCatalogueSyncPeer { peer, network, inbound }
}

/// Opens a session and sends `frames` with request ids 1, 2, …
async fn send_frames(stranger: &RawCatalogueSyncPeer, to: &CatalogueFixture, frames: &[CatalogueSyncFrame]) -> Stream {
    let mut stream = stranger.network.open_stream(to.peer, TOPIC).await.expect("it opens");
    let bytes: Vec<u8> = (1..).zip(frames).flat_map(|(request, frame)| frame.encode(request)).collect();
    // The node may refuse the session.
    let _ = stream.write_all(&bytes).await;
    stream
}

/// Reads the next frame and returns its kind, request id and payload.
pub(super) async fn read_frame(stream: &mut Stream) -> (u8, u32, Vec<u8>) {
    let mut header = [0; HEADER_BYTES];
    timeout(TIMEOUT, stream.read_exact(&mut header)).await.expect("it answers").expect("a whole frame");
    let [kind, a, b, c, d, e, f, g, h] = header;
    let mut payload = vec![0; u32::from_be_bytes([e, f, g, h]) as usize];
    stream.read_exact(&mut payload).await.expect("a whole frame");
    (kind, u32::from_be_bytes([a, b, c, d]), payload)
}

/// Accepts the next reconciliation session and returns it with its first frame. Other sessions that
/// arrive first are answered as unsupported.
pub(super) async fn accept_reconciliation(inbound: &mut mpsc::Receiver<InboundStream>) -> (Stream, (u8, u32, Vec<u8>)) {
    loop {
        let (_, mut stream) =
            timeout(TIMEOUT, inbound.recv()).await.expect("the node opens a session").expect("it is there");
        let first = read_frame(&mut stream).await;
        if first.0 == 0x10 {
            return (stream, first);
        }
        stream.write_all(&CatalogueSyncFrame::Unsupported.encode(first.1)).await.expect("it is sent");
    }
}

/// Reads the response to request 1.
async fn read_first_response(stream: &mut Stream) -> (u8, Vec<u8>) {
    let (kind, request, payload) = read_frame(stream).await;
    assert_eq!(request, 1);
    (kind, payload)
}

async fn wait_for_ban(fabric: &SimulatedNetwork, by: &CatalogueFixture, peer: PeerId) {
    eventually("a ban", || fabric.bans().iter().any(|ban| (ban.by, ban.peer) == (by.peer, peer))).await;
}

#[tokio::test]
async fn peer_sending_hostile_requests_is_banned() {
    let invalid = signed(3, "other", publication(3, "x", 1));
    let mut tampered = signed(3, NETWORK, publication(3, "x", 1)).bytes().to_vec();
    tampered[100] ^= 1;
    // This publication names a publisher other than its signer.
    let mut mismatch = signed(3, NETWORK, publication(3, "x", 1)).bytes().to_vec();
    mismatch[4..42].copy_from_slice(&keypair(4).public().to_peer_id().to_bytes());
    let push = |bytes: &[u8]| CatalogueSyncFrame::Push(vec![Bytes::copy_from_slice(bytes)]).encode(1);
    let cases = [
        vec![9, 0, 0, 0, 1, 0, 1, 0, 1],
        vec![0x10, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff],
        vec![0x20, 0, 0, 0, 1, 0, 0, 0, 1, 0],
        CatalogueSyncFrame::Reconcile(Bytes::from_static(&[0xff, 7])).encode(1),
        CatalogueSyncFrame::Taken(1).encode(1),
        CatalogueSyncFrame::Difference(Bytes::new()).encode(1),
        push(invalid.bytes()),
        push(&tampered),
        push(&mismatch),
        push(&[2, 0, 9]),
    ];
    for bytes in cases {
        let fabric = SimulatedNetwork::sparse();
        let (a, stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
        fabric.connect(a.peer, stranger.peer);
        let mut stream = stranger.network.open_stream(a.peer, TOPIC).await.expect("it opens");
        // The node may close the stream before the write completes.
        let _ = stream.write_all(&bytes).await;
        wait_for_ban(&fabric, &a, stranger.peer).await;
        assert_eq!(a.catalogue.ledger.map().len(), 0);
    }
}

#[tokio::test]
async fn peer_sending_hostile_responses_is_banned() {
    let listing = {
        // This is an honest response to an empty set. Its one entry is never delivered.
        let set = [[5; 32]].into_iter().collect::<IdSet>();
        let empty = IdSet::default();
        let asked = Initiator::new(ReconcileLimits::default()).initiate(&empty);
        respond(&set, &asked, 4096).expect("an honest message")
    };
    let listing = CatalogueSyncFrame::Difference(listing.into()).encode(1);
    let unwanted = signed(3, NETWORK, publication(3, "x", 1));
    let entries = vec![Bytes::copy_from_slice(unwanted.bytes())];
    let cases = [
        vec![vec![0x11, 0, 0, 0, 1, 0, 0, 0, 0]],
        vec![vec![0x11, 0, 0, 0, 1, 0, 1, 0, 1]],
        // These responses match no request.
        vec![CatalogueSyncFrame::Difference(Bytes::new()).encode(7)],
        vec![CatalogueSyncFrame::Taken(0).encode(1)],
        vec![listing.clone(), CatalogueSyncFrame::Entries { answered: 0, entries: vec![] }.encode(2)],
        vec![listing.clone(), CatalogueSyncFrame::Entries { answered: 2, entries: vec![] }.encode(2)],
        vec![listing, CatalogueSyncFrame::Entries { answered: 1, entries }.encode(2)],
    ];
    for answers in cases {
        let fabric = SimulatedNetwork::sparse();
        let (a, mut stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
        fabric.connect(a.peer, stranger.peer);
        let (mut stream, _) = accept_reconciliation(&mut stranger.inbound).await;
        let mut answers = answers.into_iter();
        stream.write_all(&answers.next().expect("there is one")).await.expect("it is sent");
        for answer in answers {
            read_frame(&mut stream).await;
            stream.write_all(&answer).await.expect("it is sent");
        }
        wait_for_ban(&fabric, &a, stranger.peer).await;
        assert_eq!(a.catalogue.ledger.map().len(), 0);
    }
}

#[tokio::test]
async fn broken_stream_is_retried_without_a_ban() {
    let fabric = SimulatedNetwork::sparse();
    let (a, mut stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
    fabric.connect(a.peer, stranger.peer);
    for _ in 0..2 {
        let (_, mut stream) =
            timeout(TIMEOUT, stranger.inbound.recv()).await.expect("the node opens a session").expect("it is there");
        stream.write_all(&[0x11, 0, 0]).await.expect("it is sent");
        drop(stream);
    }
    assert!(fabric.bans().is_empty());
}

/// Opening a catalogue sync stream times out, which frees the session slot for another peer.
#[tokio::test(start_paused = true)]
async fn stalled_peers_do_not_block_catalogue_sync_with_others() {
    let fabric = SimulatedNetwork::sparse();
    let (a, filler, mut good) = (node(&fabric, 1).await, stranger(&fabric, 8).await, stranger(&fabric, 9).await);
    // Four stalled peers occupy all concurrent sessions.
    let mut stuck = Vec::new();
    for seed in 10..14 {
        let stranger = stranger_with(&fabric, seed, 1).await;
        stuck.push((filler.network.open_stream(stranger.peer, TOPIC).await.expect("the first one opens"), stranger));
    }
    stuck.iter().for_each(|(_, stranger)| fabric.connect(a.peer, stranger.peer));
    // The node has tried all four after this time, whichever side opens first.
    tokio::time::sleep(Duration::from_secs(3)).await;
    fabric.connect(a.peer, good.peer);
    accept_reconciliation(&mut good.inbound).await;
}

#[tokio::test]
async fn a_replayed_older_version_is_ignored() {
    let fabric = SimulatedNetwork::sparse();
    let (a, stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
    fabric.connect(a.peer, stranger.peer);
    a.catalogue.ledger.receive(signed(3, NETWORK, publication(3, "x", 2))).await;
    let old = signed(3, NETWORK, publication(3, "x", 1));
    let mut stream =
        send_frames(&stranger, &a, &[CatalogueSyncFrame::Push(vec![Bytes::copy_from_slice(old.bytes())])]).await;
    assert_eq!(read_first_response(&mut stream).await, (0x31, vec![0, 0]));
    assert_eq!(entries(&a), [publication(3, "x", 2)]);
    assert!(fabric.bans().is_empty());
}

#[tokio::test]
async fn concurrent_sessions_per_peer_are_limited() {
    let fabric = SimulatedNetwork::sparse();
    let (a, stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
    fabric.connect(a.peer, stranger.peer);
    let mut streams = Vec::new();
    for _ in 0..9 {
        streams.push(send_frames(&stranger, &a, &[CatalogueSyncFrame::Push(vec![])]).await);
    }
    // The ninth session is closed without a response; the others are served.
    let mut byte = [0];
    assert_eq!(timeout(TIMEOUT, streams[8].read(&mut byte)).await.expect("it closes").ok().unwrap_or(0), 0);
    assert_eq!(read_first_response(&mut streams[0]).await, (0x31, vec![0, 0]));
}

/// Returns publications that a newer release might write: with a new format, a new flag and an extension.
fn future_publications(seed: u8, name: &str) -> [Vec<u8>; 3] {
    let signed = signed(seed, NETWORK, publication(seed, name, 1));
    let [mut format, mut flag] = [signed.bytes().to_vec(), signed.bytes().to_vec()];
    format[0] = 3;
    format.resize(3000, 7);
    flag[1] = 0x80;
    let extended = publication(seed, &format!("{name}, extended"), 1);
    let extended = SignedPublication::sign_extended(&keypair(seed), NETWORK, extended, b"from the future");
    [format, flag, extended.expect("it is valid").bytes().to_vec()]
}

#[tokio::test]
async fn unknown_frame_kind_is_answered_and_session_continues() {
    let fabric = SimulatedNetwork::sparse();
    let (a, stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
    fabric.connect(a.peer, stranger.peer);
    let mut stream = stranger.network.open_stream(a.peer, TOPIC).await.expect("it opens");
    // The unknown frame has the maximum length.
    let mut unknown = vec![0x42, 0, 0, 0, 1, 0, 1, 0, 0];
    unknown.resize(HEADER_BYTES + 65_536, 9);
    stream.write_all(&[unknown, CatalogueSyncFrame::Push(vec![]).encode(2)].concat()).await.expect("it is sent");
    assert_eq!(read_first_response(&mut stream).await, (0x7f, vec![]));
    assert_eq!(read_frame(&mut stream).await, (0x31, 2, vec![0, 0]));
    assert!(fabric.bans().is_empty());
}

#[tokio::test]
async fn push_skips_unknown_formats_and_accepts_the_rest() {
    let fabric = SimulatedNetwork::sparse();
    let (a, stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
    fabric.connect(a.peer, stranger.peer);
    let [format, flag, extended] = future_publications(3, "x");
    let plain = signed(3, NETWORK, publication(3, "y", 1)).bytes().to_vec();
    let entries = [format, flag, extended.clone(), plain].map(Bytes::from).to_vec();
    let mut stream = send_frames(&stranger, &a, &[CatalogueSyncFrame::Push(entries)]).await;
    assert_eq!(read_first_response(&mut stream).await, (0x31, vec![0, 2]));
    // The extension is passed on byte for byte.
    let id = *blake3::hash(&extended).as_bytes();
    let mut stream = send_frames(&stranger, &a, &[CatalogueSyncFrame::Want(vec![id])]).await;
    let length = (extended.len() as u16).to_be_bytes();
    assert_eq!(read_first_response(&mut stream).await, (0x21, [&[0, 1][..], &length, &extended].concat()));
    assert!(fabric.bans().is_empty());
}

/// Serves one whole session as a peer that has `set`, answering requests from `entries` and rejecting all pushes.
/// Returns the numbers of requested ids and of pushed entries.
async fn serve_session(inbound: &mut mpsc::Receiver<InboundStream>, set: &IdSet, entries: &[Bytes]) -> (usize, usize) {
    let (mut stream, (_, request, message)) = accept_reconciliation(inbound).await;
    let difference =
        |message: &[u8]| CatalogueSyncFrame::Difference(respond(set, message, 65_536).expect("valid input").into());
    stream.write_all(&difference(&message).encode(request)).await.expect("it is sent");
    let (mut wanted, mut pushed) = (0, 0);
    loop {
        let mut first = [0];
        if timeout(TIMEOUT, stream.read(&mut first)).await.expect("the session continues").unwrap_or(0) == 0 {
            return (wanted, pushed);
        }
        let mut rest = [0; HEADER_BYTES - 1];
        stream.read_exact(&mut rest).await.expect("a whole frame");
        let request = u32::from_be_bytes([rest[0], rest[1], rest[2], rest[3]]);
        let mut payload = vec![0; u32::from_be_bytes([rest[4], rest[5], rest[6], rest[7]]) as usize];
        stream.read_exact(&mut payload).await.expect("a whole frame");
        let answer = match CatalogueSyncFrame::decode(first[0], payload.into()).expect("a valid frame") {
            CatalogueSyncFrame::Reconcile(message) => difference(&message),
            CatalogueSyncFrame::Want(ids) => {
                wanted += ids.len();
                let is_wanted = |entry: &&Bytes| ids.contains(blake3::hash(entry).as_bytes());
                let mut entries: Vec<Bytes> = entries.iter().filter(is_wanted).cloned().collect();
                entries.sort_by_key(|entry| *blake3::hash(entry).as_bytes());
                CatalogueSyncFrame::Entries { answered: ids.len() as u16, entries }
            }
            CatalogueSyncFrame::Push(entries) => {
                pushed += entries.len();
                CatalogueSyncFrame::Taken(0)
            }
            frame => panic!("unexpected frame {frame:?}"),
        };
        stream.write_all(&answer.encode(request)).await.expect("it is sent");
    }
}

fn ids(entries: &[Bytes]) -> IdSet {
    entries.iter().map(|entry| *blake3::hash(entry).as_bytes()).collect()
}

/// A publication in a newer format is skipped, and its sender is not banned.
#[tokio::test]
async fn unknown_formats_are_not_requested_again_and_the_rest_is_accepted() {
    let fabric = SimulatedNetwork::sparse();
    let (a, mut stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
    fabric.connect(a.peer, stranger.peer);
    let entries = future_publications(3, "x").map(Bytes::from);
    assert_eq!(serve_session(&mut stranger.inbound, &ids(&entries), &entries).await, (3, 0));
    assert_eq!(a.catalogue.ledger.map().len(), 1);
    let more = signed(4, NETWORK, publication(4, "y", 1));
    let entries = [&entries[..], &[Bytes::copy_from_slice(more.bytes())]].concat();
    a.catalogue_sync.request(stranger.peer);
    assert_eq!(
        serve_session(&mut stranger.inbound, &ids(&entries), &entries).await,
        (1, 0),
        "only the new id is requested"
    );
    assert_eq!(a.catalogue.ledger.map().len(), 2);
    assert!(fabric.bans().is_empty());
}

/// A publication that does not fit is not requested again for up to an hour.
#[tokio::test(start_paused = true)]
async fn rejected_publications_are_retried_only_after_the_refusal_expires() {
    let fabric = SimulatedNetwork::sparse();
    let mut stranger = stranger(&fabric, 9).await;
    let limits = CatalogueLimits { entries: 100, entries_per_publisher: 5 };
    let a = start_with(&fabric, keypair(1), Store::in_memory(1 << 20), limits).await;
    // The peer rejects these three entries.
    fill(&a, 4, ["a", "b", "c"].map(str::to_owned)).await;
    let of_one: Vec<_> = (0..8).map(|number| signed(3, NETWORK, publication(3, &format!("{number}"), 1))).collect();
    let entries: Vec<Bytes> = of_one.iter().map(|signed| Bytes::copy_from_slice(signed.bytes())).collect();
    fabric.connect(a.peer, stranger.peer);
    assert_eq!(serve_session(&mut stranger.inbound, &ids(&entries), &entries).await, (8, 3));
    assert_eq!(a.catalogue.ledger.map().len(), 8, "five fit the quota");
    for _ in 0..3 {
        a.catalogue_sync.request(stranger.peer);
        let (wanted, pushed) = serve_session(&mut stranger.inbound, &ids(&entries), &entries).await;
        // Evicted publications are not recorded as refused, so they are requested once more.
        assert!(wanted <= 3 && pushed == 0, "{wanted} wanted, {pushed} pushed");
    }
    a.catalogue_sync.request(stranger.peer);
    assert_eq!(serve_session(&mut stranger.inbound, &ids(&entries), &entries).await, (0, 0));
    let began = tokio::time::Instant::now();
    loop {
        tokio::time::sleep(Duration::from_secs(10)).await;
        a.catalogue_sync.request(stranger.peer);
        match serve_session(&mut stranger.inbound, &ids(&entries), &entries).await {
            (0, 0) => assert!(began.elapsed() < Duration::from_secs(3600), "refusals must expire within an hour"),
            all => break assert_eq!(all, (3, 3)),
        }
    }
    assert!(began.elapsed() > Duration::from_secs(1000), "refusals expired too early");
    assert!(fabric.bans().is_empty());
}

#[tokio::test]
async fn peer_that_does_not_support_a_request_is_not_banned() {
    // The peer responds with UNSUPPORTED or with an unknown frame kind.
    for kind in [0x7f, 0x42] {
        let fabric = SimulatedNetwork::sparse();
        let (a, mut stranger) = (node(&fabric, 1).await, stranger(&fabric, 9).await);
        fabric.connect(a.peer, stranger.peer);
        let (mut stream, (_, request, _)) = accept_reconciliation(&mut stranger.inbound).await;
        stream.write_all(&[&[kind][..], &request.to_be_bytes(), &[0; 4]].concat()).await.expect("it is sent");
        // The node closes the stream without a ban.
        assert_eq!(timeout(TIMEOUT, stream.read(&mut [0])).await.expect("it closes").unwrap_or(0), 0);
        assert!(fabric.bans().is_empty());
    }
}

#[tokio::test]
async fn gossip_flood_is_rate_limited_per_publisher() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    let validate = async |publisher, version| {
        let data = announce::encode(&signed(publisher, NETWORK, publication(publisher, "x", version)));
        timeout(TIMEOUT, fabric.inject_gossip(b.peer, a.peer, TOPIC, data.into()))
            .await
            .expect("a verdict arrives")
            .expect("not dropped")
    };
    let mut passed = 0;
    for version in 1..=900 {
        passed += usize::from(validate(3, version).await == GossipVerdict::Accept);
    }
    assert!((100..800).contains(&passed), "{passed} of 900");
    assert_eq!(validate(4, 1).await, GossipVerdict::Accept);
    assert!(fabric.bans().is_empty(), "exceeding the rate limit causes no ban");
}
