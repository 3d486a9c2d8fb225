//! Decides which versions, snapshots and trash batches a request covers.
//!
//! It covers what each machine wrote before it saw the request, so a later file at the same path stays. Snapshots and
//! trash batches from before 0.7 record only version numbers, so the rule is a highest number per publisher.

use std::collections::{BTreeMap, BTreeSet};

use p2p_protocol::{
    PeerId,
    catalogue::{Publication, Timeline},
};

use super::Erasing;
use crate::{
    history::erasure_requests::{ErasureRequest, PathErasure, RequestedFolder},
    names::anchor::origins,
};

/// A timeline that a request covers.
#[derive(Clone, Debug)]
pub(super) struct CoveredFolder {
    pub(super) name: String,
    pub(super) origins: Vec<String>,
    /// `None` once the catalogue has nothing left of it.
    pub(super) line: Option<Timeline>,
    /// The highest covered number of every publisher, and the higher ones of those that wrote concurrently.
    last: u64,
    later: BTreeMap<PeerId, u64>,
    /// The publishers whose snapshots and trash are listed under an unrelated folder with the same name.
    strangers: BTreeSet<PeerId>,
}

impl CoveredFolder {
    pub(super) fn last_of(&self, publisher: Option<&PeerId>) -> u64 {
        publisher.and_then(|publisher| self.later.get(publisher)).map_or(self.last, |last| self.last.max(*last))
    }
}

/// A publication that keeps content of a covered folder.
#[derive(Clone, Debug)]
pub(super) struct CoveredVersion {
    /// The folder's name. A snapshot or trash tree is published under another name.
    pub(super) name: String,
    pub(super) kept: Publication,
    /// The highest version number that the request covers in it.
    pub(super) last: u64,
    /// Whether it is a stranger's snapshot or trash tree. Those are not matched by timeline, and may mix the files of
    /// both folders, so an entry is erased only if it has the erased content too.
    pub(super) is_mixed: bool,
}

impl CoveredVersion {
    /// Covers `head`, whatever its number.
    pub(super) fn whole(name: &str, head: &Publication) -> Self {
        Self { name: name.to_owned(), kept: head.clone(), last: u64::MAX, is_mixed: false }
    }
}

/// The folders that a request covers, starting with the one that the user has named.
#[derive(Clone, Debug)]
pub(super) struct ErasureScope(pub(super) Vec<CoveredFolder>);

impl ErasureScope {
    pub(super) fn names(&self) -> BTreeSet<&str> {
        self.0.iter().map(|folder| &*folder.name).collect()
    }

    /// Returns `kept`, a publication of `name`, if it may belong to a covered folder.
    pub(super) fn cover(&self, name: &str, kept: Publication) -> Option<CoveredVersion> {
        let is_copy = !kept.is_ordinary();
        let has_it = |folder: &CoveredFolder| is_copy || origins(&kept).any(|origin| folder.origins.contains(&origin));
        let is_mixed = |folder: &CoveredFolder| is_copy && folder.strangers.contains(&kept.publisher);
        let last_in = |folder: &CoveredFolder| folder.last_of(Some(&kept.publisher));
        let folders = self.0.iter().filter(|folder| folder.name == name && has_it(folder));
        let folder = folders.max_by_key(|folder| (!is_mixed(folder), last_in(folder)))?;
        Some(CoveredVersion { name: name.to_owned(), last: last_in(folder), is_mixed: is_mixed(folder), kept })
    }
}

impl RequestedFolder {
    /// Describes `line`, covering every version that it has now.
    pub(super) fn of(line: &Timeline) -> Self {
        let all = BTreeSet::from_iter(line.versions().iter().flat_map(origins));
        Self {
            name: line.current().name.clone().unwrap_or_default(),
            origins: all.into_iter().collect(),
            last: last_kept(line),
        }
    }
}

fn last_kept(line: &Timeline) -> u64 {
    line.versions().iter().find(|version| !version.removed).map_or(0, |version| version.version)
}

