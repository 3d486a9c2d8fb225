//! Tests of compressed chunks and batched puts, including with peers that lie.

use super::*;

fn text(seed: u32, lines: usize) -> Chunk {
    Chunk::new(Codec::Raw, format!("line {seed:04}\n").repeat(lines)).expect("it is short").compressed()
}

#[tokio::test(start_paused = true)]
async fn frames_travel_as_they_are_and_plain_bytes_are_compressed() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, store, _b) = fabric.serve(2, 100_000).await;
    let large = text(1, 100_000);
    a.store_unless_held(peer(2), large.clone(), false, ready(None)).await.expect("its frame fits");
    assert_eq!(a.fetch(peer(2), *large.cid()).await, Ok(Some(large.clone())));
    assert!(a.transferred().0 + a.transferred().1 < 2000, "{:?}", a.transferred());

    let mut stream = raw_stream(&fabric, 3, peer(2)).await;
    let small = text(2, 1000);
    write(&mut stream, 2, &TransferMessage::Put(*small.cid(), small.bytes().clone())).await;
    assert_eq!(read(&mut stream).await, Some((2, TransferMessage::Kept)));
    assert!(store.usage().disk_bytes < 1000);
}

#[tokio::test(start_paused = true)]
async fn each_chunk_of_a_batch_has_its_own_outcome() {
    let fabric = SimulatedNetwork::default();
    let (_, _, a) = fabric.serve(1, AMPLE_CAPACITY).await;
    let (_, store, _b) = fabric.serve(2, 10_000).await;
    let chunks = [text(1, 100), chunk(2, 16_000), chunk(3, 100), chunk(4, 0)];
    for may_exist in [false, true] {
        let outcomes = a.store_all(peer(2), &chunks.each_ref().map(|chunk| (chunk, may_exist))).await;
        assert_eq!(outcomes, Ok(vec![Ok(()), Err(TransferError::NoSpace { peer: peer(2) }), Ok(()), Ok(())]));
        assert_eq!(store.usage().chunks, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_frames_are_violations_in_both_directions() {
    let fabric = SimulatedNetwork::default();
    let (_, store, node) = fabric.serve(1, AMPLE_CAPACITY).await;
    let wanted = text(1, 100_000);
    let frames = [text(2, 100_000).payload().clone(), text(1, 200_000).payload().clone(), wanted.payload().slice(..20)];
    for (seed, frame) in (10..).zip(frames) {
        let mut stream = raw_stream(&fabric, seed, peer(1)).await;
        write(&mut stream, 1, &TransferMessage::PutAll(vec![(wanted.to_ref(), frame.clone())])).await;
        assert_closed(stream).await;

        let accepted = mock_peer(&fabric, seed + 10).await;
        let answer = async {
            let mut stream = accepted.await.expect("it connects");
            let (request, _) = read(&mut stream).await.expect("it asks");
            write(&mut stream, request, &TransferMessage::Compressed(frame)).await;
            stream
        };
        let (fetched, _stream) = tokio::join!(node.fetch(peer(seed + 10), *wanted.cid()), answer);
        assert!(matches!(fetched, Err(TransferError::Violation { .. })), "{seed}");
    }
    // The three chunks together decompress to more than the size limit of a frame.
    let mut stream = raw_stream(&fabric, 30, peer(1)).await;
    write(&mut stream, 1, &TransferMessage::PutAll(vec![(wanted.to_ref(), wanted.payload().clone()); 3])).await;
    assert_closed(stream).await;
    assert_eq!(store.usage().chunks, 0);
}
