//! Reads and writes CARv1 archives, which are sequences of chunks, each prefixed by its CID
//! (ipld.io/specs/transport/car/carv1). The reader also accepts the CARv1 payload of a CARv2.
//!
//! The reader streams and buffers at most one block. Blocks are unverified until the caller turns them into a
//! [`Chunk`].

use bytes::{Buf as _, Bytes, BytesMut};

use crate::{Chunk, ChunkRef, Cid, CidError, MAX_CHUNK_BYTES, SpelledCid, dag::put_varint};

/// Maximum header size, enough for over a thousand roots.
const MAX_HEADER_BYTES: u64 = 64 * 1024;
/// Maximum size of a CID: four times the longest in practical use.
const MAX_CID_BYTES: usize = 256;
/// First bytes of a CARv2: a version 2 header without roots (ipld.io/specs/transport/car/carv2).
const PRAGMA: [u8; 11] = *b"\x0a\xa1\x67version\x02";
/// Size of the pragma and CARv2 header: 16 bytes of flags, then payload offset, payload length and index offset as
/// little-endian `u64`.
const V2_HEADER_BYTES: usize = PRAGMA.len() + 40;

/// CBOR major types (RFC 8949, section 3.1).
const UNSIGNED: u8 = 0;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
/// CBOR tag of a CID, whose bytes are prefixed with a zero (ipld.io/specs/codecs/dag-cbor).
const CID_TAG: u64 = 42;

/// Error from reading a CAR.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CarError {
    /// The header is invalid.
    #[error("not a CAR file: {0}")]
    Header(&'static str),
    /// A root CID is malformed or unsupported.
    #[error("the archive has an unsupported root: {0}")]
    Root(CidError),
    /// A block exceeds the maximum chunk size.
    #[error("the block at byte {at} has {bytes} bytes, over the limit of 2 MiB")]
    BlockTooLong {
        /// Byte offset of the block.
        at: u64,
        /// Size of the block, possibly including its CID.
        bytes: u64,
    },
    /// A block's CID is malformed or unsupported.
    #[error("the block at byte {at} cannot be stored: {why}")]
    Address {
        /// Byte offset of the block.
        at: u64,
        /// Reason the CID was rejected.
        why: CidError,
    },
    /// The archive is truncated after this many bytes.
    #[error("the archive is truncated after {0} bytes")]
    Truncated(u64),
}

/// An item read from a CAR.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CarItem {
    /// The roots from the header. Always the first item.
    Roots(Vec<SpelledCid>),
    /// A block, unverified.
    Block(Cid, Bytes),
}

/// Incremental CAR parser. It buffers all pushed bytes, so push only after [`next_item`](Self::next_item) returns
/// `None`.
#[derive(Debug, Default)]
pub struct CarReader {
    buffer: BytesMut,
    /// Offset of the buffer's first byte in the archive.
    offset: u64,
    state: CarReaderState,
    /// End offset of the CARv1 payload in a CARv2.
    end: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum CarReaderState {
    #[default]
    Start,
    /// Skipping bytes up to this offset.
    Skip(u64),
    Header,
    Blocks,
    /// Past the payload; the index that follows is ignored.
    Done,
}

impl CarReader {
    /// Appends input bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next item, or `None` if more input is needed or the archive has ended.
    ///
    /// # Errors
    /// Fails on invalid input. The reader must not be used afterwards.
    pub fn next_item(&mut self) -> Result<Option<CarItem>, CarError> {
        loop {
            match self.state {
                CarReaderState::Start => {
                    let known = self.buffer.len().min(PRAGMA.len());
                    if self.buffer[..known] != PRAGMA[..known] {
                        self.state = CarReaderState::Header;
                    } else if self.buffer.len() < V2_HEADER_BYTES {
                        return Ok(None);
                    } else {
                        self.state = self.read_v2_header()?;
                    }
                }
                CarReaderState::Skip(until) => {
                    let rest = usize::try_from(until - self.offset).unwrap_or(usize::MAX).min(self.buffer.len());
                    self.take(rest);
                    if self.offset < until {
                        return Ok(None);
                    }
                    self.state = CarReaderState::Header;
                }
                CarReaderState::Header => {
                    let Some(header) = self.read_section(MAX_HEADER_BYTES)? else { return Ok(None) };
                    self.state = CarReaderState::Blocks;
                    return read_header(&header).map(CarItem::Roots).map(Some);
                }
                CarReaderState::Blocks if self.end.is_some_and(|end| self.offset >= end) => {
                    self.state = CarReaderState::Done
                }
                CarReaderState::Blocks => {
                    let at = self.offset;
                    let Some(mut block) = self.read_section((MAX_CID_BYTES + MAX_CHUNK_BYTES) as u64)? else {
                        return Ok(None);
                    };
                    let (cid, length) = Cid::read(&block).map_err(|why| CarError::Address { at, why })?;
                    block.advance(length);
                    if block.len() > MAX_CHUNK_BYTES {
                        return Err(CarError::BlockTooLong { at, bytes: block.len() as u64 });
                    }
                    return Ok(Some(CarItem::Block(cid, block)));
                }
                CarReaderState::Done => {
                    self.take(self.buffer.len());
                    return Ok(None);
                }
            }
        }
    }

