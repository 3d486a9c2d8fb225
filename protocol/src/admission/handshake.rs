//! The admission handshake, in which two peers prove to each other that they know the network key.
//!
//! It directly follows the TLS or Noise handshake, so both peer ids are already authenticated. It costs the *opener*,
//! the peer that opens the substream, one round trip. The opener sends a hello with a nonce and a key hint. The
//! *acceptor* disconnects if the hint does not match its key, and otherwise answers with a nonce and its proof. The
//! opener verifies the acceptor's proof and sends its own. A proof is a BLAKE3 hash, keyed with the network key, over
//! the sender's role, both peer ids and the transcript. This prevents replay, relaying and reflection.
//!
//! If one side missed a key rotation, both sides use an older key, and the connection serves only to exchange rotations
//! ([`EXCHANGE`]).

use libp2p_identity::PeerId;
use zeroize::Zeroize as _;

use super::AdmissionKey;

/// The newest version of the handshake.
pub const VERSION: u8 = 1;
/// Flag in the version byte of the hello or the answer. It means that the key in use is outdated, so the connection
/// serves only to exchange key rotations.
pub const EXCHANGE: u8 = 0x80;
/// Length of a nonce in bytes. Each side picks a fresh random nonce for each connection.
pub const NONCE_BYTES: usize = 16;
/// Length of a proof in bytes.
pub const PROOF_BYTES: usize = blake3::OUT_LEN;
/// Length in bytes of the opener's hello, which holds a version, a nonce and a key hint.
pub const HELLO_BYTES: usize = 1 + NONCE_BYTES + HINT_BYTES;
/// Length in bytes of the acceptor's answer, which holds a version, a nonce and a proof.
pub const ANSWER_BYTES: usize = 1 + NONCE_BYTES + PROOF_BYTES;
/// Length in bytes of the hint that identifies the opener's key. Guessing a hint takes 2^64 tries.
const HINT_BYTES: usize = 8;

/// A nonce.
pub type Nonce = [u8; NONCE_BYTES];

/// Domain separator of a keyed hash.
#[derive(Clone, Copy)]
#[repr(u8)]
enum HandshakeDomain {
    Hint = 0,
    Acceptor = 1,
    Opener = 2,
}

/// The authenticated peer ids of the two ends of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandshakeParties {
    /// The peer that opens the substream.
    pub opener: PeerId,
    /// The peer that accepts the substream.
    pub acceptor: PeerId,
}

/// Why the handshake failed. The reason is not sent to the peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The peer's handshake version is unsupported.
    #[error("it uses unsupported handshake version {0}")]
    Version(u8),
    /// The peer has a different key, or none.
    #[error("it does not know this network's key")]
    Key,
}

impl AdmissionKey {
    fn hash(&self, domain: HandshakeDomain, parties: &HandshakeParties, message: &[&[u8]]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(&[domain as u8]);
        for id in [parties.opener, parties.acceptor].map(PeerId::to_bytes) {
            // A peer id has at most 66 bytes.
            hasher.update(&[id.len() as u8]).update(&id);
        }
        for part in message {
            hasher.update(part);
        }
        let hash = hasher.finalize();
        hasher.zeroize();
        hash
    }

    fn hint(&self, parties: &HandshakeParties, prefix: &[u8]) -> blake3::Hash {
        let mut hint = *self.hash(HandshakeDomain::Hint, parties, &[prefix]).as_bytes();
        hint[HINT_BYTES..].fill(0);
        hint.into()
    }
}

/// The opener's state after sending the hello.
#[derive(Debug)]
pub struct HandshakeOpener {
    key: AdmissionKey,
    parties: HandshakeParties,
    hello: [u8; HELLO_BYTES],
}

