//! Tracks the network's membership: which machines are dialled, shown in the status, and reported when they are offline
//! (`docs/dev/membership.md`).
//!
//! A machine is *watched* if it stores copies or has something that an alert can depend on, such as folders or backups.
//! A watched machine stays in the list, however long it is offline, until it leaves with a signed [`note`] or is locked
//! out. All other machines expire after a time, or are evicted when the list is full. In an open network anyone can
//! create identities, so no machine is watched there. Times are Unix seconds.

mod note;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use self::note::{Departure, MembershipNote, SignedMembershipNote};
use crate::{
    PeerId,
    fresh::{MAX_MEMBERS, MEMBER_TTL},
    site::Location,
};

/// Maximum number of machines in the member list, equal to the maximum number of quorum members.
pub const MAX_MACHINES: usize = MAX_MEMBERS;
/// Number of membership notes above which unneeded notes are dropped. They take about 8 MiB, and are enough for 150
/// short-lived containers a day that each add a version.
pub const MAX_NOTES: usize = 16_384;
/// Seconds for which a machine that is not watched stays in the list after it was last seen.
const RETENTION: u64 = MEMBER_TTL.as_secs();
/// Seconds without contact after which an ephemeral machine, such as a container, is considered to have left. This is
/// longer than a router takes to restart.
pub const EPHEMERAL_SILENCE: u64 = 3600;
/// Seconds allowed for finding and dialling a machine that other machines have just seen.
const DIAL_SECONDS: u64 = 30;
/// Maximum gap, in seconds, between two calls of `on_connections`. A longer gap means that this machine was suspended,
/// so the connections do not prove that the peers were online in the meantime.
const MAX_LOOK_GAP: u64 = 60;

/// The parts of a machine's status report that affect the member list.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PeerReportSummary {
    /// Whether the machine stores copies of chunks.
    pub stores: bool,
    /// Whether the machine has synced folders, pins, backups or reported problems.
    pub has_duties: bool,
    /// Whether the machine writes a backup.
    pub has_backups: bool,
    /// The machine's trash period in seconds.
    pub trash_seconds: u64,
    /// Whether the machine is often off for hours, like a laptop.
    pub sleeps: bool,
    /// Where the machine is.
    pub location: Location,
}

/// What is known of one machine.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MemberEntry {
    /// When any machine last saw this machine, in Unix seconds.
    pub last_seen: u64,
    /// Whether the machine is currently connected to this node.
    pub is_connected: bool,
    /// When this node first heard of the machine since start-up, in Unix seconds.
    heard_at: u64,
    /// Whether the machine announced in its last handshake that it stores copies. `None` if it has never completed a
    /// handshake with this node.
    greeted_storing: Option<bool>,
    peer_report: Option<PeerReportSummary>,
}

impl MemberEntry {
    /// Returns what the machine's latest status report says, if one is known.
    pub fn peer_report(&self) -> Option<&PeerReportSummary> {
        self.peer_report.as_ref()
    }
}

/// The other machines in the network, and the latest membership note about each machine, including this node.
#[derive(Clone, Default, Debug)]
pub struct MemberList {
    is_private: bool,
    entries: BTreeMap<PeerId, MemberEntry>,
    notes: BTreeMap<PeerId, SignedMembershipNote>,
    excluded: BTreeSet<PeerId>,
    looked_at: u64,
}

impl MemberList {
    /// Creates an empty member list.
    pub fn new(is_private: bool) -> Self {
        Self { is_private, ..Self::default() }
    }

