//! Mounts a tree on a directory, and unmounts it.

use std::{
    convert::Infallible,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, OnceLock},
};

use fuser::{Config, MountOption, Session};
use p2p_node_daemon::error::{Error, Result};
use p2p_node_platform::{MOUNT_SUBTYPE, is_in_store_mount};
use p2p_node_util::{boxed, io_reason::reason};
use rustix::process::{getegid, geteuid};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    MountFault, MountedTree,
    fuse::{FuseAdapter, FuseContext},
};

/// A tree that is mounted on a directory.
#[derive(derive_more::Debug)]
#[debug("KernelMount({:?})", directory)]
pub struct KernelMount {
    directory: PathBuf,
    context: Arc<FuseContext>,
    session: JoinHandle<io::Result<()>>,
    /// A task of its own, because the daemon must also wait while [`stop`](Self::stop) saves.
    _saving_before_stops: AbortOnDropHandle<Infallible>,
}

impl KernelMount {
    /// Prepares the absolute path `directory` as a mount point, and returns its canonical path. Unmounts any dead mount
    /// that a killed process has left there, creates the directory if needed, and checks that it is empty. Blocks.
    pub fn prepare(directory: &Path) -> Result<PathBuf> {
        let shown = directory.display();
        let failed = |why: io::Error| Error::failed(format!("Cannot mount on {shown}: {}", reason(&why)));
        let is_dead = |why: io::Error| matches!(why.raw_os_error(), Some(libc::ENOTCONN | libc::ECONNABORTED));
        if is_in_store_mount(directory) && fs::read_dir(directory).is_err_and(is_dead) {
            // Strip any trailing slash, because resolving such a path would need a response from the dead mount.
            detach(
                &PathBuf::from_iter(directory.components()).canonicalize().unwrap_or_else(|_| directory.to_owned()),
            )?;
        }
        if is_in_store_mount(directory) {
            return Err(Error::refused(format!("The store is already mounted at or above {shown}"))
                .hint("choose another directory, or unmount it with `fusermount3 -u`"));
        }
        if directory.symlink_metadata().is_err() {
            fs::create_dir_all(directory).map_err(failed)?;
        }
        if fs::read_dir(directory).map_err(failed)?.next().is_some() {
            return Err(Error::refused(format!("{shown} is not empty, and a mount would hide its files"))
                .hint("choose an empty or a new directory"));
        }
        directory.canonicalize().map_err(failed)
    }

    /// Mounts `tree` on a [prepared](Self::prepare) directory. `report` is told why a program's call has failed.
    /// Blocks.
    pub fn start(
        tree: MountedTree,
        directory: PathBuf,
        is_read_only: bool,
        report: Box<dyn Fn(&str) + Send + Sync>,
    ) -> Result<Self> {
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName(MOUNT_SUBTYPE.to_owned()),
            MountOption::Subtype(MOUNT_SUBTYPE.to_owned()),
            MountOption::DefaultPermissions,
            MountOption::NoAtime,
            // Ignore setuid bits, because any machine in the network can set a file's mode.
            MountOption::NoSuid,
            MountOption::NoDev,
            if is_read_only { MountOption::RO } else { MountOption::RW },
        ];
        let owner = (geteuid().as_raw(), getegid().as_raw());
        let context = Arc::new(FuseContext { tree, owner, notifier: OnceLock::new(), report });
        let session = Session::new(FuseAdapter::new(context.clone()), &directory, &config).map_err(|why| {
            Error::failed(format!("Cannot mount on {}: {}", directory.display(), why.to_string().trim()))
                .hint("mounting needs the fuse3 package, the /dev/fuse device and a directory that you own")
        })?;
        context.notifier.get_or_init(|| session.notifier());
        let shared = context.clone();
        let saving = async move { shared.tree.save_before_stops(&|fault| shared.explain(fault)).await };
        Ok(Self {
            directory,
            context,
            session: tokio::task::spawn_blocking(|| session.run()),
            _saving_before_stops: AbortOnDropHandle::new(tokio::spawn(saving)),
        })
    }

    /// Runs until the directory is unmounted. Cancel-safe, and not to be called again after it has returned.
    #[boxed]
    pub async fn run(&mut self) -> Result<()> {
        let explain = |fault: &_| self.context.explain(fault);
        let ended = tokio::select! {
            ended = &mut self.session => ended.unwrap_or_else(|why| Err(io::Error::other(why))),
            never = self.context.tree.write_back(&explain) => match never {},
        };
        ended.map_err(|why| Error::failed(format!("The mount on {} has failed: {why}", self.directory.display())))
    }

    /// Unmounts the directory even if it is in use, and saves the files that are still open.
    #[boxed]
    pub async fn stop(self) -> Result<()> {
        let is_mounted = !self.session.is_finished() && is_in_store_mount(&self.directory);
        let detached = if is_mounted { detach(&self.directory) } else { Ok(()) };
        let unsaved = |fault: MountFault| Error::from(fault.with_loss_of("an open file"));
        self.context.tree.save_all(None).await.map_err(unsaved).and(detached)
    }
}

/// Unmounts lazily, trying several programs: an ordinary user needs `fusermount`, which root may not have installed.
/// Blocks.
fn detach(directory: &Path) -> Result<()> {
    let succeeds = |(program, option): (&str, &str)| {
        Command::new(program).arg(option).arg(directory).output().is_ok_and(|output| output.status.success())
    };
    if [("fusermount3", "-uz"), ("fusermount", "-uz"), ("umount", "-l")].into_iter().any(succeeds) {
        return Ok(());
    }
    Err(Error::failed(format!("Cannot unmount {}", directory.display())).hint("run `fusermount3 -u` on it to see why"))
}
