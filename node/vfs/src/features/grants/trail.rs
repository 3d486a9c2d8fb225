//! Follows the file or folder of a grant from one version to the next.
//!
//! A tree records no identity for its entries, so this module infers it. Where the evidence is unclear, the entry
//! counts as another object, because a link that ends is a smaller harm than one that serves the wrong files.

use std::collections::{HashSet, VecDeque};

use p2p_protocol::{
    Cid, Codec,
    catalogue::{ContentKind, Publication, Timeline},
    dag::ChildLink,
};

use super::review::GrantState;
use crate::{
    Result,
    features::Features,
    history::is_scratch,
    names::{
        anchor::{PathAnchor, origins},
        queries::leads_to,
        view::{FsEntry, View},
    },
    trees::TreePath,
};

/// What the versions up to one of them show about an anchor's object.
#[derive(Clone, Debug)]
pub(super) struct AnchorTrail {
    version: Publication,
    /// The object's path in `version`, or `None` if it was deleted.
    place: Option<TreePath>,
    /// The root that the object last had. `None` if all versions that had it were pruned before they were examined.
    root: Option<Cid>,
    state: GrantState,
    /// The roots of the other folders that have had the anchor's path, once they were needed.
    predecessors: Option<HashSet<Cid>>,
}

/// Returns whether a move from `path` to `to` looks like part of saving the file: a rename to a backup, a temporary
/// file or a conflict copy in the same folder.
fn is_backup_of(path: &[String], to: &[String]) -> bool {
    let [above @ .., name] = path else { return false };
    let [place @ .., other] = to else { return false };
    let has_further_ending = name.contains('.') && other.starts_with(name);
    above == place && (has_further_ending || other.contains(" (conflict") || is_scratch(to, false))
}

/// Returns the root of the entry at `path`. For a whole name that needs no read, so a login still works while one of
/// its folders is unavailable.
async fn root_at(view: &View, path: &[String]) -> Result<Option<Cid>> {
    if path.is_empty() {
        return Ok(Some(view.tree().root()));
    }
    Ok(view.link(path).await?.map(|link| link.cid))
}

async fn is_empty(view: &View, path: &[String], entry: &FsEntry) -> Result<bool> {
    Ok(match entry.kind {
        ContentKind::Directory if path.is_empty() => view.tree().head.size == 0,
        ContentKind::Directory => view.links(path).await?.is_empty(),
        _ => entry.content.size == 0,
    })
}

impl Features {
    /// Extends `trail` to `head`, which the anchor shows, and returns the state of the grant there.
    pub(super) async fn follow_anchor(
        &self,
        anchor: &PathAnchor,
        line: &Timeline,
        head: &Publication,
        trail: &mut Option<AnchorTrail>,
    ) -> Result<GrantState> {
        trail.take_if(|trail| !leads_to(&trail.version, head));
        let is_ancestor =
            |version: &&Publication| version.is_content() && anchor.shows(version) && leads_to(version, head);
        for version in Vec::from_iter(line.versions().iter().rev().filter(is_ancestor).cloned()) {
            // A version that was made without knowledge of the trail's last one did not delete what it lacks.
            if trail.as_ref().is_some_and(|trail| !version.continues(&trail.version)) {
                continue;
            }
            match self.extend_trail(anchor, trail, version).await {
                Ok(GrantState::Ended) => return Ok(GrantState::Ended),
                Ok(_) => {}
                Err(why) => {
                    let now = self.names().link_in(head, &anchor.path).await?.map(|link| link.cid);
                    let in_place = trail.as_ref().filter(|trail| trail.state == GrantState::Active);
                    return match now {
                        None => Ok(GrantState::Sleeping),
                        Some(now) if in_place.is_some_and(|trail| trail.root == Some(now)) => Ok(GrantState::Active),
                        Some(_) if self.trees().is_lost(&why) => Ok(GrantState::Ended),
                        Some(_) => Err(why),
                    };
                }
            }
        }
        Ok(trail.as_ref().map_or(GrantState::Sleeping, |trail| trail.state))
    }

