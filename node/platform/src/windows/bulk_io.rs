//! Positional reads and writes on Windows. The hints that speed them up on Linux do nothing here.

use std::{
    fs::File,
    io::{self, ErrorKind, IoSlice, Seek as _, SeekFrom},
    ops::Range,
    os::windows::fs::FileExt as _,
};

/// Reads and writes at an offset. They preserve the file's cursor, unless several threads make them at once.
pub trait PositionedIo {
    /// Reads from `offset`, and returns the number of bytes.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all `bytes` at `offset`.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Fills `bytes` from `offset`.
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            match self.read_at(&mut bytes[done..], offset + done as u64)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                read => done += read,
            }
        }
        Ok(())
    }
}

impl PositionedIo for File {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        keeping_position(self, || self.seek_read(bytes, offset))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            match keeping_position(self, || self.seek_write(&bytes[done..], offset + done as u64))? {
                0 => return Err(ErrorKind::WriteZero.into()),
                written => done += written,
            }
        }
        Ok(())
    }
}

/// Runs `call`, and restores the file's cursor, which Windows moves with every read. Otherwise a file whose header was
/// inspected would be stored without that header.
fn keeping_position(mut file: &File, call: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
    let position = file.stream_position()?;
    let done = call();
    file.seek(SeekFrom::Start(position))?;
    done
}

/// Writes a prefix of `slices` at `offset`, and returns the number of bytes written.
pub fn write_vectored_at(file: &File, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
    slices.first().map_or(Ok(0), |first| keeping_position(file, || file.seek_write(first, offset)))
}

/// Always returns `false`, because only Linux can read from the page cache without blocking.
pub fn read_cached(_file: &File, _bytes: &mut [u8], _offset: u64) -> bool {
    false
}

/// Does nothing, because evicting a file from the page cache is supported only on Linux.
pub fn evict_from_cache(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Does nothing, because starting write-back early is supported only on Linux.
pub fn start_writeback(_file: &File, _range: Range<u64>) {}

/// Does nothing, because preallocation is supported only on Linux.
pub fn preallocate(_file: &File, _range: Range<u64>) {}
