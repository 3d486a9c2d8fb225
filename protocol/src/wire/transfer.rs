//! Messages of the chunk transfer protocol `/p2p-node/<network>/transfer/<number>` (`SPEC.md`, "Chunk transfer").
//!
//! Both sides start with a [`PeerHandshake`]; the opener of the stream then sends requests. A request for a batch of n
//! chunks uses the wrapping request ids `request .. request + n`, which are answered individually, in any order.

use bytes::{BufMut as _, Bytes};
use libp2p_identity::PeerId;

use super::frame::{EXTENSIBLE_LIMIT, FrameError, FrameHeader, HEADER_BYTES, UNSUPPORTED};
use crate::{
    ChunkRef, Cid, CidError, Codec, Label, MAX_CHUNK_BYTES, Multihash,
    cid::{CID_BYTES, MULTIHASH_BYTES},
    label::MAX_LABEL_BYTES,
    peer_id::{PEER_BYTES, decode_peer_id},
    site::Location,
};

/// Maximum number of chunks in a [`TransferMessage::Want`]: enough to batch small chunks, few enough to keep the
/// server's queue short.
pub const MAX_WANTS: usize = 256;
/// Maximum number of chunks in a [`TransferMessage::Have`].
pub const MAX_HAVES: usize = 1024;
/// Maximum number of chunks in a [`TransferMessage::Offer`].
pub const MAX_OFFERS: usize = 256;
/// Maximum number of chunks in a [`TransferMessage::PutAll`].
pub const MAX_PUTS: usize = MAX_OFFERS;
/// Maximum number of chunks in a [`TransferMessage::Renew`]. A long-running `add` renews the chunks that it has sent in
/// pages of this size.
pub const MAX_RENEWALS: usize = 1024;
/// Maximum length of the reason in a [`TransferMessage::Refused`].
pub const MAX_REASON_BYTES: usize = 256;

const HANDSHAKE: u8 = 0x01;
const GREET: u8 = 0x02;
const WANT: u8 = 0x10;
const CHUNK: u8 = 0x11;
const MISSING: u8 = 0x12;
const COMPRESSED: u8 = 0x13;
const SEEK: u8 = 0x14;
const REDIRECT: u8 = 0x15;
const BORROW: u8 = 0x16;
const HAVE: u8 = 0x20;
const HOLDINGS: u8 = 0x21;
const OFFER: u8 = 0x30;
const PUT: u8 = 0x31;
const KEPT: u8 = 0x32;
const SEND: u8 = 0x33;
const NO_SPACE: u8 = 0x34;
const REFUSED: u8 = 0x35;
const RENEW: u8 = 0x36;
const RENEWED: u8 = 0x37;
const TAKE: u8 = 0x38;
const GIVE_UP: u8 = 0x39;
const PUT_IN_RESERVE: u8 = 0x3a;
const PUT_ALL: u8 = 0x3b;

/// Size of a HOLDINGS row, including three reserved bytes.
const HELD_BYTES: usize = 8;
const OFFER_BYTES: usize = CID_BYTES + 4;

const FLAG_STORING: u8 = 1;
const FLAG_FULL: u8 = 2;
const FLAG_DRAINING: u8 = 4;
const FLAG_FAILING: u8 = 8;
const FLAG_INDEXES_ALL: u8 = 16;

/// A peer's status, sent at the start of a session and whenever it changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerHandshake {
    /// Whether the peer accepts chunks.
    pub storing: bool,
    /// Whether the peer is full: set above 95 % of its capacity, cleared below 85 %.
    pub full: bool,
    /// Whether the peer's disk hangs or returns errors. While the peer cannot write, it also sets `full`, so that it is
    /// sent no more chunks. The handshake reports this because it can be built without reading the disk. Without the
    /// flag, peers would see only refused chunks and would advise the user to delete files.
    pub failing: bool,
    /// Whether the peer is draining, that is, handing over its replicas before it leaves. Its chunks can be fetched but
    /// do not count as replicas.
    pub draining: bool,
    /// Whether the peer has indexed the whole keyspace. It can then hold a replica in place of a full peer, however far
    /// it is from the chunk's key.
    pub indexes_all: bool,
    /// Total storage capacity.
    pub capacity_bytes: u64,
    /// Remaining storage space.
    pub free_bytes: u64,
    /// The peer's display name.
    pub label: Label,
    /// The peer's site and computer.
    pub location: Location,
}

