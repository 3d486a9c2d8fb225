//! Tests of catalogue sync frames: golden bytes, round trips and size limits.

use proptest::prelude::*;

use super::*;
use crate::wire::{
    frame::{FrameError, FrameHeader},
    session::{decode_whole, round_trips_or_fails},
};

#[test]
fn frames_match_spec() {
    let cases: [(CatalogueSyncFrame, &[u8]); 9] = [
        (CatalogueSyncFrame::ReconcileNotes(Bytes::from_static(&[0xff, 0])), &[0x18, 0, 0, 0, 7, 0, 0, 0, 2, 0xff, 0]),
        (CatalogueSyncFrame::MembersDiffer, &[0x49, 0, 0, 0, 7, 0, 0, 0, 0]),
        (
            CatalogueSyncFrame::Reconcile(Bytes::from_static(&[0xff, 2, 0, 0])),
            &[0x10, 0, 0, 0, 7, 0, 0, 0, 4, 0xff, 2, 0, 0],
        ),
        (CatalogueSyncFrame::Difference(Bytes::from_static(&[0xff, 0])), &[0x11, 0, 0, 0, 7, 0, 0, 0, 2, 0xff, 0]),
        (CatalogueSyncFrame::Want(vec![]), &[0x20, 0, 0, 0, 7, 0, 0, 0, 0]),
        (
            CatalogueSyncFrame::Entries {
                answered: 258,
                entries: vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")],
            },
            &[0x21, 0, 0, 0, 7, 0, 0, 0, 9, 1, 2, 0, 2, b'a', b'b', 0, 1, b'c'],
        ),
        (CatalogueSyncFrame::Push(vec![Bytes::from_static(b"ab")]), &[0x30, 0, 0, 0, 7, 0, 0, 0, 4, 0, 2, b'a', b'b']),
        (CatalogueSyncFrame::Taken(3), &[0x31, 0, 0, 0, 7, 0, 0, 0, 2, 0, 3]),
        (CatalogueSyncFrame::Unsupported, &[0x7f, 0, 0, 0, 7, 0, 0, 0, 0]),
    ];
    for (frame, golden) in cases {
        assert_eq!(frame.encode(7), golden);
        assert_eq!(decode_whole(golden), Ok(frame));
    }
    let wanted = CatalogueSyncFrame::Want(vec![[0x11; 32]]).encode(0);
    assert_eq!((&wanted[..9], &wanted[9..]), (&[0x20, 0, 0, 0, 0, 0, 0, 0, 32][..], &[0x11; 32][..]));
}

#[test]
fn brief_question_is_two_digests_before_an_ask() {
    let golden = [&[0x48, 0, 0, 0, 7, 0, 0, 0, 36][..], &[1; 16], &[2; 16], &[1, 0, 0, 0]].concat();
    let Ok(CatalogueSyncFrame::AskBriefly(digest, request)) = decode_whole(&golden) else { panic!("another frame") };
    assert_eq!([digest.members.0, digest.catalogue.0], [[1; 16], [2; 16]]);
    assert_eq!(CatalogueSyncFrame::AskBriefly(digest, request).encode(7), golden);
}

#[test]
fn oversized_frame_is_rejected_by_its_header() {
    let limits =
        [(0x10, 65_536), (0x11, 65_536), (0x20, 16_384), (0x21, 65_536), (0x30, 65_536), (0x31, 2), (0x7f, 256)];
    // Kinds 0, 7 and 255 are unknown, and get the default limit.
    for (kind, max) in limits.into_iter().chain([(0, 65_536), (7, 65_536), (255, 65_536)]) {
        let header =
            |length| FrameHeader::decode(&FrameHeader { kind, request: 1, length }.encode(), CatalogueSyncFrame::limit);
        assert_eq!(header(max), Ok(FrameHeader { kind, request: 1, length: max }));
        for length in [max + 1, u32::MAX] {
            assert_eq!(header(length), Err(FrameError::TooLong { kind, length, limit: max }));
        }
    }
}

#[test]
fn unknown_kind_is_unsupported() {
    for kind in [0, 7, 0x50, 255] {
        assert_eq!(
            CatalogueSyncFrame::decode(kind, Bytes::from_static(b"whatever")),
            Err(SessionFrameError::Unsupported(kind))
        );
    }
    assert_eq!(CatalogueSyncFrame::decode(0x7f, Bytes::from_static(b"why")), Ok(CatalogueSyncFrame::Unsupported));
}

#[test]
fn malformed_payloads_are_refused() {
    let cases: [(u8, &[u8]); 6] =
        [(0x20, &[0]), (0x21, &[0]), (0x30, &[0]), (0x30, &[0, 0]), (0x30, &[0, 2, 9]), (0x31, &[0])];
    for (kind, payload) in cases {
        let read = CatalogueSyncFrame::decode(kind, Bytes::copy_from_slice(payload));
        assert!(matches!(read, Err(SessionFrameError::Malformed(_))), "{kind} {payload:?}");
    }
    // This entry exceeds the limit for any publication format.
    let long = CatalogueSyncFrame::Push(vec![vec![0; MAX_ENTRY_BYTES + 1].into()]).encode(0);
    assert!(matches!(decode_whole::<CatalogueSyncFrame>(&long), Err(SessionFrameError::Malformed(_))));
}

#[test]
fn packed_entries_fit_in_a_frame() {
    let (mut packed, mut entries) = (0, Vec::new());
    while try_pack(&mut packed, MAX_ENTRY_BYTES) {
        entries.push(Bytes::from(vec![1; MAX_ENTRY_BYTES]));
    }
    assert!(entries.len() > 14);
    assert!(!try_pack(&mut 0, MAX_ENTRY_BYTES + 1));
    let frame = CatalogueSyncFrame::Entries { answered: 0, entries };
    assert_eq!(decode_whole(&frame.encode(0)), Ok(frame));
}

proptest! {
    #[test]
    fn arbitrary_bytes_round_trip_or_fail(bytes in prop::collection::vec(any::<u8>(), 0..300), kind in 0u8..0x80) {
        prop_assert!(round_trips_or_fails::<CatalogueSyncFrame>(kind, &bytes));
    }
}
