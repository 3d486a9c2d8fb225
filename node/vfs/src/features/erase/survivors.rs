//! Finds the files and folders that once had an erased path, and are in the current version under another one. Their
//! earlier versions are their own history, so an erasure spares them.
//!
//! The command names them, because a copy followed by an edit looks the same. A rename to an editor's backup name is a
//! save, not a move.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
};

use p2p_node_content::scanner::edited_files;
use p2p_protocol::dag::{ChildLink, PathChange};

use super::{
    Erasing,
    survey::MAX_ROOT_OVERHEAD,
    trace::{TracedPath, entries_below},
};
use crate::{
    Result,
    history::{erased_paths::uncopied_name, is_scratch, moves::MoveKeys},
    names::view::View,
    trees::TreePath,
};

/// An entry that was moved away from an erased path, and still exists.
#[derive(Clone, Debug)]
pub(super) struct SurvivingEntry {
    /// The erased path that it had.
    pub(super) former: TreePath,
    /// The versions in which it had that path.
    pub(super) versions: Range<u64>,
    /// Its path in the newest version.
    pub(super) current: TreePath,
}

/// A path that an entry has left, and the index of the last version that has the entry there.
type VacatedPath = (TreePath, usize);

/// Returns whether `copy` is named like a conflict copy of `path`, or like the backup that a program makes when it
/// saves `path`.
fn is_named_after(copy: &[String], path: &[String]) -> bool {
    let (Some((name, above)), Some((file, directory))) = (copy.split_last(), path.split_last()) else { return false };
    let has_further_ending = name.strip_prefix(file).is_some_and(|ending| ending.starts_with('.'));
    let is_backup = has_further_ending || edited_files(name).any(|edited| edited == file);
    is_scratch(copy, false) || above == directory && (is_backup || uncopied_name(name).as_ref() == Some(file))
}

fn number_of(view: &View) -> u64 {
    view.tree().head.version
}

