//! DAG-PB codec (ipld.io/specs/codecs/dag-pb), and the protobuf primitives that it shares with UnixFS.
//!
//! Encoding is canonical: links, then data. Decoding is strict: only DAG-PB's fields, each once, in any order.

use bytes::Bytes;

use super::DagError;
use crate::{Cid, SpelledCid, cid::CID_BYTES};

const VARINT: u8 = 0;
const FIXED64: u8 = 1;
const LENGTH: u8 = 2;
const FIXED32: u8 = 5;

/// A link of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PbLink {
    pub(super) cid: Cid,
    /// Whether the link has the CID as a CIDv0.
    pub(super) is_v0: bool,
    /// Link name, empty if absent.
    pub(super) name: Bytes,
    /// Tsize, 0 if absent.
    pub(super) tsize: u64,
}

/// A node: its links and its data.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct PbNode {
    pub(super) links: Vec<PbLink>,
    pub(super) data: Option<Bytes>,
}

/// Decodes a node. Allocation is proportional to `bytes`, because a link takes at least 36 bytes.
pub(super) fn decode(bytes: &Bytes) -> Result<PbNode, DagError> {
    let mut node = PbNode::default();
    let mut reader = PbReader::new(bytes, DagError::DagPb);
    while let Some((field, value)) = reader.next_field()? {
        match (field, value) {
            (1, PbValue::Bytes(data)) if node.data.is_none() => node.data = Some(bytes.slice_ref(data)),
            (2, PbValue::Bytes(link)) => {
                let read = decode_link(bytes, link)?;
                if node.links.is_empty() {
                    // Most links have the same length as the first.
                    node.links.reserve(bytes.len() / link.len());
                }
                node.links.push(read);
            }
            (1, PbValue::Bytes(_)) => return Err(DagError::DagPb("its data field appears twice")),
            _ => return Err(DagError::DagPb("it has an unknown field")),
        }
    }
    Ok(node)
}

/// Decodes `link`, which must be a subslice of `node`.
fn decode_link(node: &Bytes, link: &[u8]) -> Result<PbLink, DagError> {
    let (mut cid, mut name, mut tsize) = (None, None, None);
    let mut reader = PbReader::new(link, DagError::DagPb);
    while let Some((field, value)) = reader.next_field()? {
        match (field, value) {
            (1, PbValue::Bytes(hash)) if cid.is_none() => cid = Some(SpelledCid::from_bytes(hash)?),
            (2, PbValue::Bytes(text)) if name.is_none() => name = Some(node.slice_ref(text)),
            (3, PbValue::Varint(size)) if tsize.is_none() => tsize = Some(size),
            _ => return Err(DagError::DagPb("a link has an unknown or repeated field")),
        }
    }
    let SpelledCid { cid, is_v0 } = cid.ok_or(DagError::DagPb("a link has no address"))?;
    Ok(PbLink { cid, is_v0, name: name.unwrap_or_default(), tsize: tsize.unwrap_or_default() })
}

/// Appends a link to the bytes of a node.
pub(super) fn put_link(out: &mut Vec<u8>, cid: &Cid, name: &[&str], tsize: u64) {
    let name_bytes = name.iter().map(|part| part.len()).sum();
    out.push(2 << 3 | LENGTH);
    put_varint(out, link_bytes(name_bytes, tsize) as u64);
    put_bytes(out, 1, &cid.to_bytes());
    out.push(2 << 3 | LENGTH);
    put_varint(out, name_bytes as u64);
    for part in name {
        out.extend_from_slice(part.as_bytes());
    }
    put_number(out, 3, tsize);
}

/// Appends the data to the bytes of a node.
pub(super) fn put_data(out: &mut Vec<u8>, data: &[u8]) {
    put_bytes(out, 1, data);
}

/// Returns the number of bytes that [`put_link`] appends.
pub(super) fn framed_link_bytes(name_bytes: usize, tsize: u64) -> usize {
    let link = link_bytes(name_bytes, tsize);
    1 + varint_bytes(link as u64) + link
}

/// Returns the number of bytes that [`put_data`] appends.
pub(super) fn framed_data_bytes(data_bytes: usize) -> usize {
    1 + varint_bytes(data_bytes as u64) + data_bytes
}

fn link_bytes(name_bytes: usize, tsize: u64) -> usize {
    (2 + CID_BYTES) + (1 + varint_bytes(name_bytes as u64) + name_bytes) + (1 + varint_bytes(tsize))
}

/// Appends a varint field.
pub(super) fn put_number(out: &mut Vec<u8>, field: u8, number: u64) {
    out.push(field << 3 | VARINT);
    put_varint(out, number);
}

/// Appends a field of bytes.
pub(super) fn put_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    put_varint(out, field << 3 | u64::from(LENGTH));
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends a field of four bytes, little-endian.
pub(super) fn put_fixed32(out: &mut Vec<u8>, field: u8, number: u32) {
    out.push(field << 3 | FIXED32);
    out.extend_from_slice(&number.to_le_bytes());
}

