//! Encoding of log records (protocol/SPEC.md, "On disk"): headers, checksums and bodies.
//!
//! The header checksum covers the segment's salt and the record's offset, so a record is valid only where it was
//! written. Crafted payload bytes can therefore never be mistaken for a record.

use bytes::Bytes;
use p2p_protocol::{Chunk, ChunkRef, Cid, Codec, MAX_CHUNK_BYTES, Multihash, cid::MULTIHASH_BYTES};

use crate::overwrite::is_overwritten;

/// Size of the header prefix common to all record kinds. It is enough to verify and skip any record.
pub(super) const COMMON_BYTES: usize = 24;
/// Header size of a chunk or a chunk deletion.
pub(super) const HEADER_BYTES: usize = 80;
/// Header size of a value or a value deletion.
pub(super) const VALUE_HEADER_BYTES: usize = 40;
/// Maximum header size of any kind. Smaller than the segment reader's window.
const MAX_HEADER_BYTES: usize = 1024;
/// Maximum length of a value's key, which becomes part of an index key.
pub(super) const MAX_KEY_BYTES: usize = 512;
/// Maximum size of a value. Equals the limit for gossip messages, which values come from.
pub(super) const MAX_VALUE_BYTES: usize = 64 * 1024;
/// Offset of the checksum in a header.
const SUM_AT: usize = 16;
/// Offset of the origin in a chunk deletion's header.
const ORIGIN_AT: usize = 66;
/// Offset of the checksum of frame and hash in a compressed chunk's header.
const FRAME_SUM_AT: usize = 72;

/// Start of every record. The first and last bytes are not ASCII, so text never matches.
pub(super) const MAGIC: [u8; 4] = [0xc5, b'p', b'2', 0xa9];

/// Random bytes of a segment, needed to write or verify its record headers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentSalt(pub(super) [u8; 16]);

/// Why a chunk was deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeletionReason {
    /// A caller removed the chunk.
    Removed,
    /// The chunk failed its hash and must be fetched again.
    Damaged,
}

/// A record of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum LogRecord {
    /// A chunk and its payload, which is compressed if it is shorter than the chunk.
    Chunk(ChunkRef, Bytes),
    /// Deletion of a chunk.
    Deletion(ChunkRef, DeletionReason, DeletionOrigin),
    /// A key and its value. The last record of a key wins.
    Value(Bytes, Bytes),
    /// Deletion of a value.
    Unset(Bytes, DeletionOrigin),
}

/// Segment in which a deletion was first written, or `None` if it is still there. The deleted record is in that segment
/// or an older one, however often the deletion has been copied.
pub(super) type DeletionOrigin = Option<u32>;

/// A decoded record header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RecordHeader {
    /// A chunk, and the length of its payload, which is the body.
    Chunk(ChunkRef, u32),
    /// See [`LogRecord::Deletion`].
    Deletion(ChunkRef, DeletionReason, DeletionOrigin),
    /// A value; the body is key and value.
    Value {
        /// Key length in bytes.
        key: usize,
        /// Value length in bytes.
        value: usize,
        /// Checksum of the body.
        checksum: [u8; 8],
    },
    /// See [`LogRecord::Unset`]. The body is the key.
    Unset {
        /// Key length in bytes.
        key: usize,
        /// Checksum of the body.
        checksum: [u8; 8],
        /// See [`DeletionOrigin`].
        origin: DeletionOrigin,
    },
    /// An intact header whose kind, length or fields only a newer version understands.
    Unknown {
        /// Header length in bytes.
        header: u16,
        /// Body length in bytes.
        body: u32,
    },
}

impl RecordHeader {
    /// Returns the header length.
    pub(super) fn header_bytes(&self) -> u64 {
        match self {
            Self::Value { .. } | Self::Unset { .. } => VALUE_HEADER_BYTES as u64,
            Self::Unknown { header, .. } => u64::from(*header),
            _ => HEADER_BYTES as u64,
        }
    }

    /// Returns the body length.
    pub(super) fn body_bytes(&self) -> u64 {
        match self {
            Self::Chunk(_, payload) => u64::from(*payload),
            Self::Value { key, value, .. } => (key + value) as u64,
            Self::Unset { key, .. } => *key as u64,
            Self::Unknown { body, .. } => u64::from(*body),
            Self::Deletion(..) => 0,
        }
    }

    /// Returns the value or value deletion that has this header and `body`. Returns `None` if the body fails its
    /// checksum, or if the header is of another kind.
    pub(super) fn value_record(self, body: Vec<u8>) -> Option<LogRecord> {
        let body = Bytes::from(body);
        match self {
            Self::Value { key, checksum, .. } if body_checksum(&body[..key], &body[key..]) == checksum => {
                Some(LogRecord::Value(body.slice(..key), body.slice(key..)))
            }
            Self::Unset { checksum, origin, .. } if body_checksum(&body, &[]) == checksum => {
                Some(LogRecord::Unset(body, origin))
            }
            _ => None,
        }
    }

