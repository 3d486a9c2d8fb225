//! Encodes, decodes and validates the body of a publication (`SPEC.md`, "Publications").
//!
//! The encoding is canonical, so equal publications have equal bytes everywhere. The chunk count determines whether the
//! chunks are listed inline or in a manifest.

use libp2p_identity::PeerId;

use super::{
    ContentKind, InvalidPublication, Lineage, MAX_REPLICAS, MIN_REPLICAS, Publication, check_label, check_name,
};
use crate::{
    ChunkRef, Cid, Codec, HashCode, Key,
    cid::CID_BYTES,
    manifest::{self, ChunkListing, ENTRY_BYTES, LEAF_ENTRIES, MAX_INLINE_ENTRIES},
    peer_id::{PEER_BYTES, decode_peer_id, encode_peer_id, public_key_of},
    seal::WRAPPED_BYTES,
};

/// The format version, which is the first byte of a body.
pub const FORMAT_VERSION: u8 = 2;
/// The latest valid timestamp, 9999-12-30T22:00:00Z: the last that RFC 3339 and time libraries can represent in every
/// time zone.
pub const MAX_TIME_MILLISECONDS: u64 = 253_402_207_200_000;
/// Maximum content size in bytes. It fits a signed 64-bit integer, and the sum of two stays below 2^64.
pub const MAX_SIZE_BYTES: u64 = i64::MAX as u64;
/// Maximum number of distinct chunks, equal to a manifest's capacity.
pub const MAX_CHUNKS: u64 = manifest::MAX_ENTRIES;
/// Maximum size of the extension area. It holds a wrapped key, the longest lineage and the longest ancestry.
pub const MAX_EXTENSION_BYTES: usize = 1024;
/// Maximum body length without name, label and extension: the fixed fields and a full inline listing.
pub(super) const LONGEST_FIXED_BYTES: usize = FIXED_BYTES + MAX_INLINE_ENTRIES * ENTRY_BYTES;

const REMOVED: u8 = 1;
/// Flag of a removal signed by a peer other than the publisher.
pub(super) const ON_BEHALF: u8 = 2;
/// Flag that marks the manifest as a prefix tree. Releases that cannot read prefix trees do not know this flag, so they
/// skip the publication.
const PREFIX_TREE: u8 = 4;
/// Offset of the flags in a body.
pub(super) const FLAGS_OFFSET: usize = 1;
/// Tag and length that precede a wrapped key at the start of the extension area.
const WRAPPED_KEY_HEADER: [u8; 2] = [1, WRAPPED_BYTES as u8];
/// Length of the fixed fields: format, flags, kind, copies, publisher, root, size, version, floor, time and chunks.
const FIXED_BYTES: usize = 4 + PEER_BYTES + CID_BYTES + 5 * 8;

/// Returns the public key embedded in an ed25519 peer id.
pub(crate) fn public_key_bytes(peer: &PeerId) -> Result<[u8; 32], InvalidPublication> {
    public_key_of(peer).ok_or(InvalidPublication::Publisher)
}

/// Validates a publication's fields, before signing and after decoding.
pub(super) fn check(publication: &Publication) -> Result<(), InvalidPublication> {
    if let Some(name) = &publication.name {
        check_name(name).map_err(InvalidPublication::Name)?;
    }
    check_label(&publication.label).map_err(InvalidPublication::Label)?;
    if !(MIN_REPLICAS..=MAX_REPLICAS).contains(&publication.replicas) {
        return Err(InvalidPublication::Replicas(publication.replicas));
    }
    let (version, floor) = (publication.version, publication.floor);
    if version == 0 {
        return Err(InvalidPublication::Version);
    }
    let floors = if publication.removed { version..=version } else { 1..=version };
    if !floors.contains(&floor) {
        return Err(InvalidPublication::Floor { floor, version });
    }
    if publication.size > MAX_SIZE_BYTES {
        return Err(InvalidPublication::Size(publication.size));
    }
    if publication.time_milliseconds > MAX_TIME_MILLISECONDS {
        return Err(InvalidPublication::Time(publication.time_milliseconds));
    }
    check_listing(publication)
}

