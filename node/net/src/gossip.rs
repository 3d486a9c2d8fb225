//! Publishes and receives messages on gossip topics, using libp2p gossipsub v1.1.
//!
//! A received message is forwarded only after the topic's local subscriber has validated it. An outgoing message is
//! queued briefly until peers have subscribed to its topic.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use libp2p::{
    PeerId,
    gossipsub::{self, IdentTopic, MessageAcceptance, MessageId, PublishError, TopicHash},
};
use tokio::sync::{
    mpsc::{self, error::TrySendError},
    oneshot,
};

use super::{GossipMessage, GossipVerdict, NetError, behaviour::MAX_GOSSIP_BYTES};

/// Maximum messages awaiting validation. Each is typically 4 KiB, and at most 64 KiB.
const MAX_VALIDATING: usize = 512;
/// Timeout for validating a message. It is shorter than the minute for which gossipsub caches the message.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum outgoing messages awaiting subscribers: at most 4 MiB in total.
const MAX_QUEUED: usize = 64;
/// How long a message waits for all connected peers to subscribe. gossipsub sends it only once, and subscriptions
/// arrive within a round trip of connecting.
const WAIT_FOR_ALL: Duration = Duration::from_millis(500);
/// How long a queued message waits for its first subscriber before it is dropped. Peers that connect later get the data
/// through catalogue sync.
const WAIT_FOR_ANY: Duration = Duration::from_secs(15);
/// Maximum subscribed topics.
const MAX_TOPICS: usize = 64;
/// The validation result of a received message.
#[derive(Debug)]
pub(super) struct ValidatedMessage {
    message: MessageId,
    /// The forwarding peer.
    pub from: PeerId,
    verdict: GossipVerdict,
}

/// An outgoing message that is not yet published.
struct QueuedGossip {
    topic: IdentTopic,
    data: Bytes,
    /// End of the wait for all connected peers to subscribe.
    all_deadline: Instant,
    /// End of the wait for any subscriber.
    expires: Instant,
    /// Whether a publish attempt is still due at [`all_deadline`](Self::all_deadline).
    waiting_for_all: bool,
}

