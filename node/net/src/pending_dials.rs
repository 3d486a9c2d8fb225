//! Tracks callers waiting for a dial. Each gets a reply once the peer is identified or the dial fails.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use libp2p::{
    Multiaddr, PeerId,
    core::transport::TransportError,
    swarm::{ConnectionId, DialError},
};
use tokio::sync::oneshot;

use super::{NetError, PeerSource, address, admission::AdmissionFailure};

/// Maximum waiting callers. Only a safeguard, since services bound their own work (a guess).
const MAX_WAITING: usize = 1024;

/// Reply channel of a dial.
#[derive(Debug)]
pub(super) enum DialReply {
    /// The reply to `Network::dial`, which returns the peer id.
    Peer(oneshot::Sender<Result<PeerId, NetError>>),
    /// The reply to `Network::dial_peer`, or to a stream that waits for a connection.
    Done(oneshot::Sender<Result<(), NetError>>),
}

impl DialReply {
    /// Sends the result, ignoring a dropped receiver.
    pub fn send(self, answer: Result<PeerId, NetError>) {
        match self {
            Self::Peer(reply) => drop(reply.send(answer)),
            Self::Done(reply) => drop(reply.send(answer.map(|_| ()))),
        }
    }
}

#[derive(Debug)]
struct DialWaiter {
    subject: String,
    reply: DialReply,
    deadline: Instant,
    /// The attempt that the caller waits for. `None`: any attempt to reach the peer.
    attempt: Option<DialAttempt>,
}

/// A dial of a specific address.
#[derive(Clone, Debug)]
pub(super) struct DialAttempt {
    /// The swarm's connection id.
    pub id: ConnectionId,
    /// The dialled address.
    pub address: Multiaddr,
    /// The origin of the address.
    pub source: PeerSource,
}

/// All callers waiting for a dial.
#[derive(Debug)]
pub(super) struct PendingDials {
    /// Dials of an address whose peer is not known yet.
    by_connection: HashMap<ConnectionId, DialWaiter>,
    by_peer: HashMap<PeerId, Vec<DialWaiter>>,
    timeout: Duration,
}

impl PendingDials {
    /// Creates an empty set. Every caller gets a reply within `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { by_connection: HashMap::new(), by_peer: HashMap::new(), timeout }
    }

    /// Registers a caller for the dial of an address without a peer id.
    pub fn wait_address(&mut self, attempt: DialAttempt, reply: DialReply, now: Instant) {
        let subject = attempt.address.to_string();
        if let Some(reply) = self.check_capacity(&subject, reply) {
            let deadline = now + self.timeout;
            self.by_connection.insert(attempt.id, DialWaiter { subject, reply, deadline, attempt: Some(attempt) });
        }
    }

    /// Registers a caller until `peer` is identified or `attempt` fails (any attempt, if `None`).
    pub fn wait_peer(&mut self, peer: PeerId, attempt: Option<DialAttempt>, reply: DialReply, now: Instant) {
        let subject = peer.to_string();
        if let Some(reply) = self.check_capacity(&subject, reply) {
            let waiter = DialWaiter { subject, reply, deadline: now + self.timeout, attempt };
            self.by_peer.entry(peer).or_default().push(waiter);
        }
    }

    fn check_capacity(&self, subject: &str, reply: DialReply) -> Option<DialReply> {
        if self.by_connection.len() + self.by_peer.values().map(Vec::len).sum::<usize>() < MAX_WAITING {
            return Some(reply);
        }
        let reason = "too many connection attempts are in progress".to_owned();
        reply.send(Err(NetError::Unreachable { subject: subject.to_owned(), reason }));
        None
    }

    /// Handles a new connection. Returns its attempt if a caller waits for it, which confirms the peer's address.
    pub fn on_established(&mut self, id: ConnectionId, peer: PeerId) -> Option<DialAttempt> {
        if let Some(waiter) = self.by_connection.remove(&id) {
            self.by_peer.entry(peer).or_default().push(waiter);
        }
        let waiters = self.by_peer.get(&peer)?;
        waiters.iter().filter_map(|waiter| waiter.attempt.as_ref()).find(|attempt| attempt.id == id).cloned()
    }

    /// Completes the dials of a peer identified as a member.
    pub fn on_identified(&mut self, peer: PeerId) {
        for waiter in self.by_peer.remove(&peer).unwrap_or_default() {
            waiter.reply.send(Ok(peer));
        }
    }

    /// Fails the dials of a peer that belongs to another network.
    pub fn on_foreign(&mut self, peer: PeerId, reason: &str) {
        for waiter in self.by_peer.remove(&peer).unwrap_or_default() {
            let reason = reason.to_owned();
            waiter.reply.send(Err(NetError::WrongNetwork { subject: waiter.subject, reason }));
        }
    }

    /// Fails the dials of a peer that disconnected before identify, or was banned.
    pub fn on_lost(&mut self, peer: PeerId, reason: &str) {
        for waiter in self.by_peer.remove(&peer).unwrap_or_default() {
            let reason = reason.to_owned();
            waiter.reply.send(Err(NetError::Unreachable { subject: waiter.subject, reason }));
        }
    }

    /// Handles a failed attempt. `open` is set if the peer has another connection.
    pub fn on_failed(&mut self, attempt: ConnectionId, peer: Option<PeerId>, open: bool, error: &DialError) {
        let refused = |subject| match foreign_reason(error) {
            Some(failure) => NetError::WrongNetwork { subject, reason: failure.to_string() },
            None => NetError::Unreachable { subject, reason: describe_error(error) },
        };
        if let Some(waiter) = self.by_connection.remove(&attempt) {
            waiter.reply.send(Err(refused(waiter.subject)));
        }
        let Some(peer) = peer.filter(|_| !open) else { return };
        let Some(waiters) = self.by_peer.get_mut(&peer) else { return };
        let (failed, rest) = std::mem::take(waiters)
            .into_iter()
            .partition::<Vec<_>, _>(|waiter| waiter.attempt.as_ref().is_none_or(|mine| mine.id == attempt));
        if rest.is_empty() {
            self.by_peer.remove(&peer);
        } else {
            *waiters = rest;
        }
        for waiter in failed {
            waiter.reply.send(Err(refused(waiter.subject)));
        }
    }

    /// Fails the dials that have timed out.
    pub fn tick(&mut self, now: Instant) {
        let late: Vec<_> = self.by_connection.extract_if(|_, waiter| waiter.deadline <= now).map(|(_, w)| w).collect();
        let late: Vec<_> = late
            .into_iter()
            .chain(self.by_peer.values_mut().flat_map(|w| w.extract_if(.., |w| w.deadline <= now)))
            .collect();
        self.by_peer.retain(|_, waiters| !waiters.is_empty());
        for waiter in late {
            waiter.reply.send(Err(NetError::Timeout { subject: waiter.subject }));
        }
    }
}

