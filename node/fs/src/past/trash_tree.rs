//! Reads and writes the trees that keep the deleted files of a name (`SPEC.md`, "Trash trees").
//!
//! ```text
//! 12-1767000000000-86400-2/taxes/2025.ods
//! ```
//!
//! This *batch* has what was deleted after version 12, at that Unix time, and was linked when the writer's clock read
//! 86400. Its deleted entries lie at depth 2. So `taxes` only leads to them, and must never pass for that version's
//! whole folder.

use std::{cmp::Reverse, collections::HashSet, fmt};

use p2p_node_cluster::names::catalogue::{PublicationDraft, trash_tree_name};
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{ContentKind, Publication},
    dag::{ChildLink, DirectoryEditor},
    seal::WrappedKey,
};

use crate::{
    CopyWait, Fs, Result, View,
    tree::{Placed, StoredTree, TreeEdit, TreePath, TreeRoots, WhenTaken, apply_groups, join_path},
};

/// What the name of a batch's directory says.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct BatchName {
    /// The last version that had the entries.
    pub(super) version: u64,
    pub(super) removed_milliseconds: u64,
    /// When the trash period began, in seconds of the publisher's running time.
    pub(super) since: u64,
    /// The number of components in the path of each entry.
    pub(super) depth: usize,
}

impl BatchName {
    fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u64> = text.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [version, removed_milliseconds, since, depth] = numbers[..] else { return None };
        Some(Self { version, removed_milliseconds, since, depth: depth.try_into().ok()? })
    }

    /// Returns the path in the trash tree for a path in the name.
    pub(super) fn locate(&self, path: &[String]) -> TreePath {
        [&[self.to_string()], path].concat()
    }
}

impl fmt::Display for BatchName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}-{}", self.version, self.removed_milliseconds, self.since, self.depth)
    }
}

/// Entries that were deleted together.
#[derive(Clone)]
pub(crate) struct TrashBatch {
    pub(super) name: BatchName,
    /// The whole trash tree.
    pub(super) view: View,
    /// If a user has dropped the tree: when its grace period ends, in Unix milliseconds.
    pub(super) dropped_until: Option<u64>,
}

impl TrashBatch {
    /// Returns whether `path` is one of its entries, or lies in one.
    pub(super) async fn has(&self, path: &[String]) -> Result<bool> {
        Ok(path.len() >= self.name.depth && self.view.link(&self.name.locate(path)).await?.is_some())
    }

    /// Returns its entries below `top`, or `top` itself if that lies in one.
    pub(super) async fn entries(&self, top: &[String]) -> Result<Vec<(TreePath, ChildLink)>> {
        let mut open = Vec::from_iter(self.view.link(&self.name.locate(top)).await?.map(|link| (top.to_vec(), link)));
        let mut entries = Vec::new();
        while let Some((path, link)) = open.pop() {
            if path.len() >= self.name.depth {
                entries.push((path, link));
                continue;
            }
            for (name, link) in self.view.links(&self.name.locate(&path)).await? {
                open.push(([&path[..], &[name]].concat(), link));
            }
        }
        Ok(entries)
    }
}

/// An entry that is about to be linked into a trash tree.
pub(super) struct TrashEntry {
    pub(super) batch: BatchName,
    pub(super) path: TreePath,
    pub(super) link: ChildLink,
    pub(super) attributes: Option<ChildLink>,
    /// That of the version that has it.
    pub(super) wrapped_key: Option<WrappedKey>,
}

impl Fs {
    pub(super) async fn batches_in(&self, tree: &Publication) -> Result<Vec<TrashBatch>> {
        let view = self.view_of(tree)?;
        let names = view.links(&[]).await?.into_iter().filter_map(|(name, _)| BatchName::parse(&name));
        Ok(names.map(|name| TrashBatch { name, view: view.clone(), dropped_until: None }).collect())
    }

    /// Returns the trash trees that may have files of the timeline of `version`.
    pub(super) fn trash_trees_of(&self, version: &Publication) -> Vec<Publication> {
        let Some(name) = &version.name else { return Vec::new() };
        let mut trees = self.deps.catalogue.trash_trees(name);
        if trees.is_empty() {
            return trees;
        }
        let shared = self.named(name);
        trees.retain(|tree| match shared.timeline_by(&tree.publisher) {
            Some(line) => line.includes(version),
            None => self.shares_names(),
        });
        trees
    }

