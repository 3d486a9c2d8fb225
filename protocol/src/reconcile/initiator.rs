//! Implements both sides of a set reconciliation session: the [`Initiator`], which learns the difference, and
//! [`respond`].

use std::collections::VecDeque;

use super::{
    IdBound, IdRange, IdRanges, ItemId, ReconcileError,
    message::{RangePayload, ReconcileWriter, decode},
};

/// Number of subranges per split. More mean fewer rounds but more bytes per difference; Negentropy also uses 16.
const FANOUT: usize = 16;
/// Ranges with at most this many ids are sent as a list instead of being split. Such a list is about as large as the
/// fingerprints of two splits.
const LIST_THRESHOLD: usize = 32;

/// Resource limits of one session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReconcileLimits {
    /// The longest message that this side writes, in bytes.
    pub message_bytes: usize,
    /// Maximum number of round trips.
    pub rounds: usize,
    /// Maximum number of needed ids (32 bytes each) buffered until the caller takes them.
    pub ids: usize,
    /// Maximum number of pending ranges (80 bytes each).
    pub ranges: usize,
    /// Maximum number of local-only ids collected per response, since a few bytes can report that the peer lacks a
    /// million. The rest of the range is requested again.
    pub local_only: usize,
}

impl Default for ReconcileLimits {
    /// Allows 64 KiB messages, 2,048 round trips (four million listed ids), 262,144 buffered ids (8 MiB), 65,536
    /// pending ranges (5 MiB, about twenty full messages) and 16,384 local-only ids (512 KiB) per response.
    fn default() -> Self {
        Self { message_bytes: 64 * 1024, rounds: 2048, ids: 262_144, ranges: 65_536, local_only: 16_384 }
    }
}

/// The initiator's next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReconcileStep {
    /// Send this message to the peer, and pass its response to [`Initiator::handle`].
    Send(Vec<u8>),
    /// The difference is known.
    Done,
}

/// The side that learns the difference. Does no I/O: call [`initiate`](Self::initiate), then [`handle`](Self::handle)
/// for each response.
#[derive(Clone, Debug)]
pub struct Initiator {
    limits: ReconcileLimits,
    rounds: usize,
    /// Ranges still to be requested, ascending and above all ranges in flight.
    pending: VecDeque<PendingRange>,
    /// Ranges of the last request, ascending.
    in_flight: VecDeque<IdRange>,
    need: Vec<ItemId>,
    have: Vec<ItemId>,
}

#[derive(Clone, Debug)]
struct PendingRange {
    range: IdRange,
    /// Whether the two sides are known to differ in this range.
    differs: bool,
}

impl Initiator {
    /// Creates a session that has not started.
    pub fn new(limits: ReconcileLimits) -> Self {
        let whole = PendingRange { range: IdBound::START..IdBound::End, differs: false };
        Self {
            limits,
            rounds: 0,
            pending: VecDeque::from([whole]),
            in_flight: VecDeque::new(),
            need: Vec::new(),
            have: Vec::new(),
        }
    }

    /// Returns the first message.
    pub fn initiate(&mut self, set: &impl IdRanges) -> Vec<u8> {
        self.compose(set)
    }

    /// Handles a response and returns the next step. An error ends the session.
    pub fn handle(&mut self, set: &impl IdRanges, response: &[u8]) -> Result<ReconcileStep, ReconcileError> {
        self.rounds += 1;
        if self.rounds > self.limits.rounds {
            return Err(ReconcileError::LimitExceeded("rounds"));
        }
        let before = self.have.len();
        let mut differing = Vec::new();
        let mut from = IdBound::START;
        for (to, part) in decode(response)? {
            match part {
                RangePayload::Skip => {}
                RangePayload::Fingerprint(theirs) => {
                    let range = self.check_requested(from..to)?;
                    if set.fingerprint(&range) != theirs {
                        differing.push(PendingRange { range, differs: true });
                    }
                }
                RangePayload::Ids(theirs) => {
                    let mut range = self.check_requested(from..to)?;
                    let mut theirs = &theirs[..];
                    let budget = theirs.len() + self.limits.local_only.saturating_sub(self.have.len() - before);
                    let count = set.count(&range);
                    if count > budget
                        && let Some(cutoff) = set.nth(&range, budget)
                    {
                        let rest = IdBound::At(cutoff)..range.end;
                        theirs = &theirs[..theirs.partition_point(|id| *id < cutoff)];
                        range.end = rest.start;
                        // The rest is requested unsplit, or the number of ranges would keep growing.
                        differing.push(PendingRange { range: rest, differs: false });
                    }
                    let mine = set.ids(&range, count.min(budget));
                    self.compare(&mine, theirs)?;
                }
            }
            from = to;
        }
        let covered = from;
        let first = self.in_flight.front().map_or(IdBound::START, |range| range.start);
        if covered <= first {
            return Err(ReconcileError::NoProgress);
        }
        // Ranges that the response did not reach are queued again, after the differing ranges.
        for range in self.in_flight.drain(..).rev() {
            if covered <= range.start {
                self.pending.push_front(PendingRange { range, differs: false });
            } else if covered < range.end {
                // If the response ends inside a range, the rest of that range must differ. Otherwise the peer would
                // have skipped the whole range.
                self.pending.push_front(PendingRange { range: covered..range.end, differs: true });
            }
        }
        for pending in differing.into_iter().rev() {
            self.pending.push_front(pending);
        }
        if self.pending.len() > self.limits.ranges {
            return Err(ReconcileError::LimitExceeded("ranges"));
        }
        if self.pending.is_empty() { Ok(ReconcileStep::Done) } else { Ok(ReconcileStep::Send(self.compose(set))) }
    }

