//! Gives each receiver its messages in order, and tries again until it has taken them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use p2p_node_util::boxed;
use tokio::time::timeout;

use super::Monitor;
use crate::{
    node::LocalNode,
    report::{Alert, AlertChange, AlertEvent, AlertReceiverLine},
};

/// A receiver that takes longer gets the message again.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Bounds of the doubling pause between two attempts.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(120);

/// Makes one attempt to send a message, and returns why it failed.
pub type AlertSender = Box<dyn Fn(AlertEvent) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

impl LocalNode {
    /// Sends the alerts to these receivers until the node stops. Their names identify them across restarts.
    pub fn send_alerts(&self, receivers: BTreeMap<&'static str, AlertSender>) {
        self.monitor().record().alerts.set_receivers(&Vec::from_iter(receivers.keys().copied()));
        for (receiver, send) in receivers {
            drop(self.tasks().task(self.monitor().clone().deliver(receiver, send)));
        }
    }

    /// Sends a test message, and waits until each receiver has taken it or failed.
    #[boxed]
    pub async fn test_alert(&self) -> Vec<AlertReceiverLine> {
        let monitor = self.monitor();
        let mut changes = monitor.queues_changed.subscribe();
        {
            let mut record = monitor.record();
            let label = record.own.label.clone();
            let alert = Alert { kind: "test".into(), message: format!("Alerts from {label} arrive here."), label };
            record.alerts.queue(&AlertEvent { event: AlertChange::Raised, alert });
            record.alerts.queues.values_mut().for_each(|queue| queue.error = None);
        }
        monitor.queues_changed.send_replace(());
        let is_sending = |line: &AlertReceiverLine| line.waiting > 0 && line.error.is_none();
        while monitor.receivers().iter().any(is_sending) && changes.changed().await.is_ok() {}
        monitor.receivers()
    }
}

impl Monitor {
    pub(crate) fn receivers(&self) -> Vec<AlertReceiverLine> {
        let record = self.record();
        let lines = record.alerts.queues.iter().map(|(receiver, queue)| AlertReceiverLine {
            receiver: receiver.clone(),
            waiting: queue.waiting.len(),
            error: queue.error.clone(),
        });
        lines.collect()
    }

    /// Waits for a receiver's next message, if it has not failed on it or `after_failure`.
    async fn next_message(&self, receiver: &str, after_failure: bool) -> Option<AlertEvent> {
        let mut changes = self.queues_changed.subscribe();
        loop {
            if let Some(queue) = self.record().alerts.queues.get(receiver)
                && let Some(event) = queue.waiting.front().filter(|_| after_failure || queue.error.is_none())
            {
                return Some(event.clone());
            }
            changes.changed().await.ok()?;
        }
    }

    async fn deliver(self: Arc<Self>, receiver: &'static str, send: AlertSender) {
        let mut pause = MIN_PAUSE;
        while let Some(event) = self.next_message(receiver, true).await {
            let sent = timeout(TIMEOUT, send(event.clone())).await.unwrap_or(Err("it did not answer in time".into()));
            if let Some(queue) = self.record().alerts.queues.get_mut(receiver) {
                queue.error = sent.clone().err();
                if sent.is_ok() && queue.waiting.front() == Some(&event) {
                    queue.waiting.pop_front();
                }
            }
            self.queues_changed.send_replace(());
            let Err(why) = sent else {
                pause = MIN_PAUSE;
                self.save().await;
                continue;
            };
            if pause == MIN_PAUSE {
                tracing::warn!("an alert cannot be sent to {receiver}, and is tried again: {why}");
            }
            let _ended_by_a_test = timeout(pause, self.next_message(receiver, false)).await;
            pause = (2 * pause).min(MAX_PAUSE);
        }
    }
}
