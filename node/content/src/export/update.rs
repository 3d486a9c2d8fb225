//! Updates a destination that an earlier `get` wrote: moves in the changed entries from the partial download, and
//! deletes the entries that are not in the new version.
//!
//! A download can take hours, so each entry is compared with the footprint again just before it is replaced or deleted.
//!
//! A changed file is copied whole on the local disk, so that a rename can replace it. If a sharded directory has
//! changed, all its shards are fetched.

use std::{ffi::OsStr, io, path::Path, time::Duration};

use p2p_node_platform::{Dir, FileHandle as _, FileKind, if_found};

use super::{
    footprint::Footprint,
    modes::unlock,
    replace::{relocate, while_writable},
    survey::is_unchanged,
    wanted::{UnrestoredSet, WantedState},
};
use crate::scan_cache::{PathId, RecordedDirectory, RecordedEntry};

/// An entry on disk: its directory and name.
type EntryAt<'a> = (&'a Dir, &'a OsStr);

/// An update of a surveyed destination. Every method blocks.
pub(super) struct DestinationUpdate<'a> {
    pub(super) footprint: &'a Footprint,
    /// Unix time at which the survey began.
    pub(super) verified_at: Duration,
    /// Whether the version stores owners and extended attributes.
    pub(super) has_attributes: bool,
    pub(super) unrestored: &'a UnrestoredSet,
}

impl DestinationUpdate<'_> {
    /// Updates `target` by moving the contents of `partial` into it. `path` names the target in errors.
    pub(super) fn run(&self, partial: EntryAt<'_>, target: EntryAt<'_>, path: &Path) -> io::Result<()> {
        let (old, new) = self.load(self.footprint.root)?;
        self.footprint.begin_update(self.verified_at).map_err(|_| unsaved())?;
        self.move_in(partial, target, self.footprint.top(), (&old, &new), path)
    }

    fn load(&self, id: PathId) -> io::Result<(RecordedDirectory, RecordedDirectory)> {
        self.footprint.found(id).zip(self.footprint.written(id)).ok_or_else(unsaved)
    }

    fn move_in(
        &self,
        from: EntryAt<'_>,
        to: EntryAt<'_>,
        id: PathId,
        (old, new): (&RecordedDirectory, &RecordedDirectory),
        path: &Path,
    ) -> io::Result<()> {
        let is_directory = from.0.status_of(from.1)?.kind == FileKind::Directory;
        match self.check(to, old.get(id), path)? {
            Some(old) if old.is_directory() && is_directory => {
                let (below, into) = (from.0.open_directory(from.1)?, to.0.open_directory(to.1)?);
                let new = new.get(id).ok_or_else(unsaved)?;
                // A mode or attributes that the user changed locally are kept, unless they also differ between the old
                // and the new version.
                let has_new_attributes = self.has_attributes && new.attributes != old.attributes;
                let mut wanted = WantedState::of(&below, has_new_attributes)?;
                let has_new_mode = new.metadata.mode.is_some() && new.metadata.mode != old.metadata.mode;
                wanted.metadata.mode.take_if(|_| !has_new_mode && !has_new_attributes);
                wanted.metadata.mtime = new.metadata.mtime;
                if new.metadata.mtime.is_none() {
                    // A version without `--preserve` never opens an existing directory to more users.
                    let allowed = into.status()?.mode | 0o700;
                    wanted.metadata.mode = wanted.metadata.mode.map(|mode| mode & allowed);
                }
                while_writable(&into, || self.update_directory(&below, &into, id, path))?;
                from.0.remove_directory(from.1)?;
                return wanted.apply(&into, None, self.unrestored).map(drop);
            }
            Some(old) if old.is_directory() || is_directory => self.remove(to, id, Some(old), path)?,
            _ => {}
        }
        relocate(from.0, from.1, to.0, to.1)
    }

    fn update_directory(&self, from: &Dir, into: &Dir, id: PathId, path: &Path) -> io::Result<()> {
        let (old, new) = self.load(id)?;
        let _ = unlock(from);
        // Remove old entries first: on a case-insensitive file system, a new name may collide with an old name that
        // differs only in case.
        for name in into.names()? {
            let child = id.child(name.as_encoded_bytes());
            if old.contains(child) && !new.contains(child) {
                self.remove((into, &name), child, old.get(child), &path.join(&name))?;
            }
        }
        from.names()?.iter().try_for_each(|name| {
            self.move_in((from, name), (into, name), id.child(name.as_encoded_bytes()), (&old, &new), &path.join(name))
        })
    }

    fn remove(&self, at: EntryAt<'_>, id: PathId, recorded: Option<RecordedEntry>, path: &Path) -> io::Result<()> {
        let Some(entry) = self.check(at, recorded, path)? else { return Ok(()) };
        if !entry.is_directory() {
            return at.0.remove_file(at.1);
        }
        let (directory, old) = (at.0.open_directory(at.1)?, self.footprint.found(id).unwrap_or_default());
        while_writable(&directory, || {
            directory.names()?.iter().try_for_each(|name| {
                let child = id.child(name.as_encoded_bytes());
                self.remove((&directory, name), child, old.get(child), &path.join(name))
            })
        })?;
        at.0.remove_directory(at.1)
    }

    /// Returns `recorded` if the entry on disk still matches it, or `None` if the entry does not exist. Fails if the
    /// entry on disk differs from the footprint.
    fn check(
        &self,
        at: EntryAt<'_>,
        recorded: Option<RecordedEntry>,
        path: &Path,
    ) -> io::Result<Option<RecordedEntry>> {
        let Some(status) = if_found(at.0.status_of(at.1))? else { return Ok(None) };
        if recorded.as_ref().is_some_and(|entry| is_unchanged(self.footprint, at, &status, entry, self.verified_at)) {
            return Ok(recorded);
        }
        Err(io::Error::other(format!("the update stopped at {}, which changed in the meantime", path.display())))
    }
}

fn unsaved() -> io::Error {
    io::Error::other("the record of its files could not be saved")
}
