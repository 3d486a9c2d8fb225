//! Reads a consistent snapshot of a file that may be changing.
//!
//! Only as many bytes are read as the file had when it was opened, so a log file may keep growing. A file that changed
//! during the read is read again. If two consecutive reads agree, the file had that content at some point between them.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _, Seek as _},
};

use bytes::Bytes;
use p2p_node_platform::{FileHandle as _, FileStatus, has_writer};
use p2p_node_util::{buffers::Buffer, io_reason::reason};
use p2p_protocol::{
    Cid, Codec,
    chunker::{Chunker, CutStyle},
    dag::{DagLink, DagProfile, FileMetadata},
};

use super::{
    IngestBatch,
    chunk_set::IngestMarker,
    leaves::LeafHasher,
    standard_root::{StandardRoot, has_small_cuts},
};

/// Maximum number of reads of a file that keeps changing.
const MAX_ATTEMPTS: usize = 4;

/// A file that is being read.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) name: String,
    file: File,
    /// The file's status at the start of this attempt.
    before: FileStatus,
    /// Whether to read the file again if it changes. Not set for a file that must be consistent with others, such as a
    /// database.
    pub(super) rereads: bool,
    /// Whether the read fails if a program truncates the file and starts rewriting it. A synced folder then waits for
    /// the program to finish.
    pub(super) waits_for_writer: bool,
    /// Hashes the bytes read in this attempt, if the caller asked for a digest.
    pub(super) digest: Option<Box<blake3::Hasher>>,
    /// Computes the root that the standard chunker would produce. Set only if `digest` is set and the file is split
    /// into smaller chunks.
    pub(super) standard_root: Option<Box<StandardRoot>>,
    /// The standard-size leaves in which the file was stored before. The file keeps these chunk boundaries unless its
    /// content turns out to have changed.
    pub(super) stored_leaves: Vec<Cid>,
    must_cut_anew: bool,
    /// Number of leaves produced so far in this attempt.
    leaf_count: usize,
    read: u64,
    leaves: LeafHasher,
    metadata: FileMetadata,
    profile: DagProfile,
    attempts: usize,
    /// The root computed by the previous attempt, if that attempt reached the end of the file.
    previous_root: Option<Cid>,
    /// Whether this attempt has already emitted chunks.
    emitted: bool,
}

/// Result of one read step.
pub(super) enum FileReadStep {
    /// There is more to read.
    More,
    /// The file was fully read.
    Done(DagLink),
    /// The file changed during the read, and `rereads` is not set.
    Changed,
    /// The file cannot be added, for this reason.
    Failed(String),
}

impl OpenFile {
    pub(super) fn new(
        name: String,
        file: File,
        before: FileStatus,
        metadata: FileMetadata,
        profile: DagProfile,
    ) -> Self {
        let leaves = LeafHasher::new(metadata, profile.clone());
        Self {
            name,
            file,
            before,
            rereads: true,
            waits_for_writer: false,
            digest: None,
            standard_root: None,
            stored_leaves: Vec::new(),
            must_cut_anew: false,
            leaf_count: 0,
            read: 0,
            leaves,
            metadata,
            profile,
            attempts: 1,
            previous_root: None,
            emitted: false,
        }
    }

    /// Content bytes.
    pub(super) fn size(&self) -> u64 {
        self.before.size
    }

    /// Returns the number and total bytes of leaves that are not hashed yet.
    pub(super) fn pending(&self) -> (usize, usize) {
        self.leaves.pending()
    }

    /// Emits the leaves read so far into `batch`.
    pub(super) fn flush(&mut self, batch: &mut IngestBatch) {
        if self.leaves.pending().0 > 0 && !self.emitted {
            self.emitted = true;
            batch.mark(IngestMarker::Begin);
        }
        self.leaves.flush(batch);
    }

