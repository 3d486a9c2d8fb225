//! Encrypts content, so that the peers that store its chunks cannot read them (`SPEC.md`, "Encrypted content").
//!
//! Each chunk is encrypted separately, and links address the ciphertext. Readers can therefore verify before decrypting
//! and read any range, and the network transfers, stores and audits the chunks as usual. Encryption is deterministic
//! per key, so a reader can also verify plaintext that it already has.

use std::str::FromStr;

use bytes::{Buf as _, BytesMut};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use zeroize::Zeroizing;

use crate::{Chunk, Cid, Codec, MAX_CHUNK_BYTES};

/// Size of a key.
pub const KEY_BYTES: usize = 32;
/// Size of the salt that precedes the ciphertext. The chunk's key is derived from it.
const SALT_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
/// Bytes that encryption adds to a chunk.
pub const OVERHEAD_BYTES: usize = SALT_BYTES + TAG_BYTES;
/// Maximum plaintext size of an encrypted chunk.
pub const MAX_CONTENT_BYTES: usize = MAX_CHUNK_BYTES - OVERHEAD_BYTES;

const SALT_CONTEXT: &str = "p2p-node 2026 salt of an encrypted chunk";
const CHUNK_CONTEXT: &str = "p2p-node 2026 key of an encrypted chunk";

/// Encryption key of one DAG. Zeroed on drop and hidden from `Debug` output.
#[derive(Clone, derive_more::Debug)]
#[debug("ContentKey")]
pub struct ContentKey {
    key: Zeroizing<[u8; KEY_BYTES]>,
    salt_key: Zeroizing<[u8; KEY_BYTES]>,
    derivation_key: Zeroizing<[u8; KEY_BYTES]>,
}

/// Decryption failed: the key is wrong, or the chunk is not encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("it cannot be decrypted with this key")]
pub struct WrongKey;

impl ContentKey {
    /// Creates a key from random bytes, or from the bytes of an existing key.
    pub fn new(key: [u8; KEY_BYTES]) -> Self {
        let derive = |context| Zeroizing::new(blake3::derive_key(context, &key));
        Self { salt_key: derive(SALT_CONTEXT), derivation_key: derive(CHUNK_CONTEXT), key: Zeroizing::new(key) }
    }

    /// Returns the raw key bytes.
    pub fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.key
    }

    /// Encrypts up to [`MAX_CONTENT_BYTES`] of data that is encoded with `codec`. Returns the CID to use in links,
    /// which keeps `codec`, and the chunk to store, whose codec is always raw so that holders do not learn the real
    /// one.
    pub fn seal(&self, codec: Codec, bytes: &[u8]) -> Option<(Cid, Chunk)> {
        let chunk = Chunk::new(Codec::Raw, self.seal_bytes(codec, bytes)?).ok()?;
        Some((Cid { codec, hash: chunk.cid().hash }, chunk))
    }

    pub(crate) fn seal_bytes(&self, codec: Codec, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut hasher = blake3::Hasher::new_keyed(&self.salt_key);
        let hash = hasher.update(&[codec.code()]).update(bytes).finalize();
        let salt = &hash.as_bytes()[..SALT_BYTES];
        let mut sealed = Vec::with_capacity(bytes.len() + OVERHEAD_BYTES);
        sealed.extend_from_slice(salt);
        sealed.extend_from_slice(bytes);
        let (nonce, aad) = (Nonce::assume_unique_for_key([0; NONCE_LEN]), Aad::from([codec.code()]));
        let tag = self.chunk_key(salt)?.seal_in_place_separate_tag(nonce, aad, &mut sealed[SALT_BYTES..]).ok()?;
        sealed.extend_from_slice(tag.as_ref());
        Some(sealed)
    }

    /// Decrypts a chunk that was reached through a link to `cid`.
    ///
    /// # Errors
    /// [`WrongKey`].
    pub fn open(&self, cid: Cid, sealed: Chunk) -> Result<Chunk, WrongKey> {
        sealed.decrypt_with(cid, |bytes| {
            // Unshared bytes are decrypted in place, because a copy adds 50 % to the cost.
            let mut bytes = bytes.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&*shared));
            let length = self.open_bytes(cid.codec, &mut bytes)?.len();
            bytes.advance(SALT_BYTES);
            bytes.truncate(length);
            Ok(bytes.freeze())
        })
    }

    /// Decrypts in place and returns the plaintext slice.
    pub(crate) fn open_bytes<'a>(&self, codec: Codec, sealed: &'a mut [u8]) -> Result<&'a mut [u8], WrongKey> {
        let (salt, ciphertext) = sealed.split_at_mut_checked(SALT_BYTES).ok_or(WrongKey)?;
        let (nonce, aad) = (Nonce::assume_unique_for_key([0; NONCE_LEN]), Aad::from([codec.code()]));
        self.chunk_key(salt).ok_or(WrongKey)?.open_in_place(nonce, aad, ciphertext).map_err(|_| WrongKey)
    }

    /// Derives a chunk's key from its salt. A key per chunk makes the constant nonce safe.
    fn chunk_key(&self, salt: &[u8]) -> Option<LessSafeKey> {
        let key = Zeroizing::new(*blake3::keyed_hash(&self.derivation_key, salt).as_bytes());
        UnboundKey::new(&CHACHA20_POLY1305, &*key).ok().map(LessSafeKey::new)
    }
}

/// Compares keys in constant time.
impl PartialEq for ContentKey {
    fn eq(&self, other: &Self) -> bool {
        blake3::hash(&*self.key) == blake3::hash(&*other.key)
    }
}