    /// Returns the needed ids and the local-only ids found since the last call. Calling it after each step limits
    /// memory to one response.
    pub fn take_found(&mut self) -> (Vec<ItemId>, Vec<ItemId>) {
        (std::mem::take(&mut self.need), std::mem::take(&mut self.have))
    }

    /// Returns the ids that only the peer has, ascending within each received list.
    pub fn need(&self) -> &[ItemId] {
        &self.need
    }

    /// Returns the ids that only this side has.
    pub fn have(&self) -> &[ItemId] {
        &self.have
    }

    /// Returns the range if it lies within one requested range, and an error otherwise.
    fn check_requested(&self, range: IdRange) -> Result<IdRange, ReconcileError> {
        let after = self.in_flight.partition_point(|asked| asked.start <= range.start);
        let asked = after.checked_sub(1).and_then(|index| self.in_flight.get(index));
        match asked {
            Some(asked) if range.end <= asked.end => Ok(range),
            _ => Err(ReconcileError::Unrequested),
        }
    }

    fn compare(&mut self, mine: &[ItemId], theirs: &[ItemId]) -> Result<(), ReconcileError> {
        let mut theirs = theirs.iter().peekable();
        for id in mine {
            while let Some(lower) = theirs.next_if(|other| *other < id) {
                self.need.push(*lower);
            }
            if theirs.next_if_eq(&id).is_none() {
                self.have.push(*id);
            }
        }
        self.need.extend(theirs);
        if self.need.len() > self.limits.ids { Err(ReconcileError::LimitExceeded("ids")) } else { Ok(()) }
    }

    /// Builds a request for as many pending ranges as fit.
    fn compose(&mut self, set: &impl IdRanges) -> Vec<u8> {
        let mut writer = ReconcileWriter::new(self.limits.message_bytes);
        while let Some(pending) = self.pending.pop_front() {
            writer.skip(pending.range.start);
            let count = set.count(&pending.range);
            if count == 0 || (pending.differs && count <= LIST_THRESHOLD) {
                if writer.ids_that_fit().is_none_or(|fit| fit < count) {
                    self.pending.push_front(pending);
                    break;
                }
                writer.ids(pending.range.end, &set.ids(&pending.range, count));
                self.in_flight.push_back(pending.range);
            } else if pending.differs {
                for part in split(set, &pending.range, count) {
                    if writer.fingerprint(part.end, set.fingerprint(&part)) {
                        self.in_flight.push_back(part);
                    } else {
                        break;
                    }
                }
                if writer.at() < pending.range.end {
                    self.pending.push_front(PendingRange { range: writer.at()..pending.range.end, differs: true });
                    break;
                }
            } else if writer.fingerprint(pending.range.end, set.fingerprint(&pending.range)) {
                self.in_flight.push_back(pending.range);
            } else {
                self.pending.push_front(pending);
                break;
            }
        }
        writer.finish()
    }
}

/// Answers an [`Initiator`]'s message in at most `limit` bytes, without keeping state. Costs a few range queries per
/// requested and answered range, so the message lengths bound the work.
pub fn respond(set: &impl IdRanges, request: &[u8], limit: usize) -> Result<Vec<u8>, ReconcileError> {
    let mut writer = ReconcileWriter::new(limit);
    let mut from = IdBound::START;
    for (to, part) in decode(request)? {
        let range = from..to;
        from = to;
        let count = set.count(&range);
        let is_skipped = match &part {
            RangePayload::Skip => true,
            RangePayload::Fingerprint(theirs) => set.fingerprint(&range) == *theirs,
            RangePayload::Ids(theirs) => theirs.len() == count && set.ids(&range, count) == *theirs,
        };
        if is_skipped {
            writer.skip(to);
            continue;
        }
        if count <= LIST_THRESHOLD || matches!(part, RangePayload::Ids(_)) {
            let Some(fit) = writer.ids_that_fit() else { break };
            // A single query guarantees progress even if the set changed after it was counted.
            let mut ids = set.ids(&range, fit + 1);
            // The list ends at the first id that did not fit.
            let end = ids.get(fit).map_or(to, |id| IdBound::At(*id));
            ids.truncate(fit);
            if end <= writer.at() {
                break;
            }
            writer.ids(end, &ids);
        } else {
            for part in split(set, &range, count) {
                if !writer.fingerprint(part.end, set.fingerprint(&part)) {
                    break;
                }
            }
        }
        if writer.at() < to {
            break;
        }
    }
    Ok(writer.finish())
}

/// Splits a range of `count` ids into nearly equal parts, at the shortest bounds that separate the ids.
fn split(set: &impl IdRanges, range: &IdRange, count: usize) -> Vec<IdRange> {
    let mut parts = Vec::with_capacity(FANOUT);
    let mut from = range.start;
    for part in 1..FANOUT {
        let upto = count * part / FANOUT;
        let bound = match upto.checked_sub(1).map(|last| (set.nth(range, last), set.nth(range, upto))) {
            Some((Some(below), Some(above))) => IdBound::At(shortest_between(&below, &above)),
            _ => continue,
        };
        if bound > from && bound < range.end {
            parts.push(from..bound);
            from = bound;
        }
    }
    parts.push(from..range.end);
    parts
}

/// Returns the shortest prefix of `above`, padded with zeros, that is greater than `below`.
fn shortest_between(below: &ItemId, above: &ItemId) -> ItemId {
    let common = below.iter().zip(above).take_while(|(left, right)| left == right).count();
    let mut out = [0; 32];
    let length = (common + 1).min(out.len());
    out[..length].copy_from_slice(&above[..length]);
    out
}
