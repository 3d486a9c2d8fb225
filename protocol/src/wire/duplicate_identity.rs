//! Messages that detect two running machines with the same identity (`SPEC.md`, "Duplicate identities").
//!
//! Each process sends a random run id to its connected peers. A peer that receives two run ids from one peer id
//! forwards each to the other process, and each process signs the other's run id. Such a signature requires the same
//! private key and overlapping lifetimes, so a restart is never mistaken for a duplicate, and no other peer can fake a
//! duplicate.

use libp2p_identity::{Keypair, PublicKey};

/// Random identifier of a running process.
pub type RunId = [u8; 16];

/// The length of every frame.
pub const FRAME_BYTES: usize = 1 + 16 + 1 + 16 + SIGNATURE_BYTES;

const SIGNATURE_BYTES: usize = 64;
/// Domain separator, distinct from all other messages signed with a peer's key.
const DOMAIN: &[u8] = b"p2p-node copy\0";

const HERE: u8 = 1;
const MEET: u8 = 2;
const PROOF: u8 = 3;
const LEFT: u8 = 4;

const STOPPED: u8 = 1;
const MOVED: u8 = 2;

/// One running process that uses a peer identity.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct IdentityInstance {
    /// Run id of the process.
    pub run: RunId,
    /// Whether the process has stopped publishing because it detected a duplicate.
    pub stopped: bool,
    /// Whether the data directory has moved since the identity was created.
    pub moved: bool,
}

impl IdentityInstance {
    /// Returns whether this instance, rather than `other`, must stop publishing. The order is total, so exactly one of
    /// any group of duplicates continues.
    pub fn yields_to(&self, other: &Self) -> bool {
        let rank = |of: &Self| (of.stopped, of.moved, of.run);
        rank(self) > rank(other)
    }

    fn flags(&self) -> u8 {
        u8::from(self.stopped) * STOPPED + u8::from(self.moved) * MOVED
    }
}

/// A process's signed statement that it runs concurrently with another process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DuplicateProof {
    /// The signing process.
    pub instance: IdentityInstance,
    /// Run id of the other process.
    pub other_run: RunId,
    signature: [u8; SIGNATURE_BYTES],
}

impl DuplicateProof {
    /// Signs that `instance` is running and has learnt of `other_run`. Returns `None` unless the key is ed25519.
    pub fn sign(keypair: &Keypair, network: &str, instance: IdentityInstance, other_run: RunId) -> Option<Self> {
        let signature = keypair.sign(&signed_message(network, &instance, &other_run)).ok()?;
        Some(Self { instance, other_run, signature: signature.try_into().ok()? })
    }

    /// Returns whether the proof was signed by a different process with the same key, after run `own` started.
    pub fn proves_duplicate(&self, key: &PublicKey, network: &str, own: &RunId) -> bool {
        self.other_run == *own
            && self.instance.run != *own
            && key.verify(&signed_message(network, &self.instance, &self.other_run), &self.signature)
    }
}

fn signed_message(network: &str, instance: &IdentityInstance, other_run: &RunId) -> Vec<u8> {
    // A network's name has at most 255 bytes.
    [DOMAIN, &[network.len() as u8], network.as_bytes(), other_run, &instance.run, &[instance.flags()]].concat()
}

/// A frame of the duplicate identity protocol, encoded in [`FRAME_BYTES`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IdentityFrame {
    /// The opener's first frame, which identifies its process.
    Here(IdentityInstance),
    /// The acceptor reports another process with the opener's identity and requests a proof for it.
    Meet(RunId),
    /// A proof from the opener, or the other process's proof forwarded by the acceptor.
    Proof(DuplicateProof),
    /// The acceptor is no longer connected to the process with this run id.
    Left(RunId),
}

impl IdentityFrame {
    /// Encodes the frame.
    pub fn encode(&self) -> [u8; FRAME_BYTES] {
        let none = ([0; 16], [0; SIGNATURE_BYTES]);
        let (kind, run, flags, (other_run, signature)) = match self {
            Self::Here(instance) => (HERE, instance.run, instance.flags(), none),
            Self::Meet(run) => (MEET, *run, 0, none),
            Self::Proof(proof) => {
                (PROOF, proof.instance.run, proof.instance.flags(), (proof.other_run, proof.signature))
            }
            Self::Left(run) => (LEFT, *run, 0, none),
        };
        let mut bytes = [0; FRAME_BYTES];
        bytes[0] = kind;
        bytes[1..17].copy_from_slice(&run);
        bytes[17] = flags;
        bytes[18..34].copy_from_slice(&other_run);
        bytes[34..].copy_from_slice(&signature);
        bytes
    }