    fn see(&mut self, now: u64, peer: PeerId, seen: u64) -> &mut MemberEntry {
        let entry = self.entries.entry(peer).or_insert(MemberEntry { heard_at: now, ..MemberEntry::default() });
        // The time is capped at `now`, because a timestamp from a fast clock would hide that the machine has gone
        // offline.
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

    /// Records a handshake with `peer`, in which it announced whether it `stores` copies. `seen` is when the peer was
    /// last seen, at or after the handshake.
    pub fn on_handshake(&mut self, now: u64, peer: PeerId, seen: u64, stores: bool) {
        self.see(now, peer, seen).greeted_storing = Some(stores);
    }

    /// Records the status report of `peer`. `seen` is when any machine last saw the peer.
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

    /// Stores a membership note, unless a later note about the same machine is already stored.
    pub fn merge_note(&mut self, signed: SignedMembershipNote) {
        if self.is_news(&signed) {
            self.notes.insert(signed.note().machine, signed);
        }
    }

    /// Returns the latest membership note about `peer`, which may be this node itself.
    pub fn note(&self, peer: &PeerId) -> Option<&MembershipNote> {
        self.notes.get(peer).map(SignedMembershipNote::note)
    }

    /// Returns the departure state in the latest membership note about `peer`.
    pub fn departure(&self, peer: &PeerId) -> Option<Departure> {
        Some(self.note(peer)?.departure)
    }

    /// Yields all notes.
    pub fn notes(&self) -> impl Iterator<Item = &SignedMembershipNote> {
        self.notes.values()
    }

    /// Returns the machines whose membership notes no longer need to be kept and forwarded.
    ///
    /// A note is always kept while its machine is in the list or `has_publications`. Otherwise, an ephemeral machine's
    /// note is kept until every member list has expired the machine anyway. Any other note is kept as long as there is
    /// space, because a peer that was offline for years could reintroduce an old status report and make the departed
    /// machine watched again.
    pub fn spent_notes(&self, now: u64, has_publications: impl Fn(&PeerId) -> bool) -> BTreeSet<PeerId> {
        let mut idle = Vec::from_iter(self.notes().map(SignedMembershipNote::note));
        idle.retain(|note| !self.entries.contains_key(&note.machine) && !has_publications(&note.machine));
        idle.sort_by_key(|note| (!note.departure.is_ephemeral(), note.time));
        let old =
            idle.partition_point(|note| note.departure.is_ephemeral() && now.saturating_sub(note.time) > RETENTION);
        let surplus = self.notes.len().saturating_sub(MAX_NOTES);
        idle.into_iter().take(old.max(surplus)).map(|note| note.machine).collect()
    }

    /// Removes the note about `peer`, after [`spent_notes`](Self::spent_notes) has reported that it is no longer
    /// needed.
    pub fn remove_note(&mut self, peer: &PeerId) {
        self.notes.remove(peer);
    }

    /// Returns a machine's entry. Addresses, status reports and labels are kept only for machines that have an entry.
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

    /// Returns whether a machine stores copies. In a private network, such a machine keeps being dialled however long
    /// it is offline.
    pub fn stores(&self, peer: &PeerId) -> bool {
        let Some(entry) = self.entries.get(peer) else { return false };
        let by_report = entry.peer_report.map(|peer_report| peer_report.stores);
        // For a disconnected machine the status report takes precedence, because it may have been relayed by other
        // machines after the last handshake.
        let said =
            if entry.is_connected { entry.greeted_storing.or(by_report) } else { by_report.or(entry.greeted_storing) };
        said == Some(true)
            && !self.excluded.contains(peer)
            && !self.departure(peer).is_some_and(Departure::ends_storing)
    }

    /// Yields the machines that keep being dialled however long they are offline: the storing machines of a private
    /// network.
    pub fn dialled(&self) -> impl Iterator<Item = PeerId> {
        self.entries.keys().copied().filter(|peer| self.is_private && self.stores(peer))
    }

    /// Returns the machines that were drained or forgotten. They count in no quorum, and garbage collection does not
    /// wait for them.
    pub fn retired(&self) -> BTreeSet<PeerId> {
        let notes = self.notes().map(SignedMembershipNote::note);
        notes.filter(|note| note.departure.ends_storing()).map(|note| note.machine).collect()
    }

    /// Returns whether `peer` is locked out, or is both declared forgotten and currently disconnected. Only the holder
    /// of the recovery code can lock a machine out or declare it forgotten.
    pub fn is_given_up(&self, peer: &PeerId) -> bool {
        self.excluded.contains(peer) || self.departure(peer) == Some(Departure::Forgotten) && !self.is_connected(peer)
    }

    /// Returns whether a machine is *watched*, meaning that it is reported if it goes offline. A drained machine stays
    /// watched if it still has folders or backups.
    pub fn is_watched(&self, peer: &PeerId) -> bool {
        let has_duties = self
            .entries
            .get(peer)
            .and_then(|entry| entry.peer_report)
            .is_some_and(|peer_report| peer_report.has_duties);
        let is_ephemeral = self.departure(peer).is_some_and(Departure::is_ephemeral);
        self.is_private && !self.is_given_up(peer) && (self.stores(peer) || has_duties && !is_ephemeral)
    }

    /// Returns whether a machine has left the network and is neither connected nor watched. The remaining machines then
    /// maintain its versions on its behalf.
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

    /// Yields the machines that have not departed (see `is_gone`), including recently locked-out machines.
    pub fn members(&self, now: u64) -> impl Iterator<Item = (&PeerId, &MemberEntry)> {
        self.entries().filter(move |(peer, _)| !self.is_gone(now, peer))
    }

    /// Returns whether `peer` is a storing machine that this node has only just heard of, and that was online at the
    /// time. Such a machine is not reported as offline until there has been time to dial it.
    pub fn is_being_found(&self, now: u64, peer: &PeerId) -> bool {
        self.entries.get(peer).is_some_and(|entry| {
            let is_new = entry.greeted_storing.is_none() && now.abs_diff(entry.heard_at) < DIAL_SECONDS;
            is_new && entry.last_seen + DIAL_SECONDS / 3 >= entry.heard_at && self.stores(peer)
        })
    }

    /// Returns the longest trash period, in seconds, among the storing machines that must accept a removal signed on
    /// behalf of a departed machine. Returns `None` while one of them has not reported its trash period.
    pub fn longest_trash_seconds(&self) -> Option<u64> {
        let mut longest = 0;
        for (_, entry) in self.entries.iter().filter(|(peer, _)| self.is_private && self.stores(peer)) {
            longest = longest.max(entry.peer_report?.trash_seconds);
        }
        Some(longest)
    }

    /// Removes the machines that have expired, and then evicts further machines if the list is still over its size
    /// limit.
    pub fn expire(&mut self, now: u64) {
        let mut going = Vec::new();
        let mut absent = Vec::new();
        for (peer, entry) in self.entries.iter().filter(|(_, entry)| !entry.is_connected) {
            let has_ended = self.departure(peer).is_some_and(Departure::is_ephemeral) && self.is_gone(now, peer);
            // A machine with backups never expires by age, because that would clear the alert that its backup has
            // stopped.
            let has_backups = self.is_private && entry.peer_report.is_some_and(|peer_report| peer_report.has_backups);
            if self.is_watched(peer) {
                // Among watched machines the newest is evicted first, so that a flood of new identities cannot clear an
                // existing alert.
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
