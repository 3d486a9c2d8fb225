//! `add --into`: adds files to an existing stored folder.
//!
//! Content is first *staged* (stored but not published), and then linked into the target folder.

use std::collections::HashSet;

use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
    report::{AddOptions, Added},
};
use p2p_node_util::{plain_text, progress::JobProgress};
use p2p_node_vfs::{
    Durability, Fs, FsError, Transaction,
    trees::{TreePath, WhenTaken, join_path},
};
use p2p_protocol::{Cid, seal::RootKey};
use serde::{Deserialize, Serialize};
use tokio::{io::AsyncReadExt as _, sync::watch::Sender, time::Instant};

use super::{ApiCommand, CommandContext, CommandResult, add::copy_wait, item_stream, no_content, receipt};

/// Maximum size of the JSON list of staged adds. It fits about as many paths as a command line can hold.
const MAX_STAGED_BYTES: u64 = 32 << 20;

/// The stored folder that `add --into` adds to.
pub(super) struct TargetFolder {
    pub(super) transaction: Transaction,
    pub(super) path: TreePath,
    options: AddOptions,
}

impl TargetFolder {
    /// Returns the folder that `options.into` names, or `None` if that option is unset. If the add cannot succeed, this
    /// fails before any content is read.
    pub(super) async fn find(fs: &Fs, options: &AddOptions) -> Result<Option<Self>> {
        let Some(into) = &options.into else { return Ok(None) };
        let AddOptions { name: None, keep: None, replicas: None, encrypt: None, replace: false, .. } = options else {
            return Err(Error::usage("With --into, the folder determines the name, copies, versions and encryption"));
        };
        // The edit itself asks the peers for newer versions, so they are only queried here if the folder is not found
        // locally.
        let mut found = fs.writer().resolve_tree(into).await;
        if found.is_err() && !options.local {
            fs.names().refresh(std::slice::from_ref(into)).await;
            found = fs.writer().resolve_tree(into).await;
        }
        let (tree, path) = found.map_err(|why| match why.is_unused_name() {
            true => {
                Error::from(why).hint("`p2p-node mkdir` creates a folder; `p2p-node ls` lists the existing folders")
            }
            false => why.into(),
        })?;
        let transaction =
            fs.writer().begin(tree.clone())?.waiting_for(copy_wait(options)).omitting_attributes(options.no_preserve);
        match fs.trees().locate_entry(&tree, &path).await {
            Ok(entry) if !entry.is_directory => Err(FsError::NotFolder(join_path(&tree.name, &path)).into()),
            Ok(_) | Err(FsError::NotFound(_)) => Ok(Some(Self { transaction, path, options: options.clone() })),
            Err(why) => Err(why.into()),
        }
    }

    /// Publishes all staged adds as one new version of the folder, and returns the outcome of each add.
    pub(super) async fn put(
        mut self,
        fs: &Fs,
        staged: Vec<Added>,
        progress: &Sender<JobProgress>,
    ) -> Result<Vec<Result<Added>>> {
        let (began, mut linked, mut file_names) = (Instant::now(), Vec::new(), HashSet::new());
        for added in &staged {
            linked.push(self.link(added, &mut file_names).await);
            self.transaction.next_group();
        }
        let mut receipt = self.transaction.commit(Durability::Copies).await?;
        let mut min = staged.iter().map(|added| added.replicas.min).fold(u8::MAX, u8::min);
        if let Some(report) = &mut receipt.report {
            min = min.min(report.min);
            report.min = min;
        }
        let mut changed = receipt::changed(fs, &receipt, &self.options);
        super::sites::wait(fs, &receipt, &self.options, &mut changed, progress).await;
        let root = fs.names().short_reference(&receipt.publication);
        let earlier = receipt.before.as_ref().map(|before| fs.names().exact_reference(before)).unwrap_or_default();
        let mut placed = receipt.placed.into_iter();
        let outcomes = staged.into_iter().zip(linked).map(|(mut added, linked)| {
            linked?;
            let placed = placed.next().ok_or_else(unreadable)??;
            let stored_as = join_path(&root, &placed.path);
            added.notes.extend(match placed.replaced {
                0 => None,
                1 => Some(format!("1 file was replaced at {stored_as}; {earlier} has the previous one")),
                files => Some(format!("{files} files were replaced in {stored_as}; {earlier} has the previous ones")),
            });
            added.stored_as = Some(stored_as);
            added.replicas.min = min;
            added.seconds += began.elapsed().as_secs_f64();
            added.warnings = std::mem::take(&mut changed.warnings);
            added.short.clone_from(&changed.short);
            Ok(added)
        });
        Ok(outcomes.collect())
    }

    async fn link(&mut self, added: &Added, file_names: &mut HashSet<String>) -> Result<()> {
        let key = added.key.as_deref().map(str::parse::<RootKey>).transpose();
        let (Ok(cid), Ok(key), Some(file_name)) = (added.cid.parse::<Cid>(), key, added.stored_as.clone()) else {
            return Err(unreadable());
        };
        let root = key.as_ref().map_or(cid, |key| Cid { codec: key.codec, ..cid });
        self.transaction.take_key(key.map(|root| root.key))?;
        if !file_names.insert(plain_text::composed(&file_name).into_owned()) && !self.options.keep_both {
            return Err(Error::failed(format!(
                "cannot add {}: an earlier path is also called {file_name}",
                added.path
            ))
            .hint("use --keep-both to number files with the same name"));
        }
        let link = self.transaction.link_to(root, added.size).await?;
        let mut attributes = None;
        if let Some(root) = &added.attributes {
            attributes = Some(self.transaction.link_to(root.parse().map_err(|_| unreadable())?, 0).await?);
        }
        let taken = if self.options.keep_both { WhenTaken::KeepBoth } else { WhenTaken::Merge };
        self.transaction.mkdir(&self.path, true);
        let path = [&self.path[..], &[file_name]].concat();
        self.transaction.put(&path, link, taken);
        attributes.into_iter().for_each(|link| self.transaction.put_attributes(&path, link));
        Ok(())
    }
}

fn unreadable() -> Error {
    Error::usage("The list of files to add is too long or cannot be read")
}

/// Request to place staged adds in their target folder, as one new version. The body is a JSON array of the results
/// that staging returned.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PutStagedRequest {
    /// Options of the adds.
    pub options: AddOptions,
}

impl ApiCommand for PutStagedRequest {
    const PATH: &'static str = "put-staged";
    const SENDS_CONTENT: bool = true;
    type Answer = Result<Added>;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<Result<Added>> {
        let content = call.content.ok_or_else(no_content)?;
        let mut bytes = Vec::new();
        content.take(MAX_STAGED_BYTES).read_to_end(&mut bytes).await.map_err(|_| unreadable())?;
        let staged = serde_json::from_slice(&bytes).map_err(|_| unreadable())?;
        let folder = TargetFolder::find(node.fs(), &self.options).await?.ok_or_else(unreadable)?;
        Ok(item_stream(folder.put(node.fs(), staged, &call.progress).await?))
    }
}
