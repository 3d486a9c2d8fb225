//! The top of the drive, whose entries are names. They are made, renamed and removed as on the command line.

use std::{collections::BTreeMap, time::UNIX_EPOCH};

use axum::http::StatusCode;
use futures::TryStreamExt as _;
use p2p_node_api::commands::{
    edit::{check_whole_move, create, new_name},
    rm::remove,
};
use p2p_node_fs::tree::{EditableTree, TreeError};
use p2p_protocol::catalogue::{ContentKind, WriterKind::Drive};

use super::{DavCall, HttpResult, failure, properties::DavResource};

impl DavCall {
    /// Returns the top, and `with_members` all names.
    pub(super) async fn top_resources(&self, with_members: bool) -> HttpResult<Vec<DavResource>> {
        let (services, mut names) = (self.services(), BTreeMap::new());
        if with_members {
            services.inspect.wait_for_catalogue().await;
            let mut versions = services.catalogue.list();
            while let Some(version) = versions.try_next().await.map_err(TreeError::from)? {
                let Some(name) = version.name.filter(|_| version.kind != ContentKind::Symlink) else { continue };
                let (path, size) = (vec![name.clone()], (version.kind == ContentKind::File).then_some(version.size));
                // Only the root of an encrypted name says what it is.
                let root =
                    if version.kind == ContentKind::Sealed { self.entry(&path).await.ok().flatten() } else { None };
                let modified = (version.time_milliseconds / 1000).cast_signed();
                let plain = DavResource { path: path.clone(), size, modified, ..DavResource::default() };
                names.insert(name, root.map_or(plain, |root| DavResource::of(path, &root)));
            }
        }
        let modified = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        Ok([DavResource { modified, ..DavResource::default() }].into_iter().chain(names.into_values()).collect())
    }

    /// Returns `name` if it can be published exactly so.
    fn exact_name(&self, name: &str) -> HttpResult<String> {
        if name.trim() != name {
            return Err(failure(StatusCode::FORBIDDEN, "a name cannot begin or end with a space"));
        }
        Ok(new_name(self.services(), name)?)
    }

    pub(super) async fn create_name(&self, name: &str) -> HttpResult<()> {
        match create(self.api.node.clone(), self.exact_name(name)?, Vec::new()).await {
            // Clients that upload several files at once each make their folder.
            Err(_) if self.entry(&self.path).await?.is_some() => {
                Err(failure(StatusCode::METHOD_NOT_ALLOWED, "it exists"))
            }
            created => Ok(created.map(drop)?),
        }
    }

    /// Returns the version of a name that has all its writes, and that this drive may change.
    async fn settled(&self, name: &str) -> HttpResult<EditableTree> {
        let volume = self.services().volumes.open(name);
        volume.publish().await?;
        Ok(volume.lock_for(Drive).await?.tree().clone())
    }

    /// Puts a name into the trash.
    pub(super) async fn remove_name(&self, name: &str) -> HttpResult<()> {
        Ok(remove(self.api.node.clone(), self.settled(name).await?.head, false).await.map(drop)?)
    }

    /// Checks that a whole name can be moved.
    pub(super) async fn check_name_moves(&self, name: &str) -> HttpResult<()> {
        Ok(check_whole_move(self.services(), &self.settled(name).await?).map(drop)?)
    }

    /// Publishes the content of `tree` under a new name.
    pub(super) async fn copy_name(&self, tree: &EditableTree, name: &str) -> HttpResult<()> {
        let copy = self.services().tree.copy_as(tree, &self.exact_name(name)?).await?.publication;
        self.services().tree.confirm(&copy, copy.replicas).await;
        Ok(())
    }
}
