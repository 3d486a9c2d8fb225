//! The signed note by which a machine leaves its network, or returns (`SPEC.md`, "Leaving").
//!
//! Only the machine itself or the recovery code can sign one. Otherwise one infected laptop could declare the NAS gone,
//! and have its versions thinned.

use bytes::Bytes;
use libp2p_identity::{Keypair, PublicKey, ed25519};

use crate::{
    Label, PeerId,
    admission::{RecoveryCode, network_of_recovery_key},
    peer_id::{decode_peer_id, public_key_of},
    reconcile::ItemId,
};

/// Notes travel among the publications, and older releases skip a format that they do not know.
const FORMAT: u8 = 0x4c;
const DOMAIN: &[u8] = b"p2p-node roster note\0";

/// What a note says. Of two with the same time, the later variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Departure {
    /// The machine is back, and cancels its earlier note.
    Cancelled = 0,
    /// An ephemeral machine has started. It has left once it is silent.
    WhenSilent = 1,
    /// An ephemeral machine has stopped.
    Ended = 2,
    /// The machine has handed its copies and its catalogue over.
    Drained = 3,
    /// The holder of the recovery code has given the machine up.
    Forgotten = 4,
}

impl Departure {
    /// Returns whether the machine was never meant to stay.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, Self::WhenSilent | Self::Ended)
    }

    /// Returns whether the machine counts in no quorum and no barrier.
    pub fn ends_storing(self) -> bool {
        matches!(self, Self::Drained | Self::Forgotten)
    }
}

/// What is said of one machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MembershipNote {
    /// The machine that leaves or returns.
    pub machine: PeerId,
    /// Unix seconds, but above the time of the note that it replaces.
    pub time: u64,
    /// What has become of the machine.
    pub departure: Departure,
    /// Names the machine in histories, once nothing else remembers it.
    pub label: Label,
}

/// A note with a signature that was checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignedMembershipNote {
    note: MembershipNote,
    bytes: Bytes,
    id: ItemId,
}

impl MembershipNote {
    /// Signs a machine's note about itself. Returns `None` if that is not its key, or not its word to give.
    pub fn sign(&self, key: &Keypair, network: &str) -> Option<SignedMembershipNote> {
        let mut bytes = vec![FORMAT, self.departure as u8];
        bytes.extend(self.machine.to_bytes());
        bytes.extend(self.time.to_be_bytes());
        bytes.extend(public_key_of(&key.public().to_peer_id())?);
        bytes.extend(self.label.as_str().bytes());
        bytes.extend(key.sign(&signed_message(network, &bytes)).ok()?);
        SignedMembershipNote::decode(network, &bytes)
    }

    /// Signs that a machine is forgotten. Returns `None` if the code is another network's.
    pub fn sign_with_code(&self, code: &RecoveryCode, network: &str) -> Option<SignedMembershipNote> {
        self.sign(&code.keypair(), network)
    }
}

impl SignedMembershipNote {
    /// Returns whether these bytes claim to be a note, and so are no publication.
    pub fn is_note(bytes: &[u8]) -> bool {
        bytes.first() == Some(&FORMAT)
    }

    /// Decodes a note of `network`, and checks its signature and the signer's right.
    pub fn decode(network: &str, bytes: &[u8]) -> Option<Self> {
        let (signed, signer) = Self::split(bytes)?;
        let signer = PublicKey::from(ed25519::PublicKey::try_from_bytes(signer).ok()?);
        let is_entitled = match signed.note.departure {
            Departure::Forgotten => network_of_recovery_key(&signer) == network,
            _ => signer.to_peer_id() == signed.note.machine,
        };
        let (body, signature) = bytes.split_last_chunk::<64>()?;
        (is_entitled && signer.verify(&signed_message(network, body), signature)).then_some(signed)
    }

    /// Decodes a note that this node has checked before it stored it.
    pub fn decode_trusted(bytes: &[u8]) -> Option<Self> {
        Some(Self::split(bytes)?.0)
    }

    /// Returns the note and its signer's key.
    fn split(bytes: &[u8]) -> Option<(Self, &[u8; 32])> {
        use Departure::{Cancelled, Drained, Ended, Forgotten, WhenSilent};
        let ([FORMAT, kind, rest @ ..], _) = bytes.split_last_chunk::<64>()? else { return None };
        let departure = *[Cancelled, WhenSilent, Ended, Drained, Forgotten].get(usize::from(*kind))?;
        let (machine, rest) = rest.split_first_chunk()?;
        let (time, rest) = rest.split_first_chunk()?;
        let (signer, label) = rest.split_first_chunk()?;
        if label.len() > crate::label::MAX_LABEL_BYTES {
            return None;
        }
        let label = Label::new(std::str::from_utf8(label).ok()?);
        let note =
            MembershipNote { machine: decode_peer_id(machine)?, time: u64::from_be_bytes(*time), departure, label };
        Some((Self { note, bytes: Bytes::copy_from_slice(bytes), id: blake3::hash(bytes).into() }, signer))
    }

    /// Returns what it says.
    pub fn note(&self) -> &MembershipNote {
        &self.note
    }

    /// Returns it as it is sent and stored.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the hash by which a catch-up asks for it.
    pub fn id(&self) -> ItemId {
        self.id
    }

    /// Returns whether it wins over another note about the same machine. The order is total, so all nodes agree.
    pub(super) fn replaces(&self, other: &Self) -> bool {
        (self.note.time, self.note.departure, self.id) > (other.note.time, other.note.departure, other.id)
    }
}

fn signed_message(network: &str, body: &[u8]) -> Vec<u8> {
    [DOMAIN, blake3::hash(network.as_bytes()).as_bytes(), body].concat()
}
