//! Mounts the file system's [drive](p2p_node_vfs::drive) as a directory on Linux, using FUSE (`docs/dev/mount.md`).
//!
//! The mount runs in the user's own process, not in the daemon. `fuse` translates the kernel's requests into calls on a
//! [`MountedTree`], which holds the inodes and the open files. The tree's [`DaemonLink`] sends requests in the [`wire`]
//! format to the [`server`] in the daemon.

mod blocks;
mod fault;
#[cfg(target_os = "linux")]
mod fuse;
mod inodes;
mod link;
pub mod server;
#[cfg(target_os = "linux")]
mod session;
#[cfg(target_os = "linux")]
mod signals;
#[cfg(test)]
mod tests;
mod tree;
mod wire;

#[cfg(target_os = "linux")]
pub use self::session::KernelMount;
pub use self::{
    fault::{MountFault, MountFaultKind},
    inodes::{InodeId, ROOT_INODE},
    link::DaemonLink,
    tree::{AttributeChanges, InodeStatus, MountedTree, OpenMode, PageState},
};

type Result<T, E = MountFault> = std::result::Result<T, E>;
