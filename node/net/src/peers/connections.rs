//! Decides which of a peer's connections carries new streams, and which are pinged or closed.
//!
//! A laptop that is undocked connects again from its new address. New streams use the new connection, and the old one
//! is *suspect*: it is pinged, and closed if it stays silent for two seconds. If it answers, the connection with the
//! better route is preferred, and the peer with the lesser id closes the other.

use std::time::{Duration, Instant};

use libp2p::{Multiaddr, PeerId, core::ConnectedPoint, swarm::ConnectionId};

use super::{OpenPeer, PeerTracker};
use crate::{
    NetTuning, address,
    liveness::{ConnectionLink, Liveness},
    ping::Pong,
    route::Route,
};

/// Age that a connection must reach before it replaces another. By then both sides know of it.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Ping timeout of a suspect connection: a reachable peer replies immediately.
const SUSPECT_PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Data received this soon after a local network change may have been in flight before it.
const IN_FLIGHT_MARGIN: Duration = Duration::from_secs(1);
/// How long a ping may stay unanswered before new streams avoid its connection, and a replacement is dialled.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);
/// Replaces [`OVERDUE_AFTER`] for a suspect connection, so that its streams can move before it is closed.
const SUSPECT_OVERDUE_AFTER: Duration = Duration::from_millis(500);
/// A longer gap between ticks means that this node was suspended, not that its peers were silent.
const SUSPEND_GAP: Duration = Duration::from_secs(5);

/// A ping that has not been answered.
#[derive(Clone, Copy, Debug)]
struct OutstandingPing {
    sent_at: Instant,
    is_overdue: bool,
}

/// Why a connection is suspect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Suspicion {
    /// The peer has connected again, or another of its connections has stopped answering. The peer then pings this
    /// connection too, which clears it even if this node's ping is queued behind an upload.
    OtherConnection,
    /// This machine's addresses have changed, or it has resumed.
    NetworkChange,
}

/// The state of one connection.
#[derive(Debug)]
pub(super) struct PeerConnection {
    pub id: ConnectionId,
    pub remote: Multiaddr,
    pub dialled: bool,
    pub route: Route,
    pub since: Instant,
    pub liveness: Liveness,
    ping: Option<OutstandingPing>,
    suspicion: Option<Suspicion>,
}

/// What a connection needs next.
enum ConnectionStep {
    Nothing,
    Ping,
    Replace,
    Close,
}

impl PeerConnection {
    pub fn new(id: ConnectionId, endpoint: &ConnectedPoint, link: ConnectionLink, now: Instant) -> Self {
        Self {
            id,
            remote: address::without_peer(endpoint.get_remote_address()),
            dialled: endpoint.is_dialer(),
            route: link.route,
            since: now,
            liveness: link.liveness,
            ping: None,
            suspicion: None,
        }
    }

    pub fn is_relayed(&self) -> bool {
        self.route == Route::Relayed
    }

    pub fn is_local(&self) -> bool {
        self.route == Route::Local
    }

    /// Schedules a ping with a short timeout, unless one is running. An overdue ping stays overdue.
    pub fn mark_suspect(&mut self, why: Suspicion, now: Instant) {
        if self.suspicion.is_none() {
            self.suspicion = Some(why);
            self.ping = self.ping.filter(|ping| ping.is_overdue).map(|ping| OutstandingPing { sent_at: now, ..ping });
        }
    }

    fn is_overdue(&self) -> bool {
        self.ping.is_some_and(|ping| ping.is_overdue)
    }

    /// Returns whether a timeout is running.
    pub fn awaits_reply(&self) -> bool {
        self.ping.is_some() || self.liveness.unanswered_since().is_some()
    }

    /// A connection is pinged only if it is suspect, has been silent for long, or owes a reply. Any data that it then
    /// receives proves it alive, apart from data that may predate a network change.
    fn check(&mut self, tuning: &NetTuning, now: Instant) -> ConnectionStep {
        let since = |at: Instant| now.saturating_duration_since(at);
        let last_seen = self.liveness.last_seen();
        let margin = if self.suspicion == Some(Suspicion::NetworkChange) { IN_FLIGHT_MARGIN } else { Duration::ZERO };
        if self.ping.is_some_and(|ping| last_seen > ping.sent_at + margin) {
            self.ping = None;
            self.suspicion = None;
        }
        let Some(ping) = &mut self.ping else {
            let owes_reply =
                self.liveness.unanswered_since().is_some_and(|at| since(at) > tuning.ping_after_unanswered);
            if !owes_reply && self.suspicion.is_none() && since(last_seen) <= tuning.ping_after_idle {
                return ConnectionStep::Nothing;
            }
            self.ping = Some(OutstandingPing { sent_at: now, is_overdue: false });
            return ConnectionStep::Ping;
        };
        let (overdue_after, timeout) = match self.suspicion {
            Some(_) => (SUSPECT_OVERDUE_AFTER, SUSPECT_PING_TIMEOUT),
            None => (OVERDUE_AFTER, tuning.ping_timeout),
        };
        if since(ping.sent_at) > timeout {
            ConnectionStep::Close
        } else if since(ping.sent_at) >= overdue_after && !ping.is_overdue {
            ping.is_overdue = true;
            ConnectionStep::Replace
        } else {
            ConnectionStep::Nothing
        }
    }
}

