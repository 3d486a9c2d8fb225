//! Sets the owner, group, ACL and mode of incoming entries. Every function blocks.
//!
//! An incoming file is written in the private directory, so the system cannot apply the inheritance rules of its target
//! directory (acl(5), "Object creation and default ACLs"). This module applies them instead. If the disk refuses
//! metadata, the content is still written. The inventory stores the mode that was read back, so the refusal is not sent
//! as a change either.

use std::io;

use p2p_node_platform::{
    self as platform, Dir, FileHandle, FileKind, FileStatus,
    acl::{self, ACCESS_ACL},
};

use super::FolderDisk;

const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
const SET_GROUP_ID: u32 = 0o2000;

/// The group that a file appears to have in a user namespace that does not map its own (user_namespaces(7)).
const UNMAPPED_GROUP: u32 = 65534;

/// The group and the default ACL that new entries inherit from a directory.
#[derive(Clone, Default, Debug)]
pub(crate) struct Inheritance {
    group: Option<u32>,
    default_acl: Option<Vec<u8>>,
}

impl Inheritance {
    pub(crate) fn of(directory: &Dir) -> io::Result<Self> {
        // Some FUSE drivers fail to list attributes, and have no ACLs either.
        let default_acl = directory.extended_attributes().unwrap_or_default().remove(DEFAULT_ACL);
        Ok(Self { group: inherited_group(&directory.status()?), default_acl })
    }

    /// Returns whether the default ACL names a user or group that this process's user namespace does not map. Only the
    /// system can then apply it.
    fn has_unmapped_ids(&self) -> bool {
        self.default_acl.as_deref().is_some_and(acl::has_unmapped_ids)
    }

    /// Returns whether an entry with this `status` that was made elsewhere has all that it would inherit here. Only a
    /// member of a group can assign a file to it, but the system assigns it to any file created in the directory.
    pub(crate) fn is_met_by(&self, status: &FileStatus) -> bool {
        let has_group = self.group.is_none_or(|group| group == status.owner.1 && group != UNMAPPED_GROUP);
        has_group && !self.has_unmapped_ids()
    }

    /// Returns the widest mode that the default ACL allows a new entry to have.
    pub(crate) fn widest_mode(&self) -> u32 {
        self.default_acl.as_deref().map_or(0o777, acl::widest_mode)
    }
}

/// Returns the group that new entries inherit from a directory with this `status`, if any. On macOS they always inherit
/// the directory's group.
fn inherited_group(status: &FileStatus) -> Option<u32> {
    (status.mode & SET_GROUP_ID != 0 || cfg!(target_os = "macos")).then_some(status.owner.1)
}

/// Returns whether changing the mode or ACL of a directory would stop it from passing on its group, as it does for a
/// user outside that group (chmod(2)).
pub(crate) fn chmod_clears_set_group_id(status: &FileStatus) -> bool {
    status.mode & SET_GROUP_ID != 0 && !platform::is_superuser() && !platform::users::is_in_group(status.owner.1)
}

impl FolderDisk {
    /// Returns the [mode](Self::mode) with which an entry is sent. Its ACL and its group stay on this machine.
    pub(crate) fn portable_mode(&self, entry: &impl FileHandle, status: &FileStatus) -> Option<u32> {
        self.mode(status).map(|mode| mode & acl::portable_mode(Some(entry), status, self.top_group))
    }

    /// Returns the bits that the mode of the file `name` has beyond its [portable](Self::portable_mode) form.
    pub(crate) fn local_bits(&self, directory: &Dir, name: &str) -> u32 {
        let read = || {
            let file = directory.open_file(name).ok()?;
            let status = file.status().ok()?;
            Some(self.mode(&status)? & !self.portable_mode(&file, &status)?)
        };
        read().unwrap_or(0)
    }

    /// Applies a new mode from a peer to an existing entry. A mode that only says what the entry's ACL or group already
    /// does is not set, because that would shut out the users whom they admit.
    pub(crate) fn update_mode(
        &self,
        entry: &impl FileHandle,
        mode: Option<u32>,
        inheritance: &Inheritance,
    ) -> io::Result<()> {
        if self.portable_mode(entry, &entry.status()?) == mode {
            return Ok(());
        }
        self.set_mode(entry, mode, inheritance)
    }

    /// Applies the nine permission bits that a peer has sent, as far as the disk and the default ACL of the entry's
    /// directory allow it. The owner always keeps the permissions that syncing needs.
    pub(crate) fn set_mode(
        &self,
        entry: &impl FileHandle,
        mode: Option<u32>,
        inheritance: &Inheritance,
    ) -> io::Result<()> {
        if !self.abilities.keeps_modes {
            return Ok(());
        }
        let Some(mode) = mode else { return Ok(()) };
        let status = entry.status()?;
        let kept = if status.kind == FileKind::Directory { status.mode & 0o7000 | 0o700 } else { 0o400 };
        let _reported_if_narrower = entry.set_mode(mode & inheritance.widest_mode() | kept);
        Ok(())
    }

    /// Gives a new entry the folder's owner, and the group, ACL and mode that it would get if it were created with
    /// `mode` in a directory with this `inheritance`. Fails if the ACL cannot be set, because that may be all that
    /// keeps a user out.
    pub(crate) fn adopt(
        &self,
        entry: &impl FileHandle,
        mut mode: Option<u32>,
        inheritance: &Inheritance,
    ) -> io::Result<()> {
        // The entry has inherited the private directory's group. That must be undone if the target directory does not
        // pass on a group.
        let has_wrong_group = inheritance.group.is_none() && self.staging.group.is_some();
        let own_group = self.owner.map(|(_, group)| group).or(has_wrong_group.then(platform::current_group));
        if let Some(group) = inheritance.group.or(own_group) {
            let status = entry.status()?;
            let _disk_has_no_owners = entry.set_owner((self.owner.unwrap_or(status.owner).0, group));
            if status.kind == FileKind::Directory && inheritance.group.is_some() == (inherited_group(&status).is_none())
            {
                let _disk_has_no_modes = entry.set_mode(status.mode ^ SET_GROUP_ID);
            }
        }
        let acl = inheritance.default_acl.as_deref();
        if acl.is_some() || self.staging.default_acl.is_some() {
            let is_directory = entry.status()?.kind == FileKind::Directory;
            let names = if is_directory { &[ACCESS_ACL, DEFAULT_ACL][..] } else { &[ACCESS_ACL] };
            // An ACL with unmapped ids cannot be set. Such an entry is created in its directory, and inherits it there.
            for name in names.iter().filter(|_| !inheritance.has_unmapped_ids()) {
                let changed = entry.set_extended_attribute(name, acl);
                // Ignore errors when removing an ACL, because that fails if the entry has none.
                if acl.is_some() {
                    changed?;
                }
            }
            if acl.is_some() {
                // Setting the ACL has changed the mode to the widest that it allows, which may be executable.
                mode = mode.or(Some(if is_directory { 0o777 } else { 0o666 }));
            }
        }
        self.set_mode(entry, mode, inheritance)
    }
}
