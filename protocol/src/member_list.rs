//! Law 23: the roster says which machines are dialled, shown and missed (`docs/dev/roster.md`).
//!
//! A machine is *watched* if it stores copies or an alert can rest on it. It then stays until it leaves by a [`note`]
//! or is locked out, however long it is silent. All others give way with time, or when the roster is full. In an open
//! network identities cost nothing, so no machine is watched there. Times are Unix seconds.

mod note;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use self::note::{Departure, MembershipNote, SignedMembershipNote};
use crate::{
    PeerId,
    fresh::{MAX_MEMBERS, MEMBER_TTL},
};

/// As many as a quorum can have.
pub const MAX_MACHINES: usize = MAX_MEMBERS;
/// About 8 MiB, and enough for 150 containers a day that each add a version.
pub const MAX_NOTES: usize = 16_384;
/// How long a silent machine stays that is not watched.
const RETENTION: u64 = MEMBER_TTL.as_secs();
/// The silence after which an ephemeral machine has left. It outlasts a router's restart.
pub const EPHEMERAL_SILENCE: u64 = 3600;
/// The time for finding and dialling a machine that others have just seen.
const DIAL_SECONDS: u64 = 30;
/// A longer gap between two looks at the connections was a sleep, during which they say nothing.
const MAX_LOOK_GAP: u64 = 60;
/// How long after its note a machine must be seen to count as back. Others notice a death that much later.
const RETURN_MARGIN: u64 = 10;

/// What a machine's status card means for the roster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PeerReportSummary {
    /// Whether it takes copies.
    pub stores: bool,
    /// Whether it has folders, pins, backups or problems.
    pub has_duties: bool,
    /// Whether it writes a backup.
    pub has_backups: bool,
    /// Its trash period. `None` for a release that knows no notes.
    pub trash_seconds: Option<u64>,
}

/// What is known of one machine.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MemberEntry {
    /// When any machine last saw it.
    pub last_seen: u64,
    /// Whether it is connected to this one.
    pub is_connected: bool,
    /// When this run first heard of it.
    heard_at: u64,
    /// Whether it took copies at its last greeting. `None` if it has never greeted this machine.
    greeted_storing: Option<bool>,
    peer_report: Option<PeerReportSummary>,
}

/// The other machines of a network, and the notes about all.
#[derive(Clone, Default, Debug)]
pub struct MemberList {
    is_private: bool,
    entries: BTreeMap<PeerId, MemberEntry>,
    notes: BTreeMap<PeerId, SignedMembershipNote>,
    excluded: BTreeSet<PeerId>,
    looked_at: u64,
}

impl MemberList {
    /// Creates an empty roster.
    pub fn new(is_private: bool) -> Self {
        Self { is_private, ..Self::default() }
    }

    fn see(&mut self, now: u64, peer: PeerId, seen: u64) -> &mut MemberEntry {
        let entry = self.entries.entry(peer).or_insert(MemberEntry { heard_at: now, ..MemberEntry::default() });
        // A time from a clock that ran ahead would hide a silence.
        entry.last_seen = entry.last_seen.max(seen).min(now);
        entry
    }

    /// Records all machines that are connected now. Call it at least once a minute.
    pub fn on_connections(&mut self, now: u64, connected: &BTreeSet<PeerId>) {
        let has_slept = now.saturating_sub(self.looked_at) > MAX_LOOK_GAP;
        self.looked_at = now;
        for (peer, entry) in &mut self.entries {
            if entry.is_connected && !has_slept {
                entry.last_seen = now;
            }
            entry.is_connected &= connected.contains(peer);
        }
        for peer in connected {
            if !self.is_connected(peer) {
                self.see(now, *peer, now).is_connected = true;
            }
        }
    }

    /// Records that a machine has greeted this one, and was last `seen` then or later.
    pub fn on_handshake(&mut self, now: u64, peer: PeerId, seen: u64, stores: bool) {
        self.see(now, peer, seen).greeted_storing = Some(stores);
    }

    /// Records a machine's card, and when any machine has last `seen` it.
    pub fn on_report(&mut self, now: u64, peer: PeerId, seen: u64, peer_report: PeerReportSummary) {
        self.see(now, peer, seen).peer_report = Some(peer_report);
    }

    /// Sets the machines that are locked out.
    pub fn set_excluded(&mut self, excluded: BTreeSet<PeerId>) {
        self.excluded = excluded;
    }