    /// Reads the next piece of the file. `chunker` must be empty at the start of a file, and is left empty at its end.
    pub(super) fn step(&mut self, chunker: &mut Chunker, batch: &mut IngestBatch) -> FileReadStep {
        if self.must_cut_anew {
            drop(chunker.finish());
            batch.bytes = batch.bytes.saturating_sub(self.read);
            return self.restart(batch);
        }
        if self.read == 0 && !self.stored_leaves.is_empty() {
            chunker.set_style(CutStyle::Standard);
        }
        let left = self.before.size.saturating_sub(self.read);
        if left == 0 {
            return self.end(chunker, batch);
        }
        let whole = chunker.next_length().filter(|length| *length as u64 <= left);
        let read = match whole {
            // A whole chunk is read into a pooled buffer rather than the chunker's own, because allocating a buffer for
            // each chunk costs more than hashing it.
            Some(length) => fill(&mut self.file, Buffer::new(length)).map(|(buffer, read)| {
                self.digest.iter_mut().for_each(|digest| _ = digest.update(&buffer[..read]));
                if read == length {
                    self.push_leaf(buffer.freeze());
                } else {
                    // The file has shrunk, which `end` will detect. The push cannot fail, because the chunker has space
                    // for a partial chunk.
                    let _ = chunker.push(&buffer[..read]);
                }
                read
            }),
            None => {
                let spare = chunker.spare();
                let most = spare.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                let read = self.file.read(&mut spare[..most]);
                self.digest.iter_mut().zip(&read).for_each(|(digest, read)| _ = digest.update(&spare[..*read]));
                read.inspect(|read| chunker.advance(*read))
            }
        };
        match read {
            Ok(0) => self.end(chunker, batch),
            Ok(read) => {
                self.read += read as u64;
                batch.bytes += read as u64;
                while let Some(leaf) = chunker.next_chunk() {
                    self.push_leaf(leaf);
                }
                FileReadStep::More
            }
            Err(why) if why.kind() == ErrorKind::Interrupted => FileReadStep::More,
            Err(why) => {
                // Leftover bytes in the chunker must not leak into the next file.
                drop(chunker.finish());
                self.fail(reason(&why), batch)
            }
        }
    }

    fn push_leaf(&mut self, leaf: Bytes) {
        if self.leaf_count == 0 {
            if !self.stored_leaves.is_empty() && CutStyle::of(&leaf) == CutStyle::Standard {
                self.stored_leaves.clear();
            }
            let is_needed = self.digest.is_some() && has_small_cuts(self.size(), leaf.len() as u64);
            self.standard_root = is_needed.then(Box::default);
        }
        let stored = self.stored_leaves.get(self.leaf_count);
        self.must_cut_anew |= stored.is_some_and(|stored| *stored != Cid::of(Codec::Raw, &leaf));
        self.leaf_count += 1;
        if let Some(root) = &mut self.standard_root {
            root.update(&leaf);
        }
        if !self.must_cut_anew {
            self.leaves.push(leaf);
        }
    }

    /// Ends an attempt: accepts the file if it was stable, and otherwise restarts the read.
    fn end(&mut self, chunker: &mut Chunker, batch: &mut IngestBatch) -> FileReadStep {
        for leaf in chunker.finish() {
            self.push_leaf(leaf);
        }
        if self.must_cut_anew {
            return FileReadStep::More;
        }
        let after = match self.file.status() {
            Ok(status) => status,
            Err(why) => return self.fail(reason(&why), batch),
        };
        if self.before.size == 0 && after.size == 0 && self.file.read(&mut [0]).is_ok_and(|read| read > 0) {
            return self.fail(NO_LENGTH.to_owned(), batch);
        }
        let leaves = std::mem::replace(&mut self.leaves, LeafHasher::new(self.metadata, self.profile.clone()));
        let complete = self.read == self.before.size;
        if complete && self.before.has_same_content(&after) {
            let link = leaves.finish(batch);
            return self.accept(link, batch);
        }
        if !self.rereads {
            self.discard_emitted(batch);
            return FileReadStep::Changed;
        }
        if self.waits_for_writer && after.size < self.before.size && has_writer(&self.file) == Some(true) {
            return self.fail(BEING_REWRITTEN.to_owned(), batch);
        }
        let mut rest = IngestBatch::default();
        let link = leaves.finish(&mut rest);
        if complete && self.previous_root == Some(link.cid) {
            batch.append(rest);
            return self.accept(link, batch);
        }
        if self.attempts == MAX_ATTEMPTS {
            return self.fail(KEEPS_CHANGING.to_owned(), batch);
        }
        // If two reads differ, the file was rewritten rather than appended to, so its old length would truncate the new
        // content.
        let may_have_grown = complete && self.previous_root.is_none();
        let size = if may_have_grown { self.before.size.min(after.size) } else { after.size };
        self.before = FileStatus { size, ..after };
        self.previous_root = (complete && size == self.read).then_some(link.cid);
        self.attempts += 1;
        self.restart(batch)
    }