impl HandshakeOpener {
    /// Starts the handshake and returns the hello to send. `nonce` must be fresh. Set `exchange` if `key` is an older
    /// key.
    pub fn start(
        key: AdmissionKey,
        parties: HandshakeParties,
        nonce: Nonce,
        exchange: bool,
    ) -> (Self, [u8; HELLO_BYTES]) {
        let mut hello = [version_byte(exchange); HELLO_BYTES];
        let (prefix, hint) = hello.split_at_mut(1 + NONCE_BYTES);
        prefix[1..].copy_from_slice(&nonce);
        hint.copy_from_slice(&key.hint(&parties, prefix).as_bytes()[..HINT_BYTES]);
        (Self { key, parties, hello }, hello)
    }

    /// Verifies the answer. Returns the proof to send, and whether the connection is only for exchanging rotations.
    ///
    /// # Errors
    /// [`HandshakeError`] if the answer is invalid. The caller must close the connection.
    pub fn on_answer(self, answer: &[u8; ANSWER_BYTES]) -> Result<([u8; PROOF_BYTES], bool), HandshakeError> {
        let (prefix, proof) = answer.split_at(1 + NONCE_BYTES);
        let (version, exchange) = (prefix[0] & !EXCHANGE, prefix[0] & EXCHANGE != 0);
        // If the hello asked only to exchange rotations, an answer without that flag must not admit the peer.
        if version != VERSION || (!exchange && self.hello[0] & EXCHANGE != 0) {
            return Err(HandshakeError::Version(version));
        }
        let expected = self.key.hash(HandshakeDomain::Acceptor, &self.parties, &[&self.hello, prefix]);
        // `blake3::Hash` compares in constant time.
        if expected != *proof {
            return Err(HandshakeError::Key);
        }
        Ok((*self.key.hash(HandshakeDomain::Opener, &self.parties, &[&self.hello, answer]).as_bytes(), exchange))
    }
}

/// The acceptor's state after sending the answer.
#[derive(Debug)]
pub struct HandshakeAcceptor {
    expected: blake3::Hash,
    exchange: bool,
}

impl HandshakeAcceptor {
    /// Verifies the hello and returns the answer to send. `nonce` must be fresh. Set `exchange` if `key` is an older
    /// key.
    ///
    /// # Errors
    /// [`HandshakeError`] if the opener uses another key. The caller must close the connection without replying.
    pub fn on_hello(
        key: &AdmissionKey,
        parties: &HandshakeParties,
        hello: &[u8; HELLO_BYTES],
        nonce: Nonce,
        exchange: bool,
    ) -> Result<(Self, [u8; ANSWER_BYTES]), HandshakeError> {
        let (prefix, hint) = hello.split_at(1 + NONCE_BYTES);
        let mut padded = [0; blake3::OUT_LEN];
        padded[..HINT_BYTES].copy_from_slice(hint);
        if key.hint(parties, prefix) != padded {
            return Err(HandshakeError::Key);
        }
        // If the opener has a newer version, the answer carries this side's newest version, and the opener decides
        // whether to continue.
        if prefix[0] & !EXCHANGE == 0 {
            return Err(HandshakeError::Version(0));
        }
        let exchange = exchange || prefix[0] & EXCHANGE != 0;
        let mut answer = [version_byte(exchange); ANSWER_BYTES];
        answer[1..=NONCE_BYTES].copy_from_slice(&nonce);
        let proof = key.hash(HandshakeDomain::Acceptor, parties, &[hello, &answer[..=NONCE_BYTES]]);
        answer[1 + NONCE_BYTES..].copy_from_slice(proof.as_bytes());
        let expected = key.hash(HandshakeDomain::Opener, parties, &[hello, &answer]);
        Ok((Self { expected, exchange }, answer))
    }

    /// Verifies the opener's proof. Returns whether the connection is only for exchanging rotations.
    ///
    /// # Errors
    /// [`HandshakeError::Key`] if the proof is wrong. The caller must close the connection.
    pub fn on_proof(self, proof: &[u8; PROOF_BYTES]) -> Result<bool, HandshakeError> {
        if self.expected == *proof { Ok(self.exchange) } else { Err(HandshakeError::Key) }
    }
}