/// Returns the admission failure in `error` that shows the peer to be a non-member, if any.
pub(super) fn foreign_reason(error: &DialError) -> Option<&AdmissionFailure> {
    refusal(error).map(|(_, failure)| failure)
}

/// Returns the address that refused the network key, if any.
pub(super) fn refused_at(error: &DialError) -> Option<Multiaddr> {
    refusal(error).map(|(address, _)| address::without_peer(address))
}

/// Returns the address and failure of the first attempt that was refused during admission. A timeout is not a refusal:
/// it shows only that the machine is busy or the link is slow.
fn refusal(error: &DialError) -> Option<(&Multiaddr, &AdmissionFailure)> {
    admission_failures(error).find(|(_, why)| matches!(why, AdmissionFailure::Closed | AdmissionFailure::Refused(_)))
}

/// Returns whether the dial ended in an exchange of key rotations, after which it can be retried immediately.
pub(super) fn exchanged_rotations(error: &DialError) -> bool {
    admission_failures(error).any(|(_, failure)| matches!(failure, AdmissionFailure::RotationsExchanged))
}

/// Returns the addresses at which a different peer answered.
pub(super) fn wrong_addresses(error: &DialError) -> impl Iterator<Item = Multiaddr> {
    admission_failures(error)
        .filter(|(_, failure)| matches!(failure, AdmissionFailure::WrongPeer(_)))
        .map(|(address, _)| address::without_peer(address))
}

fn admission_failures(error: &DialError) -> impl Iterator<Item = (&Multiaddr, &AdmissionFailure)> {
    let attempts = if let DialError::Transport(attempts) = error { &attempts[..] } else { &[] };
    attempts.iter().filter_map(|(address, error)| match error {
        TransportError::Other(error) => Some((address, AdmissionFailure::find(error)?)),
        TransportError::MultiaddrNotSupported(_) => None,
    })
}

