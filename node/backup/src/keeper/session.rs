//! Answers the requests of a friend's machine, which is treated as hostile.
//!
//! Files pass in pieces, so the memory in use depends only on the number of streams and on the length of a listing.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    ops::Range,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use aws_lc_rs::digest::{Context, Digest, SHA256};
use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _, stream};
use libp2p::PeerId;
use p2p_node_cluster::date::since_epoch;
use p2p_node_net::Stream;
use p2p_node_platform::sync_file;
use tempfile::NamedTempFile;
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

use super::{
    friend::{FriendTurn, KeptFriend},
    vault::Vault,
};
use crate::{
    error::BackupError,
    friendship::{
        link::FriendLink,
        messages::{
            KeeperAction, KeeperRefusal, KeeperReply, KeeperRequest, encode_listing, in_time, receive_bytes,
            receive_message, send_bytes, send_message,
        },
    },
    storage::files::{RepositoryFile, RepositoryPart, RepositoryStorage as _, id_bytes},
};

/// Maximum number of streams that are served at once: those of four jobs.
const MAX_STREAMS: usize = 16;
/// How many of them other machines than the writer may have, so that an old code cannot keep the writer out.
const MAX_READER_STREAMS: usize = 8;
const PIECE_BYTES: u32 = 512 << 10;
/// How long a stream may stay unused, before and after its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a request was not carried out.
#[derive(derive_more::From)]
enum RequestFailure {
    Refused(KeeperRefusal),
    StreamBroken(io::Error),
}

/// The details stay on this machine, because they name its paths and folders.
impl From<BackupError> for KeeperRefusal {
    fn from(error: BackupError) -> Self {
        tracing::warn!("cannot serve the backup of a friend: {error}");
        match error {
            BackupError::Full { .. } => Self::DiskFull,
            BackupError::NotPluggedIn(_) => Self::Unplugged,
            BackupError::NoRepository(_) => Self::Deleted,
            BackupError::BadFile { .. } => Self::Unreadable,
            _ => Self::Failed,
        }
    }
}

/// Serves the friend's streams until the swarm stops.
pub(super) async fn serve(friend: Arc<KeptFriend>, link: Arc<FriendLink>) {
    // No upload is in progress yet, so all temporary files are left over.
    let vault = friend.vault();
    let _left_until_next_start = spawn_blocking(move || vault.storage.tidy()).await;
    let Ok(mut inbound) = link.network.accept_streams(link.protocol(), MAX_STREAMS).await else { return };
    let sessions = stream::poll_fn(|context| inbound.poll_recv(context));
    let readers = &Semaphore::new(MAX_READER_STREAMS);
    let serve_one = |(peer, stream)| {
        let is_writer = *friend.contact.partner.borrow() == Some(peer);
        let mut session = KeeperSession { friend: friend.clone(), peer, stream };
        async move {
            let Ok(_slot) = readers.try_acquire_many((!is_writer).into()) else { return };
            if let Err(error) = session.run().await {
                tracing::debug!(%error, "a stream from a friend has ended");
            }
        }
    };
    sessions.for_each_concurrent(MAX_STREAMS, serve_one).await;
}

struct KeeperSession {
    friend: Arc<KeptFriend>,
    peer: PeerId,
    stream: Stream,
}

impl KeeperSession {
    /// Answers requests until one is refused.
    async fn run(&mut self) -> io::Result<()> {
        let mut patience = FIRST_REQUEST_TIMEOUT;
        loop {
            let request = timeout(patience, receive_message(&mut self.stream)).await??;
            let reply = match self.answer(request).await {
                Ok(reply) => reply,
                Err(RequestFailure::Refused(why)) => KeeperReply::Refused(why),
                Err(RequestFailure::StreamBroken(error)) => return Err(error),
            };
            send_message(&mut self.stream, &reply).await?;
            in_time(self.stream.flush()).await?;
            if let KeeperReply::Refused(_) = reply {
                // Discard the rest of an upload until the writer has read the refusal, which a reset would overtake.
                let mut sink = futures::io::sink();
                let rest = futures::io::copy((&mut self.stream).take(u32::MAX.into()), &mut sink);
                return timeout(IDLE_TIMEOUT, rest).await?.map(drop);
            }
            patience = IDLE_TIMEOUT;
        }
    }

