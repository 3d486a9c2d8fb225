//! Finds the files whose content is missing from the repository's index, and rewrites snapshots without them.
//!
//! Data that is indexed but that the target fails to deliver is reported as an error, never as lost.

use std::{collections::HashMap, rc::Rc};

use rustic_core::{Id, RepairIndexOptions, TreeId, repofile::Node};
use serde_json::json;

use super::{
    node::name_of,
    packs::NewPack,
    raw::NodeEdit,
    session::{IndexedRepository, RepositorySession},
    snapshot::MAX_LISTED,
};
use crate::{
    error::{BackupError, Result},
    storage::files::RepositoryPart,
};

/// The entries that are lost below one tree.
#[derive(Default, Debug)]
pub(crate) struct TreeLosses {
    /// The lost paths, up to `MAX_LISTED`. The empty path means the tree itself.
    pub(crate) paths: Vec<String>,
}

pub(crate) struct LossFinder<'a> {
    session: &'a RepositorySession,
    repository: &'a IndexedRepository,
    /// Cached results by tree, since snapshots share most of their trees.
    known: HashMap<TreeId, Option<Rc<TreeLosses>>>,
}

/// Fails unless the index contains every blob that `trees` refer to.
pub(crate) fn check_trees(
    session: &RepositorySession,
    repository: &IndexedRepository,
    trees: impl IntoIterator<Item = TreeId>,
) -> Result<()> {
    let mut finder = LossFinder::new(session, repository);
    for tree in trees {
        if finder.below(tree)?.is_some() {
            return Err(BackupError::Damaged("parts of its snapshots are missing".to_owned()));
        }
    }
    Ok(())
}

impl<'a> LossFinder<'a> {
    pub(crate) fn new(session: &'a RepositorySession, repository: &'a IndexedRepository) -> Self {
        Self { session, repository, known: HashMap::new() }
    }

    /// Returns the losses below `tree`, or `None` if nothing is missing.
    pub(crate) fn below(&mut self, tree: TreeId) -> Result<Option<Rc<TreeLosses>>> {
        let losses = self.walk(tree)?;
        self.session.connection.check_faults().map(|()| losses)
    }

    fn has_content(&self, node: &Node) -> bool {
        node.content.iter().flatten().all(|blob| self.repository.get_index_entry(blob).is_ok())
    }

    fn walk(&mut self, id: TreeId) -> Result<Option<Rc<TreeLosses>>> {
        if let Some(known) = self.known.get(&id) {
            return Ok(known.clone());
        }
        let Some(tree) = self.session.tree(self.repository, id)? else {
            return Ok(Some(Rc::new(TreeLosses { paths: vec![String::new()] })));
        };
        let mut losses = TreeLosses::default();
        for node in tree {
            let name = || name_of(&node).unwrap_or_else(|| node.name.clone());
            if !self.has_content(&node) {
                losses.paths.push(name());
            } else if let Some(subtree) = node.subtree
                && let Some(below) = self.walk(subtree)?
            {
                let full = |path: &String| if path.is_empty() { name() } else { format!("{}/{path}", name()) };
                losses.paths.extend(below.paths.iter().map(full));
            }
            losses.paths.truncate(MAX_LISTED);
        }
        let losses = (!losses.paths.is_empty()).then(|| Rc::new(losses));
        self.known.insert(id, losses.clone());
        Ok(losses)
    }

    /// Saves a copy of a snapshot without its lost entries, unless everything is lost.
    pub(crate) fn save_remains(&mut self, snapshot: Id, tree: TreeId, losses: &TreeLosses) -> Result<()> {
        let session = self.session;
        let mut file = session.raw_snapshot(snapshot)?;
        let mut pack = NewPack::default();
        let Some(remains) = self.remains(tree, &mut pack)? else { return Ok(()) };
        file["tree"] = json!(remains);
        let mut tags: Vec<String> = serde_json::from_value(file["tags"].take()).unwrap_or_default();
        if tags.iter().any(|tag| tag.starts_with("p2p-node=")) {
            let top = file["paths"][0].as_str().unwrap_or_default().trim_start_matches('/');
            if losses.paths.iter().any(|path| path == top) {
                return Ok(());
            }
            let earlier = file["description"].as_str().and_then(|list| serde_json::from_str(list).ok());
            let mut lacking: Vec<String> = earlier.unwrap_or_default();
            lacking
                .extend(losses.paths.iter().filter_map(|it| Some(it.strip_prefix(top)?.strip_prefix('/')?.to_owned())));
            file["description"] = json!(lacking).to_string().into();
            tags.iter_mut().filter(|tag| *tag == "complete").for_each(|tag| tag.insert_str(0, "in"));
        } else {
            // Tag another program's snapshot in the same way as `restic repair snapshots`.
            tags.push("repaired".to_owned());
        }
        file["tags"] = json!(tags);
        pack.write(session)?;
        session.backend.outcome(session.repository.repair_index(&RepairIndexOptions::default(), false))?;
        session.connection.check_faults()?;
        session.save(RepositoryPart::Snapshots, &file).map(drop)
    }

    fn remains(&mut self, id: TreeId, pack: &mut NewPack) -> Result<Option<TreeId>> {
        match self.below(id)? {
            None => return Ok(Some(id)),
            Some(losses) if losses.paths == [""] => return Ok(None),
            Some(_) => {}
        }
        let edited = self.session.edited_tree(self.repository, id, |node| {
            Ok(match node.subtree {
                None if self.has_content(&node) => NodeEdit::Keep,
                None => NodeEdit::Remove,
                Some(subtree) => match self.remains(subtree, pack)? {
                    None => NodeEdit::Remove,
                    Some(remains) if remains == subtree => NodeEdit::Keep,
                    Some(remains) => NodeEdit::Shrink(remains),
                },
            })
        })?;
        let Some(tree) = edited else { return Ok(Some(id)) };
        Ok(Some(pack.add_tree(&self.session.cipher, &tree)?.into()))
    }
}
