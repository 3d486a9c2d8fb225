//! The codes of a *friendship*: a private network of two machines, in which one keeps the other's backup (`SPEC.md`,
//! "Friends").

use libp2p_identity::{PeerId, PublicKey, ed25519};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{
    InvalidCode, JoinEndpoint, Membership, Secret,
    code::{decode, encode},
};
use crate::{peer_id::public_key_of, take_array};

pub(super) const FRIEND_PREFIX: &str = "friend";
pub(super) const RELAY_PREFIX: &str = "relay";
const VERSION: u8 = 1;
/// Maximum number of endpoints in a code, which keeps it within 300 characters.
const MAX_ENDPOINTS: usize = 6;

/// The secret that admits a machine to a friendship. It gives no access to the backup, so its text is a relay's code.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FriendshipSecret(pub Secret);

/// The part of a code that the keeper of a backup recognises. Each code has its own.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("FriendTicket")]
pub struct FriendTicket(pub [u8; 16]);

/// Everything that a machine needs to find the keeper of a backup. It does not include the backup's password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FriendCode {
    /// Admits the machine to the friendship.
    pub secret: FriendshipSecret,
    /// The keeper's identity within the friendship. It must be an ed25519 id.
    pub keeper: PeerId,
    /// Lets the machine read the backup, and become its writer once.
    pub ticket: FriendTicket,
    /// The addresses of the keeper and of its relays. Only the first six are encoded.
    pub endpoints: Vec<JoinEndpoint>,
}

/// Decodes a code, and returns the bytes after its version.
fn payload(prefix: &'static str, text: &str) -> Result<Zeroizing<Vec<u8>>, InvalidCode> {
    match decode(prefix, text)?.split_first() {
        Some((&VERSION, rest)) => Ok(Zeroizing::new(rest.to_vec())),
        Some((later, _)) if *later > VERSION => Err(InvalidCode::NewerVersion),
        _ => Err(InvalidCode::Damaged),
    }
}

impl FriendshipSecret {
    /// Returns the id and key of the friendship's network.
    pub fn membership(&self) -> Membership {
        Membership::private(&self.0)
    }

    /// Parses a relay's code, ignoring case, spaces, dashes and line breaks.
    ///
    /// # Errors
    /// [`InvalidCode`], whose message is meant for the user.
    pub fn parse(text: &str) -> Result<Self, InvalidCode> {
        let bytes = payload(RELAY_PREFIX, text)?[..].try_into().map_err(|_| InvalidCode::Damaged)?;
        Ok(Self(Secret::new(bytes)))
    }
}

impl FriendTicket {
    /// Returns the hash that the keeper stores. Comparing hashes leaks nothing about the ticket through timing.
    pub fn digest(&self) -> String {
        blake3::hash(&self.0).to_string()
    }
}

impl FriendCode {
    /// Parses a code, ignoring case, spaces, dashes and line breaks.
    ///
    /// # Errors
    /// [`InvalidCode`], whose message is meant for the user.
    pub fn parse(text: &str) -> Result<Self, InvalidCode> {
        Self::from_bytes(&payload(FRIEND_PREFIX, text)?).ok_or(InvalidCode::Damaged)
    }

    fn from_bytes(mut rest: &[u8]) -> Option<Self> {
        let secret = FriendshipSecret(Secret::new(take_array(&mut rest)?));
        let key = ed25519::PublicKey::try_from_bytes(&take_array::<32>(&mut rest)?).ok()?;
        let ticket = FriendTicket(take_array(&mut rest)?);
        let mut endpoints = Vec::new();
        while !rest.is_empty() {
            if endpoints.len() == MAX_ENDPOINTS {
                return None;
            }
            let (endpoint, after) = JoinEndpoint::read(rest)?;
            endpoints.push(endpoint);
            rest = after;
        }
        Some(Self { secret, keeper: PublicKey::from(key).to_peer_id(), ticket, endpoints })
    }
}

impl From<FriendshipSecret> for String {
    fn from(secret: FriendshipSecret) -> Self {
        encode(RELAY_PREFIX, &[&[VERSION], &secret.0.bytes()[..]].concat()).to_string()
    }
}

impl From<FriendCode> for String {
    fn from(code: FriendCode) -> Self {
        let keeper = public_key_of(&code.keeper).unwrap_or_default();
        let mut bytes = [&[VERSION], &code.secret.0.bytes()[..], &keeper, &code.ticket.0].concat();
        bytes.extend(code.endpoints.iter().take(MAX_ENDPOINTS).flat_map(|endpoint| endpoint.to_bytes()));
        encode(FRIEND_PREFIX, &bytes).to_string()
    }
}

impl TryFrom<String> for FriendshipSecret {
    type Error = InvalidCode;

    fn try_from(text: String) -> Result<Self, InvalidCode> {
        Self::parse(&text)
    }
}

impl TryFrom<String> for FriendCode {
    type Error = InvalidCode;

    fn try_from(text: String) -> Result<Self, InvalidCode> {
        Self::parse(&text)
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;
    use crate::admission::JoinCode;

    fn code(endpoints: usize, ip: &str) -> FriendCode {
        FriendCode {
            secret: FriendshipSecret(Secret::new([1; 16])),
            keeper: Keypair::ed25519_from_bytes([2; 32]).expect("a key").public().to_peer_id(),
            ticket: FriendTicket([3; 16]),
            endpoints: vec![JoinEndpoint { ip: ip.parse().expect("an IP"), port: 1, tcp: true, quic: true }; endpoints],
        }
    }

    #[test]
    fn longest_code_is_read_as_a_mail_program_leaves_it() {
        let text = String::from(code(MAX_ENDPOINTS + 1, "2001:db8::1"));
        assert!(text.len() <= 300);
        let wrapped = format!("Here it is: \"{}\r\n{}\".", &text[..72], &text[72..]);
        for typed in [text.to_uppercase(), format!("\u{feff}{text}\n"), wrapped] {
            assert_eq!(FriendCode::parse(&typed), Ok(code(MAX_ENDPOINTS, "2001:db8::1")), "{typed}");
        }
        assert_eq!(FriendCode::parse(&text[..text.len() - 1]), Err(InvalidCode::Damaged));
    }

    #[test]
    fn no_kind_of_code_passes_for_another() {
        let friend = code(1, "192.0.2.1");
        let relay = String::from(friend.secret.clone());
        assert_eq!(FriendshipSecret::parse(&relay), Ok(friend.secret.clone()));
        assert!(FriendCode::parse(&relay).is_err());
        let friend = String::from(friend);
        assert!(FriendshipSecret::parse(&friend).is_err());
        for text in [friend, relay] {
            assert_eq!(JoinCode::parse(&text), Err(InvalidCode::OfFriendship));
        }
    }
}
