//! Finds out whether a folder that is recorded outside the network is still stored, was renamed or was removed.

use std::collections::BTreeSet;

use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{EntrySubject, Note, Publication, Timeline},
};

use super::{Names, anchor::origins};

/// Identifies a version of a name in an external record.
#[derive(Clone, Debug)]
pub struct FolderTrace {
    /// The name at that time, in any Unicode form.
    pub name: String,
    /// See [`origin_of`](Self::origin_of). If `None`, any folder of that name matches, and a stored one is preferred to
    /// a removed one.
    pub origin: Option<String>,
    /// The version's number.
    pub version: u64,
}

/// Where a folder is now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FolderFate {
    /// The folder is stored. Holds its current version, which may have a different name.
    Stored(Box<Publication>),
    /// The folder was removed at this time, in Unix milliseconds.
    Removed(u64),
    /// This machine does not know the folder, or the name that it was renamed to.
    Unknown,
}

impl FolderTrace {
    /// Returns a string that distinguishes a version's folder from unrelated folders with the same name.
    pub fn origin_of(version: &Publication) -> String {
        origins(version).next().unwrap_or_default()
    }

    fn is_in(&self, line: &Timeline) -> bool {
        let is_related = |version| self.origin.as_ref().is_none_or(|own| origins(version).any(|other| other == *own));
        line.versions().iter().any(|version| version.version >= self.version && is_related(version))
    }
}

impl Names {
    /// Follows a folder through its renames.
    #[boxed]
    pub async fn fate_of(&self, trace: &FolderTrace) -> FolderFate {
        let forms = p2p_node_util::plain_text::unicode_forms(&trace.name);
        let shared = Vec::from_iter(forms.iter().map(|name| self.writable(name)));
        let lines = shared.iter().flat_map(|shared| shared.timelines()).filter(|line| trace.is_in(line));
        let found = lines.min_by_key(|line| !line.is_active());
        let Some(line) = found else { return FolderFate::Unknown };
        let renamed = self.renamed_before_reuse(line, trace.version);
        let line = renamed.as_ref().unwrap_or(line);
        let last = if line.is_active() { Some(line.clone()) } else { self.last_of_renames(line).await };
        match last {
            Some(last) if last.is_active() => FolderFate::Stored(last.current().clone().into()),
            Some(last) => FolderFate::Removed(last.current().time_milliseconds),
            None => FolderFate::Unknown,
        }
    }

    /// Returns whether the folder is stored but has neither the version in `trace` nor a successor of it. If
    /// `publisher` is `None`, any publisher matches. `is_it` recognises the traced version by its content.
    pub fn has_missed(
        &self,
        trace: &FolderTrace,
        publisher: Option<PeerId>,
        is_it: impl Fn(&Publication) -> bool,
    ) -> bool {
        let writer = |version: &Publication| publisher.unwrap_or(version.publisher);
        let follows = |version: &Publication| version.contains(&writer(version), trace.version);
        // A machine that was restored from a disk image reuses its version numbers.
        let has_its_number = |version: &Publication| {
            version.version == trace.version
                && version.publisher == writer(version)
                && version.lineage.revision.is_none()
        };
        let forms = p2p_node_util::plain_text::unicode_forms(&trace.name);
        let shared = Vec::from_iter(forms.iter().map(|name| self.writable(name)));
        let from_start = FolderTrace { version: 0, ..trace.clone() };
        let lines =
            Vec::from_iter(shared.iter().flat_map(|shared| shared.active()).filter(|line| from_start.is_in(line)));
        // If the trace has no origin, the version may be in any of several folders with this name.
        !lines.is_empty()
            && lines.into_iter().all(|line| {
                let versions = || line.versions().iter();
                let is_displaced = versions().any(has_its_number) && !versions().any(&is_it);
                (is_displaced || !versions().any(follows)) && self.renamed_before_reuse(line, trace.version).is_none()
            })
    }

    /// Returns the timeline that the folder was renamed to after `version`, if `line` is a different folder that reuses
    /// the old name. Once a name has left the trash, the next folder with that name gets the same origin.
    fn renamed_before_reuse(&self, line: &Timeline, version: u64) -> Option<Timeline> {
        let catalogue = &self.deps.catalogue;
        let notes = catalogue.rename_entries(line).into_iter().flat_map(|entry| catalogue.current_with_name(&entry));
        let note = notes.filter(|note| !catalogue.is_excluded(&note.publisher)).max_by_key(|note| note.version)?;
        let Note::Renamed { last_version: last_before } = note.note()? else { return None };
        if version > last_before || line.versions().iter().any(|old| old.version <= last_before) {
            return None;
        }
        self.writable(&note.label).timeline_of(&note).filter(|renamed| renamed.is_active()).cloned()
    }

    /// Like [`fate_of`](Self::fate_of), for content without a name.
    pub fn fate_of_content(&self, root: Cid) -> FolderFate {
        let shared = self.deps.catalogue.shared(&EntrySubject::Root(root));
        match shared.active().find(|line| self.may_change(line.current())) {
            Some(line) => FolderFate::Stored(line.current().clone().into()),
            None => {
                let removed = shared.timelines().iter().map(|line| line.current().time_milliseconds).max();
                removed.map_or(FolderFate::Unknown, FolderFate::Removed)
            }
        }
    }

    /// Returns the offline members that may have restored a folder which was removed at this time, in Unix
    /// milliseconds: those that were last seen before its trash period ended.
    pub fn may_have_restored(&self, removed_milliseconds: u64) -> Vec<PeerId> {
        // In an open network, only this machine can restore its own folders.
        if !self.shares_names() {
            return Vec::new();
        }
        let shared = self.deps.catalogue.member_list();
        let now = shared.now();
        let mut offline = BTreeSet::from_iter(self.trees().attendance().absent_members());
        let member_list = shared.current();
        offline.extend(member_list.members(now).filter(|(_, entry)| !entry.is_connected).map(|(peer, _)| *peer));
        let period = member_list.longest_trash_seconds().unwrap_or(0).max(self.deps.trash_period.as_secs());
        let trash_end = (removed_milliseconds / 1000).saturating_add(period);
        let may_know = |peer: &PeerId| member_list.get(peer).is_none_or(|entry| entry.last_seen <= trash_end);
        offline.into_iter().filter(|peer| !member_list.is_given_up(peer) && may_know(peer)).collect()
    }

    /// Returns the versions with content that the timeline of `version` retains.
    pub fn retained_with(&self, version: &Publication) -> Vec<Publication> {
        let shared = self.deps.catalogue.shared(&version.subject());
        let Some(line) = shared.timeline_of(version) else { return Vec::new() };
        line.versions().iter().cloned().chain(self.snapshots(line)).filter(Publication::is_content).collect()
    }
}