impl QueuedGossip {
    /// Publishes the message if all connected peers have subscribed to its topic or, after `all_deadline`, if any peer
    /// has. Returns `true` if no retry is needed.
    fn try_publish(&self, gossipsub: &mut gossipsub::Behaviour, now: Instant) -> Result<bool, PublishError> {
        let topic = self.topic.hash();
        if now < self.all_deadline && gossipsub.all_peers().any(|(_, topics)| !topics.contains(&&topic)) {
            return Ok(false);
        }
        match gossipsub.publish(topic, self.data.clone()) {
            // `Duplicate` means that the same message was already published, which counts as success.
            Ok(_) | Err(PublishError::Duplicate) => Ok(true),
            Err(PublishError::NoPeersSubscribedToTopic) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Subscriptions and pending messages.
#[derive(Default)]
pub(super) struct Gossip {
    topics: HashMap<TopicHash, mpsc::Sender<GossipMessage>>,
    validating: FuturesUnordered<BoxFuture<'static, ValidatedMessage>>,
    queued: VecDeque<QueuedGossip>,
}

impl Gossip {
    /// Subscribes to a topic. Fails if it already has a live subscriber.
    pub fn subscribe(
        &mut self,
        gossipsub: &mut gossipsub::Behaviour,
        topic: &str,
        messages: mpsc::Sender<GossipMessage>,
    ) -> Result<(), NetError> {
        let refused = |reason: &str| NetError::unreachable(topic, reason);
        let name = IdentTopic::new(topic);
        if self.topics.get(&name.hash()).is_some_and(|subscriber| !subscriber.is_closed()) {
            return Err(refused("it already has a subscriber"));
        }
        if self.topics.len() >= MAX_TOPICS && !self.topics.contains_key(&name.hash()) {
            return Err(refused("too many topics"));
        }
        gossipsub.subscribe(&name).map_err(|error| refused(&error.to_string()))?;
        self.topics.insert(name.hash(), messages);
        Ok(())
    }

    /// Publishes a message. If the topic has no subscriber yet, the message is queued for a few seconds.
    pub fn publish(
        &mut self,
        gossipsub: &mut gossipsub::Behaviour,
        topic: &str,
        data: Bytes,
        now: Instant,
    ) -> Result<(), NetError> {
        let refused = |reason: String| NetError::Unreachable { subject: topic.to_owned(), reason };
        if data.len() > MAX_GOSSIP_BYTES {
            return Err(refused(format!("a message of {} bytes is over {MAX_GOSSIP_BYTES}", data.len())));
        }
        let (all_deadline, expires) = (now + WAIT_FOR_ALL, now + WAIT_FOR_ANY);
        let queued = QueuedGossip { topic: IdentTopic::new(topic), data, all_deadline, expires, waiting_for_all: true };
        if !queued.try_publish(gossipsub, now).map_err(|error| refused(error.to_string()))? {
            if self.queued.len() == MAX_QUEUED
                && let Some(mut oldest) = self.queued.pop_front()
            {
                // The queue is full, so the oldest message stops waiting and is sent to the current subscribers.
                oldest.all_deadline = now;
                let _ = oldest.try_publish(gossipsub, now);
            }
            self.queued.push_back(queued);
        }
        Ok(())
    }

    /// Handles a gossipsub event.
    pub fn on_event(&mut self, gossipsub: &mut gossipsub::Behaviour, event: gossipsub::Event) {
        match event {
            gossipsub::Event::Message { propagation_source, message_id, message } => {
                self.on_message(gossipsub, propagation_source, message_id, message);
            }
            gossipsub::Event::Subscribed { .. } => self.publish_queued(gossipsub, Instant::now()),
            _ => {}
        }
    }

    fn on_message(
        &mut self,
        gossipsub: &mut gossipsub::Behaviour,
        from: PeerId,
        id: MessageId,
        message: gossipsub::Message,
    ) {
        let (verdict, answer) = oneshot::channel();
        let received = GossipMessage { data: message.data.into(), from, verdict };
        let full = self.validating.len() >= MAX_VALIDATING;
        let delivered = match self.topics.get(&message.topic) {
            Some(subscriber) if !full => match subscriber.try_send(received) {
                Ok(()) => true,
                Err(TrySendError::Full(_)) => false,
                Err(TrySendError::Closed(_)) => {
                    self.topics.remove(&message.topic);
                    gossipsub.unsubscribe(&IdentTopic::new(message.topic.into_string()));
                    false
                }
            },
            _ => false,
        };
        if !delivered {
            gossipsub.report_message_validation_result(&id, &from, MessageAcceptance::Ignore);
            return;
        }
        self.validating.push(
            async move {
                let verdict = match tokio::time::timeout(VALIDATION_TIMEOUT, answer).await {
                    Ok(Ok(verdict)) => verdict,
                    _ => GossipVerdict::Ignore,
                };
                ValidatedMessage { message: id, from, verdict }
            }
            .boxed(),
        );
    }

    /// Waits for the next validation result, forever if no message is being validated. Cancel-safe.
    pub async fn next_validated(&mut self) -> ValidatedMessage {
        match self.validating.next().await {
            Some(validated) => validated,
            None => std::future::pending().await,
        }
    }

    /// Reports a validation result to gossipsub. Returns `true` if the message was rejected, in which case the
    /// forwarding peer is at fault: validity is the same on every node and at any time, so honest peers never forward
    /// invalid messages.
    pub fn on_validated(&mut self, gossipsub: &mut gossipsub::Behaviour, validated: &ValidatedMessage) -> bool {
        let acceptance = match validated.verdict {
            GossipVerdict::Accept => MessageAcceptance::Accept,
            GossipVerdict::Ignore => MessageAcceptance::Ignore,
            GossipVerdict::Reject => MessageAcceptance::Reject,
        };
        gossipsub.report_message_validation_result(&validated.message, &validated.from, acceptance);
        validated.verdict == GossipVerdict::Reject
    }

    /// Returns when [`publish_queued`](Self::publish_queued) must next be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        // A message still queued after `all_deadline` waits for the first subscriber.
        let due = |queued: &QueuedGossip| if queued.waiting_for_all { queued.all_deadline } else { queued.expires };
        self.queued.iter().map(due).min()
    }

    /// Publishes the queued messages that are ready, and drops expired ones.
    pub fn publish_queued(&mut self, gossipsub: &mut gossipsub::Behaviour, now: Instant) {
        self.queued.retain_mut(|queued| {
            queued.waiting_for_all &= now < queued.all_deadline;
            match queued.try_publish(gossipsub, now) {
                Ok(published) => !published && queued.expires > now,
                Err(error) => {
                    tracing::debug!(topic = %queued.topic, "cannot publish a gossip message: {error}");
                    false
                }
            }
        });
    }
}
