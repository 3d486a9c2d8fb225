//! Operations on the root of the WebDAV drive, whose entries are the stored names. They are created, renamed and
//! removed in the same way as on the command line.

use std::{collections::BTreeMap, time::UNIX_EPOCH};

use axum::http::StatusCode;
use futures::TryStreamExt as _;
use p2p_node_vfs::{Durability, EditableTree};
use p2p_protocol::catalogue::ContentKind;

use super::{DavCall, HttpResult, failure, properties::DavResource};

impl DavCall {
    /// Returns the root of the drive and, if `with_members` is set, all stored names that the login may see.
    pub(super) async fn top_resources(&self, with_members: bool) -> HttpResult<Vec<DavResource>> {
        let mut names = BTreeMap::new();
        if with_members {
            // The listing must be complete, because a client that mirrors the drive would delete anything that is
            // missing.
            let mut versions = self.fs().names().all_names().await;
            while let Some(version) = versions.try_next().await? {
                let is_listed = version.kind != ContentKind::Symlink && self.scope.shows(&version);
                let Some(name) = version.name.filter(|_| is_listed) else { continue };
                let (path, size) = (vec![name.clone()], (version.kind == ContentKind::File).then_some(version.size));
                // For an encrypted name, only the root chunk reveals whether it is a file or a folder.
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

    /// Validates `name`, and refuses it if leading or trailing whitespace would have to be trimmed to publish it.
    pub(super) fn exact_name(&self, name: &str) -> HttpResult<String> {
        if name.trim() != name {
            return Err(failure(StatusCode::FORBIDDEN, "a name cannot begin or end with a space"));
        }
        p2p_node_vfs::drive::check_top_name(name)?;
        Ok(self.fs().writer().valid_name(name)?)
    }

    pub(super) async fn create_name(&self, name: &str) -> HttpResult<()> {
        let name = self.exact_name(name)?;
        let created = async { self.fs().writer().begin_new(&name).await?.commit(Durability::Copies).await };
        match created.await {
            // A concurrent request may have created the name, because clients that upload in parallel create the folder
            // once for each file.
            Err(_) if self.entry(std::slice::from_ref(&name)).await?.is_some() => {
                Err(failure(StatusCode::METHOD_NOT_ALLOWED, "it already exists"))
            }
            created => Ok(created.map(drop)?),
        }
    }

    /// Publishes the entry at `path` in `tree` as the new stored name `name`.
    pub(super) async fn copy_to_top(&self, tree: &EditableTree, path: &[String], name: &str) -> HttpResult<()> {
        let transaction = self.fs().writer().begin_copy(&self.exact_name(name)?, tree, path).await?;
        Ok(transaction.commit(Durability::Copies).await.map(drop)?)
    }
}
