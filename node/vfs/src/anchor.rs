//! Anchors: long-lived references to a path, as used by share links.
//!
//! An anchor resolves to the same content on every machine, and never to an unrelated folder that reuses the name.

use std::collections::VecDeque;

use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, Codec,
    catalogue::{Publication, Timeline},
};
use serde::{Deserialize, Serialize};

use crate::{
    Fs, Result, ViewedEntry,
    past::is_scratch,
    tree::{TreePath, join_path},
};

/// A path in one timeline of a name, or in unnamed content (`SPEC.md`, "Share links").
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PathAnchor {
    name: Option<String>,
    /// The origins that identify the timeline, each as `FOUNDER/GENERATION`.
    origins: Vec<String>,
    /// The number of the version in which the anchor was made.
    since: u64,
    /// The root CID of the version that the anchor is fixed to. `None` if the anchor follows the current version.
    root: Option<String>,
    path: TreePath,
}

/// The history of an anchor's path, over the versions that [`Fs::follow_anchor`] has examined so far.
#[derive(Clone, Default, Debug)]
pub struct AnchorTrail {
    /// The highest version number examined.
    examined: u64,
    /// The last version that contained the path, and the CID at that path.
    last: Option<(Publication, Cid)>,
    is_absent: bool,
    is_taken_over: bool,
}

impl AnchorTrail {
    /// Returns whether the original entry was moved or deleted, and different content has since appeared at its path.
    pub fn is_taken_over(&self) -> bool {
        self.is_taken_over
    }

    fn note(&mut self, version: Publication, found: Option<Cid>, has_left: bool) {
        self.examined = version.version;
        self.is_absent |= has_left;
        let Some(found) = found else { return };
        self.is_taken_over |= self.is_absent && self.last.as_ref().is_none_or(|(_, before)| *before != found);
        self.is_absent = false;
        self.last = Some((version, found));
    }
}

/// Returns whether a move from `path` to `to` looks like part of saving the file: a rename to a backup, a temporary
/// file or a conflict copy in the same folder.
fn is_backup_of(path: &[String], to: &[String]) -> bool {
    let [above @ .., name] = path else { return false };
    let [place @ .., other] = to else { return false };
    let has_further_ending = name.contains('.') && other.starts_with(name);
    above == place && (has_further_ending || other.contains(" (conflict") || is_scratch(to, false))
}

pub(crate) fn origins(version: &Publication) -> impl Iterator<Item = String> {
    let origins = version.origins().into_iter();
    origins.map(|origin| format!("{:016x}/{}", u64::from_be_bytes(origin.founder.0), origin.generation))
}

impl PathAnchor {
    /// Returns the name that the anchor points into, or `None` for unnamed content.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns whether `line` is the anchor's timeline and has a version at least as new as the anchor.
    fn is_in(&self, line: &Timeline) -> bool {
        let is_related = |version| origins(version).any(|origin| self.origins.contains(&origin));
        line.versions().iter().any(|version| version.version >= self.since && is_related(version))
    }
}

impl Fs {
    /// Creates an anchor for `reference`, and returns it with a short form of the reference for display. If the
    /// reference specifies a version, a time or a CID, the anchor is fixed to that version.
    ///
    /// # Errors
    /// Fails as [`view_entry`](Self::view_entry) does.
    #[boxed]
    pub async fn anchor(&self, reference: &str) -> Result<(PathAnchor, String)> {
        let ViewedEntry { view, path, .. } = self.view_entry(reference).await?;
        let version = &view.tree().head;
        // Names and paths may contain `@`, so only an additional `@` in the reference selects a version.
        let signs = |text: &str| text.to_ascii_lowercase().replace("@latest", "").matches('@').count();
        let plain = join_path(&view.tree().name, &path);
        let follows = self.find_version(reference).is_ok() && signs(reference) <= signs(&plain);
        let shown =
            if follows || version.name.is_none() { plain } else { join_path(&self.numbered_reference(version), &path) };
        let anchor = PathAnchor {
            name: version.name.clone(),
            origins: origins(version).collect(),
            since: version.version,
            root: (!follows).then(|| version.root.to_string()),
            path,
        };
        Ok((anchor, shown))
    }

    /// Returns the entry that an anchor currently points to. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the entry was removed or moved, or cannot be read.
    #[boxed]
    pub async fn view_anchor(&self, anchor: &PathAnchor) -> Result<ViewedEntry> {
        if let Some(name) = &anchor.name {
            self.publish_writes(name).await;
        }
        if self.anchored_version(anchor).is_none() {
            self.refresh(anchor.name.as_slice()).await;
        }
        let unknown = || ReadError::UnknownName(anchor.name.clone().unwrap_or_default());
        self.view_in(self.anchored_version(anchor).ok_or_else(unknown)?, anchor.path.clone()).await
    }