/// Appends a varint: seven bits per byte, least significant first.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn varint_bytes(number: u64) -> usize {
    (64 - (number | 1).leading_zeros() as usize).div_ceil(7)
}

/// A field's value.
pub(super) enum PbValue<'a> {
    Varint(u64),
    Fixed32(u32),
    /// Skipped, because no known field has this type.
    Fixed64,
    Bytes(&'a [u8]),
}

/// Sequential reader of protobuf fields. `error` builds the error for the format being read.
pub(super) struct PbReader<'a> {
    rest: &'a [u8],
    error: fn(&'static str) -> DagError,
}

impl<'a> PbReader<'a> {
    pub(super) fn new(rest: &'a [u8], error: fn(&'static str) -> DagError) -> Self {
        Self { rest, error }
    }

    /// Returns the next field's number and value, or `None` at the end.
    #[inline]
    pub(super) fn next_field(&mut self) -> Result<Option<(u64, PbValue<'a>)>, DagError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let value = match (tag & 7) as u8 {
            VARINT => PbValue::Varint(self.varint()?),
            FIXED64 => {
                self.take(8)?;
                PbValue::Fixed64
            }
            LENGTH => {
                let length = self.varint()?;
                PbValue::Bytes(self.take(length)?)
            }
            FIXED32 => {
                let mut number = [0; 4];
                number.copy_from_slice(self.take(4)?);
                PbValue::Fixed32(u32::from_le_bytes(number))
            }
            _ => return Err((self.error)("a field has an unknown type")),
        };
        Ok(Some((tag >> 3, value)))
    }

    /// Returns the next varint of a packed field, or `None` at the end.
    pub(super) fn next_packed(&mut self) -> Result<Option<u64>, DagError> {
        if self.rest.is_empty() { Ok(None) } else { self.varint().map(Some) }
    }

    #[inline]
    fn varint(&mut self) -> Result<u64, DagError> {
        if let Some((&byte @ ..0x80, rest)) = self.rest.split_first() {
            self.rest = rest;
            return Ok(u64::from(byte));
        }
        self.long_varint()
    }

    fn long_varint(&mut self) -> Result<u64, DagError> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *self.rest.split_off_first().ok_or_else(|| (self.error)("it ends in the middle of a number"))?;
            let bits = u64::from(byte & 0x7f);
            // The tenth byte may carry only one bit.
            if shift == 63 && bits > 1 {
                break;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err((self.error)("a number is over 64 bits long"))
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], DagError> {
        let taken = usize::try_from(length).ok().and_then(|length| self.rest.split_off(..length));
        taken.ok_or_else(|| (self.error)("a field is truncated"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varint_size_matches_encoding() {
        for number in [0, 1, 127, 128, 16383, 16384, u64::from(u32::MAX), u64::MAX >> 1, u64::MAX] {
            let mut out = Vec::new();
            put_varint(&mut out, number);
            assert_eq!(out.len(), varint_bytes(number), "{number}");
            let out = Bytes::from(out);
            assert_eq!(PbReader::new(&out, DagError::DagPb).varint(), Ok(number));
        }
    }

    #[test]
    fn numbers_over_64_bits_are_refused() {
        for long in [&[0xff; 10][..], &[0xff; 11], &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2]] {
            let long = Bytes::copy_from_slice(long);
            assert!(PbReader::new(&long, DagError::DagPb).varint().is_err());
        }
    }

    #[test]
    fn node_round_trips() {
        let cid = Cid::of(crate::Codec::Raw, b"x");
        let mut out = Vec::new();
        put_link(&mut out, &cid, &["0A", "name"], 300);
        assert_eq!(out.len(), framed_link_bytes(6, 300));
        put_data(&mut out, b"data");
        assert_eq!(out.len(), framed_link_bytes(6, 300) + framed_data_bytes(4));
        let link = PbLink { cid, is_v0: false, name: Bytes::from_static(b"0Aname"), tsize: 300 };
        let node = PbNode { links: vec![link], data: Some(Bytes::from_static(b"data")) };
        assert_eq!(decode(&Bytes::from(out)), Ok(node));
    }

    #[test]
    fn invalid_dag_pb_is_rejected() {
        let decode = |bytes: &'static [u8]| decode(&Bytes::from_static(bytes));
        assert!(decode(&[0x0a, 0, 0x0a, 0]).is_err(), "the data twice");
        assert!(decode(&[0x1a, 0]).is_err(), "a third field");
        assert!(decode(&[0x12, 0]).is_err(), "a link with no address");
        assert!(decode(&[0x0a, 5, 1]).is_err(), "a length over the end");
        assert!(decode(&[0x08, 1]).is_err(), "the data as a number");
        assert!(decode(&[0x0b]).is_err(), "a group");
    }
}
