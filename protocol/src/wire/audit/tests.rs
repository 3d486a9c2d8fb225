//! Tests of audit frames: golden bytes, round trips and size limits.

use proptest::prelude::*;

use super::*;
use crate::{
    HashCode,
    wire::{
        frame::{FrameError, FrameHeader},
        session::{decode_whole, round_trips_or_fails},
    },
};

#[test]
fn frames_match_spec() {
    let hash = Multihash { code: HashCode::Blake3, digest: [0x22; 32] };
    let fingerprints = [[0x33; 16], [0x44; 16]].concat();
    let head = |kind: u8, length: u8| vec![kind, 0, 0, 0, 7, 0, 0, 0, length];
    let cases: [(AuditFrame, Vec<u8>); 6] = [
        (
            AuditFrame::Compare {
                catalogue: Fingerprint([0x33; 16]),
                range: Fingerprint([0x44; 16]),
                message: Bytes::from_static(&[0xff, 2, 0, 0]),
            },
            [head(0x10, 36), fingerprints, vec![0xff, 2, 0, 0]].concat(),
        ),
        (
            AuditFrame::Compared { missing: 258, message: Some(Bytes::from_static(&[0xff, 0])) },
            [head(0x11, 7), vec![0, 0, 0, 1, 2, 0xff, 0]].concat(),
        ),
        (AuditFrame::Compared { missing: 0, message: None }, [head(0x11, 5), vec![1, 0, 0, 0, 0]].concat()),
        (
            AuditFrame::Prove { nonce: [0x11; 32], hashes: vec![hash] },
            [head(0x20, 66), vec![0x11; 32], vec![0x1e, 0x20], vec![0x22; 32]].concat(),
        ),
        (
            AuditFrame::Proofs(vec![Some([0x55; 16]), None]),
            [head(0x21, 34), vec![1], vec![0x55; 16], vec![0; 17]].concat(),
        ),
        (AuditFrame::Unsupported, head(0x7f, 0)),
    ];
    for (frame, golden) in cases {
        assert_eq!(frame.encode(7), golden);
        assert_eq!(decode_whole(&golden), Ok(frame));
    }
}

#[test]
fn oversized_frame_is_rejected_by_its_header() {
    // The last case is an unknown kind.
    for (kind, max) in [(0x10, 8_224), (0x11, 8_197), (0x20, 34_848), (0x21, 17_408), (0x7f, 256), (9, 65_536)] {
        let header =
            |length| FrameHeader::decode(&FrameHeader { kind, request: 1, length }.encode(), AuditFrame::limit);
        assert_eq!(header(max), Ok(FrameHeader { kind, request: 1, length: max }));
        for length in [max + 1, u32::MAX] {
            assert_eq!(header(length), Err(FrameError::TooLong { kind, length, limit: max }));
        }
    }
}

#[test]
fn unknown_kind_is_unsupported_and_malformed_payload_is_rejected() {
    for kind in [0, 7, 0x40, 255] {
        assert_eq!(
            AuditFrame::decode(kind, Bytes::from_static(b"whatever")),
            Err(SessionFrameError::Unsupported(kind))
        );
    }
    assert_eq!(AuditFrame::decode(0x7f, Bytes::from_static(b"why")), Ok(AuditFrame::Unsupported));
    let cases: [(u8, Vec<u8>); 11] = [
        (0x10, vec![0; 31]),
        (0x11, vec![0; 4]),
        (0x11, vec![1, 0, 0, 0, 0, 9]),
        (0x11, vec![2, 0, 0, 0, 0]),
        (0x20, vec![0; 32]),
        (0x20, [vec![0; 32], vec![0x1e]].concat()),
        (0x20, vec![0; 66]),
        (0x21, vec![]),
        (0x21, vec![1; 18]),
        (0x21, vec![2; 17]),
        (0x21, [vec![0], vec![1; 16]].concat()),
    ];
    for (kind, payload) in cases {
        let read = AuditFrame::decode(kind, payload.clone().into());
        assert!(matches!(read, Err(SessionFrameError::Malformed(_))), "{kind} {payload:?}");
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_round_trip_or_fail(bytes in prop::collection::vec(any::<u8>(), 0..300), kind in 0u8..0x80) {
        prop_assert!(round_trips_or_fails::<AuditFrame>(kind, &bytes));
    }
}
