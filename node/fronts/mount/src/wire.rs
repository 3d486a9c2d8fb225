//! The messages between a mount and its daemon.
//!
//! A connection carries one request at a time, and closing it cancels that. A frame is `[kind u8][length u32 BE]` and
//! that many bytes. Values are in postcard's format, which has no field names: a change needs a new [`ROUTE`].

use std::{io, ops::Range, time::Duration};

use bytes::{BufMut as _, Bytes, BytesMut};
use p2p_node_fs::drive::{DrivePath, FileDraft, FileToken};
use p2p_node_platform::FileTime;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The route of the local API whose connections are upgraded to these frames.
pub(crate) const ROUTE: &str = "mount-1";
/// Time between two signs of life while the daemon works on a request.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Frame kinds: a request or its result, a fault, and a sign of life.
pub(crate) const VALUE: u8 = 0;
pub(crate) const FAULT: u8 = 1;
pub(crate) const HEARTBEAT: u8 = 2;

/// A shorter frame is copied, so that it takes one system call.
const COPIED_BYTES: usize = 16 << 10;

/// A call of the [`Drive`](p2p_node_fs::drive::Drive)'s method with that name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MountRequest {
    Locate(String),
    UseCache(Option<u64>),
    /// The answer is the used and the free bytes of the network.
    Space,
    WriteBackPeriod,
    Lookup(DrivePath),
    LookupToWrite(DrivePath),
    Revision(DrivePath),
    List(DrivePath),
    VersionTimes(String),
    /// The answer is the plain bytes.
    Read(FileToken, Range<u64>),
    Stage(DrivePath, Box<FileDraft>),
    Save(DrivePath, Box<FileDraft>),
    MakeDirectory {
        at: DrivePath,
        mode: u32,
    },
    MakeSymlink {
        at: DrivePath,
        target: Vec<u8>,
    },
    SetAttributes {
        at: DrivePath,
        mode: Option<u32>,
        modified: Option<FileTime>,
    },
    Remove {
        at: DrivePath,
        is_directory: bool,
    },
    Rename {
        from: DrivePath,
        to: DrivePath,
        replaces: bool,
    },
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    // Only a sequence of unknown length does not encode.
    postcard::to_allocvec(value).unwrap_or_default().into()
}

pub(crate) async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), kind: u8, pieces: &[Bytes]) -> io::Result<()> {
    let length: usize = pieces.iter().map(Bytes::len).sum();
    let mut head = vec![kind];
    head.put_u32(length.try_into().map_err(io::Error::other)?);
    if length <= COPIED_BYTES {
        pieces.iter().for_each(|piece| head.extend_from_slice(piece));
        return stream.write_all(&head).await;
    }
    stream.write_all(&head).await?;
    for piece in pieces {
        stream.write_all(piece).await?;
    }
    Ok(())
}

pub(crate) async fn read_frame(stream: &mut (impl AsyncRead + Unpin), max_bytes: usize) -> io::Result<(u8, Bytes)> {
    let kind = stream.read_u8().await?;
    let length = stream.read_u32().await? as usize;
    if length > max_bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = BytesMut::with_capacity(length).limit(length);
    while bytes.has_remaining_mut() {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok((kind, bytes.into_inner().freeze()))
}
