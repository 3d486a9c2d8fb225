//! Property tests and golden vectors of the transfer messages. Changing a vector breaks the protocol.

use proptest::{collection::vec, option, prelude::*};

use super::*;

fn bytes_of(message: &TransferMessage, request: u32) -> Vec<u8> {
    let mut out = Vec::new();
    let payload = message.encode(request, &mut out);
    out.extend_from_slice(&payload);
    out
}

fn read(bytes: &[u8]) -> Result<(u32, TransferMessage), WireError> {
    let (head, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(WireError::Truncated)?;
    let header = FrameHeader::decode(head, limit)?;
    if header.length as usize != body.len() {
        return Err(WireError::Truncated);
    }
    Ok((header.request, TransferMessage::decode(header.kind, Bytes::copy_from_slice(body))?))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the peer whose secret key is `secret` repeated 32 times.
fn peer(secret: u8) -> PeerId {
    let key = libp2p_identity::Keypair::ed25519_from_bytes([secret; 32]).expect("any 32 bytes are a secret key");
    key.public().to_peer_id()
}

/// `peer(1)` in hexadecimal. Other RFC 8032 implementations derive the same public key.
const ONE: &str = "0024080112208a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c";

#[test]
fn golden_vectors() {
    let cid = Cid::of(Codec::Raw, b"hello world\n");
    let hash = "1e20dc5a4edb8240b018124052c330270696f96771a63b45250a5c17d3000e823355";
    let root = Cid::of(Codec::DagPb, b"");
    let empty = "1e20af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262";
    let handshake = PeerHandshake {
        indexes_all: false,
        storing: true,
        full: false,
        failing: false,
        draining: false,
        capacity_bytes: 0x0102_0304_0506_0708,
        free_bytes: 1,
        label: Label::default(),
        location: Location::UNKNOWN,
    };
    let draining = PeerHandshake {
        full: true,
        draining: true,
        indexes_all: true,
        label: Label::new("nas ü"),
        ..handshake.clone()
    };
    let held = Some(HeldChunk { length: 12 });
    let longest = Some(HeldChunk { length: 2 << 20 });
    let vectors: Vec<(TransferMessage, String)> = vec![
        (
            TransferMessage::PeerHandshake(handshake),
            "010000000700000012 01 0102030405060708 0000000000000001 00".replace(' ', ""),
        ),
        (
            TransferMessage::PeerHandshake(draining),
            "010000000700000018 17 0102030405060708 0000000000000001 06 6e617320c3bc".replace(' ', ""),
        ),
        (TransferMessage::Greet, "020000000700000000".into()),
        (TransferMessage::Want(vec![cid.hash, root.hash]), format!("100000000700000044{hash}{empty}")),
        (
            TransferMessage::Chunk(Bytes::from_static(b"hello world\n")),
            "11000000070000000c68656c6c6f20776f726c640a".into(),
        ),
        (TransferMessage::Missing, "120000000700000000".into()),
        (TransferMessage::Have(vec![cid.hash]), format!("200000000700000022{hash}")),
        (
            TransferMessage::Holdings(vec![held, None, longest]),
            "210000000700000018 010000000000000c 0000000000000000 0100000000200000".replace(' ', ""),
        ),
        (
            TransferMessage::Offer(vec![ChunkRef { cid, length: 12 }, ChunkRef { cid: root, length: 0 }]),
            format!("300000000700000050 0155{hash}0000000c 0170{empty}00000000").replace(' ', ""),
        ),
        (
            TransferMessage::Put(cid, Bytes::from_static(b"hello world\n")),
            format!("310000000700000030 0155{hash} 68656c6c6f20776f726c640a").replace(' ', ""),
        ),
        (TransferMessage::Kept, "320000000700000000".into()),
        (TransferMessage::Send, "330000000700000000".into()),
        (TransferMessage::NoSpace, "340000000700000000".into()),
        (TransferMessage::Refused("no".into()), "3500000007000000026e6f".into()),
        (
            TransferMessage::GiveUp { age_seconds: 5, hashes: vec![cid.hash] },
            format!("39000000070000002600000005{hash}"),
        ),
        (TransferMessage::PutInReserve(cid, Bytes::new()), format!("3a00000007000000240155{hash}")),
        (TransferMessage::Renew(vec![cid.hash, root.hash]), format!("360000000700000044{hash}{empty}")),
        (TransferMessage::Renewed(vec![true, false]), "3700000007000000020100".into()),
        (
            TransferMessage::Take(peer(1), ChunkRef { cid, length: 12 }),
            format!("38000000070000004e {ONE} 0155{hash}0000000c").replace(' ', ""),
        ),
        (TransferMessage::Unsupported, "7f0000000700000000".into()),
    ];
    for (message, expected) in vectors {
        let bytes = bytes_of(&message, 7);
        assert_eq!(hex(&bytes), expected, "{message:?}");
        assert_eq!(read(&bytes), Ok((7, message)));
    }
}

#[test]
fn every_kind_has_a_limit_that_its_longest_message_meets() {
    for kind in 0..=255_u8 {
        let Some(max) = limit(kind) else {
            let unknown = Err(WireError::Unsupported(kind));
            assert_eq!(TransferMessage::decode(kind, Bytes::new()), unknown);
            continue;
        };
        let headers = if kind == PUT_ALL { MAX_PUTS * (OFFER_BYTES + 4) } else { CID_BYTES };
        assert!(max as usize <= MAX_CHUNK_BYTES + headers);
        let body = Bytes::from(vec![0; max as usize + 1]);
        assert!(matches!(TransferMessage::decode(kind, body), Err(WireError::Frame(FrameError::TooLong { .. }))));
        let claim = FrameHeader { kind, request: 0, length: u32::MAX }.encode();
        assert!(matches!(FrameHeader::decode(&claim, limit), Err(FrameError::TooLong { .. })), "kind {kind:#x}");
    }
    let cid = Cid::of(Codec::Raw, b"");
    let share = MAX_CHUNK_BYTES / MAX_PUTS;
    for message in [
        TransferMessage::Put(cid, vec![7; MAX_CHUNK_BYTES].into()),
        TransferMessage::Chunk(vec![7; MAX_CHUNK_BYTES].into()),
        TransferMessage::Compressed(vec![7; MAX_CHUNK_BYTES].into()),
        TransferMessage::PutAll(vec![(ChunkRef { cid, length: share as u32 }, vec![7; share].into()); MAX_PUTS]),
        TransferMessage::Want(vec![cid.hash; MAX_WANTS]),
        TransferMessage::Have(vec![cid.hash; MAX_HAVES]),
        TransferMessage::Offer(vec![ChunkRef { cid, length: 0 }; MAX_OFFERS]),
        TransferMessage::Holdings(vec![None; MAX_HAVES]),
        TransferMessage::Renew(vec![cid.hash; MAX_RENEWALS]),
        TransferMessage::GiveUp { age_seconds: 0, hashes: vec![cid.hash; MAX_RENEWALS] },
        TransferMessage::Renewed(vec![true; MAX_RENEWALS]),
        TransferMessage::Take(peer(2), ChunkRef { cid, length: 1 }),
    ] {
        assert_eq!(read(&bytes_of(&message, 1)), Ok((1, message)));
    }
}

#[test]
fn invalid_messages_are_rejected() {
    let cid = Cid::of(Codec::Raw, b"");
    let bytes = bytes_of(&TransferMessage::Put(cid, vec![0; MAX_CHUNK_BYTES + 1].into()), 1);
    assert!(matches!(read(&bytes), Err(WireError::Frame(FrameError::TooLong { .. }))));
    for message in [
        TransferMessage::Offer(vec![ChunkRef { cid, length: 2 * 1024 * 1024 + 1 }]),
        TransferMessage::Holdings(vec![Some(HeldChunk { length: 2 * 1024 * 1024 + 1 })]),
    ] {
        assert!(matches!(read(&bytes_of(&message, 1)), Err(WireError::Value { field: "chunk length", .. })));
    }
    let mut take = bytes_of(&TransferMessage::Take(peer(1), ChunkRef { cid, length: 1 }), 1);
    take[HEADER_BYTES] = 1;
    assert_eq!(read(&take), Err(WireError::Value { field: "the first byte of a peer id", value: 1 }));
    assert_eq!(TransferMessage::decode(TAKE, Bytes::from_static(&[0; 77])), Err(WireError::Truncated));
    let mut holding = bytes_of(&TransferMessage::Holdings(vec![Some(HeldChunk { length: 1 })]), 1);
    holding[HEADER_BYTES] = 2;
    assert_eq!(read(&holding), Err(WireError::Value { field: "holding", value: 2 }));
    // Reserved bytes are ignored.
    holding[HEADER_BYTES..][..4].copy_from_slice(&[1, 9, 9, 9]);
    assert_eq!(read(&holding), Ok((1, TransferMessage::Holdings(vec![Some(HeldChunk { length: 1 })]))));
    assert_eq!(
        TransferMessage::decode(RENEWED, Bytes::from_static(&[1, 2])),
        Err(WireError::Value { field: "renewal", value: 2 })
    );
    assert_eq!(TransferMessage::decode(RENEW, Bytes::new()), Err(WireError::Empty));
    assert_eq!(TransferMessage::decode(WANT, Bytes::new()), Err(WireError::Empty));
    assert_eq!(TransferMessage::decode(OFFER, Bytes::new()), Err(WireError::Empty));
    assert_eq!(TransferMessage::decode(WANT, Bytes::from_static(&[0x1e])), Err(WireError::Truncated));
    let offers = vec![ChunkRef { cid, length: 0 }; MAX_OFFERS + 1];
    assert!(matches!(
        read(&bytes_of(&TransferMessage::Offer(offers), 1)),
        Err(WireError::Frame(FrameError::TooLong { .. }))
    ));
    let long = "é".repeat(200);
    assert!(matches!(read(&bytes_of(&TransferMessage::Refused(long), 1)), Ok((1, TransferMessage::Refused(_)))));
}

#[test]
fn unknown_handshake_fields_are_ignored() {
    let label = Label::new("nas");
    let (storing, full, draining) = (true, false, false);
    let handshake = PeerHandshake {
        storing,
        full,
        indexes_all: true,
        failing: false,
        draining,
        capacity_bytes: 2,
        free_bytes: 1,
        label,
        location: crate::site::location("cottage/pi"),
    };
    let newer = TransferMessage::PeerHandshake(handshake.clone());
    let mut out = Vec::new();
    let _ = newer.encode(0, &mut out);
    let mut body = out.split_off(HEADER_BYTES);
    body.resize(256, 0xff);
    assert_eq!(TransferMessage::decode(HANDSHAKE, body.clone().into()), Ok(newer));
    assert_eq!(TransferMessage::decode(UNSUPPORTED, body.clone().into()), Ok(TransferMessage::Unsupported));
    // The size limit still applies.
    body.push(0xff);
    assert!(matches!(TransferMessage::decode(HANDSHAKE, body.clone().into()), Err(WireError::Frame(_))));
    // The following cases have a label that is absent, unprintable, too long and truncated.
    let decode = |body: &[u8]| TransferMessage::decode(HANDSHAKE, Bytes::copy_from_slice(body));
    let unplaced = PeerHandshake { location: Location::UNKNOWN, ..handshake };
    let plain =
        |label| Ok(TransferMessage::PeerHandshake(PeerHandshake { label: Label::new(label), ..unplaced.clone() }));
    assert_eq!(decode(&body[..17]), Err(WireError::Truncated));
    assert_eq!(decode(&[&body[..17], b"\x05a\x1b\xff\n "].concat()), plain("a\u{fffd}"));
    let long = Err(WireError::Value { field: "label length", value: 65 });
    assert_eq!(decode(&[&body[..17], &[65; 66]].concat()), long);
    assert_eq!(decode(&body[..20]), Err(WireError::Truncated));
}

fn any_cid() -> impl Strategy<Value = Cid> {
    (any::<bool>(), any::<bool>(), any::<[u8; 32]>()).prop_map(|(raw, blake, digest)| Cid {
        codec: if raw { Codec::Raw } else { Codec::DagPb },
        hash: Multihash { code: if blake { crate::HashCode::Blake3 } else { crate::HashCode::Sha2_256 }, digest },
    })
}

fn any_length() -> impl Strategy<Value = u32> {
    0..=2 * 1024 * 1024_u32
}

fn any_message() -> impl Strategy<Value = TransferMessage> {
    let payload = || vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    let held = any_length().prop_map(|length| HeldChunk { length });
    let offer = || (any_cid(), any_length()).prop_map(|(cid, length)| ChunkRef { cid, length });
    prop_oneof![
        (any::<[u64; 2]>(), any::<[bool; 4]>(), "[a-z é]{0,40}").prop_map(
            |([capacity_bytes, free_bytes], [storing, full, draining, indexes_all], label)| {
                let label = Label::new(&label);
                TransferMessage::PeerHandshake(PeerHandshake {
                    indexes_all,
                    storing,
                    full,
                    failing: full != draining,
                    draining,
                    capacity_bytes,
                    free_bytes,
                    label,
                    location: Location::UNKNOWN,
                })
            }
        ),
        Just(TransferMessage::Unsupported),
        Just(TransferMessage::Greet),
        vec(any_cid().prop_map(|cid| cid.hash), 1..20).prop_map(TransferMessage::Want),
        payload().prop_map(TransferMessage::Chunk),
        Just(TransferMessage::Missing),
        vec(any_cid().prop_map(|cid| cid.hash), 1..20).prop_map(TransferMessage::Have),
        vec(option::of(held), 0..20).prop_map(TransferMessage::Holdings),
        vec(offer(), 1..20).prop_map(TransferMessage::Offer),
        (any::<u8>(), offer()).prop_map(|(secret, offer)| TransferMessage::Take(peer(secret), offer)),
        (offer(), any::<bool>()).prop_map(|(offer, lends)| TransferMessage::Seek { hash: offer.cid.hash, lends }),
        any::<u8>().prop_map(|secret| TransferMessage::Redirect(peer(secret))),
        offer().prop_map(|offer| TransferMessage::Borrow(offer.cid.hash)),
        vec(any_cid().prop_map(|cid| cid.hash), 1..20).prop_map(TransferMessage::Renew),
        vec(any::<bool>(), 0..20).prop_map(TransferMessage::Renewed),
        (any_cid(), payload()).prop_map(|(cid, bytes)| TransferMessage::Put(cid, bytes)),
        Just(TransferMessage::Kept),
        Just(TransferMessage::Send),
        Just(TransferMessage::NoSpace),
        "[a-z é]{0,60}".prop_map(TransferMessage::Refused),
    ]
}

proptest! {
    #[test]
    fn messages_round_trip(message in any_message(), request: u32) {
        prop_assert_eq!(read(&bytes_of(&message, request)), Ok((request, message)));
    }

    #[test]
    fn arbitrary_bytes_round_trip_or_fail(kind in 0..0x80_u8, body in vec(any::<u8>(), 0..400)) {
        let Ok(message) = TransferMessage::decode(kind, Bytes::from(body.clone())) else { return Ok(()) };
        // These messages do not round-trip byte for byte: a handshake and `UNSUPPORTED` may have trailing data, the
        // reason for a refusal is sanitised, and the fields for a chunk that is not held are ignored.
        use TransferMessage::{PeerHandshake, Holdings, Refused, Unsupported};
        if !matches!(message, PeerHandshake(_) | Unsupported | Refused(_) | Holdings(_)) {
            prop_assert_eq!(&bytes_of(&message, 0)[HEADER_BYTES..], &body[..]);
        }
    }

    #[test]
    fn truncated_or_corrupt_message_never_panics(message in any_message(), cut: prop::sample::Index, bit: prop::sample::Index) {
        let mut bytes = bytes_of(&message, 1);
        let _ = read(&bytes[..cut.index(bytes.len())]);
        let bit = bit.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        let _ = read(&bytes);
    }
}