impl Eq for ContentKey {}

/// What a reader needs to decrypt a DAG: its key and the codec of its root. In a reference to encrypted content, this
/// is the part after `#`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RootKey {
    /// Codec of the root's plaintext.
    pub codec: Codec,
    /// Key of the whole DAG.
    pub key: ContentKey,
}

impl RootKey {
    /// Encodes the key for sharing: base32 with a multibase prefix, like a CID.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(cid::multibase::encode(cid::multibase::Base::Base32Lower, &*self.to_bytes()))
    }

    pub(crate) fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new([&[self.codec.code()], &self.key.key[..]].concat())
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, WrongKey> {
        let (code, key) = bytes.split_first().ok_or(WrongKey)?;
        let codec = Codec::from_code(u64::from(*code)).ok_or(WrongKey)?;
        Ok(Self { codec, key: ContentKey::new(key.try_into().map_err(|_| WrongKey)?) })
    }
}

impl FromStr for RootKey {
    type Err = WrongKey;

    fn from_str(text: &str) -> Result<Self, WrongKey> {
        let (_, bytes) = cid::multibase::decode(text).map_err(|_| WrongKey)?;
        Self::from_bytes(&Zeroizing::new(bytes))
    }
}

/// Size of a [`RootKey`] encrypted for the members of a network.
pub const WRAPPED_BYTES: usize = 1 + KEY_BYTES + OVERHEAD_BYTES;

/// A root key encrypted for the members of a network.
pub type WrappedKey = [u8; WRAPPED_BYTES];

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::dag::{DagProfile, FileBuilder, FileMetadata, FileStep, FileWalker};

    fn key(seed: u8) -> ContentKey {
        ContentKey::new([seed; KEY_BYTES])
    }

    #[test]
    fn sealed_chunk_matches_spec_and_needs_its_key() {
        let (cid, chunk) = key(7).seal(Codec::Raw, b"hello").expect("it is short");
        let hex: String = chunk.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        // Test vectors from SPEC.md.
        assert_eq!(hex, "4e99968b15b38a82386e64133605b1667a9ed859a1af63f12145210eac2954a1c9c105c647af9d950e55e75f83");
        let root = RootKey { codec: Codec::Raw, key: key(7) };
        assert_eq!(root.to_text().as_str(), "bkudqobyha4dqobyha4dqobyha4dqobyha4dqobyha4dqobyha4dqo");
        assert_eq!(root.to_text().parse(), Ok(root));
        assert_eq!((cid, chunk.cid().codec), (*chunk.cid(), Codec::Raw));
        assert_eq!(key(7).open(cid, chunk.clone()).map(Chunk::into_bytes), Ok(Bytes::from_static(b"hello")));
        assert_eq!(key(8).open(cid, chunk.clone()), Err(WrongKey));
        assert_eq!(
            key(7).open(Cid { codec: Codec::DagPb, ..cid }, chunk.clone()),
            Err(WrongKey),
            "the codec is authenticated"
        );
        let (other, _) = key(8).seal(Codec::Raw, b"hello").expect("it is short");
        assert_ne!(cid, other, "a different key gives a different chunk");
        assert_eq!(key(7).seal(Codec::Raw, b"hello").expect("it is short").0, cid, "encryption is deterministic");
        let node = key(7).seal(Codec::DagPb, b"hello").expect("it is short").1;
        assert_eq!(node.cid().codec, Codec::Raw, "the codec is hidden");
        assert!(key(7).seal(Codec::Raw, &vec![0; MAX_CONTENT_BYTES]).is_some());
        assert!(key(7).seal(Codec::Raw, &vec![0; MAX_CONTENT_BYTES + 1]).is_none());
        for text in ["", "b", "bafy", "holiday", "z123"] {
            assert_eq!(text.parse::<RootKey>(), Err(WrongKey), "{text}");
        }
    }

    #[test]
    fn sealed_file_is_walkable_and_all_chunks_are_raw() {
        let profile = DagProfile::STANDARD.with_width(2).with_key(key(1));
        let (mut builder, mut chunks) =
            (FileBuilder::with_profile(FileMetadata::default(), profile.clone()), Vec::new());
        for leaf in 0..7_u8 {
            let (link, chunk) = profile.leaf(Bytes::from(vec![leaf; 100])).expect("it is short");
            assert_eq!((link.size, chunk.len()), (100, 100 + OVERHEAD_BYTES));
            chunks.push(chunk);
            builder.add_leaf(link, &mut chunks);
        }
        let root = builder.finish(&mut chunks);
        assert!(chunks.iter().all(|chunk| chunk.cid().codec == Codec::Raw));
        let kept: BTreeMap<_, _> = chunks.iter().map(|chunk| (chunk.cid().hash, chunk)).collect();
        let get = |cid: Cid| key(1).open(cid, kept[&cid.hash].clone()).expect("the right key");
        let mut walker = FileWalker::new(&get(root.cid), 150..350).expect("a file");
        let mut read = Vec::new();
        while let Some(step) = walker.next_step() {
            match step {
                FileStep::Inner(cid) => walker.expand(&get(cid)).expect("a node"),
                FileStep::Leaf { cid, skip, take, .. } => {
                    read.extend_from_slice(&get(cid).bytes()[skip as usize..][..take as usize]);
                }
                FileStep::Bytes { .. } => panic!("the file has no inline content"),
            }
        }
        assert_eq!(read, [vec![1; 50], vec![2; 100], vec![3; 50]].concat());
    }
}