/// A chunk that the responder holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldChunk {
    /// Length in bytes, at most 2 MiB.
    pub length: u32,
}

/// A request or response of the transfer protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransferMessage {
    /// The first frame from each side (request 0), and the response to [`Greet`](Self::Greet). The opener also sends it
    /// when its status changes, and gets no response.
    PeerHandshake(PeerHandshake),
    /// Asks the peer for its current status; answered by a `PeerHandshake`.
    Greet,
    /// Asks for chunks, 1 to [`MAX_WANTS`]; each is answered by `Chunk` or `Missing`.
    Want(Vec<Multihash>),
    /// The bytes of a requested chunk.
    Chunk(Bytes),
    /// The zstd frame of a requested chunk.
    Compressed(Bytes),
    /// The responder does not have the chunk.
    Missing,
    /// Like a `Want` of one chunk, but may also be answered by `Redirect`.
    Seek {
        /// The chunk.
        hash: Multihash,
        /// Whether other readers of the chunk may be redirected to the sender.
        lends: bool,
    },
    /// The responder is busy, and this peer has just sought the chunk.
    Redirect(PeerId),
    /// Like a `Want` of one chunk, but the receiver first waits briefly if it is fetching the chunk itself.
    Borrow(Multihash),
    /// Asks which of 1 to [`MAX_HAVES`] chunks the peer holds; answered by a single `Holdings`.
    Have(Vec<Multihash>),
    /// One result per chunk of a `Have`, in order.
    Holdings(Vec<Option<HeldChunk>>),
    /// Offers chunks, 1 to [`MAX_OFFERS`]; each is answered by `Kept`, `Send`, `NoSpace` or `Refused`.
    Offer(Vec<ChunkRef>),
    /// Sends a chunk to store; answered by `Kept`, `NoSpace` or `Refused`.
    Put(Cid, Bytes),
    /// The chunk is on disk.
    Kept,
    /// The responder lacks the offered chunk and wants its bytes.
    Send,
    /// The responder has no space for the chunk.
    NoSpace,
    /// The chunk is refused for the given reason.
    Refused(String),
    /// Asks the peer to restart the grace period of 1 to [`MAX_RENEWALS`] chunks, as if they had just been put;
    /// answered by a single `Renewed`.
    Renew(Vec<Multihash>),
    /// For each chunk of a `Renew`, in order: whether it is held and the renewal is on disk.
    Renewed(Vec<bool>),
    /// Asks the receiver to fetch a chunk from the given peer and store it; answered like `Put`, or by `Missing` if the
    /// fetch fails.
    Take(PeerId, ChunkRef),
    /// Releases one acknowledgement (`Kept` or `Renewed`) of each chunk, because the write that needed the chunks has
    /// failed. The receiver may then delete them before their grace period ends. Answered by a `PeerHandshake`.
    GiveUp {
        /// Seconds since the sender received the oldest of the released acknowledgements.
        age_seconds: u32,
        /// 1 to [`MAX_RENEWALS`] chunks.
        hashes: Vec<Multihash>,
    },
    /// Like `Put`, but the receiver may exceed its capacity. Used for the directory and manifest chunks that a removal
    /// writes, when no machine has free space.
    PutInReserve(Cid, Bytes),
    /// Sends 1 to [`MAX_PUTS`] chunks with their [payloads](crate::Chunk::payload); each is answered like a `Put`.
    /// Their uncompressed sizes add up to at most [`MAX_CHUNK_BYTES`].
    PutAll(Vec<(ChunkRef, Bytes)>),
    /// The frame starting at this request id was not understood, and none of it was processed.
    Unsupported,
}

