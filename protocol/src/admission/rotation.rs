//! Key rotation for private networks, optionally locking out peers (`SPEC.md`, "Rotations").
//!
//! A rotation is signed with the recovery code, which a stolen machine does not reveal. It contains a fresh secret, the
//! *retained* members that may receive the secret, the *excluded* peers, and the rotations that it replaces. All
//! unreplaced rotations are active together, so rotations from two sides of a partition merge: the key is derived from
//! both secrets, and the exclusions of both apply. The set of rotations only grows, so all members converge.

use std::collections::{BTreeMap, BTreeSet};

use libp2p_identity::{PeerId, PublicKey, ed25519};
use zeroize::Zeroizing;

use super::{AdmissionKey, Membership, RecoveryCode, SECRET_BYTES, Secret, recovery::first_secret};
use crate::{
    Cid, Codec,
    catalogue::public_key_bytes,
    seal::{ContentKey, RootKey, WrappedKey},
};

/// Maximum length of a rotation's list of retained peers, and of its list of excluded peers. It equals the size of the
/// peer cache.
pub const MAX_LISTED_PEERS: usize = 1024;
/// Maximum number of rotations per network. This allows for one lost machine a month for five years.
pub const MAX_ROTATIONS: usize = 64;
/// Maximum size of an encoded list of rotations.
pub const MAX_ROTATIONS_BYTES: usize = MAX_ROTATIONS * (4 + MAX_BYTES);
const MAX_BYTES: usize = FIXED_BYTES + 32 * (MAX_ROTATIONS + 2 * MAX_LISTED_PEERS);
/// Size of the version, signer, three counts, secret and signature.
const FIXED_BYTES: usize = 1 + 32 + 1 + 2 + 2 + SECRET_BYTES + SIGNATURE_BYTES;
const SIGNATURE_BYTES: usize = 64;

const VERSION: u8 = 1;
const SIGNATURE_PREFIX: &[u8] = b"p2p-node 2026 rotation\n";
const CONTENT_CONTEXT: &str = "p2p-node 2026 convergent content";
const WRAP_CONTEXT: &str = "p2p-node 2026 content keys for members";
const MERGED_CONTEXT: &str = "p2p-node 2026 secret of several rotations";

/// The BLAKE3 hash of a rotation's bytes.
type RotationId = [u8; 32];

/// Why a rotation is invalid or cannot be created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidRotation {
    /// The rotation is truncated, too long or malformed.
    #[error("it is damaged, or needs a newer version of this program")]
    Damaged,
    /// The signer is not the network's creator.
    #[error("it was not made with this network's recovery code")]
    WrongSigner,
    /// The network has reached the rotation limit.
    #[error("the network's key has been changed {MAX_ROTATIONS} times, which is the limit")]
    TooMany,
    /// An open network has no secret.
    #[error("the network is open")]
    Open,
}

/// A rotation that was verified.
#[derive(Clone)]
struct Rotation {
    bytes: Zeroizing<Vec<u8>>,
    signer: PublicKey,
    replaces: Vec<RotationId>,
    secret: Secret,
    retained: BTreeSet<[u8; 32]>,
    excluded: BTreeSet<[u8; 32]>,
}