    /// Appends the next `version` to `trail`, and returns the state of the grant there. On error, the trail stays at
    /// its last version.
    async fn extend_trail(
        &self,
        anchor: &PathAnchor,
        trail: &mut Option<AnchorTrail>,
        version: Publication,
    ) -> Result<GrantState> {
        let view = self.names().view_of(&version)?;
        let at_path = root_at(&view, &anchor.path).await?;
        let place = match trail {
            None => at_path.map(|_| anchor.path.clone()),
            Some(trail) => self.next_place(anchor, trail, &view).await?,
        };
        let root = match &place {
            Some(place) => root_at(&view, place).await?,
            None => trail.as_ref().and_then(|trail| trail.root),
        };
        let state = match at_path {
            None => GrantState::Sleeping,
            Some(_) if place.as_ref() == Some(&anchor.path) => GrantState::Active,
            Some(_) => GrantState::Ended,
        };
        let predecessors = trail.take().and_then(|trail| trail.predecessors);
        *trail = Some(AnchorTrail { version, place, root, state, predecessors });
        Ok(state)
    }

    /// Returns where the object of `trail` is in the next version, `new`.
    async fn next_place(&self, anchor: &PathAnchor, trail: &mut AnchorTrail, new: &View) -> Result<Option<TreePath>> {
        let Some(place) = trail.place.clone() else {
            let entry = new.lookup(&anchor.path).await?.filter(|entry| Some(entry.link.cid) == trail.root);
            let Some(entry) = entry else { return Ok(None) };
            return Ok(is_put_back(new, &anchor.path, &entry).await?.then(|| anchor.path.clone()));
        };
        let found = root_at(new, &place).await?;
        if found == trail.root {
            return Ok(Some(place));
        }
        if let Some(found) = found.filter(|_| place == anchor.path)
            && self.predecessors(anchor, trail).await.contains(&found)
            && let Some(entry) = new.lookup(&place).await?
            && entry.kind == ContentKind::Directory
            && !is_empty(new, &place, &entry).await?
        {
            return Ok(None);
        }
        // A whole name is identified by its timeline.
        if place.is_empty() {
            return Ok(Some(place));
        }
        match self.compare_places(&place, &self.names().view_of(&trail.version)?, new).await {
            // The last version may have been pruned while this machine was asleep, and then cannot be compared.
            Err(_) if !self.deps.catalogue.is_live(&trail.version) => Ok(found.map(|_| place)),
            compared => compared,
        }
    }

    /// Returns where the entry at `place` in `old` is in `new`, given that `new` has something else or nothing there.
    async fn compare_places(&self, place: &[String], old: &View, new: &View) -> Result<Option<TreePath>> {
        let Some(before) = old.lookup(place).await? else { return Ok(Some(place.to_vec())) };
        match self.moved_to(place, old, new).await? {
            // An editor has renamed the file to a backup, and writes the new one in this version or a later one.
            Some(to) if before.kind != ContentKind::Directory && is_backup_of(place, &to) => {
                return Ok(Some(place.to_vec()));
            }
            Some(to) => return Ok(Some(to)),
            None => {}
        }
        let Some(now) = new.lookup(place).await? else { return Ok(None) };
        let is_same = match [before.kind, now.kind].map(|kind| kind == ContentKind::Directory) {
            [false, false] => true,
            [true, true] => {
                if let Some(to) = self.moved_and_edited(place, old, new).await? {
                    return Ok(Some(to));
                }
                self.moved_to(place, new, old).await?.is_none() && !seems_replaced(place, old, new).await?
            }
            _ => false,
        };
        Ok(is_same.then(|| place.to_vec()))
    }