/// Returns the maximum payload bytes for `kind`, or `None` if it is unknown.
pub const fn limit(kind: u8) -> Option<u32> {
    let bytes = match kind {
        HANDSHAKE | UNSUPPORTED => EXTENSIBLE_LIMIT as usize,
        GREET | MISSING | KEPT | SEND | NO_SPACE => 0,
        WANT => MAX_WANTS * MULTIHASH_BYTES,
        SEEK => MULTIHASH_BYTES + 1,
        REDIRECT => PEER_BYTES,
        BORROW => MULTIHASH_BYTES,
        CHUNK | COMPRESSED => MAX_CHUNK_BYTES,
        PUT_ALL => MAX_PUTS * (OFFER_BYTES + 4) + MAX_CHUNK_BYTES,
        HAVE => MAX_HAVES * MULTIHASH_BYTES,
        HOLDINGS => MAX_HAVES * HELD_BYTES,
        OFFER => MAX_OFFERS * OFFER_BYTES,
        GIVE_UP => 4 + MAX_RENEWALS * MULTIHASH_BYTES,
        PUT | PUT_IN_RESERVE => CID_BYTES + MAX_CHUNK_BYTES,
        REFUSED => MAX_REASON_BYTES,
        RENEW => MAX_RENEWALS * MULTIHASH_BYTES,
        RENEWED => MAX_RENEWALS,
        TAKE => PEER_BYTES + OFFER_BYTES,
        _ => return None,
    };
    // Every limit is at most a few MiB, so the cast is lossless.
    Some(bytes as u32)
}

/// Returns whether a frame of `kind` carries a chunk's bytes.
pub const fn carries_chunk(kind: u8) -> bool {
    matches!(kind, CHUNK | COMPRESSED | PUT | PUT_IN_RESERVE | PUT_ALL)
}

/// Returns whether the opener of a stream may send a frame of `kind` after its handshake.
pub const fn is_request(kind: u8) -> bool {
    matches!(
        kind,
        HANDSHAKE
            | GREET
            | WANT
            | SEEK
            | BORROW
            | HAVE
            | OFFER
            | PUT
            | RENEW
            | TAKE
            | GIVE_UP
            | PUT_IN_RESERVE
            | PUT_ALL
    )
}

/// Returns whether the acceptor of a stream may send a frame of `kind`.
pub const fn is_response(kind: u8) -> bool {
    matches!(
        kind,
        HANDSHAKE
            | CHUNK
            | COMPRESSED
            | MISSING
            | REDIRECT
            | HOLDINGS
            | KEPT
            | SEND
            | NO_SPACE
            | REFUSED
            | RENEWED
            | UNSUPPORTED
    )
}

impl TransferMessage {
    /// Returns the frame kind.
    pub const fn kind(&self) -> u8 {
        match self {
            Self::PeerHandshake(_) => HANDSHAKE,
            Self::Greet => GREET,
            Self::Want(_) => WANT,
            Self::Chunk(_) => CHUNK,
            Self::Compressed(_) => COMPRESSED,
            Self::Missing => MISSING,
            Self::Seek { .. } => SEEK,
            Self::Redirect(_) => REDIRECT,
            Self::Borrow(_) => BORROW,
            Self::Have(_) => HAVE,
            Self::Holdings(_) => HOLDINGS,
            Self::Offer(_) => OFFER,
            Self::Put(..) => PUT,
            Self::Kept => KEPT,
            Self::Send => SEND,
            Self::NoSpace => NO_SPACE,
            Self::Refused(_) => REFUSED,
            Self::Renew(_) => RENEW,
            Self::Renewed(_) => RENEWED,
            Self::Take(..) => TAKE,
            Self::GiveUp { .. } => GIVE_UP,
            Self::PutInReserve(..) => PUT_IN_RESERVE,
            Self::PutAll(_) => PUT_ALL,
            Self::Unsupported => UNSUPPORTED,
        }
    }

