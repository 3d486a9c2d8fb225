//! Extends edits so that removing, replacing or moving an SQLite database also affects its logs and WAL index.

use std::collections::HashSet;

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::scanner::{self, companion_endings};
use p2p_node_util::boxed;
use p2p_protocol::{dag::ChildLink, two_way::StateKind};

use super::two_way::{DescribedLink, describe_root};
use crate::{
    Result,
    names::{database::with_ending, view::View},
    trees::{DraftNodes, Placed, TreeEdit, TreePath, WhenTaken, composed_path},
};

/// Returns `groups`, extended with the edits that the affected databases' logs need. `view` is the tree that they will
/// change, and `nodes` are its DAG nodes. If a group cannot be examined, the error is stored in its slot of `admitted`.
#[boxed]
pub(crate) async fn keep_databases_whole(
    view: &View,
    nodes: &DraftNodes<FetchJob>,
    groups: &[Vec<TreeEdit>],
    admitted: &mut [Result<Placed>],
) -> Vec<Vec<TreeEdit>> {
    let mut follower = LogFollower::new(view, nodes, groups);
    let mut extended = Vec::new();
    for (group, admitted) in groups.iter().zip(admitted) {
        for edit in group {
            if admitted.is_ok()
                && let Err(why) = follower.follow(edit).await
            {
                *admitted = Err(why);
            }
            // The added edits come first, because the last edit determines the outcome of its group.
            follower.edits.push(edit.clone());
        }
        extended.push(std::mem::take(&mut follower.edits));
    }
    extended
}

/// Derives the log edits for a sequence of edits. All paths in its sets are in composed Unicode form.
struct LogFollower<'a> {
    view: &'a View,
    nodes: &'a DraftNodes<FetchJob>,
    /// Paths that the author's own edits remove or move away. An explicit edit of a log is never overridden.
    leaving: HashSet<TreePath>,
    /// Paths at which the author's own edits put an entry.
    arriving: HashSet<TreePath>,
    /// Paths in the view that the edits so far have removed or moved away.
    gone: HashSet<TreePath>,
    /// The edits of the current group.
    edits: Vec<TreeEdit>,
}

/// A log or WAL index file in the view.
struct CompanionFile {
    ending: &'static str,
    path: TreePath,
    link: ChildLink,
}

impl<'a> LogFollower<'a> {
    fn new(view: &'a View, nodes: &'a DraftNodes<FetchJob>, groups: &[Vec<TreeEdit>]) -> Self {
        let mut leaving = HashSet::new();
        let mut arriving = HashSet::new();
        for edit in groups.iter().flatten() {
            if let TreeEdit::Remove { path } | TreeEdit::Move { from: path, .. } = edit {
                leaving.insert(composed_path(path));
            }
            if let TreeEdit::Put { path, .. } | TreeEdit::Move { to: path, .. } = edit {
                arriving.insert(composed_path(path));
            }
        }
        Self { view, nodes, leaving, arriving, gone: HashSet::new(), edits: Vec::new() }
    }

    async fn follow(&mut self, edit: &TreeEdit) -> Result<()> {
        match edit {
            TreeEdit::Remove { path } => {
                self.clear(path, None).await?;
                self.gone.insert(composed_path(path));
            }
            TreeEdit::Move { from, to, .. } if composed_path(from) != composed_path(to) => {
                self.carry(from, to).await?;
                self.gone.insert(composed_path(from));
            }
            TreeEdit::Put { path, link, taken } => self.put(path, *link, *taken).await?,
            _ => {}
        }
        Ok(())
    }

    /// Removes the logs at `to`, and moves those at `from` there.
    async fn carry(&mut self, from: &[String], to: &[String]) -> Result<()> {
        let own = self.companions(from).await?;
        if own.is_empty() && self.companions(to).await?.is_empty() {
            return Ok(());
        }
        let Some(database) = self.file(from).await? else { return Ok(()) };
        self.clear(to, Some(database)).await?;
        if own.is_empty() || !self.are_database(&[database], &own).await? {
            return Ok(());
        }
        for CompanionFile { ending, path, .. } in own {
            let target = with_ending(to, ending);
            if self.file(&target).await?.is_some() {
                self.remove(target.clone());
            }
            self.gone.insert(composed_path(&path));
            self.edits.push(TreeEdit::Move { from: path, to: target, replace: false });
        }
        Ok(())
    }

