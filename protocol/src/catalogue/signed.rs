//! Signs and verifies publications (`SPEC.md`, "Publications").
//!
//! The signature covers a domain string, the network's name and the [body], which starts with the format version. It is
//! therefore invalid in any other network or for any other purpose.
//!
//! The body ends with an extension area for future releases. Unknown extensions are skipped, but still verified, stored
//! and forwarded byte for byte. An unknown format, flag or number of copies is [not the sender's
//! fault](InvalidPublication::is_unknown).
//!
//! Only the publisher signs, except that any member may sign a removal on behalf of a locked-out machine. The receiver
//! must check separately that the machine is locked out.

use libp2p_identity::{Keypair, ed25519};

use super::{
    InvalidPublication, MAX_EXTENSION_BYTES, Publication,
    body::{self, LONGEST_FIXED_BYTES, public_key_bytes},
};

/// Maximum length of a network name in bytes. The name is part of the libp2p protocol names, which are limited to a few
/// hundred bytes.
pub const MAX_NETWORK_BYTES: usize = 255;
/// The longest signed publication: 2,040 bytes.
pub const MAX_SIGNED_BYTES: usize =
    LONGEST_FIXED_BYTES + 2 * (1 + super::MAX_NAME_BYTES) + 2 + MAX_EXTENSION_BYTES + SIGNATURE_BYTES;
/// Maximum length of a publication in any future format, so that unknown formats can be skipped. It equals the size
/// limit of a value in the store's index, and is far below the size limit of a gossip message.
pub const MAX_ENTRY_BYTES: usize = 4096;

/// Prefix of every signed message. No other use of a peer's key, such as libp2p's handshakes, starts with it.
const DOMAIN: &[u8] = b"p2p-node publication\0";
pub(super) const SIGNATURE_BYTES: usize = 64;
/// Tag and length that precede the key of a member signing on the publisher's behalf. In the extension area they follow
/// any wrapped key.
const SIGNER_HEADER: [u8; 2] = [2, 32];

/// The BLAKE3 hash of a publication's signed bytes. Catalogue sync compares these ids.
pub type PublicationId = [u8; 32];

/// A publication that this node signed or verified for a given network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignedPublication {
    /// The body, then the signature.
    bytes: Box<[u8]>,
    publication: Publication,
}

impl SignedPublication {
    /// Signs a valid `publication` for `network`. `keypair` must be the publisher's ed25519 key.
    pub fn sign(keypair: &Keypair, network: &str, publication: Publication) -> Result<Self, InvalidPublication> {
        Self::sign_extended(keypair, network, publication, &[])
    }

    /// Signs with an extension area of at most [`MAX_EXTENSION_BYTES`], as a future release might.
    pub fn sign_extended(
        keypair: &Keypair,
        network: &str,
        publication: Publication,
        extension: &[u8],
    ) -> Result<Self, InvalidPublication> {
        if keypair.public().to_peer_id() != publication.publisher {
            return Err(InvalidPublication::Publisher);
        }
        Self::sign_with_flags(keypair, network, publication, extension, 0)
    }

    /// Signs a removal on behalf of a locked-out publisher. Receivers check that the publisher is locked out.
    pub fn sign_on_behalf(keypair: &Keypair, network: &str, removal: Publication) -> Result<Self, InvalidPublication> {
        if !removal.removed {
            return Err(InvalidPublication::Flags(body::ON_BEHALF));
        }
        // The lineage is cleared because the signer's key takes its position in the extension area.
        let removal = Publication { lineage: Default::default(), ..removal };
        let signer = public_key_bytes(&keypair.public().to_peer_id())?;
        Self::sign_with_flags(keypair, network, removal, &[&SIGNER_HEADER[..], &signer].concat(), body::ON_BEHALF)
    }

    fn sign_with_flags(
        keypair: &Keypair,
        network: &str,
        publication: Publication,
        extension: &[u8],
        flags: u8,
    ) -> Result<Self, InvalidPublication> {
        body::check(&publication)?;
        check_network(network)?;
        let mut bytes = body::encode(&publication, extension, SIGNATURE_BYTES)?;
        bytes[body::FLAGS_OFFSET] |= flags;
        let signature = keypair.sign(&signed_message(network, &bytes)).map_err(|_| InvalidPublication::Signature)?;
        bytes.extend_from_slice(&signature);
        Ok(Self { bytes: bytes.into(), publication })
    }

