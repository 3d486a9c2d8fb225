//! Converts the store of a data directory from format 1 (protocol/SPEC.md, "Format 1").
//!
//! Each segment is rewritten to a temporary file, synced, and renamed over the original. This needs disk space for one
//! segment and memory for one chunk. After an interruption, each segment's header shows whether it is done.
//!
//! Publications must be re-signed, which the store cannot do. They become records under [`PUBLICATIONS`].

mod reader;

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use p2p_protocol::catalogue::{Publication, format_1};

use self::reader::OldSegment;
use crate::{
    PUBLICATION_PREFIX, RecordKind, StoreError,
    disk::{Disk, DiskFile, WRITE_BYTES},
    index::{Index as _, sled::SledIndex},
    layout::StoreLayout,
    log::{io_error, write_error},
    record::{LogRecord, MAX_KEY_BYTES, MAX_VALUE_BYTES, SegmentSalt},
    segment::{self, SegmentHeader},
};

/// Key prefix of format 1 publications awaiting re-signing. The entry key (32 bytes) and version (8 bytes) follow.
pub const PUBLICATIONS: &[u8] = RecordKind::OldPublication.prefix().as_bytes();
/// Key prefix of the peers that the old index remembered; the peer id follows.
pub const PEERS: &[u8] = b"format-1/peer/";
/// Key of an empty marker record that exists until the node's first start after the conversion.
pub const UNSTARTED: &[u8] = b"format-1/unstarted";
/// Key of the conversion time, in Unix milliseconds (8 bytes). No chunk is freed while this record exists.
pub const CONVERTED: &[u8] = RecordKind::Converted.prefix().as_bytes();

/// Temporary file name of the segment being written.
const PARTIAL: &str = "converting";
/// Time between progress lines in the log.
const PROGRESS_EVERY: Duration = Duration::from_secs(30);

/// Returns the publication's key under [`PUBLICATIONS`].
pub fn publication_key(publication: &Publication) -> Bytes {
    [PUBLICATIONS, &publication.key().0, &publication.version.to_be_bytes()].concat().into()
}

/// Converts the directory, or finishes a conversion that was interrupted. The new index is built when the store opens.
pub(crate) fn convert(disk: &dyn Disk, layout: &StoreLayout, reserve_bytes: u64) -> Result<(), StoreError> {
    if disk.space(&layout.root).is_ok_and(|space| space.read_only) {
        return Err(StoreError::Unconverted);
    }
    check_space(disk, &layout.segments, reserve_bytes)?;
    tracing::info!(
        "Converting the data directory from format 1: all data is copied once and reindexed. \
         If this is interrupted, it resumes at the next start."
    );
    layout.mark_converting()?;
    let next = convert_segments(disk, &layout.segments)?;
    let (index, discarded) = (layout.root.join("index"), layout.root.join("index.aside"));
    let mut last = NewSegment::create(disk, &layout.segments, next)?;
    if disk.exists(&index) {
        match copy_from_index(&index, &mut last) {
            // The data was only a cache: peers are rediscovered and publish their entries again.
            Err(StoreError::Index(reason)) => tracing::warn!(%reason, "the index of format 1 cannot be read"),
            other => other?,
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    last.append(&LogRecord::Value(CONVERTED.into(), now.to_be_bytes().to_vec().into()))?;
    last.append(&LogRecord::Value(UNSTARTED.into(), Bytes::new()))?;
    last.finish()?;
    let discard = || {
        disk.remove_directory(&discarded)?;
        // The rename ensures that a half-deleted index is never opened.
        if disk.exists(&index) {
            disk.rename(&index, &discarded)?;
        }
        disk.sync_directory(&layout.root)?;
        disk.remove_directory(&discarded)
    };
    discard().map_err(|e| io_error("removing", &index, e))?;
    layout.mark_converted()
}

/// Fails unless the disk has space for a copy of the largest segment plus the store's reserve.
fn check_space(disk: &dyn Disk, directory: &Path, reserve_bytes: u64) -> Result<(), StoreError> {
    let partial = directory.join(PARTIAL);
    if disk.exists(&partial) {
        disk.remove(&partial).map_err(|e| io_error("removing", &partial, e))?;
    }
    let mut needed = reserve_bytes;
    for number in segment::numbers(disk, directory)? {
        let path = segment::path(directory, number);
        let length =
            disk.open(&path, false).and_then(|file| file.length()).map_err(|e| io_error("reading", &path, e))?;
        needed = needed.max(reserve_bytes + length);
    }
    let free = disk.space(directory).map_err(|e| io_error("reading", directory, e))?.free_bytes;
    if free < needed {
        return Err(StoreError::NoSpaceToConvert { needed, free });
    }
    Ok(())
}

/// Converts the segments that are still of format 1, and returns the next free number.
pub(crate) fn convert_segments(disk: &dyn Disk, directory: &Path) -> Result<u32, StoreError> {
    let numbers = segment::numbers(disk, directory)?;
    let mut logged = Instant::now();
    for (done, number) in numbers.iter().enumerate() {
        if logged.elapsed() >= PROGRESS_EVERY {
            tracing::info!("{} % of the data is converted", done * 100 / numbers.len());
            logged = Instant::now();
        }
        convert_segment(disk, directory, *number)?;
    }
    Ok(numbers.last().map_or(1, |last| last.saturating_add(1)))
}

fn convert_segment(disk: &dyn Disk, directory: &Path, number: u32) -> Result<(), StoreError> {
    let path = segment::path(directory, number);
    let reading = |error| io_error("reading", &path, error);
    let file = disk.open(&path, false).map_err(reading)?;
    let Some(mut old) = OldSegment::open(&*file, number).map_err(reading)? else {
        if !disk.exists(&segment::sidecar_path(directory, number)) {
            // The segment has neither format. Unless renamed, compaction could mistake it for empty.
            let aside = path.with_extension("unreadable");
            tracing::warn!(file = %aside.display(), "moving a data file aside because its header is damaged");
            disk.rename(&path, &aside).map_err(|e| io_error("moving", &path, e))?;
        }
        return Ok(());
    };
    let mut new = NewSegment::create(disk, directory, number)?;
    while let Some(record) = old.next_record().map_err(reading)? {
        match record {
            LogRecord::Value(key, value) if key.starts_with(PUBLICATION_PREFIX) => new.append_publication(&value)?,
            record => new.append(&record)?,
        }
    }
    if old.damaged_bytes > 0 {
        tracing::warn!(segment = %path.display(), bytes = old.damaged_bytes, "skipped damaged parts of a data file");
    }
    // Not every disk on Windows can replace a file that is open.
    drop(file);
    new.finish()
}

/// Copies what only the index of format 1 holds: remembered peers, and their publications.
fn copy_from_index(directory: &Path, into: &mut NewSegment<'_>) -> Result<(), StoreError> {
    // A tree's keys start with key space 6, the length of the tree's name, and the name. The end bound of each range is
    // the name with its last letter incremented.
    const PEER_TREE: &[u8] = b"\x06\x05peers";
    let index = SledIndex::open(directory)?;
    index.walk(PEER_TREE, b"\x06\x05peert", &mut |key, value| {
        let key = [PEERS, &key[PEER_TREE.len()..]].concat();
        if key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
            return Ok(());
        }
        into.append(&LogRecord::Value(key.into(), Bytes::copy_from_slice(value)))
    })?;
    index.walk(b"\x06\x09catalogue", b"\x06\x09cataloguf", &mut |_, value| into.append_publication(value))
}

/// A converted segment, which gets its final name once it is complete and synced.
struct NewSegment<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    number: u32,
    salt: SegmentSalt,
    partial: PathBuf,
    file: Arc<dyn DiskFile>,
    written: u64,
    /// Unwritten bytes: fewer than [`WRITE_BYTES`] plus one record.
    buffer: Vec<u8>,
}

