//! Encodes and decodes the UnixFS `Data` message inside a DAG-PB node (ipfs/specs UNIXFS.md, version 1.5).
//!
//! Unknown fields are skipped, as protobuf requires. Known fields with the wrong type are rejected.

use bytes::Bytes;

use super::{
    DagError, FileMetadata,
    pb::{self, PbReader, PbValue},
};

/// Multicodec code of murmur3-x64-64, the only hash function for directory shards.
pub(super) const MURMUR3_X64_64: u64 = 0x22;

/// Protobuf field number of the file attributes, an extension by this program. It is far from the numbers that the
/// UnixFS specification assigns.
const ATTRIBUTES_FIELD: u64 = 2026;

/// Type of a UnixFS node.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum UnixFsType {
    /// A file leaf wrapped in DAG-PB (legacy layouts).
    #[default]
    Raw,
    Directory,
    File,
    Symlink,
    HamtShard,
}

impl UnixFsType {
    fn code(self) -> u64 {
        match self {
            Self::Raw => 0,
            Self::Directory => 1,
            Self::File => 2,
            Self::Symlink => 4,
            Self::HamtShard => 5,
        }
    }

    fn from_code(code: u64) -> Result<Self, DagError> {
        match code {
            0 => Ok(Self::Raw),
            1 => Ok(Self::Directory),
            2 => Ok(Self::File),
            3 => Err(DagError::UnixFs("it has the obsolete type Metadata")),
            4 => Ok(Self::Symlink),
            5 => Ok(Self::HamtShard),
            _ => Err(DagError::UnixFs("its type is unknown")),
        }
    }
}

/// The UnixFS `Data` message. `None` marks an absent field.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct UnixFsData {
    pub(super) kind: UnixFsType,
    pub(super) data: Option<Bytes>,
    pub(super) file_size: Option<u64>,
    pub(super) block_sizes: Vec<u64>,
    pub(super) hash_type: Option<u64>,
    pub(super) fanout: Option<u64>,
    pub(super) metadata: FileMetadata,
    pub(super) attributes: Bytes,
}

impl UnixFsData {
    /// Creates a message with only the type set.
    pub(super) fn new(kind: UnixFsType) -> Self {
        Self { kind, ..Self::default() }
    }

    /// Encodes the fields in order, with block sizes unpacked, as other implementations do.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        pb::put_number(&mut out, 1, self.kind.code());
        if let Some(data) = &self.data {
            pb::put_bytes(&mut out, 2, data);
        }
        if let Some(size) = self.file_size {
            pb::put_number(&mut out, 3, size);
        }
        for size in &self.block_sizes {
            pb::put_number(&mut out, 4, *size);
        }
        if let Some(hash_type) = self.hash_type {
            pb::put_number(&mut out, 5, hash_type);
        }
        if let Some(fanout) = self.fanout {
            pb::put_number(&mut out, 6, fanout);
        }
        if let Some(mode) = self.metadata.mode {
            pb::put_number(&mut out, 7, u64::from(mode & MODE_BITS));
        }
        if let Some((seconds, nanoseconds)) = self.metadata.mtime {
            let mut time = Vec::new();
            pb::put_number(&mut time, 1, seconds as u64);
            if nanoseconds != 0 {
                pb::put_fixed32(&mut time, 2, nanoseconds.min(MAX_NANOSECONDS));
            }
            pb::put_bytes(&mut out, 8, &time);
        }
        if !self.attributes.is_empty() {
            pb::put_bytes(&mut out, ATTRIBUTES_FIELD, &self.attributes);
        }
        out
    }

    /// Decodes a message with at most `max_blocks` block sizes (the node's number of links).
    pub(super) fn decode(bytes: &Bytes, max_blocks: usize) -> Result<Self, DagError> {
        let mut kind = None;
        let mut message = Self::new(UnixFsType::Raw);
        let block = |message: &mut Self, size| {
            if message.block_sizes.len() == max_blocks {
                return Err(DagError::Sizes("there are more block sizes than links"));
            }
            message.block_sizes.push(size);
            Ok(())
        };
        let mut reader = PbReader::new(bytes, DagError::UnixFs);
        while let Some((field, value)) = reader.next_field()? {
            match (field, value) {
                (1, PbValue::Varint(code)) => kind = Some(UnixFsType::from_code(code)?),
                (2, PbValue::Bytes(data)) => message.data = Some(bytes.slice_ref(data)),
                (3, PbValue::Varint(size)) => message.file_size = Some(size),
                (4, PbValue::Varint(size)) => block(&mut message, size)?,
                (4, PbValue::Bytes(packed)) => {
                    let mut sizes = PbReader::new(packed, DagError::UnixFs);
                    while let Some(size) = sizes.next_packed()? {
                        block(&mut message, size)?;
                    }
                }
                (5, PbValue::Varint(hash_type)) => message.hash_type = Some(hash_type),
                (6, PbValue::Varint(fanout)) => message.fanout = Some(fanout),
                // The field is a uint32, so longer values are truncated.
                (7, PbValue::Varint(mode)) => message.metadata.mode = Some(mode as u32 & MODE_BITS),
                (8, PbValue::Bytes(time)) => message.metadata.mtime = Some(decode_time(time)?),
                (ATTRIBUTES_FIELD, PbValue::Bytes(data)) => message.attributes = bytes.slice_ref(data),
                (1..=8, _) => return Err(DagError::UnixFs("a field has the wrong type")),
                _ => {}
            }
        }
        message.kind = kind.ok_or(DagError::UnixFs("it has no type"))?;
        Ok(message)
    }
}

