//! The mount: the file system's [drive](p2p_node_vfs::drive) as a directory on Linux (`docs/dev/mount.md`).
//!
//! It runs in a process of the user's. `fuse` translates the kernel's requests for a [`MountedTree`], which has the
//! inodes and the open files. Its [`DaemonLink`] sends them over the [`wire`] to the [`server`] in the daemon.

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
