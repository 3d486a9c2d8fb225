//! The mount's inode numbers and signals.

use crate::{
    ROOT_INODE,
    inodes::{InodeStanding, InodeTable},
};
use p2p_node_vfs::drive::DriveKind;

#[test]
fn number_outlasts_forgetting_moving_and_superseding() {
    let mut table = InodeTable::default();
    let folder = table.add(ROOT_INODE, "folder", DriveKind::Directory);
    let file = table.add(folder, "café", DriveKind::File);
    table.release(file, 1);
    assert_eq!(table.child(folder, "café"), None);
    assert_eq!(table.add(folder, "cafe\u{301}", DriveKind::File), file);

    table.rename(file, ROOT_INODE, "moved").unwrap();
    table.release(file, 1);
    assert_eq!(table.child(ROOT_INODE, "moved"), Some(file));
    let newer = table.add(ROOT_INODE, "moved", DriveKind::File);
    assert_ne!(newer, file);
    assert_eq!(table.number(newer), file);
    let namesake = table.add(folder, "café", DriveKind::File);
    assert_ne!(table.number(namesake), file);

    for id in [folder, newer, namesake] {
        table.unlink(id, InodeStanding::Deleted);
        table.release(id, 1);
    }
    assert_eq!((table.inodes.len(), table.displaced.len(), table.numbers.len()), (1, 0, 0));
}

#[cfg(target_os = "linux")]
#[test]
fn only_a_stopping_signal_that_is_not_blocked_counts() {
    use crate::signals::has_stop_pending;

    assert!(has_stop_pending("SigPnd:\t0000\nShdPnd:\t0002\nSigBlk:\t0000\n"));
    assert!(!has_stop_pending("SigPnd:\t0000\nShdPnd:\t0002\nSigBlk:\t0002\n"));
    assert!(!has_stop_pending("SigPnd:\t2000\nShdPnd:\t0000\nSigBlk:\t0000\n"), "SIGALRM");
    assert!(!has_stop_pending(""));
}
