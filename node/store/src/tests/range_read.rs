//! Tests that range reads are verified and read little more than the range.

use std::{ops::Range, sync::Arc};

use p2p_protocol::{Codec, HashCode, Multihash, outboard::GROUP_BYTES};

use super::{super::*, SMALL, chunk, directory, disk::TestDisk, run};
use crate::record::HEADER_BYTES;

const LENGTH: usize = 20 * GROUP_BYTES + 100;

#[test]
fn range_read_returns_the_right_bytes_and_reads_little_else() {
    let (directory, disk) = (directory(), TestDisk::new());
    let store = Store::open_on(Arc::new(disk.clone()), directory.path(), Some(1 << 30), SMALL).expect("it opens");
    let big = chunk(1, LENGTH);
    let hash = big.cid().hash;
    run(async {
        store.put(big.clone()).await.expect("enough space");
        let part = async |range: Range<usize>| {
            let before = disk.state().read_bytes;
            let found = store.get_range(&hash, LENGTH as u64, range).await.expect("it reads");
            (found, (disk.state().read_bytes - before) as usize)
        };
        let (first, read) = part(5..10).await;
        assert_eq!((first.as_deref(), read), (Some(&big.bytes()[5..10]), LENGTH), "the first read is whole");
        for range in
            [0..0, 7..9, GROUP_BYTES - 1..GROUP_BYTES + 1, 5 * GROUP_BYTES..5 * GROUP_BYTES + 4096, LENGTH - 1..LENGTH]
        {
            let (found, read) = part(range.clone()).await;
            assert_eq!(found.as_deref(), Some(&big.bytes()[range.clone()]));
            assert!(read <= range.len() + 2 * GROUP_BYTES, "{read} bytes were read for {range:?}");
        }
        assert_eq!(part(0..LENGTH + 1).await.0, None, "beyond its end");
        assert_eq!(store.get_range(&hash, LENGTH as u64 + 1, 0..1).await.expect("it reads"), None, "another length");

        // Damage is detected when its range is read, and the chunk is then replaced as usual.
        let indexed = store.with_index(|table| table.chunk(&Key::from(&hash))).expect("it reads").expect("it is here");
        let (payload, bad) = (indexed.location.offset as usize + HEADER_BYTES, 7 * GROUP_BYTES + 7);
        let path = segment::path(&directory.path().join("segments"), indexed.location.segment);
        disk.tamper(&path, |bytes| bytes[payload + bad] ^= 1);
        assert_eq!(part(0..1).await.0.as_deref(), Some(&big.bytes()[..1]), "this range is intact");
        assert_eq!(part(bad + 9..bad + 10).await.0, None);
        assert!(store.lookup(&hash).expect("it reads").is_none(), "it is not here any more");
        store.put(big.clone()).await.expect("enough space");
        assert_eq!(part(0..1).await.0.as_deref(), Some(&big.bytes()[..1]));
        store.close().await.expect("it closes");
    });
}

#[test]
fn chunk_without_an_outboard_has_no_range_reads() {
    let store = Store::in_memory(1 << 30);
    let small = chunk(2, GROUP_BYTES);
    let bytes = vec![7; LENGTH];
    let cid = p2p_protocol::Cid { codec: Codec::Raw, hash: Multihash::of(HashCode::Sha2_256, &bytes) };
    let other = Chunk::verify(cid, bytes).expect("it is its hash");
    run(async {
        for chunk in [small, other] {
            store.put(chunk.clone()).await.expect("enough space");
            let part = store.get_range(&chunk.cid().hash, chunk.len() as u64, 0..1).await;
            assert_eq!(part.expect("it reads"), None);
        }
    });
}

#[test]
fn bounded_get_does_not_read_an_oversized_chunk() {
    let (directory, disk) = (directory(), TestDisk::new());
    let store = Store::open_on(Arc::new(disk.clone()), directory.path(), Some(1 << 30), SMALL).expect("it opens");
    let found = chunk(3, 1000);
    run(async {
        store.put(found.clone()).await.expect("enough space");
        let before = disk.state().read_bytes;
        let within = async |max| store.get_bounded(&found.cid().hash, max).await.expect("it reads");
        assert_eq!(within(999).await, Some(BoundedRead::TooLarge(1000)));
        assert_eq!(disk.state().read_bytes, before);
        assert_eq!(within(1000).await, Some(BoundedRead::Chunk(found.clone())));
        assert_eq!(store.get_bounded(&chunk(4, 1000).cid().hash, 1000).await.expect("it reads"), None);
        store.close().await.expect("it closes");
    });
}