    /// Appends the frame to `out`, except for chunk bytes, which are returned so the caller can write them without a
    /// copy.
    pub fn encode(&self, request: u32, out: &mut Vec<u8>) -> Bytes {
        let start = out.len();
        out.extend_from_slice(&[0; HEADER_BYTES]);
        let mut payload = Bytes::new();
        match self {
            Self::PeerHandshake(handshake) => {
                let flag = |set: bool, flag: u8| if set { flag } else { 0 };
                let (full, draining) = (flag(handshake.full, FLAG_FULL), flag(handshake.draining, FLAG_DRAINING));
                let failing = flag(handshake.failing, FLAG_FAILING);
                let indexes_all = flag(handshake.indexes_all, FLAG_INDEXES_ALL);
                out.put_u8(flag(handshake.storing, FLAG_STORING) | full | draining | failing | indexes_all);
                out.put_u64(handshake.capacity_bytes);
                out.put_u64(handshake.free_bytes);
                // A label has at most 64 bytes.
                out.put_u8(handshake.label.as_str().len() as u8);
                out.extend_from_slice(handshake.label.as_str().as_bytes());
                if handshake.location != Location::UNKNOWN {
                    out.extend_from_slice(&handshake.location.to_bytes());
                }
            }
            Self::Greet | Self::Missing | Self::Kept | Self::Send | Self::NoSpace | Self::Unsupported => {}
            Self::Want(hashes) | Self::Have(hashes) | Self::Renew(hashes) => {
                hashes.iter().for_each(|hash| out.extend_from_slice(&hash.to_bytes()));
            }
            Self::Chunk(bytes) | Self::Compressed(bytes) => payload = bytes.clone(),
            Self::Seek { hash, lends } => {
                out.extend_from_slice(&hash.to_bytes());
                out.put_u8(u8::from(*lends));
            }
            Self::Redirect(peer) => out.extend_from_slice(&peer.to_bytes()),
            Self::Borrow(hash) => out.extend_from_slice(&hash.to_bytes()),
            Self::PutAll(chunks) => {
                for (entry, bytes) in chunks {
                    // Only the last payload is returned to the caller, so each earlier payload is copied into `out`.
                    out.extend_from_slice(&payload);
                    encode_offer(entry, out);
                    out.put_u32(bytes.len() as u32);
                    payload = bytes.clone();
                }
            }
            Self::Holdings(holdings) => holdings.iter().for_each(|held| encode_held(*held, out)),
            Self::Offer(offers) => {
                offers.iter().for_each(|offer| encode_offer(offer, out));
            }
            Self::Take(peer, offer) => {
                out.extend_from_slice(&peer.to_bytes());
                encode_offer(offer, out);
            }
            Self::GiveUp { age_seconds, hashes } => {
                out.put_u32(*age_seconds);
                for hash in hashes {
                    out.extend_from_slice(&hash.to_bytes());
                }
            }
            Self::Put(cid, bytes) | Self::PutInReserve(cid, bytes) => {
                out.extend_from_slice(&cid.to_bytes());
                payload = bytes.clone();
            }
            Self::Renewed(renewed) => out.extend(renewed.iter().map(|renewed| u8::from(*renewed))),
            Self::Refused(reason) => {
                out.extend_from_slice(&reason.as_bytes()[..reason.floor_char_boundary(MAX_REASON_BYTES)])
            }
        }
        let length = out.len() - start - HEADER_BYTES + payload.len();
        // Callers stay within the limits, far below 4 GiB. The receiver rejects any longer message.
        let header = FrameHeader { kind: self.kind(), request, length: u32::try_from(length).unwrap_or(u32::MAX) };
        out[start..start + HEADER_BYTES].copy_from_slice(&header.encode());
        payload
    }

    /// Decodes the payload of a frame of `kind`. Chunk bytes are an unverified, zero-copy slice of `body`.
    pub fn decode(kind: u8, body: Bytes) -> Result<Self, WireError> {
        let max_bytes = limit(kind).ok_or(WireError::Unsupported(kind))?;
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
        if length > max_bytes {
            return Err(FrameError::TooLong { kind, length, limit: max_bytes }.into());
        }
        Ok(match kind {
            HANDSHAKE => Self::PeerHandshake(decode_handshake(&body)?),
            GREET => Self::Greet,
            WANT => Self::Want(decode_hashes(&body)?),
            CHUNK => Self::Chunk(body),
            COMPRESSED => Self::Compressed(body),
            PUT_ALL => decode_put_all(&body)?,
            MISSING => Self::Missing,
            SEEK => decode_seek(&body)?,
            REDIRECT => Self::Redirect(take_peer(&mut &body[..])?),
            BORROW => Self::Borrow(take_hash(&mut &body[..])?),
            HAVE => Self::Have(decode_hashes(&body)?),
            HOLDINGS => Self::Holdings(decode_holdings(&body)?),
            OFFER => {
                Self::Offer(split_batch::<OFFER_BYTES>(&body)?.iter().map(decode_offer).collect::<Result<_, _>>()?)
            }
            PUT => decode_put(body, Self::Put)?,
            PUT_IN_RESERVE => decode_put(body, Self::PutInReserve)?,
            GIVE_UP => decode_give_up(&body)?,
            KEPT => Self::Kept,
            SEND => Self::Send,
            NO_SPACE => Self::NoSpace,
            REFUSED => Self::Refused(decode_reason(&body)),
            RENEW => Self::Renew(decode_hashes(&body)?),
            RENEWED => Self::Renewed(decode_renewed(&body)?),
            TAKE => decode_take(&body)?,
            UNSUPPORTED => Self::Unsupported,
            kind => return Err(WireError::Unsupported(kind)),
        })
    }
}