    async fn answer(&mut self, KeeperRequest { ticket, action }: KeeperRequest) -> Result<KeeperReply, RequestFailure> {
        self.friend.settings().check_reader(&ticket)?;
        if !action.is_valid() {
            return Err(KeeperRefusal::Invalid.into());
        }
        let peer = self.peer;
        match action {
            KeeperAction::Claim => {
                let claim = move |turn: &FriendTurn<'_>| {
                    // The directory may have been seeded since the space was offered.
                    turn.scan()?;
                    let mut settings = turn.settings();
                    settings.claim(&peer, &ticket)?;
                    Ok::<_, KeeperRefusal>(turn.save(settings)?)
                };
                self.friend.change(claim).await?;
            }
            KeeperAction::Quota => return Ok(KeeperReply::Quota(self.as_writer(|turn| Ok(turn.quota()?)).await?)),
            KeeperAction::List { part, known } => return self.list(part, known).await,
            KeeperAction::Read { file, range } => return self.read(file, range).await,
            KeeperAction::Write { file, length } => self.write(file, length).await?,
            KeeperAction::Remove(file) => self.as_writer(move |turn| Ok(turn.remove(file)?)).await?,
        }
        Ok(KeeperReply::Done)
    }

    /// Makes a change if the peer is the writer at that moment, so that none follows a rewind or another claim.
    fn as_writer<T: Send + 'static, W>(&self, work: W) -> impl Future<Output = Result<T, KeeperRefusal>> + use<T, W>
    where
        W: FnOnce(&FriendTurn<'_>) -> Result<T, KeeperRefusal> + Send + 'static,
    {
        let friend = self.friend.clone();
        let peer = self.peer;
        async move { friend.change(move |turn| turn.settings().check_writer(&peer).and_then(|()| work(turn))).await }
    }

    async fn send_piece(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !bytes.is_empty() {
            send_message(&mut self.stream, &KeeperReply::Piece(bytes.len() as u32)).await?;
        }
        send_bytes(&mut self.stream, bytes).await
    }

    async fn list(&mut self, part: RepositoryPart, known: [u8; 32]) -> Result<KeeperReply, RequestFailure> {
        let list =
            move |turn: &FriendTurn<'_>| Ok::<_, KeeperRefusal>(encode_listing(turn.vault().storage.list(part)?));
        let listing = self.friend.change(list).await?;
        if blake3::hash(&listing) == known {
            return Ok(KeeperReply::Unchanged);
        }
        self.send_piece(&listing).await?;
        Ok(KeeperReply::Done)
    }

    async fn read(&mut self, file: RepositoryFile, mut rest: Range<u32>) -> Result<KeeperReply, RequestFailure> {
        loop {
            let wanted = rest.start..rest.end.min(rest.start.saturating_add(PIECE_BYTES));
            rest.start = wanted.end;
            let length = wanted.len();
            let read = on_disk(self.friend.vault(), move |vault| vault.storage.read(file, Some(wanted)));
            let Some(piece) = read.await? else { return Ok(KeeperReply::Missing) };
            self.send_piece(&piece).await?;
            if piece.len() < length || rest.is_empty() {
                return Ok(KeeperReply::Done);
            }
        }
    }

    async fn write(&mut self, file: RepositoryFile, length: u32) -> Result<(), RequestFailure> {
        let begin =
            move |turn: &FriendTurn<'_>| Ok((turn.reserve(file.part, length)?, turn.vault().storage.begin(file)?));
        let (reservation, output) = self.as_writer(begin).await?;
        let mut upload = FileUpload { output, hash: Context::new(&SHA256) };
        for start in (0..length).step_by(PIECE_BYTES as usize) {
            let mut piece = Vec::new();
            receive_bytes(&mut self.stream, PIECE_BYTES.min(length - start) as usize, &mut piece).await?;
            upload = on_disk(self.friend.vault(), move |vault| upload.append(vault, &piece)).await?;
        }
        let FileUpload { output, hash } = upload;
        let digest = hash.finish();
        if file.part != RepositoryPart::Config && digest.as_ref() != id_bytes(file.id) {
            return Err(KeeperRefusal::Invalid.into());
        }
        let finish = move |vault: &Vault| {
            // A rewind takes the mtime for the time of the write, so it must come from the same clock as deletions.
            let dated = output.as_file().set_modified(UNIX_EPOCH + since_epoch());
            dated.and_then(|()| sync_file(output.as_file())).map_err(|why| vault.storage.error(&why))?;
            Ok(output.into_temp_path())
        };
        let temporary = on_disk(self.friend.vault(), finish).await?;
        let commit = move |turn: &FriendTurn<'_>| {
            let _reservation = reservation;
            let vault = turn.vault();
            if vault.find(file)?.is_some() {
                // A writer that has missed the acknowledgement sends the same bytes again.
                let is_same = digest_of(&vault.storage.path(file)).is_ok_and(|old| old.as_ref() == digest.as_ref());
                return if is_same { Ok(()) } else { Err(KeeperRefusal::Exists) };
            }
            vault.storage.move_in(&temporary, file).map_err(|why| vault.storage.error(&why))?;
            Ok(turn.count(file)?)
        };
        Ok(self.as_writer(commit).await?)
    }
}

struct FileUpload {
    output: NamedTempFile,
    hash: Context,
}

impl FileUpload {
    fn append(mut self, vault: &Vault, piece: &[u8]) -> Result<Self, BackupError> {
        self.hash.update(piece);
        self.output.as_file().write_all(piece).map_err(|why| vault.storage.error(&why))?;
        Ok(self)
    }
}

async fn on_disk<T: Send + 'static>(
    vault: Vault,
    work: impl FnOnce(&Vault) -> Result<T, BackupError> + Send + 'static,
) -> Result<T, KeeperRefusal> {
    Ok(spawn_blocking(move || work(&vault)).await.unwrap_or(Err(BackupError::Stopped))?)
}

fn digest_of(path: &std::path::Path) -> io::Result<Digest> {
    let mut file = File::open(path)?;
    let mut hash = Context::new(&SHA256);
    let mut piece = vec![0; PIECE_BYTES as usize];
    loop {
        match file.read(&mut piece)? {
            0 => return Ok(hash.finish()),
            length => hash.update(&piece[..length]),
        }
    }
}