impl Rotation {
    fn encode_signed(
        code: &RecoveryCode,
        replaces: &[RotationId],
        secret: &Secret,
        lists: [&BTreeSet<[u8; 32]>; 2],
    ) -> Vec<u8> {
        let keypair = code.keypair();
        let mut bytes = Vec::with_capacity(MAX_BYTES);
        bytes.push(VERSION);
        bytes.extend(public_key_bytes(&keypair.public().to_peer_id()).unwrap_or_default());
        // A network has at most 64 rotations.
        bytes.push(replaces.len() as u8);
        replaces.iter().for_each(|id| bytes.extend(id));
        bytes.extend(secret.bytes());
        for peers in lists {
            // A list has at most 1,024 peers.
            bytes.extend((peers.len() as u16).to_be_bytes());
            peers.iter().for_each(|peer| bytes.extend(peer));
        }
        // Ed25519 signing cannot fail.
        let signature = keypair.sign(&[SIGNATURE_PREFIX, &bytes].concat()).unwrap_or_default();
        bytes.extend(signature);
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, InvalidRotation> {
        let damaged = InvalidRotation::Damaged;
        let (body, signature) = bytes.split_last_chunk::<SIGNATURE_BYTES>().ok_or(damaged)?;
        let mut rest = body;
        if bytes.len() > MAX_BYTES || take::<1>(&mut rest)? != [VERSION] {
            return Err(damaged);
        }
        let signer = ed25519::PublicKey::try_from_bytes(&take::<32>(&mut rest)?).map_err(|_| damaged)?;
        let [replaced] = take::<1>(&mut rest)?;
        let replaces = (0..replaced).map(|_| take::<32>(&mut rest)).collect::<Result<Vec<_>, _>>()?;
        let secret = Secret::new(take(&mut rest)?);
        let mut peers = || {
            let count = usize::from(u16::from_be_bytes(take(&mut rest)?));
            if count > MAX_LISTED_PEERS {
                return Err(damaged);
            }
            let peers = (0..count).map(|_| take::<32>(&mut rest)).collect::<Result<Vec<_>, _>>()?;
            if peers.is_sorted_by(|one, next| one < next) { Ok(peers.into_iter().collect()) } else { Err(damaged) }
        };
        let (retained, excluded) = (peers()?, peers()?);
        let signed = signer.verify(&Zeroizing::new([SIGNATURE_PREFIX, body].concat()), signature);
        if !rest.is_empty() || !signed {
            return Err(damaged);
        }
        Ok(Self { bytes: Zeroizing::new(bytes.to_vec()), signer: signer.into(), replaces, secret, retained, excluded })
    }

    fn id(&self) -> RotationId {
        *blake3::hash(&self.bytes).as_bytes()
    }
}

fn wrapping_key(key: &AdmissionKey) -> ContentKey {
    ContentKey::new(blake3::derive_key(WRAP_CONTEXT, &*key.0))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], InvalidRotation> {
    crate::take_array(rest).ok_or(InvalidRotation::Damaged)
}

/// The secrets and rotations of a private network, as known to one member.
#[derive(Clone, derive_more::Debug)]
#[debug("KeyHistory {{ rotations: {}, .. }}", rotations.len())]
pub(super) struct KeyHistory {
    /// The secret that this node joined with.
    join_secret: Secret,
    /// The secret from which the current key is derived.
    secret: Secret,
    rotations: BTreeMap<RotationId, Rotation>,
    /// Earlier keys, which other members may still use.
    other_keys: Vec<AdmissionKey>,
}

impl KeyHistory {
    pub(super) fn new(join_secret: &Secret) -> Self {
        let (join_secret, secret) = (join_secret.clone(), join_secret.clone());
        Self { join_secret, secret, rotations: BTreeMap::new(), other_keys: Vec::new() }
    }

    /// Returns the rotations that no other rotation replaces.
    fn active(&self) -> Vec<RotationId> {
        let replaced: BTreeSet<_> = self.rotations.values().flat_map(|rotation| &rotation.replaces).collect();
        self.rotations.keys().filter(|id| !replaced.contains(id)).copied().collect()
    }

    /// Returns the combined secret of the rotations `ids`, or `None` if none of them is known.
    fn secret_of(&self, ids: &[RotationId]) -> Option<Secret> {
        let mut secrets: Vec<_> = ids.iter().filter_map(|id| Some(self.rotations.get(id)?.secret.bytes())).collect();
        secrets.sort_unstable();
        match secrets[..] {
            [] => None,
            [one] => Some(Secret::new(*one)),
            _ => {
                let all = Zeroizing::new(secrets.into_iter().flatten().copied().collect::<Vec<u8>>());
                let merged = Zeroizing::new(blake3::derive_key(MERGED_CONTEXT, &all));
                let (secret, _) = merged.split_first_chunk().unwrap_or((&[0; SECRET_BYTES], &[]));
                Some(Secret::new(*secret))
            }
        }
    }