fn encode_offer(offer: &ChunkRef, out: &mut Vec<u8>) {
    out.extend_from_slice(&offer.cid.to_bytes());
    out.put_u32(offer.length);
}

fn encode_held(held: Option<HeldChunk>, out: &mut Vec<u8>) {
    match held {
        None => out.extend_from_slice(&[0; HELD_BYTES]),
        Some(held) => {
            out.extend_from_slice(&[1, 0, 0, 0]);
            out.put_u32(held.length);
        }
    }
}

fn decode_handshake(mut rest: &[u8]) -> Result<PeerHandshake, WireError> {
    let [flags] = take(&mut rest)?;
    let capacity_bytes = u64::from_be_bytes(take(&mut rest)?);
    let free_bytes = u64::from_be_bytes(take(&mut rest)?);
    let [length] = take(&mut rest)?;
    if usize::from(length) > MAX_LABEL_BYTES {
        return Err(WireError::Value { field: "label length", value: length.into() });
    }
    let (label, location) = rest.split_at_checked(length.into()).ok_or(WireError::Truncated)?;
    // The label is sanitised, because users see it.
    let label = Label::new(&String::from_utf8_lossy(label));
    let has_flag = |flag: u8| flags & flag != 0;
    let (storing, full, draining) = (has_flag(FLAG_STORING), has_flag(FLAG_FULL), has_flag(FLAG_DRAINING));
    Ok(PeerHandshake {
        storing,
        full,
        failing: has_flag(FLAG_FAILING),
        draining,
        indexes_all: has_flag(FLAG_INDEXES_ALL),
        capacity_bytes,
        free_bytes,
        label,
        location: Location::from_bytes(location),
    })
}

/// Splits a payload into rows of `N` bytes.
fn split_rows<const N: usize>(body: &[u8]) -> Result<&[[u8; N]], WireError> {
    let (rows, rest) = body.as_chunks();
    if rest.is_empty() { Ok(rows) } else { Err(WireError::Truncated) }
}

/// Like [`split_rows`], for a batch that must have at least one row.
fn split_batch<const N: usize>(body: &[u8]) -> Result<&[[u8; N]], WireError> {
    if body.is_empty() { Err(WireError::Empty) } else { split_rows(body) }
}

fn decode_hashes(body: &[u8]) -> Result<Vec<Multihash>, WireError> {
    let hashes = split_batch::<MULTIHASH_BYTES>(body)?;
    hashes.iter().map(|hash| Multihash::from_bytes(hash).map_err(WireError::Address)).collect()
}

fn decode_holdings(body: &[u8]) -> Result<Vec<Option<HeldChunk>>, WireError> {
    let rows = split_rows::<HELD_BYTES>(body)?;
    rows.iter()
        .map(|&[state, _, _, _, a, b, c, d]| match state {
            0 => Ok(None),
            1 => Ok(Some(HeldChunk { length: check_length(u32::from_be_bytes([a, b, c, d]))? })),
            other => Err(WireError::Value { field: "holding", value: u32::from(other) }),
        })
        .collect()
}

fn decode_renewed(body: &[u8]) -> Result<Vec<bool>, WireError> {
    let state = |byte: &u8| match byte {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(WireError::Value { field: "renewal", value: u32::from(*other) }),
    };
    body.iter().map(state).collect()
}

fn decode_offer(bytes: &[u8; OFFER_BYTES]) -> Result<ChunkRef, WireError> {
    let mut rest = &bytes[..];
    let cid = take_cid(&mut rest)?;
    Ok(ChunkRef { cid, length: check_length(u32::from_be_bytes(take(&mut rest)?))? })
}

fn decode_take(body: &[u8]) -> Result<TransferMessage, WireError> {
    let (mut source, offer) = body.split_at_checked(PEER_BYTES).ok_or(WireError::Truncated)?;
    let offer = offer.try_into().map_err(|_| WireError::Truncated)?;
    Ok(TransferMessage::Take(take_peer(&mut source)?, decode_offer(offer)?))
}

