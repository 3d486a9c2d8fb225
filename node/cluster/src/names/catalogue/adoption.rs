//! Migrates a folder into another network with its whole history, whichever machines have written it.
//!
//! A node can sign only as itself, so the versions of all writers become one entry of this node, and their snapshots
//! one set of series. The versions keep their origins and the record of which versions they continue. If another writer
//! later migrates its own entries, they therefore join the same folder.

use std::collections::BTreeSet;

use p2p_protocol::{
    PeerId,
    catalogue::{
        Lineage, MAX_VERSIONS, NoteKind, Publication, Role, RoleMark, SharedName, ShortPublisher, SnapshotSeries,
        Timeline,
    },
};

pub use super::copy_settings::name_of_setting;
use super::trash_trees::newest_trees;

/// A group of timelines that share one name in the new network.
#[derive(Debug)]
pub struct AdoptedFolder<'a> {
    /// The timelines, never empty. Trashed timelines come first so that they get the lowest version numbers, because
    /// emptying the trash raises the floor, which drops the lowest numbers.
    lines: Vec<&'a Timeline>,
    local: PeerId,
}

/// Returns the names of the entries that hold the snapshots and trash trees of `name`.
pub fn series_names(name: &str) -> [String; 4] {
    SnapshotSeries::ALL.map(|series| series.name(name))
}

impl<'a> AdoptedFolder<'a> {
    /// Splits a name's timelines into folders. The first folder keeps the name. Each further folder is an unrelated
    /// timeline that other machines published under the same name.
    pub fn split(shared: &'a SharedName, local: PeerId) -> Vec<Self> {
        let (mut first, mut namesakes): (Vec<_>, Vec<_>) =
            shared.active().partition(|line| line.newest_by(&local).is_some());
        if first.is_empty() && !namesakes.is_empty() {
            first.push(namesakes.remove(0));
        }
        first.extend(shared.timelines().iter().filter(|line| line.is_in_trash()));
        first.reverse();
        let groups = std::iter::once(first).chain(namesakes.into_iter().map(|line| vec![line]));
        groups.filter(|lines| !lines.is_empty()).map(|lines| Self { lines, local }).collect()
    }

    /// Returns the version to which the folder's name resolved in the old network.
    pub fn current(&self) -> &Publication {
        self.last_line().current()
    }

    fn last_line(&self) -> &Timeline {
        self.lines[self.lines.len() - 1]
    }

    /// Returns the entry names of the notes that may set the folder's replica count.
    pub fn copy_note_names(&self) -> Vec<String> {
        NoteKind::Copies.entry_names(self.last_line())
    }

    /// Returns the latest of `notes`, rewritten as this node's own note for the folder under its new `name`.
    pub fn copy_note(&self, name: &str, notes: Vec<Publication>) -> Option<Publication> {
        let latest = notes.into_iter().max_by_key(|note| (note.version, note.note()))?;
        let entry = NoteKind::Copies.entry_name(name, self.current().origins().first()?);
        Some(Publication { publisher: self.local, name: Some(entry), label: name.to_owned(), ..latest })
    }

    /// Returns the folder's entries under its new `name`, each oldest first: the entry with its versions, and then one
    /// per snapshot series. `series` holds the versions of all publishers for each of [`series_names`].
    pub fn entries(&self, name: &str, mut series: [Vec<Publication>; 4]) -> Vec<Vec<Publication>> {
        // New snapshots are numbered above all old ones, because this node's saved retention timers refer to snapshots
        // by number and must not match different snapshots.
        let last_used = series.iter().flatten().map(|snapshot| snapshot.version).max().unwrap_or(0);
        let writers = BTreeSet::from_iter(self.lines.iter().flat_map(|line| line.keepers()));
        for snapshots in &mut series {
            snapshots.retain(|of| of.is_content() && !of.is_ordinary() && writers.contains(&of.publisher));
        }
        let [days, mut months, mut deleted, trees] = series;
        let (mut versions, mut displaced) = self.number_versions(name);
        // Several machines together can retain more versions than one entry holds.
        displaced.extend(versions.drain(..versions.len().saturating_sub(MAX_VERSIONS)));
        for mut version in displaced {
            version.mark_as_snapshot();
            // Edits would be pruned within a day anyway, so they join the expiring `deleted` series rather than the
            // monthly one.
            let is_edit = version.terms().is_edit || version.lineage.writer.is_some();
            if is_edit { deleted.push(version) } else { months.push(version) }
        }
        let series = series_names(name).into_iter().zip([days, months, deleted, self.trash_trees(trees)]);
        let series = series.map(|(entry, snapshots)| self.series_entry(&entry, snapshots, last_used + 1));
        std::iter::once(versions).chain(series).collect()
    }