    /// Returns the batches of the timeline of `version`, the highest version first.
    #[boxed]
    pub(super) async fn trash_batches(&self, version: &Publication) -> Result<Vec<TrashBatch>> {
        let mut batches = Vec::new();
        for tree in self.trash_trees_of(version) {
            batches.extend(self.batches_in(&tree).await?);
        }
        for dropped in self.dropped_trash_trees(version)? {
            // Machines with a shorter grace period may have freed it.
            for batch in self.batches_in(&dropped.version).await.unwrap_or_default() {
                batches.push(TrashBatch { dropped_until: Some(dropped.until_milliseconds), ..batch });
            }
        }
        batches.sort_by_key(|batch| Reverse(batch.name.version));
        Ok(batches)
    }

    /// Finds `NAME@VERSION/path` in the trash, if no version has it. Returns the current version, the batch and the
    /// path.
    #[boxed]
    pub(crate) async fn find_in_trash(&self, reference: &str) -> Option<(Publication, TrashBatch, TreePath)> {
        let asked = self.deps.inspect.numbered_path(reference).filter(|asked| !asked.path.is_empty())?;
        // After a rename, another version can have got that number.
        if let Ok((retained, path)) = self.find_version(reference)
            && (self.trash_trees_of(&retained).is_empty() || self.link_in(&retained, &path).await.ok()?.is_some())
        {
            return None;
        }
        for line in self.named(&asked.name).active() {
            if asked.machine.is_some_and(|machine| line.by(machine).next().is_none()) {
                continue;
            }
            for batch in self.trash_batches(line.current()).await.ok()? {
                if batch.name.version == asked.version && batch.has(&asked.path).await.ok()? {
                    return Some((line.current().clone(), batch, asked.path));
                }
            }
        }
        None
    }

    /// Returns the reference under which a reader finds `reference`. A deleted file keeps its `NAME@VERSION/path`
    /// after that version has gone.
    pub(crate) async fn readable_reference(&self, reference: &str) -> String {
        match self.find_in_trash(reference).await {
            Some((_, batch, path)) => join_path(&self.batch_reference(&batch), &path),
            None => reference.to_owned(),
        }
    }

    fn batch_reference(&self, batch: &TrashBatch) -> String {
        let tree = &batch.view.tree().head;
        // A dropped tree is not in the catalogue.
        let root = if batch.dropped_until.is_some() { tree.root.to_string() } else { self.exact_reference(tree) };
        format!("{root}/{}", batch.name)
    }

    /// Links `entries` into this node's trash trees of the name of `current`, and takes out the batches that are
    /// `over`. Returns the start of the oldest period that runs then. The caller holds the name's lock.
    #[boxed]
    pub(super) async fn change_trash(
        &self,
        current: &Publication,
        entries: Vec<TrashEntry>,
        over: &(dyn Fn(&BatchName) -> bool + Sync),
        wait: CopyWait,
    ) -> Result<Option<u64>> {
        let name = current.name.as_deref().unwrap_or_default();
        let mut trees = self.deps.catalogue.trash_trees(name);
        trees.retain(|tree| tree.publisher == self.local());
        let mut keys: Vec<_> = trees.iter().map(|tree| tree.wrapped_key).collect();
        for entry in &entries {
            if !keys.contains(&entry.wrapped_key) {
                keys.push(entry.wrapped_key);
            }
        }
        let mut drafts = Vec::new();
        let mut starts = Vec::new();
        let mut is_changed = false;
        for key in keys {
            let old = trees.iter().find(|tree| tree.wrapped_key == key);
            let batches = match old {
                Some(old) => self.batches_in(old).await,
                None => Ok(Vec::new()),
            };
            let (old, batches) = match batches {
                // Nothing can be had from a tree without its root, and it must not keep later files out.
                Err(why) if self.is_lost(&why) => {
                    is_changed = true;
                    (None, Vec::new())
                }
                batches => (old, batches?),
            };
            let new = entries.iter().filter(|entry| entry.wrapped_key == key).collect();
            let (edits, oldest) = plan_edits(&batches, new, over, self.now());
            is_changed |= !edits.is_empty();
            let Some(oldest) = oldest else { continue };
            starts.push(oldest);
            drafts.push(match old {
                Some(old) if edits.is_empty() => PublicationDraft::repeating(old, 0),
                _ => self.store_trash_tree(current, old, key, edits, wait).await?,
            });
        }
        if is_changed {
            self.deps.catalogue.set_trash_trees(name, drafts).await?;
        }
        Ok(starts.into_iter().min())
    }

