//! The daemon's side of a mount's connections, which executes the mount's requests.

use std::time::Duration;
use std::{
    io,
    ops::Range,
    pin::pin,
    sync::{Arc, Mutex, Weak},
};

use axum::Router;
use bytes::Bytes;
use p2p_node_api::upgrade::{self, RawConnection};
use p2p_node_daemon::node::LocalNode;
use p2p_node_util::{boxed, lock};
use p2p_node_vfs::{FsError, drive::Drive};
use tokio::{io::AsyncReadExt as _, time::timeout};

use crate::{
    MountFault,
    wire::{
        FAULT, HEARTBEAT, HEARTBEAT_INTERVAL, MountConnection, MountRequest, ROUTE, VALUE, encode, read_request,
        write_frame,
    },
};

/// Maximum length of one read, several times what a mount requests.
const MAX_READ_BYTES: u64 = 4 << 20;
/// Time limit for a listing that no program has asked for. A `stat` waits for it, and peers may be silent.
const SHORT_LISTING_TIME: Duration = Duration::from_millis(300);

/// Serves the mounts of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MountServer {
    node: LocalNode,
    /// The drive that all connections share. It is dropped, with its caches, when the last connection closes.
    drive: Arc<Mutex<Weak<Drive>>>,
}

impl MountServer {
    /// Creates the server.
    pub fn new(node: LocalNode) -> Self {
        Self { node, drive: Arc::default() }
    }

    /// Returns the route on the local socket through which mounts connect.
    pub fn router(self) -> Router {
        upgrade::router(ROUTE, move |connection| self.accept(connection))
    }

    /// Serves a connection in a task, until it closes or the node stops.
    pub fn accept(&self, connection: RawConnection) {
        let mut shared = lock(&self.drive);
        let drive = shared.upgrade().unwrap_or_else(|| Arc::new(Drive::new(self.node.fs())));
        *shared = Arc::downgrade(&drive);
        let node = self.node.clone();
        drop(self.node.tasks().task(async move {
            let stopping = node.stopping();
            // When the node stops, close the connection instead of sending an error. The mount then repeats its request
            // once the node is back.
            tokio::select! {
                biased;
                () = stopping.cancelled() => {}
                _closed = serve(&node, &drive, MountConnection::new(connection)) => {}
            }
        }));
    }
}

async fn serve(node: &LocalNode, drive: &Drive, mut stream: MountConnection) -> io::Result<()> {
    loop {
        let request = read_request(&mut stream).await?;
        if matches!(request, MountRequest::AwaitStop) {
            return announce_stop(node, stream).await;
        }
        let mut work = pin!(answer(node, drive, request));
        let (kind, pieces) = loop {
            match timeout(HEARTBEAT_INTERVAL, &mut work).await {
                Ok(Ok(pieces)) => break (VALUE, pieces),
                Ok(Err(why)) => break (FAULT, vec![encode(&MountFault::from(why))]),
                // The write has a timeout, so that a suspended mount process cannot stall work that holds the lock of a
                // stored name.
                Err(_) => timeout(HEARTBEAT_INTERVAL, write_frame(&mut stream, HEARTBEAT, &[])).await??,
            }
        };
        write_frame(&mut stream, kind, &pieces).await?;
    }
}

/// Tells the mount when the node is about to stop, and holds the node back until the mount closes `stream`.
async fn announce_stop(node: &LocalNode, mut stream: MountConnection) -> io::Result<()> {
    let mut registration = node.open_writes().register();
    tokio::select! {
        _asked = registration.changed() => write_frame(&mut stream, VALUE, &[]).await?,
        closed = stream.read_u8() => return closed.map(drop),
    }
    stream.read_u8().await.map(drop)
}

#[boxed]
async fn answer(node: &LocalNode, drive: &Drive, request: MountRequest) -> Result<Vec<Bytes>, FsError> {
    let bounded = |range: Range<u64>| range.start..range.end.min(range.start.saturating_add(MAX_READ_BYTES));
    Ok(vec![match request {
        MountRequest::Read(file, range) => return drive.read(&file, bounded(range)).await,
        MountRequest::ReadAhead(file, range) => return drive.read_ahead(&file, bounded(range)).await,
        MountRequest::Locate(reference) => encode(&drive.locate(&reference).await?),
        MountRequest::UseCache(bytes) => encode(&drive.use_cache(bytes).await),
        MountRequest::Space => {
            let space = node.status().network_space();
            encode(&(space.used_bytes, space.free_bytes))
        }
        MountRequest::WriteBackPeriod => encode(&drive.write_back_period()),
        MountRequest::AwaitStop => encode(&()),
        MountRequest::Lookup(at) => encode(&drive.lookup(&at).await?),
        MountRequest::LookupToWrite(at) => encode(&drive.lookup_to_write(&at).await?),
        MountRequest::Revision(at) => encode(&drive.revision(&at).await?),
        MountRequest::List(at) => encode(&drive.list(&at).await?),
        MountRequest::ListIfShort(at, max_entries) => {
            encode(&timeout(SHORT_LISTING_TIME, drive.list_if_short(&at, max_entries)).await.unwrap_or(Ok(None))?)
        }
        MountRequest::VersionTimes(name) => encode(&drive.version_times(&name).await?),
        MountRequest::Stage(at, draft) => encode(&drive.stage(&at, &draft).await?),
        MountRequest::Save(at, draft) => encode(&drive.save(&at, &draft).await?),
        MountRequest::MakeDirectory { at, mode } => encode(&drive.make_directory(&at, mode).await?),
        MountRequest::MakeSymlink { at, target } => encode(&drive.make_symlink(&at, &target).await?),
        MountRequest::SetAttributes { at, mode, modified } => encode(&drive.set_attributes(&at, mode, modified).await?),
        MountRequest::Remove { at, is_directory } => encode(&drive.remove(&at, is_directory).await?),
        MountRequest::Rename { from, to, replaces } => encode(&drive.rename(&from, &to, replaces).await?),
    }])
}
