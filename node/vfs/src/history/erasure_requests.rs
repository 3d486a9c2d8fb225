//! Defines the request to erase a path and the machines' reports on it, and reads both from the catalogue (`SPEC.md`,
//! "Erasures").

use std::collections::{BTreeMap, BTreeSet};

use p2p_protocol::{PeerId, catalogue::Publication};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    History,
    erased_paths::{ErasedPaths, SaltedHash},
};

/// Maximum number of revived files that a report tracks. It must fit in the 191 bytes of one note.
pub(crate) const MAX_REVIVED: usize = 16;

/// A timeline from which a request erases paths.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RequestedFolder {
    pub(crate) name: String,
    pub(crate) origins: Vec<String>,
    /// The request covers all versions up to this number.
    pub(crate) last: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ErasureRequest {
    pub(crate) paths: ErasedPaths,
    /// The marks of the erased content, by which pins and copies in backups are found.
    pub(crate) contents: BTreeSet<SaltedHash>,
    pub(crate) folder: RequestedFolder,
    /// The removed timelines that had the folder's name or one of its former names.
    pub(crate) former: Vec<RequestedFolder>,
    /// The publisher of the version after `folder.last`, which lacks the path. Its descendants are not covered.
    pub(crate) deleter: String,
    /// The highest version number of each publisher that the requesting machine knew.
    pub(crate) known: BTreeMap<String, u64>,
    /// The machines whose reports are awaited.
    pub(crate) members: Vec<String>,
}

/// Why a machine has not finished an erasure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErasureWait {
    /// Its user has not confirmed the request, and its trash period is not over.
    Confirmation,
    /// Versions of its own still have the path.
    OwnVersions,
    /// Versions of other members still have the path.
    OtherVersions,
    /// Versions of a departed machine still have the path.
    DepartedVersions,
    /// A version cannot be read, so it may have the path.
    Unreadable,
    /// A change that it made concurrently has brought the file back.
    Revived,
    /// One of its pins keeps the content.
    Pin,
    /// One of its backups has not been rewritten.
    Backup,
    /// A friend still holds the files that were deleted from one of its backups.
    Friend,
    /// The freed chunks are in their grace period, or are not overwritten yet.
    Freeing,
    /// One of its backups cannot delete anything. The erasure finishes without that backup.
    AppendOnly,
    /// Its synced folder has not deleted the file, because the folder excludes it or is not syncing. The erasure
    /// finishes without that copy.
    OnDisk,
}

impl ErasureWait {
    /// Returns whether the erasure stays unfinished, rather than finishing with an exception.
    pub(crate) fn is_blocking(self) -> bool {
        !matches!(self, Self::AppendOnly | Self::OnDisk)
    }
}

/// One machine's progress. It is also that machine's only record of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ErasureReport {
    /// The request covers the machine's versions up to this number.
    pub(crate) last: u64,
    /// When the machine first saw the request, in seconds of its running time.
    pub(crate) since: u64,
    pub(crate) waits: BTreeSet<ErasureWait>,
    /// The roots with which erased files came back, at most [`MAX_REVIVED`].
    pub(crate) revived: BTreeSet<SaltedHash>,
    /// The [request to overwrite](crate::history::overwrite::OverwriteProgress::asked) that the machine made once
    /// nothing kept the file, or 0.
    pub(crate) overwrite: u64,
    /// Whether the machine has seen that all machines are done. It then no longer looks at the erasure.
    pub(crate) is_closed: bool,
}

impl ErasureReport {
    pub(crate) fn is_confirmed(&self) -> bool {
        !self.waits.contains(&ErasureWait::Confirmation)
    }
}

/// A request with the reports on it.
#[derive(Clone, Debug)]
pub(crate) struct PathErasure {
    /// The note that lists the request. Its label is the id, and its publisher is the requesting machine.
    pub(crate) listing: Publication,
    pub(crate) request: ErasureRequest,
    pub(crate) reports: BTreeMap<PeerId, ErasureReport>,
}

impl PathErasure {
    pub(crate) fn id(&self) -> &str {
        &self.listing.label
    }

    /// Returns the machines that were members at the time of the request, or have reported since.
    pub(crate) fn machines(&self) -> BTreeSet<PeerId> {
        let members = self.request.members.iter().filter_map(|member| member.parse().ok());
        members.chain(self.reports.keys().copied()).collect()
    }

    pub(crate) fn waits_of(&self, machine: &PeerId) -> BTreeSet<ErasureWait> {
        self.reports.get(machine).map_or_else(|| [ErasureWait::Confirmation].into(), |report| report.waits.clone())
    }
}

