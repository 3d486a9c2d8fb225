//! Enforces the restrictions on limited logins, which may not change top-level folders, exclude patterns or git
//! repositories.
//!
//! A changed pattern could stop the owner's files from being saved, and git executes commands from its configuration.
//! Frontends serve a limited login through a [separate handle](crate::Fs::for_login), and every change through that
//! handle is checked here. [`landmarks`] finds the protected files in a tree.

mod landmarks;

use std::collections::BTreeSet;

use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{Cid, catalogue::Publication};

pub(crate) use self::landmarks::LandmarkCache;
use self::landmarks::{TreeLandmarks, folded_path, is_reserved};
use super::{
    Writer,
    commit::{NewRoot, WholeTree},
};
use crate::{
    Result,
    error::FsError,
    names::view::View,
    trees::{TreeEdit, TreePath, join_path},
};

/// Maximum number of symbolic links followed in one path, as on Linux.
const MAX_LINKS: usize = 40;

/// A path that an edit changes.
struct TouchedPath<'a> {
    path: &'a [String],
    /// Whether the edit also adds or removes everything below the path.
    is_deep: bool,
}

impl TouchedPath<'_> {
    const TOP: Self = Self { path: &[], is_deep: true };
}

fn touched_by(edits: &[TreeEdit]) -> Vec<TouchedPath<'_>> {
    let mut touched = Vec::new();
    for edit in edits {
        match edit {
            TreeEdit::MakeDirectory { path, .. } | TreeEdit::SetDirectory { path, .. } => {
                touched.push(TouchedPath { path, is_deep: false });
            }
            _ => touched.extend(edit.paths().map(|path| TouchedPath { path, is_deep: true })),
        }
    }
    touched
}

