//! `add` and `get` for who is another user than the node: the caller reads and writes its files itself, and chunks travel
//! between the two. The node then touches nothing on a caller's word.

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{FutureExt as _, StreamExt as _, future::ready, stream};
use p2p_protocol::{Chunk, Cid, PeerId, seal::ContentKey};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::Instant,
};

use super::{
    Answering, Call, Verb,
    add::{check, conclude, wish},
    earlier::Before,
    one,
};
use crate::{
    error::Error,
    front::api::answer::Piece,
    node::Node,
    report::{AddOptions, Added},
    service::{fetch::ChunkSource, inspect::fetch_error},
};

/// Chunks that are looked for at once for one caller.
const AT_ONCE: usize = 64;

/// `add PATH`, read by the caller, whose chunks follow (`service/ingest/sent.rs`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AddSentRequest {
    /// As the caller wrote it.
    pub shown: String,
    /// What it is called.
    pub label: String,
    /// How; it was cut and encrypted already.
    pub options: AddOptions,
    /// What opens it, where it is encrypted: 32 bytes.
    pub key: Option<[u8; 32]>,
}

impl Verb for AddSentRequest {
    const PATH: &'static str = "add-sent";
    const SENDS_CONTENT: bool = true;
    type Answer = Added;

    fn answer(self, node: Node, call: Call) -> Answering<Added> {
        let Self { shown, label, mut options, key } = self;
        let Some(content) = call.content else { return ready(Err(Error::failed("nothing was sent"))).boxed() };
        async move {
            let (rooms, began) = (node.rooms(), Instant::now());
            check(rooms, &mut options)?;
            let key = key.map(ContentKey::new);
            let ingested = {
                let before = Before::continued(&node, options.name.as_deref(), key.as_ref());
                rooms.ingest.add_sent(content, &shown, wish(rooms, &options), &before, &call.progress).await?
            };
            Ok(one(conclude(rooms, ingested, (key, &node.membership()), &options, label, shown, began).await?))
        }
        .boxed()
    }
}

/// `get REF`, written by the caller, who sends which chunks it wants next: `[length u8][CID][bytes u64 LE]` each.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenRequest {
    /// What.
    pub reference: String,
    /// The newest version of the name, asked of a majority.
    pub fresh: bool,
}

/// What is behind the reference: the first record of the answer, as JSON. The others are [`Given`], the first of them the
/// root.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Opened {
    /// What to call it.
    pub label: String,
    /// The address that it is kept under.
    pub root: String,
    /// Content bytes, as far as they are known.
    pub stated_bytes: Option<u64>,
    /// The daemon decrypts the chunks, so that their bytes do not match their addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub decrypted: bool,
}

/// A chunk, by the number of the question: `[number u32 LE][length u8][CID][length u8][peer][bytes]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Given {
    /// The root is 0.
    pub number: u32,
    /// What was asked for. Of what is encrypted, the hash is not that of these bytes.
    pub cid: Cid,
    /// Who had it.
    pub from: PeerId,
    /// What is in it.
    pub bytes: Bytes,
}

impl Given {
    fn encode(number: u32, chunk: &Chunk, from: PeerId) -> [Piece; 2] {
        let (cid, from) = (chunk.cid().to_bytes(), from.to_bytes());
        let mut head = BytesMut::new();
        // Both are under a hundred bytes, and a chunk has 2 MiB at the most.
        head.put_u32_le((4 + 1 + cid.len() + 1 + from.len() + chunk.len()) as u32);
        head.put_u32_le(number);
        for part in [&cid[..], &from] {
            head.put_u8(part.len() as u8);
            head.extend_from_slice(part);
        }
        [Piece(head.freeze()), Piece(chunk.bytes().clone())]
    }

    /// Reads a record.
    pub fn decode(record: &Bytes) -> Option<Self> {
        fn part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
            let (length, rest) = bytes.split_first()?;
            rest.split_at_checked(usize::from(*length))
        }
        let (number, rest) = record.split_first_chunk()?;
        let (cid, rest) = part(rest)?;
        let (from, bytes) = part(rest)?;
        Some(Self {
            number: u32::from_le_bytes(*number),
            cid: Cid::from_bytes(cid).ok()?,
            from: PeerId::from_bytes(from).ok()?,
            bytes: record.slice_ref(bytes),
        })
    }
}

/// A question for a chunk.
pub fn question(cid: &Cid, bytes: u64) -> Bytes {
    let cid = cid.to_bytes();
    let mut out = BytesMut::new();
    out.put_u8(cid.len() as u8);
    out.extend_from_slice(&cid);
    out.put_u64_le(bytes);
    out.freeze()
}

/// The next one; `None`: the caller has all that it wants.
async fn asked(content: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<(Cid, u64)>> {
    let Ok(length) = content.read_u8().await else { return Ok(None) };
    let mut cid = vec![0; usize::from(length)];
    content.read_exact(&mut cid).await?;
    let bytes = content.read_u64_le().await?;
    let cid = Cid::from_bytes(&cid).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why.to_string()))?;
    Ok(Some((cid, bytes)))
}

impl Verb for OpenRequest {
    const PATH: &'static str = "open";
    const SENDS_CONTENT: bool = true;
    type Answer = Piece;

    fn answer(self, node: Node, call: Call) -> Answering<Piece> {
        let Self { reference, fresh } = self;
        let Some(content) = call.content else { return ready(Err(Error::failed("nothing was sent"))).boxed() };
        async move {
            if fresh {
                node.rooms().inspect.freshen(&reference).await?;
            }
            let found = node.rooms().inspect.resolve(&reference).await?;
            let opened = Opened {
                label: found.label.clone(),
                root: found.source.kept_as(*found.chunk.cid()).to_string(),
                stated_bytes: found.node().file_size().or(found.stated_bytes),
                decrypted: found.source.opens(),
            };
            let opened = serde_json::to_vec(&opened).map_err(|why| Error::failed(why.to_string()))?;
            let mut first = BytesMut::new();
            first.put_u32_le(opened.len() as u32);
            first.extend_from_slice(&opened);
            let [head, root] = Given::encode(0, &found.chunk, found.from);
            let first = stream::iter([Piece(first.freeze()), head, root].map(Ok));

            let questions = stream::unfold(Some(content), |content| async move {
                let mut content = content?;
                match asked(&mut content).await {
                    Ok(question) => Some((Ok(question?), Some(content))),
                    Err(why) => Some((Err(Error::failed(format!("A question cannot be read: {why}"))), None)),
                }
            });
            let (source, window) = (found.source, node.rooms().export.window());
            let answers = questions.enumerate().map(move |(at, question)| {
                let (source, reference, window) = (source.clone(), reference.clone(), window.clone());
                async move {
                    let (cid, bytes) = question?;
                    let _lease = window.acquire(bytes).await;
                    let given = ChunkSource::chunk(&source, cid, bytes).await;
                    let (chunk, from) = given.map_err(|why| Error::from(fetch_error(&reference, &why)))?;
                    Ok(Given::encode(at as u32 + 1, &chunk, from))
                }
            });
            let answers = answers.buffer_unordered(AT_ONCE).flat_map(|answer| match answer {
                Ok(pieces) => stream::iter(pieces.map(Ok)).left_stream(),
                Err(why) => stream::once(ready(Err(why))).right_stream(),
            });
            Ok(first.chain(answers).boxed())
        }
        .boxed()
    }
}
