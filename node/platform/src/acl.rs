//! Reads POSIX access control lists (acl(5)), and narrows a mode that is used without the list or the group that it
//! refers to.

use crate::{FileHandle, FileStatus};

/// The extended attribute that holds an entry's list.
pub const ACCESS_ACL: &[u8] = b"system.posix_acl_access";

/// The tags of the entries (`linux/posix_acl.h`).
const OWNER: u8 = 0x01;
const NAMED_USER: u8 = 0x02;
const GROUP: u8 = 0x04;
const NAMED_GROUP: u8 = 0x08;
const MASK: u8 = 0x10;
const OTHER: u8 = 0x20;

const GROUP_BITS: u32 = 0o070;
const OTHER_BITS: u32 = 0o007;
const OTHERS_READ: u32 = 0o004;

/// Returns the entries of a list. A version of 4 bytes precedes them. Each has a tag (2 bytes), permissions (2) and an
/// id (4), all little-endian.
fn entries(acl: &[u8]) -> &[[u8; 8]] {
    acl.get(4..).unwrap_or_default().as_chunks().0
}

fn permissions(acl: &[u8], tag: u8) -> Option<u32> {
    entries(acl).iter().find(|entry| entry[0] == tag).map(|entry| u32::from(entry[2]))
}

/// Returns the entries of a list that are independent of the file's mode.
pub fn entries_beyond_mode(acl: &[u8]) -> impl Iterator<Item = &[u8; 8]> {
    entries(acl).iter().filter(|entry| matches!(entry[0], NAMED_USER | GROUP | NAMED_GROUP))
}

/// Returns whether a list names a user or group that this process's user namespace does not map.
pub fn has_unmapped_ids(acl: &[u8]) -> bool {
    entries_beyond_mode(acl).any(|entry| entry[0] != GROUP && entry[4..] == [0xff; 4])
}

/// Returns a list in which the owning group has no permissions.
pub fn without_owning_group(mut acl: Vec<u8>) -> Vec<u8> {
    let entries = acl.get_mut(4..).unwrap_or_default().as_chunks_mut::<8>().0;
    for entry in entries.iter_mut().filter(|entry| entry[0] == GROUP) {
        entry[2] = 0;
    }
    acl
}

/// Returns the widest mode that a directory's default list allows a new entry to have.
pub fn widest_mode(default_acl: &[u8]) -> u32 {
    let bits = |tag: u8| permissions(default_acl, tag);
    let owner = bits(OWNER).unwrap_or(0);
    let group = bits(MASK).or(bits(GROUP)).unwrap_or(0);
    let other = bits(OTHER).unwrap_or(0);
    (owner << 6) | (group << 3) | other
}

/// Narrows the `mode` of an entry that loses its `acl`. With a list, the mode's group bits are the mask, which may
/// allow more than the group has. A user whom the list names would also count as one of the others, or of the group.
pub fn mode_without_acl(mode: u32, acl: &[u8]) -> u32 {
    let mask = (mode & GROUP_BITS) >> 3;
    let mut group = permissions(acl, GROUP).unwrap_or(0) & mask;
    let mut other = mode & OTHER_BITS;
    for entry in entries(acl).iter().filter(|entry| matches!(entry[0], NAMED_USER | NAMED_GROUP)) {
        other &= u32::from(entry[2]) & mask;
        if entry[0] == NAMED_USER && entry[2] == 0 {
            group = 0;
        }
    }
    (mode & !(GROUP_BITS | OTHER_BITS)) | (group << 3) | other
}

/// Narrows the `mode` of an entry that gets another group. If others cannot read it, the old group was what kept them
/// out.
pub fn mode_without_group(mode: u32) -> u32 {
    if mode & OTHERS_READ == 0 { mode & !GROUP_BITS } else { mode }
}

/// Returns the mode of an entry as it may be used without its list and its group. The group of the folder's top,
/// `top_group`, counts as the one that entries get elsewhere. `entry` may be `None` if it is known to have no list.
/// Blocks.
pub fn portable_mode(entry: Option<&impl FileHandle>, status: &FileStatus, top_group: u32) -> u32 {
    let mut mode = status.mode;
    // Some FUSE drivers fail to list attributes, and have no ACLs either.
    let acl_of = |entry: &_| FileHandle::extended_attributes(entry).unwrap_or_default().remove(ACCESS_ACL);
    if mode & (GROUP_BITS | OTHER_BITS) != 0
        && let Some(acl) = entry.and_then(acl_of)
    {
        mode = mode_without_acl(mode, &acl);
    }
    if status.owner.1 == top_group { mode } else { mode_without_group(mode) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mode_without_its_acl_grants_nobody_more() {
        for (mode, group, named, expected) in [
            (0o640, 0, (NAMED_USER, 4), 0o600),
            (0o660, 4, (NAMED_GROUP, 6), 0o640),
            (0o640, 6, (NAMED_USER, 6), 0o640),
            (0o2775, 5, (NAMED_USER, 7), 0o2755),
            (0o644, 4, (NAMED_USER, 0), 0o600),
            (0o644, 4, (NAMED_GROUP, 0), 0o640),
            (0o755, 5, (NAMED_USER, 1), 0o751),
        ] {
            let mut acl = vec![2, 0, 0, 0];
            for (tag, bits) in [(OWNER, 6), (GROUP, group), named] {
                acl.extend([tag, 0, bits, 0, 1, 0, 0, 0]);
            }
            assert_eq!(mode_without_acl(mode, &acl), expected, "{mode:o} with {named:?}");
        }
    }
}