/// Fails if a touched path of `name` is inside a `protected` path, or adds or removes a subtree that contains one. The
/// `protected` paths must be case-folded.
fn check_touched(name: &str, touched: &[TouchedPath<'_>], protected: &[TreePath]) -> Result<()> {
    for TouchedPath { path, is_deep } in touched {
        let folded = folded_path(path);
        if protected.iter().any(|other| folded.starts_with(other) || *is_deep && other.starts_with(&folded)) {
            return Err(FsError::Protected(join_path(name, path)));
        }
    }
    Ok(())
}

impl Writer {
    /// Refuses a limited login's write to a path with a reserved file name, before any content is read.
    ///
    /// # Errors
    /// [`FsError::Protected`].
    pub fn check_limited_path(&self, path: &[String]) -> Result<()> {
        if self.names().is_limited() && path.iter().any(|name| is_reserved(name)) {
            return Err(FsError::Protected(path.join("/")));
        }
        Ok(())
    }

    /// Checks that a limited login may apply `edits` to `view`. The roots in `files` are known not to be folders.
    #[boxed]
    pub(crate) async fn check_limited_edits(&self, view: &View, edits: &[TreeEdit], files: &[Cid]) -> Result<()> {
        let mut arriving = TreeLandmarks::default();
        for edit in edits {
            if let TreeEdit::Put { path, link, .. } = edit
                && !files.contains(&link.cid)
            {
                arriving.scan(self, &self.trees().nodes(view.tree()), path, link.cid).await?;
            }
        }
        self.check_in_view(view, &touched_by(edits), arriving).await
    }

    /// Checks that a limited login may create a new name from `whole`, with `edits` applied.
    #[boxed]
    pub(crate) async fn check_limited_tree(&self, whole: &WholeTree, edits: &[TreeEdit]) -> Result<()> {
        let name = whole.request.name.as_deref().unwrap_or_default();
        let is_new = whole.known_roots.is_empty();
        // A new folder in the place of the login's removed one would end its grant.
        if self.names().grant_for(name).is_some_and(|grant| !grant.is_unbound()) {
            return Err(FsError::TopFolder(name.to_owned()));
        }
        let mut landmarks = TreeLandmarks::default();
        match &whole.root {
            NewRoot::Empty if is_new => {}
            NewRoot::Copy(source) if is_new => self.check_limited_name(source).await?,
            NewRoot::Folder { root, .. } if is_new => {
                let nodes = self.trees().new_nodes(name, whole.replicas, whole.key.clone());
                landmarks.scan(self, &nodes, &[], root.content).await?;
            }
            // No frontend lets a limited login replace a whole tree.
            _ => return Err(FsError::Protected(name.to_owned())),
        }
        for path in edits.iter().flat_map(TreeEdit::paths) {
            landmarks.note_along(path);
        }
        check_touched(name, &[TouchedPath::TOP], &landmarks.protected())
    }

    /// Checks that `version` contains no protected path, so that a limited login may create it as a whole name.
    #[boxed]
    async fn check_limited_name(&self, version: &Publication) -> Result<()> {
        let tree = self.names().open_version(version.clone())?;
        check_touched(&tree.name, &[TouchedPath::TOP], &self.landmarks_of(&tree).await?.protected())
    }

    /// Checks that a limited login may make every change that restoring `version` would cause.
    #[boxed]
    pub(crate) async fn check_limited_restore(&self, version: &Publication) -> Result<()> {
        if !self.names().is_limited() {
            return Ok(());
        }
        if !self.names().may_see(version) {
            return Err(ReadError::UnknownName(version.name.clone().unwrap_or_default()).into());
        }
        let shared = self.deps.catalogue.shared(&version.subject());
        let Some(line) = shared.timeline_of(version).filter(|line| line.is_active()) else {
            return self.check_limited_name(version).await;
        };
        let restored = self.names().open_version(version.clone())?;
        let heads = Vec::from_iter(line.heads().cloned());
        for head in heads {
            let head = self.names().open_version(head)?;
            let changes = self.trees().topmost_changes(&head, &restored).await?;
            let touched =
                Vec::from_iter(changes.iter().map(|change| TouchedPath { path: &change.path, is_deep: true }));
            let arriving = self.landmarks_of(&restored).await?;
            self.check_in_view(&View::of(self.names(), head), &touched, arriving).await?;
        }
        Ok(())
    }

    /// Checks the `touched` paths against the protected paths of the view and of the incoming content, whose
    /// `landmarks` are given.
    async fn check_in_view(
        &self,
        view: &View,
        touched: &[TouchedPath<'_>],
        mut landmarks: TreeLandmarks,
    ) -> Result<()> {
        landmarks.join(self.landmarks_of(view.tree()).await?);
        // The published version lacks the journalled writes, so also inspect the view around each touched path.
        let mut steps = BTreeSet::new();
        for TouchedPath { path, is_deep } in touched {
            landmarks.note_along(path);
            for end in 1..=path.len() {
                if steps.insert(&path[..end]) {
                    landmarks.look_beside(view, &path[..end]).await?;
                }
            }
            if *is_deep {
                landmarks.look_below(view, path).await?;
            }
        }
        let mut protected = landmarks.protected();
        for path in landmarks.reserved() {
            protected.extend(linked_paths(view, path).await?);
        }
        check_touched(&view.tree().name, touched, &protected)
    }
}

/// Returns the case-folded paths of the symbolic links that opening `start` follows, and of its final target. The
/// target need not exist.
async fn linked_paths(view: &View, start: TreePath) -> Result<Vec<TreePath>> {
    let mut found = Vec::new();
    let mut unresolved = vec![start];
    let mut followed = 0;
    'paths: while let Some(path) = unresolved.pop() {
        let mut at = TreePath::new();
        for (index, name) in path.iter().enumerate() {
            let rest = &path[index + 1..];
            if name == ".." {
                if at.pop().is_none() {
                    unresolved.extend(ways_back_in(rest));
                    continue 'paths;
                }
                continue;
            }
            at.push(name.clone());
            let Some(target) = view.lookup(&at).await?.and_then(|entry| entry.target) else { continue };
            found.push(folded_path(&at));
            at.pop();
            followed += 1;
            if followed <= MAX_LINKS {
                let target = String::from_utf8_lossy(&target);
                let parts = target.split(['/', '\\']).filter(|part| !matches!(*part, "" | "."));
                let onward = Vec::from_iter(parts.map(str::to_owned).chain(rest.iter().cloned()));
                if target.starts_with(['/', '\\']) || target.get(1..2) == Some(":") {
                    unresolved.extend(ways_back_in(&onward));
                } else {
                    unresolved.push([at, onward].concat());
                }
            }
            continue 'paths;
        }
        if !at.is_empty() {
            found.push(folded_path(&at));
        }
    }
    Ok(found)
}

/// Returns every path inside the folder that an absolute or escaping path might refer to. All suffixes are candidates,
/// because each machine has the folder at a different location.
fn ways_back_in(outside: &[String]) -> Vec<TreePath> {
    let mut plain = TreePath::new();
    for name in outside {
        if name == ".." {
            plain.pop();
        } else {
            plain.push(name.clone());
        }
    }
    (1..plain.len()).map(|start| plain[start..].to_vec()).collect()
}
