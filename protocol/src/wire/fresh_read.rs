//! Encodes the `ASK` and `TOLD` frames, with which a node asks a peer for its versions of a name and for the storing
//! peers that it knows (`SPEC.md`, "Fresh reads"). [`crate::fresh`] explains the quorum reads that use them.

use bytes::Bytes;
use libp2p_identity::PeerId;

use super::{
    session::SessionFrameError,
    sync::{MAX_PAYLOAD_BYTES, put_entries, take_entries},
};
use crate::{
    catalogue::{MAX_ENTRY_BYTES, MAX_NAME_BYTES},
    fresh::{MAX_MEMBERS, ReportedMember},
    peer_id::{PEER_BYTES, decode_peer_id},
    reconcile::Fingerprint,
};

/// Size of an encoded member: peer id, seconds since last seen, flags.
const MEMBER_BYTES: usize = PEER_BYTES + 4 + 1;

/// ASK flag: the requester is a storing peer.
const STORES: u8 = 1;
/// Member flag: the member has at some time been *complete*, which means synchronised with enough peers to count in
/// quorums.
const COMPLETE: u8 = 1;

/// Payload of an ASK frame.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FreshRequest {
    /// Whether the requester is a storing peer. If so, the responder adds it to its members.
    pub stores: bool,
    /// Other storing peers known to the requester, at most [`MAX_MEMBERS`].
    pub members: Vec<ReportedMember>,
    /// The name whose entries are requested, if any.
    pub name: Option<NameQuery>,
}

/// Hashes of what the requester already knows, so that the response can omit what is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateDigest {
    /// Hash of the requester's set of members. See [`QuorumMembers::digest`](crate::fresh::QuorumMembers::digest).
    pub members: Fingerprint,
    /// Fingerprint of the requester's whole catalogue. A responder with the same fingerprint sends no versions.
    pub catalogue: Fingerprint,
}

impl StateDigest {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.members.0);
        out.extend(self.catalogue.0);
    }

    pub(super) fn decode(payload: &[u8]) -> Option<(Self, &[u8])> {
        let (members, rest) = payload.split_first_chunk()?;
        let (catalogue, rest) = rest.split_first_chunk()?;
        Some((Self { members: Fingerprint(*members), catalogue: Fingerprint(*catalogue) }, rest))
    }
}

/// The name requested by an ASK.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NameQuery {
    /// The publisher, or `None` for all publishers.
    pub publisher: Option<PeerId>,
    /// The name, 1 to 255 bytes.
    pub name: String,
}

/// Payload of a TOLD frame: the responder's state, members and entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FreshResponse {
    /// Whether the responder, after merging the requester's members, is *complete*: synchronised with enough peers for
    /// its answer to count in a quorum ([`crate::fresh`]).
    pub complete: bool,
    /// Whether the responder has all of its own publications.
    pub has_own_history: bool,
    /// Whether the responder is a storing peer.
    pub stores: bool,
    /// Whether some requested entries did not fit in the frame. A truncated response does not count towards the read
    /// quorum.
    pub truncated: bool,
    /// Other storing peers known to the responder, at most [`MAX_MEMBERS`].
    pub members: Vec<ReportedMember>,
    /// Unverified signed publications: current versions including removals, then as many earlier versions as fit.
    pub entries: Vec<Bytes>,
}

impl FreshRequest {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(if self.stores { STORES } else { 0 });
        put_members(out, &self.members);
        match &self.name {
            None => out.push(0),
            Some(NameQuery { publisher: None, name }) => {
                out.push(1);
                put_name(out, name);
            }
            Some(NameQuery { publisher: Some(publisher), name }) => {
                out.push(2);
                out.extend_from_slice(&publisher.to_bytes());
                put_name(out, name);
            }
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, SessionFrameError> {
        let mut rest = payload;
        let stores = match take(&mut rest, 1)? {
            [0] => false,
            [STORES] => true,
            _ => return Err(SessionFrameError::Malformed("unknown flags")),
        };
        let members = take_members(&mut rest)?;
        let name = match take(&mut rest, 1)? {
            [0] => None,
            [1] => Some(NameQuery { publisher: None, name: take_name(&mut rest)? }),
            [2] => {
                let publisher = Some(take_peer(&mut rest)?);
                Some(NameQuery { publisher, name: take_name(&mut rest)? })
            }
            _ => return Err(SessionFrameError::Malformed("unknown query type")),
        };
        if rest.is_empty() { Ok(Self { stores, members, name }) } else { Err(TRAILING) }
    }
}

impl FreshResponse {
    /// Returns the size of a payload with `members` members and no entries.
    pub const fn bytes_before_entries(members: usize) -> usize {
        1 + 2 + members * MEMBER_BYTES
    }

