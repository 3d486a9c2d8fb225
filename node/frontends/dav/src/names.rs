//! The top of the drive, whose entries are names. They are made, renamed and removed as on the command line.

use std::{collections::BTreeMap, time::UNIX_EPOCH};

use axum::http::StatusCode;
use futures::TryStreamExt as _;
use p2p_node_vfs::{Durability, tree::EditableTree};
use p2p_protocol::catalogue::ContentKind;

use super::{DavCall, HttpResult, failure, properties::DavResource};

impl DavCall {
    /// Returns the top, and `with_members` all names that the password sees.
    pub(super) async fn top_resources(&self, with_members: bool) -> HttpResult<Vec<DavResource>> {
        let mut names = BTreeMap::new();
        if with_members {
            // A client that mirrors the drive would delete what is not listed.
            let mut versions = self.fs().all_names().await;
            while let Some(version) = versions.try_next().await? {
                let Some(name) = version.name.filter(|_| version.kind != ContentKind::Symlink) else { continue };
                if !self.scope.sees(&name) {
                    continue;
                }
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
    pub(super) fn exact_name(&self, name: &str) -> HttpResult<String> {
        if name.trim() != name {
            return Err(failure(StatusCode::FORBIDDEN, "a name cannot begin or end with a space"));
        }
        Ok(self.fs().valid_name(name)?)
    }

    pub(super) async fn create_name(&self, name: &str) -> HttpResult<()> {
        let name = self.exact_name(name)?;
        let created = async { self.fs().begin_new(&name).await?.commit(Durability::Copies).await };
        match created.await {
            // Clients that upload several files at once each make their folder.
            Err(_) if self.entry(std::slice::from_ref(&name)).await?.is_some() => {
                Err(failure(StatusCode::METHOD_NOT_ALLOWED, "it already exists"))
            }
            created => Ok(created.map(drop)?),
        }
    }

    /// Publishes what `tree` has at `path` under a new name.
    pub(super) async fn copy_to_top(&self, tree: &EditableTree, path: &[String], name: &str) -> HttpResult<()> {
        let transaction = self.fs().begin_copy(&self.exact_name(name)?, tree, path).await?;
        Ok(transaction.commit(Durability::Copies).await.map(drop)?)
    }
}
