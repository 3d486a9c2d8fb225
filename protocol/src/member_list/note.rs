//! Defines membership notes: signed statements that a machine has left its network or has returned (`SPEC.md`,
//! "Membership notes").
//!
//! Only the machine itself or the holder of the recovery code can sign a note. Otherwise, one compromised machine could
//! declare that another has left, and cause that machine's versions to be pruned.

use bytes::Bytes;
use libp2p_identity::{Keypair, PublicKey, ed25519};

use crate::{
    Label, PeerId,
    admission::{RecoveryCode, network_of_recovery_key},
    peer_id::{decode_peer_id, public_key_of},
    reconcile::ItemId,
};

/// The first byte of a note. Notes are sent over the same channels as publications, which begin with another byte.
const FORMAT: u8 = 0x4c;
/// Set in a note's kind if the note has a `joined` time of its own.
const HAS_JOINED: u8 = 0x80;
const DOMAIN: &[u8] = b"p2p-node roster note\0";

/// The membership change that a note announces. If two notes have the same time, the variant declared later wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Departure {
    /// The machine is back, and cancels its earlier note.
    Cancelled = 0,
    /// An ephemeral machine, such as a container, has started. It is considered to have left once it has not been seen
    /// for `EPHEMERAL_SILENCE`.
    WhenSilent = 1,
    /// An ephemeral machine has stopped.
    Ended = 2,
    /// The machine has handed its chunks and its catalogue over to the remaining machines.
    Drained = 3,
    /// The holder of the recovery code has declared the machine permanently gone.
    Forgotten = 4,
}

impl Departure {
    /// Returns whether the note is about an ephemeral machine, which joins the network only temporarily.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, Self::WhenSilent | Self::Ended)
    }

    /// Returns whether the machine no longer counts as a storing peer, so that neither quorums nor garbage collection
    /// wait for it.
    pub fn ends_storing(self) -> bool {
        matches!(self, Self::Drained | Self::Forgotten)
    }
}

/// A statement that one machine has left the network or has returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MembershipNote {
    /// The machine that leaves or returns.
    pub machine: PeerId,
    /// When the note was made, in Unix seconds, adjusted if necessary to be later than the note that it replaces.
    pub time: u64,
    /// The machine's user has cancelled every `Forgotten` note from before this Unix second. Notes are ordered by this
    /// time first, so a machine that has not heard of such a note cannot replace it by accident. In a `Forgotten` note,
    /// and in one from before 0.7, it equals `time`.
    pub joined: u64,
    /// Whether and how the machine has left.
    pub departure: Departure,
    /// The machine's label, so that version histories can still name the machine after all other records of it have
    /// expired.
    pub label: Label,
}

/// A membership note whose signature has been verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignedMembershipNote {
    note: MembershipNote,
    bytes: Bytes,
    id: ItemId,
}

impl MembershipNote {
    /// Signs a machine's note about itself. Returns `None` if `key` is not the machine's key, or is not entitled to
    /// sign this kind of departure.
    pub fn sign(&self, key: &Keypair, network: &str) -> Option<SignedMembershipNote> {
        let has_joined = self.joined != self.time;
        let mut bytes = vec![FORMAT, self.departure as u8 | if has_joined { HAS_JOINED } else { 0 }];
        bytes.extend(self.machine.to_bytes());
        bytes.extend(self.time.to_be_bytes());
        if has_joined {
            bytes.extend(self.joined.to_be_bytes());
        }
        bytes.extend(public_key_of(&key.public().to_peer_id())?);
        bytes.extend(self.label.as_str().bytes());
        bytes.extend(key.sign(&signed_message(network, &bytes)).ok()?);
        SignedMembershipNote::decode(network, &bytes)
    }

    /// Signs a `Forgotten` note with the network's recovery code. Returns `None` if the code belongs to another
    /// network.
    pub fn sign_with_code(&self, code: &RecoveryCode, network: &str) -> Option<SignedMembershipNote> {
        self.sign(&code.keypair(), network)
    }
}

impl SignedMembershipNote {
    /// Returns whether `bytes` start with the format byte of a note, which distinguishes notes from publications.
    pub fn is_note(bytes: &[u8]) -> bool {
        bytes.first() == Some(&FORMAT)
    }

    /// Decodes a note of `network`, verifying its signature and that the signer is entitled to sign it.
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

    /// Decodes a note without verifying its signature. Use this only for notes that this node verified before storing
    /// them.
    pub fn decode_trusted(bytes: &[u8]) -> Option<Self> {
        Some(Self::split(bytes)?.0)
    }

    /// Returns the note and its signer's key.
    fn split(bytes: &[u8]) -> Option<(Self, &[u8; 32])> {
        use Departure::{Cancelled, Drained, Ended, Forgotten, WhenSilent};
        let ([FORMAT, kind, rest @ ..], _) = bytes.split_last_chunk::<64>()? else { return None };
        let departure = *[Cancelled, WhenSilent, Ended, Drained, Forgotten].get(usize::from(*kind & !HAS_JOINED))?;
        let (machine, rest) = rest.split_first_chunk()?;
        let (time, rest) = rest.split_first_chunk()?;
        let (joined, rest) = if kind & HAS_JOINED == 0 { (time, rest) } else { rest.split_first_chunk()? };
        let [time, joined] = [*time, *joined].map(u64::from_be_bytes);
        let (signer, label) = rest.split_first_chunk()?;
        if label.len() > crate::label::MAX_LABEL_BYTES || joined > time {
            return None;
        }
        let label = Label::new(std::str::from_utf8(label).ok()?);
        let note = MembershipNote { machine: decode_peer_id(machine)?, time, joined, departure, label };
        Some((Self { note, bytes: Bytes::copy_from_slice(bytes), id: blake3::hash(bytes).into() }, signer))
    }

    /// Returns the decoded note.
    pub fn note(&self) -> &MembershipNote {
        &self.note
    }

    /// Returns the signed bytes, as sent and stored.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the hash of the signed bytes, which identifies the note in catalogue sync.
    pub fn id(&self) -> ItemId {
        self.id
    }

    /// Returns whether this note supersedes `other`, a note about the same machine. The order is total, so all nodes
    /// agree.
    pub(super) fn replaces(&self, other: &Self) -> bool {
        let rank = |signed: &Self| (signed.note.joined, signed.note.time, signed.note.departure, signed.id);
        rank(self) > rank(other)
    }
}

fn signed_message(network: &str, body: &[u8]) -> Vec<u8> {
    [DOMAIN, blake3::hash(network.as_bytes()).as_bytes(), body].concat()
}