fn check_listing(publication: &Publication) -> Result<(), InvalidPublication> {
    let chunks = publication.chunks;
    if !(1..=MAX_CHUNKS).contains(&chunks) {
        return Err(InvalidPublication::Chunks(chunks));
    }
    let wrong = |what| Err(InvalidPublication::Listing(what));
    match &publication.listing {
        ChunkListing::Inline(entries) => {
            if chunks > MAX_INLINE_ENTRIES as u64 || entries.len() as u64 != chunks {
                return wrong("the chunk count does not match");
            }
            if entries.iter().any(|entry| ChunkRef::from_bytes(&entry.to_bytes()) != Some(*entry)) {
                return wrong("a chunk is too long");
            }
            let keys: Vec<Key> = entries.iter().map(ChunkRef::key).collect();
            if !keys.is_sorted_by(|a, b| a < b) {
                return wrong("the chunks are not in order");
            }
            // A chunk is identified by its hash, regardless of codec.
            if entries.iter().all(|entry| entry.cid.hash != publication.root.hash) {
                return wrong("the root is missing");
            }
        }
        ChunkListing::Manifest(manifest) | ChunkListing::PrefixTree(manifest) => {
            if chunks <= MAX_INLINE_ENTRIES as u64 {
                return wrong("so few chunks must be listed inline");
            }
            // The root of a single-leaf manifest is the leaf itself.
            let codec =
                if chunks <= LEAF_ENTRIES as u64 || publication.has_prefix_tree() { Codec::Raw } else { Codec::DagPb };
            if (manifest.codec, manifest.hash.code) != (codec, HashCode::Blake3) {
                return wrong("the manifest's CID has the wrong type for this chunk count");
            }
        }
    }
    Ok(())
}

/// Encodes the body, reserving `spare` extra bytes of capacity. The publication must have passed [`check`].
pub(super) fn encode(publication: &Publication, extension: &[u8], spare: usize) -> Result<Vec<u8>, InvalidPublication> {
    let key_bytes = publication.wrapped_key.as_ref().map_or(0, |key| WRAPPED_KEY_HEADER.len() + key.len());
    let lineage = publication.lineage.encode_items();
    let length = key_bytes + lineage.len() + extension.len();
    let extension_bytes = u16::try_from(length).map_err(|_| InvalidPublication::Length)?;
    if length > MAX_EXTENSION_BYTES {
        return Err(InvalidPublication::Length);
    }
    let name = publication.name.as_deref().unwrap_or("");
    let texts = 2 + name.len() + publication.label.len();
    let mut body = Vec::with_capacity(LONGEST_FIXED_BYTES + texts + 2 + length + spare);
    let flag = |flag, set| if set { flag } else { 0 };
    body.extend_from_slice(&[
        FORMAT_VERSION,
        flag(REMOVED, publication.removed) | flag(PREFIX_TREE, publication.has_prefix_tree()),
        publication.kind.code(),
        publication.replicas,
    ]);
    body.extend_from_slice(&encode_peer_id(&publication.publisher).ok_or(InvalidPublication::Publisher)?);
    body.extend_from_slice(&publication.root.to_bytes());
    for number in
        [publication.size, publication.version, publication.floor, publication.time_milliseconds, publication.chunks]
    {
        body.extend_from_slice(&number.to_be_bytes());
    }
    match &publication.listing {
        ChunkListing::Inline(entries) => entries.iter().for_each(|entry| body.extend_from_slice(&entry.to_bytes())),
        ChunkListing::Manifest(manifest) | ChunkListing::PrefixTree(manifest) => {
            body.extend_from_slice(&manifest.to_bytes())
        }
    }
    for text in [name, &publication.label] {
        // `check` limits both texts to 255 bytes. An empty name means no name.
        body.push(text.len() as u8);
        body.extend_from_slice(text.as_bytes());
    }
    body.extend_from_slice(&extension_bytes.to_be_bytes());
    if let Some(key) = &publication.wrapped_key {
        body.extend_from_slice(&WRAPPED_KEY_HEADER);
        body.extend_from_slice(key);
    }
    body.extend_from_slice(&lineage);
    body.extend_from_slice(extension);
    Ok(body)
}

