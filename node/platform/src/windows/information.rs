//! Queries Windows for information about an open file, directory or volume.

use std::{
    ffi::OsString,
    fs::File,
    io,
    mem::offset_of,
    os::windows::{ffi::OsStringExt as _, io::AsRawHandle as _},
    ptr::{self, null_mut},
};

use windows_sys::{
    Wdk::Storage::FileSystem::{FileFsSizeInformation, NtQueryVolumeInformationFile},
    Win32::{
        Foundation::{ERROR_FILE_NOT_FOUND, ERROR_NO_MORE_FILES},
        Storage::FileSystem::*,
        System::{IO::IO_STATUS_BLOCK, SystemServices::FILE_READ_ONLY_VOLUME},
    },
};

use super::{TIME_STEP_NANOSECONDS, check, is_one_of, nt::check_status};
use crate::{FileId, FileKind, FileStatus, FileSystemSpace, FileTime, marks::WindowsAttributes};

/// The number of seconds from 1601, the epoch of Windows file times, to 1970.
const EPOCH_SECONDS: i64 = 11_644_473_600;
const TICKS_PER_SECOND: i64 = 10_000_000;

/// A buffer for one page of a directory listing. It holds at least 28 entries.
#[repr(C, align(8))]
struct ListingBuffer([u8; 16 << 10]);

/// `FILE_FS_SIZE_INFORMATION`, which takes this user's quota into account.
#[repr(C)]
#[derive(Default)]
struct VolumeSize {
    total_clusters: u64,
    free_clusters: u64,
    cluster_sectors: u32,
    sector_bytes: u32,
}

/// # Safety
/// Any bytes must be a valid `T`.
unsafe fn query<T>(file: &File, class: FILE_INFO_BY_HANDLE_CLASS, into: &mut T) -> io::Result<()> {
    let bytes = size_of::<T>() as u32;
    // SAFETY: the handle is open, and the call writes no more than `bytes`.
    check(unsafe { GetFileInformationByHandleEx(file.as_raw_handle(), class, ptr::from_mut(into).cast(), bytes) })
}

fn time_from(ticks: i64) -> FileTime {
    let nanoseconds = ticks.rem_euclid(TICKS_PER_SECOND) as u32 * TIME_STEP_NANOSECONDS;
    (ticks.div_euclid(TICKS_PER_SECOND) - EPOCH_SECONDS, nanoseconds)
}

/// Converts a time into Windows ticks. Returns `None` if Windows cannot represent it.
pub(super) fn ticks_from((seconds, nanoseconds): FileTime) -> Option<i64> {
    let whole = seconds.checked_add(EPOCH_SECONDS)?.checked_mul(TICKS_PER_SECOND)?;
    whole.checked_add((nanoseconds / TIME_STEP_NANOSECONDS).into()).filter(|ticks| *ticks > 0)
}

pub(super) fn status(file: &File) -> io::Result<FileStatus> {
    let mut found = BY_HANDLE_FILE_INFORMATION::default();
    let mut times = FILE_BASIC_INFO::default();
    let mut reparse = FILE_ATTRIBUTE_TAG_INFO::default();
    // SAFETY: the handle is open, and the three structures contain only integers.
    unsafe {
        check(GetFileInformationByHandle(file.as_raw_handle(), &mut found))?;
        query(file, FileBasicInfo, &mut times)?;
        if found.dwFileAttributes & FILE_ATTRIBUTE_REPARSE_POINT != 0 {
            query(file, FileAttributeTagInfo, &mut reparse)?;
        }
    }
    let join = |high: u32, low: u32| u64::from(high) << 32 | u64::from(low);
    let attributes = WindowsAttributes(found.dwFileAttributes);
    let kind = attributes.kind(reparse.ReparseTag);
    let size = join(found.nFileSizeHigh, found.nFileSizeLow);
    Ok(FileStatus {
        kind,
        id: FileId {
            device: found.dwVolumeSerialNumber.into(),
            inode: join(found.nFileIndexHigh, found.nFileIndexLow),
        },
        size,
        // Assume that the file is not sparse, since on Windows it has holes only if its writer has requested them.
        allocated: size,
        mode: if kind == FileKind::Directory { 0o755 } else { 0o644 },
        owner: (0, 0),
        links: found.nNumberOfLinks.into(),
        modified: time_from(times.LastWriteTime),
        // FAT has no change time, so use the modification time.
        changed: time_from(if times.ChangeTime == 0 { times.LastWriteTime } else { times.ChangeTime }),
        is_placeholder: attributes.is_placeholder(),
    })
}

