//! Imports a CAR file. It is spooled to a temporary file and verified before anything is stored, so a damaged or
//! incomplete CAR leaves nothing behind.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::BytesMut;
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchError};
use p2p_node_platform::PositionedIo as _;
use p2p_node_util::{
    blocking::{BlockingError, BlockingPool},
    boxed,
    io_reason::reason,
    progress::JobProgress,
};
use p2p_protocol::{
    Chunk, Cid, MAX_CHUNK_BYTES, PeerId, SpelledCid,
    car::{CarError, CarItem, CarReader},
    dag::DagLink,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    sync::watch::Sender,
};

use super::{
    attributes::in_car::ModeTree,
    ingest::CompleteDag,
    inspect::{ReadError, measure_dag},
};

/// Maximum blocks per CAR, at 24 bytes of memory each: two terabytes at the default chunk size.
const MAX_BLOCKS: usize = 2 << 20;
/// Bytes read before each parsing step.
const STEP_BYTES: usize = 4 << 20;
/// Maximum roots per CAR. Each becomes a catalogue entry.
const MAX_ROOTS: usize = 1024;

/// Failure to import a CAR. Nothing is stored.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum ImportError {
    #[error("cannot read {shown}: {why}")]
    Read { shown: String, why: String },
    #[error("cannot import {shown}: {why}")]
    Refused { shown: String, why: CarError },
    #[error("cannot import {shown}: it is damaged; block {cid} does not match its hash")]
    Damaged { shown: String, cid: Cid },
    #[error("cannot import {shown}: it is incomplete; block {cid} of {root} is missing")]
    Missing { shown: String, root: Cid, cid: Cid },
    #[error("cannot import {0}: it does not specify a root")]
    NoRoots(String),
    #[error("cannot import {shown}: it has over {most} {what}")]
    TooMany { shown: String, most: usize, what: &'static str },
    #[error("cannot import {shown}: the disk of the data directory is full ({why})")]
    Full { shown: String, why: String },
    #[error("cannot import {shown}: {why}")]
    Scratch { shown: String, why: String },
    #[error(transparent)]
    Dag(#[from] ReadError),
    #[error(transparent)]
    Blocking(#[from] BlockingError),
}

type Result<T, E = ImportError> = std::result::Result<T, E>;

/// Reads and verifies CAR files. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ImportService {
    local: PeerId,
    scratch: PathBuf,
    blocking: BlockingPool,
}

/// A CAR whose blocks all match their CIDs.
#[derive(Clone, Debug)]
pub struct VerifiedCar {
    /// The distinct roots, in header order.
    pub roots: Vec<SpelledCid>,
    shown: String,
    blocks: Arc<SpooledBlocks>,
    import: ImportService,
}

/// Verified blocks in an anonymous file, which is deleted on drop.
#[derive(Debug)]
pub struct SpooledBlocks {
    file: File,
    /// Block offsets, sorted by digest prefix.
    offsets: Vec<SpoolOffset>,
    /// The attribute trees that the CAR has for its roots.
    attributes: HashMap<Cid, Cid>,
}

/// The first 16 bytes of a digest, and the file offset of the length-prefixed block.
type SpoolOffset = ([u8; 16], u64);

fn digest_prefix(cid: &Cid) -> [u8; 16] {
    let mut prefix = [0; 16];
    prefix.copy_from_slice(&cid.hash.digest[..16]);
    prefix
}

/// Verifies the blocks of a CAR and writes them to a temporary file.
struct CarSpooler {
    shown: String,
    reader: CarReader,
    roots: Vec<SpelledCid>,
    file: io::BufWriter<File>,
    offsets: Vec<SpoolOffset>,
    attributes: HashMap<Cid, Cid>,
    end: u64,
}

impl ImportService {
    /// Creates the service. CARs are spooled to the directory `scratch`.
    pub fn new(local: PeerId, scratch: PathBuf, blocking: BlockingPool) -> Self {
        Self { local, scratch, blocking }
    }

    /// Reads and verifies the CAR in `content`. `shown` is its name in error messages. The spool file lives as long as
    /// the result. Cancel-safe.
    ///
    /// # Errors
    /// The input is not a CAR, is truncated or damaged, or has unsupported blocks; or the disk is full.
    pub async fn read(
        &self,
        mut content: impl AsyncRead + Send + Unpin,
        shown: &str,
        progress: &Sender<JobProgress>,
    ) -> Result<VerifiedCar> {
        let (named, scratch) = (shown.to_owned(), self.scratch.clone());
        let mut spooler = self.blocking.run(move || CarSpooler::new(named, &scratch)).await??;
        loop {
            let (mut bytes, mut ended) = (BytesMut::with_capacity(STEP_BYTES), false);
            while bytes.len() < STEP_BYTES && !ended {
                let read = content.read_buf(&mut bytes).await;
                ended = read.map_err(|why| ImportError::Read { shown: shown.to_owned(), why: reason(&why) })? == 0;
            }
            progress.send_modify(|now| now.bytes += bytes.len() as u64);
            spooler = self.blocking.run(move || spooler.push(&bytes).map(|()| spooler)).await??;
            if ended {
                break;
            }
        }
        let (roots, written) = self.blocking.run(move || spooler.finish()).await??;
        Ok(VerifiedCar { roots, shown: shown.to_owned(), blocks: Arc::new(written), import: self.clone() })
    }
}

impl VerifiedCar {
    /// Checks that the CAR contains the whole DAG at `root` and returns its kind and size.
    ///
    /// # Errors
    /// A block is missing or the DAG is invalid.
    #[boxed]
    pub async fn complete_dag(&self, root: Cid) -> Result<CompleteDag> {
        let mut missing = None;
        let leaf = |cid: Cid, _| {
            // The walk does not read raw leaves, so their presence is checked here.
            if missing.is_none() && self.blocks.offset(&cid).is_none() {
                missing = Some(cid);
            }
            Ok(())
        };
        let measured = measure_dag(self, root, &self.shown, leaf).await;
        let lacks = |cid| ImportError::Missing { shown: self.shown.clone(), root, cid };
        let (kind, size) = match (measured, missing) {
            (Err(ReadError::Missing { cid, .. }), _) | (Ok(_), Some(cid)) => return Err(lacks(cid)),
            (measured, _) => measured?,
        };
        let modes = match self.blocks.attributes.get(&root) {
            Some(attributes) => match ModeTree::read(self, *attributes, &self.shown).await {
                Err(ReadError::Missing { cid, .. }) => return Err(lacks(cid)),
                read => Some(read?),
            },
            None => None,
        };
        Ok(CompleteDag { link: DagLink { cid: root, size, tsize: size }, kind, shown: self.shown.clone(), modes })
    }

    /// Returns the verified blocks.
    pub fn blocks(&self) -> Arc<SpooledBlocks> {
        self.blocks.clone()
    }
}

impl CarSpooler {
    fn new(shown: String, scratch: &Path) -> Result<Self> {
        let file = std::fs::create_dir_all(scratch).and_then(|()| tempfile::tempfile_in(scratch));
        let file = file.map_err(|why| scratch_error(&shown, &why))?;
        let file = io::BufWriter::with_capacity(STEP_BYTES, file);
        Ok(Self {
            shown,
            reader: CarReader::default(),
            roots: Vec::new(),
            file,
            offsets: Vec::new(),
            attributes: HashMap::new(),
            end: 0,
        })
    }

    fn push(&mut self, bytes: &[u8]) -> Result<()> {
        self.reader.push(bytes);
        let refused = |shown: &str, why| ImportError::Refused { shown: shown.to_owned(), why };
        while let Some(part) = self.reader.next_item().map_err(|why| refused(&self.shown, why))? {
            match part {
                CarItem::Roots(roots) => {
                    for root in roots {
                        if self.roots.iter().all(|known| known.cid != root.cid) {
                            self.roots.push(root);
                        }
                        self.check_limit(self.roots.len(), MAX_ROOTS, "roots")?;
                    }
                    if self.roots.is_empty() {
                        return Err(ImportError::NoRoots(self.shown.clone()));
                    }
                }
                CarItem::Block(cid, bytes) => {
                    let chunk = Chunk::verify(cid, bytes);
                    let chunk = chunk.map_err(|_| ImportError::Damaged { shown: self.shown.clone(), cid })?;
                    self.check_limit(self.offsets.len() + 1, MAX_BLOCKS, "blocks")?;
                    let is_for_root = |(root, _): &(Cid, Cid)| self.roots.iter().any(|known| known.cid == *root);
                    self.attributes.extend(ModeTree::labelled_by(chunk.bytes()).filter(is_for_root));
                    self.offsets.push((digest_prefix(&cid), self.end));
                    // A chunk is at most 2 MiB, so the cast is lossless.
                    let length = (chunk.len() as u32).to_le_bytes();
                    let written = self.file.write_all(&length).and_then(|()| self.file.write_all(chunk.bytes()));
                    written.map_err(|why| scratch_error(&self.shown, &why))?;
                    self.end += (length.len() + chunk.len()) as u64;
                }
            }
        }
        Ok(())
    }

    fn check_limit(&self, count: usize, most: usize, what: &'static str) -> Result<()> {
        if count <= most { Ok(()) } else { Err(ImportError::TooMany { shown: self.shown.clone(), most, what }) }
    }

    fn finish(self) -> Result<(Vec<SpelledCid>, SpooledBlocks)> {
        let Self { shown, reader, roots, file, mut offsets, attributes, .. } = self;
        reader.finish().map_err(|why| ImportError::Refused { shown: shown.clone(), why })?;
        let file = file.into_inner().map_err(|why| scratch_error(&shown, why.error()))?;
        offsets.sort_unstable();
        offsets.dedup_by_key(|(prefix, _)| *prefix);
        Ok((roots, SpooledBlocks { file, offsets, attributes }))
    }
}

fn scratch_error(shown: &str, why: &io::Error) -> ImportError {
    let (shown, text) = (shown.to_owned(), reason(why));
    match why.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ImportError::Full { shown, why: text },
        _ => ImportError::Scratch { shown, why: text },
    }
}