/// Rejects a body with an unknown format, flag or number of copies. Reads only the first bytes, because a body from a
/// future release may have any length.
pub(super) fn check_known(body: &[u8]) -> Result<(), InvalidPublication> {
    match *body {
        [FORMAT_VERSION, flags, ..] if ![0, REMOVED, REMOVED | ON_BEHALF].contains(&(flags & !PREFIX_TREE)) => {
            Err(InvalidPublication::Flags(flags))
        }
        [FORMAT_VERSION, _, _, redundancy, ..] if !(MIN_REPLICAS..=MAX_REPLICAS).contains(&redundancy) => {
            Err(InvalidPublication::Replicas(redundancy))
        }
        [FORMAT_VERSION, ..] | [] => Ok(()),
        [format, ..] => Err(InvalidPublication::Format(format)),
    }
}

/// Decodes a body with known format and flags, and also returns the unrecognised rest of the extension area. The fields
/// are not [validated](check).
pub(super) fn decode(body: &[u8]) -> Result<(Publication, &[u8]), InvalidPublication> {
    let rest = &mut &*body;
    let [_version, flags, kind, replicas] = take(rest)?;
    let kind = ContentKind::from_code(kind).ok_or(InvalidPublication::Kind(kind))?;
    let publisher = decode_peer_id(&take(rest)?).ok_or(InvalidPublication::Publisher)?;
    let root = take_cid(rest).ok_or(InvalidPublication::Root)?;
    let mut numbers = [0; 5];
    for number in &mut numbers {
        *number = u64::from_be_bytes(take(rest)?);
    }
    let [size, version, floor, time_milliseconds, chunks] = numbers;
    let listing = take_listing(rest, chunks, flags & PREFIX_TREE != 0)?;
    let name = take_text(rest)?;
    let label = take_text(rest)?;
    let extension_bytes = usize::from(u16::from_be_bytes(take(rest)?));
    let mut extension = *rest;
    if extension.len() != extension_bytes || extension_bytes > MAX_EXTENSION_BYTES {
        return Err(InvalidPublication::Length);
    }
    let wrapped_key = extension.strip_prefix(&WRAPPED_KEY_HEADER).and_then(|rest| rest.split_first_chunk());
    let wrapped_key = wrapped_key.map(|(key, rest)| {
        extension = rest;
        *key
    });
    let (lineage, extension) = Lineage::decode_items(extension);
    let publication = Publication {
        publisher,
        name: if name.is_empty() { None } else { Some(name.to_owned()) },
        label: label.to_owned(),
        root,
        kind,
        size,
        replicas,
        listing,
        chunks,
        version,
        floor,
        time_milliseconds,
        removed: flags & REMOVED != 0,
        wrapped_key,
        lineage,
    };
    Ok((publication, extension))
}

pub(super) fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], InvalidPublication> {
    crate::take_array(rest).ok_or(InvalidPublication::Length)
}

/// Reads a CID, accepting only the canonical encoding.
pub(super) fn take_cid(rest: &mut &[u8]) -> Option<Cid> {
    let bytes: [u8; CID_BYTES] = take(rest).ok()?;
    Cid::from_bytes(&bytes).ok().filter(|cid| cid.to_bytes() == bytes)
}

fn take_listing(rest: &mut &[u8], chunks: u64, is_tree: bool) -> Result<ChunkListing, InvalidPublication> {
    if is_tree || chunks > MAX_INLINE_ENTRIES as u64 {
        let manifest = take_cid(rest).ok_or(InvalidPublication::Listing("the manifest's CID is invalid"))?;
        return Ok(if is_tree { ChunkListing::PrefixTree(manifest) } else { ChunkListing::Manifest(manifest) });
    }
    let entries = (0..chunks)
        .map(|_| ChunkRef::from_bytes(&take(rest)?).ok_or(InvalidPublication::Listing("an inline entry is malformed")));
    Ok(ChunkListing::Inline(entries.collect::<Result<_, _>>()?))
}

pub(super) fn take_text<'a>(rest: &mut &'a [u8]) -> Result<&'a str, InvalidPublication> {
    let [length] = take(rest)?;
    let text = rest.split_off(..usize::from(length)).ok_or(InvalidPublication::Length)?;
    std::str::from_utf8(text).map_err(|_| InvalidPublication::Text)
}