    async fn put(&mut self, path: &[String], link: ChildLink, taken: WhenTaken) -> Result<()> {
        self.put_file(path, link, taken).await?;
        if !matches!(taken, WhenTaken::Merge | WhenTaken::KeepBoth) || self.is_gone(path) {
            return Ok(());
        }
        let mut merges = Vec::from_iter(self.view.link(path).await?.map(|old| (path.to_vec(), old, link)));
        while let Some((above, old, new)) = merges.pop() {
            if old == new {
                continue;
            }
            let Some(new) = self.nodes.entries(new.cid).await? else { continue };
            let Some(old) = self.nodes.entries(old.cid).await? else { continue };
            let child = |name: &str| [&above[..], &[name.to_owned()]].concat();
            let logs = new.keys().filter(|name| scanner::database_of(name).is_some());
            self.arriving.extend(logs.map(|name| composed_path(&child(name))));
            let with_logs: HashSet<_> = old.keys().filter_map(|name| scanner::database_of(name)).collect();
            for (name, link) in &new {
                if with_logs.contains(name.as_str()) {
                    self.put_file(&child(name), *link, taken).await?;
                }
                merges.extend(old.get(name).map(|old| (child(name), *old, *link)));
            }
        }
        Ok(())
    }

    /// Removes the logs of `path` if `link` is a file that will occupy the path and is not the logs' own database.
    async fn put_file(&mut self, path: &[String], link: ChildLink, taken: WhenTaken) -> Result<()> {
        if self.companions(path).await?.is_empty() {
            return Ok(());
        }
        let DescribedLink::Entry(new) = describe_root(self.nodes, link).await? else { return Ok(()) };
        if let Some(old) = self.file(path).await?
            && (matches!(taken, WhenTaken::KeepBoth | WhenTaken::Refuse) || self.has_same_bytes(path, old, link).await)
        {
            return Ok(());
        }
        self.clear(path, (new.kind == StateKind::File).then_some(link)).await
    }

    /// Returns whether `new` has the same bytes as the `old` file at `path`, ignoring times and attributes.
    async fn has_same_bytes(&self, path: &[String], old: ChildLink, new: ChildLink) -> bool {
        let entries = (self.view.lookup(path).await, self.view.describe(String::new(), new).await);
        let (Ok(Some(old_entry)), Ok(new_entry)) = entries else { return false };
        old_entry.content.size == new_entry.content.size
            && (old_entry.content.cid == new_entry.content.cid
                || self.nodes.has_same_bytes(old.cid, self.nodes, new.cid).await)
    }

    /// Removes the logs of the file at `path`, which is being deleted or replaced by `new`. Logs that arrive with `new`
    /// are kept.
    async fn clear(&mut self, path: &[String], new: Option<ChildLink>) -> Result<()> {
        let mut stale = self.companions(path).await?;
        stale.retain(|companion| !self.arriving.contains(&composed_path(&companion.path)));
        // Keep the WAL index on replacement: SQLite rebuilds a mismatched index, and programs that have the path open
        // share it.
        stale.retain(|companion| new.is_none() || companion.ending != scanner::DATABASE_INDEX);
        if stale.is_empty() {
            return Ok(());
        }
        let files = Vec::from_iter(new.into_iter().chain(self.file(path).await?));
        if !files.is_empty() && self.are_database(&files, &stale).await? {
            for companion in stale {
                self.remove(companion.path);
            }
        }
        Ok(())
    }

    fn remove(&mut self, path: TreePath) {
        self.gone.insert(composed_path(&path));
        self.edits.push(TreeEdit::Remove { path });
    }

    async fn are_database(&self, files: &[ChildLink], companions: &[CompanionFile]) -> Result<bool> {
        let links = files.iter().chain(companions.iter().map(|companion| &companion.link));
        self.view.names().trees().are_database(self.nodes, &Vec::from_iter(links.map(|link| link.cid))).await
    }

    /// Returns the files that are named like logs of `path`, except those that the author's edits remove or move.
    async fn companions(&self, path: &[String]) -> Result<Vec<CompanionFile>> {
        let mut found = Vec::new();
        for ending in companion_endings() {
            let path = with_ending(path, ending);
            if !path.is_empty() && !self.leaving.contains(&composed_path(&path)) {
                found.extend(self.file(&path).await?.map(|link| CompanionFile { ending, path, link }));
            }
        }
        Ok(found)
    }

    async fn file(&self, path: &[String]) -> Result<Option<ChildLink>> {
        if self.is_gone(path) { Ok(None) } else { self.view.file_at(path).await }
    }

    fn is_gone(&self, path: &[String]) -> bool {
        let path = composed_path(path);
        (1..=path.len()).any(|end| self.gone.contains(&path[..end]))
    }
}
