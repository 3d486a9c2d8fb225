//! The client side of the connections between a mount and its daemon. Calls wait while the daemon restarts, but fail if
//! it stays down.

use std::{io, sync::Mutex, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_api::{client::ApiClient, upgrade::RawConnection};
use p2p_node_daemon::error::{Error, Kind};
use p2p_node_util::{boxed, lock};
use serde::de::DeserializeOwned;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};

use crate::{
    MountFault, MountFaultKind, Result,
    wire::{FAULT, HEARTBEAT, MountConnection, MountRequest, ROUTE, encode, read_frame, write_request},
};

/// How long calls wait for a daemon that is down or unresponsive. After that, calls fail quickly until it is back.
const PATIENCE: Duration = Duration::from_secs(8);
const SHORT_PATIENCE: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a failed read or lookup is cached. The kernel repeats such a request immediately, and would otherwise wait
/// for the same failure twice.
const FAULT_LIFETIME: Duration = Duration::from_millis(500);
/// Maximum number of connections: a quarter of a process's usual limit on file descriptors.
const MAX_CONNECTIONS: usize = 256;
const MAX_IDLE: usize = 16;
/// Maximum size of a response. It fits a listing of a million long names.
const MAX_ANSWER_BYTES: usize = 1 << 30;

type Dialer = dyn Fn() -> BoxFuture<'static, Result<RawConnection, Error>> + Send + Sync;

/// A pool of connections to the daemon. Each call has its own connection, so that calls do not wait for each other.
#[derive(derive_more::Debug)]
#[debug("DaemonLink {{ .. }}")]
pub struct DaemonLink {
    dial: Box<Dialer>,
    permits: Semaphore,
    idle: Mutex<Vec<MountConnection>>,
    away_since: Mutex<Option<Instant>>,
    /// Recently failed reads and lookups: the encoded request, its error and the time of the failure.
    failed: Mutex<Vec<(Bytes, MountFault, Instant)>>,
}

impl DaemonLink {
    /// Returns the link to the daemon of `client`.
    pub fn to(client: ApiClient) -> Self {
        Self::new(move || {
            let client = client.clone();
            async move { client.upgrade(ROUTE).await }.boxed()
        })
    }

    /// Returns a link whose connections come from `dial`.
    pub fn new(dial: impl Fn() -> BoxFuture<'static, Result<RawConnection, Error>> + Send + Sync + 'static) -> Self {
        Self {
            dial: Box::new(dial),
            permits: Semaphore::new(MAX_CONNECTIONS),
            idle: Mutex::default(),
            away_since: Mutex::default(),
            failed: Mutex::default(),
        }
    }

    pub(crate) async fn call<T: DeserializeOwned>(&self, request: MountRequest) -> Result<T> {
        decode(&self.call_raw(request).await?)
    }

    /// Returns the bytes of the answer. Cancel-safe.
    #[boxed]
    pub(crate) async fn call_raw(&self, request: MountRequest) -> Result<Bytes> {
        let encoded = match &request {
            MountRequest::ReadAhead(file, range) => encode(&MountRequest::Read(file.clone(), range.clone())),
            request => encode(request),
        };
        {
            let mut failed = lock(&self.failed);
            failed.retain(|(.., at)| at.elapsed() < FAULT_LIFETIME);
            if let Some((_, fault, _)) = failed.iter().find(|(same, ..)| *same == encoded) {
                return Err(fault.clone());
            }
        }
        let _permit = self.permits.acquire().await;
        let began = Instant::now();
        let mut deliveries = 0;
        let (kind, answer) = self.deliver(&request, &mut deliveries).await?;
        if kind != FAULT {
            return Ok(answer);
        }
        let fault: MountFault = decode(&answer)?;
        match (request, fault.kind) {
            // The request was repeated, so this error means that the daemon made the change but stopped before
            // responding.
            (MountRequest::MakeDirectory { .. } | MountRequest::MakeSymlink { .. }, MountFaultKind::Exists)
            | (MountRequest::Remove { .. } | MountRequest::Rename { .. }, MountFaultKind::NotFound)
                if deliveries > 1 =>
            {
                return Ok(Bytes::new());
            }
            (MountRequest::Read(..) | MountRequest::ReadAhead(..) | MountRequest::Lookup(_), MountFaultKind::Io)
                if began.elapsed() > FAULT_LIFETIME =>
            {
                lock(&self.failed).push((encoded, fault.clone(), Instant::now()));
            }
            _ => {}
        }
        Err(fault)
    }

    /// Waits until the daemon is about to stop. It goes on serving until the returned connection is dropped.
    pub(crate) async fn await_stop(&self) -> io::Result<MountConnection> {
        let mut stream = MountConnection::new((self.dial)().await.map_err(io::Error::other)?);
        write_request(&mut stream, &MountRequest::AwaitStop).await?;
        read_frame(&mut stream, 0).await?;
        Ok(stream)
    }

    /// Sends a request, retrying until it is answered or the daemon has been down for too long. `deliveries` counts how
    /// many times the daemon may have received it.
    async fn deliver(&self, request: &MountRequest, deliveries: &mut u32) -> Result<(u8, Bytes)> {
        loop {
            let mut heard = Instant::now();
            match self.exchange(request, deliveries, &mut heard).await {
                Ok(answer) => return Ok(answer),
                Err(why) if lock(&self.away_since).get_or_insert(heard).elapsed() >= PATIENCE => {
                    lock(&self.idle).clear();
                    let silent = |_| Error::new(Kind::NoDaemon, "The daemon is not responding").hint("see its log");
                    return Err(MountFault::new(MountFaultKind::NoDaemon, &why.downcast().unwrap_or_else(silent)));
                }
                Err(_) => lock(&self.idle).clear(),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn exchange(
        &self,
        request: &MountRequest,
        deliveries: &mut u32,
        heard: &mut Instant,
    ) -> io::Result<(u8, Bytes)> {
        let patience = || {
            let away = lock(&self.away_since).map(|since| since.elapsed()).unwrap_or_default();
            PATIENCE.saturating_sub(away).max(SHORT_PATIENCE)
        };
        let idle = lock(&self.idle).pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => MountConnection::new(timeout(patience(), (self.dial)()).await?.map_err(io::Error::other)?),
        };
        timeout(patience(), write_request(&mut stream, request)).await??;
        *deliveries += 1;
        loop {
            let (kind, answer) = timeout(patience(), read_frame(&mut stream, MAX_ANSWER_BYTES)).await??;
            *heard = Instant::now();
            *lock(&self.away_since) = None;
            if kind != HEARTBEAT {
                let mut idle = lock(&self.idle);
                if idle.len() < MAX_IDLE {
                    idle.push(stream);
                }
                return Ok((kind, answer));
            }
        }
    }
}

fn decode<T: DeserializeOwned>(answer: &[u8]) -> Result<T> {
    let unreadable = |_| {
        Error::failed("The daemon's response cannot be read")
            .hint("mount again with the same p2p-node version as the daemon")
    };
    postcard::from_bytes(answer).map_err(|why| MountFault::new(MountFaultKind::Io, &unreadable(why)))
}