fn version_byte(exchange: bool) -> u8 {
    if exchange { VERSION | EXCHANGE } else { VERSION }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;
    use proptest::prelude::*;

    use super::{super::Membership, *};
    use crate::rng::SeededRng;

    fn peer(seed: u8) -> PeerId {
        // Any 32 bytes are an ed25519 secret key.
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    fn key(name: &str) -> AdmissionKey {
        Membership::open(name).key().clone()
    }

    fn parties(opener: u8, acceptor: u8) -> HandshakeParties {
        HandshakeParties { opener: peer(opener), acceptor: peer(acceptor) }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn handshake_admits_members_and_matches_the_spec_vectors() {
        let parties = parties(1, 2);
        let (opener, hello) = HandshakeOpener::start(key("home"), parties, [3; 16], false);
        let (acceptor, answer) =
            HandshakeAcceptor::on_hello(&key("home"), &parties, &hello, [4; 16], false).expect("a member");
        let (proof, exchange) = opener.on_answer(&answer).expect("a member");
        assert_eq!((exchange, acceptor.on_proof(&proof)), (false, Ok(false)));
        // Test vectors from SPEC.md.
        assert_eq!(hex(&hello), "0103030303030303030303030303030303128a9ec90dadae24");
        assert_eq!(
            hex(&answer),
            "0104040404040404040404040404040404184e49d7905ddb8aed49dc8513fd48ed569c4e008061822e6d6c08a8b9489d50"
        );
        assert_eq!(hex(&proof), "e45c67ba7bcb7206a88e88ca313bf4e56496096bb9d2b4feed68a9359b3e4dab");
    }

    #[test]
    fn wrong_key_is_refused_without_an_answer() {
        let parties = parties(1, 2);
        let (opener, hello) = HandshakeOpener::start(key("a"), parties, [3; 16], false);
        assert_eq!(
            HandshakeAcceptor::on_hello(&key("b"), &parties, &hello, [4; 16], false).err(),
            Some(HandshakeError::Key)
        );
        // An acceptor with another key that answers anyway does not get the opener's proof.
        let (_, own_hello) = HandshakeOpener::start(key("b"), parties, [3; 16], false);
        let (_, answer) =
            HandshakeAcceptor::on_hello(&key("b"), &parties, &own_hello, [4; 16], false).expect("its own");
        assert_eq!(opener.on_answer(&answer), Err(HandshakeError::Key));
    }

    #[test]
    fn older_key_only_allows_an_exchange() {
        let parties = parties(1, 2);
        // The acceptor, the opener or both know that the key is old.
        for (opens, accepts) in [(false, true), (true, false), (true, true)] {
            let (opener, hello) = HandshakeOpener::start(key("a"), parties, [3; 16], opens);
            let (acceptor, answer) =
                HandshakeAcceptor::on_hello(&key("a"), &parties, &hello, [4; 16], accepts).expect("a member");
            let (proof, exchange) = opener.on_answer(&answer).expect("a member");
            assert_eq!((exchange, acceptor.on_proof(&proof)), (true, Ok(true)));
        }
    }

    #[test]
    fn replayed_messages_are_refused() {
        let parties = parties(1, 2);
        let (opener, hello) = HandshakeOpener::start(key("a"), parties, [3; 16], false);
        let (_, answer) = HandshakeAcceptor::on_hello(&key("a"), &parties, &hello, [4; 16], false).expect("a member");
        let (proof, _) = opener.on_answer(&answer).expect("a member");
        // The opener's messages are replayed.
        let (acceptor, _) =
            HandshakeAcceptor::on_hello(&key("a"), &parties, &hello, [5; 16], false).expect("the hint is right again");
        assert_eq!(acceptor.on_proof(&proof), Err(HandshakeError::Key));
        // The acceptor's answer is replayed.
        let (opener, _) = HandshakeOpener::start(key("a"), parties, [6; 16], false);
        assert_eq!(opener.on_answer(&answer), Err(HandshakeError::Key));
    }

    #[test]
    fn messages_relayed_by_an_outsider_are_refused() {
        let (member, outsider, other) = (1, 9, 2);
        // A relay attack: one member connects to an outsider, which forwards the hello to another member.
        let (opener, hello) = HandshakeOpener::start(key("a"), parties(member, outsider), [3; 16], false);
        assert_eq!(
            HandshakeAcceptor::on_hello(&key("a"), &parties(outsider, other), &hello, [4; 16], false).err(),
            Some(HandshakeError::Key),
            "the hint is bound to other peer ids"
        );
        // The other member's answer to a valid hello is refused too.
        let (_, true_hello) = HandshakeOpener::start(key("a"), parties(outsider, other), [3; 16], false);
        let (_, answer) =
            HandshakeAcceptor::on_hello(&key("a"), &parties(outsider, other), &true_hello, [4; 16], false)
                .expect("true");
        assert_eq!(opener.on_answer(&answer), Err(HandshakeError::Key));
    }

    #[test]
    fn reflected_proof_is_refused() {
        // Both sides dial, and an outsider on both connections reflects their messages.
        let parties = parties(1, 2);
        let (_, hello) = HandshakeOpener::start(key("a"), parties, [3; 16], false);
        let (acceptor, answer) =
            HandshakeAcceptor::on_hello(&key("a"), &parties, &hello, [4; 16], false).expect("a member");
        let mut reflected = [0; PROOF_BYTES];
        reflected.copy_from_slice(&answer[1 + NONCE_BYTES..]);
        assert_eq!(acceptor.on_proof(&reflected), Err(HandshakeError::Key));
        let back = HandshakeParties { opener: parties.acceptor, acceptor: parties.opener };
        assert_eq!(
            HandshakeAcceptor::on_hello(&key("a"), &back, &hello, [4; 16], false).err(),
            Some(HandshakeError::Key)
        );
    }

    proptest! {
        #[test]
        fn any_flipped_bit_fails_the_handshake(at in 0..(HELLO_BYTES + ANSWER_BYTES + PROOF_BYTES), bit in 0..8_u8) {
            let flip = |bytes: &mut [u8], at: Option<usize>| {
                if let Some(byte) = at.and_then(|at| bytes.get_mut(at)) {
                    *byte ^= 1_u8 << bit;
                }
            };
            let parties = parties(1, 2);
            let (opener, mut hello) = HandshakeOpener::start(key("a"), parties, [3; 16], false);
            flip(&mut hello, Some(at));
            let Ok((acceptor, mut answer)) = HandshakeAcceptor::on_hello(&key("a"), &parties, &hello, [4; 16], false) else { return Ok(()) };
            flip(&mut answer, at.checked_sub(HELLO_BYTES));
            let Ok((mut proof, _)) = opener.on_answer(&answer) else { return Ok(()) };
            flip(&mut proof, at.checked_sub(HELLO_BYTES + ANSWER_BYTES));
            prop_assert_eq!(acceptor.on_proof(&proof), Err(HandshakeError::Key));
        }
    }

    #[test]
    fn a_million_guesses_get_no_answer() {
        let (key, parties, mut rng) = (key("a"), parties(1, 2), SeededRng::new(1));
        let (_, hello) = HandshakeOpener::start(key.clone(), parties, [3; 16], false);
        for guess in 0..1_000_000 {
            // Half of the guesses are a corrupted valid hello; the rest are random.
            let mut message = [0; HELLO_BYTES];
            message.copy_from_slice(&rng.bytes()[..HELLO_BYTES]);
            if guess % 2 == 0 {
                let at = rng.below(HELLO_BYTES);
                let noise = std::mem::replace(&mut message, hello)[at] | 1;
                message[at] ^= noise;
            }
            assert!(HandshakeAcceptor::on_hello(&key, &parties, &message, [4; 16], false).is_err());
        }
    }
}
