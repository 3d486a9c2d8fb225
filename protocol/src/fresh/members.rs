//! Tracks the set of peers over which a node computes quorums, and whether the node's own answers count in them.
//!
//! A node's answers count once it is *complete*, which requires *introductions* to enough members. In an introduction,
//! a peer saves the node as a member and then runs a catalogue sync with it.

use std::collections::{BTreeMap, BTreeSet};

use libp2p_identity::PeerId;

use super::{MAX_MEMBERS, MEMBER_TTL, ReportedMember, required_introductions, write_quorum};
use crate::reconcile::Fingerprint;

/// Minimum advance of a last-seen time that counts as an update. Otherwise rounding would let two nodes keep pushing an
/// absent member's time forward.
const MIN_UPDATE_SECONDS: u64 = 60 * 60;

/// The saved state of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemberRecord {
    /// When any node last saw the member, in Unix seconds by this node's clock.
    pub last_seen: u64,
    /// Whether the member was ever complete, that is, synced with enough members to count in quorums.
    pub complete: bool,
    /// Whether the member was complete when this node was introduced to it. `None` before any introduction.
    pub introduced: Option<bool>,
}

/// The circumstances in which a node's on-disk log was created, which determine whether the node may have lost
/// publications.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogOrigin {
    /// The identity is older than the log, so some of its publications may be lost.
    Lost,
    /// The identity was created with the log, to join an existing network.
    Joining,
    /// The identity was created with the log, with no network to join.
    Founding,
}

/// Members whose records must be saved or deleted.
pub type ChangedMembers = Vec<PeerId>;

/// One node's set of quorum members.
#[derive(Clone, Debug)]
pub struct QuorumMembers {
    local: PeerId,
    stores: bool,
    origin: LogOrigin,
    /// Whether this node has been complete at some time since its log began.
    was_complete: bool,
    rows: BTreeMap<PeerId, MemberRecord>,
    /// Whether there are more than `MAX_MEMBERS` members.
    overflowed: bool,
    /// Whether `FOUNDING_DELAY` has passed, after which this node no longer expects to find an existing network.
    founding_delay_passed: bool,
    /// Whether this node has synced its catalogue with a complete peer that stores no chunks, such as a laptop that
    /// founded the network.
    has_met_founder: bool,
    /// The peers that have announced that they store no chunks. They are not members, even if other peers still report
    /// them as members. At most `MAX_MEMBERS` are kept.
    light: BTreeSet<PeerId>,
    /// The peers that were locked out by a key rotation. They are not members, even if other peers still report them as
    /// members.
    excluded: BTreeSet<PeerId>,
    /// The peers that have left according to a signed membership note. They are not members, even if other peers still
    /// report them as members.
    retired: BTreeSet<PeerId>,
    /// Whether this node is handing over its catalogue before it leaves. Its acknowledgements do not count meanwhile.
    is_leaving: bool,
}

impl QuorumMembers {
    /// Creates the set from saved records, which include this node's own record once it has been complete.
    pub fn new(
        local: PeerId,
        stores: bool,
        origin: LogOrigin,
        rows: impl IntoIterator<Item = (PeerId, MemberRecord)>,
    ) -> Self {
        let mut members = Self {
            local,
            stores,
            origin,
            was_complete: false,
            rows: BTreeMap::new(),
            overflowed: false,
            founding_delay_passed: false,
            has_met_founder: false,
            light: BTreeSet::new(),
            excluded: BTreeSet::new(),
            retired: BTreeSet::new(),
            is_leaving: false,
        };
        for (peer, row) in rows {
            members.was_complete |= peer == local && row.complete;
            if let Some(slot) = members.row(peer) {
                *slot = row;
            }
        }
        members
    }

    /// Returns this node's peer id.
    pub fn local(&self) -> PeerId {
        self.local
    }

    /// Returns whether this node stores chunks and is thus a member.
    pub fn stores(&self) -> bool {
        self.stores
    }

    /// Returns the circumstances in which this node's log was created.
    pub fn origin(&self) -> LogOrigin {
        self.origin
    }

