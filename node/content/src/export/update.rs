//! Updates what an earlier `get` wrote: moves in the partial, which holds what differs, and deletes what the new
//! version lacks.
//!
//! A download can take hours, so each entry is compared with the record again just before it is replaced or deleted.

use std::{
    ffi::{CStr, OsStr},
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::fs::{AtFlags, FileType};

use super::{
    modes::{ModePolicy, restore_directory, unlock},
    record::ExportRecord,
    replace::{kind, lstat_at, names, open_directory, relocate_as, while_writable},
    survey::is_unchanged,
    written::{WrittenDirectory, WrittenEntry},
};
use crate::scan_record::ScanId;

/// An entry on disk: its directory and name.
type EntryAt<'a> = (&'a OwnedFd, &'a CStr);

/// An update of a surveyed destination. Every method blocks.
pub(super) struct DestinationUpdate<'a> {
    pub(super) record: &'a ExportRecord,
    /// Unix time at which the survey began.
    pub(super) verified_at: Duration,
}

impl DestinationUpdate<'_> {
    /// Updates `target`, which is shown as `path`, and consumes `partial`.
    pub(super) fn run(&self, partial: EntryAt<'_>, target: EntryAt<'_>, path: &Path) -> io::Result<()> {
        let (old, new) = self.load(self.record.root)?;
        self.record.begin_update(self.verified_at).map_err(|_| unsaved())?;
        self.move_in(partial, target, self.record.top(), (&old, &new), path)
    }

    fn load(&self, id: ScanId) -> io::Result<(WrittenDirectory, WrittenDirectory)> {
        self.record.found(id).zip(self.record.written(id)).ok_or_else(unsaved)
    }

    fn move_in(
        &self,
        from: EntryAt<'_>,
        to: EntryAt<'_>,
        id: ScanId,
        (old, new): (&WrittenDirectory, &WrittenDirectory),
        path: &Path,
    ) -> io::Result<()> {
        let is_directory = kind(&lstat_at(from.0, from.1)?) == FileType::Directory;
        match self.check(to, old.get(id), path)? {
            Some(old) if old.is_directory() && is_directory => {
                let into = open_directory(to.0, to.1)?;
                while_writable(&into, || self.update_directory(&open_directory(from.0, from.1)?, &into, id, path))?;
                rustix::fs::unlinkat(from.0, from.1, AtFlags::REMOVEDIR)?;
                let metadata = new.get(id).map(|new| new.metadata).unwrap_or_default();
                // A mode that was set by hand stays, unless the versions differ in it.
                let mode = ModePolicy::default().final_dir_mode(&metadata);
                return Ok(restore_directory(&into, mode.filter(|_| metadata.mode != old.metadata.mode), &metadata)?);
            }
            Some(old) if old.is_directory() || is_directory => self.remove(to, id, Some(old), path)?,
            _ => {}
        }
        relocate_as(from.0, from.1, to.0, to.1)
    }

    fn update_directory(&self, from: &OwnedFd, into: &OwnedFd, id: ScanId, path: &Path) -> io::Result<()> {
        let (old, new) = self.load(id)?;
        let _ = unlock(from);
        // Removals come first: the disk may take a new name for an old one that differs in case.
        for name in names(into)? {
            let child = id.child(name.to_bytes());
            if old.contains(child) && !new.contains(child) {
                self.remove((into, &name), child, old.get(child), &join(path, &name))?;
            }
        }
        names(from)?.iter().try_for_each(|name| {
            self.move_in((from, name), (into, name), id.child(name.to_bytes()), (&old, &new), &join(path, name))
        })
    }

    fn remove(&self, at: EntryAt<'_>, id: ScanId, recorded: Option<WrittenEntry>, path: &Path) -> io::Result<()> {
        let Some(entry) = self.check(at, recorded, path)? else { return Ok(()) };
        if !entry.is_directory() {
            return Ok(rustix::fs::unlinkat(at.0, at.1, AtFlags::empty())?);
        }
        let (directory, old) = (open_directory(at.0, at.1)?, self.record.found(id).unwrap_or_default());
        while_writable(&directory, || {
            names(&directory)?.iter().try_for_each(|name| {
                let child = id.child(name.to_bytes());
                self.remove((&directory, name), child, old.get(child), &join(path, name))
            })
        })?;
        Ok(rustix::fs::unlinkat(at.0, at.1, AtFlags::REMOVEDIR)?)
    }

    /// Returns `recorded` if that is on the disk, and `None` if nothing is. Fails if something else is.
    fn check(&self, at: EntryAt<'_>, recorded: Option<WrittenEntry>, path: &Path) -> io::Result<Option<WrittenEntry>> {
        let stat = match lstat_at(at.0, at.1) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
            stat => stat?,
        };
        if recorded.as_ref().is_some_and(|entry| is_unchanged(self.record, at, &stat, entry, self.verified_at)) {
            return Ok(recorded);
        }
        Err(io::Error::other(format!("the update stopped at {}, which was changed meanwhile", path.display())))
    }
}

fn unsaved() -> io::Error {
    io::Error::other("the record of its files could not be saved")
}

fn join(path: &Path, name: &CStr) -> PathBuf {
    path.join(OsStr::from_bytes(name.to_bytes()))
}
