//! `add` and `get` for a client that runs as another user. The client accesses its files itself and exchanges chunks
//! with the node, so the node never opens a path on its behalf.
//!
//! The node trusts the client to send the complete DAG. Convergent encryption is unavailable, because the node does not
//! share its secret with another user, and a `get` of encrypted content cannot resume.

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{StreamExt as _, future::ready, stream};
use p2p_node_content::inspect::fetch_error;
use p2p_node_daemon::{
    error::Error,
    node::LocalNode,
    report::{AddOptions, Added},
};
use p2p_node_vfs::{AddSource, ChunkSource, FetchError, folder_base::FolderId};
use p2p_protocol::{Chunk, Cid, PeerId, seal::ContentKey};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{ApiCommand, CommandContext, CommandResult, add::Adding, no_content, single_item};
use crate::encoding::ContentPiece;

/// Maximum concurrent chunk fetches per client.
const MAX_IN_FLIGHT: usize = 64;

/// Request for `add PATH`, with the files read by the client. The chunks are the request body.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForwardedAddRequest {
    /// The path as the user typed it.
    pub shown: String,
    /// The content's label, normally its file name.
    pub label: String,
    /// Options of the add. The client has already chunked and encrypted the content.
    pub options: AddOptions,
    /// The content key, if the content is encrypted.
    pub key: Option<[u8; 32]>,
    /// The folder or file that is added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<FolderId>,
}

impl ApiCommand for ForwardedAddRequest {
    const PATH: &'static str = "add-sent";
    const SENDS_CONTENT: bool = true;
    type Answer = Added;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<Added> {
        let Self { shown, label, options, key, folder } = self;
        let content = call.content.ok_or_else(no_content)?;
        let adding = Adding { node: &node, options: &options, label: &label, shown: &shown, folder };
        let source = AddSource::Forwarded(content, key.map(ContentKey::new));
        Ok(single_item(adding.run(source, &call.progress).await?))
    }
}

/// Request for `get REF`, with the files written by the client. The body streams chunk requests, each `[length
/// u8][CID][bytes u64 LE]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenRequest {
    /// Reference to the content.
    pub reference: String,
    /// Whether to ask a quorum for the newest version of the name.
    pub fresh: bool,
}

/// The first record of the response, as JSON. Each later record is a [`ServedChunk`], starting with the root.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenResponse {
    /// Default file name of the content.
    pub label: String,
    /// An identifier that is the same for all versions of the content. Absent if the content has no name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// The name and its encoded version, if the reference is a whole name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<(String, Vec<u8>)>,
    /// CID under which the root is stored.
    pub root: String,
    /// Content size in bytes, if known.
    pub stated_bytes: Option<u64>,
    /// The root of the version's attribute tree, and the path of the content in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<(String, Vec<String>)>,
    /// Whether the publisher is trusted to set more than the permission bits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trusted: bool,
    /// Whether the daemon decrypts the chunks, so that their bytes do not match their CIDs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub decrypted: bool,
}

/// The response to a chunk request: `[number u32 LE][length u8][CID][length u8][peer][bytes]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServedChunk {
    /// Sequence number of the request; 0 for the root.
    pub number: u32,
    /// The requested CID. For encrypted content it is not the hash of `bytes`.
    pub cid: Cid,
    /// The peer that supplied the chunk.
    pub from: PeerId,
    /// The chunk's content.
    pub bytes: Bytes,
}

impl ServedChunk {
    fn encode(number: u32, chunk: &Chunk, from: PeerId) -> [ContentPiece; 2] {
        let (cid, from) = (chunk.cid().to_bytes(), from.to_bytes());
        let mut head = BytesMut::new();
        // The casts are safe: both ids are under 100 bytes, and a chunk is at most 2 MiB.
        head.put_u32_le((4 + 1 + cid.len() + 1 + from.len() + chunk.len()) as u32);
        head.put_u32_le(number);
        for part in [&cid[..], &from] {
            head.put_u8(part.len() as u8);
            head.extend_from_slice(part);
        }
        [ContentPiece(head.freeze()), ContentPiece(chunk.bytes().clone())]
    }

    /// Decodes a record; `None` if it is malformed.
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

/// The response for a chunk that no reachable machine has: `[number u32 LE][asked u32 LE]`, which is shorter than any
/// [`ServedChunk`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MissingChunk {
    /// Sequence number of the request.
    pub number: u32,
    /// How many peers were asked.
    pub asked: u32,
}