    /// Returns another member's record, creating it if the limit allows.
    fn row(&mut self, peer: PeerId) -> Option<&mut MemberRecord> {
        if peer == self.local
            || self.light.contains(&peer)
            || self.excluded.contains(&peer)
            || self.retired.contains(&peer)
        {
            return None;
        }
        if !self.rows.contains_key(&peer) && self.rows.len() >= MAX_MEMBERS {
            self.overflowed = true;
            return None;
        }
        Some(self.rows.entry(peer).or_default())
    }

    /// Removes and returns the members not seen for [`MEMBER_TTL`].
    pub fn expire(&mut self, now: u64) -> ChangedMembers {
        let oldest = now.saturating_sub(MEMBER_TTL.as_secs());
        let expired: ChangedMembers =
            self.rows.iter().filter(|(_, row)| row.last_seen < oldest).map(|(peer, _)| *peer).collect();
        self.rows.retain(|_, row| row.last_seen >= oldest);
        self.overflowed &= expired.is_empty();
        expired
    }

    /// Sets the locked-out peers, which count in no quorum. Returns those of them that were members.
    pub fn exclude(&mut self, excluded: BTreeSet<PeerId>) -> ChangedMembers {
        self.excluded = excluded;
        self.rows.extract_if(.., |peer, _| self.excluded.contains(peer)).map(|(peer, _)| peer).collect()
    }

    /// Sets the peers that have left the network, which count in no quorum. Returns those of them that were members.
    pub fn retire(&mut self, retired: BTreeSet<PeerId>) -> ChangedMembers {
        // A leaving peer announces that it stores nothing. That announcement is forgotten here, so that the peer can
        // become a member again when it returns.
        self.light.retain(|peer| !self.retired.contains(peer));
        self.retired = retired;
        self.rows.extract_if(.., |peer, _| self.retired.contains(peer)).map(|(peer, _)| peer).collect()
    }

    /// Returns the peers that have left.
    pub fn retired(&self) -> &BTreeSet<PeerId> {
        &self.retired
    }

    /// Forgets which peers store no chunks, except for the peers for which `is_known` returns `true`.
    pub fn retain_light(&mut self, is_known: impl FnMut(&PeerId) -> bool) {
        self.light.retain(is_known);
    }

