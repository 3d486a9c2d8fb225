//! Defines the requests that the keeper of a backup answers, and how they travel on a stream (`SPEC.md`, "Friends").
//!
//! A stream carries one request at a time. Each message is `[length u8][postcard]`. The bytes of a file follow its
//! [`Write`](KeeperAction::Write) or [`Piece`](KeeperReply::Piece) message. No message has free text, so neither side
//! can name a path, or put words into the other's log.

use std::{io, ops::Range, time::Duration};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use p2p_protocol::admission::FriendTicket;
use rustic_core::Id;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::storage::files::{RepositoryFile, RepositoryPart, TargetQuota, id_bytes};

/// Maximum size of a file or a listing. It is four times restic's largest pack.
pub(crate) const MAX_FILE_BYTES: u32 = 512 << 20;
/// Maximum size of a configuration, key or lock file. Each normally has under 500 bytes.
const MAX_SMALL_FILE_BYTES: u32 = 4096;
/// A listing has the id and the size of each file.
const ENTRY_BYTES: usize = 32 + 4;
/// How long a message or `STEP_BYTES` of a file may take, the same as for a REST server.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
pub(crate) const STEP_BYTES: usize = 64 << 10;
/// Minimum time between two announcements that a friend was removed. It bounds the writer's disk writes.
pub(crate) const REMOVAL_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct KeeperRequest {
    pub(crate) ticket: FriendTicket,
    pub(crate) action: KeeperAction,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum KeeperAction {
    /// Makes the sender the backup's only writer.
    Claim,
    Quota,
    /// Asks for a listing, unless its BLAKE3 hash is `known`.
    List {
        part: RepositoryPart,
        known: [u8; 32],
    },
    Read {
        file: RepositoryFile,
        range: Range<u32>,
    },
    Write {
        file: RepositoryFile,
        length: u32,
    },
    Remove(RepositoryFile),
}

impl KeeperAction {
    /// Returns whether the action is within the limits of the protocol.
    pub(crate) fn is_valid(&self) -> bool {
        let has_one_name = |file: &RepositoryFile| file.part != RepositoryPart::Config || file.id.is_null();
        match self {
            Self::Claim | Self::Quota => true,
            Self::List { part, .. } => *part != RepositoryPart::Config,
            Self::Read { file, .. } | Self::Remove(file) => has_one_name(file),
            Self::Write { file, length } => {
                let is_small =
                    matches!(file.part, RepositoryPart::Config | RepositoryPart::Keys | RepositoryPart::Locks);
                has_one_name(file) && *length <= if is_small { MAX_SMALL_FILE_BYTES } else { MAX_FILE_BYTES }
            }
        }
    }
}

/// An answer is any number of pieces, and then one other reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum KeeperReply {
    /// This many bytes of the file or listing follow.
    Piece(u32),
    Done,
    Missing,
    /// The listing is the known one.
    Unchanged,
    Quota(TargetQuota),
    Refused(KeeperRefusal),
}

/// Why the keeper refuses a request. The messages are worded for the owner of the backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum KeeperRefusal {
    #[error("your friend has printed a newer code, or another machine has taken the backup over")]
    UnknownCode,
    #[error("another machine has already used this code")]
    CodeUsed,
    #[error("your friend has rewound the backup, which ends this code's right to write")]
    Suspended,
    #[error("this machine does not write the backup")]
    NotWriter,
    #[error("the space that your friend has offered is used up")]
    QuotaFull,
    #[error("your friend's disk has too little free space")]
    DiskFull,
    #[error("your friend's disk is not plugged in")]
    Unplugged,
    #[error("a different file has that name")]
    Exists,
    #[error("the file is too large, or does not match its name")]
    Invalid,
    #[error("your friend's disk reports an error")]
    Unreadable,
    #[error("your friend's machine cannot use the backup's directory; its log says why")]
    Failed,
    #[error("the backup's directory has been deleted")]
    Deleted,
}

/// Fails unless one step of an exchange ends in time.
pub(crate) async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STALL_TIMEOUT, step).await?
}

/// Writes a message without flushing.
pub(crate) async fn send_message(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    let length = u8::try_from(bytes.len()).map_err(io::Error::other)?;
    send_bytes(stream, &[&[length], &bytes[..]].concat()).await
}

/// Reads a message. It has no timeout, because only the caller knows when one is due.
pub(crate) async fn receive_message<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut length = [0];
    stream.read_exact(&mut length).await?;
    let mut bytes = vec![0; length[0].into()];
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}

pub(crate) async fn send_bytes(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    for step in bytes.chunks(STEP_BYTES) {
        in_time(stream.write_all(step)).await?;
    }
    Ok(())
}

/// Appends `length` bytes to `bytes`, which grows only as they arrive.
pub(crate) async fn receive_bytes(
    stream: &mut (impl AsyncRead + Unpin),
    length: usize,
    bytes: &mut Vec<u8>,
) -> io::Result<()> {
    let end = bytes.len() + length;
    while bytes.len() < end {
        let start = bytes.len();
        bytes.resize(end.min(start + STEP_BYTES), 0);
        in_time(stream.read_exact(&mut bytes[start..])).await?;
    }
    Ok(())
}

/// Encodes a listing in the order of its ids, so that equal listings have equal hashes.
pub(crate) fn encode_listing(mut files: Vec<(Id, u32)>) -> Vec<u8> {
    files.sort_unstable();
    files.iter().flat_map(|(id, size)| id_bytes(*id).into_iter().chain(size.to_be_bytes())).collect()
}

pub(crate) fn decode_listing(bytes: &[u8]) -> Option<Vec<(Id, u32)>> {
    let entry = |entry: &[u8]| {
        let (id, size) = entry.split_first_chunk()?;
        Some((Id::new(*id), u32::from_be_bytes(size.try_into().ok()?)))
    };
    bytes.chunks(ENTRY_BYTES).map(entry).collect()
}