fn decode_seek(mut body: &[u8]) -> Result<TransferMessage, WireError> {
    let hash = take_hash(&mut body)?;
    match take(&mut body)? {
        [lends @ (0 | 1)] => Ok(TransferMessage::Seek { hash, lends: lends == 1 }),
        [other] => Err(WireError::Value { field: "lending", value: other.into() }),
    }
}

fn take_peer(rest: &mut &[u8]) -> Result<PeerId, WireError> {
    let peer = take::<PEER_BYTES>(rest)?;
    decode_peer_id(&peer).ok_or(WireError::Value { field: "the first byte of a peer id", value: u32::from(peer[0]) })
}

fn take_hash(rest: &mut &[u8]) -> Result<Multihash, WireError> {
    Multihash::from_bytes(&take::<MULTIHASH_BYTES>(rest)?).map_err(WireError::Address)
}

fn decode_give_up(mut body: &[u8]) -> Result<TransferMessage, WireError> {
    let age_seconds = u32::from_be_bytes(take(&mut body)?);
    Ok(TransferMessage::GiveUp { age_seconds, hashes: decode_hashes(body)? })
}

fn decode_put(mut body: Bytes, message: fn(Cid, Bytes) -> TransferMessage) -> Result<TransferMessage, WireError> {
    let mut rest = &body[..];
    let cid = take_cid(&mut rest)?;
    // The frame limit bounds the chunk's size.
    let payload = body.split_off(body.len() - rest.len());
    Ok(message(cid, payload))
}

fn decode_put_all(body: &Bytes) -> Result<TransferMessage, WireError> {
    let mut rest = &body[..];
    let mut chunks = Vec::new();
    let mut unpacked_bytes = 0;
    while !rest.is_empty() {
        if chunks.len() == MAX_PUTS {
            return Err(WireError::Value { field: "number of chunks", value: MAX_PUTS as u32 + 1 });
        }
        let entry = decode_offer(&take(&mut rest)?)?;
        unpacked_bytes = check_length(unpacked_bytes + entry.length)?;
        let length = u32::from_be_bytes(take(&mut rest)?);
        let payload = rest.split_off(..length as usize).ok_or(WireError::Truncated)?;
        chunks.push((entry, body.slice_ref(payload)));
    }
    if chunks.is_empty() { Err(WireError::Empty) } else { Ok(TransferMessage::PutAll(chunks)) }
}

/// Decodes a refusal reason, replacing control characters because users see it.
fn decode_reason(body: &[u8]) -> String {
    String::from_utf8_lossy(body).chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], WireError> {
    crate::take_array(rest).ok_or(WireError::Truncated)
}

/// Reads a CID in the 36-byte form of [`Cid::to_bytes`], the only form allowed on the wire.
fn take_cid(rest: &mut &[u8]) -> Result<Cid, WireError> {
    let [version, codec, hash @ ..] = take::<CID_BYTES>(rest)?;
    if version != 1 {
        return Err(WireError::Address(CidError::Malformed));
    }
    let code = u64::from(codec);
    let codec = Codec::from_code(code).ok_or(WireError::Address(CidError::Codec(code)))?;
    Ok(Cid { codec, hash: Multihash::from_bytes(&hash).map_err(WireError::Address)? })
}

fn check_length(length: u32) -> Result<u32, WireError> {
    if usize::try_from(length).is_ok_and(|length| length <= MAX_CHUNK_BYTES) {
        Ok(length)
    } else {
        Err(WireError::Value { field: "chunk length", value: length })
    }
}

/// Error from decoding a transfer message. All but [`Unsupported`](Self::Unsupported) are protocol violations.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WireError {
    /// The header is invalid.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The message ends inside a field, or has trailing bytes.
    #[error("a message is truncated")]
    Truncated,
    /// A batch is empty.
    #[error("a batch has no entries")]
    Empty,
    /// A field has an invalid value.
    #[error("{field} cannot be {value}")]
    Value {
        /// Name of the field.
        field: &'static str,
        /// The invalid value.
        value: u32,
    },
    /// A CID or multihash is malformed or unsupported.
    #[error("invalid chunk address: {0}")]
    Address(CidError),
    /// The kind is unknown. Not a violation; answered by [`TransferMessage::Unsupported`].
    #[error("unknown frame kind 0x{0:02x}")]
    Unsupported(u8),
}

#[cfg(test)]
mod tests;
