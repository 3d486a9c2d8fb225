//! `add` and `get` where the daemon is another user's, such as a system service: this program reads and writes the files,
//! with the rights of whoever runs it.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::{Buf as _, Bytes, BytesMut};
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use p2p_protocol::{Chunk, Cid, PeerId, catalogue::Kind, dag::Link, seal::ContentKey};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::interval,
};

use super::{
    absolute,
    output::{one, warn_of_version},
    progress::Meter,
};
use crate::{
    error::{Error, Result},
    front::{
        api::client::{Client, Content},
        verbs::{
            add::read_options,
            earlier::{EarlierAnswer, EarlierRequest},
            remote::{AddSentRequest, Given, OpenRequest, Opened, question},
        },
    },
    report::{self, AddOptions, Added, Encryption, Got},
    service::{
        blocking::Blocking,
        distinct::Distinct,
        export::{GetOptions, write_out},
        fetch::{ChunkSource, FetchError},
        ingest::{Earlier, read_out},
        inspect::Resolved,
        progress::Progress,
        worker::Workers,
    },
};

/// Pieces and questions that wait for the daemon.
const WAITING: usize = 64;
/// How often it is shown how far a `get` is.
const SHOWN_EVERY: Duration = Duration::from_millis(200);

/// Reads a file or a tree here and sends its chunks.
pub(super) async fn add(
    client: &Client,
    path: &Path,
    shown: &str,
    options: &AddOptions,
    meter: &Meter,
) -> Result<Added> {
    let (name, encrypts) = (options.name.clone(), options.encrypt.is_some());
    let before = AskedBefore { client: client.clone(), name };
    let known = before.ask(Vec::new(), encrypts).await?;
    let key = match options.encrypt {
        None => None,
        Some(Encryption::Random) => Some(known.key.unwrap_or_else(rand::random::<[u8; 32]>)),
        Some(Encryption::Convergent) => {
            let text = "The daemon is another user's, and does not tell what makes equal files equal when encrypted";
            return Err(Error::refused(text).hint("leave =convergent out"));
        }
    };
    let mut read = read_options(options, known.keep_going);
    read.key = key.map(ContentKey::new);
    let label = absolute(path)?.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
    let request = AddSentRequest { shown: shown.to_owned(), label, options: options.clone(), key };

    let (pieces, taken) = mpsc::channel(WAITING);
    let (path, named, own_data) = (path.to_owned(), shown.to_owned(), client.data_dir().to_owned());
    let reading = tokio::task::spawn_blocking(move || {
        let send = |piece| pieces.blocking_send(Ok(piece)).is_ok();
        let outcome = read_out(&path, &named, read, &own_data, &before, send);
        if outcome.is_err() {
            // The daemon publishes nothing of what is broken off.
            let _gone = pieces.blocking_send(Err(std::io::Error::other("it could not be read")));
        }
        outcome
    });
    let answer = async {
        let answer = client.call_with(&request, received(taken)).await?;
        warn_of_version(answer.version_difference());
        one(answer, |now| meter.show(now)).await
    };
    let answer = answer.await;
    match reading.await {
        // What the daemon says then only follows from it.
        Ok(Err(why)) => Err(why.into()),
        Ok(Ok((skipped, notes))) => answer.map(|added| {
            let skipped = skipped.into_iter().map(report::Skipped::of).collect();
            Added { skipped, notes, ..added }
        }),
        Err(_) => answer,
    }
}

/// Whether the daemon's settings say `keep-going`; false if no daemon answers.
pub(super) async fn keeps_going(client: Client) -> bool {
    AskedBefore { client, name: None }.ask(Vec::new(), false).await.is_ok_and(|answer| answer.keep_going)
}

/// The version of a name that the daemon has.
struct AskedBefore {
    client: Client,
    name: Option<String>,
}

impl AskedBefore {
    async fn ask(&self, path: Vec<String>, key: bool) -> Result<EarlierAnswer> {
        one(self.client.call(&EarlierRequest { name: self.name.clone(), path, key }).await?, |_| {}).await
    }
}

impl Earlier for AskedBefore {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<(Link, Kind)>, String>> {
        let asked = self.ask(path, false);
        async move { asked.await.map(|answer| answer.entry?.link()).map_err(|why| why.to_string()) }.boxed()
    }

    fn list(&self, _: Cid, distinct: Distinct) -> BoxFuture<'_, Result<Distinct, String>> {
        // The daemon lists what it keeps.
        ready(Ok(distinct)).boxed()
    }
}

fn received<T: Send + 'static>(receiver: mpsc::Receiver<T>) -> impl futures::Stream<Item = T> + Send + 'static {
    stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) })
}