    /// Returns whether [`merge_note`](Self::merge_note) would keep a note.
    pub fn is_news(&self, signed: &SignedMembershipNote) -> bool {
        let has_space = self.notes.len() < 2 * MAX_NOTES || signed.note().departure == Departure::Forgotten;
        self.is_private && self.notes.get(&signed.note().machine).map_or(has_space, |known| signed.replaces(known))
    }

    /// Keeps a note unless a later one about its machine is here.
    pub fn merge_note(&mut self, signed: SignedMembershipNote) {
        if self.is_news(&signed) {
            self.notes.insert(signed.note().machine, signed);
        }
    }

    /// Returns the latest note about a machine, which may be this one.
    pub fn note(&self, peer: &PeerId) -> Option<&MembershipNote> {
        self.notes.get(peer).map(SignedMembershipNote::note)
    }

    /// Returns what that note says. A release that knows no notes cannot cancel one, so being seen again does that.
    /// Such a machine stays [retired](Self::retired), because it does not know what it has missed.
    pub fn departure(&self, peer: &PeerId) -> Option<Departure> {
        let note = self.note(peer)?;
        let is_back = |entry: &MemberEntry| {
            let knows_no_notes = entry.peer_report.is_some_and(|peer_report| peer_report.trash_seconds.is_none());
            knows_no_notes && entry.last_seen > note.time.saturating_add(RETURN_MARGIN)
        };
        match note.departure {
            Departure::Forgotten if self.entries.get(peer).is_some_and(is_back) => Some(Departure::Cancelled),
            departure => Some(departure),
        }
    }

    /// Yields all notes.
    pub fn notes(&self) -> impl Iterator<Item = &SignedMembershipNote> {
        self.notes.values()
    }

    /// Returns the machines whose notes are no longer worth passing on. That of an ephemeral machine lasts until every
    /// roster has dropped it anyway, and while it `has_publications`. Any other lasts while there is room: a machine
    /// that was away for years could bring a watched card back.
    pub fn spent_notes(&self, now: u64, has_publications: impl Fn(&PeerId) -> bool) -> BTreeSet<PeerId> {
        let mut idle = Vec::from_iter(self.notes().map(SignedMembershipNote::note));
        idle.retain(|note| !self.entries.contains_key(&note.machine) && !has_publications(&note.machine));
        idle.sort_by_key(|note| (!note.departure.is_ephemeral(), note.time));
        let old =
            idle.partition_point(|note| note.departure.is_ephemeral() && now.saturating_sub(note.time) > RETENTION);
        let surplus = self.notes.len().saturating_sub(MAX_NOTES);
        idle.into_iter().take(old.max(surplus)).map(|note| note.machine).collect()
    }

    /// Drops a [spent](Self::spent_notes) note.
    pub fn remove_note(&mut self, peer: &PeerId) {
        self.notes.remove(peer);
    }

    /// Returns a machine's entry. Addresses, cards and labels are kept only of those that have one.
    pub fn get(&self, peer: &PeerId) -> Option<&MemberEntry> {
        self.entries.get(peer)
    }

    /// Yields all entries.
    pub fn entries(&self) -> impl Iterator<Item = (&PeerId, &MemberEntry)> {
        self.entries.iter()
    }

    fn is_connected(&self, peer: &PeerId) -> bool {
        self.entries.get(peer).is_some_and(|entry| entry.is_connected)
    }

    /// Returns whether a machine takes copies. In a private network it is then dialled however long it is away.
    pub fn stores(&self, peer: &PeerId) -> bool {
        let Some(entry) = self.entries.get(peer) else { return false };
        let by_report = entry.peer_report.map(|peer_report| peer_report.stores);
        // A card may have come through other machines since the last greeting.
        let said =
            if entry.is_connected { entry.greeted_storing.or(by_report) } else { by_report.or(entry.greeted_storing) };
        said == Some(true)
            && !self.excluded.contains(peer)
            && !self.departure(peer).is_some_and(Departure::ends_storing)
    }

    /// Yields the machines that are dialled however long they are away.
    pub fn dialled(&self) -> impl Iterator<Item = PeerId> {
        self.entries.keys().copied().filter(|peer| self.is_private && self.stores(peer))
    }

    /// Returns the machines that have left the quorums and the barrier.
    pub fn retired(&self) -> BTreeSet<PeerId> {
        let notes = self.notes().map(SignedMembershipNote::note);
        notes.filter(|note| note.departure.ends_storing()).map(|note| note.machine).collect()
    }

