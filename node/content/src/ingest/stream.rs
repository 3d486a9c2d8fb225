//! Reads a byte stream of unknown length as one file.

use std::io;

use p2p_node_util::{blocking::BlockingPool, io_reason::reason};
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    chunker::Chunker,
    dag::{DagLink, DagProfile, FileAnnotation, FileMetadata},
};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{AddError, BatchReader, IngestBatch, ReadOptions, ReaderOutcome, Result, leaves::LeafHasher, new_chunker};

/// Creates a file's annotation. It is called after the last byte has been read, so that the annotation can include a
/// checksum.
pub type AnnotationMaker = Box<dyn FnOnce() -> FileAnnotation + Send>;

/// A stream of up to this size is hashed inline, which is faster than waking a thread.
const INLINE_BYTES: u64 = 32 << 10;

/// Reads a stream in batches.
pub(super) struct StreamReader {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    chunker: Chunker,
    profile: DagProfile,
    leaves: Option<LeafHasher>,
    root: Option<DagLink>,
    is_first_batch: bool,
    /// Creates the file's annotation, if any. The annotated root joins the last batch, so that a small file needs only
    /// one write to the store.
    pub(super) annotation: Option<AnnotationMaker>,
}

impl StreamReader {
    pub(super) fn new(reader: Box<dyn AsyncRead + Send + Unpin>, options: ReadOptions) -> Result<Self> {
        let profile = options.profile();
        let leaves = Some(LeafHasher::new(FileMetadata::default(), profile.clone()));
        let chunker = new_chunker(options.chunker, "-")?.starting_small();
        Ok(Self { reader, chunker, profile, leaves, root: None, is_first_batch: true, annotation: None })
    }
}

impl BatchReader for StreamReader {
    async fn next(mut self, blocking: BlockingPool) -> Result<(Self, IngestBatch)> {
        let mut leaves =
            self.leaves.take().unwrap_or_else(|| LeafHasher::new(FileMetadata::default(), self.profile.clone()));
        let mut ended = false;
        let mut batch = IngestBatch::default();
        while !ended && !batch.is_full(leaves.pending()) {
            let read = self.reader.read(self.chunker.spare()).await.map_err(|why| stream_error(&why))?;
            batch.bytes += read as u64;
            self.chunker.advance(read);
            while let Some(leaf) = self.chunker.next_chunk() {
                leaves.push(leaf);
            }
            ended = read == 0;
        }
        if ended {
            self.chunker.finish().into_iter().for_each(|leaf| leaves.push(leaf));
        }
        let is_small = ended && self.is_first_batch && batch.bytes <= INLINE_BYTES;
        self.is_first_batch = false;
        let step = move || {
            if ended {
                let mut link = leaves.finish(&mut batch);
                if let Some(annotation) = self.annotation.take() {
                    let too_long = || AddError::Stream("its properties are too long".to_owned());
                    let root;
                    (root, link) = annotation().wrap(link, &self.profile).ok_or_else(too_long)?;
                    batch.push(root);
                }
                self.root = Some(link);
            } else {
                leaves.flush(&mut batch);
                self.leaves = Some(leaves);
            }
            Ok((self, batch))
        };
        if is_small { step() } else { blocking.run(step).await? }
    }

    fn done(&self) -> bool {
        self.root.is_some()
    }

    fn outcome(self) -> Result<ReaderOutcome> {
        let root = self
            .root
            .ok_or_else(|| AddError::Failed { shown: "-".to_owned(), why: "it was not read completely".to_owned() })?;
        Ok(ReaderOutcome::complete(root, ContentKind::File))
    }
}

/// Computes the root CID of a file whose content is everything that `reader` yields. Blocks.
pub fn hash_only_stream(reader: &mut dyn io::Read, options: ReadOptions) -> Result<Cid> {
    let mut chunker = new_chunker(options.chunker, "-")?;
    let mut leaves = LeafHasher::new(FileMetadata::default(), options.profile());
    loop {
        match reader.read(chunker.spare()) {
            Ok(0) => break,
            Ok(read) => chunker.advance(read),
            Err(why) if why.kind() == io::ErrorKind::Interrupted => {}
            Err(why) => return Err(stream_error(&why)),
        }
        while let Some(leaf) = chunker.next_chunk() {
            leaves.push(leaf);
        }
        let mut batch = IngestBatch::default();
        if batch.is_full(leaves.pending()) {
            leaves.flush(&mut batch);
        }
    }
    chunker.finish().into_iter().for_each(|leaf| leaves.push(leaf));
    Ok(leaves.finish(&mut IngestBatch::default()).cid)
}

fn stream_error(why: &io::Error) -> AddError {
    AddError::Stream(reason(why))
}
