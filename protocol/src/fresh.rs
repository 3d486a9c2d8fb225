//! Quorum reads and writes for the catalogue. A *fresh read* sees the newest version of a name while some peers are
//! offline, without a coordinator.
//!
//! A publisher's name is a single-writer register. A write is *committed* once enough peers have it on disk
//! ([`WriteQuorum`]), and a fresh read queries peers until enough have answered ([`ReadQuorum`]). The read then sees
//! every write committed before it began, and possibly later writes. This is a regular register (Lamport, "On
//! Interprocess Communication", 1986) over quorums of a changing set, [`QuorumMembers`].
//!
//! # Members
//!
//! The *members* are the storing peers seen within [`MEMBER_TTL`]. Each node has its own set. Both sides of an exchange
//! merge the other's set and save it to disk before they reply or proceed. Of `n` members, W(n) = [`write_quorum`]`(n)`
//! must acknowledge a write, and R(n) = [`read_quorum()`]`(n)` = n − W(n) + 1 must answer a read: about half each in
//! small networks, and three acknowledgements and all but two answers in larger networks. W does not depend on the
//! requested number of copies, because a reader cannot know that number for a write it has not seen.
//!
//! A member is *complete* if it has every write that was committed without counting it as a member. Only
//! acknowledgements and answers of complete members count; the other members still count in n. A node becomes complete
//! once it has been *introduced* to enough peers, each of which (1) saved it as a member, then (2) ran a catalogue sync
//! with it, and (3) was itself complete at step (1). *Enough* means [`required_introductions`]. Introductions to all
//! members also suffice, even without condition (3).
//!
//! The required number is first computed over all members, since any of them may have become complete. Once a node has
//! been complete, the number is computed over the members known to have been complete: newcomers were introduced to
//! enough existing members, so only members of a separate network remain to be met. If no member was ever complete, all
//! become complete together after [`FOUNDING_DELAY`]. A *founder* is a node whose identity was created together with
//! its log and that had no network to join. It is complete as long as it knows no other complete member.
//!
//! Completeness is re-evaluated for each new member. A node that lost its disk is thus incomplete from when it learns
//! of its network until it has synced its catalogue, and it answers only after merging the requester's members.
//!
//! # Proof
//!
//! Let w be a committed write, A(w) the members that acknowledged it, and S(w) the writer's members after the last
//! acknowledgement, each of which carried its sender's members: |A(w)| ≥ W(|S(w)|). Let Q be the complete members that
//! answered a later read, and S the union of the reader's and all responders' members: |Q| ≥ R(|S|).
//!
//! 1. *A newcomer has w or is in S(w).* It became complete through introductions to a read quorum C. By 3 applied to C,
//!    a member of C has w or will acknowledge it. If that member acknowledged after learning of the newcomer, the
//!    acknowledgement put the newcomer in S(w). Otherwise it had w when the two synced their catalogues.
//! 2. *S contains every complete member of S(w).* That a node became complete is itself a fact that at least W(n)
//!    members have on disk, and that each later member learns through its introductions. Apply 1 and 3 to that fact
//!    instead of w, in the order in which members became complete.
//! 3. *A member of Q has w.* Members of Q outside S(w) have it by 1. Of the other m = |S ∩ S(w)|, at most m − W(m) lack
//!    it, since A(w) consists of complete members, hence lies in S by 2, and W is monotonic. That is fewer than R(m) ≤
//!    R(|S|) ≤ |Q|.
//!
//! A publisher's answer alone suffices for its own names if it has all its publications: either its log was created
//! together with its identity, or it is complete and has thus recovered its committed writes. A read that does not
//! specify a publisher always needs a quorum, because the name may have unknown publishers.
//!
//! # Leaving
//!
//! A member that drains (leaves in an orderly way) first stops counting itself, by answering as an incomplete member.
//! Then it commits its whole catalogue, as one write, to a write quorum of the remaining members
//! ([`WriteQuorum::missing_to_leave`]). Every write that it has acknowledged is thus committed among the remaining
//! members, and only then do they remove it. A node merges its peers' member sets before it removes a member, because
//! it could otherwise be left with too few members. A member that returns is incomplete until it is introduced again.
//!
//! # Assumptions
//!
//! - A member that is forgotten or locked out does not hand over its catalogue. Each such removal lowers the read
//!   quorum, so a read can miss a write that the member acknowledged, until that write has spread.
//! - A disk keeps all synced data or loses everything; it never rolls back (a restored backup does). Any number of
//!   disks may be lost if one of A(w) survives until the affected nodes are complete again, because
//!   `required_introductions` assumes that the node itself may have had w.
//! - A member absent for [`MEMBER_TTL`] is forgotten. Its acknowledged writes have spread by then, as every publication
//!   does within minutes of a connection.
//! - A network began with one founder, or its founders have met. Writes committed in a separate network count once its
//!   nodes are complete in the merged network.
//! - Answers are signed publications, so no peer can forge a version, but any peer can hide a version, claim to be
//!   complete or invent members. A hidden version is seen if one member of A(w) in Q is honest. Invented members can
//!   make fresh reads fail, but never make them return stale data.
//!
//! # Evidence for each rule
//!
//! `history_tests.rs` tests the rules under random message delays, and `tests/tests/services/fresh_history.rs` tests
//! the services on the simulated network. The table shows how many of 12,000 seeds of the former miss a committed write
//! when a rule is broken, in runs without drains. With all rules in place, no seed does.
//!
//! | broken rule | seeds |
//! | --- | --- |
//! | write quorum one smaller; read quorum one smaller | 2,131; 1,179 |
//! | an incomplete peer's acknowledgement counts; its answer counts | 138; 500 |
//! | an incomplete writer counts itself; an incomplete reader does | 217; 4,029 |
//! | a node that lost its log is complete while alone; trusts itself for its names | 3,761; 1,708 |
//! | the answer of a publisher that lost its log suffices; that of any other peer does | 100; 501 |
//! | no founding delay | 239 |
//! | one introduction is enough | 267 |
//! | introductions to incomplete peers count; newcomers count only complete members | 11; 7 |
//! | the responder does not add the requester; the reverse | 50; 4 |
//! | the requester does not save the responder's members; a read ignores them | 41; 5 |
//!
//! Four further rules can be broken without any seed failing, so they have their own tests. The tests in
//! `read_quorum.rs` cover two: an answer counts only if its sender knows all the reader's members, and connected peers
//! count until they report whether they store. `tests/tests/services/introductions.rs` covers the other two with a
//! scripted peer: the responder saves the requester's members, and the catalogue sync follows the member exchange
//! (which matters only for two simultaneous newcomers with the same four messages delayed).

