//! Gives an incoming file the owner, group, ACL and extended attributes of the file that it replaces, as an edit in
//! place would. Every function blocks.
//!
//! These are set on one machine and never sent, and they may be all that keeps a user out. If the group or the ACL
//! cannot be kept, the file is closed to those whom it might admit.

use std::{fs::File, io};

use p2p_node_platform::{
    self as platform, AccessRules, Dir, ExtendedAttributes, FileHandle as _, FileKind,
    acl::{ACCESS_ACL, entries_beyond_mode, without_owning_group},
};

use crate::sync::two_way::{
    disk::FolderDisk,
    inventory::FileNote,
    plan::modes::{GROUP, GROUP_AND_OTHERS, withheld_bits},
};

/// Name prefixes of the extended attributes that grant privileges, or that describe the old content.
const NOT_KEPT: [&[u8]; 4] = [b"security.", b"com.apple.decmpfs", b"com.apple.ResourceFork", b"com.apple.quarantine"];

/// Denies the owning group all access in the ACL of `file`. Returns false if it has no ACL, or if that cannot be set.
fn close_group_entry(file: &File) -> bool {
    let acl = file.extended_attributes().unwrap_or_default().remove(ACCESS_ACL);
    acl.is_some_and(|acl| file.set_extended_attribute(ACCESS_ACL, Some(&without_owning_group(acl))).is_ok())
}

/// Who had access to a file that is being replaced.
pub(crate) struct FormerAccess {
    owner: (u32, u32),
    attributes: ExtendedAttributes,
    withheld: u32,
    /// The file's mode, if the incoming one is merely its [portable](FolderDisk::portable_mode) form.
    kept_mode: Option<u32>,
    rules: AccessRules,
}

impl FormerAccess {
    /// Reads the access rules of the entry `name`, which `note` describes, and which `new` replaces. Returns `None` if
    /// it is not a regular file.
    pub(crate) fn of(
        disk: &FolderDisk,
        directory: &Dir,
        name: &str,
        note: &FileNote,
        new: &FileNote,
    ) -> io::Result<Option<Self>> {
        let status = directory.status_of(name)?;
        if status.kind != FileKind::File {
            return Ok(None);
        }
        let file = directory.open_file(name)?;
        // Some FUSE drivers fail to list attributes, and have no ACLs either.
        let mut attributes = file.extended_attributes().unwrap_or_default();
        attributes.retain(|name, _| !NOT_KEPT.iter().any(|prefix| name.starts_with(prefix)));
        let portable = disk.portable_mode(&file, &status);
        Ok(Some(Self {
            owner: status.owner,
            attributes,
            withheld: withheld_bits(note),
            kept_mode: disk.mode(&status).filter(|own| new.mode != Some(*own) && new.mode == portable),
            rules: AccessRules::of(&file)?,
        }))
    }

    /// Applies the rules to the entry `name`, if it is a regular file. Nobody gains access by that.
    pub(crate) fn apply(&self, directory: &Dir, name: &str) -> io::Result<()> {
        let status = directory.status_of(name)?;
        if status.kind != FileKind::File {
            return Ok(());
        }
        let file = directory.open_file(name)?;
        if !platform::HAS_MODES {
            return self.rules.apply(&file);
        }
        let mut mode = self.kept_mode.unwrap_or(status.mode) & !self.withheld;
        let owner = (if platform::is_superuser() { self.owner.0 } else { status.owner.0 }, self.owner.1);
        if owner != status.owner {
            let _checked_below = file.set_owner(owner);
        }
        let (user, group) = file.status()?.owner;
        if !self.keep_attributes(&file, user == self.owner.0) {
            mode &= !GROUP_AND_OTHERS;
        }
        // With an ACL, the mode's group bits are its mask, and clearing them would also lock out the named users.
        if group != self.owner.1 && !close_group_entry(&file) {
            mode &= !GROUP;
        }
        if file.status()?.mode != mode {
            file.set_mode(mode)?;
        }
        Ok(())
    }

    /// Sets the extended attributes on `file`. Returns whether its ACL is now equivalent to the former one.
    fn keep_attributes(&self, file: &File, has_same_user: bool) -> bool {
        for (name, value) in self.attributes.iter().filter(|(name, _)| *name != ACCESS_ACL) {
            // Losing a tag must not block another machine's edit.
            let _lost = file.set_extended_attribute(name, Some(value));
        }
        let inherited = || file.extended_attributes().unwrap_or_default().remove(ACCESS_ACL);
        match self.attributes.get(ACCESS_ACL) {
            // An ACL that names unmapped users cannot be set, but the new file may have inherited the same one.
            Some(acl) => {
                file.set_extended_attribute(ACCESS_ACL, Some(acl)).is_ok()
                    || inherited().is_some_and(|own| entries_beyond_mode(&own).eq(entries_beyond_mode(acl)))
            }
            // If the owner changes, the inherited ACL is what gives the former owner access.
            None if has_same_user && inherited().is_some() => file.set_extended_attribute(ACCESS_ACL, None).is_ok(),
            None => true,
        }
    }
}