const MODE_BITS: u32 = 0o7777;
const MAX_NANOSECONDS: u32 = 999_999_999;

fn decode_time(bytes: &[u8]) -> Result<(i64, u32), DagError> {
    let (mut seconds, mut nanoseconds) = (None, 0);
    let mut reader = PbReader::new(bytes, DagError::UnixFs);
    while let Some((field, value)) = reader.next_field()? {
        match (field, value) {
            (1, PbValue::Varint(number)) => seconds = Some(number as i64),
            (2, PbValue::Fixed32(number)) if number <= MAX_NANOSECONDS => nanoseconds = number,
            (1 | 2, _) => return Err(DagError::UnixFs("its modification time is invalid")),
            _ => {}
        }
    }
    Ok((seconds.ok_or(DagError::UnixFs("its modification time has no seconds"))?, nanoseconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_round_trips() {
        let message = UnixFsData {
            data: Some(Bytes::from_static(b"inline")),
            file_size: Some(306),
            block_sizes: vec![200, 100],
            hash_type: Some(MURMUR3_X64_64),
            fanout: Some(256),
            metadata: FileMetadata { mode: Some(0o4755), mtime: Some((-1, 999_999_999)) },
            ..UnixFsData::new(UnixFsType::File)
        };
        assert_eq!(UnixFsData::decode(&Bytes::from(message.encode()), 2), Ok(message.clone()));
        assert!(UnixFsData::decode(&Bytes::from(message.encode()), 1).is_err(), "a block size with no link");
    }

    #[test]
    fn packed_block_sizes_and_unknown_fields_are_read() {
        let bytes = Bytes::from_static(&[0x08, 2, 0x22, 3, 1, 0x80, 1, 0x7a, 1, 9, 0x79, 1, 2, 3, 4, 5, 6, 7, 8]);
        let message = UnixFsData { block_sizes: vec![1, 128], ..UnixFsData::new(UnixFsType::File) };
        assert_eq!(UnixFsData::decode(&bytes, 2), Ok(message));
    }

    #[test]
    fn invalid_message_is_rejected() {
        let decode = |bytes: &'static [u8]| UnixFsData::decode(&Bytes::from_static(bytes), 9);
        assert!(decode(&[]).is_err(), "no type");
        assert!(decode(&[0x08, 3]).is_err(), "a retired type");
        assert!(decode(&[0x08, 6]).is_err(), "an unknown type");
        assert!(decode(&[0x0a, 0]).is_err(), "a type of the wrong type");
        assert!(decode(&[0x08, 2, 0x42, 0]).is_err(), "a time with no seconds");
        assert!(decode(&[0x08, 2, 0x42, 7, 8, 1, 0x15, 0, 0xca, 0x9a, 0x3b]).is_err(), "a whole second of nanoseconds");
    }
}
