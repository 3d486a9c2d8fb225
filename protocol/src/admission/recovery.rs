//! The recovery code, held only by the creator of a private network (`SPEC.md`, "Join codes").
//!
//! The network's first secret derives from the code's public key. Every member can therefore check whether a public key
//! is the creator's.

use libp2p_identity::{Keypair, PublicKey};
use zeroize::Zeroizing;

use super::{
    InvalidCode, Secret,
    code::{decode, encode},
};

/// Length of a recovery code's seed in bytes.
pub const RECOVERY_BYTES: usize = 16;
pub(super) const PREFIX: &str = "recover";
const VERSION: u8 = 1;

const KEY_CONTEXT: &str = "p2p-node 2026 recovery key";
const SECRET_CONTEXT: &str = "p2p-node 2026 first secret of a network";
const BACKUP_CONTEXT: &str = "p2p-node 2026 password of a backup";

/// The code that authorises key rotations, and opens backups. It is shown once and should be kept off the machines.
/// Zeroed on drop.
#[derive(Clone, derive_more::Debug)]
#[debug("RecoveryCode")]
pub struct RecoveryCode(Zeroizing<[u8; RECOVERY_BYTES]>);

impl RecoveryCode {
    /// Creates a code from a random seed.
    pub fn new(seed: [u8; RECOVERY_BYTES]) -> Self {
        Self(Zeroizing::new(seed))
    }

    /// Returns the first secret of the network created with this code.
    pub fn first_secret(&self) -> Secret {
        first_secret(&self.keypair().public())
    }

    /// Derives the secret of a backup from the `salt` in its key file. The secret reveals nothing about the code.
    pub fn backup_secret(&self, salt: &[u8]) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key(BACKUP_CONTEXT, &Zeroizing::new([&self.0[..], salt].concat())))
    }

    /// Returns the key pair that signs key rotations, and the notes that remove a machine from the member list.
    pub(crate) fn keypair(&self) -> Keypair {
        let seed = Zeroizing::new(blake3::derive_key(KEY_CONTEXT, &*self.0));
        // Any 32 bytes are an ed25519 secret key.
        Keypair::ed25519_from_bytes(*seed).expect("32 bytes are a key")
    }

    /// Encodes the code in lower case.
    pub fn to_text(&self) -> Zeroizing<String> {
        encode(PREFIX, &Zeroizing::new([&[VERSION], &self.0[..]].concat()))
    }

    /// Parses a code, ignoring case, spaces, dashes and line breaks.
    ///
    /// # Errors
    /// [`InvalidCode`], whose message is meant for the user.
    pub fn parse(text: &str) -> Result<Self, InvalidCode> {
        match decode(PREFIX, text)?.split_first() {
            Some((&VERSION, seed)) => seed.try_into().map(Self::new).map_err(|_| InvalidCode::Damaged),
            Some((later, _)) if *later > VERSION => Err(InvalidCode::NewerVersion),
            _ => Err(InvalidCode::Damaged),
        }
    }
}

/// Derives a network's first secret from the public key of its recovery code.
pub(super) fn first_secret(public: &PublicKey) -> Secret {
    let hash = Zeroizing::new(blake3::derive_key(SECRET_CONTEXT, &public.encode_protobuf()));
    Secret::new(hash.as_chunks().0[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_round_trips_and_derives_the_first_secret() {
        let code = RecoveryCode::new([5; 16]);
        let text = code.to_text();
        // Test vectors from SPEC.md.
        assert_eq!(text.as_str(), "recover1qyzs2pg9q5zs2pg9q5zs2pg9q5zsa3c920");
        assert_eq!(code.first_secret().bytes()[..4], [112, 64, 108, 248]);
        let read = RecoveryCode::parse(&text.to_uppercase()).expect("it was just written");
        assert!(read.first_secret() == code.first_secret());
        assert!(matches!(RecoveryCode::parse(&text[..text.len() - 2]), Err(InvalidCode::Damaged)));
        assert!(matches!(RecoveryCode::parse("p2p1qq"), Err(InvalidCode::WrongPrefix("recover"))));
    }
}
