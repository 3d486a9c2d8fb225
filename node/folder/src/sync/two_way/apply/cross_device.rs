//! Moves entries into and out of the folder's private directory (`.p2p-sync`) when a plain rename fails. Every function
//! blocks.
//!
//! A disk pool such as mergerfs looks like one file system, but refuses to rename a file into a directory that exists
//! only on another of its disks. An incoming entry is then copied next to its target, and renamed there. A replaced
//! (*displaced*) entry is moved to the folder's top directory, which exists on every disk of the pool. It is never
//! copied, since a program may still be writing to it. In both places the name starts with `.p2p-sync-`, so scans do
//! not sync it.

use std::io::{self, ErrorKind};

use p2p_node_content::scanner::companion_endings;
use p2p_node_platform::{self as platform, AccessRules, Dir, FileHandle as _, FileKind};

use super::former_access::FormerAccess;
use crate::sync::two_way::disk::{
    FolderDisk, displaced_name, metadata::Inheritance, name_outside, remove_all, status_in,
};

impl FolderDisk {
    /// Moves the entry `name` out of `directory`, as the displaced entry of `slot`. A non-empty `ending` selects the
    /// entry's database log with that suffix instead.
    pub(crate) fn displace(&self, directory: &Dir, name: &str, slot: u64, ending: &str) -> io::Result<()> {
        let (place, displaced) = self.find_displaced(slot);
        match directory.move_new(&[name, ending].concat(), place, &[&displaced, ending].concat()) {
            Err(why) if why.kind() == ErrorKind::CrossesDevices => {}
            moved => return moved,
        }
        // A database and its logs must end up in one place.
        let inside = displaced_name(slot);
        for earlier in companion_endings().chain([""]).map(|ending| [&inside, ending].concat()) {
            if status_in(&self.private, &earlier)?.is_some() {
                self.private.move_new(&earlier, &self.root, &name_outside(&earlier))?;
            }
        }
        directory.move_new(&[name, ending].concat(), &self.root, &name_outside(&[&inside, ending].concat()))
    }

    /// Returns whether the `staged` entry can be moved into `directory`, rather than having to be created there.
    pub(crate) fn can_move_into(&self, directory: &Dir, staged: &str) -> io::Result<bool> {
        let has_same_rules = AccessRules::of(directory)?.passes_on_same(&AccessRules::of(&self.private)?);
        Ok(has_same_rules && Inheritance::of(directory)?.is_met_by(&self.private.status_of(staged)?))
    }

    /// Moves the `staged` entry of the private directory to `name` in `directory`, and fails if that is taken. `former`
    /// describes the file that had this name.
    pub(crate) fn place(
        &self,
        staged: &str,
        directory: &Dir,
        name: &str,
        former: Option<&FormerAccess>,
    ) -> io::Result<()> {
        let keep_access = |directory: &Dir, name: &str| former.map_or(Ok(()), |former| former.apply(directory, name));
        if self.can_move_into(directory, staged)? {
            keep_access(&self.private, staged)?;
            match self.private.move_new(staged, directory, name) {
                Err(why) if why.kind() == ErrorKind::CrossesDevices => {}
                moved => return moved,
            }
        }
        let beside = name_outside(staged);
        let copied = self.copy((&self.private, staged), (directory, &beside), &Inheritance::of(directory)?);
        if let Err(why) =
            copied.and_then(|()| keep_access(directory, &beside)).and_then(|()| directory.rename_new(&beside, name))
        {
            let _left_to_the_next_scan = remove_all(directory, beside.as_ref());
            return Err(why);
        }
        directory.sync()?;
        remove_all(&self.private, staged.as_ref())
    }

    /// Copies an entry recursively and durably. Only its owner can open the copy before it is complete.
    fn copy(&self, (from, name): (&Dir, &str), (to, new): (&Dir, &str), inheritance: &Inheritance) -> io::Result<()> {
        let status = from.status_of(name)?;
        match status.kind {
            FileKind::Symlink => to.create_symlink(new, &from.read_link(name)?),
            FileKind::Directory => {
                to.create_directory(new, 0o700)?;
                let source = from.open_directory(name)?;
                let copy = to.open_directory(new)?;
                for member in source.names()? {
                    let member = member.to_string_lossy();
                    self.copy((&source, &member), (&copy, &member), inheritance)?;
                }
                self.adopt(&copy, self.mode(&status), inheritance)?;
                copy.sync()
            }
            _ => {
                let mut copy = to.create_file(new, 0o600)?;
                io::copy(&mut from.open_file(name)?, &mut copy)?;
                self.adopt(&copy, self.mode(&status), inheritance)?;
                let _out_of_the_disks_range = copy.set_time(status.modified);
                platform::sync_file(&copy)
            }
        }
    }
}