    /// Decodes exactly `bytes` as a publication of `network`, validating every field and the signature.
    ///
    /// Never panics. Copies the bytes, so the enclosing frame can be freed.
    pub fn decode(network: &str, bytes: &[u8]) -> Result<Self, InvalidPublication> {
        check_network(network)?;
        let (body, signature) = split(bytes)?;
        let (publication, extension) = body::decode(body)?;
        body::check(&publication)?;
        let signer = if is_on_behalf(body) {
            let signer = extension.strip_prefix(&SIGNER_HEADER).and_then(|rest| rest.first_chunk());
            *signer.ok_or(InvalidPublication::Publisher)?
        } else {
            public_key_bytes(&publication.publisher)?
        };
        let key = ed25519::PublicKey::try_from_bytes(&signer).map_err(|_| InvalidPublication::Publisher)?;
        if !key.verify(&signed_message(network, body), signature) {
            return Err(InvalidPublication::Signature);
        }
        Ok(Self { bytes: bytes.into(), publication })
    }

    /// Decodes a publication that this node stored after signing or verifying it. Checks everything but the signature,
    /// which would take about 50 µs. Never use it on bytes from a peer or another network.
    pub fn decode_trusted(bytes: &[u8]) -> Result<Self, InvalidPublication> {
        let publication = decode_ignoring_signature(bytes)?.0;
        Ok(Self { bytes: bytes.into(), publication })
    }

    /// Returns the body and signature, as sent and stored.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns whether this is a removal signed by a member other than its publisher. Such a removal is valid only if
    /// the publisher is locked out.
    pub fn is_on_behalf(&self) -> bool {
        is_on_behalf(&self.bytes)
    }

    /// Returns the decoded publication.
    pub fn publication(&self) -> &Publication {
        &self.publication
    }

    /// Returns the decoded publication and its signed bytes.
    pub fn into_parts(self) -> (Publication, Box<[u8]>) {
        (self.publication, self.bytes)
    }

    /// Returns the publication's id.
    pub fn id(&self) -> PublicationId {
        publication_id(&self.bytes)
    }
}

/// Returns the id of `signed_bytes` without validating them.
pub(crate) fn publication_id(signed_bytes: &[u8]) -> PublicationId {
    *blake3::hash(signed_bytes).as_bytes()
}

/// Decodes bytes that were verified on arrival, checking neither fields nor signature.
pub(crate) fn decode_unchecked(signed_bytes: &[u8]) -> Result<Publication, InvalidPublication> {
    Ok(body::decode(split(signed_bytes)?.0)?.0)
}

/// Decodes and validates a body followed by a 64-byte signature, which is ignored. Also returns the extension area.
pub(crate) fn decode_ignoring_signature(bytes: &[u8]) -> Result<(Publication, &[u8]), InvalidPublication> {
    let (publication, extension) = body::decode(split(bytes)?.0)?;
    body::check(&publication)?;
    Ok((publication, extension))
}

pub(super) fn is_on_behalf(body: &[u8]) -> bool {
    body.get(body::FLAGS_OFFSET).is_some_and(|flags| flags & body::ON_BEHALF != 0)
}

pub(super) fn signed_message(network: &str, body: &[u8]) -> Vec<u8> {
    // `check_network` keeps the length within a byte.
    [DOMAIN, &[network.len() as u8], network.as_bytes(), body].concat()
}

pub(super) fn check_network(network: &str) -> Result<(), InvalidPublication> {
    if network.len() > MAX_NETWORK_BYTES {
        return Err(InvalidPublication::Network { bytes: network.len() });
    }
    Ok(())
}

/// Splits signed bytes into body and signature.
fn split(bytes: &[u8]) -> Result<(&[u8], &[u8]), InvalidPublication> {
    body::check_known(bytes)?;
    if bytes.len() > MAX_SIGNED_BYTES {
        return Err(InvalidPublication::Length);
    }
    let body = bytes.len().checked_sub(SIGNATURE_BYTES).ok_or(InvalidPublication::Length)?;
    Ok(bytes.split_at(body))
}

#[cfg(test)]
pub(in crate::catalogue) mod tests;