    /// Checks at the end of input that the archive is complete.
    ///
    /// # Errors
    /// [`CarError::Truncated`] unless the input ended at a block boundary.
    pub fn finish(self) -> Result<(), CarError> {
        let whole = match self.state {
            CarReaderState::Done => true,
            CarReaderState::Blocks => self.buffer.is_empty() && self.end.is_none_or(|end| self.offset >= end),
            CarReaderState::Start | CarReaderState::Skip(_) | CarReaderState::Header => false,
        };
        if whole { Ok(()) } else { Err(CarError::Truncated(self.offset + self.buffer.len() as u64)) }
    }

    fn take(&mut self, count: usize) -> Bytes {
        self.offset += count as u64;
        self.buffer.split_to(count).freeze()
    }

    /// Parses the CARv2 header to locate the CARv1 payload.
    fn read_v2_header(&mut self) -> Result<CarReaderState, CarError> {
        let mut numbers = &self.buffer[PRAGMA.len() + 16..];
        let (start, length) = (numbers.get_u64_le(), numbers.get_u64_le());
        let end = start.checked_add(length).filter(|_| start >= V2_HEADER_BYTES as u64);
        self.end = Some(end.ok_or(CarError::Header("invalid data offset or length in the header"))?);
        Ok(CarReaderState::Skip(start))
    }

    /// Reads a length-prefixed section, or returns `None` if it is not fully buffered yet.
    fn read_section(&mut self, max_bytes: u64) -> Result<Option<Bytes>, CarError> {
        let (mut bytes, mut digits) = (0_u64, 0);
        loop {
            let Some(byte) = self.buffer.get(digits) else { return Ok(None) };
            // A valid length needs at most four varint bytes.
            bytes |= u64::from(byte & 0x7f) << (7 * digits);
            digits += 1;
            if byte & 0x80 == 0 {
                break;
            }
            if digits == 8 {
                return Err(match self.state {
                    CarReaderState::Header => CarError::Header("it does not begin with a header"),
                    _ => CarError::BlockTooLong { at: self.offset, bytes: u64::MAX },
                });
            }
        }
        let not_a_map = bytes == 0 || self.buffer.get(digits).is_some_and(|byte| byte >> 5 != MAP);
        if self.state == CarReaderState::Header && (bytes > max_bytes || not_a_map) {
            return Err(CarError::Header("it does not begin with a header"));
        }
        if bytes > max_bytes {
            return Err(CarError::BlockTooLong { at: self.offset, bytes });
        }
        let whole = digits + bytes as usize;
        if self.buffer.len() < whole {
            self.buffer.reserve(whole - self.buffer.len());
            return Ok(None);
        }
        let mut section = self.take(whole);
        section.advance(digits);
        Ok(Some(section))
    }
}

/// Cursor over the unread CBOR bytes of a header.
struct CborReader<'a>(&'a [u8]);