impl MissingChunk {
    fn encode(self) -> [ContentPiece; 2] {
        let record = [self.number.to_le_bytes(), self.asked.to_le_bytes()].concat();
        let length = (record.len() as u32).to_le_bytes();
        [ContentPiece(Bytes::copy_from_slice(&length)), ContentPiece(record.into())]
    }

    /// Decodes a record; `None` if it is of another kind.
    pub fn decode(record: &[u8]) -> Option<Self> {
        let (number, asked) = record.split_first_chunk()?;
        Some(Self { number: u32::from_le_bytes(*number), asked: u32::from_le_bytes(asked.try_into().ok()?) })
    }
}

/// Encodes a request for a chunk.
pub fn encode_chunk_request(cid: &Cid, bytes: u64) -> Bytes {
    let cid = cid.to_bytes();
    let mut out = BytesMut::new();
    out.put_u8(cid.len() as u8);
    out.extend_from_slice(&cid);
    out.put_u64_le(bytes);
    out.freeze()
}

/// Reads the next chunk request; `None` when the client has finished.
async fn read_chunk_request(content: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<(Cid, u64)>> {
    let Ok(length) = content.read_u8().await else { return Ok(None) };
    let mut cid = vec![0; usize::from(length)];
    content.read_exact(&mut cid).await?;
    let bytes = content.read_u64_le().await?;
    let cid = Cid::from_bytes(&cid).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why.to_string()))?;
    Ok(Some((cid, bytes)))
}

impl ApiCommand for OpenRequest {
    const PATH: &'static str = "open";
    const SENDS_CONTENT: bool = true;
    type Answer = ContentPiece;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<ContentPiece> {
        let Self { reference, fresh } = self;
        let content = call.content.ok_or_else(no_content)?;
        let found = node.fs().resolve(&reference, fresh).await?.streaming();
        let opened = OpenResponse {
            label: found.label.clone(),
            origin: found.origin.clone(),
            base: found.base.as_ref().map(|(name, base)| (name.clone(), base.to_bytes())),
            root: found.source.stored_cid(*found.chunk.cid()).to_string(),
            stated_bytes: found.node().file_size().or(found.stated_bytes),
            attributes: found.attributes.map(|root| (root.to_string(), found.path.clone())),
            is_trusted: found.is_trusted,
            decrypted: found.source.decrypts(),
        };
        let opened = serde_json::to_vec(&opened).map_err(|why| Error::failed(why.to_string()))?;
        let mut first = BytesMut::new();
        first.put_u32_le(opened.len() as u32);
        first.extend_from_slice(&opened);
        let [head, root] = ServedChunk::encode(0, &found.chunk, found.from);
        let first = stream::iter([ContentPiece(first.freeze()), head, root].map(Ok));

        let requests = stream::unfold(Some(content), |content| async move {
            let mut content = content?;
            match read_chunk_request(&mut content).await {
                Ok(request) => Some((Ok(request?), Some(content))),
                Err(why) => Some((Err(Error::failed(format!("Cannot read a chunk request: {why}"))), None)),
            }
        });
        let (source, window) = (found.source, node.fs().read_ahead());
        let answers = requests.enumerate().map(move |(at, request)| {
            let (source, reference, window) = (source.clone(), reference.clone(), window.clone());
            async move {
                let (cid, bytes) = request?;
                let _lease = window.acquire(bytes).await;
                let number = at as u32 + 1;
                match ChunkSource::chunk(&source, cid, bytes).await {
                    Ok((chunk, from)) => Ok(ServedChunk::encode(number, &chunk, from)),
                    Err(FetchError::NotFound { asked, .. }) => {
                        Ok(MissingChunk { number, asked: asked as u32 }.encode())
                    }
                    Err(why) => Err(Error::from(fetch_error(&reference, &why))),
                }
            }
        });
        let answers = answers.buffer_unordered(MAX_IN_FLIGHT).flat_map(|answer| match answer {
            Ok(pieces) => stream::iter(pieces.map(Ok)).left_stream(),
            Err(why) => stream::once(ready(Err(why))).right_stream(),
        });
        Ok(first.chain(answers).boxed())
    }
}
