//! Converts the directory blocks that release 0.1 recorded, so that an upgrade does not have to re-read any folder.
//! That release had one layout for files that were read, and another for files that were written. The caller has
//! verified each block's checksum.

use bytes::Buf as _;
use p2p_node_platform::FileKind;
use p2p_protocol::{ChunkRef, Cid, cid::CID_BYTES, dag::DagLink};

use super::{
    CacheUse, FileStamp, PathId, RecordedBlock, RecordedEntry, RecordedPiece,
    entry::{KINDS, decode_metadata},
};

/// Converts a block of release 0.1 to the current layout.
pub(super) fn convert(block: &[u8], purpose: CacheUse) -> Option<Vec<u8>> {
    let (mut rest, next): (_, fn(&mut &[u8]) -> _) = match purpose {
        CacheUse::Read => (block, read_entry),
        CacheUse::Written => (block.split_last()?.1, written_entry),
    };
    let mut converted = RecordedBlock::default();
    while !rest.is_empty() {
        let (id, entry) = next(&mut rest)?;
        converted.put(id, &entry);
    }
    Some(converted.finish())
}

/// Decodes an entry in the old layout for files that were read. That layout has only the first 8 bytes of the id and no
/// file kind, which is all that a walk needs.
fn read_entry(rest: &mut &[u8]) -> Option<(PathId, RecordedEntry)> {
    let (id, length) = (PathId((u128::from(rest.get_u64()) << 64).to_be_bytes()), rest.get_u32());
    let [stamp, inode, size, tsize] = [(); 4].map(|()| rest.get_u64());
    let link = DagLink { cid: Cid::from_bytes(rest.split_off(..CID_BYTES)?).ok()?, size, tsize };
    let chunks = rest.split_off(..length as usize)?.as_chunks().0.iter();
    let pieces = chunks.map(|chunk| ChunkRef::from_bytes(chunk).map(RecordedPiece::stored)).collect::<Option<_>>()?;
    Some((
        id,
        RecordedEntry { stamp: FileStamp::recorded(stamp, inode), ..RecordedEntry::new(FileKind::File, link, pieces) },
    ))
}

fn written_entry(rest: &mut &[u8]) -> Option<(PathId, RecordedEntry)> {
    let (id, length) = (PathId(rest.get_u128().to_be_bytes()), rest.get_u32());
    let mut bytes = rest.split_off(..length as usize)?;
    let (kind, complete) = (*KINDS.get(usize::from(bytes.get_u8()))?, bytes.get_u8() == 1);
    let [size, stamp, inode, seconds] = [(); 4].map(|()| bytes.get_u64());
    let metadata = decode_metadata(seconds, &mut bytes);
    let link = DagLink { cid: Cid::from_bytes(bytes.split_off(..CID_BYTES)?).ok()?, size, tsize: 0 };
    let entry = RecordedEntry::new(kind, link, RecordedPiece::decode_all(bytes)?);
    Some((id, RecordedEntry { stamp: FileStamp::recorded(stamp, inode), complete, metadata, ..entry }))
}