/// Has chunks sent, and writes them here.
pub(super) async fn get(client: &Client, options: GetOptions, fresh: bool, meter: &Meter) -> Result<Got> {
    let began = Instant::now();
    let (questions, asked) = mpsc::channel::<Bytes>(WAITING);
    let request = OpenRequest { reference: options.reference.clone(), fresh };
    let content = client.content_with(&request, received(asked).map(Ok)).await?;
    warn_of_version(content.version_difference());
    let mut records = Records { content, buffer: BytesMut::new() };
    let odd = || Error::failed("The daemon's answer cannot be read");
    let opened = records.next().await?.ok_or_else(odd)?;
    let opened: Opened = serde_json::from_slice(&opened).map_err(|_| odd())?;
    if opened.label.contains('/') || ["", ".", ".."].contains(&opened.label.as_str()) {
        return Err(odd());
    }
    let root = records.next().await?.and_then(|record| Given::decode(&record)).ok_or_else(odd)?;

    let shared = Arc::new(Shared { questions, state: Mutex::default() });
    let kept: Cid = opened.root.parse().map_err(|_| odd())?;
    let opens = opened.decrypted || root.cid != kept;
    let (chunk, from) = chunk_of(root, opens).map_err(|_| odd())?;
    let source = Remote { shared: shared.clone(), root: (*chunk.cid(), kept), opens };
    let found = Resolved::new(chunk, from, opened.label, opened.stated_bytes, source)
        .map_err(|why| Error::failed(format!("{} cannot be read: {why}", options.reference)))?;
    let answers = tokio::spawn(answer(records, shared.clone()));

    let workers = Workers::default();
    let (progress, now) = watch::channel(Progress::default());
    let (scratch, blocking) = (std::env::temp_dir(), Blocking::new(workers.layer()));
    let writing = write_out(found, options, &scratch, &progress, &blocking);
    let (mut writing, mut ticks) = (std::pin::pin!(writing), interval(SHOWN_EVERY));
    let written = loop {
        tokio::select! {
            written = &mut writing => break written,
            _ = ticks.tick() => meter.show(&report::Progress::of(&now.borrow())),
        }
    };
    answers.abort();
    // Why no more chunks came is what the daemon says.
    let written = written.map_err(|why| shared.state().failed.take().unwrap_or_else(|| why.into()))?;
    Ok(Got::of(written, began.elapsed(), BTreeMap::new()))
}

/// What the daemon sends, `[length u32 LE][bytes]` each.
struct Records {
    content: Content,
    buffer: BytesMut,
}

impl Records {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some((length, rest)) = self.buffer.split_first_chunk::<4>() {
                let length = u32::from_le_bytes(*length) as usize;
                if rest.len() >= length {
                    self.buffer.advance(4);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
                self.buffer.reserve(length + 4);
            }
            match self.content.next().await? {
                Some(piece) => self.buffer.extend_from_slice(&piece),
                None => return Ok(None),
            }
        }
    }
}

struct Shared {
    questions: mpsc::Sender<Bytes>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    asked: u32,
    waiting: HashMap<u32, oneshot::Sender<Given>>,
    ended: bool,
    failed: Option<Error>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Gives each answer to who asked, until there are no more.
async fn answer(mut records: Records, shared: Arc<Shared>) {
    let failed = loop {
        match records.next().await {
            Ok(Some(record)) => {
                if let Some(given) = Given::decode(&record)
                    && let Some(asker) = shared.state().waiting.remove(&given.number)
                {
                    // It may want it no more.
                    let _ = asker.send(given);
                }
            }
            Ok(None) => break None,
            Err(why) => break Some(why),
        }
    };
    let mut state = shared.state();
    (state.ended, state.failed) = (true, failed);
    state.waiting.clear();
}

/// Chunks by way of the daemon.
#[derive(Clone)]
struct Remote {
    shared: Arc<Shared>,
    /// The address of the root, and that under which it is kept.
    root: (Cid, Cid),
    /// It is encrypted, and the daemon decrypts it.
    opens: bool,
}

fn chunk_of(given: Given, opens: bool) -> Result<(Chunk, PeerId), FetchError> {
    let Given { cid, from, bytes, .. } = given;
    // The daemon has compared what is encrypted: open, its bytes have another hash.
    let chunk = if opens { Chunk::decrypted_by_daemon(cid, bytes) } else { Chunk::verify(cid, bytes) };
    chunk.map(|chunk| (chunk, from)).map_err(|why| FetchError::Store(format!("{cid}: {why}")))
}

impl ChunkSource for Remote {
    async fn chunk(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        let place = self.shared.questions.reserve().await.map_err(|_| FetchError::Stopped)?;
        let given = {
            let mut state = self.shared.state();
            if state.ended {
                return Err(FetchError::Stopped);
            }
            state.asked += 1;
            let (asker, given) = oneshot::channel();
            let number = state.asked;
            state.waiting.insert(number, asker);
            // Under the lock: they are numbered as they come.
            place.send(question(&cid, bytes));
            given
        };
        chunk_of(given.await.map_err(|_| FetchError::Stopped)?, self.opens)
    }

    fn kept_as(&self, cid: Cid) -> Cid {
        if cid == self.root.0 { self.root.1 } else { cid }
    }

    fn opens(&self) -> bool {
        self.opens
    }
}