    /// Stops or resumes counting this node's answers and acknowledgements.
    pub fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
    }

    /// Ends this node's membership. Call this once [`WriteQuorum::missing_to_leave`] is zero.
    pub fn leave(&mut self) {
        self.stores = false;
        self.is_leaving = false;
    }

    /// Resets this node to an incomplete newcomer when it returns after leaving, because writes were committed without
    /// it in the meantime. The returned list includes this node itself.
    pub fn rejoin(&mut self, stores: bool) -> ChangedMembers {
        self.stores = stores;
        self.was_complete = false;
        self.has_met_founder = false;
        if self.origin == LogOrigin::Founding {
            self.origin = LogOrigin::Joining;
        }
        for row in self.rows.values_mut() {
            row.introduced = None;
        }
        self.others().chain([self.local]).collect()
    }

    /// Returns a hash of all members, including this node, and of whether each was ever complete. If two nodes have the
    /// same digest, their member sets differ at most in the last-seen times.
    pub fn digest(&self) -> Fingerprint {
        let mut all = Vec::from_iter(self.rows.iter().map(|(peer, row)| (*peer, row.complete)));
        all.extend(self.stores.then_some((self.local, self.was_complete)));
        all.sort_unstable();
        let mut hasher = blake3::Hasher::new();
        for (peer, complete) in all {
            hasher.update(&peer.to_bytes()).update(&[complete.into()]);
        }
        let mut digest = [0; 16];
        hasher.finalize_xof().fill(&mut digest);
        Fingerprint(digest)
    }

    /// Merges the members reported by another node.
    pub fn merge(&mut self, now: u64, reported: &[ReportedMember]) -> ChangedMembers {
        let mut changed = Vec::new();
        for member in reported {
            let ago = u64::from(member.ago_seconds);
            if ago <= MEMBER_TTL.as_secs() && self.record_seen(now.saturating_sub(ago), member.peer, member.complete) {
                changed.push(member.peer);
            }
        }
        changed
    }

    /// Records that a member was seen at `last_seen`. Returns whether its record changed.
    pub fn record_seen(&mut self, last_seen: u64, peer: PeerId, complete: bool) -> bool {
        let known = self.rows.contains_key(&peer);
        let Some(row) = self.row(peer) else { return false };
        let is_newer = !known || last_seen > row.last_seen.saturating_add(MIN_UPDATE_SECONDS);
        if is_newer {
            row.last_seen = last_seen;
        }
        let completed = complete && !row.complete;
        row.complete |= complete;
        is_newer || completed
    }

    /// Records a peer's own report of whether it stores chunks and is complete. Returns whether its record changed.
    pub fn record_statement(&mut self, now: u64, peer: PeerId, stores: bool, complete: bool) -> bool {
        if stores {
            self.light.remove(&peer);
            return self.record_seen(now, peer, complete);
        }
        if self.light.len() < MAX_MEMBERS {
            self.light.insert(peer);
        }
        self.rows.remove(&peer).is_some()
    }

    /// Records an introduction to a complete peer that stores no chunks. The members that the peer reported must
    /// already be merged. They are all the members it knows, so this node need not wait to find an earlier founder.
    pub fn record_founder(&mut self) {
        self.has_met_founder = true;
    }

    /// Records an introduction to a member and whether it was `complete` then. Returns whether its record changed.
    pub fn record_introduction(&mut self, peer: PeerId, complete: bool) -> bool {
        let Some(row) = self.rows.get_mut(&peer) else { return false };
        let before = *row;
        // An earlier introduction still counts if the member has since lost its disk, because its data is already here.
        row.introduced = Some(complete || row.introduced == Some(true));
        row.complete |= complete;
        *row != before
    }

    /// Returns a member's record.
    pub fn get(&self, peer: &PeerId) -> Option<MemberRecord> {
        self.rows.get(peer).copied()
    }

    /// Returns all members except this node, in ascending order.
    pub fn others(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.rows.keys().copied()
    }

    /// Returns the peers that are known not to be members: those that store no chunks, are locked out or have left.
    pub(super) fn light(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.light.union(&self.excluded).chain(&self.retired).copied()
    }

    /// Returns the number of members, including this node if it stores.
    pub fn count(&self) -> usize {
        self.rows.len() + usize::from(self.stores)
    }

    /// Returns whether there are too many members to track, which makes quorums meaningless.
    pub fn has_overflowed(&self) -> bool {
        self.overflowed
    }

    /// Returns whether this node is complete: it has every write whose quorum did not count it as a member.
    pub fn is_complete(&self) -> bool {
        if self.overflowed || self.is_leaving {
            return false;
        }
        let complete = self.rows.values().filter(|row| row.complete).count();
        let introduced = self.rows.values().filter(|row| row.introduced == Some(true)).count();
        let all = !self.rows.is_empty() && self.rows.values().all(|row| row.introduced.is_some());
        // A node that was never complete must count every member, since any may have become complete. Afterwards
        // newcomers are introduced to enough existing members, so only members known to have been complete (in a
        // separate network) remain to be met.
        let others = if self.was_complete { complete } else { self.rows.len() };
        match complete {
            0 if self.has_met_founder && (all || self.rows.is_empty()) => true,
            0 => self.was_complete || self.origin == LogOrigin::Founding || (all && self.founding_delay_passed),
            _ => all || introduced >= required_introductions(others),
        }
    }

    /// Returns whether this node or any member is known to have been complete.
    pub fn is_founded(&self) -> bool {
        self.was_complete || self.is_complete() || self.rows.values().any(|row| row.complete)
    }

    /// Returns this node's own record to save if the node has just become complete for the first time.
    pub fn mark_if_complete(&mut self, now: u64) -> Option<(PeerId, MemberRecord)> {
        if self.was_complete || !self.is_complete() {
            return None;
        }
        self.was_complete = true;
        Some((self.local, MemberRecord { last_seen: now, complete: true, introduced: None }))
    }

    /// Records that [`FOUNDING_DELAY`](super::FOUNDING_DELAY) has passed, so members that were never complete may found
    /// the network together. Returns `true` on the first call.
    pub fn end_founding_delay(&mut self) -> bool {
        !std::mem::replace(&mut self.founding_delay_passed, true)
    }

    /// Returns whether this node has every publication that it ever made.
    pub fn has_own_publications(&self) -> bool {
        self.origin != LogOrigin::Lost || self.is_complete()
    }

    /// Returns all members except this node, for sending to a peer. Connected members count as seen now.
    pub fn report(&self, now: u64, is_connected: impl Fn(&PeerId) -> bool) -> Vec<ReportedMember> {
        let member = |(peer, row): (&PeerId, &MemberRecord)| {
            // The extra second rounds up for the time lost in transit.
            let ago = if is_connected(peer) { 0 } else { now.saturating_sub(row.last_seen).saturating_add(1) };
            ReportedMember { peer: *peer, ago_seconds: u32::try_from(ago).unwrap_or(u32::MAX), complete: row.complete }
        };
        self.rows.iter().map(member).collect()
    }
}

