//! A reference that means the same on every machine and for a long time: no namesake can take it over.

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
    /// Where the timeline began, each as `FOUNDER/GENERATION`.
    origins: Vec<String>,
    /// The number of the version in which the anchor was made.
    since: u64,
    /// The CID of the version, unless the anchor follows the current one.
    root: Option<String>,
    path: TreePath,
}

/// What has been at an anchor's path, as far as [`Fs::follow_anchor`] has read.
#[derive(Clone, Default, Debug)]
pub struct AnchorTrail {
    /// The highest number that was read.
    examined: u64,
    /// The last version that had the path, and what it had there.
    last: Option<(Publication, Cid)>,
    is_absent: bool,
    is_taken_over: bool,
}

impl AnchorTrail {
    /// Returns whether the entry has left its path, and something else has come there.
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

/// Returns whether a save of the file at `path`, or its conflict, may move the old one `to` this path.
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
    /// Returns the name that it is in, unless its content has none.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns whether this is its timeline, and not known only as it was before the anchor.
    fn is_in(&self, line: &Timeline) -> bool {
        let is_related = |version| origins(version).any(|origin| self.origins.contains(&origin));
        line.versions().iter().any(|version| version.version >= self.since && is_related(version))
    }
}

impl Fs {
    /// Anchors a reference, and also returns its short form. One with a version, a time or a CID stays at that version.
    ///
    /// # Errors
    /// As [`view_entry`](Self::view_entry).
    #[boxed]
    pub async fn anchor(&self, reference: &str) -> Result<(PathAnchor, String)> {
        let ViewedEntry { view, path, .. } = self.view_entry(reference).await?;
        let version = &view.tree().head;
        // Names and paths may have an `@` of their own.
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

    /// Returns what an anchor denotes now. Cancel-safe.
    ///
    /// # Errors
    /// Fails if that was removed or moved, or cannot be read.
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

    /// Extends the `trail` of an anchor that follows the current version.
    ///
    /// # Errors
    /// Fails at an unreadable version, unless the current one has the content that the trail ends with.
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
            // What is lost will never tell, and its maker must hear that the link is shut.
            trail.is_taken_over |= self.is_lost(&why);
            return Err(why);
        }
        Ok(())
    }

    /// Notes the next `version`. After an error the trail is unchanged.
    async fn extend_trail(&self, anchor: &PathAnchor, trail: &mut AnchorTrail, version: Publication) -> Result<()> {
        let found = self.link_in(&version, &anchor.path).await?.map(|link| link.cid);
        let has_left = match &trail.last {
            None => found.is_none() && version.version > anchor.since,
            // A machine that was behind has deleted nothing.
            Some((last, _)) if !version.continues(last) => return Ok(()),
            Some((_, before)) if trail.is_absent || found == Some(*before) => false,
            // One that was thinned out while this machine slept has no chunks to compare.
            Some((last, _)) => match self.new_place(&anchor.path, last, &version).await {
                Ok(Some(to)) => !is_backup_of(&anchor.path, &to),
                Err(why) if self.deps.catalogue.is_live(last) => return Err(why),
                Ok(None) | Err(_) => found.is_none(),
            },
        };
        trail.note(version, found, has_left);
        Ok(())
    }

    /// Returns a path at which `new` has what `old` had at `path`. An empty entry looks like any other.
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
            // Only a folder that is larger can have it.
            let may_have_it = link.cid.codec != Codec::Raw && link.tsize > root.tsize && !place.starts_with(path);
            if may_have_it && new.is_directory(&place).await? {
                let inside = new.links(&place).await?;
                written.extend(inside.into_iter().map(|(name, link)| ([&place[..], &[name]].concat(), link)));
            }
        }
        Ok(None)
    }

    /// Tells a person that a link to an anchor has ended, because its path [is taken over](AnchorTrail::is_taken_over).
    pub async fn note_ended_link(&self, anchor: &PathAnchor) {
        let name = anchor.name.clone().unwrap_or_default();
        let notice = crate::FsNotice::LinkEnded { path: join_path(&name, &anchor.path), name };
        let _logged_in_any_case = self.notice_board().give(notice).await;
    }

    /// Returns whether an anchor's name was removed and has left the trash. Unrelated content may then get its origin.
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