    /// Adds `entry` and updates the payload size `bytes` if the entry fits. Returns whether it did.
    pub fn try_add(&mut self, bytes: &mut usize, entry: &[u8]) -> bool {
        let fits = entry.len() <= MAX_ENTRY_BYTES && *bytes + 2 + entry.len() <= MAX_PAYLOAD_BYTES;
        if fits {
            *bytes += 2 + entry.len();
            self.entries.push(Bytes::copy_from_slice(entry));
        }
        fits
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let bits = [self.complete, self.has_own_history, self.stores, self.truncated];
        out.push(bits.iter().enumerate().map(|(bit, set)| u8::from(*set) << bit).sum());
        put_members(out, &self.members);
        put_entries(out, &self.entries);
    }

    pub(super) fn decode(payload: &Bytes) -> Result<Self, SessionFrameError> {
        let mut rest = &payload[..];
        let bits = take(&mut rest, 1)?[0];
        if bits > 0xf {
            return Err(SessionFrameError::Malformed("unknown flags"));
        }
        let set = |bit: u8| bits & (1 << bit) != 0;
        let members = take_members(&mut rest)?;
        let entries = take_entries(payload.slice(payload.len() - rest.len()..))?;
        Ok(Self { complete: set(0), has_own_history: set(1), stores: set(2), truncated: set(3), members, entries })
    }
}

const TRAILING: SessionFrameError = SessionFrameError::Malformed("trailing bytes");

fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], SessionFrameError> {
    rest.split_off(..bytes).ok_or(SessionFrameError::Malformed("truncated field"))
}

fn take_peer(rest: &mut &[u8]) -> Result<PeerId, SessionFrameError> {
    let bytes = take(rest, PEER_BYTES)?.try_into().ok();
    bytes.and_then(decode_peer_id).ok_or(SessionFrameError::Malformed("invalid peer id"))
}

fn put_name(out: &mut Vec<u8>, name: &str) {
    // `check_name` guarantees that the length fits a `u8`.
    out.push(name.len() as u8);
    out.extend_from_slice(name.as_bytes());
}

fn take_name(rest: &mut &[u8]) -> Result<String, SessionFrameError> {
    let length = usize::from(take(rest, 1)?[0]);
    let name =
        std::str::from_utf8(take(rest, length)?).map_err(|_| SessionFrameError::Malformed("name is not UTF-8"))?;
    if (1..=MAX_NAME_BYTES).contains(&length) {
        Ok(name.to_owned())
    } else {
        Err(SessionFrameError::Malformed("invalid name length"))
    }
}

fn put_members(out: &mut Vec<u8>, members: &[ReportedMember]) {
    let members = &members[..members.len().min(MAX_MEMBERS)];
    out.extend_from_slice(&(members.len() as u16).to_be_bytes());
    for member in members {
        out.extend_from_slice(&member.peer.to_bytes());
        out.extend_from_slice(&member.ago_seconds.to_be_bytes());
        out.push(if member.complete { COMPLETE } else { 0 });
    }
}

