//! Tells a service outside that all is well, so that it notices when no machine is left to send an alert.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan};
use tokio::time::{Instant, timeout};

use super::{Monitor, review::POLL_INTERVAL};
use crate::node::LocalNode;

const INTERVAL: Duration = Duration::from_secs(300);
/// One lost request must not look like a dead machine. This is also the time that an attempt may take.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Makes one request, and returns why it failed.
pub type HeartbeatSender = Box<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

impl LocalNode {
    /// Calls `send` every five minutes while a recent review has found all well, until the node stops.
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
            // The service outside reports the silence.
            return Err(Setback::new(SetbackKind::Reported, why));
        }
        self.has_warned = false;
        Ok(NextRound::After(INTERVAL.saturating_sub(began.elapsed())))
    }
}
