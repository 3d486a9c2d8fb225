//! Chunks: bytes that have been verified against their CID.

use bytes::Bytes;

use crate::{
    cid::{Cid, Codec},
    compression,
    key::Key,
    seal::WrongKey,
};

/// Maximum chunk size: 2 MiB, the block size that other implementations accept.
pub const MAX_CHUNK_BYTES: usize = 2 * 1024 * 1024;

/// A chunk's CID and length.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ChunkRef {
    /// The chunk's address.
    pub cid: Cid,
    /// Length in bytes, at most [`MAX_CHUNK_BYTES`].
    pub length: u32,
}

impl ChunkRef {
    /// Returns the chunk's key, which determines its replica set and its order in a manifest.
    pub fn key(&self) -> Key {
        Key::from(&self.cid.hash)
    }
}

/// Content-addressed bytes. Invariant: the bytes match the CID, or did before they were decrypted.
#[derive(Clone, Eq, Debug)]
pub struct Chunk {
    cid: Cid,
    bytes: Bytes,
    /// The zstd-compressed form of `bytes`, if any. It is kept with the chunk so that the chunk is compressed only
    /// once.
    frame: Option<Bytes>,
}

impl PartialEq for Chunk {
    fn eq(&self, other: &Self) -> bool {
        self.cid == other.cid && self.bytes == other.bytes
    }
}

/// A verified chunk in the form in which it is stored and sent. A compressed chunk does not keep its uncompressed bytes
/// in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PackedChunk {
    entry: ChunkRef,
    payload: Bytes,
}

impl PackedChunk {
    /// Returns the chunk's CID and uncompressed length.
    pub fn entry(&self) -> ChunkRef {
        self.entry
    }

    /// See [`Chunk::payload`].
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }
}

impl Chunk {
    /// Creates a chunk by hashing `bytes` with BLAKE3. Fails above [`MAX_CHUNK_BYTES`].
    pub fn new(codec: Codec, bytes: impl Into<Bytes>) -> Result<Self, ChunkError> {
        let bytes = bytes.into();
        check_length(&bytes)?;
        Ok(Self { cid: Cid::of(codec, &bytes), bytes, frame: None })
    }

    /// Creates a chunk if `bytes` hash to `cid`.
    pub fn verify(cid: Cid, bytes: impl Into<Bytes>) -> Result<Self, ChunkError> {
        let bytes = bytes.into();
        check_length(&bytes)?;
        if cid.hash.code.digest(&bytes) != cid.hash.digest {
            return Err(ChunkError::Mismatch { cid });
        }
        Ok(Self { cid, bytes, frame: None })
    }

    /// Creates a chunk from an untrusted `payload`, and verifies it against `entry`. A payload that is shorter than
    /// `entry.length` is decompressed as a zstd frame first.
    pub fn unpack(entry: ChunkRef, payload: impl Into<Bytes>) -> Result<Self, ChunkError> {
        let payload = payload.into();
        let length = entry.length as usize;
        if payload.len() == length {
            return Self::verify(entry.cid, payload);
        }
        let mismatch = ChunkError::Mismatch { cid: entry.cid };
        if compression::unpacked_length(&payload) != Some(length) {
            return Err(mismatch);
        }
        let bytes = compression::decompress(&payload).ok_or(mismatch)?;
        Ok(Self { frame: Some(payload), ..Self::verify(entry.cid, bytes)? })
    }

    /// Compresses the chunk's payload, unless it is already compressed or compression saves too little. Blocks the
    /// thread, like [`compression::compress`].
    #[must_use]
    pub fn compressed(mut self) -> Self {
        if self.frame.is_none() {
            self.frame = compression::compress(&self.bytes).map(Bytes::from);
        }
        self
    }

    /// Returns whether the chunk's payload is a zstd frame.
    pub fn is_compressed(&self) -> bool {
        self.frame.is_some()
    }

    /// Returns the bytes that are stored and sent: the zstd frame if the chunk is compressed, and otherwise its plain
    /// bytes.
    pub fn payload(&self) -> &Bytes {
        self.frame.as_ref().unwrap_or(&self.bytes)
    }

    /// Returns the chunk in the form in which it is stored and sent, which holds only the payload.
    pub fn packed(&self) -> PackedChunk {
        PackedChunk { entry: self.to_ref(), payload: self.payload().clone() }
    }

    /// Decrypts this chunk with `open` and labels the result with the link's `cid`. The verified hash covers the
    /// ciphertext, not the plaintext, so the result is for readers only and is never stored or sent.
    pub(crate) fn decrypt_with(
        self,
        cid: Cid,
        open: impl FnOnce(Bytes) -> Result<Bytes, WrongKey>,
    ) -> Result<Self, WrongKey> {
        if cid.hash != self.cid.hash {
            return Err(WrongKey);
        }
        Ok(Self { cid, bytes: open(self.bytes)?, frame: None })
    }

    /// Wraps the plaintext of the encrypted chunk `cid`, which the local daemon has verified and decrypted. No hash is
    /// checked here: the result is for readers only and is never stored or sent to a peer.
    pub fn decrypted_by_daemon(cid: Cid, bytes: Bytes) -> Result<Self, ChunkError> {
        check_length(&bytes)?;
        Ok(Self { cid, bytes, frame: None })
    }

    /// Returns the chunk's CID.
    pub fn cid(&self) -> &Cid {
        &self.cid
    }

    /// Returns the chunk's CID and length.
    pub fn to_ref(&self) -> ChunkRef {
        // The constructors bound the length.
        ChunkRef { cid: self.cid, length: self.bytes.len() as u32 }
    }

    /// Returns the chunk's bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Converts the chunk into its bytes.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the chunk is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

fn check_length(bytes: &Bytes) -> Result<(), ChunkError> {
    if bytes.len() > MAX_CHUNK_BYTES {
        return Err(ChunkError::TooLong { length: bytes.len() });
    }
    Ok(())
}

/// Error from creating or verifying a chunk.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChunkError {
    /// The data exceeds [`MAX_CHUNK_BYTES`].
    #[error("{length} bytes exceed the maximum chunk size of {MAX_CHUNK_BYTES} bytes")]
    TooLong {
        /// Actual length in bytes.
        length: usize,
    },
    /// The bytes do not hash to the CID.
    #[error("the bytes do not match their address {cid}")]
    Mismatch {
        /// The expected CID.
        cid: Cid,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_bytes_never_become_a_chunk() {
        let chunk = Chunk::new(Codec::Raw, &b"right"[..]).expect("it is short");
        assert_eq!(Chunk::verify(*chunk.cid(), &b"right"[..]), Ok(chunk.clone()));
        assert_eq!(Chunk::verify(*chunk.cid(), &b"wrong"[..]), Err(ChunkError::Mismatch { cid: *chunk.cid() }));
    }

    #[test]
    fn a_chunk_has_at_most_two_mebibytes() {
        assert!(Chunk::new(Codec::Raw, vec![0; MAX_CHUNK_BYTES]).is_ok());
        let length = MAX_CHUNK_BYTES + 1;
        assert_eq!(Chunk::new(Codec::Raw, vec![0; length]), Err(ChunkError::TooLong { length }));
    }
}