    fn recompute_keys(&mut self) {
        self.secret = self.secret_of(&self.active()).unwrap_or_else(|| self.join_secret.clone());
        let mut others = vec![self.join_secret.clone()];
        for (id, rotation) in &self.rotations {
            others.push(self.secret_of(&rotation.replaces).unwrap_or_else(|| first_secret(&rotation.signer)));
            others.push(self.secret_of(&[*id]).unwrap_or_else(|| rotation.secret.clone()));
        }
        let mut known = vec![self.secret.clone()];
        for secret in others {
            if !known.contains(&secret) {
                known.push(secret);
            }
        }
        self.other_keys = known[1..].iter().map(AdmissionKey::private).collect();
    }
}

impl Membership {
    /// Returns the membership of private network `id`, joined with `secret`, which may be a rotated secret.
    pub(super) fn with_secret(id: String, secret: &Secret) -> Self {
        Self { id, key: AdmissionKey::private(secret), history: Some(KeyHistory::new(secret)) }
    }

    /// Returns the current secret, or `None` for an open network.
    pub fn secret(&self) -> Option<&Secret> {
        self.history.as_ref().map(|history| &history.secret)
    }

    /// Returns the outdated keys that a member may still use if it missed a rotation. There are at most 2 ×
    /// [`MAX_ROTATIONS`] + 1.
    pub fn other_keys(&self) -> &[AdmissionKey] {
        self.history.as_ref().map_or(&[], |history| &history.other_keys)
    }

    /// Derives the convergent encryption key for the content `root`, which is the same for all members. Current and
    /// former members can thus test whether the network has a file that they know.
    pub fn content_key(&self, root: &Cid) -> ContentKey {
        // The key is derived from the network's first secret, which is the same for all members, whenever they joined.
        let first = self.history.as_ref().map(|history| {
            history
                .rotations
                .values()
                .next()
                .map_or_else(|| history.join_secret.clone(), |known| first_secret(&known.signer))
        });
        let material = first.as_ref().map_or(self.id.as_bytes(), |secret| secret.bytes());
        let network = Zeroizing::new(blake3::derive_key(CONTENT_CONTEXT, material));
        ContentKey::new(*blake3::keyed_hash(&network, &root.to_bytes()).as_bytes())
    }

    /// Derives the encryption key of the two-way folder `name` from the current network key. Machines that encrypt the
    /// folder concurrently therefore produce the same chunks.
    pub fn name_key(&self, name: &str) -> ContentKey {
        let network = Zeroizing::new(blake3::derive_key("p2p-node two-way key 1", wrapping_key(&self.key).bytes()));
        ContentKey::new(*blake3::keyed_hash(&network, name.as_bytes()).as_bytes())
    }

    /// Encrypts a content key so that current and future members can read it. Returns `None` in an open network, where
    /// anyone can derive the network key.
    pub fn wrap(&self, key: &RootKey) -> Option<WrappedKey> {
        self.history.as_ref()?;
        wrapping_key(&self.key).seal_bytes(Codec::Raw, &key.to_bytes())?.try_into().ok()
    }

    /// Decrypts a content key wrapped with the current or an earlier network key.
    pub fn unwrap(&self, wrapped: &WrappedKey) -> Option<RootKey> {
        let keys = std::iter::once(&self.key).chain(self.other_keys());
        let mut opened = keys.filter_map(|key| {
            let mut bytes = Zeroizing::new(*wrapped);
            let opened = wrapping_key(key).open_bytes(Codec::Raw, &mut *bytes).ok()?;
            RootKey::from_bytes(opened).ok()
        });
        opened.next()
    }

    /// Returns the number of known rotations plus one.
    pub fn key_version(&self) -> usize {
        1 + self.history.as_ref().map_or(0, |history| history.rotations.len())
    }