#[cfg(test)]
mod history_tests;
mod members;
mod read_quorum;

use std::time::Duration;

use libp2p_identity::PeerId;
pub use members::{ChangedMembers, LogOrigin, MemberRecord, QuorumMembers, WriteQuorum};
pub use read_quorum::{QuorumStatus, ReadQuorum};

/// Time for which an unseen storing peer remains a member.
pub const MEMBER_TTL: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How long nodes search for an existing member with a complete catalogue before they found a new network together. It
/// is estimated to exceed the time needed to find such a member.
pub const FOUNDING_DELAY: Duration = Duration::from_secs(600);
/// Maximum number of quorum members, which is as many as fit in one frame. In a larger network, a read counts as fresh
/// only if the publisher itself answers, because querying a thousand peers per name is assumed to be too expensive.
pub const MAX_MEMBERS: usize = 1024;
/// Maximum write quorum, equal to the default number of copies.
const MAX_WRITE_QUORUM: usize = 3;

/// Returns how many of `members` must have a write on disk: a majority, but at most three and at least one.
pub const fn write_quorum(members: usize) -> usize {
    let majority = members / 2 + 1;
    if majority < MAX_WRITE_QUORUM { majority } else { MAX_WRITE_QUORUM }
}

/// Returns how many of `members` must answer a read to overlap every [`write_quorum`]. At least one.
pub const fn read_quorum(members: usize) -> usize {
    let others = members + 1 - write_quorum(members);
    if others == 0 { 1 } else { others }
}

/// Returns with how many complete members, out of `others`, a node must register and sync its catalogue (an
/// *introduction*) before its own answers count in quorums.
///
/// This is a read quorum of all members including the node itself, because it may have acknowledged writes before
/// losing its disk. It is at least `write_quorum(others)`, so the node's membership becomes known.
pub const fn required_introductions(others: usize) -> usize {
    let read = read_quorum(others + 1);
    if read < others { read } else { others }
}

/// A storing peer, as reported by one node to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportedMember {
    /// The member's peer id.
    pub peer: PeerId,
    /// Seconds since any node last saw the member, rounded up.
    pub ago_seconds: u32,
    /// Whether the sender knows that the member was ever *complete*, that is, synced with enough members to count in
    /// quorums.
    pub complete: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_and_write_quorums_overlap_at_every_size() {
        for n in 1..200 {
            assert!(write_quorum(n) + read_quorum(n) > n && write_quorum(n) <= n && read_quorum(n) <= n, "{n}");
            // The proof relies on these properties.
            assert!(write_quorum(n + 1) >= write_quorum(n) && read_quorum(n + 1) >= read_quorum(n), "{n}");
            assert!(required_introductions(n) <= n && required_introductions(n) >= write_quorum(n).min(n), "{n}");
            // A node that acknowledged a write and lost its disk is introduced to another member that acknowledged it,
            // even if only one such member is left.
            let (total, lost) = (n + 1, write_quorum(n + 1) - 1);
            let lacking = total - write_quorum(total);
            assert!(lost == 0 || required_introductions(n) > lacking || required_introductions(n) == n, "{n}");
        }
        let table: Vec<_> = (1..8).map(|n| (write_quorum(n), read_quorum(n), required_introductions(n))).collect();
        assert_eq!(table, [(1, 1, 1), (2, 1, 2), (2, 2, 2), (3, 2, 3), (3, 3, 4), (3, 4, 5), (3, 5, 6)]);
    }
}