fn take_members(rest: &mut &[u8]) -> Result<Vec<ReportedMember>, SessionFrameError> {
    let count = take(rest, 2)?;
    let count = usize::from(u16::from_be_bytes([count[0], count[1]]));
    if count > MAX_MEMBERS {
        return Err(SessionFrameError::Malformed("too many members"));
    }
    // Allocation is bounded by the bytes present, not by the declared count.
    let bytes = take(rest, count * MEMBER_BYTES)?;
    let member = |bytes: &[u8; MEMBER_BYTES]| {
        let mut bytes = &bytes[..];
        let peer = take_peer(&mut bytes)?;
        let ago = take(&mut bytes, 4)?;
        let complete = match bytes {
            [0] => false,
            [COMPLETE] => true,
            _ => return Err(SessionFrameError::Malformed("unknown flags")),
        };
        Ok(ReportedMember { peer, ago_seconds: u32::from_be_bytes([ago[0], ago[1], ago[2], ago[3]]), complete })
    };
    bytes.as_chunks().0.iter().map(member).collect()
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::wire::{frame::HEADER_BYTES, session::SessionFrame as _, sync::CatalogueSyncFrame};

    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
    }

    fn member(seed: u8, ago_seconds: u32, complete: bool) -> ReportedMember {
        ReportedMember { peer: peer(seed), ago_seconds, complete }
    }

    #[test]
    fn payloads_match_spec() {
        let id = |seed| peer(seed).to_bytes();
        let requests = [
            (FreshRequest::default(), vec![0, 0, 0, 0]),
            (
                FreshRequest {
                    stores: true,
                    members: vec![member(1, 258, true)],
                    name: Some(NameQuery { publisher: None, name: "ab".to_owned() }),
                },
                [&[1, 0, 1][..], &id(1), &[0, 0, 1, 2, 1, 1, 2, b'a', b'b']].concat(),
            ),
            (
                FreshRequest {
                    stores: false,
                    members: vec![],
                    name: Some(NameQuery { publisher: Some(peer(2)), name: "ä".to_owned() }),
                },
                [&[0, 0, 0, 2][..], &id(2), &[2, 0xc3, 0xa4]].concat(),
            ),
        ];
        for (request, golden) in requests {
            let frame = CatalogueSyncFrame::Ask(request);
            assert_eq!(&frame.encode(7)[HEADER_BYTES..], golden);
            assert_eq!(frame.encode(7)[0], 0x40);
            assert_eq!(CatalogueSyncFrame::decode(0x40, golden.into()), Ok(frame));
        }
        let response = FreshResponse {
            complete: true,
            has_own_history: false,
            stores: true,
            truncated: false,
            members: vec![member(3, 0, false)],
            entries: vec![Bytes::from_static(b"xyz")],
        };
        let golden = [&[5, 0, 1][..], &id(3), &[0, 0, 0, 0, 0, 0, 3, b'x', b'y', b'z']].concat();
        let frame = CatalogueSyncFrame::Told(response);
        assert_eq!((frame.encode(7)[0], &frame.encode(7)[HEADER_BYTES..]), (0x41, &golden[..]));
        assert_eq!(CatalogueSyncFrame::decode(0x41, golden.into()), Ok(frame));
        assert_eq!((CatalogueSyncFrame::limit(0x40), CatalogueSyncFrame::limit(0x41)), (Some(65_536), Some(65_536)));
        // Each flag has one bit, in this order.
        for (bit, response) in [
            (1, FreshResponse { complete: true, ..FreshResponse::default() }),
            (2, FreshResponse { has_own_history: true, ..FreshResponse::default() }),
            (4, FreshResponse { stores: true, ..FreshResponse::default() }),
            (8, FreshResponse { truncated: true, ..FreshResponse::default() }),
        ] {
            assert_eq!(&CatalogueSyncFrame::Told(response).encode(0)[HEADER_BYTES..], [bit, 0, 0]);
        }
    }

    #[test]
    fn malformed_payloads_are_rejected() {
        let id = peer(1).to_bytes();
        let bad = [
            (0x40, vec![]),
            (0x40, vec![2, 0, 0, 0]),
            (0x40, vec![0, 0, 0, 3]),
            (0x40, vec![0, 0, 0, 0, 0]),
            (0x40, vec![0, 0, 0, 1, 0]),
            (0x40, vec![0, 0, 0, 1, 2, b'a']),
            (0x40, vec![0, 0, 0, 1, 1, 0xff]),
            (0x40, [&[0, 0, 1][..], &id, &[0, 0, 0, 0, 2, 0]].concat()),
            (0x40, [&[0, 0, 2][..], &id, &[0, 0, 0, 0, 0, 0]].concat()),
            (0x40, [&[0, 0, 1][..], &[7; 38], &[0, 0, 0, 0, 0, 0]].concat()),
            // This payload is well formed but exceeds `MAX_MEMBERS`.
            (0x40, [&[0, 4, 1][..], &[&id[..], &[0; 5]].concat().repeat(1025), &[0]].concat()),
            (0x41, vec![16, 0, 0]),
            (0x41, vec![0, 0]),
            (0x41, vec![0, 0, 0, 0]),
        ];
        for (kind, payload) in bad {
            let read = CatalogueSyncFrame::decode(kind, payload.clone().into());
            assert!(matches!(read, Err(SessionFrameError::Malformed(_))), "{kind:x} {payload:?}: {read:?}");
        }
    }

    #[test]
    fn entries_are_added_as_long_as_they_fit() {
        let mut response = FreshResponse { members: vec![member(1, 0, true); MAX_MEMBERS], ..FreshResponse::default() };
        let mut bytes = FreshResponse::bytes_before_entries(response.members.len());
        while response.try_add(&mut bytes, &[1; 1500]) {}
        assert!(response.entries.len() > 10 && !response.try_add(&mut 0, &[1; MAX_ENTRY_BYTES + 1]));
        let encoded = CatalogueSyncFrame::Told(response.clone()).encode(0);
        assert!(encoded.len() - HEADER_BYTES == bytes && bytes <= MAX_PAYLOAD_BYTES);
        let read = CatalogueSyncFrame::decode(0x41, Bytes::copy_from_slice(&encoded[HEADER_BYTES..]));
        assert_eq!(read, Ok(CatalogueSyncFrame::Told(response)));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip_or_fail(bytes in vec(0..4_u8, 0..120), kind in 0x40_u8..0x42) {
            if let Ok(frame) = CatalogueSyncFrame::decode(kind, bytes.clone().into()) {
                prop_assert_eq!(&frame.encode(7)[HEADER_BYTES..], bytes);
            }
        }
    }
}
