//! `mkdir` and `mv`: create folders, and move or rename stored files and folders.

use std::collections::HashSet;

use futures::{StreamExt as _, stream};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
    report::Changed,
};
use p2p_node_util::plain_text;
use p2p_node_vfs::{
    Durability, EditableTree, Fs, FsError, Transaction, View,
    trees::{WhenTaken, join_path},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, ResponseStream, item_stream, receipt};

/// The transactions of one command: one for each tree that the command edits.
#[derive(Default)]
struct EditPlan(Vec<(EditableTree, Transaction)>);

impl EditPlan {
    /// Returns the transaction of `tree`. `new` is used if there is none yet.
    fn of(&mut self, tree: &EditableTree, new: Transaction) -> &mut Transaction {
        let at = self.0.iter().position(|(known, _)| known.is_same(tree)).unwrap_or_else(|| {
            self.0.push((tree.clone(), new));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }

    fn into_transactions(self) -> impl Iterator<Item = Transaction> {
        self.0.into_iter().map(|(_, transaction)| transaction)
    }
}

/// Commits the transactions one after the other, as their results are read.
fn commit_each(fs: Fs, transactions: Vec<Transaction>) -> ResponseStream<Changed> {
    let commit = move |transaction: Transaction| {
        let fs = fs.clone();
        async move { Ok(receipt::plain(&fs, &transaction.commit(Durability::Copies).await?)) }
    };
    stream::iter(transactions).then(commit).boxed()
}

/// Request for `mkdir REF…`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MkdirRequest {
    /// The folders to create: `NAME/path`, or a new `NAME`.
    pub references: Vec<String>,
    /// Whether to create missing parent folders too, and to accept folders that already exist.
    #[serde(default)]
    pub parents: bool,
}

impl ApiCommand for MkdirRequest {
    const PATH: &'static str = "mkdir";
    type Answer = Changed;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Changed> {
        let Self { references, parents } = self;
        let (fs, mut plan) = (node.fs(), EditPlan::default());
        let mut new: Vec<(String, Transaction)> = Vec::new();
        fs.names().refresh(&references).await;
        for reference in &references {
            match fs.writer().resolve_tree(reference).await {
                Ok((tree, path)) => plan.of(&tree, fs.writer().begin(tree.clone())?).mkdir(&path, parents),
                Err(why) if why.is_unused_name() => {
                    let mut parts = reference.split('/').filter(|part| !part.is_empty());
                    let name = fs.writer().valid_name(parts.next().unwrap_or_default().trim())?;
                    let path: Vec<_> = parts.map(str::to_owned).collect();
                    let parents = parents || path.is_empty();
                    if new.iter().all(|(known, _)| *known != name) {
                        if !parents {
                            return Err(FsError::NoFolder(name).into());
                        }
                        new.push((name.clone(), fs.writer().begin_new(&name).await?));
                    }
                    new.iter_mut().filter(|(known, _)| *known == name).for_each(|(_, of)| of.mkdir(&path, parents));
                }
                Err(why) => return Err(why.into()),
            }
        }
        let created = new.into_iter().map(|(_, transaction)| transaction);
        Ok(commit_each(fs.clone(), plan.into_transactions().chain(created).collect()))
    }
}

/// Request for `mv SOURCE… DESTINATION`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MvRequest {
    /// The items to move: paths inside stored folders, or whole stored files and folders.
    pub sources: Vec<String>,
    /// The folder to move the sources into, or else the new path or name of the single source. If it ends in a slash,
    /// it must be a folder.
    pub destination: String,
    /// Whether a moved file may overwrite an existing file.
    #[serde(default)]
    pub force: bool,
}

impl ApiCommand for MvRequest {
    const PATH: &'static str = "mv";
    type Answer = Changed;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Changed> {
        let fs = node.fs();
        if self.sources.is_empty() {
            return Err(Error::usage("There is nothing to move"));
        }
        fs.names().refresh(&[&self.sources[..], std::slice::from_ref(&self.destination)].concat()).await;
        let (arrived, plan, names) = match fs.writer().resolve_tree(&self.destination).await {
            Ok((tree, path)) => self.move_into(fs, &tree, path).await?,
            Err(why) if why.is_unused_name() && !self.destination.contains('/') && self.sources.len() == 1 => {
                return Ok(item_stream(self.rename(fs).await?));
            }
            Err(why) => return Err(why.into()),
        };
        // The sources are removed only after the destination has been committed, so a failure leaves the content in
        // both places and loses nothing.
        let paths = commit_each(fs.clone(), plan.into_transactions().collect());
        let names = stream::iter(names).then(move |moved| {
            let node = node.clone();
            async move { Ok(receipt::plain(node.fs(), &node.fs().writer().remove_moved(&moved).await?)) }
        });
        Ok(item_stream([arrived]).chain(paths).chain(names).boxed())
    }
}