impl OpenPeer {
    /// Returns the connection for new streams: the newest with the best route, among those whose ping is not overdue.
    pub(super) fn preferred(&self) -> Option<&PeerConnection> {
        // Connections are stored oldest first, and `max_by_key` returns the last maximum.
        self.connections.iter().max_by_key(|connection| (!connection.is_overdue(), connection.route))
    }

    /// Returns how long ago any of the connections last received data.
    pub(super) fn silence(&self, now: Instant) -> Duration {
        let last_seen = self.connections.iter().map(|connection| connection.liveness.last_seen()).max();
        now.saturating_duration_since(last_seen.unwrap_or(self.since))
    }

    /// Returns the connections that the preferred one has replaced. One more with the same route stays, because a relay
    /// is dialled over both TCP and QUIC. That is the oldest, on which libp2p keeps reservations and relayed
    /// connections.
    fn superseded(&self, now: Instant) -> Vec<ConnectionId> {
        let is_cleared = |connection: &&PeerConnection| connection.suspicion.is_none() && connection.ping.is_none();
        let best = self.preferred().filter(is_cleared).filter(|best| now.duration_since(best.since) > SETTLE_TIME);
        let Some(best) = best else { return Vec::new() };
        let others = self.connections.iter().filter(|other| other.id != best.id);
        let worse = others.clone().filter(|other| other.route < best.route);
        let surplus = others.filter(|other| other.route == best.route).filter(is_cleared).skip(1);
        worse.chain(surplus).map(|connection| connection.id).collect()
    }
}

/// The result of a connection check.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ConnectionActions {
    /// Connections that are dead or superseded, were not identified in time, or lead to another network.
    pub close: Vec<ConnectionId>,
    /// Connections to ping.
    pub ping: Vec<(PeerId, ConnectionId)>,
    /// Peers to dial again, because none of their connections answers.
    pub redial: Vec<PeerId>,
}

impl PeerTracker {
    /// Returns the steps that are due. Called about once a second.
    pub fn check_connections(&mut self, identify_timeout: Duration, now: Instant) -> ConnectionActions {
        if now.duration_since(self.last_tick) > SUSPEND_GAP {
            // Replies that arrived during the suspend may still be unread.
            let connections = self.open.values_mut().flat_map(|open| &mut open.connections);
            connections.filter_map(|connection| connection.ping.as_mut()).for_each(|ping| ping.sent_at = now);
        }
        self.last_tick = now;
        let mut actions = ConnectionActions::default();
        let mut with_choice = Vec::new();
        for (peer, open) in &mut self.open {
            let is_late = !open.identified && now.duration_since(open.since) > identify_timeout;
            if is_late || open.close_at.is_some_and(|close_at| close_at <= now) {
                actions.close.extend(open.connections.iter().map(|connection| connection.id));
                continue;
            }
            let mut needs_replacement = false;
            for connection in &mut open.connections {
                match connection.check(&self.tuning, now) {
                    ConnectionStep::Nothing => {}
                    ConnectionStep::Ping => actions.ping.push((*peer, connection.id)),
                    ConnectionStep::Replace => needs_replacement = true,
                    ConnectionStep::Close => actions.close.push(connection.id),
                }
            }
            if needs_replacement && open.connections.iter().all(PeerConnection::is_overdue) {
                actions.redial.push(*peer);
            } else if needs_replacement {
                // The others may be dead too. If so, the last of them to become overdue causes the dial.
                let unchecked = open.connections.iter_mut().filter(|connection| connection.ping.is_none());
                unchecked.for_each(|connection| connection.mark_suspect(Suspicion::OtherConnection, now));
            }
            if open.connections.len() > 1 {
                with_choice.push(*peer);
                // The two ends may rank routes differently. If both closed connections, none might remain.
                if open.identified && self.local < *peer {
                    actions.close.extend(open.superseded(now));
                }
            }
        }
        with_choice.iter().for_each(|peer| self.update_preferred(peer));
        actions
    }

    /// Handles a ping reply.
    pub fn on_pong(&mut self, pong: Pong, now: Instant) {
        let Some(open) = self.open.get_mut(&pong.peer) else { return };
        let Some(connection) = open.connections.iter_mut().find(|c| c.id == pong.connection) else { return };
        connection.liveness.set_latency(Some(pong.round_trip));
        // A ping sent before the connection became suspect proves nothing, so the next check pings again.
        let is_stale = connection.ping.take().is_none_or(|ping| now < ping.sent_at + pong.round_trip);
        if !is_stale {
            connection.suspicion = None;
        }
        self.update_preferred(&pong.peer);
    }

    /// Makes every connection suspect, after an address change or a resume.
    pub fn mark_all_suspect(&mut self, now: Instant) {
        self.open
            .values_mut()
            .flat_map(|open| &mut open.connections)
            .for_each(|connection| connection.mark_suspect(Suspicion::NetworkChange, now));
    }
}
