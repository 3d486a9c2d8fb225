//! The wire format of the messages between a mount and its daemon.
//!
//! A connection carries one request at a time, and closing the connection cancels the request. A frame is `[kind
//! u8][length u32 BE]` followed by `length` bytes. Values are encoded with postcard, which has no field names, so only
//! programs of the same version may exchange them.

use std::{io, ops::Range, time::Duration};

use bytes::{Buf as _, Bytes};
use p2p_node_api::upgrade::RawConnection;
use p2p_node_platform::FileTime;
use p2p_node_util::buffers::Buffer;
use p2p_node_vfs::drive::{DrivePath, FileDraft, FileToken, LEAF_BYTES, MAX_FILE_BYTES};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufStream};

/// The route of the local API whose connections are upgraded to these frames. It contains the version, because another
/// version's daemon could take a request for a different one, such as a rename for a removal.
pub(crate) const ROUTE: &str = concat!("mount-", env!("CARGO_PKG_VERSION"));
/// Interval between heartbeats while the daemon works on a request.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// Frame kind: a request, or its result.
pub(crate) const VALUE: u8 = 0;
pub(crate) const FAULT: u8 = 1;
/// Frame kind: a heartbeat, which shows that the daemon is still working.
pub(crate) const HEARTBEAT: u8 = 2;
/// Frame kind: one write, as `[offset u64 BE]` followed by the bytes. It belongs to the file draft in the next request.
const WRITE: u8 = 3;

/// Maximum size of a request with its writes: several times what a mount buffers for one file.
const MAX_REQUEST_BYTES: usize = 64 << 20;
/// Memory overhead of each received write, in addition to its bytes.
const WRITE_OVERHEAD_BYTES: usize = 128;

pub(crate) type MountConnection = BufStream<RawConnection>;

/// A request from the mount. Each variant calls the [`Drive`](p2p_node_vfs::drive::Drive) method of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MountRequest {
    Locate(String),
    UseCache(Option<u64>),
    /// The answer is the used and the free bytes of the network.
    Space,
    WriteBackPeriod,
    /// The answer comes when the daemon is about to stop, without heartbeats before it. The daemon then goes on serving
    /// until the mount closes this connection.
    AwaitStop,
    Lookup(DrivePath),
    LookupToWrite(DrivePath),
    Revision(DrivePath),
    List(DrivePath),
    ListIfShort(DrivePath, usize),
    VersionTimes(String),
    /// The response is the file's raw bytes, without postcard encoding.
    Read(FileToken, Range<u64>),
    ReadAhead(FileToken, Range<u64>),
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
    // Encoding can only fail for a sequence of unknown length, which no message contains.
    postcard::to_vec(value).unwrap_or_default().into()
}

async fn queue_frame(stream: &mut MountConnection, kind: u8, pieces: &[Bytes]) -> io::Result<()> {
    let length: usize = pieces.iter().map(Bytes::len).sum();
    stream.write_u8(kind).await?;
    stream.write_u32(length.try_into().map_err(io::Error::other)?).await?;
    for piece in pieces {
        stream.write_all(piece).await?;
    }
    Ok(())
}

pub(crate) async fn write_frame(stream: &mut MountConnection, kind: u8, pieces: &[Bytes]) -> io::Result<()> {
    queue_frame(stream, kind, pieces).await?;
    stream.flush().await
}

pub(crate) async fn read_frame(stream: &mut MountConnection, max_bytes: usize) -> io::Result<(u8, Bytes)> {
    let kind = stream.read_u8().await?;
    let length = stream.read_u32().await? as usize;
    if length > max_bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = Buffer::new(length);
    stream.read_exact(&mut bytes).await?;
    Ok((kind, bytes.freeze()))
}

pub(crate) async fn write_request(stream: &mut MountConnection, request: &MountRequest) -> io::Result<()> {
    if let MountRequest::Stage(_, draft) | MountRequest::Save(_, draft) = request {
        let writes = Vec::from_iter(draft.patch.writes().map(|(offset, bytes)| (offset, bytes.clone())));
        // Adjacent writes within one leaf chunk are sent in one frame, so that the daemon can use the frame's buffer as
        // the chunk.
        let runs = writes.chunk_by(|(start, bytes), (next, _)| {
            start + bytes.len() as u64 == *next && start / LEAF_BYTES == next / LEAF_BYTES
        });
        for run in Vec::from_iter(runs) {
            let mut pieces = vec![Bytes::copy_from_slice(&run[0].0.to_be_bytes())];
            pieces.extend(run.iter().map(|(_, bytes)| bytes.clone()));
            queue_frame(stream, WRITE, &pieces).await?;
        }
    }
    write_frame(stream, VALUE, &[encode(request)]).await
}

pub(crate) async fn read_request(stream: &mut MountConnection) -> io::Result<MountRequest> {
    let mut writes = Vec::new();
    let mut space = MAX_REQUEST_BYTES;
    let mut request = loop {
        let (kind, mut frame) = read_frame(stream, space).await?;
        if kind != WRITE {
            break postcard::from_bytes(&frame).map_err(|_| io::ErrorKind::InvalidData)?;
        }
        space = space.saturating_sub(frame.len() + WRITE_OVERHEAD_BYTES);
        let offset = frame.try_get_u64().ok().filter(|offset| *offset <= MAX_FILE_BYTES);
        writes.push((offset.ok_or(io::ErrorKind::InvalidData)?, frame));
    };
    if let MountRequest::Stage(_, draft) | MountRequest::Save(_, draft) = &mut request {
        writes.into_iter().for_each(|(offset, bytes)| draft.patch.write_at(offset, bytes));
    }
    Ok(request)
}