    /// Returns whether this node joined with a rotated secret and has not yet received the rotations.
    pub fn lacks_rotations(&self) -> bool {
        let missing =
            |history: &KeyHistory| history.rotations.is_empty() && Self::private(&history.join_secret).id != self.id;
        self.history.as_ref().is_some_and(missing)
    }

    /// Returns whether a rotation excludes the peer.
    pub fn is_excluded(&self, peer: &PeerId) -> bool {
        self.any_rotation_lists(peer, |rotation| &rotation.excluded)
    }

    /// Returns whether the peer may use an old key to obtain new keys: a rotation retains it, and none excludes it.
    pub fn is_retained(&self, peer: &PeerId) -> bool {
        !self.is_excluded(peer) && self.any_rotation_lists(peer, |rotation| &rotation.retained)
    }

    fn any_rotation_lists(&self, peer: &PeerId, list: impl Fn(&Rotation) -> &BTreeSet<[u8; 32]>) -> bool {
        let (Some(history), Ok(peer)) = (&self.history, public_key_bytes(peer)) else { return false };
        history.rotations.values().any(|rotation| list(rotation).contains(&peer))
    }

    /// Returns all excluded peers.
    pub fn excluded_peers(&self) -> BTreeSet<PeerId> {
        let rotations = self.history.iter().flat_map(|history| history.rotations.values());
        let keys = rotations.flat_map(|rotation| &rotation.excluded).filter_map(|key| {
            let key = ed25519::PublicKey::try_from_bytes(key).ok()?;
            Some(PublicKey::from(key).to_peer_id())
        });
        keys.collect()
    }

    /// Encodes all rotations. They contain secrets, so only members may see them.
    pub fn rotations(&self) -> Zeroizing<Vec<u8>> {
        let rotations = || self.history.iter().flat_map(|history| history.rotations.values());
        // The capacity is reserved up front, because reallocation would leave copies of the secrets.
        let length = rotations().map(|rotation| 4 + rotation.bytes.len()).sum();
        let mut bytes = Zeroizing::new(Vec::with_capacity(length));
        for rotation in rotations() {
            // A rotation has at most about 70 KB.
            bytes.extend((rotation.bytes.len() as u32).to_be_bytes());
            bytes.extend_from_slice(&rotation.bytes);
        }
        bytes
    }

    /// Returns this membership merged with another member's [`rotations`](Self::rotations), or `None` if all of them
    /// are already known.
    ///
    /// # Errors
    /// [`InvalidRotation`], in which case nothing is merged.
    pub fn merged(&self, mut rotations: &[u8]) -> Result<Option<Self>, InvalidRotation> {
        let mut history = self.history.clone().ok_or(InvalidRotation::Open)?;
        let known = history.rotations.len();
        while !rotations.is_empty() {
            let length = u32::from_be_bytes(take(&mut rotations)?) as usize;
            let (one, rest) = rotations.split_at_checked(length).ok_or(InvalidRotation::Damaged)?;
            rotations = rest;
            if history.rotations.contains_key(blake3::hash(one).as_bytes()) {
                continue;
            }
            let rotation = Rotation::decode(one)?;
            if super::network_of_recovery_key(&rotation.signer) != self.id {
                return Err(InvalidRotation::WrongSigner);
            }
            if history.rotations.len() == MAX_ROTATIONS {
                return Err(InvalidRotation::TooMany);
            }
            history.rotations.insert(rotation.id(), rotation);
        }
        if history.rotations.len() == known {
            return Ok(None);
        }
        history.recompute_keys();
        Ok(Some(Self { id: self.id.clone(), key: AdmissionKey::private(&history.secret), history: Some(history) }))
    }

