//! Compares a destination with the footprint of the `get` that wrote it, without following symbolic links.

use std::{ffi::OsStr, fs::File, io::Read as _, path::PathBuf, time::Duration};

use p2p_node_platform::{Dir, FileKind, FileStatus};

use super::{footprint::Footprint, target::PARTIAL_SUFFIX, wanted::TIME_ROUNDING_SECONDS};
use crate::scan_cache::{FileStamp, PathId, RecordedBlock, RecordedDirectory, RecordedEntry};

/// Maximum depth that is compared; deeper directories count as changed. The limit exists because each level of a survey
/// or an update uses stack space and file descriptors.
pub(super) const MAX_COMPARED_DEPTH: usize = 256;

/// Compares the destination with the footprint, and saves the unchanged entries as the footprint's *found* entries. The
/// destination is `name` in `parent`; `path` names it in messages. Returns the destination's entry and a description of
/// the first difference. Blocks.
pub(super) fn run(
    footprint: &Footprint,
    parent: &Dir,
    name: &OsStr,
    path: PathBuf,
) -> (Option<RecordedEntry>, Option<String>) {
    let mut survey = DestinationSurvey { footprint, path, change: None };
    let top = survey.entry(parent, name, footprint.top(), &survey.recorded(footprint.root), 0);
    let mut block = RecordedBlock::default();
    if let Some(top) = &top {
        block.put(footprint.top(), top);
    }
    footprint.save_found(footprint.root, block);
    (top, survey.change)
}

struct DestinationSurvey<'a> {
    footprint: &'a Footprint,
    /// Path of the current entry.
    path: PathBuf,
    change: Option<String>,
}

impl DestinationSurvey<'_> {
    /// Returns the recorded states that a directory may be in, oldest first. There are two after an interrupted update.
    fn recorded(&self, id: PathId) -> Vec<RecordedDirectory> {
        let written = self.footprint.written(id);
        let found = if written.is_none() || self.footprint.was_interrupted() { self.footprint.found(id) } else { None };
        found.into_iter().chain(written).collect()
    }

    fn note(&mut self, change: &str) {
        self.change.get_or_insert_with(|| format!("{} {change}", self.path.display()));
    }

    fn entry(
        &mut self,
        parent: &Dir,
        name: &OsStr,
        id: PathId,
        recorded: &[RecordedDirectory],
        depth: usize,
    ) -> Option<RecordedEntry> {
        if !recorded.iter().any(|state| state.contains(id)) {
            // Ignore the partial, which is placed inside the destination if the parent directory cannot hold it.
            if depth != 1 || !name.as_encoded_bytes().ends_with(PARTIAL_SUFFIX.as_bytes()) {
                self.note("is not from the last get");
            }
            return None;
        }
        let footprint = self.footprint;
        let found = parent.status_of(name).ok().and_then(|status| {
            let mut candidates = recorded.iter().filter_map(|state| state.get(id));
            let mut entry =
                candidates.find(|it| is_unchanged(footprint, (parent, name), &status, it, footprint.verified_at))?;
            if entry.is_directory() {
                entry.complete &= self.directory(&parent.open_directory(name).ok()?, id, depth + 1)?;
            } else if entry.kind == FileKind::File && entry.stamp != Some(FileStamp::of(&status)) {
                entry.stamp = Some(FileStamp::of(&status));
                let times = entry.metadata.mtime.zip(Some(status.modified));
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
    fn directory(&mut self, directory: &Dir, id: PathId, depth: usize) -> Option<bool> {
        let recorded = self.recorded(id);
        let expected = recorded.last().filter(|_| depth <= MAX_COMPARED_DEPTH)?.ids().len();
        let mut names = directory.names().ok()?;
        names.sort_unstable();
        let (mut block, mut found, mut complete) = (RecordedBlock::default(), 0, recorded.len() == 1);
        for name in names {
            let child = id.child(name.as_encoded_bytes());
            self.path.push(&name);
            if let Some(entry) = self.entry(directory, &name, child, &recorded, depth) {
                block.put(child, &entry);
                found += 1;
                complete &= entry.complete;
            }
            self.path.pop();
        }
        if found < expected && !self.footprint.was_interrupted() {
            self.note("is missing a file or folder that the last get wrote");
        }
        self.footprint.save_found(id, block);
        Some(complete && found == expected)
    }
}

/// Returns whether the entry `name`, which has `status`, matches the recorded `entry`. For a directory, only the file
/// type is compared. A file's content is read unless its stamp equals the recorded stamp and was old enough at
/// `verified_at` to be trusted. Blocks.
pub(super) fn is_unchanged(
    footprint: &Footprint,
    (parent, name): (&Dir, &OsStr),
    status: &FileStatus,
    entry: &RecordedEntry,
    verified_at: Duration,
) -> bool {
    let has_content = |mut file: File| {
        let mut bytes = Vec::new();
        entry.pieces.iter().map(|piece| u64::from(piece.length)).sum::<u64>() == status.size
            && entry.pieces.iter().filter(|piece| piece.length > 0).all(|piece| {
                bytes.resize(piece.length as usize, 0);
                footprint.is_open() && file.read_exact(&mut bytes).is_ok() && piece.matches(&bytes)
            })
    };
    match status.kind {
        kind if kind != entry.kind => false,
        FileKind::Directory => true,
        FileKind::Symlink => {
            parent.read_link(name).is_ok_and(|target| entry.pieces.iter().any(|piece| piece.matches(&target)))
        }
        _ if entry.stamp.is_some() && FileStamp::settled(status, verified_at) == entry.stamp => true,
        _ => Some(status.mode) == entry.metadata.mode && parent.open_file(name).is_ok_and(has_content),
    }
}
