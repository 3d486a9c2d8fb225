//! Compares a destination with the record of the `get` that wrote it, without following symbolic links.

use std::{
    ffi::{CStr, OsStr},
    fs::File,
    io::Read as _,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::PathBuf,
    time::Duration,
};

use rustix::fs::{FileType, Mode, Stat};

use super::{
    record::ExportRecord,
    replace::{FILE, kind, lstat_at, names, open_directory},
    target::PARTIAL_SUFFIX,
    written::{WrittenBlock, WrittenDirectory, WrittenEntry, metadata_of},
};
use crate::scan_record::{ScanId, ScanStamp};

/// Deeper directories count as changed. Each level of a survey or an update takes stack space and descriptors.
pub(super) const MAX_COMPARED_DEPTH: usize = 256;
/// FAT rounds a restored time by up to this many seconds.
const TIME_ROUNDING_SECONDS: u64 = 2;

/// Saves the entries of the destination that are still as recorded as the *found* ones. The destination is `name` in
/// `parent`, shown as `path`. Returns its entry, and a description of the first difference. Blocks.
pub(super) fn run(
    record: &ExportRecord,
    parent: &OwnedFd,
    name: &CStr,
    path: PathBuf,
) -> (Option<WrittenEntry>, Option<String>) {
    let mut survey = DestinationSurvey { record, path, change: None };
    let top = survey.entry(parent, name, record.top(), &survey.recorded(record.root), 0);
    let mut block = WrittenBlock::default();
    if let Some(top) = &top {
        block.put(record.top(), top);
    }
    record.save_found(record.root, block);
    (top, survey.change)
}

struct DestinationSurvey<'a> {
    record: &'a ExportRecord,
    /// Path of the current entry.
    path: PathBuf,
    change: Option<String>,
}

impl DestinationSurvey<'_> {
    /// Returns the states that a directory may be in, the older first.
    fn recorded(&self, id: ScanId) -> Vec<WrittenDirectory> {
        let written = self.record.written(id);
        let found = if written.is_none() || self.record.was_interrupted() { self.record.found(id) } else { None };
        found.into_iter().chain(written).collect()
    }

    fn note(&mut self, change: &str) {
        self.change.get_or_insert_with(|| format!("{} {change}", self.path.display()));
    }

    fn entry(
        &mut self,
        parent: &OwnedFd,
        name: &CStr,
        id: ScanId,
        recorded: &[WrittenDirectory],
        depth: usize,
    ) -> Option<WrittenEntry> {
        if !recorded.iter().any(|state| state.contains(id)) {
            // The partial is inside a destination whose parent cannot hold it.
            if depth != 1 || !name.to_bytes().ends_with(PARTIAL_SUFFIX.as_bytes()) {
                self.note("is not from the last get");
            }
            return None;
        }
        let record = self.record;
        let found = lstat_at(parent, name).ok().and_then(|stat| {
            let mut candidates = recorded.iter().filter_map(|state| state.get(id));
            let mut entry =
                candidates.find(|it| is_unchanged(record, (parent, name), &stat, it, record.verified_at))?;
            if entry.is_directory() {
                entry.complete &= self.directory(&open_directory(parent, name).ok()?, id, depth + 1)?;
            } else if entry.stamp != ScanStamp::of(&stat) {
                entry.stamp = ScanStamp::of(&stat);
                let times = entry.metadata.mtime.zip(metadata_of(&stat).mtime);
                entry.complete &= times.is_none_or(|(set, now)| set.0.abs_diff(now.0) <= TIME_ROUNDING_SECONDS);
            }
            Some(entry)
        });
        if found.is_none() {
            self.note("has changed since the last get");
        }
        found
    }

    /// Returns whether all recorded entries are there and complete, or `None` if the directory cannot be compared.
    fn directory(&mut self, directory: &OwnedFd, id: ScanId, depth: usize) -> Option<bool> {
        let recorded = self.recorded(id);
        let expected = recorded.last().filter(|_| depth <= MAX_COMPARED_DEPTH)?.ids().len();
        let mut names = names(directory).ok()?;
        names.sort_unstable();
        let (mut block, mut found, mut complete) = (WrittenBlock::default(), 0, recorded.len() == 1);
        for name in names {
            let child = id.child(name.to_bytes());
            self.path.push(OsStr::from_bytes(name.to_bytes()));
            if let Some(entry) = self.entry(directory, &name, child, &recorded, depth) {
                block.put(child, &entry);
                found += 1;
                complete &= entry.complete;
            }
            self.path.pop();
        }
        if found < expected && !self.record.was_interrupted() {
            self.note("lacks a file or folder that the last get wrote");
        }
        self.record.save_found(id, block);
        Some(complete && found == expected)
    }
}

/// Returns whether the entry `name`, which has `stat`, is as recorded. Of a directory only the kind is compared. A file
/// is read unless its stamp is the recorded one and had settled by `verified_at`. Blocks.
pub(super) fn is_unchanged(
    record: &ExportRecord,
    (parent, name): (&OwnedFd, &CStr),
    stat: &Stat,
    entry: &WrittenEntry,
    verified_at: Duration,
) -> bool {
    let has_content = |mut file: File| {
        let mut bytes = Vec::new();
        entry.pieces.iter().map(|piece| u64::from(piece.length)).sum::<u64>() == stat.st_size as u64
            && entry.pieces.iter().filter(|piece| piece.length > 0).all(|piece| {
                bytes.resize(piece.length as usize, 0);
                record.is_open() && file.read_exact(&mut bytes).is_ok() && piece.matches(&bytes)
            })
    };
    match kind(stat) {
        kind if kind != entry.kind => false,
        FileType::Directory => true,
        FileType::Symlink => rustix::fs::readlinkat(parent, name, Vec::new())
            .is_ok_and(|target| entry.pieces.iter().any(|piece| piece.matches(target.to_bytes()))),
        _ if ScanStamp::settled(stat, verified_at) == Some(entry.stamp) => true,
        _ => {
            metadata_of(stat).mode == entry.metadata.mode
                && rustix::fs::openat(parent, name, FILE, Mode::empty()).map(File::from).is_ok_and(has_content)
        }
    }
}