    /// Returns this membership after a rotation to the secret `fresh`. Retains the first [`MAX_LISTED_PEERS`] of
    /// `members` that are neither in `without` nor already excluded.
    ///
    /// # Errors
    /// [`InvalidRotation::WrongSigner`] if `code` belongs to another network.
    pub fn rotated(
        &self,
        code: &RecoveryCode,
        fresh: [u8; SECRET_BYTES],
        members: impl IntoIterator<Item = PeerId>,
        without: &BTreeSet<PeerId>,
    ) -> Result<Self, InvalidRotation> {
        let history = self.history.as_ref().ok_or(InvalidRotation::Open)?;
        let stays = |peer: &PeerId| !without.contains(peer) && !self.is_excluded(peer);
        let key = |peer: PeerId| public_key_bytes(&peer).ok();
        let retained = members.into_iter().filter(stays).filter_map(key).take(MAX_LISTED_PEERS).collect();
        let excluded = without.iter().copied().filter_map(key).take(MAX_LISTED_PEERS).collect();
        let rotation = Zeroizing::new(Rotation::encode_signed(
            code,
            &history.active(),
            &Secret::new(fresh),
            [&retained, &excluded],
        ));
        let length = (rotation.len() as u32).to_be_bytes();
        let merged = self.merged(&Zeroizing::new([&length, &rotation[..]].concat()))?;
        // A rotation with a fresh secret is always new.
        merged.ok_or(InvalidRotation::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;

    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id()
    }

    fn peer_set<const N: usize>(seeds: [u8; N]) -> BTreeSet<PeerId> {
        seeds.map(peer).into()
    }

    fn network() -> (RecoveryCode, Membership) {
        let code = RecoveryCode::new([5; 16]);
        let membership = Membership::private(&code.first_secret());
        (code, membership)
    }

    fn key(membership: &Membership) -> [u8; 32] {
        *membership.key().0
    }

    #[test]
    fn rotation_changes_the_key_and_records_retained_and_excluded_peers() {
        let (code, first) = network();
        let second = first.rotated(&code, [1; 16], [1, 2, 3].map(peer), &peer_set([3])).expect("the right code");
        assert_eq!((second.id(), second.key_version()), (first.id(), 2));
        assert_ne!(key(&second), key(&first));
        assert!(second.is_retained(&peer(1)) && !second.is_retained(&peer(3)) && !second.is_retained(&peer(9)));
        assert!(second.is_excluded(&peer(3)) && !second.is_excluded(&peer(9)));
        assert_eq!(second.excluded_peers(), peer_set([3]));
        assert_eq!(second.other_keys().iter().map(|other| *other.0).collect::<Vec<_>>(), [key(&first)]);
        // Another member merges the rotation; a second merge changes nothing.
        let updated = first.merged(&second.rotations()).expect("it is valid").expect("it is new");
        assert_eq!(
            (key(&updated), updated.merged(&second.rotations()).expect("valid").is_none()),
            (key(&second), true)
        );
        // An excluded peer stays excluded even if it is listed again by mistake.
        let third = updated.rotated(&code, [2; 16], [1, 2, 3].map(peer), &peer_set([])).expect("the right code");
        assert!(third.is_excluded(&peer(3)) && !third.is_retained(&peer(3)) && third.key_version() == 3);
        assert_eq!(third.other_keys().len(), 2, "the two before it");
    }

    #[test]
    fn rotation_requires_the_recovery_code() {
        let (code, first) = network();
        let other = RecoveryCode::new([6; 16]);
        assert_eq!(first.rotated(&other, [1; 16], [], &peer_set([])).err(), Some(InvalidRotation::WrongSigner));
        assert_eq!(
            Membership::open("lab").rotated(&code, [1; 16], [], &peer_set([])).err(),
            Some(InvalidRotation::Open)
        );
        // A rotation of another network is rejected.
        let elsewhere = Membership::private(&other.first_secret()).rotated(&other, [1; 16], [], &peer_set([]));
        let foreign = elsewhere.expect("the right code").rotations();
        assert_eq!(first.merged(&foreign).err(), Some(InvalidRotation::WrongSigner));
        // A modified or truncated rotation is rejected.
        let second = first.rotated(&code, [1; 16], [peer(1)], &peer_set([2])).expect("the right code").rotations();
        for at in 0..second.len() {
            let mut changed = second.clone();
            changed[at] ^= 1;
            assert!(first.merged(&changed).is_err(), "byte {at}");
            assert!(first.merged(&second[..at]).is_err() || at == 0, "cut at {at}");
        }
    }

    #[test]
    fn concurrent_rotations_merge() {
        let (code, first) = network();
        let one = first.rotated(&code, [1; 16], [1, 2, 3, 4].map(peer), &peer_set([3])).expect("the right code");
        let other = first.rotated(&code, [2; 16], [1, 2, 3, 4].map(peer), &peer_set([4])).expect("the right code");
        let merged = one.merged(&other.rotations()).expect("valid").expect("new");
        let back = other.merged(&one.rotations()).expect("valid").expect("new");
        assert_eq!(key(&merged), key(&back), "whatever the order");
        assert!(![&first, &one, &other].map(key).contains(&key(&merged)), "the merged key needs both secrets");
        assert_eq!(merged.excluded_peers(), peer_set([3, 4]));
        assert!(merged.is_retained(&peer(1)) && !merged.is_retained(&peer(3)) && !merged.is_retained(&peer(4)));
        let others: Vec<_> = merged.other_keys().iter().map(|other| *other.0).collect();
        assert!(
            [&first, &one, &other].iter().all(|known| others.contains(&key(known))),
            "each side's key is still known"
        );
        // The next rotation replaces both concurrent rotations.
        let next = merged.rotated(&code, [3; 16], [peer(1)], &peer_set([])).expect("the right code");
        let alone = first.merged(&next.rotations()).expect("valid").expect("new");
        assert_eq!((key(&alone), next.key_version()), (key(&next), 4));
    }

    #[test]
    fn equal_content_has_one_key_in_one_network() {
        let (code, first) = network();
        let (one, other) = (Cid::of(Codec::Raw, b"one"), Cid::of(Codec::Raw, b"other"));
        let second = first.rotated(&code, [1; 16], [], &peer_set([])).expect("the right code");
        assert!(first.content_key(&one) == second.content_key(&one), "rotation keeps content keys");
        assert!(first.content_key(&one) != first.content_key(&other));
        assert!(first.content_key(&one) != Membership::open(first.id()).content_key(&one));
    }

    #[test]
    fn old_key_cannot_unwrap_keys_wrapped_after_rotation() {
        let (code, first) = network();
        let second = first.rotated(&code, [1; 16], [], &peer_set([])).expect("the right code");
        let key = RootKey { codec: Codec::DagPb, key: ContentKey::new([1; 32]) };
        let [before, after] = [&first, &second].map(|member| member.wrap(&key).expect("a private network"));
        assert_eq!((second.unwrap(&before), second.unwrap(&after)), (Some(key.clone()), Some(key.clone())));
        assert_eq!((first.unwrap(&before), first.unwrap(&after)), (Some(key.clone()), None));
        assert_eq!(Membership::open("lab").wrap(&key), None);
    }

    #[test]
    fn the_number_of_rotations_is_bounded() {
        let (code, mut membership) = network();
        for fresh in 0..MAX_ROTATIONS {
            membership = membership.rotated(&code, [fresh as u8; 16], [], &peer_set([])).expect("below the limit");
        }
        assert_eq!(membership.rotated(&code, [99; 16], [], &peer_set([])).err(), Some(InvalidRotation::TooMany));
        assert!(membership.rotations().len() <= MAX_ROTATIONS_BYTES);
    }

    #[test]
    fn rotation_matches_the_spec_vector() {
        let (code, first) = network();
        let second = first.rotated(&code, [1; 16], [peer(1)], &peer_set([2])).expect("the right code");
        // Test vector from SPEC.md.
        let hash = blake3::hash(&second.rotations()).to_hex();
        assert_eq!((second.rotations().len(), &hash[..16]), (186, "ea30876e0a68b1c3"));
    }
}
