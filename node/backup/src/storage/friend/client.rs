//! Sends single requests to the keeper of a backup, and repeats them if the connection breaks.

use std::{
    io,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{AsyncReadExt as _, AsyncWriteExt as _, future::join_all, io::BufWriter};
use p2p_node_cluster::copies::transfer::FAR_RTT;
use p2p_node_net::{NetError, PeerSource, Stream, address};
use p2p_node_util::lock;
use p2p_protocol::admission::FriendCode;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    error::{BackupError, Result},
    friendship::{
        link::FriendLink,
        messages::{
            KeeperAction, KeeperRefusal, KeeperReply, KeeperRequest, MAX_FILE_BYTES, STEP_BYTES, in_time,
            receive_bytes, receive_message, send_bytes, send_message,
        },
    },
};

/// Maximum number of streams of one job. The keeper serves enough for several jobs.
const MAX_STREAMS: usize = 4;
/// Maximum attempts at one request. Each request can safely be repeated.
const MAX_ATTEMPTS: usize = 4;
/// The shortest wait for a connection, which is enough for one dial through a relay.
const DIAL_PATIENCE: Duration = Duration::from_secs(10);
/// The delay between the dials of a code's addresses, so that the first one usually makes the only connection.
const DIAL_STAGGER: Duration = Duration::from_millis(300);
const DIAL_INTERVAL: Duration = Duration::from_secs(3);
const OPEN_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct KeeperAnswer {
    /// The reply that ended the answer.
    pub(super) reply: KeeperReply,
    pub(super) content: Vec<u8>,
}

pub(super) struct KeeperClient {
    target: String,
    code: FriendCode,
    link: Arc<FriendLink>,
    turns: Semaphore,
    idle: Mutex<Vec<Stream>>,
    /// Whether any request was answered within [`FAR_RTT`]. The last ping alone may have been delayed by a busy
    /// machine.
    was_quick: AtomicBool,
}

impl KeeperClient {
    pub(super) fn new(target: String, code: FriendCode, link: Arc<FriendLink>) -> Self {
        Self {
            target,
            code,
            link,
            turns: Semaphore::new(MAX_STREAMS),
            idle: Mutex::default(),
            was_quick: AtomicBool::default(),
        }
    }

    pub(super) fn unreachable(&self, why: impl ToString) -> BackupError {
        BackupError::Unreachable { target: self.target.clone(), why: why.to_string() }
    }

    pub(super) fn is_nearby(&self) -> bool {
        let table = self.link.network.peers().borrow().clone();
        let keeper = table.peers.get(&self.code.keeper);
        let was_quick = self.was_quick.load(Ordering::Relaxed);
        keeper.is_some_and(|row| row.local && (was_quick || row.liveness.latency().is_none_or(|time| time < FAR_RTT)))
    }

    /// Sends a request, followed by `content`. A refusal is returned as an error.
    pub(super) async fn call(self: Arc<Self>, action: KeeperAction, content: Vec<Bytes>) -> Result<KeeperAnswer> {
        let _turn = self.turns.acquire().await;
        let request = KeeperRequest { ticket: self.code.ticket, action };
        for _ in 0..MAX_ATTEMPTS {
            let idle = lock(&self.idle).pop();
            let mut stream = match idle {
                Some(stream) => stream,
                None => self.open().await?,
            };
            let began = Instant::now();
            match exchange(&mut stream, &request, &content).await {
                Ok(KeeperAnswer { reply: KeeperReply::Refused(why), .. }) => {
                    return Err(self.refusal(why, &request.action));
                }
                Ok(answer) => {
                    self.was_quick.fetch_or(began.elapsed() < FAR_RTT, Ordering::Relaxed);
                    lock(&self.idle).push(stream);
                    return Ok(answer);
                }
                Err(error) => {
                    tracing::debug!(%error, "a request to a friend has failed");
                    // The other streams were on the same connection.
                    lock(&self.idle).clear();
                    self.link.expect_dial();
                }
            }
        }
        Err(self.unreachable("the connection to your friend's machine keeps breaking"))
    }