    /// Finds where the entry at `path` in `old` was moved to in `new`. Returns `None` for an empty file or folder,
    /// because empty entries are indistinguishable.
    async fn moved_to(&self, path: &[String], old: &View, new: &View) -> Result<Option<TreePath>> {
        let Some(entry) = old.lookup(path).await? else { return Ok(None) };
        if is_empty(old, path, &entry).await? {
            return Ok(None);
        }
        let root = entry.link;
        let changes = self.trees().topmost_changes(old.tree(), new.tree()).await?;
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

    /// Finds a folder that is new in `new`, and is more like the old folder at `path` than the one that is there now.
    async fn moved_and_edited(&self, path: &[String], old: &View, new: &View) -> Result<Option<TreePath>> {
        let before = FolderEntries::of(old, path).await?;
        let in_place = before.shared_with(&new.links(path).await?);
        let changes = self.trees().topmost_changes(old.tree(), new.tree()).await?;
        let added = changes.into_iter().filter(|it| it.old.is_none() && !it.path.starts_with(path));
        let mut added = VecDeque::from_iter(added.filter_map(|it| Some((it.path, it.new?))));
        while let Some((place, link)) = added.pop_front() {
            if link.cid.codec == Codec::Raw || !new.is_directory(&place).await? {
                continue;
            }
            let inside = new.links(&place).await?;
            if before.shared_with(&inside) > in_place {
                return Ok(Some(place));
            }
            added.extend(inside.into_iter().map(|(name, link)| ([&place[..], &[name]].concat(), link)));
        }
        Ok(None)
    }

    /// Returns the roots of the earlier objects at the anchor's path, which a restore could put over the shared one.
    /// Unreadable versions are skipped, because nothing can be restored from them either.
    async fn predecessors<'a>(&self, anchor: &PathAnchor, trail: &'a mut AnchorTrail) -> &'a HashSet<Cid> {
        if trail.predecessors.is_none() {
            let shared = self.names().named(trail.version.name.as_deref().unwrap_or_default());
            let mut earlier = Vec::new();
            for line in shared.timelines() {
                // A rename and its undoing leave the folder's own versions behind in a timeline of their own.
                let is_own = |moved: Publication| {
                    moved.name == trail.version.name && origins(&moved).eq(origins(&trail.version))
                };
                if line.is_active() || !self.names().renamed_to(line).await.is_some_and(is_own) {
                    earlier.extend(line.versions().iter().cloned().chain(self.names().snapshots(line)));
                }
            }
            earlier.retain(|old| old.is_content() && old.version < anchor.since);
            earlier.sort_unstable_by_key(|old| std::cmp::Reverse(old.version));
            let mut roots = self.history().deleted_roots(&trail.version, &anchor.path, anchor.since).await;
            let mut is_other = false;
            for old in earlier {
                let Ok(link) = self.names().link_in(&old, &anchor.path).await else { continue };
                is_other |= link.is_none() || origins(&old).ne(origins(&trail.version));
                roots.extend(link.filter(|_| is_other).map(|link| link.cid));
            }
            // The object may have begun with the same content as one of them.
            roots.retain(|root| Some(*root) != trail.root);
            trail.predecessors = Some(roots);
        }
        trail.predecessors.get_or_insert_default()
    }
}

/// Returns whether an entry that has reappeared with the same root is the deleted object, and not a new one with equal
/// content. That takes a restore, or a root that covers modification times.
async fn is_put_back(view: &View, path: &[String], entry: &FsEntry) -> Result<bool> {
    let lineage = &view.tree().head.lineage;
    // The restore of a whole version has no terms.
    if lineage.terms.is_none_or(|terms| terms.is_restore) || entry.annotation.metadata.mtime.is_some() {
        return Ok(true);
    }
    Ok(lineage.has_state && entry.kind == ContentKind::Directory && !is_empty(view, path, entry).await?)
}

/// Returns whether the folder at `path` was probably deleted and created again between two versions: it has kept no
/// entry's content, and has both lost and gained names.
async fn seems_replaced(path: &[String], old: &View, new: &View) -> Result<bool> {
    let [before, now] = [FolderEntries::of(old, path).await?, FolderEntries::of(new, path).await?];
    Ok(before.roots.is_disjoint(&now.roots)
        && !before.names.is_subset(&now.names)
        && !now.names.is_subset(&before.names))
}

/// The names and roots of a folder's entries.
struct FolderEntries {
    names: HashSet<String>,
    roots: HashSet<Cid>,
}

impl FolderEntries {
    async fn of(view: &View, path: &[String]) -> Result<Self> {
        let (names, roots) = view.links(path).await?.into_iter().map(|(name, link)| (name, link.cid)).unzip();
        Ok(Self { names, roots })
    }

    /// Counts the names and the roots of `entries` that this folder has too.
    fn shared_with(&self, entries: &[(String, ChildLink)]) -> usize {
        let names = entries.iter().filter(|(name, _)| self.names.contains(name));
        names.count() + entries.iter().filter(|(_, link)| self.roots.contains(&link.cid)).count()
    }
}