    /// Extends `trail` with the versions not yet examined. Does nothing if the anchor is fixed to one version.
    ///
    /// # Errors
    /// Fails if a version is unreadable, unless the current version has the same content at the path as the end of the
    /// trail.
    #[boxed]
    pub async fn follow_anchor(&self, anchor: &PathAnchor, trail: &mut AnchorTrail) -> Result<()> {
        let PathAnchor { name: Some(name), root: None, path, since, .. } = anchor else { return Ok(()) };
        let shared = self.named(name);
        let Some(line) = shared.active().find(|line| !path.is_empty() && anchor.is_in(line)) else { return Ok(()) };
        let first = (trail.examined + 1).max(*since);
        let is_new = |version: &&Publication| version.is_content() && version.version >= first;
        for version in Vec::from_iter(line.versions().iter().rev().filter(is_new).cloned()) {
            let Err(why) = self.extend_trail(anchor, trail, version).await else { continue };
            let now = self.link_in(line.current(), path).await?.map(|link| link.cid);
            if now == trail.last.as_ref().map(|(_, before)| *before) {
                return Ok(());
            }
            // A lost version can never be examined, so the link is ended and its creator gets a notice.
            trail.is_taken_over |= self.is_lost(&why);
            return Err(why);
        }
        Ok(())
    }

    /// Appends the next `version` to `trail`. On error, the trail is unchanged.
    async fn extend_trail(&self, anchor: &PathAnchor, trail: &mut AnchorTrail, version: Publication) -> Result<()> {
        let found = self.link_in(&version, &anchor.path).await?.map(|link| link.cid);
        let has_left = match &trail.last {
            None => found.is_none() && version.version > anchor.since,
            // This version was made without knowledge of `last`, so a path missing from it was not deleted.
            Some((last, _)) if !version.continues(last) => return Ok(()),
            Some((_, before)) if trail.is_absent || found == Some(*before) => false,
            // `last` may have been pruned while this machine was asleep, in which case it cannot be compared.
            Some((last, _)) => match self.new_place(&anchor.path, last, &version).await {
                Ok(Some(to)) => !is_backup_of(&anchor.path, &to),
                Err(why) if self.deps.catalogue.is_live(last) => return Err(why),
                Ok(None) | Err(_) => found.is_none(),
            },
        };
        trail.note(version, found, has_left);
        Ok(())
    }

    /// Finds where the entry at `path` in `old` was moved to in `new`. Returns `None` for an empty file or folder,
    /// because empty entries are indistinguishable.
    async fn new_place(&self, path: &[String], old: &Publication, new: &Publication) -> Result<Option<TreePath>> {
        let old = self.view_of(old)?;
        let new = self.view_of(new)?;
        let Some(entry) = old.lookup(path).await? else { return Ok(None) };
        if entry.content.size == 0 && (!old.is_directory(path).await? || old.links(path).await?.is_empty()) {
            return Ok(None);
        }
        let root = entry.link;
        let changes = self.topmost_changes(old.tree(), new.tree()).await?;
        let mut written = VecDeque::from_iter(changes.into_iter().filter_map(|it| Some((it.path, it.new?))));
        while let Some((place, link)) = written.pop_front() {
            if link.cid == root.cid {
                return Ok(Some(place));
            }
            // Only a folder that is larger than the entry can contain it.
            let may_have_it = link.cid.codec != Codec::Raw && link.tsize > root.tsize && !place.starts_with(path);
            if may_have_it && new.is_directory(&place).await? {
                let inside = new.links(&place).await?;
                written.extend(inside.into_iter().map(|(name, link)| ([&place[..], &[name]].concat(), link)));
            }
        }
        Ok(None)
    }

    /// Notifies the user that an anchor's share link has ended, because its path [was taken
    /// over](AnchorTrail::is_taken_over) by other content.
    pub async fn note_ended_link(&self, anchor: &PathAnchor) {
        let name = anchor.name.clone().unwrap_or_default();
        let notice = crate::FsNotice::LinkEnded { path: join_path(&name, &anchor.path), name };
        let _logged_in_any_case = self.give_notice(notice).await;
    }

    /// Returns whether an anchor's name was removed and is no longer in the trash. From then on, unrelated content may
    /// reuse the anchor's origin.
    pub fn is_abandoned(&self, anchor: &PathAnchor) -> bool {
        let is_gone = |line: &Timeline| anchor.is_in(line) && !line.is_active() && !line.is_in_trash();
        anchor.name.as_ref().is_some_and(|name| self.named(name).timelines().iter().any(is_gone))
    }

    /// Returns the version that an anchor reads from, unless that was removed.
    pub fn anchored_version(&self, anchor: &PathAnchor) -> Option<Publication> {
        let Some(name) = &anchor.name else { return self.version_with_root(&anchor.root.as_ref()?.parse().ok()?) };
        let shared = self.named(name);
        let line = shared.active().find(|line| anchor.is_in(line))?;
        let Some(root) = &anchor.root else { return Some(line.current().clone()) };
        let root = root.parse().ok()?;
        let mut versions = line.versions().iter().cloned().chain(self.snapshots(line));
        versions.find(|version| version.is_content() && version.root == root)
    }
}