/// Describes a dial error for the user.
pub(super) fn describe_error(error: &DialError) -> String {
    match error {
        DialError::LocalPeerId { .. } => "that is this machine itself".to_owned(),
        DialError::NoAddresses => "no address is known for it".to_owned(),
        DialError::DialPeerConditionFalse(_) => "a connection attempt is already in progress".to_owned(),
        DialError::Aborted => "the attempt was cancelled".to_owned(),
        // Admission normally detects this first, as `AdmissionFailure::WrongPeer`.
        DialError::WrongPeerId { .. } => "another peer answered".to_owned(),
        DialError::Denied { cause } => root_cause(cause),
        DialError::Transport(attempts) => {
            let mut reasons: Vec<_> = attempts.iter().map(|(address, error)| attempt_reason(address, error)).collect();
            reasons.sort_unstable();
            reasons.dedup();
            // A peer with many addresses yields many errors; the first few suffice.
            reasons.truncate(4);
            reasons.join("; ")
        }
    }
}

fn attempt_reason(address: &Multiaddr, error: &TransportError<std::io::Error>) -> String {
    match error {
        TransportError::MultiaddrNotSupported(address) => format!("{address}: unsupported address type"),
        TransportError::Other(error) => format!("{}: {}", address::without_peer(address), root_cause(error)),
    }
}

/// Returns the innermost error's message. The outer errors only repeat it.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    let text = error.to_string();
    // libp2p's innermost errors are `io::Error`s that embed another error as text.
    text.rsplit(": ").next().filter(|last| !last.is_empty()).map_or(text.clone(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(dials: &mut PendingDials, peer: PeerId, now: Instant) -> oneshot::Receiver<Result<(), NetError>> {
        let (reply, answer) = oneshot::channel();
        dials.wait_peer(peer, None, DialReply::Done(reply), now);
        answer
    }

    #[test]
    fn every_waiter_gets_one_reply() {
        let (mut dials, now) = (PendingDials::new(Duration::from_secs(20)), Instant::now());
        let (found, foreign, lost, late) = (PeerId::random(), PeerId::random(), PeerId::random(), PeerId::random());
        let mut answers = [found, foreign, lost, late].map(|peer| waiter(&mut dials, peer, now));
        dials.on_identified(found);
        dials.on_foreign(foreign, "another");
        dials.on_lost(lost, "closed");
        dials.tick(now + Duration::from_secs(21));
        assert_eq!(answers[0].try_recv(), Ok(Ok(())));
        assert!(matches!(answers[1].try_recv(), Ok(Err(NetError::WrongNetwork { .. }))));
        assert!(matches!(answers[2].try_recv(), Ok(Err(NetError::Unreachable { .. }))));
        assert!(matches!(answers[3].try_recv(), Ok(Err(NetError::Timeout { .. }))));
        // The private maps are inspected, because the public interface does not reveal this memory bound.
        assert!(dials.by_peer.is_empty() && dials.by_connection.is_empty());
    }

    #[test]
    fn failure_of_another_attempt_is_ignored() {
        let (mut dials, now, peer) = (PendingDials::new(Duration::from_secs(20)), Instant::now(), PeerId::random());
        let attempt = |id| DialAttempt {
            id: ConnectionId::new_unchecked(id),
            address: "/ip4/10.0.0.1/tcp/1".parse().expect("a multiaddr"),
            source: PeerSource::Manual,
        };
        let (reply, mut answer) = oneshot::channel();
        dials.wait_peer(peer, Some(attempt(1)), DialReply::Peer(reply), now);
        dials.on_failed(ConnectionId::new_unchecked(2), Some(peer), false, &DialError::Aborted);
        assert!(answer.try_recv().is_err());
        assert!(dials.on_established(ConnectionId::new_unchecked(2), peer).is_none());
        dials.on_failed(ConnectionId::new_unchecked(1), Some(peer), true, &DialError::Aborted);
        assert!(answer.try_recv().is_err(), "the peer has another connection");
        assert!(dials.on_established(ConnectionId::new_unchecked(1), peer).is_some());
        dials.on_identified(peer);
        assert_eq!(answer.try_recv(), Ok(Ok(peer)));
    }

    #[test]
    fn waiters_are_bounded() {
        let (mut dials, now, peer) = (PendingDials::new(Duration::from_secs(20)), Instant::now(), PeerId::random());
        let mut answers: Vec<_> = (0..MAX_WAITING).map(|_| waiter(&mut dials, peer, now)).collect();
        assert!(answers.iter_mut().all(|answer| answer.try_recv().is_err()));
        assert!(matches!(waiter(&mut dials, peer, now).try_recv(), Ok(Err(NetError::Unreachable { .. }))));
    }

    #[test]
    fn dial_errors_are_readable() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let address: Multiaddr = "/ip4/10.0.0.1/tcp/1".parse().expect("a multiaddr");
        let error = DialError::Transport(vec![(address, TransportError::Other(refused))]);
        assert_eq!(describe_error(&error), "/ip4/10.0.0.1/tcp/1: connection refused");
    }
}
