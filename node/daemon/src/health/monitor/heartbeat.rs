//! Sends a periodic heartbeat to an external service while the network is healthy. The service can then raise the alarm
//! when no machine is left to send an alert.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan};
use tokio::time::{Instant, timeout};

use super::{Monitor, review::POLL_INTERVAL};
use crate::node::LocalNode;

const INTERVAL: Duration = Duration::from_secs(300);
/// The delay before a failed heartbeat is retried, and the timeout of each attempt. It is short so that one lost
/// request does not look like a dead machine.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Sends one heartbeat request. On failure, returns the reason.
pub type HeartbeatSender = Box<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

impl LocalNode {
    /// Calls `send` every five minutes until the node stops, as long as a recent review has found the network healthy.
    pub fn send_heartbeats(&self, send: HeartbeatSender) {
        let heartbeat = Heartbeat { monitor: self.monitor().clone(), send, has_warned: false };
        self.tasks().drive(WorkerPlan::periodic("heartbeat", RETRY_DELAY), heartbeat);
    }
}

struct Heartbeat {
    monitor: Arc<Monitor>,
    send: HeartbeatSender,
    has_warned: bool,
}

impl Worker for Heartbeat {
    async fn round(&mut self) -> RoundOutcome {
        if !self.monitor.reviewed.borrow().is_well_now() {
            return Ok(NextRound::After(POLL_INTERVAL));
        }
        let began = Instant::now();
        if let Err(why) = timeout(RETRY_DELAY, (self.send)()).await.unwrap_or(Err("it did not respond in time".into()))
        {
            if !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!("cannot send the heartbeat, will retry: {why}");
            }
            // The failure counts as reported, because the external service reports the missing heartbeat.
            return Err(Setback::new(SetbackKind::Reported, why));
        }
        self.has_warned = false;
        Ok(NextRound::After(INTERVAL.saturating_sub(began.elapsed())))
    }
}
