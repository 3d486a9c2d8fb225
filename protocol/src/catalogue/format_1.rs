//! Reads the publications that a data directory of format 1 holds (`SPEC.md`, "Format 1"). Peers never send them.

use libp2p_identity::ed25519;

use super::{
    Kind, Publication,
    body::{public_key_bytes, take, take_cid, take_text},
    signed::{SIGNATURE_BYTES, check_network, signed_message},
};
use crate::{manifest::Listing, peer::peer_of};

/// Decodes a signed publication without checking its signature; `None`: the bytes are none of format 1.
///
/// Format 1 lists no chunks: the caller sets `chunks` and `listing` before it signs the result. Nor had it a way to
/// remove a publication, so no flag is ever set.
pub fn decode(signed_bytes: &[u8]) -> Option<Publication> {
    let (body, _) = signed_bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
    let rest = &mut &*body;
    let [1, 0, kind, replicas] = take(rest).ok()? else { return None };
    let publisher = peer_of(&take(rest).ok()?)?;
    let root = take_cid(rest)?;
    let mut number = || take(rest).ok().map(u64::from_be_bytes);
    let (size, version, time_milliseconds) = (number()?, number()?, number()?);
    let (name, label) = (take_text(rest).ok()?, take_text(rest).ok()?);
    rest.is_empty().then_some(Publication {
        publisher,
        name: (!name.is_empty()).then(|| name.to_owned()),
        label: label.to_owned(),
        root,
        kind: Kind::from_code(kind)?,
        size,
        replicas,
        chunks: 0,
        listing: Listing::Inline(Vec::new()),
        version,
        floor: 1,
        time_milliseconds,
        removed: false,
        wrapped_key: None,
    })
}

/// Whether its publisher signed a publication for the network of this name.
pub fn is_signed_for(network: &str, signed_bytes: &[u8]) -> bool {
    let verified = || {
        check_network(network).ok()?;
        let (body, signature) = signed_bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
        let key = public_key_bytes(&decode(signed_bytes)?.publisher).ok()?;
        Some(ed25519::PublicKey::try_from_bytes(&key).ok()?.verify(&signed_message(network, body), signature))
    };
    verified() == Some(true)
}