impl<'a> NewSegment<'a> {
    fn create(disk: &'a dyn Disk, directory: &'a Path, number: u32) -> Result<Self, StoreError> {
        let (partial, salt) = (directory.join(PARTIAL), SegmentSalt(rand::random()));
        // Sync the directory before reusing the temporary name, because an interrupted run may have left its last
        // rename unsynced.
        let file = disk.sync_directory(directory).and_then(|()| disk.create(&partial));
        let file = file.map_err(|e| write_error(0, "creating", &partial, e))?;
        let buffer = SegmentHeader { salt, end: 0 }.encode(number);
        Ok(Self { disk, directory, number, salt, partial, file, written: 0, buffer })
    }

    fn append(&mut self, record: &LogRecord) -> Result<(), StoreError> {
        record.encode_header(self.salt, self.written + self.buffer.len() as u64, &mut self.buffer);
        record.body().iter().for_each(|part| self.buffer.extend_from_slice(part));
        if self.buffer.len() >= WRITE_BYTES {
            self.flush().map_err(|e| write_error(0, "writing", &self.partial, e))?;
        }
        Ok(())
    }

    /// Appends a publication under a key that includes its version. Format 1 stored all versions under one key, but its
    /// log still contains the older ones.
    fn append_publication(&mut self, signed_bytes: &[u8]) -> Result<(), StoreError> {
        let Some(publication) = format_1::decode(signed_bytes) else {
            tracing::warn!("skipping an unreadable catalogue entry of format 1");
            return Ok(());
        };
        self.append(&LogRecord::Value(publication_key(&publication), Bytes::copy_from_slice(signed_bytes)))
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut slices: Vec<_> = self.buffer.chunks(WRITE_BYTES).map(IoSlice::new).collect();
        self.file.write_at(&mut slices, self.written)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn finish(mut self) -> Result<(), StoreError> {
        let path = segment::path(self.directory, self.number);
        let mut replace = || {
            self.flush()?;
            self.file.sync()?;
            SegmentHeader { salt: self.salt, end: self.written }.write_sidecar(
                self.disk,
                self.directory,
                self.number,
            )?;
            self.disk.sync_directory(self.directory)?;
            self.disk.rename(&self.partial, &path)?;
            self.disk.sync_directory(self.directory)
        };
        replace().map_err(|e| write_error(0, "writing", &path, e))
    }
}

/// Deletes the temporary file after a failure.
impl Drop for NewSegment<'_> {
    fn drop(&mut self) {
        // A finished segment is already renamed. The next start removes any leftover.
        let _ = self.disk.remove(&self.partial);
    }
}
