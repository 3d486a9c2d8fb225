//! Adds blobs to a repository: compresses and encrypts them, collects them in packs, and indexes the packs.

use std::{
    cell::RefCell,
    collections::{HashSet, VecDeque},
    num::NonZeroU32,
    sync::Mutex,
    thread::{Scope, ScopedJoinHandle},
};

use bytes::Bytes;
use p2p_node_util::lock;
use p2p_protocol::compression::may_compress;
use rustic_core::{DataId, Id, TreeId, repofile::SnapshotSummary};
use zstd_safe::CCtx;

use super::{
    cipher::COMPRESSED,
    packs::{NewPack, PackedBlob, WrittenPack},
    session::{IndexedRepository, PACK_BYTES, RepositorySession},
};
use crate::{
    error::{BackupError, Result},
    storage::files::RepositoryPart,
};

/// Maximum blobs in a pack, which bounds the size of its header.
const PACK_BLOBS: usize = 10_000;
/// An index file is written once this many blobs are unindexed, as in restic.
const INDEX_BLOBS: usize = 50_000;
/// Packs that are written at once, so that the link or the disk is busy while one of them is being synced.
const CONCURRENT_UPLOADS: usize = 2;
/// The zstd level of the chunks in the store. Their frames are reused unless the repository asks for more.
const STORED_LEVEL: i32 = 3;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
}

/// The content of a blob.
pub(crate) struct PlainBlob {
    pub(crate) bytes: Bytes,
    /// A zstd frame of the bytes, if one is at hand.
    pub(crate) frame: Option<Bytes>,
}

/// A blob's id, and its encrypted form unless the repository already has it.
pub(crate) struct SealedBlob {
    pub(crate) id: Id,
    new: Option<(PackedBlob, Bytes)>,
    plain_bytes: usize,
}

/// Prepares blobs, on any number of threads.
pub(crate) struct BlobSealer<'a> {
    session: &'a RepositorySession,
    repository: &'a IndexedRepository,
    /// `None` if the repository has no compression.
    level: Option<i32>,
    /// The blobs that are sealed but not in `repository`'s index, each with whether it is a tree.
    sealed: Mutex<HashSet<(Id, bool)>>,
}

impl<'a> BlobSealer<'a> {
    pub(crate) fn new(session: &'a RepositorySession, repository: &'a IndexedRepository) -> Result<Self> {
        let level = session.backend.outcome(repository.config().zstd())?;
        Ok(Self { session, repository, level, sealed: Mutex::default() })
    }

    /// Seals a blob. The result must be passed to a [`PackWriter`], because equal blobs are sealed only once.
    pub(crate) fn seal(&self, PlainBlob { bytes, frame }: PlainBlob, is_tree: bool) -> Result<SealedBlob> {
        let id = RepositoryPart::Data.file_for(&bytes).id;
        let is_indexed = match is_tree {
            true => self.repository.get_index_entry(&TreeId::from(id)).is_ok(),
            false => self.repository.get_index_entry(&DataId::from(id)).is_ok(),
        };
        if is_indexed || !lock(&self.sealed).insert((id, is_tree)) {
            return Ok(SealedBlob { id, new: None, plain_bytes: bytes.len() });
        }
        let frame = match frame {
            Some(stored) if self.level.is_some_and(|level| level <= STORED_LEVEL) => Some(stored),
            _ if may_compress(&bytes) => self.compress(&bytes)?,
            _ => None,
        };
        let payload = frame.as_ref().unwrap_or(&bytes);
        let sealed = self.session.cipher.seal(payload)?;
        if self.session.cipher.open(&sealed).is_none_or(|opened| opened != *payload) {
            return Err(corrupted());
        }
        let plain_length = frame.and_then(|_| NonZeroU32::new(bytes.len() as u32));
        Ok(SealedBlob { id, new: Some((PackedBlob::new(id, is_tree, plain_length), sealed)), plain_bytes: bytes.len() })
    }

