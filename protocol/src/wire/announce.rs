//! Encodes and decodes gossip messages, each of which carries one signed publication or membership note (`SPEC.md`,
//! "Gossip").

use crate::catalogue::{InvalidPublication, SignedPublication};

/// Format version, the first byte of a payload.
const FORMAT: u8 = 1;

/// Encodes the gossip payload for `publication`.
pub fn encode(publication: &SignedPublication) -> Vec<u8> {
    encode_bytes(publication.bytes())
}

/// Encodes the gossip payload for a signed publication or membership note.
pub fn encode_bytes(signed: &[u8]) -> Vec<u8> {
    [&[FORMAT], signed].concat()
}

/// Returns a payload's signed bytes without verifying them, for duplicate detection.
pub fn signed_bytes(payload: &[u8]) -> Result<&[u8], InvalidPublication> {
    match payload {
        [FORMAT, signed @ ..] => Ok(signed),
        [] => Err(InvalidPublication::Length),
        [format, ..] => Err(InvalidPublication::Format(*format)),
    }
}

/// Decodes and fully verifies a payload for `network`. Never panics.
pub fn decode(network: &str, payload: &[u8]) -> Result<SignedPublication, InvalidPublication> {
    SignedPublication::decode(network, signed_bytes(payload)?)
}
