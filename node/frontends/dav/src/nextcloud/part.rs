//! Stores one part of a multi-part upload in an encrypted temporary file. The key is kept only in memory, because the
//! upload may be destined for an encrypted folder.

use std::{io, path::Path};

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use axum::body::Bytes;
use futures::{Stream, stream};
use tempfile::{NamedTempFile, TempPath};
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncWriteExt as _},
};

/// Number of plaintext bytes in each encrypted frame except the last.
pub(super) const FRAME_BYTES: u64 = 256 << 10;

/// An upload part in an encrypted temporary file, which is deleted on drop.
pub(super) struct SealedPart {
    path: TempPath,
    key: [u8; 32],
    pub(super) bytes: u64,
}

impl SealedPart {
    pub(super) async fn create(directory: &Path) -> io::Result<(Self, File)> {
        tokio::fs::create_dir_all(directory).await?;
        let (file, path) = NamedTempFile::new_in(directory)?.into_parts();
        Ok((Self { path, key: rand::random(), bytes: 0 }, file.into()))
    }

    /// Returns the key and nonce for the frame at `offset`. Each part has its own key, so the offset is a unique nonce.
    fn cipher(&self, offset: u64) -> io::Result<(LessSafeKey, Nonce)> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.key).map_err(io::Error::other)?;
        let mut nonce = [0; NONCE_LEN];
        nonce[..size_of::<u64>()].copy_from_slice(&offset.to_be_bytes());
        Ok((LessSafeKey::new(key), Nonce::assume_unique_for_key(nonce)))
    }

    /// Encrypts `frame`, appends it to `file`, and clears the buffer.
    pub(super) async fn append(&mut self, file: &mut File, frame: &mut Vec<u8>) -> io::Result<()> {
        let (key, nonce) = self.cipher(self.bytes)?;
        self.bytes += frame.len() as u64;
        key.seal_in_place_append_tag(nonce, Aad::empty(), frame).map_err(io::Error::other)?;
        file.write_all(frame).await?;
        frame.clear();
        file.flush().await
    }

    pub(super) async fn read(self) -> io::Result<impl Stream<Item = io::Result<Bytes>>> {
        let file = File::open(&self.path).await?;
        Ok(stream::try_unfold((file, self, 0), async |(mut file, part, offset)| {
            let length = FRAME_BYTES.min(part.bytes - offset);
            if length == 0 {
                return Ok(None);
            }
            let mut frame = vec![0; length as usize + CHACHA20_POLY1305.tag_len()];
            file.read_exact(&mut frame).await?;
            let (key, nonce) = part.cipher(offset)?;
            key.open_in_place(nonce, Aad::empty(), &mut frame).map_err(|_| io::Error::other("a part is damaged"))?;
            frame.truncate(length as usize);
            Ok(Some((frame.into(), (file, part, offset + length))))
        }))
    }
}