/// A half-finished move: the committed change to the destination, then the source paths and the whole source names that
/// have yet to be removed.
type HalfMove = (Changed, EditPlan, Vec<EditableTree>);

impl MvRequest {
    async fn rename(&self, fs: &Fs) -> Result<[Changed; 2]> {
        let ((tree, path), name) =
            (fs.writer().resolve_tree(&self.sources[0]).await?, fs.writer().valid_name(self.destination.trim())?);
        if let Some((_, above)) = path.split_last() {
            let hint = format!("to rename it within its folder, use {}/{name}", join_path(&tree.name, above));
            return Err(Error::from(FsError::NoFolder(name)).hint(hint));
        }
        Ok(fs.history().rename(&tree, &name).await?.map(|receipt| receipt::plain(fs, &receipt)))
    }

    async fn move_into(&self, fs: &Fs, target: &EditableTree, path: Vec<String>) -> Result<HalfMove> {
        let needs_folder = self.sources.len() > 1 || self.destination.ends_with('/') || path.is_empty();
        let folder = match fs.trees().locate_entry(target, &path).await {
            Ok(entry) if entry.is_directory => Some(entry.path),
            Ok(_) | Err(FsError::NotFound(_)) if !needs_folder => None,
            Ok(_) => return Err(FsError::NotFolder(join_path(&target.name, &path)).into()),
            Err(FsError::NotFound(path)) => return Err(FsError::NoFolder(path).into()),
            Err(why) => return Err(why.into()),
        };
        let mut arrival = fs.writer().begin(target.clone())?;
        let (mut plan, mut names) = (EditPlan::default(), Vec::new());
        let (mut file_names, mut remarks) = (HashSet::new(), Vec::new());
        let mut found = Vec::new();
        let mut carried = HashSet::new();
        for source in &self.sources {
            let (tree, from) = fs.writer().resolve_tree(source).await?;
            let entry = fs.trees().locate_entry(&tree, &from).await?;
            let logs = View::of(fs.names(), tree.clone()).logs_of(&entry.path).await?;
            carried.extend(logs.beside(&entry.path).map(|(log, _)| join_path(&tree.name, &log)));
            found.push((source, tree, from, entry, logs));
        }
        for (source, tree, from, entry, logs) in found {
            if carried.contains(&join_path(&tree.name, &entry.path)) {
                continue;
            }
            let file_name = entry.path.last().unwrap_or(&tree.name).clone();
            if !file_names.insert(plain_text::composed(&file_name).into_owned()) {
                return Err(Error::usage(format!("Several of the items to move are called {file_name}")));
            }
            let to = folder.as_ref().map_or_else(|| path.clone(), |folder| [&folder[..], &[file_name]].concat());
            let mode = if self.force { View::of(fs.names(), target.clone()).notable_mode_at(&to).await? } else { None };
            let view = View::of(fs.names(), tree.clone());
            if tree.is_same(target) {
                if from.is_empty() {
                    return Err(FsError::IntoItself(tree.name).into());
                }
                let with_mode = arrival.with_mode(&view, &entry.path, mode).await?;
                arrival.set_mode_before_move(&from, entry.link.cid, with_mode);
                arrival.rename(&from, &to, self.force);
                continue;
            }
            if tree.name == target.name || tree.content_key() != target.content_key() {
                let why =
                    if tree.name == target.name { "two versions of the same folder" } else { "encrypted differently" };
                return Err(Error::refused(format!(
                    "{source} cannot be moved to {}: they are {why}",
                    self.destination
                ))
                .hint("`p2p-node get` it, add it with `p2p-node add --into`, and then remove it"));
            }
            let taken = if self.force { WhenTaken::Replace } else { WhenTaken::Refuse };
            view.check_path_lengths(&from, &target.name, &to).await?;
            arrival.put_logs(&to, &logs);
            // A two-way name has no attribute tree.
            let is_two_way = target.head.lineage.has_state;
            let link =
                if is_two_way { fs.trees().link_with_modes(&tree, &entry.path, entry.link).await? } else { entry.link };
            match arrival.with_mode(&view, &entry.path, mode).await? {
                Some(file) => arrival.put_file(&to, file),
                None => arrival.put(&to, link, taken),
            }
            arrival.carry_attributes(&to, &tree, &entry.path).await?;
            if from.is_empty() {
                remarks.extend(fs.history().check_whole_move(&tree)?);
                names.push(tree);
            } else {
                let departure = plan.of(&tree, fs.writer().begin_removal(tree.clone(), &[from]).await?);
                departure.remove_copied(&entry.path, entry.link.cid, &logs);
            }
        }
        let mut receipt = arrival.commit(Durability::Copies).await?;
        receipt.remarks.extend(remarks);
        Ok((receipt::plain(fs, &receipt), plan, names))
    }
}