    fn refusal(&self, refusal: KeeperRefusal, action: &KeeperAction) -> BackupError {
        let target = self.target.clone();
        let why = refusal.to_string();
        match (refusal, action) {
            (KeeperRefusal::UnknownCode | KeeperRefusal::CodeUsed | KeeperRefusal::Suspended, _) => {
                BackupError::CodeRefused { target, why }
            }
            (KeeperRefusal::NotWriter | KeeperRefusal::Exists | KeeperRefusal::Invalid, _) => {
                BackupError::Refused { target, why }
            }
            (KeeperRefusal::Deleted, _) => BackupError::NoRepository(target),
            (KeeperRefusal::QuotaFull | KeeperRefusal::DiskFull, _) => BackupError::Full { target, why },
            (KeeperRefusal::Unreadable, KeeperAction::Read { file, .. }) => {
                BackupError::BadFile { target, file: file.to_string(), why }
            }
            (KeeperRefusal::Unplugged | KeeperRefusal::Unreadable | KeeperRefusal::Failed, _) => self.unreachable(why),
        }
    }

    /// Opens a stream. Waits for as long as the keeper may be about to dial this machine.
    async fn open(&self) -> Result<Stream> {
        let FriendLink { network, .. } = &*self.link;
        let keeper = self.code.keeper;
        if self.link.is_connected(&keeper) {
            // The connection may be dead without either side knowing yet.
            self.link.expect_dial();
        }
        let deadline = self.link.expected_until().max(Instant::now() + DIAL_PATIENCE);
        let opening = async {
            loop {
                if self.link.is_connected(&keeper) {
                    match network.open_stream(keeper, self.link.protocol()).await {
                        Err(NetError::Stopped) => return Err(BackupError::Stopped),
                        Err(error) => tracing::debug!(%error, "cannot open a stream to a friend"),
                        Ok(stream) => return Ok(stream),
                    }
                    sleep(OPEN_INTERVAL).await;
                    continue;
                }
                let mut table = network.peers();
                if let Some(other) = table.borrow().incompatible.get(&keeper) {
                    return Err(
                        self.unreachable(format!("your friend runs p2p-node {}; both need the same", other.version))
                    );
                }
                tokio::select! {
                    () = self.dial() => {}
                    changed = table.wait_for(|table| table.peers.get(&keeper).is_some_and(|row| row.connected)) => {
                        changed.map_err(|_| BackupError::Stopped)?;
                    }
                }
            }
        };
        let apart = || BackupError::FriendApart { target: self.target.clone(), port: self.link.settings.port };
        timeout_at(deadline, opening).await.unwrap_or_else(|_| Err(apart()))
    }

    /// Dials the remembered addresses of the keeper, and those in the code, which may lead to a relay.
    async fn dial(&self) {
        let FriendLink { network, .. } = &*self.link;
        let addresses = self.code.endpoints.iter().flat_map(address::from_endpoint);
        let from_code = (0..).zip(addresses).map(|(position, address)| async move {
            sleep(DIAL_STAGGER * position).await;
            network.dial(address, PeerSource::Bootstrap).await
        });
        let _the_table_tells = tokio::join!(network.dial_peer(self.code.keeper), join_all(from_code));
        sleep(DIAL_INTERVAL).await;
    }
}

async fn exchange(stream: &mut Stream, request: &KeeperRequest, content: &[Bytes]) -> io::Result<KeeperAnswer> {
    let (mut reader, writer) = stream.split();
    let sending = async {
        let mut writer = BufWriter::with_capacity(STEP_BYTES, writer);
        send_message(&mut writer, request).await?;
        for piece in content {
            send_bytes(&mut writer, piece).await?;
        }
        in_time(writer.flush()).await
    };
    let mut reply = {
        let mut first = pin!(receive_message(&mut reader));
        tokio::select! {
            biased;
            sent = sending => {
                sent?;
                in_time(first).await?
            }
            // The keeper refuses a file before all of it has been sent.
            early = &mut first => early?,
        }
    };
    let mut content = Vec::new();
    while let KeeperReply::Piece(length) = reply {
        if length == 0 || content.len() as u64 + u64::from(length) > MAX_FILE_BYTES.into() {
            return Err(io::Error::other("the answer is malformed"));
        }
        receive_bytes(&mut reader, length as usize, &mut content).await?;
        reply = in_time(receive_message(&mut reader)).await?;
    }
    Ok(KeeperAnswer { reply, content })
}
