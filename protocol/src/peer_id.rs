//! Fixed-length encoding of ed25519 peer ids, the only kind that can publish or join.

use libp2p_identity::PeerId;

/// Size of an ed25519 peer id: the identity multihash of the protobuf-encoded public key.
pub(crate) const PEER_BYTES: usize = 38;
const PREFIX: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

/// Encodes a peer id. Returns `None` unless it is ed25519.
pub(crate) fn encode_peer_id(peer: &PeerId) -> Option<[u8; PEER_BYTES]> {
    peer.to_bytes().try_into().ok().filter(|bytes: &[u8; PEER_BYTES]| bytes.starts_with(&PREFIX))
}

/// Extracts the public key from a peer id. Returns `None` unless it is ed25519.
pub(crate) fn public_key_of(peer: &PeerId) -> Option<[u8; 32]> {
    encode_peer_id(peer)?.last_chunk().copied()
}

/// Decodes a peer id. Returns `None` unless it is a valid ed25519 id.
pub(crate) fn decode_peer_id(bytes: &[u8; PEER_BYTES]) -> Option<PeerId> {
    if !bytes.starts_with(&PREFIX) {
        return None;
    }
    PeerId::from_bytes(bytes).ok()
}
