//! Tracks callers waiting for a dial. Each gets a reply once the peer is identified or the dial fails.

use std::time::{Duration, Instant};

use libp2p::{
    Multiaddr, PeerId,
    core::transport::TransportError,
    swarm::{ConnectionId, DialError},
};

use super::{IncompatiblePeer, NetError, NetReply, PeerSource, address, admission::AdmissionFailure};

/// Maximum waiting callers. Only a safeguard, since services bound their own work (a guess).
const MAX_WAITING: usize = 1024;

#[derive(Debug)]
struct DialWaiter {
    /// `None` while an address without a peer id is being dialled.
    peer: Option<PeerId>,
    subject: String,
    reply: NetReply<PeerId>,
    deadline: Instant,
    /// The attempt that the caller waits for. `None`: any attempt to reach the peer.
    attempt: Option<DialAttempt>,
}

impl DialWaiter {
    fn waits_for(&self, id: ConnectionId) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.id == id)
    }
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
    waiters: Vec<DialWaiter>,
    timeout: Duration,
}

impl PendingDials {
    /// Creates an empty set. Every caller gets a reply within `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { waiters: Vec::new(), timeout }
    }

    /// Registers a caller until the peer is identified or `attempt` fails (any attempt to reach `peer`, if `None`).
    pub fn wait(&mut self, peer: Option<PeerId>, attempt: Option<DialAttempt>, reply: NetReply<PeerId>, now: Instant) {
        let address = || attempt.as_ref().map(|attempt| attempt.address.to_string()).unwrap_or_default();
        let subject = peer.map_or_else(address, |peer| peer.to_string());
        if self.waiters.len() < MAX_WAITING {
            self.waiters.push(DialWaiter { peer, subject, reply, deadline: now + self.timeout, attempt });
        } else {
            let _ = reply.send(Err(NetError::unreachable(subject, "too many connection attempts are in progress")));
        }
    }

    /// Removes the waiters that are `done`, and sends each the `outcome` for its subject.
    fn finish(&mut self, done: impl Fn(&DialWaiter) -> bool, outcome: impl Fn(String) -> Result<PeerId, NetError>) {
        for waiter in self.waiters.extract_if(.., |waiter| done(waiter)) {
            // The caller may have stopped waiting.
            let _ = waiter.reply.send(outcome(waiter.subject));
        }
    }

    /// Handles a new connection. Returns its attempt if a caller waits for it, which confirms the peer's address.
    pub fn on_established(&mut self, id: ConnectionId, peer: PeerId) -> Option<DialAttempt> {
        let waiter = self.waiters.iter_mut().find(|waiter| waiter.waits_for(id))?;
        waiter.peer = Some(peer);
        waiter.attempt.clone()
    }

    /// Completes the dials of a peer identified as a member.
    pub fn on_identified(&mut self, peer: PeerId) {
        self.finish(|waiter| waiter.peer == Some(peer), |_| Ok(peer));
    }

    /// Fails the dials of a peer that belongs to another network.
    pub fn on_foreign(&mut self, peer: PeerId, reason: &str) {
        let refused = |subject| Err(NetError::WrongNetwork { subject, reason: reason.to_owned() });
        self.finish(|waiter| waiter.peer == Some(peer), refused);
    }

    /// Fails the dials of a peer that has another protocol number.
    pub fn on_incompatible(&mut self, peer: PeerId, incompatible: &IncompatiblePeer) {
        let refused = |subject| Err(NetError::Incompatible { subject, peer: incompatible.clone() });
        self.finish(|waiter| waiter.peer == Some(peer), refused);
    }

    /// Fails the dials of a peer that disconnected before identify, or was banned.
    pub fn on_lost(&mut self, peer: PeerId, reason: &str) {
        self.finish(|waiter| waiter.peer == Some(peer), |subject| Err(NetError::unreachable(subject, reason)));
    }

    /// Handles a failed attempt. `open` is set if the peer has another connection.
    pub fn on_failed(&mut self, attempt: ConnectionId, peer: Option<PeerId>, open: bool, error: &DialError) {
        let has_failed = |waiter: &DialWaiter| match waiter.peer {
            None => waiter.waits_for(attempt),
            Some(_) => !open && waiter.peer == peer && (waiter.attempt.is_none() || waiter.waits_for(attempt)),
        };
        self.finish(has_failed, |subject| match foreign_reason(error) {
            Some(failure) => Err(NetError::WrongNetwork { subject, reason: failure.to_string() }),
            None => Err(NetError::Unreachable { subject, reason: describe_error(error) }),
        });
    }

    /// Fails the dials that have timed out.
    pub fn tick(&mut self, now: Instant) {
        self.finish(|waiter| waiter.deadline <= now, |subject| Err(NetError::Timeout { subject }));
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
    use tokio::sync::oneshot;

    use super::*;

    fn waiter(dials: &mut PendingDials, peer: PeerId, now: Instant) -> oneshot::Receiver<Result<PeerId, NetError>> {
        let (reply, answer) = oneshot::channel();
        dials.wait(Some(peer), None, reply, now);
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
        assert_eq!(answers[0].try_recv(), Ok(Ok(found)));
        assert!(matches!(answers[1].try_recv(), Ok(Err(NetError::WrongNetwork { .. }))));
        assert!(matches!(answers[2].try_recv(), Ok(Err(NetError::Unreachable { .. }))));
        assert!(matches!(answers[3].try_recv(), Ok(Err(NetError::Timeout { .. }))));
        // The private list is inspected, because the public interface does not reveal this memory bound.
        assert!(dials.waiters.is_empty());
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
        dials.wait(Some(peer), Some(attempt(1)), reply, now);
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
