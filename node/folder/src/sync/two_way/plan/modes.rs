//! Finds the files whose access on this disk differs from that on the other machines.

use std::path::Path;

use p2p_node_platform::{self as platform, FileHandle, FileStatus};
use p2p_node_util::wording::and_more;

use crate::sync::two_way::{
    disk::metadata::Inheritance,
    folder::OpenFolder,
    inventory::{DirectoryKey, FileNote, Inventory, NotedDirectory},
};

/// Returns whether the mode `on_disk` grants more access than the `wanted` mode. Group write permission is ignored,
/// because a daemon that does not own the folder needs it.
fn is_wider(on_disk: Option<u32>, wanted: Option<u32>) -> bool {
    on_disk.zip(wanted).is_some_and(|(on_disk, wanted)| on_disk & !wanted & 0o057 != 0)
}

/// Returns the names of the files in a directory whose group has no access here, because the group of the file that
/// they replaced could not be kept.
pub(crate) fn lost_groups(folder: &OpenFolder, key: DirectoryKey) -> Vec<String> {
    let files = folder.inventory.visible_files(key).filter(|(_, note)| withheld_bits(note) != 0);
    let names: Vec<_> = files.map(|(name, _)| name.clone()).collect();
    let is_by_acl =
        || folder.open(key).and_then(|it| Inheritance::of(&it)).is_ok_and(|it| it.widest_mode() & 0o070 == 0);
    if names.is_empty() || is_by_acl() { Vec::new() } else { names }
}

/// Returns the names of the files in a directory whose mode is more permissive than the stored one, and that
/// another user owns. An empty name stands for the directory itself, whose stored mode is `own_mode`.
pub(crate) fn refused_modes(folder: &OpenFolder, key: DirectoryKey, own_mode: Option<u32>) -> Vec<String> {
    let files = folder.inventory.visible_files(key).filter(|(_, note)| is_wider(note.disk_mode, note.mode));
    let mut names: Vec<_> = files.map(|(name, _)| name.clone()).collect();
    if is_wider(folder.inventory.directory(key).note.disk_mode, own_mode) {
        names.insert(0, String::new());
    }
    if names.is_empty() || platform::is_superuser() {
        return Vec::new();
    }
    let Ok(directory) = folder.open(key) else { return names };
    names.retain(|name| {
        let status = if name.is_empty() { directory.status() } else { directory.status_of(name) };
        let is_only_acl_or_group = |status: &FileStatus| match folder.inventory.file(key, name) {
            Some(note) => {
                directory.open_file(name).is_ok_and(|file| folder.disk.portable_mode(&file, status) == note.mode)
            }
            None => folder.disk.portable_mode(&directory, status) == own_mode,
        };
        status.is_ok_and(|status| status.owner.0 != platform::current_user() && !is_only_acl_or_group(&status))
    });
    names
}

/// Returns one warning for all [refused modes](refused_modes) of the folder at `top`, and one for all [lost
/// groups](lost_groups).
pub(crate) fn mode_warnings(inventory: &Inventory, top: &Path) -> Vec<String> {
    let listed = |names: fn(&NotedDirectory) -> &[String]| {
        let mut all = inventory.directories.iter().flat_map(|(key, of)| names(of).iter().map(move |name| (*key, name)));
        let (key, name) = all.next()?;
        let first = top.join(inventory.path(key).join("/")).join(name);
        Some(and_more(&first.components().as_path().to_string_lossy(), all.count()))
    };
    let refused = listed(|of| &of.refused_modes).map(|files| {
        format!("cannot restrict the mode of {files} to match the other machines: only the owner can run chmod")
    });
    let lost = listed(|of| &of.lost_groups).map(|files| {
        format!("the group or ACL of {files} could not be kept, so the group has no access here; set both again")
    });
    refused.into_iter().chain(lost).collect()
}

pub(crate) const GROUP: u32 = 0o070;

pub(crate) const GROUP_AND_OTHERS: u32 = 0o077;

/// Returns the permission bits that the other machines have for a file, and that this one withholds because the file
/// lost its group or ACL here.
pub(crate) fn withheld_bits(note: &FileNote) -> u32 {
    match note.mode.zip(note.disk_mode) {
        Some((mode, disk_mode)) if mode & GROUP != 0 && disk_mode & GROUP == 0 => mode & !disk_mode & GROUP_AND_OTHERS,
        _ => 0,
    }
}