/// An erasure that some machine has not finished.
#[derive(Clone, Debug)]
pub struct UnfinishedErasure {
    /// Identifies the erasure.
    pub id: String,
    /// The stored folder.
    pub name: String,
    /// The machine on which the user began it.
    pub eraser: PeerId,
    /// When it began, in Unix milliseconds.
    pub time_milliseconds: u64,
    /// What it waits for on each machine.
    pub waits: Vec<(PeerId, ErasureWait)>,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain data can be encoded")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok()
}

impl History {
    /// Reads the erasure that `listing` lists, unless this machine is done with it or must ignore it.
    pub(crate) fn read_erasure(&self, listing: &Publication) -> Option<PathErasure> {
        let catalogue = &self.deps.catalogue;
        let reports = catalogue.erasure_reports(listing).into_iter();
        let reports: BTreeMap<_, ErasureReport> =
            reports.filter_map(|(machine, bytes)| Some((machine, decode(&bytes)?))).collect();
        let own = reports.get(&self.names().local());
        // Locking out an intruder's machine cancels its requests.
        let is_void = catalogue.is_excluded(&listing.publisher) && !own.is_some_and(ErasureReport::is_confirmed);
        if is_void || own.is_some_and(|own| own.is_closed) {
            return None;
        }
        let request = decode(&catalogue.erasure_request(listing)?)?;
        let erasure = PathErasure { listing: listing.clone(), request, reports };
        let has_joined_later = !erasure.machines().contains(&self.names().local());
        (!has_joined_later || erasure.reports.values().all(|report| !report.is_closed)).then_some(erasure)
    }

    /// Returns the erasures that this machine has not closed, oldest first.
    pub(crate) fn open_erasures(&self) -> Vec<PathErasure> {
        self.deps.catalogue.erasure_listings().iter().filter_map(|listing| self.read_erasure(listing)).collect()
    }

    /// Returns what an erasure waits for. It is finished if that is nothing.
    pub(crate) fn waits_of(&self, erasure: &PathErasure) -> Vec<(PeerId, ErasureWait)> {
        let mut waits = Vec::new();
        for machine in erasure.machines().into_iter().filter(|machine| !self.deps.catalogue.has_departed(machine)) {
            waits.extend(erasure.waits_of(&machine).into_iter().map(|wait| (machine, wait)));
        }
        waits.retain(|(_, wait)| wait.is_blocking());
        // The lock-out has cancelled the request on the machines that had not agreed, so their versions stay.
        if self.deps.catalogue.is_excluded(&erasure.listing.publisher) {
            waits.retain(|(_, wait)| !matches!(wait, ErasureWait::Confirmation | ErasureWait::OtherVersions));
        }
        // The machine that has those versions says why.
        if waits.iter().any(|(_, wait)| *wait != ErasureWait::OtherVersions) {
            waits.retain(|(_, wait)| *wait != ErasureWait::OtherVersions);
        }
        waits
    }

    /// Returns the erasures that still wait for something, oldest first.
    pub fn unfinished_erasures(&self) -> Vec<UnfinishedErasure> {
        let describe = |erasure: PathErasure| UnfinishedErasure {
            id: erasure.id().to_owned(),
            waits: self.waits_of(&erasure),
            name: erasure.request.folder.name,
            eraser: erasure.listing.publisher,
            time_milliseconds: erasure.listing.time_milliseconds,
        };
        self.open_erasures().into_iter().map(describe).filter(|erasure| !erasure.waits.is_empty()).collect()
    }

    /// Returns the open erasures that cover the folder `name`.
    fn erasures_in(&self, name: &str) -> impl Iterator<Item = PathErasure> {
        self.open_erasures().into_iter().filter(move |PathErasure { request, .. }| {
            request.former.iter().chain([&request.folder]).any(|folder| folder.name == name)
        })
    }

    /// Returns whether an open erasure covers the folder `name`.
    pub(crate) fn has_erasure(&self, name: &str) -> bool {
        self.erasures_in(name).next().is_some()
    }

    /// Returns whether an erasure may still revise versions of `name`.
    pub(crate) fn is_being_revised(&self, name: &str) -> bool {
        let mut waits = self.erasures_in(name).flat_map(|erasure| self.waits_of(&erasure));
        waits.any(|(_, wait)| wait <= ErasureWait::DepartedVersions)
    }

    /// Has the open erasures looked at again, because something that they wait for may have changed.
    pub fn review_erasures(&self) {
        self.shared.erasure_news.notify_one();
    }

    /// Waits for the next [review](Self::review_erasures).
    pub(crate) async fn erasure_news(&self) {
        self.shared.erasure_news.notified().await;
    }
}
