//! Reading one file so that what is kept is what it was at one time.
//!
//! A file is taken as long as it was when it was opened, so that a log may grow meanwhile. If anything else of it changed, it
//! is read again: what two readings in a row agree on stood there between them.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _, Seek as _},
};

use p2p_protocol::{
    Cid,
    chunker::Chunker,
    dag::{Link, Metadata, Profile},
};
use rustix::fs::Stat;

use super::{Batch, leaves::Leaves, listed::Mark, tree::stamp};
use crate::{buffers::Buffer, service::reason::reason};

/// How often a file is read that changes all the time.
const READINGS: usize = 4;

/// What makes a file or a directory the same one, and the same as before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    pub(super) device: u64,
    pub(super) inode: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stamp {
    pub(super) identity: Identity,
    pub(super) size: u64,
    pub(super) mtime: (i64, u32),
}

/// A file that is being read.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) name: String,
    file: File,
    /// As it was when this reading began.
    before: Stamp,
    read: u64,
    leaves: Leaves,
    metadata: Metadata,
    profile: Profile,
    readings: usize,
    /// What the reading before this one found, if it came to its end.
    last: Option<Cid>,
    /// Chunks of this reading were given out already.
    begun: bool,
}

/// How far a file is.
pub(super) enum Step {
    /// There is more to read.
    More,
    /// All of it was read.
    Whole(Link),
    /// It cannot be taken.
    Failed(String),
}

impl OpenFile {
    pub(super) fn new(name: String, file: File, stat: &Stat, metadata: Metadata, profile: Profile) -> Self {
        let leaves = Leaves::new(metadata, profile.clone());
        let before = stamp(stat);
        Self { name, file, before, read: 0, leaves, metadata, profile, readings: 1, last: None, begun: false }
    }

    /// Content bytes.
    pub(super) fn size(&self) -> u64 {
        self.before.size
    }

    /// How many leaves wait to be hashed, and their bytes.
    pub(super) fn waiting(&self) -> (usize, usize) {
        self.leaves.waiting()
    }

    /// Gives out what was read so far.
    pub(super) fn settle(&mut self, batch: &mut Batch) {
        if self.leaves.waiting().0 > 0 && !self.begun {
            self.begun = true;
            batch.mark(Mark::Begin);
        }
        self.leaves.settle(batch);
    }

    /// Reads the next piece. `chunker` is empty at the beginning of a file, and again at its end.
    pub(super) fn step(&mut self, chunker: &mut Chunker, batch: &mut Batch) -> Step {
        let left = self.before.size.saturating_sub(self.read);
        if left == 0 {
            return self.end(chunker, batch);
        }
        let whole = chunker.next_length().filter(|length| *length as u64 <= left);
        let read = match whole {
            // Not the chunker's own buffer: a new one for each chunk costs more than its hash.
            Some(length) => fill(&mut self.file, Buffer::new(length)).map(|(buffer, read)| {
                if read == length {
                    self.leaves.push(buffer.freeze());
                } else {
                    // The file has become shorter, which its end will tell. Less than a chunk has room.
                    let _ = chunker.push(&buffer[..read]);
                }
                read
            }),
            None => {
                let spare = chunker.spare();
                let most = spare.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                self.file.read(&mut spare[..most]).inspect(|read| chunker.advance(*read))
            }
        };
        match read {
            Ok(0) => self.end(chunker, batch),
            Ok(read) => {
                self.read += read as u64;
                batch.bytes += read as u64;
                while let Some(leaf) = chunker.next_chunk() {
                    self.leaves.push(leaf);
                }
                Step::More
            }
            Err(why) if why.kind() == ErrorKind::Interrupted => Step::More,
            Err(why) => {
                // The rest of its bytes must not become the next file's first.
                drop(chunker.finish());
                self.fail(reason(&why), batch)
            }
        }
    }

    /// Ends a reading: takes the file if it stands, else begins anew.
    fn end(&mut self, chunker: &mut Chunker, batch: &mut Batch) -> Step {
        for leaf in chunker.finish() {
            self.leaves.push(leaf);
        }
        let after = match rustix::fs::fstat(&self.file) {
            Ok(stat) => stamp(&stat),
            Err(why) => return self.fail(reason(&why.into()), batch),
        };
        if self.before.size == 0 && after.size == 0 && self.file.read(&mut [0]).is_ok_and(|read| read > 0) {
            return self.fail(NO_LENGTH.to_owned(), batch);
        }
        let leaves = std::mem::replace(&mut self.leaves, Leaves::new(self.metadata, self.profile.clone()));
        let complete = self.read == self.before.size;
        if complete && after == self.before {
            let link = leaves.finish(batch);
            return self.take(link, batch);
        }
        let mut rest = Batch::default();
        let link = leaves.finish(&mut rest);
        if complete && self.last == Some(link.cid) {
            batch.absorb(rest);
            return self.take(link, batch);
        }
        if self.readings == READINGS {
            return self.fail(CHANGES.to_owned(), batch);
        }
        if let Err(why) = self.file.rewind() {
            return self.fail(reason(&why), batch);
        }
        self.drop_begun(batch);
        // Two readings that differ mean that the file was rewritten: its old length would cut the new content off.
        let may_have_grown = complete && self.last.is_none();
        let size = if may_have_grown { self.before.size.min(after.size) } else { after.size };
        (self.before, self.read, self.last) =
            (Stamp { size, ..after }, 0, (complete && size == self.read).then_some(link.cid));
        self.readings += 1;
        Step::More
    }

    fn take(&mut self, link: Link, batch: &mut Batch) -> Step {
        if self.begun {
            batch.mark(Mark::Keep);
        }
        Step::Whole(link)
    }

    fn fail(&mut self, why: String, batch: &mut Batch) -> Step {
        self.drop_begun(batch);
        Step::Failed(why)
    }

    fn drop_begun(&mut self, batch: &mut Batch) {
        if std::mem::take(&mut self.begun) {
            batch.mark(Mark::Drop);
        }
    }
}

const CHANGES: &str = "it changes all the time";
const NO_LENGTH: &str = "the system does not say how long it is; add what it holds by way of standard input";

/// Reads until the buffer is full or the file ends; says how much is in it.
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

    /// The length that is taken of a file of 3000 ones which gets `content` after its first chunk was read.
    fn taken_after(content: &[u8]) -> u64 {
        let named = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&named, [1; 3000]).expect("it is ours");
        let (file, stat) = (named.reopen().expect("it is there"), rustix::fs::fstat(&named).expect("it is there"));
        let mut open = OpenFile::new(String::new(), file, &stat, Metadata::default(), Profile::STANDARD);
        let mut chunker = Chunker::new(ChunkerKind::Fixed { bytes: 1024 }).expect("a valid size");
        let mut batch = Batch::default();
        open.step(&mut chunker, &mut batch);
        std::fs::write(&named, content).expect("it is ours");
        loop {
            match open.step(&mut chunker, &mut batch) {
                Step::More => {}
                Step::Whole(link) => return link.size,
                Step::Failed(why) => panic!("{why}"),
            }
        }
    }

    #[test]
    fn a_file_that_grew_keeps_its_length_and_a_rewritten_one_is_taken_whole() {
        assert_eq!([taken_after(&[1; 5000]), taken_after(&[2; 5000]), taken_after(&[2; 2000])], [3000, 5000, 2000]);
    }
}
