//! Tells a service outside that all is well, so that it notices when no machine is left to send an alert.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Monitor;
use crate::node::LocalNode;

const INTERVAL: Duration = Duration::from_secs(300);
/// One lost request must not look like a dead machine. This is also the time that an attempt may take.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Makes one request, and returns why it failed.
pub type HeartbeatSender = Box<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

impl LocalNode {
    /// Calls `send` every five minutes while no alert is open and no finding is critical, until the node stops.
    pub fn send_heartbeats(&self, send: HeartbeatSender) {
        drop(self.tasks().task(self.monitor().clone().beat(send)));
    }
}

impl Monitor {
    async fn beat(self: Arc<Self>, send: HeartbeatSender) {
        let mut reviews = self.reviewed.subscribe();
        let mut has_warned = false;
        while reviews.wait_for(|review| review.is_well).await.is_ok() {
            let began = Instant::now();
            match timeout(RETRY_DELAY, send()).await.unwrap_or(Err("it did not answer in time".into())) {
                Ok(()) => {
                    has_warned = false;
                    sleep_until(began + INTERVAL).await;
                }
                Err(why) => {
                    if !has_warned {
                        tracing::warn!("the heartbeat cannot be sent, and is tried again: {why}");
                    }
                    has_warned = true;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}