    /// Returns whether `body` is that of a value which was overwritten, because a later record has removed or replaced
    /// it.
    pub(super) fn is_overwritten_value(self, body: &[u8]) -> bool {
        matches!(self, Self::Value { key, value: 1.., .. } if is_overwritten(&body[key..]))
    }

    /// Returns the unverified header length from the common prefix in `bytes`, or `None` if no header starts there.
    pub(super) fn claimed_bytes(bytes: &[u8]) -> Option<usize> {
        if bytes.get(..4)? != MAGIC {
            return None;
        }
        let length = usize::from(u16::from_be_bytes(array(bytes, 6)?));
        (COMMON_BYTES..=MAX_HEADER_BYTES).contains(&length).then_some(length)
    }

    /// Decodes the header at the start of `bytes`. Returns `None` unless it is valid for `salt` and `offset`.
    pub(super) fn decode(bytes: &[u8], salt: SegmentSalt, offset: u64) -> Option<Self> {
        let header = bytes.get(..Self::claimed_bytes(bytes)?)?;
        if checksum(salt, offset, header) != array(header, SUM_AT)? {
            return None;
        }
        let body = u32::from_be_bytes(array(header, 8)?);
        // The cast is safe: `claimed_bytes` read the length as `u16`.
        let unknown = Self::Unknown { header: header.len() as u16, body };
        Some(Self::decode_known(header, body).unwrap_or(unknown))
    }

    fn decode_known(header: &[u8], body: u32) -> Option<Self> {
        if header[4] == 3 && header.len() == VALUE_HEADER_BYTES {
            let key = usize::from(u16::from_be_bytes(array(header, 24)?));
            let value = usize::try_from(body).ok()?.checked_sub(key)?;
            let bounded = key <= MAX_KEY_BYTES && value <= MAX_VALUE_BYTES;
            return bounded.then_some(Self::Value { key, value, checksum: array(header, 28)? });
        }
        if header[4] == 4 && header.len() == VALUE_HEADER_BYTES {
            let key = usize::from(u16::from_be_bytes(array(header, 24)?));
            let bounded = key <= MAX_KEY_BYTES && key == body as usize;
            let (checksum, origin) = (array(header, 28)?, decode_origin(header, 36)?);
            return bounded.then_some(Self::Unset { key, checksum, origin });
        }
        if header.len() != HEADER_BYTES {
            return None;
        }
        let entry = decode_entry(header)?;
        let origin = decode_origin(header, ORIGIN_AT)?;
        match (header[4], header[25], body) {
            (1, 0, body) if body == entry.length => Some(Self::Chunk(entry, body)),
            (1, 1, body) if body < entry.length => Some(Self::Chunk(entry, body)),
            (2, 0, 0) => Some(Self::Deletion(entry, DeletionReason::Removed, origin)),
            (2, 1, 0) => Some(Self::Deletion(entry, DeletionReason::Damaged, origin)),
            _ => None,
        }
    }
}

impl LogRecord {
    /// Returns the record for a chunk that is being relocated, compressing the chunk if an earlier format stored it
    /// uncompressed. Blocks.
    pub(super) fn compressing(chunk: Chunk) -> Self {
        Self::Chunk(chunk.to_ref(), chunk.compressed().payload().clone())
    }

    pub(super) fn is_compressed(&self) -> bool {
        matches!(self, Self::Chunk(entry, payload) if payload.len() < entry.length as usize)
    }

    /// Returns the length of header plus body.
    pub(super) fn total_bytes(&self) -> u64 {
        match self {
            Self::Chunk(_, payload) => (HEADER_BYTES + payload.len()) as u64,
            Self::Deletion(..) => HEADER_BYTES as u64,
            Self::Value(key, value) => (VALUE_HEADER_BYTES + key.len() + value.len()) as u64,
            Self::Unset(key, _) => (VALUE_HEADER_BYTES + key.len()) as u64,
        }
    }