/// Lists a directory. The handle must not have been used for a listing before.
pub(super) fn entries(directory: &File, limit: usize) -> io::Result<Vec<(OsString, Option<FileKind>)>> {
    let mut entries = Vec::new();
    let mut page = ListingBuffer([0; _]);
    while entries.len() < limit {
        // SAFETY: the page is a plain byte array, so any content is valid.
        match unsafe { query(directory, FileFullDirectoryInfo, &mut page) } {
            // `ERROR_FILE_NOT_FOUND` is returned for the root of an empty volume, which has no `.` and `..`.
            Err(why) if is_one_of(&why, &[ERROR_NO_MORE_FILES, ERROR_FILE_NOT_FOUND]) => break,
            listed => listed?,
        }
        parse_page(&page.0, &mut entries).ok_or(io::ErrorKind::InvalidData)?;
    }
    entries.truncate(limit);
    Ok(entries)
}

/// Parses one page of a listing. Fields are read from bytes, because some drivers do not align their entries.
fn parse_page(mut page: &[u8], entries: &mut Vec<(OsString, Option<FileKind>)>) -> Option<()> {
    loop {
        let field = |at: usize| page.get(at..)?.first_chunk().copied().map(u32::from_le_bytes);
        let name_bytes = field(offset_of!(FILE_FULL_DIR_INFO, FileNameLength))? as usize;
        let (units, _) = page.get(offset_of!(FILE_FULL_DIR_INFO, FileName)..)?.get(..name_bytes)?.as_chunks();
        let name = OsString::from_wide(&Vec::from_iter(units.iter().copied().map(u16::from_le_bytes)));
        // A reparse point has its tag in this field (MS-FSCC, FileFullDirectoryInformation).
        let tag = field(offset_of!(FILE_FULL_DIR_INFO, EaSize))?;
        let attributes = WindowsAttributes(field(offset_of!(FILE_FULL_DIR_INFO, FileAttributes))?);
        if name != "." && name != ".." && !attributes.is_system_junction(tag) {
            entries.push((name, Some(attributes.kind(tag))));
        }
        match field(offset_of!(FILE_FULL_DIR_INFO, NextEntryOffset))? {
            0 => return Some(()),
            next => page = page.get(next as usize..)?,
        }
    }
}

/// Returns whether the file system of `file` is known to have a flag of `GetVolumeInformationW`.
pub(super) fn volume_has(file: &File, flag: u32) -> bool {
    let mut flags = 0;
    // SAFETY: the handle is open, and all other results are optional.
    unsafe {
        GetVolumeInformationByHandleW(
            file.as_raw_handle(),
            null_mut(),
            0,
            null_mut(),
            null_mut(),
            &mut flags,
            null_mut(),
            0,
        )
    };
    flags & flag != 0
}

pub(super) fn disk_space(file: &File) -> io::Result<FileSystemSpace> {
    let mut size = VolumeSize::default();
    let block = &mut IO_STATUS_BLOCK::default();
    let bytes = size_of::<VolumeSize>() as u32;
    // SAFETY: the handle is open and synchronous, and the call writes no more than `bytes` of integers.
    check_status(unsafe {
        NtQueryVolumeInformationFile(file.as_raw_handle(), block, (&raw mut size).cast(), bytes, FileFsSizeInformation)
    })?;
    let block_bytes = u64::from(size.cluster_sectors) * u64::from(size.sector_bytes);
    Ok(FileSystemSpace {
        block_bytes,
        total_bytes: size.total_clusters.saturating_mul(block_bytes),
        free_bytes: size.free_clusters.saturating_mul(block_bytes),
        total_files: 0,
        free_files: 0,
        is_read_only: volume_has(file, FILE_READ_ONLY_VOLUME),
    })
}