impl ErasureRequest {
    /// Returns whether `version` is, or descends from, the version that deleted the path.
    pub(super) fn precedes(&self, version: &Publication) -> bool {
        self.deleter.parse().is_ok_and(|deleter| version.contains(&deleter, self.folder.last.saturating_add(1)))
    }
}

impl Erasing<'_> {
    fn covered_folder(&self, RequestedFolder { name, origins: wanted, last }: &RequestedFolder) -> CoveredFolder {
        let shared = self.names().writable(name);
        let is_wanted = |line: &&Timeline| line.versions().iter().flat_map(origins).any(|of| wanted.contains(&of));
        let line = shared.timelines().iter().find(is_wanted);
        let mut strangers = BTreeSet::new();
        if let Some(line) = line.filter(|line| line.is_active()) {
            let is_stranger = |machine: &PeerId| shared.timeline_by(machine).is_some_and(|own| own != line);
            strangers.extend(shared.versions().map(|version| version.publisher));
            strangers.retain(is_stranger);
        }
        let mut all = line.map(|line| RequestedFolder::of(line).origins).unwrap_or_default();
        all.extend_from_slice(wanted);
        let line = line.cloned();
        CoveredFolder { name: name.clone(), origins: all, line, last: *last, later: BTreeMap::new(), strangers }
    }

    pub(super) async fn scope_of(&self, erasure: &PathErasure) -> ErasureScope {
        let request = &erasure.request;
        let mut named = self.covered_folder(&request.folder);
        let versions = named.line.iter().flat_map(Timeline::versions);
        for version in versions.filter(|version| !version.removed && !request.precedes(version)) {
            named.later.entry(version.publisher).or_insert(version.version);
        }
        named.later.extend(erasure.reports.iter().map(|(machine, report)| (*machine, report.last)));

        // A machine that did not know of the request may have renamed the folder, which copies its versions.
        let mut folders = Vec::new();
        let is_concurrent_removal = |mark: &Publication| {
            let known = request.known.get(&mark.publisher.to_string());
            mark.lineage.trash && known.is_none_or(|known| *known < mark.version) && !request.precedes(mark)
        };
        let removal = named.line.iter().flat_map(Timeline::versions).find(|mark| is_concurrent_removal(mark));
        if let Some(line) = named.line.as_ref().filter(|line| !line.is_active() || removal.is_some())
            && let Some(renamed) = self.names().last_of_renames(line).await.filter(|renamed| renamed != line)
        {
            let until = erasure.listing.time_milliseconds.max(removal.map_or(0, |mark| mark.time_milliseconds));
            let last = renamed.versions().iter().find(|copy| copy.time_milliseconds <= until);
            let last = last.map_or(0, |copy| copy.version);
            folders.push(self.covered_folder(&RequestedFolder { last, ..RequestedFolder::of(&renamed) }));
        }
        for former in &request.former {
            let mut folder = self.covered_folder(former);
            // An offline machine may have written to the folder after it was renamed.
            if let Some(line) = folder.line.as_ref().filter(|line| !line.is_active()) {
                folder.last = folder.last.max(last_kept(line));
            }
            folders.push(folder);
        }
        folders.insert(0, named);
        ErasureScope(folders)
    }

    /// Returns the publications of the catalogue that keep content of the covered folders.
    pub(super) fn published_in(&self, scope: &ErasureScope) -> Vec<CoveredVersion> {
        let mut covered = Vec::new();
        for name in scope.names() {
            covered.extend(self.keepers_of(name).into_iter().filter_map(|kept| scope.cover(name, kept)));
        }
        covered
    }

    /// Returns the publications of the catalogue that keep content of `name`, even if it is in the trash.
    pub(super) fn keepers_of(&self, name: &str) -> Vec<Publication> {
        let mut kept = self.deps.catalogue.kept_for(name);
        kept.extend(self.names().writable(name).versions().filter(|mark| mark.lineage.trash && !mark.removed).cloned());
        kept
    }
}
