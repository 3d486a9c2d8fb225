//! Determines whether this machine's writes are also stored on another machine (`docs/dev/save-state.md`).
//!
//! Every command that reports "saved" derives that from a [`SaveState`]. Only this module creates a [`Proof`], either
//! from the receipt of a commit or by [asking](ask) the other machines. A machine that has confirmed a version is its
//! *witness*. [`acknowledgements`] records the proof, so that it still holds while the witnesses are offline.

pub(crate) mod acknowledgements;
mod ask;

use std::collections::BTreeSet;

use p2p_node_util::{boxed, lock};
use p2p_protocol::catalogue::{EntryKey, Publication};

use super::Writer;

/// Maximum number of unacknowledged versions that `known_gaps` lists. The status shows no more than this, and each
/// costs a read.
const MAX_KNOWN_GAPS: usize = 64;
const NOT_ACKNOWLEDGED: &str = "no other machine has confirmed the last changes yet";

/// Whether changes would survive the loss of this machine.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum SaveState {
    /// The changes would survive, or do not need a second machine.
    Replicated(Proof),
    /// The listed changes may exist only on this machine. The list is never empty.
    LocalOnly(Vec<SaveGap>),
    /// An error or a timeout prevented an answer. The string is the cause.
    Unknown(String),
}

/// Shows that a [`SaveState`] rests on evidence. Other modules cannot construct it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proof(());

/// Changes of one folder that no other machine is known to have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SaveGap {
    /// The stored name, or the label of unnamed content.
    pub name: String,
    /// The stage that the changes have reached.
    pub kind: GapKind,
    /// Why they have not progressed further, as text for the user.
    pub reason: String,
}

/// The stage that changes have reached on their way from a program to another machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GapKind {
    /// The changes are in a synced folder, and will be read shortly.
    Changed,
    /// The changes are being read and sent.
    Sending,
    /// The changes are in a synced folder that is paused, is waiting for the user's approval, is failing or skips
    /// files.
    Blocked,
    /// The changes are in the journal, and will be published shortly.
    Journal,
    /// The changes are in the journal, and could not be published.
    StuckJournal,
    /// The changes are in a version, but no other machine has acknowledged its publication and all its chunks.
    Unacknowledged,
}

/// How strict and how expensive a check of the [`SaveState`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveCheck {
    /// Sends any chunks that the other machines lack. A storing machine needs no second machine if the version requests
    /// one copy, or if no other machine stores copies.
    Send,
    /// Like `Send`, but always requires a second machine, because this one is about to leave the network.
    Leave,
    /// Always requires a second machine, and sends no content.
    Forecast,
    /// Like `Send`, but sends no content, and first re-checks only a sample of an acknowledged version.
    Background,
}

impl SaveState {
    /// Adds gaps that the file system does not see, such as those of a synced folder.
    pub fn with_gaps(self, mut gaps: Vec<SaveGap>) -> Self {
        match self {
            state if gaps.is_empty() => return state,
            Self::LocalOnly(more) => gaps.extend(more),
            Self::Replicated(_) | Self::Unknown(_) => {}
        }
        Self::LocalOnly(gaps)
    }

    /// Returns the worse of two states.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::LocalOnly(gaps), other) => other.with_gaps(gaps),
            (Self::Replicated(_), other) | (Self::Unknown(_), other @ Self::LocalOnly(_)) => other,
            (unknown @ Self::Unknown(_), Self::Replicated(_) | Self::Unknown(_)) => unknown,
        }
    }

    fn unacknowledged(version: &Publication, reason: String) -> Self {
        let name = version.name.clone().unwrap_or_else(|| version.label.clone());
        Self::LocalOnly(vec![SaveGap { name, kind: GapKind::Unacknowledged, reason }])
    }
}

const REPLICATED: SaveState = SaveState::Replicated(Proof(()));

impl Writer {
    /// Returns the save state of everything that this machine has written to `name`, or to all names. Cancel-safe.
    #[boxed]
    pub async fn save_state(&self, name: Option<&str>, check: SaveCheck) -> SaveState {
        let names = match name {
            Some(name) => vec![name.to_owned()],
            None => lock(&self.shared.journals).keys().cloned().collect(),
        };
        for name in names.iter().filter(|_| check != SaveCheck::Forecast) {
            self.publish_writes(name).await;
        }
        let mut entries: BTreeSet<_> = names.iter().map(|name| self.own_entry(name)).collect();
        if name.is_none() {
            entries.extend(self.shared.acknowledgements.pending());
            entries.extend(self.names().synced_sources().iter().map(|folder| self.own_entry(&folder.name)));
        }
        let mut state = REPLICATED;
        for entry in entries {
            state = state.and(self.prove(entry, check).await);
        }
        // Published writes count as journalled until they are confirmed, but the proofs above already cover them.
        let mut unpublished = self.journal_gaps(name);
        unpublished.retain(|gap| gap.kind == GapKind::StuckJournal || check == SaveCheck::Forecast);
        state.with_gaps(unpublished)
    }

    /// Returns the gaps that earlier commits and checks found, for one name or for all. Causes no network traffic.
    pub fn known_gaps(&self, name: Option<&str>) -> Vec<SaveGap> {
        let mut gaps = self.journal_gaps(name);
        if self.is_only_storing_machine() {
            return gaps;
        }
        let pending = match name.map(|name| self.own_entry(name)) {
            Some(entry) => Vec::from_iter(self.shared.acknowledgements.is_pending(&entry).then_some(entry)),
            None => self.shared.acknowledgements.pending(),
        };
        let versions = pending.iter().filter_map(|entry| self.deps.catalogue.current(&self.names().local(), entry));
        // The number of copies may have been lowered since the entry became pending.
        for version in versions.filter(|version| !self.wants_no_second_copy(version)).take(MAX_KNOWN_GAPS) {
            let name = version.name.unwrap_or(version.label);
            gaps.push(SaveGap { name, kind: GapKind::Unacknowledged, reason: NOT_ACKNOWLEDGED.to_owned() });
        }
        gaps
    }

    fn journal_gaps(&self, name: Option<&str>) -> Vec<SaveGap> {
        let wanted = name.map(|name| self.volume(name).name.clone());
        let journals = lock(&self.shared.journals);
        let mut gaps = Vec::new();
        for (name, totals) in journals.iter().filter(|(name, _)| wanted.as_ref().is_none_or(|own| own == *name)) {
            let (kind, reason) = match &totals.failure {
                Some(why) => (GapKind::StuckJournal, why.to_string()),
                None => (GapKind::Journal, "the last writes are still being sent".to_owned()),
            };
            gaps.push(SaveGap { name: name.clone(), kind, reason });
        }
        gaps
    }

    fn own_entry(&self, name: &str) -> EntryKey {
        EntryKey::named(&self.names().local(), &self.names().published_form(name))
    }

    /// Returns whether this machine's own copy counts towards a version's number of copies.
    pub(crate) fn counts_own_copy(&self) -> bool {
        self.deps.store.takes_copies() && !self.deps.repair.is_draining()
    }

    fn wants_no_second_copy(&self, version: &Publication) -> bool {
        self.counts_own_copy() && version.replicas < 2
    }

    fn is_only_storing_machine(&self) -> bool {
        self.counts_own_copy()
            && self.deps.locate.storing().iter().all(|(peer, ..)| !self.can_witness(peer))
            && self.trees().attendance().absent_members().is_empty()
            && !self.names().is_joining()
    }
}
