//! An independent encoder of chunks and UnixFS nodes, for building DAGs that the product would never write.
//!
//! dag-pb: `PBNode { Links = 2 { Hash = 1, Name = 2, Tsize = 3 }, Data = 1 }`, links first; UnixFS `Data { UnixFsType =
//! 1, Data = 2, filesize = 3, blocksizes = 4 }` (ipld.io/specs/codecs/dag-pb, specs.ipfs.tech/unixfs).

use std::collections::HashMap;

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    catalogue::{ContentKind, Publication, SignedPublication},
    manifest::ChunkListing,
};

use super::membership;

/// A multihash, 34 bytes.
pub type Hash = [u8; 34];

/// Chunk bytes by multihash, for a malicious peer to serve.
pub type Chunks = HashMap<Hash, Vec<u8>>;

/// A link in a dag-pb node.
#[derive(Clone, Debug)]
pub struct ForgedLink {
    /// The name, which may be arbitrary bytes.
    pub name: Vec<u8>,
    /// Binary CID of the target.
    pub cid: Vec<u8>,
    /// The claimed size.
    pub size: u64,
}

/// A reference to a forged chunk.
#[derive(Clone, Debug)]
pub struct ForgedChunk {
    /// Binary CID.
    pub cid: Vec<u8>,
    /// Claimed content size in bytes.
    pub size: u64,
}

impl ForgedChunk {
    /// Returns the CID as text.
    pub fn text(&self) -> String {
        base32(&self.cid)
    }

    /// Returns a link to this chunk with the given name.
    pub fn named(&self, name: impl AsRef<[u8]>) -> ForgedLink {
        ForgedLink { name: name.as_ref().to_vec(), cid: self.cid.clone(), size: self.size }
    }
}

/// Inserts a raw chunk.
pub fn raw(chunks: &mut Chunks, bytes: &[u8]) -> ForgedChunk {
    insert(chunks, 0x55, bytes.to_vec(), bytes.len() as u64)
}

/// Inserts a directory with `entries` in the given order.
pub fn directory(chunks: &mut Chunks, entries: &[ForgedLink]) -> ForgedChunk {
    let size = entries.iter().fold(0_u64, |sum, entry| sum.saturating_add(entry.size));
    node(chunks, entries, &unixfs(1, None, None, &[]), size)
}

/// Inserts a symbolic link.
pub fn symlink(chunks: &mut Chunks, target: &str) -> ForgedChunk {
    node(chunks, &[], &unixfs(4, Some(target.as_bytes()), None, &[]), target.len() as u64)
}

/// Inserts a file node that claims the given size for each part, regardless of its real size.
pub fn file(chunks: &mut Chunks, parts: &[(ForgedChunk, u64)]) -> ForgedChunk {
    let links: Vec<_> = parts.iter().map(|(part, _)| part.named("")).collect();
    let sizes: Vec<_> = parts.iter().map(|(_, size)| *size).collect();
    let size = sizes.iter().fold(0_u64, |sum, size| sum.saturating_add(*size));
    node(chunks, &links, &unixfs(2, None, Some(size), &sizes), size)
}

/// Inserts a dag-pb node with `links` and the UnixFS message `data`.
pub fn node(chunks: &mut Chunks, links: &[ForgedLink], data: &[u8], size: u64) -> ForgedChunk {
    let mut bytes = Vec::new();
    for link in links {
        let mut inner = Vec::new();
        write_bytes_field(&mut inner, 1, &link.cid);
        write_bytes_field(&mut inner, 2, &link.name);
        write_varint_field(&mut inner, 3, link.size);
        write_bytes_field(&mut bytes, 2, &inner);
    }
    write_bytes_field(&mut bytes, 1, data);
    insert(chunks, 0x70, bytes, size)
}

/// Encodes a UnixFS message.
pub fn unixfs(kind: u64, data: Option<&[u8]>, filesize: Option<u64>, blocksizes: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_varint_field(&mut bytes, 1, kind);
    if let Some(data) = data {
        write_bytes_field(&mut bytes, 2, data);
    }
    if let Some(filesize) = filesize {
        write_varint_field(&mut bytes, 3, filesize);
    }
    for size in blocksizes {
        write_varint_field(&mut bytes, 4, *size);
    }
    bytes
}

/// Inserts arbitrary bytes under their BLAKE3 hash and `codec`.
pub fn insert(chunks: &mut Chunks, codec: u8, bytes: Vec<u8>, size: u64) -> ForgedChunk {
    let mut hash = [0; 34];
    hash[..2].copy_from_slice(&[0x1e, 32]);
    hash[2..].copy_from_slice(blake3::hash(&bytes).as_bytes());
    chunks.insert(hash, bytes);
    let mut cid = vec![1, codec];
    cid.extend_from_slice(&hash);
    ForgedChunk { cid, size }
}

fn write_bytes_field(out: &mut Vec<u8>, tag: u64, bytes: &[u8]) {
    write_varint(out, tag << 3 | 2);
    write_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn write_varint_field(out: &mut Vec<u8>, tag: u64, value: u64) {
    write_varint(out, tag << 3);
    write_varint(out, value);
}

fn write_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Encodes bytes as lower-case multibase base32.
pub fn base32(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut text = String::from("b");
    let (mut bits, mut bit_count) = (0_u32, 0);
    for byte in bytes {
        bits = (bits << 8) | u32::from(*byte);
        bit_count += 8;
        while bit_count >= 5 {
            bit_count -= 5;
            text.push(DIGITS[(bits >> bit_count & 31) as usize] as char);
        }
        bits &= (1 << bit_count) - 1;
    }
    if bit_count > 0 {
        text.push(DIGITS[(bits << (5 - bit_count) & 31) as usize] as char);
    }
    text
}

/// Returns a valid publication of an 8-byte file named `file {number}`, signed by `keypair` for `network`.
///
/// # Panics
/// Never: the publication is valid.
pub fn publication(network: &str, keypair: &Keypair, number: u64, content: &[u8; 8]) -> Bytes {
    let root = Cid::of(Codec::Raw, content);
    let publication = Publication {
        publisher: keypair.public().to_peer_id(),
        name: Some(format!("file {number}")),
        label: format!("file {number}"),
        root,
        kind: ContentKind::File,
        size: 8,
        replicas: 1,
        chunks: 1,
        listing: ChunkListing::Inline(vec![ChunkRef { cid: root, length: 8 }]),
        version: 1,
        floor: 1,
        time_milliseconds: 1_700_000_000_000,
        removed: false,
        wrapped_key: None,
        lineage: Default::default(),
    };
    let signed = SignedPublication::sign(keypair, membership(network).id(), publication).expect("sign publication");
    Bytes::copy_from_slice(signed.bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_directory_has_the_standard_encoding() {
        let mut chunks = Chunks::new();
        let forged = directory(&mut chunks, &[]);
        // The empty UnixFS directory is these four bytes in every implementation.
        assert_eq!(chunks.into_values().next(), Some(vec![0x0a, 0x02, 0x08, 0x01]));
        assert_eq!(crate::process::placement::decode_base32(&forged.text()), forged.cid);
    }
}
