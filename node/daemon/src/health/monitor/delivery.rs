//! Delivers alert messages to each receiver in order, retrying until the receiver accepts them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use p2p_node_util::{
    boxed,
    worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan, changed},
};
use tokio::time::timeout;

use super::Monitor;
use crate::{
    node::LocalNode,
    report::{Alert, AlertChange, AlertEvent, AlertReceiverLine},
};

/// The timeout of one delivery attempt. A receiver that takes longer is sent the message again.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Bounds of the exponential backoff between delivery attempts.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(120);

/// Makes one attempt to send an alert message. On failure, returns the reason.
pub type AlertSender = Box<dyn Fn(AlertEvent) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

impl LocalNode {
    /// Sends the alerts to these receivers until the node stops. Their names identify them across restarts.
    pub fn send_alerts(&self, receivers: BTreeMap<&'static str, AlertSender>) {
        self.monitor().record().alerts.set_receivers(&Vec::from_iter(receivers.keys().copied()));
        for (receiver, send) in receivers {
            let plan = WorkerPlan {
                subject: Some(receiver.to_owned()),
                retry: MIN_PAUSE..=MAX_PAUSE,
                ..WorkerPlan::new("alerts")
            };
            self.tasks().drive(plan, AlertDelivery { monitor: self.monitor().clone(), receiver, send });
        }
    }

    /// Sends a test message, and waits until each receiver has accepted it or failed.
    #[boxed]
    pub async fn test_alert(&self) -> Vec<AlertReceiverLine> {
        let monitor = self.monitor();
        let mut changes = monitor.queues_changed.subscribe();
        {
            let mut record = monitor.record();
            let label = record.own.label.clone();
            let alert = Alert { kind: "test".into(), message: format!("Alerts from {label} will arrive here."), label };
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
}

struct AlertDelivery {
    monitor: Arc<Monitor>,
    receiver: &'static str,
    send: AlertSender,
}

impl AlertDelivery {
    fn next_message(&self) -> Option<AlertEvent> {
        self.monitor.record().alerts.queues.get(self.receiver)?.waiting.front().cloned()
    }

    fn has_failed(&self) -> bool {
        self.monitor.record().alerts.queues.get(self.receiver).is_some_and(|queue| queue.error.is_some())
    }
}

impl Worker for AlertDelivery {
    async fn round(&mut self) -> RoundOutcome {
        let Some(event) = self.next_message() else { return Ok(NextRound::WhenWoken) };
        let sent =
            timeout(TIMEOUT, (self.send)(event.clone())).await.unwrap_or(Err("it did not respond in time".into()));
        if let Err(why) = &sent
            && !self.has_failed()
        {
            tracing::warn!("cannot send an alert to {}, will retry: {why}", self.receiver);
        }
        if let Some(queue) = self.monitor.record().alerts.queues.get_mut(self.receiver) {
            queue.error = sent.clone().err();
            if sent.is_ok() && queue.waiting.front() == Some(&event) {
                queue.waiting.pop_front();
            }
        }
        self.monitor.queues_changed.send_replace(());
        // The failure counts as reported, because the status shows each receiver's error.
        sent.map_err(|why| Setback::new(SetbackKind::Reported, why))?;
        self.monitor.save_soon();
        Ok(NextRound::After(Duration::ZERO))
    }

    /// Waits until a message is queued and the receiver has no error. A test message clears the error, and so cuts the
    /// backoff short.
    async fn woken(&mut self) {
        let mut changes = self.monitor.queues_changed.subscribe();
        while self.next_message().is_none() || self.has_failed() {
            changed(&mut changes).await;
        }
    }
}
