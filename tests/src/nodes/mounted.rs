//! Drives the mount's file system without FUSE. Paths are resolved as the kernel would resolve them, and the daemon is
//! reached over in-memory connections.

use std::sync::{Arc, Mutex};

use futures::{FutureExt as _, future::ready};
use p2p_node::{Error, node::LocalNode};
use p2p_node_mount::{
    DaemonLink, InodeId, MountFault, MountFaultKind, MountedTree, OpenMode, ROOT_INODE, server::MountServer,
};

use super::client::{Client, Failure};

type MountResult<T = ()> = Result<T, MountFault>;

impl From<MountFault> for Failure {
    fn from(fault: MountFault) -> Self {
        let is_refusal = !matches!(fault.kind, MountFaultKind::Io | MountFaultKind::NoDaemon | MountFaultKind::NoSpace);
        let status = (fault.kind == MountFaultKind::NotFound).then_some(404);
        Self { is_refusal, status, message: format!("{fault:?}") }
    }
}

pub struct Mounted {
    pub tree: MountedTree,
    server: Arc<Mutex<Option<MountServer>>>,
}

impl Mounted {
    /// Mounts all names of a machine.
    pub async fn on(client: &Client) -> Self {
        let server = Arc::new(Mutex::new(None::<MountServer>));
        let current = server.clone();
        let link = DaemonLink::new(move || {
            let (near, far) = tokio::io::duplex(1 << 20);
            let accepted = current.lock().expect("no panic").as_ref().map(|server| server.accept(Box::new(far)));
            ready(accepted.map(|()| Box::new(near) as _).ok_or_else(|| Error::failed("it is off"))).boxed()
        });
        let mounted = Self { tree: MountedTree::open(link, None).await.expect("nothing is asked"), server };
        mounted.connect_to(Some(client));
        mounted
    }

    /// Connects the mount to a node that has just started, or with `None` disconnects it from a node that is about to
    /// be killed.
    pub fn connect_to(&self, client: Option<&Client>) {
        *self.server.lock().expect("no panic") = client.map(|client| MountServer::new(LocalNode::clone(&client.node)));
    }

    pub async fn find(&self, path: &str) -> MountResult<InodeId> {
        let mut id = ROOT_INODE;
        for name in path.split_terminator('/') {
            id = self.tree.lookup(id, name).await?.id;
        }
        Ok(id)
    }

    async fn parent<'a>(&self, path: &'a str) -> MountResult<(InodeId, &'a str)> {
        let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok((self.find(above).await?, name))
    }

    /// Opens a file. If it is opened for writing and does not exist, it is created.
    pub async fn open(&self, path: &str, mode: OpenMode) -> MountResult<InodeId> {
        let attempt = async || {
            let (parent, name) = self.parent(path).await?;
            match self.tree.lookup(parent, name).await {
                Ok(found) => self.tree.open_file(found.id, mode, 0).await.map(|_| found.id),
                Err(fault) if fault.kind == MountFaultKind::NotFound && mode != OpenMode::Read => {
                    Ok(self.tree.create_file(parent, name, 0o644).await?.id)
                }
                Err(fault) => Err(fault),
            }
        };
        match attempt().await {
            Err(fault) if fault.kind == MountFaultKind::Stale => attempt().await,
            opened => opened,
        }
    }

    pub async fn text(&self, file: InodeId) -> MountResult<String> {
        Ok(String::from_utf8_lossy(&self.tree.read(file, 0, u64::MAX).await?).into_owned())
    }

    pub async fn read(&self, path: &str) -> MountResult<String> {
        let file = self.open(path, OpenMode::Read).await?;
        let text = self.text(file).await;
        self.tree.close_file(file, false).await.and(text)
    }

    /// Replaces the content of an open file and closes it. The end is written before the start, to test out-of-order
    /// writes.
    pub async fn rewrite(&self, file: InodeId, content: &str) -> MountResult {
        let size = Some(content.len() as u64);
        self.tree.write(file, 1, content[1..].to_owned().into()).await?;
        self.tree.set_attributes(file, p2p_node_mount::AttributeChanges { size, ..Default::default() }).await?;
        self.tree.write(file, 0, content[..1].to_owned().into()).await?;
        self.tree.close_file(file, true).await
    }

    pub async fn write(&self, path: &str, content: &str) -> MountResult {
        self.rewrite(self.open(path, OpenMode::Write).await?, content).await
    }

    pub async fn mkdir(&self, path: &str) -> MountResult {
        let (parent, name) = self.parent(path).await?;
        self.tree.make_directory(parent, name, 0o755).await.map(drop)
    }

    pub async fn remove(&self, path: &str, is_directory: bool) -> MountResult {
        let (parent, name) = self.parent(path).await?;
        self.tree.lookup(parent, name).await?;
        self.tree.remove(parent, name, is_directory).await
    }

    pub async fn rename(&self, from: &str, to: &str) -> MountResult {
        let (old_parent, from) = self.parent(from).await?;
        let (new_parent, to) = self.parent(to).await?;
        self.tree.lookup(old_parent, from).await?;
        self.tree.rename(old_parent, from, new_parent, to, true).await
    }
}