    fn restart(&mut self, batch: &mut IngestBatch) -> FileReadStep {
        if let Err(why) = self.file.rewind() {
            return self.fail(reason(&why), batch);
        }
        self.discard_emitted(batch);
        self.leaves = LeafHasher::new(self.metadata, self.profile.clone());
        self.digest.iter_mut().for_each(|digest| _ = digest.reset());
        self.standard_root = None;
        self.stored_leaves.clear();
        self.must_cut_anew = false;
        self.leaf_count = 0;
        self.read = 0;
        FileReadStep::More
    }

    fn accept(&mut self, link: DagLink, batch: &mut IngestBatch) -> FileReadStep {
        if self.emitted {
            batch.mark(IngestMarker::Keep);
        }
        FileReadStep::Done(link)
    }

    fn fail(&mut self, why: String, batch: &mut IngestBatch) -> FileReadStep {
        self.discard_emitted(batch);
        FileReadStep::Failed(why)
    }

    fn discard_emitted(&mut self, batch: &mut IngestBatch) {
        if std::mem::take(&mut self.emitted) {
            batch.mark(IngestMarker::Drop);
        }
    }
}

pub(super) const KEEPS_CHANGING: &str = "it keeps changing";
const BEING_REWRITTEN: &str = "a program has started rewriting it";
const NO_LENGTH: &str = "the system does not report its length; add its content through standard input";

/// Reads until the buffer is full or the file ends. Returns the buffer and the number of bytes read.
fn fill(file: &mut File, mut buffer: Buffer) -> io::Result<(Buffer, usize)> {
    let mut read = 0;
    while read < buffer.len() {
        match file.read(&mut buffer[read..]) {
            Ok(0) => break,
            Ok(more) => read += more,
            Err(why) if why.kind() == ErrorKind::Interrupted => {}
            Err(why) => return Err(why),
        }
    }
    Ok((buffer, read))
}

#[cfg(test)]
mod tests {
    use p2p_protocol::chunker::ChunkerKind;

    use super::*;

    /// Ingests a 3000-byte file that is overwritten with `content` after its first chunk has been read. Returns the
    /// ingested length.
    fn size_after_overwrite(content: &[u8]) -> u64 {
        let named = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&named, [1; 3000]).expect("it is ours");
        let (file, stat) = (named.reopen().expect("it is there"), named.as_file().status().expect("it is there"));
        let mut open = OpenFile::new(String::new(), file, stat, FileMetadata::default(), DagProfile::STANDARD);
        let mut chunker = Chunker::new(ChunkerKind::Fixed { bytes: 1024 }).expect("a valid size");
        let mut batch = IngestBatch::default();
        open.step(&mut chunker, &mut batch);
        std::fs::write(&named, content).expect("it is ours");
        loop {
            match open.step(&mut chunker, &mut batch) {
                FileReadStep::Changed => panic!("it is read again"),
                FileReadStep::More => {}
                FileReadStep::Done(link) => return link.size,
                FileReadStep::Failed(why) => panic!("{why}"),
            }
        }
    }

    #[test]
    fn grown_file_keeps_its_length_and_rewritten_file_is_reread() {
        assert_eq!(
            [size_after_overwrite(&[1; 5000]), size_after_overwrite(&[2; 5000]), size_after_overwrite(&[2; 2000])],
            [3000, 5000, 2000]
        );
    }
}
