//! The file of a folder's record: frames of changes, each whole or ignored (`SPEC.md`, "The record of a two-way
//! folder").

use std::io::{self, BufReader, Read as _, Write as _};

use p2p_node_platform::{Dir, FileHandle as _, FileStatus, PositionedIo as _, sync_file};

use super::record::RecordChange;

const FILE: &str = "record";
const NEW_FILE: &str = "record.new";
const MAGIC: &[u8; 16] = b"p2p-node sync 1\n";
/// A frame's length, and the start of its hash.
const HEADER_BYTES: usize = 16;
/// The size of the frames of a new file. It is also what a log may grow by before it counts as long.
const FRAME_BYTES: usize = 1 << 20;

/// Every method blocks.
#[derive(Default, Debug)]
pub(super) struct TwoWayLog {
    /// The changes since the last frame.
    unsaved: Vec<u8>,
    /// The file as this program left it, if there is one.
    status: Option<FileStatus>,
    /// Where the last whole frame ends.
    end: u64,
    /// Where the frames end that were written together, which an empty frame marks.
    base: u64,
}

fn header(changes: &[u8]) -> Vec<u8> {
    [&(changes.len() as u64).to_le_bytes(), &blake3::hash(changes).as_bytes()[..8]].concat()
}

fn damaged() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

impl TwoWayLog {
    /// Calls `apply` for each change. Fails with `InvalidData` if more than the last frame is damaged.
    pub(super) fn read(private: &Dir, mut apply: impl FnMut(RecordChange)) -> io::Result<Self> {
        let file = private.open_file(FILE)?;
        let status = file.status()?;
        let mut file = BufReader::new(file);
        let mut start = [0; HEADER_BYTES];
        file.read_exact(&mut start).ok().filter(|()| start == *MAGIC).ok_or_else(damaged)?;
        let mut log = Self { status: Some(status), end: MAGIC.len() as u64, ..Self::default() };
        while log.end + HEADER_BYTES as u64 <= status.size {
            file.read_exact(&mut start)?;
            let mut changes = Vec::new();
            (&mut file).take(start.first_chunk().copied().map_or(0, u64::from_le_bytes)).read_to_end(&mut changes)?;
            let end = log.end + (HEADER_BYTES + changes.len()) as u64;
            if header(&changes) != start {
                // A power cut can leave zeros in place of the last frame.
                if end < status.size && !changes.is_empty() {
                    return Err(damaged());
                }
                break;
            }
            let mut rest = &changes[..];
            while !rest.is_empty() {
                let (change, after) = postcard::take_from_bytes(rest).map_err(|_| damaged())?;
                apply(change);
                rest = after;
            }
            log.end = end;
            log.base = if changes.is_empty() { end } else { log.base };
        }
        if log.base == 0 { Err(damaged()) } else { Ok(log) }
    }

    /// Replaces the file.
    pub(super) fn write(private: &Dir, changes: impl Iterator<Item = RecordChange>) -> io::Result<Self> {
        let _absent = private.remove_file(NEW_FILE);
        let mut changes = changes.peekable();
        let mut log = Self::default();
        let written = private.create_file(NEW_FILE, 0o600).and_then(|mut file| {
            file.write_all(MAGIC)?;
            while let Some(change) = changes.next() {
                log.push(&change);
                if log.unsaved.len() >= FRAME_BYTES || changes.peek().is_none() {
                    file.write_all(&[header(&log.unsaved), std::mem::take(&mut log.unsaved)].concat())?;
                }
            }
            file.write_all(&header(&[]))?;
            sync_file(&file)
        });
        written.inspect_err(|_| drop(private.remove_file(NEW_FILE)))?;
        private.rename(NEW_FILE, private, FILE)?;
        private.sync()?;
        let status = private.status_of(FILE)?;
        Ok(Self { status: Some(status), end: status.size, base: status.size, ..log })
    }

    pub(super) fn push(&mut self, change: &RecordChange) {
        // Only a sequence of unknown length fails.
        self.unsaved.extend(postcard::to_allocvec(change).unwrap_or_default());
    }

    /// Saves the changes as one frame, if there is a file.
    pub(super) fn append(&mut self, private: &Dir) -> io::Result<()> {
        let Some(status) = self.status.filter(|_| !self.unsaved.is_empty()) else { return Ok(()) };
        let file = private.open_writable(FILE)?;
        if file.status()?.size != status.size {
            return Err(io::Error::other("another program has changed its record"));
        }
        if status.size != self.end {
            file.set_len(self.end)?;
        }
        file.write_all_at(&header(&self.unsaved), self.end)?;
        file.write_all_at(&self.unsaved, self.end + HEADER_BYTES as u64)?;
        sync_file(&file)?;
        drop(file);
        self.status = Some(private.status_of(FILE)?);
        self.end += (HEADER_BYTES + std::mem::take(&mut self.unsaved).len()) as u64;
        Ok(())
    }

    pub(super) fn is_new(&self) -> bool {
        self.status.is_none()
    }

    pub(super) fn wants_rewrite(&self) -> bool {
        self.is_new() || self.end > 3 * self.base + FRAME_BYTES as u64
    }

    pub(super) fn is_current(&self, private: &Dir) -> bool {
        let found = private.status_of(FILE).ok();
        self.unsaved.is_empty() && self.status.zip(found).is_some_and(|(left, found)| left.has_same_content(&found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::two_way::TwoWayRecord;

    /// The name `n`; the directory `d_`, which stands for `d:`; and the file `f` in it.
    fn golden() -> Vec<u8> {
        let directory =
            b"\x04\x01\x01\x00\x02d_\x02d:\x01\x09\x00\x01\x02\x07\x01\x02\x07\x01\x00\x00\x00\x02d:\x00\x00\x00";
        let file = [
            &b"\x05\x01\x01f\x01\x00\x01\x02\x07\x01\x03\x07\x01\x00"[..],
            &[8; 32],
            b"\x05\x01\xa4\x03\x00\x00\x01\x06\x00",
        ];
        let frames = [b"\x00\x01n".to_vec(), Vec::new(), directory.to_vec(), file.concat()];
        [MAGIC.to_vec(), frames.map(|frame| [header(&frame), frame].concat()).concat()].concat()
    }

    #[test]
    fn a_record_opens_up_to_its_last_whole_frame_and_goes_on() {
        let work = tempfile::tempdir().expect("a directory");
        let private = Dir::open(work.path()).expect("a directory");
        let load =
            |bytes: &[u8]| std::fs::write(work.path().join(FILE), bytes).and_then(|()| TwoWayRecord::load(&private));
        let mut bytes = golden();
        let whole = load(&bytes).expect("it is valid");
        let file = whole.file(1, "f").expect("it is recorded");
        assert_eq!((&*whole.directory(1).note.name, file.size, file.mode, file.stamp), ("d:", 5, Some(0o644), Some(6)));

        for cut in [1, 30, 60] {
            let mut torn = load(&bytes[..bytes.len() - cut]).expect("only the last frame is torn");
            torn.change(RecordChange::Joined);
            torn.flush(&private).expect("it is writable");
            let again = TwoWayRecord::load(&private).expect("it is whole again");
            assert!(again.is_joined && again.path(1) == ["d_"] && again.file_count() == 0);
        }
        bytes[72] ^= 1;
        assert_eq!(load(&bytes).expect_err("an earlier frame is damaged").kind(), io::ErrorKind::InvalidData);
    }
}