/// Tracks whether a write is committed, by the complete members that have acknowledged it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WriteQuorum {
    acknowledged: BTreeSet<PeerId>,
}

impl WriteQuorum {
    /// Starts tracking a write that is already in this node's log.
    pub fn begin(members: &QuorumMembers) -> Self {
        let own = (members.stores && members.is_complete()).then_some(members.local);
        Self { acknowledged: own.into_iter().collect() }
    }

    /// Records an acknowledgement, which counts only if the peer is `complete`. Its members must already be
    /// [merged](QuorumMembers::merge).
    pub fn on_ack(&mut self, peer: PeerId, complete: bool) {
        if complete {
            self.acknowledged.insert(peer);
        }
    }

    /// Returns the number of missing acknowledgements given the latest `members`. Zero means committed.
    pub fn missing(&self, members: &QuorumMembers) -> usize {
        if members.overflowed {
            return 0;
        }
        write_quorum(members.count()).saturating_sub(self.acknowledged.len())
    }

    /// Like [`missing`](Self::missing), but for a leaving node that hands over its catalogue. Only the acknowledgements
    /// of the remaining members count.
    pub fn missing_to_leave(&self, members: &QuorumMembers) -> usize {
        let staying = members.others().filter(|peer| self.acknowledged.contains(peer));
        write_quorum(members.rows.len()).saturating_sub(staying.count())
    }
}

#[cfg(test)]
mod tests {
    use libp2p_identity::Keypair;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn peer(seed: u8) -> PeerId {
        Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
    }

    fn members(origin: LogOrigin, others: impl IntoIterator<Item = (u8, bool, Option<bool>)>) -> QuorumMembers {
        let row = |(seed, complete, introduced)| (peer(seed), MemberRecord { last_seen: NOW, complete, introduced });
        QuorumMembers::new(peer(0), true, origin, others.into_iter().map(row))
    }

    #[test]
    fn a_node_is_complete_once_it_was_introduced_to_enough() {
        // A lone founder is complete. A lone node that is joining or lost its disk is not.
        assert!(members(LogOrigin::Founding, []).is_complete());
        assert!(!members(LogOrigin::Joining, []).is_complete() && !members(LogOrigin::Lost, []).is_complete());
        assert!(
            members(LogOrigin::Joining, []).has_own_publications()
                && !members(LogOrigin::Lost, []).has_own_publications()
        );
        // A founder stays complete when an incomplete newcomer joins.
        assert!(members(LogOrigin::Founding, [(1, false, None)]).is_complete());
        // Once a founder knows another complete member, it is complete only after an introduction to that member.
        assert!(!members(LogOrigin::Founding, [(1, true, None)]).is_complete());
        assert!(members(LogOrigin::Founding, [(1, true, Some(true))]).is_complete());
        // A member without an introduction may have become complete in the meantime. It raises the required number of
        // introductions for a new node, but not for a node that was complete before.
        let with_unmet_member = || members(LogOrigin::Lost, [(1, true, Some(true)), (2, false, None)]);
        assert!(!with_unmet_member().is_complete() && with_unmet_member().mark_if_complete(NOW).is_none());
        let mut node = members(LogOrigin::Lost, [(1, true, Some(true))]);
        let own = node.mark_if_complete(NOW).expect("it is complete");
        assert!(node.record_seen(NOW, peer(2), false) && node.is_complete() && node.mark_if_complete(NOW).is_none());
        let again =
            QuorumMembers::new(peer(0), true, LogOrigin::Lost, with_unmet_member().rows.into_iter().chain([own]));
        assert!(again.is_complete() && again.count() == 3);
        // Two of three introductions suffice, but only introductions to complete members count.
        let three = |last| members(LogOrigin::Lost, [(1, true, Some(true)), (2, true, last), (3, true, None)]);
        assert!(three(Some(true)).is_complete() && !three(Some(false)).is_complete() && !three(None).is_complete());
        // Introductions to all members suffice, complete or not.
        assert!(members(LogOrigin::Lost, [(1, false, Some(false)), (2, true, Some(false))]).is_complete());
        // Members that were never complete found the network together after the founding delay.
        let mut beginner = members(LogOrigin::Joining, [(1, false, Some(false)), (2, false, Some(false))]);
        assert!(
            !beginner.is_complete()
                && beginner.end_founding_delay()
                && beginner.is_complete()
                && !beginner.end_founding_delay()
        );
        assert!(!members(LogOrigin::Lost, [(1, false, Some(false)), (2, false, None)]).is_complete());
        // A node has all its own publications if its log was created together with its identity.
        assert!(
            members(LogOrigin::Founding, [(1, true, None)]).has_own_publications()
                && !members(LogOrigin::Lost, [(1, true, None)]).has_own_publications()
        );
    }