    async fn store_trash_tree(
        &self,
        current: &Publication,
        old: Option<&Publication>,
        wrapped_key: Option<WrappedKey>,
        edits: Vec<TreeEdit>,
        wait: CopyWait,
    ) -> Result<PublicationDraft> {
        let name = trash_tree_name(current.name.as_deref().unwrap_or_default());
        let old = old.map(|old| self.open_version(old.clone())).transpose()?;
        let key = wrapped_key.and_then(|wrapped| self.unwrap_key(&wrapped)).map(|root| root.key);
        let mut nodes = self.new_nodes(&name, current.replicas, key);
        let start = match &old {
            Some(old) => old.roots(),
            None => nodes.write(DirectoryEditor::default()).await?.cid.into(),
        };
        let groups = [edits];
        let (nodes, content, placed) =
            apply_groups(&nodes, start.content, &groups, vec![Ok(Placed::default())]).await?;
        placed[0].clone()?;
        let (nodes, attributes) = self.edit_attributes(nodes, start.attributes, &groups, &placed).await?;
        let job = self.begin_job(wait.replication(current.replicas)).await?;
        // No version is dropped without this tree, so a full store could otherwise never be emptied.
        job.allow_reserve();
        // The files are still in live versions, so only the new directories need copies.
        let StoredTree { listing, chunks, size } =
            self.store_tree(&nodes, old.as_ref(), TreeRoots { content, attributes }, (&job, true)).await?;
        job.finish().await?;
        Ok(PublicationDraft {
            root: nodes.stored(content, 0).0,
            attributes,
            has_state: false,
            kind: if wrapped_key.is_some() { ContentKind::Sealed } else { ContentKind::Directory },
            size,
            chunks,
            listing,
            wrapped_key,
            ..PublicationDraft::repeating(current, 0)
        })
    }
}

/// Returns the edits of a tree with these `batches`, and the start of its oldest period unless it is empty then.
fn plan_edits(
    batches: &[TrashBatch],
    new: Vec<&TrashEntry>,
    over: &dyn Fn(&BatchName) -> bool,
    now: u64,
) -> (Vec<TreeEdit>, Option<u64>) {
    let mut edits = Vec::new();
    let mut starts = Vec::new();
    for TrashBatch { name, .. } in batches {
        if over(name) {
            edits.push(TreeEdit::Remove { path: name.locate(&[]) });
            continue;
        }
        // The clock goes back if the index is rebuilt.
        if name.since > now {
            let to = BatchName { since: now, ..*name }.locate(&[]);
            edits.push(TreeEdit::Move { from: name.locate(&[]), to, replace: false });
        }
        starts.push(name.since.min(now));
    }
    // After a crash, versions are examined again.
    let linked: HashSet<_> = batches.iter().map(|batch| BatchName { since: 0, ..batch.name }).collect();
    for entry in new {
        if over(&entry.batch) || linked.contains(&BatchName { since: 0, ..entry.batch }) {
            continue;
        }
        let path = entry.batch.locate(&entry.path);
        edits.push(TreeEdit::MakeDirectory { path: path[..path.len() - 1].to_vec(), parents: true });
        edits.push(TreeEdit::Put { path: path.clone(), link: entry.link, taken: WhenTaken::KeepBoth });
        if let Some(link) = entry.attributes {
            edits.push(TreeEdit::Attributes { path, link });
        }
        starts.push(entry.batch.since);
    }
    (edits, starts.into_iter().min())
}
