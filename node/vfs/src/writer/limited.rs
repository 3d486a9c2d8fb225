//! Enforces the restrictions on limited logins, which may not change top-level folders, exclude patterns or git
//! repositories.
//!
//! A changed pattern could stop the owner's files from being saved, and git executes commands from its configuration.
//! Frontends serve a limited login through a [separate handle](Fs::for_login), and every change through that handle is
//! checked here. [`landmarks`] finds the protected files in a tree.

mod landmarks;

use std::collections::BTreeSet;

use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::Publication,
    dag::{DiffDepth, PathChange},
};

pub(crate) use self::landmarks::LandmarkCache;
use self::landmarks::{TreeLandmarks, folded_path, is_reserved};
use super::commit::{NewRoot, WholeTree};
use crate::{
    Fs, Result,
    error::FsError,
    names::{anchor::PathAnchor, view::View},
    trees::{EditableTree, TreeComparer, TreeEdit, TreePath, join_path, roots},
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

impl Fs {
    pub(crate) fn is_limited(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.is_limited())
    }

    /// Returns the anchor that limits this handle's login to some versions of `name`.
    pub(crate) fn grant_for(&self, name: &str) -> Option<&PathAnchor> {
        self.login.as_ref()?.grants().iter().find(|grant| grant.has_name(name))
    }

    /// Returns whether this handle's login may read `version`.
    pub fn may_see(&self, version: &Publication) -> bool {
        let grants = self.login.as_ref().map_or(&[][..], |login| login.grants());
        grants.is_empty() || grants.iter().any(|grant| grant.shows(version))
    }

    /// Returns whether every version that `reference` can resolve to, however a command reads it, is one that the
    /// `grants` show. A reference that resolves to nothing passes.
    #[boxed]
    pub async fn is_granted(&self, reference: &str, grants: &[PathAnchor]) -> bool {
        let fs = self.without_login();
        let shows = |version: &Publication| grants.iter().any(|grant| grant.shows(version));
        for reading in [reference.to_owned()].into_iter().chain(fs.deps.inspect.machine_reading(reference)) {
            if let Some((current, batch, _)) = fs.past().find_in_trash(&reading).await {
                if grants.iter().any(|grant| grant.shows(&current) && grant.shows_number(batch.name.version)) {
                    continue;
                }
                return false;
            }
            let is_shown = match fs.find_version(&reading) {
                Ok((version, _)) => shows(&version),
                // A drive chooses one of the folders, and commands fail or choose this machine's own.
                Err(ReadError::Ambiguous { name, .. }) => {
                    let is_bare = fs.deps.inspect.numbered_path(&reading).is_none();
                    is_bare && fs.view(&name).await.is_ok_and(|view| shows(&view.tree().head))
                }
                Err(_) => true,
            };
            if !is_shown {
                return false;
            }
        }
        true
    }

    /// Returns whether `reference` is a dropped version that this handle's login may see.
    pub fn can_restore_dropped(&self, reference: &str) -> bool {
        self.past().find_dropped(reference).is_ok_and(|found| found.is_some())
    }

    /// Checks that this handle's login may remove or rename the name of `version`.
    pub(crate) fn check_limited_top(&self, version: &Publication) -> Result<()> {
        if self.is_limited() { Err(FsError::TopFolder(version.name.clone().unwrap_or_default())) } else { Ok(()) }
    }

    /// Returns whether a reference gives access only to content of a current version. The name need not exist.
    #[boxed]
    pub async fn shows_only_current(&self, reference: &str) -> bool {
        let (version, path) = match self.find_version(reference) {
            Ok(found) => found,
            Err(ReadError::UnknownName(_) | ReadError::NotCidOrName(_) | ReadError::Ambiguous { .. }) => {
                return self.past().find_in_trash(reference).await.is_none();
            }
            Err(_) => return false,
        };
        let shared = self.deps.catalogue.shared(&version.subject());
        let Some(line) = shared.timeline_of(&version).filter(|line| line.is_active()) else { return false };
        if line.heads().any(|head| head.root == version.root) {
            return self.past().find_in_trash(reference).await.is_none();
        }
        // Allow an older version if the path is unchanged. A web page reads from the version that it opened, and a
        // video must keep playing when another file changes.
        let [old, new] = [self.link_in(&version, &path).await, self.link_in(line.current(), &path).await];
        matches!((old, new), (Ok(Some(old)), Ok(Some(new))) if old.cid == new.cid)
    }

    /// Refuses a limited login's write to a path with a reserved file name, before any content is read.
    ///
    /// # Errors
    /// [`FsError::Protected`].
    pub fn check_limited_path(&self, path: &[String]) -> Result<()> {
        if self.is_limited() && path.iter().any(|name| is_reserved(name)) {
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
                arriving.scan(self, &self.nodes(view.tree()), path, link.cid).await?;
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
        if self.grant_for(name).is_some_and(|grant| !grant.is_unbound()) {
            return Err(FsError::TopFolder(name.to_owned()));
        }
        let mut landmarks = TreeLandmarks::default();
        match &whole.root {
            NewRoot::Empty if is_new => {}
            NewRoot::Copy(source) if is_new => self.check_limited_name(source).await?,
            NewRoot::Folder { root, .. } if is_new => {
                let nodes = self.new_nodes(name, whole.replicas, whole.key.clone());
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
        let tree = self.open_version(version.clone())?;
        check_touched(&tree.name, &[TouchedPath::TOP], &self.landmarks_of(&tree).await?.protected())
    }

    /// Checks that a limited login may make every change that restoring `version` would cause.
    #[boxed]
    pub(crate) async fn check_limited_restore(&self, version: &Publication) -> Result<()> {
        if !self.is_limited() {
            return Ok(());
        }
        if !self.may_see(version) {
            return Err(ReadError::UnknownName(version.name.clone().unwrap_or_default()).into());
        }
        let shared = self.deps.catalogue.shared(&version.subject());
        let Some(line) = shared.timeline_of(version).filter(|line| line.is_active()) else {
            return self.check_limited_name(version).await;
        };
        let restored = self.open_version(version.clone())?;
        let heads = Vec::from_iter(line.heads().cloned());
        for head in heads {
            let head = self.open_version(head)?;
            let changes = self.topmost_changes(&head, &restored).await?;
            let touched =
                Vec::from_iter(changes.iter().map(|change| TouchedPath { path: &change.path, is_deep: true }));
            let arriving = self.landmarks_of(&restored).await?;
            self.check_in_view(&View::of(self, head), &touched, arriving).await?;
        }
        Ok(())
    }

    pub(crate) async fn topmost_changes(&self, old: &EditableTree, new: &EditableTree) -> Result<Vec<PathChange>> {
        let starts = roots(old.root(), new.root());
        TreeComparer::new(&self.nodes(old), &self.nodes(new)).list(starts, DiffDepth::Topmost).await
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