impl<'a> CborReader<'a> {
    /// Reads the head of an item of major type `kind` and returns its argument: a value, length, count or tag.
    fn head(&mut self, kind: u8) -> Result<u64, CarError> {
        let first = self.bytes(1)?[0];
        if first >> 5 != kind {
            return Err(CarError::Header("unexpected field in the header"));
        }
        let width = match first & 0x1f {
            number @ ..24 => return Ok(number.into()),
            size @ 24..28 => 1 << (size - 24),
            _ => return Err(CarError::Header("unsupported length encoding in the header")),
        };
        Ok(self.bytes(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn bytes(&mut self, count: u64) -> Result<&'a [u8], CarError> {
        let bytes = usize::try_from(count).ok().and_then(|count| self.0.split_off(..count));
        bytes.ok_or(CarError::Header("the header is truncated"))
    }

    fn cid(&mut self) -> Result<SpelledCid, CarError> {
        if self.head(TAG)? != CID_TAG {
            return Err(CarError::Header("a root is not a CID"));
        }
        let length = self.head(BYTES)?;
        let [0, address @ ..] = self.bytes(length)? else { return Err(CarError::Header("a root is not a CID")) };
        SpelledCid::from_bytes(address).map_err(CarError::Root)
    }
}

fn read_header(bytes: &[u8]) -> Result<Vec<SpelledCid>, CarError> {
    let (mut cbor, mut roots, mut version) = (CborReader(bytes), Vec::new(), None);
    for _ in 0..cbor.head(MAP)? {
        let length = cbor.head(TEXT)?;
        match cbor.bytes(length)? {
            b"version" => version = Some(cbor.head(UNSIGNED)?),
            b"roots" => {
                for _ in 0..cbor.head(ARRAY)? {
                    roots.push(cbor.cid()?);
                }
            }
            _ => return Err(CarError::Header("unexpected field in the header")),
        }
    }
    match version {
        Some(1) if cbor.0.is_empty() => Ok(roots),
        Some(1) => Err(CarError::Header("trailing bytes in the header")),
        _ => Err(CarError::Header("unsupported version")),
    }
}

/// Encodes the CARv1 header for `roots`.
pub fn header(roots: &[Cid]) -> Vec<u8> {
    spelled_header(&Vec::from_iter(roots.iter().copied().map(SpelledCid::from)))
}

/// Like [`header`], for roots that may be CIDv0.
pub fn spelled_header(roots: &[SpelledCid]) -> Vec<u8> {
    let mut header = vec![MAP << 5 | 2, TEXT << 5 | 5];
    header.extend_from_slice(b"roots");
    match roots.len() {
        few @ ..24 => header.push(ARRAY << 5 | few as u8),
        many => {
            header.push(ARRAY << 5 | 27);
            header.extend_from_slice(&(many as u64).to_be_bytes());
        }
    }
    for root in roots {
        let address = root.to_bytes();
        header.extend_from_slice(&[TAG << 5 | 24, CID_TAG as u8, BYTES << 5 | 24, 1 + address.len() as u8, 0]);
        header.extend_from_slice(&address);
    }
    header.push(TEXT << 5 | 7);
    header.extend_from_slice(b"version");
    header.push(UNSIGNED << 5 | 1);
    let mut out = Vec::with_capacity(header.len() + 4);
    put_varint(&mut out, header.len() as u64);
    out.append(&mut header);
    out
}

/// Encodes the length and CID that precede a chunk's bytes.
pub fn block_prefix(chunk: &Chunk) -> Vec<u8> {
    listed_prefix(chunk.to_ref())
}

/// Like [`block_prefix`], for a chunk that has not been fetched.
pub fn listed_prefix(chunk: ChunkRef) -> Vec<u8> {
    spelled_prefix(chunk.cid.into(), chunk.length.into())
}

/// Like [`block_prefix`], for a block of `length` bytes that is labelled `cid`.
pub fn spelled_prefix(cid: SpelledCid, length: u64) -> Vec<u8> {
    let address = cid.to_bytes();
    let mut out = Vec::with_capacity(address.len() + 4);
    put_varint(&mut out, address.len() as u64 + length);
    out.extend_from_slice(&address);
    out
}

#[cfg(test)]
mod tests;