    /// Merges the versions of all timelines into one entry. Returns that entry, and the older versions that were left
    /// out because their numbers were taken.
    ///
    /// A head is renumbered only if it collides with another head, because a writer that migrates later recognises the
    /// head by its number.
    fn number_versions(&self, name: &str) -> (Vec<Publication>, Vec<Publication>) {
        let mut versions = Vec::new();
        let mut displaced = Vec::new();
        let mut next = 1;
        for line in &self.lines {
            let last = last_version(line);
            let mut spares = BTreeSet::new();
            for old in line.versions().iter().rev().filter(|old| old.is_content() && **old != last) {
                let is_head = line.others().any(|head| head == old);
                if !is_head && !(next..last.version).contains(&old.version) {
                    // A snapshot is valid only if its number is below that of the newest version.
                    let version = old.version.min(last.version - 1).max(1);
                    displaced.push(Publication { version, ..old.clone() });
                    continue;
                }
                let number = old.version.max(next);
                next = number + 1;
                versions.push(self.adopt(old, name, number, &spares));
                if is_head {
                    spares.insert((ShortPublisher::from(&self.local), number));
                }
            }
            let number = last.version.max(next);
            next = number + 1;
            versions.push(self.adopt(&last, name, number, &spares));
        }
        (versions, displaced)
    }

    /// Returns `old` rewritten as this node's version `number`. The new version does not supersede the heads in
    /// `spares`.
    fn adopt(
        &self,
        old: &Publication,
        name: &str,
        number: u64,
        spares: &BTreeSet<(ShortPublisher, u64)>,
    ) -> Publication {
        let mut lineage = Lineage { origins: old.origins(), spares: spares.clone(), ..old.lineage.clone() };
        if old.publisher != self.local {
            lineage.continues.insert((&old.publisher).into(), old.version);
            lineage.continues.remove(&(&self.local).into());
            // A sole writer's claim is not carried over. Its versions are marked as edits, so that they are still
            // pruned in the same way.
            if let (Some(_), Some(terms)) = (lineage.writer.take(), &mut lineage.terms) {
                terms.is_edit = true;
            }
        }
        let name = Some(name.to_owned());
        let mut new = Publication { publisher: self.local, name, version: number, floor: 1, lineage, ..old.clone() };
        // If the additions make the lineage too large to encode, entries of `continues` are dropped until it fits.
        while new.to_unsigned_bytes().is_err() && new.lineage.continues.pop_first().is_some() {}
        new
    }

    /// Returns the newest trash trees, renumbering those of other machines so that they stay distinct from this node's
    /// own (number 0). This node's next change merges them into its own tree.
    fn trash_trees(&self, mut trees: Vec<Publication>) -> Vec<Publication> {
        trees.sort_by_key(|tree| tree.version);
        let mut trees = newest_trees(trees.iter().rev());
        for (number, tree) in (1..).zip(&mut trees) {
            if tree.publisher != self.local || tree.role() != (Role::TrashTree { number: 0 }) {
                tree.lineage.mark = RoleMark::trash_tree(number);
            }
        }
        trees
    }

    fn series_entry(&self, entry: &str, mut snapshots: Vec<Publication>, first: u64) -> Vec<Publication> {
        snapshots.sort_by_key(Publication::shown_number);
        let adopt = |(snapshot, version): (Publication, u64)| Publication {
            publisher: self.local,
            name: Some(entry.to_owned()),
            version,
            floor: first,
            lineage: Lineage { writer: None, ..snapshot.lineage.own_part() },
            ..snapshot
        };
        snapshots.into_iter().zip(first..).map(adopt).collect()
    }
}

/// Returns the current version of a timeline, or a trash marker if the timeline is in the trash.
fn last_version(line: &Timeline) -> Publication {
    let current = line.current();
    if line.is_active() {
        return current.clone();
    }
    // The marker is rebuilt from a version that is still live, because the machine that removed the name may have
    // emptied its trash and freed the content that the original marker refers to.
    let mut mark = line.versions().iter().find(|version| !version.removed).unwrap_or(current).clone();
    mark.publisher = current.publisher;
    mark.lineage.origins = current.origins();
    mark.lineage.continues.clone_from(&current.lineage.continues);
    mark.version = current.version;
    mark.time_milliseconds = current.time_milliseconds;
    mark.lineage.trash = true;
    mark
}
