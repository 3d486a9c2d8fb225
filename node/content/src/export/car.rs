//! Streams all or part of a DAG as a CAR in traversal order, with bounded read-ahead. Nothing is stored.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_util::lock;
use p2p_protocol::{
    Chunk, Cid, Codec, MAX_CHUNK_BYTES, SpelledCid, car,
    dag::{ChunkChildren, ChunkVisit, DagScope, VisitedChunks, v0_links},
};

use super::{ExportError, Result, cat::PIECE_BYTES};
use crate::{
    attributes::in_car::ModeTree,
    inspect::{ReadError, ResolvedNode, dag_error, fetch_error},
    walk::{NODE_BYTES, SLACK_BYTES, TreeWalker, WalkStep, WalkedStep},
};

/// Selects the chunks that a CAR contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CarOptions {
    /// Part of the DAG below the resolved node.
    pub scope: DagScope,
    /// Whether to include the chunks on the path from the reference's root to the resolved node.
    pub include_path: bool,
    /// Whether to repeat a chunk each time it occurs in the DAG.
    pub repeats: bool,
    /// Whether to append the version's recorded modes, if some entry is private.
    pub keeps_modes: bool,
}

impl CarOptions {
    /// The whole DAG with its modes, each chunk once.
    pub const ALL: Self = Self { scope: DagScope::All, include_path: false, repeats: false, keeps_modes: true };
}

struct CarExport<S> {
    source: S,
    reference: String,
    /// The resolved node, which is not fetched again.
    root: Chunk,
    /// The chunks that the CAR has so far, unless it repeats chunks.
    written: Option<Mutex<VisitedChunks>>,
}

struct CarStep<S> {
    reader: Arc<CarExport<S>>,
    visit: ChunkVisit,
    /// The CID as the parent links to it.
    label: SpelledCid,
    expected_bytes: u64,
}

impl<S> CarStep<S> {
    fn all(reader: &Arc<CarExport<S>>, visits: Vec<ChunkVisit>, is_v0: impl Fn(&Cid) -> bool) -> Vec<Self> {
        let step = |visit: ChunkVisit| {
            let most = if visit.cid.codec == Codec::Raw { MAX_CHUNK_BYTES as u64 } else { NODE_BYTES };
            let label = SpelledCid::v0_if(visit.cid, is_v0(&visit.cid));
            Self { reader: reader.clone(), visit, label, expected_bytes: visit.tsize.min(most) }
        };
        visits.into_iter().map(step).collect()
    }
}

impl<S: ChunkSource> WalkStep for CarStep<S> {
    /// A chunk, its label, and whether all its descendants follow.
    type Item = Result<(Chunk, SpelledCid, bool), ReadError>;

    fn expected_bytes(&self) -> u64 {
        self.expected_bytes
    }

    async fn read(self, _: u64) -> WalkedStep<Self> {
        let CarExport { source, reference, root, written } = &*self.reader;
        let cid = self.visit.cid;
        if written.as_ref().is_some_and(|written| lock(written).has_all_of(&cid)) {
            return WalkedStep::replaced_by(Vec::new());
        }
        let chunk = match cid == *root.cid() {
            true => root.clone(),
            false => match source.chunk(cid, self.expected_bytes).await {
                Ok((chunk, _)) => chunk,
                Err(why) => return WalkedStep::last(Err(fetch_error(reference, &why))),
            },
        };
        let held_bytes = chunk.len() as u64;
        if held_bytes > self.expected_bytes.max(SLACK_BYTES) {
            return WalkedStep::replaced_by(vec![Self { expected_bytes: held_bytes, ..self }]);
        }
        match self.visit.children(&chunk) {
            Ok(ChunkChildren { visits, is_whole }) => {
                let old_style = v0_links(&chunk);
                let children = Self::all(&self.reader, visits, |child| old_style.contains(child));
                WalkedStep { item: Some(Ok((chunk, self.label, is_whole))), held_bytes, children }
            }
            Err(why) => WalkedStep::last(Err(dag_error(reference, why))),
        }
    }
}

/// Streams resolved content as a CAR.
pub(super) fn stream<S: ChunkSource>(
    resolved: ResolvedNode<S>,
    reference: &str,
    options: CarOptions,
    walker: &TreeWalker,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    if resolved.source.decrypts() {
        return Err(ExportError::Sealed(reference.to_owned()));
    }
    let root = *resolved.chunk.cid();
    let path = if options.include_path { &resolved.path_chunks[..] } else { &[] };
    let tops = ChunkVisit::tops(path, root, options.scope);
    let reader = Arc::new(CarExport {
        source: resolved.source,
        reference: reference.to_owned(),
        root: resolved.chunk,
        written: (!options.repeats).then(Mutex::default),
    });
    let attributes = if options.keeps_modes { resolved.attributes } else { None };
    let modes = stream::iter(attributes.map(|attributes| (reader.clone(), attributes, resolved.path))).then(
        move |(reader, attributes, path)| async move {
            let blocks = ModeTree::blocks_for(&reader.source, root, attributes, &path, &reader.reference).await?;
            let pieces =
                blocks.into_iter().flat_map(|chunk| block_pieces(&chunk, SpelledCid::v0_if(*chunk.cid(), false)));
            Result::<_>::Ok(stream::iter(pieces).map(Result::<_>::Ok))
        },
    );
    // No link spells the root, so it keeps the version in which it was asked for.
    let is_v0 = reference.starts_with("Qm");
    let blocks = walker.walk(CarStep::all(&reader, tops, |_| is_v0)).map(move |visited| {
        let (chunk, label, is_whole) = visited??;
        let is_new = reader.written.as_ref().is_none_or(|written| lock(written).insert(chunk.cid(), is_whole));
        let pieces = if is_new { block_pieces(&chunk, label) } else { Vec::new() };
        Result::<_>::Ok(stream::iter(pieces).map(Result::<_>::Ok))
    });
    let header = car::spelled_header(&[SpelledCid::v0_if(root, is_v0)]);
    let pieces = stream::iter([Ok(header.into())]).chain(blocks.try_flatten()).chain(modes.try_flatten()).boxed();
    // The stream ends after an error.
    let until_error =
        stream::try_unfold(pieces, async |mut pieces| Ok(pieces.try_next().await?.map(|it| (it, pieces))));
    Ok(until_error.boxed())
}

fn block_pieces(chunk: &Chunk, label: SpelledCid) -> Vec<Bytes> {
    let content = chunk.bytes().chunks(PIECE_BYTES).map(|piece| chunk.bytes().slice_ref(piece));
    [car::spelled_prefix(label, chunk.len() as u64).into()].into_iter().chain(content).collect()
}
