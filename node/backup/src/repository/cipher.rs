//! Encrypts and decrypts the repository files that this crate handles without `rustic_core` (restic's references,
//! "Keys, Encryption and MAC").

use aes256ctr_poly1305aes::{
    Aes256CtrPoly1305Aes, Key,
    aead::{Aead as _, AeadInPlace as _, Nonce},
};
use bytes::Bytes;
use rustic_core::repofile::MasterKey;
use serde::{Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use crate::error::{BackupError, Result};

const NONCE_BYTES: usize = 16;
/// The first byte of a file whose JSON follows as a zstd frame.
pub(super) const COMPRESSED: u8 = 2;
/// Maximum decompressed size of a lock or configuration file. Both are normally about 200 bytes.
const MAX_JSON_BYTES: usize = 64 << 10;

/// A repository's master key.
#[derive(Clone)]
pub(crate) struct RepositoryCipher(Zeroizing<Vec<u8>>);

impl RepositoryCipher {
    pub(crate) fn new(key: &MasterKey) -> Result<Self> {
        if [key.encrypt.len(), key.mac.k.len(), key.mac.r.len()] != [32, 16, 16] {
            return Err(BackupError::Internal("the repository's key has the wrong length".to_owned()));
        }
        Ok(Self(Zeroizing::new([&key.encrypt[..], &key.mac.k, &key.mac.r].concat())))
    }

    fn aead(&self) -> Aes256CtrPoly1305Aes {
        Aes256CtrPoly1305Aes::new(Key::from_slice(&self.0))
    }

    pub(crate) fn seal(&self, plain: &[u8]) -> Result<Bytes> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let mut sealed = Vec::with_capacity(plain.len() + 2 * NONCE_BYTES);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let nonce = Nonce::<Aes256CtrPoly1305Aes>::from_slice(&nonce);
        let mac = self.aead().encrypt_in_place_detached(nonce, &[], &mut sealed[NONCE_BYTES..]);
        sealed.extend_from_slice(&mac.map_err(|why| BackupError::Internal(why.to_string()))?);
        Ok(sealed.into())
    }

    /// Decrypts `sealed`. Returns `None` if the bytes were modified, or were encrypted with another key.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_at_checked(NONCE_BYTES)?;
        self.aead().decrypt(Nonce::<Aes256CtrPoly1305Aes>::from_slice(nonce), rest).ok()
    }

    /// Encrypts `value` as uncompressed JSON, which is valid in both versions of the repository format.
    pub(crate) fn seal_json(&self, value: &impl Serialize) -> Result<Bytes> {
        self.seal(&serde_json::to_vec(value).map_err(|why| BackupError::Internal(why.to_string()))?)
    }

    pub(crate) fn open_json<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        let plain = self.open(sealed)?;
        let Some(frame) = plain.strip_prefix(&[COMPRESSED]) else { return serde_json::from_slice(&plain).ok() };
        let mut json = Vec::with_capacity(MAX_JSON_BYTES);
        zstd_safe::decompress(&mut json, frame).ok()?;
        serde_json::from_slice(&json).ok()
    }
}