impl SpooledBlocks {
    fn offset(&self, cid: &Cid) -> Option<u64> {
        let prefix = digest_prefix(cid);
        let at = self.offsets.binary_search_by_key(&prefix, |(prefix, _)| *prefix).ok()?;
        Some(self.offsets[at].1)
    }

    /// Reads and verifies a chunk. Blocks.
    pub(crate) fn read(&self, cid: &Cid) -> io::Result<Chunk> {
        let at = self.offset(cid).ok_or(io::ErrorKind::NotFound)?;
        let mut length = [0; 4];
        self.file.read_exact_at(&mut length, at)?;
        let mut bytes = vec![0; (u32::from_le_bytes(length) as usize).min(MAX_CHUNK_BYTES)];
        self.file.read_exact_at(&mut bytes, at + length.len() as u64)?;
        // The block was verified on arrival, but a `Chunk` can only be constructed by hashing.
        Chunk::verify(*cid, bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why.to_string()))
    }
}

impl ChunkSource for VerifiedCar {
    async fn chunk(&self, cid: Cid, _: u64) -> Result<(Chunk, PeerId), FetchError> {
        let blocks = self.blocks.clone();
        match self.import.blocking.run(move || blocks.read(&cid)).await.map_err(|_| FetchError::Stopped)? {
            Ok(chunk) => Ok((chunk, self.import.local)),
            Err(why) if why.kind() == io::ErrorKind::NotFound => Err(FetchError::NotFound { cid, asked: 0 }),
            Err(why) => Err(FetchError::Store(reason(&why))),
        }
    }
}