impl Erasing<'_> {
    /// Returns the survivors of the `traced` paths. `chain` has the versions that lead to the newest, oldest first.
    pub(super) async fn survivors(&self, chain: &[View], traced: &[TracedPath]) -> Result<Vec<SurvivingEntry>> {
        let mut followed = BTreeMap::new();
        let mut vacated = BTreeSet::new();
        for at in 1..chain.len() {
            match self.follow_departures(chain, at - 1, traced, &mut followed).await {
                Err(why) if !self.trees().is_lost(&why) => return Err(why),
                _ => vacated.extend(followed.values().flatten().filter(|(_, last)| *last == at - 1).cloned()),
            }
        }

        let mut survivors = Vec::new();
        followed.retain(|current, _| !current.starts_with(&traced[0].path));
        for (current, departures) in followed {
            for (former, last) in departures {
                let mut first = last;
                while first > 0 && !vacated.contains(&(former.clone(), first - 1)) {
                    // An unreadable version does not show that the entry was absent.
                    if matches!(chain[first - 1].link(&former).await, Ok(None)) {
                        break;
                    }
                    first -= 1;
                }
                let start = if first == 0 { 0 } else { number_of(&chain[first - 1]) + 1 };
                let end = number_of(&chain[last + 1]).min(number_of(&chain[last]) + 1);
                survivors.push(SurvivingEntry { former, versions: start..end, current: current.clone() });
            }
        }
        Ok(survivors)
    }

    /// Advances `followed`, the present paths of the entries that have left a traced path, from `chain[at]` to the next
    /// version. Adds the entries that leave a traced path in that step.
    async fn follow_departures(
        &self,
        chain: &[View],
        at: usize,
        traced: &[TracedPath],
        followed: &mut BTreeMap<TreePath, BTreeSet<VacatedPath>>,
    ) -> Result<()> {
        let older = &chain[at];
        let newer = &chain[at + 1];
        let mut changed = BTreeSet::new();
        for known in traced.iter().filter(|known| known.versions.contains(&number_of(older))) {
            let before = older.link(&known.path).await?;
            if before.is_some() && before != newer.link(&known.path).await? {
                changed.insert(known.path.clone());
            }
        }
        if changed.is_empty() && followed.is_empty() {
            return Ok(());
        }

        let changes = self.trees().topmost_changes(older.tree(), newer.tree()).await?;
        let is_traced = |path: &[String]| (1..=path.len()).any(|end| changed.contains(&path[..end]));
        let mut left = BTreeSet::new();
        for PathChange { path, .. } in changes.iter().filter(|change| change.old.is_some()) {
            if is_traced(path) {
                left.insert(path.clone());
            }
            let is_inside = |inner: &&TreePath| inner.starts_with(path);
            left.extend(changed.range(path.clone()..).take_while(is_inside).cloned());
            left.extend(followed.range(path.clone()..).map(|(inner, _)| inner).take_while(is_inside).cloned());
        }

        let mut arrivals = Vec::new();
        for (from, to) in self.destinations_of(&left, older, newer, &changes).await? {
            let above = (1..=from.len()).map(|end| &from[..end]).filter(|above| left.contains(*above));
            let mut departures = BTreeSet::from_iter(above.filter_map(|above| followed.get(above)).flatten().cloned());
            if is_traced(&from) && !(is_named_after(&to, &from) && is_written_again(&chain[at + 1..], &from).await?) {
                departures.insert((from, at));
            }
            if !departures.is_empty() {
                arrivals.push((to, departures));
            }
        }
        // A path that has other content now is still followed, because the entry may have been copied and edited.
        for path in &left {
            if newer.link(path).await?.is_none() {
                followed.remove(path);
            }
        }
        for (to, departures) in arrivals {
            followed.entry(to).or_default().extend(departures);
        }
        Ok(())
    }

    /// Returns where the `changes` have put the content that `older` has at or below the paths `left`.
    async fn destinations_of(
        &self,
        left: &BTreeSet<TreePath>,
        older: &View,
        newer: &View,
        changes: &[PathChange],
    ) -> Result<Vec<(TreePath, TreePath)>> {
        let is_elsewhere = |change: &&PathChange| left.len() > 1 || !left.contains(&change.path);
        let written = changes.iter().filter(is_elsewhere).filter_map(|of| Some((of.path.clone(), of.new?)));
        let written = Vec::from_iter(written);
        if written.is_empty() {
            return Ok(Vec::new());
        }
        let old_nodes = self.trees().nodes(older.tree());
        let mut departed = Vec::new();
        for path in left {
            if let Some(link) = older.link(path).await? {
                let is_whole = |link: &ChildLink| written.iter().any(|(_, new)| new.cid == link.cid);
                departed.extend(entries_below(&old_nodes, (path.clone(), link), is_whole).await?);
            }
        }

        // A move changes at most the mode and the time in a file's root, so entries of other sizes need no read.
        let sizes = BTreeSet::from_iter(departed.iter().map(|(_, link)| link.tsize));
        let has_size = |link: &ChildLink| {
            sizes.range(link.tsize.saturating_sub(MAX_ROOT_OVERHEAD)..=link.tsize + MAX_ROOT_OVERHEAD).next().is_some()
        };
        let is_too_small = |link: &ChildLink| sizes.first().is_none_or(|least| link.tsize + MAX_ROOT_OVERHEAD < *least);
        let new_nodes = self.trees().nodes(newer.tree());
        let mut arrived = Vec::new();
        for start in written {
            arrived.extend(entries_below(&new_nodes, start, is_too_small).await?);
        }
        arrived.retain(|(_, link)| has_size(link));
        if arrived.is_empty() {
            return Ok(Vec::new());
        }
        let mut keys = MoveKeys::default();
        keys.read(&old_nodes, departed.iter().map(|(_, link)| *link).collect()).await?;
        keys.read(&new_nodes, arrived.iter().map(|(_, link)| *link).collect()).await?;
        let mut places = HashMap::<_, Vec<_>>::new();
        for (path, link) in arrived {
            places.entry(keys.of(link.cid)).or_default().push(path);
        }

        // A directory is listed before its entries, which need no line of their own once it has one.
        let mut moves = BTreeMap::new();
        for (from, link) in departed {
            let Some(places) = places.get(&keys.of(link.cid)) else { continue };
            let is_covered = (1..from.len()).any(|end| moves.contains_key(&from[..end]));
            if !is_covered && !places.contains(&from) && older.has_content(&from).await? {
                let namesake = places.iter().find(|to| to.last() == from.last());
                moves.insert(from.clone(), namesake.unwrap_or(&places[0]).clone());
            }
        }
        Ok(moves.into_iter().collect())
    }
}

/// Returns whether `path` exists in one of the next two versions. A save that begins with a rename may span them.
async fn is_written_again(later: &[View], path: &[String]) -> Result<bool> {
    for view in later.iter().take(2) {
        if view.link(path).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
