//! Adds an existing DAG unchanged, without chunking it again.

use std::sync::Arc;

use p2p_node_util::{blocking::BlockingPool, io_reason::reason};
use p2p_protocol::{
    Codec,
    catalogue::ContentKind,
    dag::{ChunkWalker, DagError, DagLink, DagScope},
};

use super::{AddError, BatchReader, IngestBatch, ReaderOutcome, Result};
use crate::{attributes::in_car::ModeTree, import::SpooledBlocks};

/// Describes a complete DAG that is about to be added.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompleteDag {
    /// The root, content size and total chunk size.
    pub link: DagLink,
    /// Whether the content is a file, directory or symbolic link.
    pub kind: ContentKind,
    /// Name used in error messages.
    pub shown: String,
    pub(crate) modes: Option<ModeTree>,
}

/// Reads an existing DAG in batches.
pub(super) struct DagReader {
    blocks: Arc<SpooledBlocks>,
    dag: CompleteDag,
    walker: ChunkWalker,
    done: bool,
}

impl DagReader {
    pub(super) fn new(blocks: Arc<SpooledBlocks>, dag: CompleteDag) -> Self {
        let walker = ChunkWalker::new(&[], dag.link.cid, DagScope::All, false);
        Self { blocks, dag, walker, done: false }
    }

    fn read(&mut self, batch: &mut IngestBatch) -> Result<()> {
        while !batch.is_full((0, 0)) {
            let Some(wanted) = self.walker.next_step() else {
                match self.dag.modes.as_mut().and_then(|modes| modes.chunks.pop()) {
                    Some(chunk) => batch.push(chunk),
                    None => {
                        self.done = true;
                        break;
                    }
                }
                continue;
            };
            let chunk = self.blocks.read(&wanted.cid).map_err(|why| self.failed(reason(&why)))?;
            self.walker.supply(&chunk).map_err(|why: DagError| self.failed(why.to_string()))?;
            if wanted.cid.codec == Codec::Raw {
                batch.bytes += chunk.len() as u64;
            }
            batch.push(chunk);
        }
        Ok(())
    }

    fn failed(&self, why: String) -> AddError {
        AddError::Failed { shown: self.dag.shown.clone(), why }
    }
}

impl BatchReader for DagReader {
    async fn next(mut self, blocking: BlockingPool) -> Result<(Self, IngestBatch)> {
        let step = move || {
            let mut batch = IngestBatch::default();
            self.read(&mut batch).map(|()| (self, batch))
        };
        blocking.run(step).await?
    }

    fn done(&self) -> bool {
        self.done
    }

    fn total_bytes(&self) -> Option<u64> {
        Some(self.dag.link.size)
    }

    fn outcome(self) -> Result<ReaderOutcome> {
        let attributes = self.dag.modes.map(|modes| modes.root);
        Ok(ReaderOutcome { attributes, ..ReaderOutcome::complete(self.dag.link, self.dag.kind) })
    }
}
