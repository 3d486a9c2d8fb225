//! Follows a file or folder backwards through the versions, to find the paths that it had before it was moved.
//!
//! A former path is erased only from the versions in which the file had it, or where it has the same content. A scanner
//! that always writes `scan.jpg` therefore loses no other scan. Across pruned versions, only unchanged content counts
//! as the same file, and the command names the path if it had other content. A backup records no roots, so there the
//! size and the first MiB are compared.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    ops::Range,
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{
    Cid, Codec,
    catalogue::{ContentKind, Publication, Timeline},
    dag::{ChildLink, PathChange},
};

use super::{Erasing, survey::MAX_MARKED, survivors::SurvivingEntry};
use crate::{
    Result,
    history::{
        erased_paths::{EntryMark, ErasedPaths},
        moves::{CONCURRENT_READS, MoveKey, MoveKeys},
    },
    names::view::View,
    trees::{DraftNodes, TreePath},
};

/// A path at which the erased entry, or an entry inside it, has been.
#[derive(Clone, Debug)]
pub(super) struct TracedPath {
    pub(super) path: TreePath,
    pub(super) versions: Range<u64>,
    pub(super) marks: Vec<EntryMark>,
    /// Whether earlier contents of the path belong to the same file.
    follows_edits: bool,
    /// Whether the next older version may still have the entry there.
    is_open: bool,
    /// Whether the path had other content before versions that were pruned. That may be a draft or another file.
    pub(super) is_in_doubt: bool,
}

impl TracedPath {
    fn new(path: TreePath, versions: Range<u64>, marks: Vec<EntryMark>, follows_edits: bool) -> Self {
        Self { path, versions, marks, follows_edits, is_open: true, is_in_doubt: false }
    }

    fn always(path: TreePath) -> Self {
        Self::new(path, ErasedPaths::ALWAYS, Vec::new(), true)
    }

    fn is_former(&self) -> bool {
        self.versions != ErasedPaths::ALWAYS
    }
}

/// Where an erased entry has been.
#[derive(Debug)]
pub(super) struct ErasureTrace {
    /// The path that the user has named comes first.
    pub(super) paths: Vec<TracedPath>,
    /// The other entries that have been at or below those paths.
    pub(super) survivors: Vec<SurvivingEntry>,
}

impl ErasureTrace {
    pub(super) fn erased_paths(&self) -> ErasedPaths {
        let mut erased = ErasedPaths::new();
        for TracedPath { path, versions, marks, .. } in &self.paths {
            erased.insert(path, versions.clone(), marks);
            for survivor in self.survivors.iter().filter(|survivor| survivor.former.starts_with(path)) {
                let both = survivor.versions.start.max(versions.start)..survivor.versions.end.min(versions.end);
                if !both.is_empty() {
                    erased.spare(&survivor.former, path.len(), &both);
                }
            }
        }
        erased
    }
}

impl DraftNodes<FetchJob> {
    /// Returns the marks by which a backup recognises the file at `root`, which has `size` bytes.
    pub(super) async fn marks_of(&self, root: Cid, size: u64) -> Result<[EntryMark; 2]> {
        let start = self.start_of(root, EntryMark::START_BYTES).await?;
        Ok([EntryMark::Size(size), EntryMark::of_start(size, &start)])
    }
}

/// Returns `start` and the entries below it, except those below an entry that is `enough`.
pub(super) async fn entries_below(
    nodes: &DraftNodes<FetchJob>,
    start: (TreePath, ChildLink),
    enough: impl Fn(&ChildLink) -> bool,
) -> Result<Vec<(TreePath, ChildLink)>> {
    let mut all = vec![start];
    let mut next = 0;
    while next < all.len() {
        let mut level = all[next..].to_vec();
        next = all.len();
        level.retain(|(_, link)| link.cid.codec != Codec::Raw && !enough(link));
        let list =
            |(path, link): (TreePath, ChildLink)| async move { nodes.entries(link.cid).await.map(|of| (path, of)) };
        let mut listings = stream::iter(level).map(list).buffered(CONCURRENT_READS);
        while let Some((path, inside)) = listings.try_next().await? {
            all.extend(inside.into_iter().flatten().map(|(name, link)| ([&path[..], &[name]].concat(), link)));
        }
    }
    Ok(all)
}

