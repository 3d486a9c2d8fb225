//! Ingests individual files that a caller opens one after another, without building a directory tree.

use std::{
    fs::File,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_node_cluster::copies::replicate::{ReplicationOptions, UploadPace};
use p2p_node_platform::FileHandle as _;
use p2p_node_util::{blocking::BlockingPool, boxed, io_reason::reason, lock, progress::JobProgress};
use p2p_protocol::{
    Chunk, Cid, Codec,
    catalogue::ContentKind,
    chunker::{Chunker, ChunkerKind},
    dag::{DagLink, DagProfile, FileMetadata},
};
use tokio::sync::watch;

use super::{
    BatchReader, IngestBatch, IngestChunkSet, IngestService, NoPreviousVersion, PreviousVersion, ReaderOutcome, Result,
    SentCopies, finish, new_chunker,
    open_file::{FileReadStep, KEEPS_CHANGING, OpenFile},
    store_error, submit_content,
};

/// Files up to this size are stored inline in their root node, as one chunk instead of two. The limit is small because
/// a directory listing reads every root, and because identical files with different mtimes do not share a root.
pub const MAX_INLINE_BYTES: u64 = 4096;

/// A file that has been read.
#[derive(Debug)]
pub struct FedFile {
    /// The link to the file's root, built without mtime or mode.
    pub link: DagLink,
    /// The root CID that the file would have with the standard chunker.
    pub standard_root: Cid,
    /// The BLAKE3 hash of its bytes.
    pub digest: [u8; 32],
    /// The file's content, if the feed must embed it in the root node that it builds. In that case nothing is stored at
    /// `link`.
    pub inline: Option<Bytes>,
}

/// Supplies the files to ingest, and builds the nodes that link to them. Chunks that a method pushes to `made` are
/// stored too. Every method may block.
pub trait FileFeed: Send {
    /// Performs one unit of work, and may return the next file to read. The returned name is shown in progress reports.
    fn step(&mut self, made: &mut Vec<Chunk>) -> Option<(String, File)>;
    /// Receives the result of reading the file that `step` last returned, or the reason why it could not be read.
    fn take(&mut self, read: Result<FedFile, String>, made: &mut Vec<Chunk>);
    /// Returns whether no step is left, and no file is being read.
    fn is_done(&self) -> bool;
}

struct FeedReader {
    feed: Arc<Mutex<dyn FileFeed>>,
    chunker: Chunker,
    inlines: bool,
    profile: DagProfile,
    file: Option<OpenFile>,
}

impl FeedReader {
    fn read(&mut self) -> IngestBatch {
        let mut batch = IngestBatch::default();
        let mut feed = lock(&self.feed);
        while !feed.is_done() && !batch.is_full(self.file.as_ref().map_or((0, 0), OpenFile::pending)) {
            let mut made = Vec::new();
            if let Some(mut file) = self.file.take() {
                match file.step(&mut self.chunker, &mut batch) {
                    FileReadStep::More => self.file = Some(file),
                    FileReadStep::Done(link) => {
                        let is_inline = self.inlines && (1..=MAX_INLINE_BYTES).contains(&link.size);
                        let inline =
                            batch.chunks.pop_if(|leaf| is_inline && *leaf.cid() == link.cid).map(Chunk::into_bytes);
                        let standard_root = file.standard_root.map_or(link.cid, |root| root.finish());
                        let digest = file.digest.unwrap_or_default().finalize().into();
                        feed.take(Ok(FedFile { link, standard_root, digest, inline }), &mut made)
                    }
                    FileReadStep::Changed => feed.take(Err(KEEPS_CHANGING.to_owned()), &mut made),
                    FileReadStep::Failed(why) => feed.take(Err(why), &mut made),
                }
            } else if let Some((name, file)) = feed.step(&mut made) {
                match file.status() {
                    Ok(status) => {
                        let file = OpenFile::new(name, file, status, FileMetadata::default(), self.profile.clone());
                        let file = self.file.insert(file);
                        file.digest = Some(Box::default());
                        file.waits_for_writer = true;
                    }
                    Err(why) => feed.take(Err(reason(&why)), &mut made),
                }
            }
            made.into_iter().for_each(|chunk| batch.push(chunk));
        }
        self.file.iter_mut().for_each(|file| file.flush(&mut batch));
        batch
    }
}

impl BatchReader for FeedReader {
    async fn next(mut self, blocking: BlockingPool) -> Result<(Self, IngestBatch)> {
        let step = move || {
            let batch = self.read();
            (self, batch)
        };
        Ok(blocking.run(step).await?)
    }

    fn done(&self) -> bool {
        lock(&self.feed).is_done()
    }

    fn current(&self) -> Option<String> {
        self.file.as_ref().map(|file| file.name.clone())
    }

    /// Returns the outcome of an empty file, because the feed has already received the real roots.
    fn outcome(self) -> Result<ReaderOutcome> {
        Ok(ReaderOutcome::complete(DagLink { cid: Cid::of(Codec::Raw, &[]), size: 0, tsize: 0 }, ContentKind::File))
    }
}

impl IngestService {
    /// Stores the files of `feed`. `shown` names them in messages. If `replication` is `None`, they are only hashed. If
    /// `cuts` is the adaptive chunker, small files are stored [inline](FedFile::inline).
    ///
    /// # Errors
    /// Fails if the store fails. An unreadable file is reported to the feed instead.
    #[boxed]
    pub async fn stage_files(
        &self,
        feed: Arc<Mutex<dyn FileFeed>>,
        shown: &str,
        (profile, cuts): (DagProfile, ChunkerKind),
        replication: Option<ReplicationOptions>,
        pace: Arc<UploadPace>,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<Option<SentCopies>> {
        let chunker = new_chunker(cuts, shown)?;
        let mut reader = FeedReader { feed, chunker, inlines: cuts == ChunkerKind::Adaptive, profile, file: None };
        let Some(replication) = replication else {
            while !reader.done() {
                let (next, batch) = reader.next(self.blocking.clone()).await?;
                progress.send_modify(|progress| progress.bytes += batch.bytes);
                reader = next;
            }
            return Ok(None);
        };
        self.replicate.check_disk().map_err(|why| store_error(shown, &why))?;
        let job = self.replicate.begin(replication).await.with_pace(pace).with_meter(progress);
        let context = (shown, &NoPreviousVersion as &dyn PreviousVersion);
        submit_content(reader, &job, IngestChunkSet::unused(), context, progress, &self.blocking).await?;
        Ok(SentCopies::of(&finish(job, shown, progress).await?))
    }
}
