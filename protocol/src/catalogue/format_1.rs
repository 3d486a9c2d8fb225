//! Decodes publications in the legacy format 1, which exists only in old data directories (`SPEC.md`, "Format 1").
//! Peers never send this format.

use libp2p_identity::ed25519;

use super::{
    ContentKind, Publication,
    body::{public_key_bytes, take, take_cid, take_text},
    signed::{SIGNATURE_BYTES, check_network, signed_message},
};
use crate::{manifest::ChunkListing, peer_id::decode_peer_id};

/// Decodes a signed publication without verifying its signature. Returns `None` if the bytes are not format 1.
///
/// Format 1 lists no chunks, so the caller must set `chunks` and `listing` before signing. It has no removals either,
/// so no flag is ever set.
pub fn decode(signed_bytes: &[u8]) -> Option<Publication> {
    let (body, _) = signed_bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
    let rest = &mut &*body;
    let [1, 0, kind, replicas] = take(rest).ok()? else { return None };
    let publisher = decode_peer_id(&take(rest).ok()?)?;
    let root = take_cid(rest)?;
    let mut number = || take(rest).ok().map(u64::from_be_bytes);
    let (size, version, time_milliseconds) = (number()?, number()?, number()?);
    let (name, label) = (take_text(rest).ok()?, take_text(rest).ok()?);
    rest.is_empty().then_some(Publication {
        publisher,
        name: (!name.is_empty()).then(|| name.to_owned()),
        label: label.to_owned(),
        root,
        kind: ContentKind::from_code(kind)?,
        size,
        replicas,
        chunks: 0,
        listing: ChunkListing::Inline(Vec::new()),
        version,
        floor: 1,
        time_milliseconds,
        removed: false,
        wrapped_key: None,
        lineage: Default::default(),
    })
}

/// Returns whether a publication was signed by its publisher for `network`.
pub fn is_signed_for(network: &str, signed_bytes: &[u8]) -> bool {
    let verified = || {
        check_network(network).ok()?;
        let (body, signature) = signed_bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
        let key = public_key_bytes(&decode(signed_bytes)?.publisher).ok()?;
        Some(ed25519::PublicKey::try_from_bytes(&key).ok()?.verify(&signed_message(network, body), signature))
    };
    verified() == Some(true)
}