    #[test]
    fn members_are_learned_kept_and_forgotten() {
        let mut node = members(LogOrigin::Founding, []);
        let member = |seed, ago_seconds, complete| ReportedMember { peer: peer(seed), ago_seconds, complete };
        let month = u32::try_from(MEMBER_TTL.as_secs()).expect("30 days");
        assert_eq!(node.merge(NOW, &[member(0, 0, true), member(1, 10, false), member(2, month + 1, true)]), [peer(1)]);
        // Advancing the last-seen time by a few seconds does not count as an update, or two nodes would keep an absent
        // member from expiring. A changed flag does count.
        assert_eq!(node.merge(NOW, &[member(1, 0, false)]), []);
        assert_eq!(node.merge(NOW, &[member(1, 0, true)]), [peer(1)]);
        assert_eq!(node.get(&peer(1)).map(|row| (row.last_seen, row.complete)), Some((NOW - 10, true)));
        assert!(node.record_seen(NOW + 7200, peer(1), false));
        let reported = node.report(NOW + 7300, |_| false);
        assert_eq!(reported, [member(1, 101, true)]);
        assert_eq!(node.report(NOW + 7300, |_| true)[0].ago_seconds, 0);
        assert_eq!(node.expire(NOW + 7200 + u64::from(month)), []);
        assert_eq!(node.expire(NOW + 7201 + u64::from(month)), [peer(1)]);
        assert_eq!(node.count(), 1);
    }

    #[test]
    fn too_many_members_make_the_node_incomplete() {
        let mut node = members(LogOrigin::Founding, []);
        for seed in 1..=MAX_MEMBERS as u64 + 1 {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&seed.to_be_bytes());
            let peer = Keypair::ed25519_from_bytes(bytes).expect("32 bytes are a key").public().to_peer_id();
            node.record_seen(NOW, peer, false);
        }
        assert!(node.has_overflowed() && !node.is_complete() && node.has_own_publications());
        assert_eq!(node.count(), 1 + MAX_MEMBERS);
    }

    #[test]
    fn write_quorum_counts_complete_members_of_the_latest_set() {
        let mut node = members(LogOrigin::Founding, [(1, true, Some(true)), (2, true, Some(true))]);
        let mut quorum = WriteQuorum::begin(&node);
        assert_eq!(quorum.missing(&node), 1);
        quorum.on_ack(peer(1), false);
        assert_eq!(quorum.missing(&node), 1);
        quorum.on_ack(peer(1), true);
        assert_eq!(quorum.missing(&node), 0);
        // The acknowledgement reveals another member.
        node.merge(NOW, &[ReportedMember { peer: peer(3), ago_seconds: 0, complete: false }]);
        assert_eq!(quorum.missing(&node), 1);
        // A node that lost its disk does not count itself.
        let lost = members(LogOrigin::Lost, [(1, true, None)]);
        assert_eq!(WriteQuorum::begin(&lost).missing(&lost), 2);
    }
}