impl Erasing<'_> {
    /// Returns `path`, the logs that it has had if it is a database, and its former paths in the versions and
    /// snapshots of `line`.
    pub(super) async fn trace(&self, line: &Timeline, path: &[String]) -> Result<ErasureTrace> {
        let (periodic, deletions) = self.deps.catalogue.snapshots_by_purpose(line);
        let mut versions = [line.versions(), &periodic, &deletions].concat();
        versions.retain(Publication::is_content);
        versions.sort_by_key(|version| Reverse((version == line.current(), version.version)));
        versions.dedup_by_key(|version| (version.version, version.root));

        let mut traced = vec![TracedPath::always(path.to_vec())];
        let mut chain = Vec::new();
        for version in &versions {
            let view = self.names().view_of(version)?;
            match self.trace_step(chain.last(), &view, &mut traced).await {
                Ok(true) => chain.push(view),
                Ok(false) => {}
                Err(why) if self.trees().is_lost(&why) => {}
                Err(why) => return Err(why),
            }
        }

        chain.reverse();
        let survivors = self.survivors(&chain, &traced).await?;
        // The walk has also followed the survivors back to their former paths.
        traced.retain(|known| {
            let is_its = |survivor: &SurvivingEntry| {
                known.path.starts_with(&survivor.former) && survivor.versions.contains(&known.versions.start)
            };
            !known.is_former() || !survivors.iter().any(is_its)
        });
        traced[0].marks = self.marks_beside_survivors(&chain, path, &survivors).await?;
        Ok(ErasureTrace { paths: traced, survivors })
    }

    /// Returns the marks of the erased contents of `path`, if survivors have had that path too. A spared number may
    /// belong to a version with such a content, on another branch or under a former name of the folder.
    async fn marks_beside_survivors(
        &self,
        chain: &[View],
        path: &[String],
        survivors: &[SurvivingEntry],
    ) -> Result<Vec<EntryMark>> {
        let spared = Vec::from_iter(survivors.iter().filter(|of| of.former == path).map(|of| &of.versions));
        if spared.is_empty() {
            return Ok(Vec::new());
        }
        let is_spared = |view: &&View| spared.iter().any(|versions| versions.contains(&view.tree().head.version));
        let (others, own): (Vec<_>, Vec<_>) = chain.iter().rev().partition(is_spared);
        let mut seen = HashSet::new();
        for view in others {
            seen.extend(view.link(path).await?.map(|link| link.cid));
        }
        let mut roots = Vec::new();
        let mut starts = Vec::new();
        for view in own {
            let Some(link) = view.link(path).await?.filter(|link| seen.insert(link.cid)) else { continue };
            roots.push(EntryMark::Root(link.cid));
            // The root alone identifies a content that cannot be read.
            if roots.len() <= MAX_MARKED
                && let Ok(Some(file)) = view.lookup(path).await
                && file.kind != ContentKind::Directory
            {
                starts.extend(
                    self.trees().nodes(view.tree()).marks_of(link.cid, file.content.size).await.into_iter().flatten(),
                );
            }
        }
        Ok([roots, starts].concat())
    }

    /// Extends `traced` from the version `newer` to `older`. Returns `false` if `older` is on another branch.
    async fn trace_step(&self, newer: Option<&View>, older: &View, traced: &mut Vec<TracedPath>) -> Result<bool> {
        let named = traced[0].path.clone();
        for (log, _) in older.logs_of(&named).await?.beside(&named) {
            if traced.iter().all(|known| known.path != log) {
                traced.push(TracedPath::always(log));
            }
        }
        let Some(newer) = newer else { return Ok(true) };
        let [new, old] = [newer, older].map(|view| &view.tree().head);
        let has_gap = [new, old].iter().any(|version| version.is_snapshot());
        if !has_gap && !new.continues(old) {
            return Ok(false);
        }

        let mut changed = Vec::new();
        for known in traced.iter_mut().filter(|known| known.is_open) {
            let now = newer.link(&known.path).await?;
            let before = older.link(&known.path).await?;
            let is_same = before.map(|link| link.cid) == now.map(|link| link.cid);
            if !is_same {
                changed.extend(now.map(|link| (known.clone(), link)));
            }
            if known.is_former() {
                // In the versions that were pruned, another file may have taken the place of a deleted one.
                let may_differ = known.follows_edits && (!has_gap || older.is_directory(&known.path).await?);
                known.is_open = before.is_some() && (is_same || may_differ);
                known.is_in_doubt = before.is_some() && !known.is_open && known.follows_edits;
                if known.is_open {
                    known.versions.start = old.version;
                    // Under a former name of the folder, this version may have another number.
                    let draft = before.filter(|link| !is_same && link.tsize > 0);
                    known.marks.extend(draft.map(|link| EntryMark::Root(link.cid)));
                }
            }
        }
        if !changed.is_empty() {
            traced.extend(self.moves_into(&changed, newer, older).await?);
        }
        Ok(true)
    }

    /// Returns the paths in `older` from which entries were moved to or into the `changed` paths of `newer`.
    async fn moves_into(
        &self,
        changed: &[(TracedPath, ChildLink)],
        newer: &View,
        older: &View,
    ) -> Result<Vec<TracedPath>> {
        let changes = self.trees().topmost_changes(older.tree(), newer.tree()).await?;
        let is_inside = |path: &[String]| changed.iter().any(|(known, _)| path.starts_with(&known.path));
        let removals = changes.iter().filter(|change| change.new.is_none() && !is_inside(&change.path));
        let removed = Vec::from_iter(removals.filter_map(|change| Some((change.path.clone(), change.old?))));
        if removed.is_empty() {
            return Ok(Vec::new());
        }

        let mut written = Vec::new();
        for PathChange { path, new, .. } in &changes {
            let below = changed.iter().filter(|(known, _)| known.path.starts_with(path));
            written.extend(below.map(|(known, link)| (known.path.clone(), *link)));
            if is_inside(path) {
                written.extend(new.map(|link| (path.clone(), link)));
            }
        }
        let whole = HashSet::<_>::from_iter(removed.iter().map(|(_, link)| link.cid));
        let nodes = self.trees().nodes(newer.tree());
        let mut links = Vec::from_iter(changed.iter().map(|(_, link)| *link));
        for start in written {
            let below = entries_below(&nodes, start, |link| whole.contains(&link.cid)).await?;
            links.extend(below.into_iter().map(|(_, link)| link));
        }
        let mut keys = MoveKeys::default();
        keys.read(&nodes, links.clone()).await?;
        // Each entry that has arrived, with whether it is a whole traced entry whose edits are followed.
        let mut arrived: HashMap<_, _> = links.iter().map(|link| (keys.of(link.cid), false)).collect();
        arrived.extend(changed.iter().map(|(known, link)| (keys.of(link.cid), known.follows_edits)));

        let nodes = self.trees().nodes(older.tree());
        let mut departed = Vec::new();
        for start in removed {
            departed.extend(entries_below(&nodes, start, |link| arrived.contains_key(&MoveKey::Root(link.cid))).await?);
        }
        keys.read(&nodes, departed.iter().map(|(_, link)| *link).collect()).await?;
        let mut sources: HashMap<MoveKey, Vec<(TreePath, Cid)>> = HashMap::new();
        for (path, link) in departed {
            let key = keys.of(link.cid);
            if arrived.contains_key(&key) && older.has_content(&path).await? {
                sources.entry(key).or_default().push((path, link.cid));
            }
        }
        let [first, moved] = [older, newer].map(|view| view.tree().head.version);
        let mut former = Vec::new();
        for (key, paths) in sources {
            let follows_edits = arrived[&key] && paths.len() == 1;
            for (path, root) in paths {
                let file = older.lookup(&path).await?.filter(|entry| entry.kind != ContentKind::Directory);
                let mut marks = vec![EntryMark::Root(root)];
                if let Some(size) = file.as_ref().map(|file| file.content.size) {
                    match nodes.marks_of(root, size).await {
                        Ok(own) => marks.extend(own),
                        Err(why) if self.trees().is_lost(&why) => {}
                        Err(why) => return Err(why),
                    }
                }
                // A backup may have versions that were pruned here. Its files are recognised by their start, and its
                // directories by their path alone.
                let end = if file.is_some() { first + 1 } else { moved.max(first + 1) };
                former.push(TracedPath::new(path, first..end, marks, follows_edits));
            }
        }
        Ok(former)
    }
}

impl Erasing<'_> {
    /// Returns the paths and roots of the entries of the version `new` that its predecessor does not have there.
    pub(super) async fn arrivals_in(&self, line: &Timeline, new: &Publication) -> Result<Vec<(TreePath, Cid)>> {
        let Some(old) = line.versions().iter().find(|old| old.is_content() && new.continues(old)) else {
            return Ok(Vec::new());
        };
        let tree = self.names().open_version(new.clone())?;
        let mut roots = Vec::new();
        for PathChange { path, new, .. } in
            self.trees().topmost_changes(&self.names().open_version(old.clone())?, &tree).await?
        {
            if let Some(link) = new {
                let below = entries_below(&self.trees().nodes(&tree), (path, link), |_| false).await?;
                roots.extend(below.into_iter().map(|(path, link)| (path, link.cid)));
            }
        }
        Ok(roots)
    }
}