    /// Decodes a frame. Returns `None` for a kind from a later version.
    pub fn decode(bytes: &[u8; FRAME_BYTES]) -> Option<Self> {
        let (mut run, mut other_run, mut signature) = (RunId::default(), RunId::default(), [0; SIGNATURE_BYTES]);
        run.copy_from_slice(&bytes[1..17]);
        other_run.copy_from_slice(&bytes[18..34]);
        signature.copy_from_slice(&bytes[34..]);
        let flags = bytes[17];
        let instance = IdentityInstance { run, stopped: flags & STOPPED != 0, moved: flags & MOVED != 0 };
        match bytes[0] {
            HERE => Some(Self::Here(instance)),
            MEET => Some(Self::Meet(run)),
            PROOF => Some(Self::Proof(DuplicateProof { instance, other_run, signature })),
            LEFT => Some(Self::Left(run)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn instance(run: u8, stopped: bool, moved: bool) -> IdentityInstance {
        IdentityInstance { run: [run; 16], stopped, moved }
    }

    fn keypair(seed: u8) -> Keypair {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key")
    }

    #[test]
    fn frames_match_spec() {
        let proof =
            DuplicateProof::sign(&keypair(1), "home", instance(2, true, true), [3; 16]).expect("an ed25519 key");
        let hex = |frame: &IdentityFrame| frame.encode().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let (run, none) = ("02".repeat(16), "00".repeat(80));
        assert_eq!(hex(&IdentityFrame::Here(instance(2, false, true))), format!("01{run}02{none}"));
        assert_eq!(hex(&IdentityFrame::Meet([2; 16])), format!("02{run}00{none}"));
        assert_eq!(hex(&IdentityFrame::Left([2; 16])), format!("04{run}00{none}"));
        let signed = hex(&IdentityFrame::Proof(proof));
        let (body, signature) = signed.split_at(2 * 34);
        assert_eq!(body, format!("03{run}03{}", "03".repeat(16)));
        assert_eq!(signature, SIGNATURE);
    }

    const SIGNATURE: &str = "9fecd977a31b9e72dbcb1656b3ebde8f128e5c6ed7e02871223b07efd3a042d5\
        18e0f3bd6c5f53b81756199b7873961fa33ff3c7258175010c3332594f01bd0a";

    #[test]
    fn proof_requires_same_key_network_and_current_run() {
        let (own, key) = ([3; 16], keypair(1).public());
        let other = instance(2, false, false);
        let sign = |seed, network, other_run| {
            DuplicateProof::sign(&keypair(seed), network, other, other_run).expect("an ed25519 key")
        };
        assert!(sign(1, "home", own).proves_duplicate(&key, "home", &own));
        // These proofs fail: wrong key, wrong network, addressed to an earlier run, signed by this process.
        assert!(!sign(2, "home", own).proves_duplicate(&key, "home", &own));
        assert!(!sign(1, "lab", own).proves_duplicate(&key, "home", &own));
        assert!(!sign(1, "home", [4; 16]).proves_duplicate(&key, "home", &own));
        assert!(!sign(1, "home", [2; 16]).proves_duplicate(&key, "home", &[2; 16]));
        // The signature also covers the instance's flags.
        let forged = DuplicateProof { instance: instance(2, true, false), ..sign(1, "home", own) };
        assert!(!forged.proves_duplicate(&key, "home", &own));
    }

    #[test]
    fn exactly_one_instance_keeps_publishing() {
        let all = [
            instance(1, true, false),
            instance(2, false, true),
            instance(3, false, false),
            instance(4, false, false),
            instance(5, true, true),
        ];
        let stays = |one: &&IdentityInstance| all.iter().all(|other| !one.yields_to(other));
        assert_eq!(all.iter().filter(stays).collect::<Vec<_>>(), [&instance(3, false, false)]);
    }

    proptest! {
        #[test]
        fn any_frame_is_read_or_unknown(bytes in prop::collection::vec(any::<u8>(), FRAME_BYTES)) {
            let bytes: [u8; FRAME_BYTES] = bytes.try_into().expect("the length is FRAME_BYTES");
            if let Some(frame) = IdentityFrame::decode(&bytes) {
                prop_assert_eq!(IdentityFrame::decode(&frame.encode()), Some(frame));
            }
        }
    }
}