    /// Returns whether the holder of the recovery code has locked a machine out or forgotten it.
    pub fn is_given_up(&self, peer: &PeerId) -> bool {
        self.excluded.contains(peer) || self.departure(peer) == Some(Departure::Forgotten) && !self.is_connected(peer)
    }

    /// Returns whether a machine would be missed. A drain does not end that for its folders and backups.
    pub fn is_watched(&self, peer: &PeerId) -> bool {
        let has_duties = self
            .entries
            .get(peer)
            .and_then(|entry| entry.peer_report)
            .is_some_and(|peer_report| peer_report.has_duties);
        let is_ephemeral = self.departure(peer).is_some_and(Departure::is_ephemeral);
        self.is_private && !self.is_given_up(peer) && (self.stores(peer) || has_duties && !is_ephemeral)
    }

    /// Returns whether a machine has left and does nothing any more, so that the others look after its versions.
    pub fn is_gone(&self, now: u64, peer: &PeerId) -> bool {
        let Some(note) = self.note(peer) else { return false };
        let last_seen = self.entries.get(peer).map_or(note.time, |entry| entry.last_seen);
        let has_left = match note.departure {
            Departure::Cancelled => false,
            Departure::WhenSilent => now.saturating_sub(last_seen) >= EPHEMERAL_SILENCE,
            Departure::Ended | Departure::Drained | Departure::Forgotten => true,
        };
        has_left && !self.is_connected(peer) && !self.is_watched(peer)
    }

    /// Yields the machines that have not gone, including those that were lately locked out.
    pub fn members(&self, now: u64) -> impl Iterator<Item = (&PeerId, &MemberEntry)> {
        self.entries().filter(move |(peer, _)| !self.is_gone(now, peer))
    }

    /// Returns whether a storing machine was running when this one heard of it a moment ago. It is not "away" before it
    /// has been dialled.
    pub fn is_being_found(&self, now: u64, peer: &PeerId) -> bool {
        self.entries.get(peer).is_some_and(|entry| {
            let is_new = entry.greeted_storing.is_none() && now.abs_diff(entry.heard_at) < DIAL_SECONDS;
            is_new && entry.last_seen + DIAL_SECONDS / 3 >= entry.heard_at && self.stores(peer)
        })
    }

    /// Returns the longest trash period among the machines that must accept a removal for one that has gone.
    ///
    /// # Errors
    /// Names those that may be too old for that. They would list the versions, and miss their chunks.
    pub fn longest_trash_seconds(&self) -> Result<u64, Vec<PeerId>> {
        let mut longest = 0;
        let mut outdated = Vec::new();
        for (peer, entry) in &self.entries {
            let is_ephemeral = self.departure(peer).is_some_and(Departure::is_ephemeral);
            if self.is_watched(peer) || entry.is_connected && !is_ephemeral {
                match entry.peer_report.and_then(|peer_report| peer_report.trash_seconds) {
                    Some(seconds) if self.stores(peer) => longest = longest.max(seconds),
                    Some(_) => {}
                    None => outdated.push(*peer),
                }
            }
        }
        if outdated.is_empty() { Ok(longest) } else { Err(outdated) }
    }

    /// Drops the machines whose time is over, and then those for which there is no room.
    pub fn expire(&mut self, now: u64) {
        let mut going = Vec::new();
        let mut absent = Vec::new();
        for (peer, entry) in self.entries.iter().filter(|(_, entry)| !entry.is_connected) {
            let has_ended = self.departure(peer).is_some_and(Departure::is_ephemeral) && self.is_gone(now, peer);
            // The alert that its backup has stopped must not end by age.
            let has_backups = self.is_private && entry.peer_report.is_some_and(|peer_report| peer_report.has_backups);
            if self.is_watched(peer) {
                // The newest gives way, so that a flood of identities ends no alert.
                absent.push((true, self.stores(peer), u64::MAX - entry.heard_at, *peer));
            } else if has_ended || !has_backups && now.saturating_sub(entry.last_seen) >= RETENTION {
                going.push(*peer);
            } else {
                absent.push((false, self.stores(peer), entry.last_seen, *peer));
            }
        }
        absent.sort_unstable();
        let surplus = (self.entries.len() - going.len()).saturating_sub(MAX_MACHINES);
        for peer in going.into_iter().chain(absent.into_iter().take(surplus).map(|(.., peer)| peer)) {
            self.entries.remove(&peer);
        }
    }
}
