//! Admission to a network: the network key, the handshake in which two peers prove that they know it, and join codes
//! (`SPEC.md`, "Admission").
//!
//! No network name, protocol or peer is revealed before the proofs of both sides are verified.

mod code;
mod friend;
mod handshake;
mod recovery;
mod rotation;

use zeroize::Zeroizing;

pub use self::{
    code::{InvalidCode, JoinCode, JoinEndpoint, MAX_CODE_CHARS, MAX_NAME_BYTES, is_network_name},
    friend::{FriendCode, FriendTicket, FriendshipSecret},
    handshake::{
        ANSWER_BYTES, EXCHANGE, HELLO_BYTES, HandshakeAcceptor, HandshakeError, HandshakeOpener, HandshakeParties,
        NONCE_BYTES, Nonce, PROOF_BYTES, VERSION,
    },
    recovery::{RECOVERY_BYTES, RecoveryCode},
    rotation::{InvalidRotation, MAX_ROTATIONS, MAX_ROTATIONS_BYTES},
};

/// What each kind of code begins with, before the separator `1`.
pub const CODE_PREFIXES: [&str; 4] = [code::PREFIX, friend::FRIEND_PREFIX, friend::RELAY_PREFIX, recovery::PREFIX];
/// Length of a private network's secret in bytes.
pub const SECRET_BYTES: usize = 16;
/// First character of a private network's id. The name of an open network cannot contain this character.
pub const PRIVATE_PREFIX: char = '~';
/// Number of base32 characters after the prefix of a private network's id. They hold 60 bits, so ids do not collide by
/// accident.
const ID_CHARS: usize = 12;

const ID_CONTEXT: &str = "p2p-node 2026 network id";
const PRIVATE_CONTEXT: &str = "p2p-node 2026 admission to a private network";
const OPEN_CONTEXT: &str = "p2p-node 2026 admission to an open network";

/// The shared secret of a private network. Zeroed on drop and hidden from `Debug`.
#[derive(Clone, derive_more::Debug)]
#[debug("Secret")]
pub struct Secret(Zeroizing<[u8; SECRET_BYTES]>);

impl Secret {
    /// Creates a secret from random bytes, or from the bytes in a join code.
    pub fn new(bytes: [u8; SECRET_BYTES]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    fn bytes(&self) -> &[u8; SECRET_BYTES] {
        &self.0
    }
}

/// Compares in constant time, because an attacker may supply one side.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        blake3::hash(self.bytes()) == blake3::hash(other.bytes())
    }
}

impl Eq for Secret {}

/// The key for admission proofs. Zeroed on drop and hidden from `Debug`.
#[derive(Clone, derive_more::Debug)]
#[debug("AdmissionKey")]
pub struct AdmissionKey(Zeroizing<[u8; blake3::KEY_LEN]>);

impl AdmissionKey {
    fn derive(context: &str, material: &[u8]) -> Self {
        Self(Zeroizing::new(blake3::derive_key(context, material)))
    }

    fn private(secret: &Secret) -> Self {
        Self::derive(PRIVATE_CONTEXT, secret.bytes())
    }
}

/// The id and keys of a network, as known to one member.
#[derive(Clone, Debug)]
pub struct Membership {
    id: String,
    key: AdmissionKey,
    /// Key history; `None` for an open network.
    history: Option<rotation::KeyHistory>,
}

impl Membership {
    /// Returns the membership of the open network `name`. The key is derived from the name alone.
    pub fn open(name: &str) -> Self {
        Self { id: name.to_owned(), key: AdmissionKey::derive(OPEN_CONTEXT, name.as_bytes()), history: None }
    }

    /// Returns the membership of the private network that was created with `secret`. The id and the key are derived
    /// separately, so neither reveals the secret or the other.
    pub fn private(secret: &Secret) -> Self {
        let hash = blake3::derive_key(ID_CONTEXT, secret.bytes());
        let digits = hash.iter().take(ID_CHARS).map(|byte| char::from(BASE32[usize::from(byte % 32)]));
        Self::with_secret(std::iter::once(PRIVATE_PREFIX).chain(digits).collect(), secret)
    }

    /// Returns the network id, which appears in protocol names and signed data. The id of an open network is its name.
    /// Only members see the id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the current admission key.
    pub fn key(&self) -> &AdmissionKey {
        &self.key
    }

    /// Returns whether joining requires a join code.
    pub fn is_private(&self) -> bool {
        self.id.starts_with(PRIVATE_PREFIX)
    }
}

/// How a node joins a network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admission {
    /// An open network, by name.
    Open(String),
    /// A private network, by join code.
    Invited(JoinCode),
}

impl Admission {
    /// Returns the network's display name.
    pub fn name(&self) -> &str {
        match self {
            Self::Open(name) => name,
            Self::Invited(code) => code.name(),
        }
    }

    /// Returns the network id and key that a node gets by joining in this way.
    pub fn membership(&self) -> Membership {
        match self {
            Self::Open(name) => Membership::open(name),
            Self::Invited(code) => code.membership(),
        }
    }
}

/// The base32 alphabet of RFC 4648, section 6, in lower case.
const BASE32: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// Returns the id of the network whose recovery code has this public key.
pub(crate) fn network_of_recovery_key(key: &libp2p_identity::PublicKey) -> String {
    Membership::private(&recovery::first_secret(key)).id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_and_key_derive_from_the_secret_or_name() {
        let (one, two) = (Secret::new([1; 16]), Secret::new([2; 16]));
        let private = Membership::private(&one);
        // Test vector from SPEC.md.
        assert_eq!(private.id(), "~heyc55prporx");
        assert!(private.is_private() && !Membership::open("home").is_private());
        assert_ne!(private.id(), Membership::private(&two).id());
        assert_eq!(Membership::open("home").id(), "home");
        assert_ne!(*private.key().0, *Membership::private(&two).key().0);
        assert_ne!(*Membership::open("a").key().0, *Membership::open("b").key().0);
        assert!(one == one.clone() && one != two);
    }

    #[test]
    fn secrets_are_never_shown() {
        let secret = Secret::new(*b"0123456789abcdef");
        let shown = format!("{secret:?} {:?}", Membership::private(&secret));
        assert!(!shown.contains("48") && !shown.contains("0123"), "{shown}");
    }
}