    /// Appends the header to `out`, checksummed for `offset` in the segment with `salt`.
    pub(super) fn encode_header(&self, salt: SegmentSalt, offset: u64, out: &mut Vec<u8>) {
        let start = out.len();
        let (kind, length, body) = match self {
            Self::Chunk(_, payload) => (1, HEADER_BYTES, payload.len() as u32),
            Self::Deletion(..) => (2, HEADER_BYTES, 0),
            // The lengths were checked against `MAX_KEY_BYTES` and `MAX_VALUE_BYTES` on entry.
            Self::Value(key, value) => (3, VALUE_HEADER_BYTES, (key.len() + value.len()) as u32),
            Self::Unset(key, _) => (4, VALUE_HEADER_BYTES, key.len() as u32),
        };
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[kind, 0]);
        out.extend_from_slice(&(length as u16).to_be_bytes());
        out.extend_from_slice(&body.to_be_bytes());
        // Four bytes are reserved, and eight hold the checksum.
        out.extend_from_slice(&[0; 12]);
        match self {
            Self::Chunk(entry, frame) if self.is_compressed() => {
                encode_entry(entry, 1, out);
                out.resize(start + FRAME_SUM_AT, 0);
                out.extend_from_slice(&frame_checksum(entry, frame));
            }
            Self::Chunk(entry, _) => encode_entry(entry, 0, out),
            Self::Deletion(entry, cause, origin) => {
                let reason = match cause {
                    DeletionReason::Removed => 0,
                    DeletionReason::Damaged => 1,
                };
                encode_entry(entry, reason, out);
                out.extend_from_slice(&origin.unwrap_or(0).to_be_bytes());
            }
            Self::Value(key, value) => {
                out.extend_from_slice(&(key.len() as u16).to_be_bytes());
                out.extend_from_slice(&[0; 2]);
                out.extend_from_slice(&body_checksum(key, value));
            }
            Self::Unset(key, origin) => {
                out.extend_from_slice(&(key.len() as u16).to_be_bytes());
                out.extend_from_slice(&[0; 2]);
                out.extend_from_slice(&body_checksum(key, &[]));
                out.extend_from_slice(&origin.unwrap_or(0).to_be_bytes());
            }
        }
        out.resize(start + length, 0);
        let sum = checksum(salt, offset, &out[start..]);
        out[start + SUM_AT..start + COMMON_BYTES].copy_from_slice(&sum);
    }

    /// Returns the parts of the body in order.
    pub(super) fn body(&self) -> [&Bytes; 2] {
        static EMPTY: Bytes = Bytes::new();
        match self {
            Self::Chunk(_, payload) => [payload, &EMPTY],
            Self::Deletion(..) => [&EMPTY, &EMPTY],
            Self::Value(key, value) => [key, value],
            Self::Unset(key, _) => [key, &EMPTY],
        }
    }
}

fn frame_checksum(entry: &ChunkRef, frame: &[u8]) -> [u8; 8] {
    // The hash comes last, because BLAKE3 is faster on aligned input.
    body_checksum(frame, &entry.cid.hash.digest)
}

/// Extracts the zstd frame from a compressed chunk's complete `record`. Returns `None` unless the record's checksum
/// shows that the frame was written for `entry`.
pub(super) fn intact_frame(entry: &ChunkRef, record: &Bytes) -> Option<Bytes> {
    let frame = record.get(HEADER_BYTES..)?;
    (array(record, FRAME_SUM_AT)? == frame_checksum(entry, frame)).then(|| record.slice_ref(frame))
}

/// Returns the first eight bytes of BLAKE3 over the key and value.
pub(super) fn body_checksum(key: &[u8], value: &[u8]) -> [u8; 8] {
    first_eight(blake3::Hasher::new().update(key).update(value))
}

/// Hashes the salt, the offset and the header without its checksum field.
fn checksum(salt: SegmentSalt, offset: u64, header: &[u8]) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&salt.0).update(&offset.to_be_bytes());
    first_eight(hasher.update(&header[..SUM_AT]).update(&header[COMMON_BYTES..]))
}

pub(super) fn first_eight(hasher: &blake3::Hasher) -> [u8; 8] {
    let mut out = [0; 8];
    hasher.finalize_xof().fill(&mut out);
    out
}

fn encode_entry(entry: &ChunkRef, variant: u8, out: &mut Vec<u8>) {
    let ChunkRef { cid, length } = entry;
    out.extend_from_slice(&[cid.codec.code(), variant, 0, 0]);
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(&cid.hash.to_bytes());
}

fn decode_entry(header: &[u8]) -> Option<ChunkRef> {
    let codec = Codec::from_code(u64::from(header[24]))?;
    let length = u32::from_be_bytes(array(header, 28)?);
    if length as usize > MAX_CHUNK_BYTES {
        return None;
    }
    let hash = Multihash::from_bytes(header.get(32..32 + MULTIHASH_BYTES)?).ok()?;
    Some(ChunkRef { cid: Cid { codec, hash }, length })
}

/// Decodes a deletion's origin at offset `at`. Segments are numbered from 1, so 0 means `None`.
fn decode_origin(header: &[u8], at: usize) -> Option<DeletionOrigin> {
    let number = u32::from_be_bytes(array(header, at)?);
    Some((number != 0).then_some(number))
}

/// Returns the `N` bytes at offset `at`.
pub(super) fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at + N)?.try_into().ok()
}