    /// Returns a checked zstd frame of `bytes`, if the repository has compression and the frame is shorter.
    fn compress(&self, bytes: &[u8]) -> Result<Option<Bytes>> {
        let Some(level) = self.level else { return Ok(None) };
        // zstd fails if the frame does not fit.
        let mut frame = Vec::with_capacity(bytes.len());
        if COMPRESSOR.with_borrow_mut(|context| context.compress(&mut frame, bytes, level)).is_err() {
            return Ok(None);
        }
        let mut unpacked = Vec::with_capacity(bytes.len());
        if zstd_safe::decompress(&mut unpacked, &frame).is_err() || unpacked != bytes {
            return Err(corrupted());
        }
        Ok(Some(frame.into()))
    }
}

fn corrupted() -> BackupError {
    BackupError::Internal("data was corrupted in memory while it was encrypted; check this machine's RAM".to_owned())
}

/// Writes sealed blobs to the repository. Without [`finish`](Self::finish), some packs stay unindexed.
pub(crate) struct PackWriter<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    sealer: &'env BlobSealer<'env>,
    /// The open packs of file content and of trees, which restic keeps apart.
    open: [NewPack; 2],
    uploads: VecDeque<ScopedJoinHandle<'scope, Result<Option<WrittenPack>>>>,
    unindexed: Vec<WrittenPack>,
    summary: SnapshotSummary,
}

impl<'scope, 'env> PackWriter<'scope, 'env> {
    pub(crate) fn new(scope: &'scope Scope<'scope, 'env>, sealer: &'env BlobSealer<'env>) -> Self {
        let summary = SnapshotSummary::default();
        Self { scope, sealer, open: Default::default(), uploads: VecDeque::new(), unindexed: Vec::new(), summary }
    }

    pub(crate) fn add(&mut self, SealedBlob { new, plain_bytes, .. }: SealedBlob) -> Result<()> {
        let Some((blob, sealed)) = new else { return Ok(()) };
        *if blob.is_tree { &mut self.summary.tree_blobs } else { &mut self.summary.data_blobs } += 1;
        self.summary.data_added += plain_bytes as u64;
        self.summary.data_added_packed += sealed.len() as u64;
        let pack = &mut self.open[usize::from(blob.is_tree)];
        pack.add(&blob, &sealed);
        if pack.len() >= PACK_BYTES as usize || pack.blob_count() >= PACK_BLOBS {
            let full = std::mem::take(pack);
            self.upload(full)?;
        }
        Ok(())
    }

    fn upload(&mut self, pack: NewPack) -> Result<()> {
        self.await_uploads(CONCURRENT_UPLOADS - 1)?;
        let session = self.sealer.session;
        self.uploads.push_back(self.scope.spawn(move || pack.write(session)));
        if self.unindexed.iter().map(|pack| pack.blobs.len()).sum::<usize>() >= INDEX_BLOBS {
            self.write_index()?;
        }
        Ok(())
    }

    /// Waits until at most `remaining` packs are being written.
    fn await_uploads(&mut self, remaining: usize) -> Result<()> {
        while self.uploads.len() > remaining
            && let Some(upload) = self.uploads.pop_front()
        {
            self.unindexed.extend(upload.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(())
    }

    fn write_index(&mut self) -> Result<()> {
        #[derive(serde::Serialize)]
        struct NewIndex {
            packs: Vec<WrittenPack>,
        }
        if self.unindexed.is_empty() {
            return Ok(());
        }
        let session = self.sealer.session;
        let index = NewIndex { packs: std::mem::take(&mut self.unindexed) };
        let json = serde_json::to_vec(&index).map_err(|why| BackupError::Internal(why.to_string()))?;
        let plain = self.sealer.compress(&json)?.map_or(json, |frame| [&[COMPRESSED], &frame[..]].concat());
        let sealed = session.cipher.seal(&plain)?;
        session.storage().write(RepositoryPart::Index.file_for(&sealed), vec![sealed])
    }

    /// Writes and indexes the remaining blobs. Returns a summary of what was added.
    pub(crate) fn finish(mut self) -> Result<SnapshotSummary> {
        for pack in std::mem::take(&mut self.open) {
            self.upload(pack)?;
        }
        self.await_uploads(0)?;
        self.write_index()?;
        Ok(self.summary)
    }
}
