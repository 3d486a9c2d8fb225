//! Exchanges status reports and share links with peers: with each peer when it connects and after every change, and
//! with one peer every hour.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use futures::{
    AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _,
    stream::{self, FuturesUnordered},
};
use p2p_node_net::{InboundStream, NetError, Network, Stream};
use p2p_node_vfs::SharedDrop;
use p2p_protocol::PeerId;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    Monitor,
    peer_reports::{PeerReportDigest, ReportsByPeer},
};
use crate::{
    calendar::HOUR,
    node::{LocalNode, WeakNode},
    report::{SafetyLevel, SafetyReport},
    shares::ShareTable,
};

/// Large enough for all status reports and share links of a message at their maximum size.
const MAX_MESSAGE_BYTES: u64 = 16 << 20;
/// The maximum number of dropped versions in a message: two full histories with their snapshots, in at most 12 MiB.
const MAX_DROPS: usize = 3000;
/// The maximum number of inbound streams served concurrently, and also the length of the queue of waiting streams.
const MAX_INBOUND: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The interval of the periodic exchange, which fetches the status reports of machines that never connect directly to
/// this one.
const REFRESH_INTERVAL: Duration = Duration::from_secs(HOUR);
/// How long to wait for a peer's verdict. The peer's check takes up to two seconds.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a user's command waits for a peer to accept or confirm a share link.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an exchange waits for the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of peers queried in parallel, so that a peer that has just died causes no delay.
const JUDGES: usize = 3;
/// With at most this many members, the full digest is always sent, because it is smaller than the status report that it
/// accompanies.
const ALWAYS_LISTED: usize = 8;
/// During a burst of new connections, at most one exchange per this interval compares all status reports. A hundred
/// peers would all return the same ones.
const COMPARISON_PAUSE: Duration = Duration::from_secs(5);

/// Which status reports an exchange covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerReportScope {
    All,
    /// Only the reports of the two peers in the exchange, so that the cost does not depend on the size of the network.
    Pair,
}

/// A request or its response.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct PeerReportMessage {
    known: PeerReportDigest,
    #[serde(rename = "cards")]
    peer_reports: ReportsByPeer,
    /// Whether `known` covers only the two peers in the exchange.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pair: bool,
    /// In a request: whether the peer must refresh the folder states in its status report before it responds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    fresh: bool,
    /// In a request: the fingerprint of the catalogue whose copies are to be checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<[u8; 16]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verdict: Option<SafetyReport>,
    /// In an archive's request, an empty list. In its response, the dropped versions that the sender can restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    drops: Option<Vec<SharedDrop>>,
    /// The digest of the sender's share links.
    links_digest: String,
    /// The sender's share links. They are sent only once the sender knows that the two digests differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<ShareTable>,
}

impl PeerReportMessage {
    /// Builds a message with this node's digest. It carries this node's own status report or, given the peer's digest
    /// `theirs`, the reports that the peer is missing.
    fn of(node: &LocalNode, peer: PeerId, scope: PeerReportScope, theirs: Option<&PeerReportDigest>) -> Self {
        let local = node.fs().names().local().to_string();
        let pair = scope == PeerReportScope::Pair;
        let record = if pair { node.monitor().record() } else { node.monitor().current_record() };
        let mut peer_reports = match theirs {
            Some(theirs) if !pair => record.others.newer_than(theirs),
            _ => ReportsByPeer::new(),
        };
        if theirs.and_then(|theirs| theirs.get(&local)).is_none_or(|row| row.0 != record.own.sequence) {
            peer_reports.insert(local.clone(), Arc::new(record.own.clone()));
        }
        let mut known = record.others.digest(node.monitor().now());
        if pair {
            known = known.remove_entry(&peer.to_string()).into_iter().collect();
        }
        known.insert(local, (record.own.sequence, 0));
        Self { known, peer_reports, pair, links_digest: node.shares().table.borrow().digest(), ..Self::default() }
    }

    /// Merges the sender's share links, and returns this node's links if the sender is missing any of them.
    async fn merge_links(&mut self, node: &LocalNode) -> Option<ShareTable> {
        // The links are merged in memory immediately. Only saving them can time out, and it must not delay a report
        // about a failing disk.
        if let Some(links) = self.links.take()
            && let Ok(Err(error)) = timeout(SAVE_TIMEOUT, node.take_shares(links)).await
        {
            tracing::debug!(%error, "cannot save the links");
        }
        let own = node.shares().table.borrow();
        (self.links_digest != own.digest()).then(|| own.clone())
    }

    fn merge_into(&mut self, node: &LocalNode, sender: PeerId) {
        let monitor = node.monitor();
        let local = node.fs().names().local().to_string();
        self.peer_reports.remove(&local);
        let mut record = monitor.record();
        if let Some((sequence, _)) = self.known.get(&local).filter(|row| row.0 > record.own.sequence) {
            record.own.sequence = sequence.saturating_add(1);
            monitor.report_changed.send_replace(());
        }
        let has_news = record.others.merge(
            &sender.to_string(),
            &self.known,
            std::mem::take(&mut self.peer_reports),
            monitor.now(),
        );
        if has_news || !self.pair {
            record.others.follow(&mut monitor.member_list.current(), monitor.now());
        }
        if has_news {
            node.services().locate.restore_labels(record.others.labels());
            monitor.member_list.notify();
            monitor.news.send_replace(());
        }
    }

    async fn write(&self, stream: &mut Stream) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        stream.write_all(&[&(json.len() as u32).to_be_bytes(), &json[..]].concat()).await?;
        stream.flush().await
    }

    async fn read(stream: &mut Stream) -> io::Result<Self> {
        let mut length = [0; 4];
        stream.read_exact(&mut length).await?;
        let mut json = Vec::new();
        stream.take(MAX_MESSAGE_BYTES.min(u32::from_be_bytes(length).into())).read_to_end(&mut json).await?;
        Ok(serde_json::from_slice(&json)?)
    }
}

pub(super) async fn start(node: &LocalNode) -> Result<(), NetError> {
    let Some(protocol) = node.monitor().protocol.clone() else { return Ok(()) };
    let network = node.services().network.clone();
    let inbound = network.accept_streams(&*protocol, MAX_INBOUND).await?;
    drop(node.tasks().serve("cards, served", serve(node.downgrade(), inbound)));
    drop(node.tasks().serve("cards", spread(node.downgrade(), node.monitor().clone(), network, protocol)));
    Ok(())
}

async fn serve(node: WeakNode, mut inbound: mpsc::Receiver<InboundStream>) {
    let streams = stream::poll_fn(|context| inbound.poll_recv(context));
    let answer = |(peer, stream)| {
        let node = node.upgrade();
        async move {
            let Some(node) = node else { return };
            let _the_peer_retries = timeout(TIMEOUT, respond(&node, peer, stream)).await;
        }
    };
    streams.for_each_concurrent(MAX_INBOUND, answer).await;
}

async fn respond(node: &LocalNode, peer: PeerId, mut stream: Stream) -> io::Result<()> {
    let mut request = PeerReportMessage::read(&mut stream).await?;
    request.merge_into(node, peer);
    let links = request.merge_links(node).await;
    if request.fresh && super::refresh_own_report(node) {
        node.monitor().report_changed.send_replace(());
    }
    let scope = if request.pair { PeerReportScope::Pair } else { PeerReportScope::All };
    let mut response = PeerReportMessage { links, ..PeerReportMessage::of(node, peer, scope, Some(&request.known)) };
    // Give a verdict only if the catalogues match. Otherwise it might not cover the peer's newest files.
    if request.check.is_some_and(|theirs| theirs == node.services().catalogue.fingerprint().0) {
        response.verdict = Some(node.status().verdict_on_copies().await);
    }
    if request.drops.is_some() {
        response.drops = node.fs().history().shared_drops(MAX_DROPS).ok();
    }
    response.write(&mut stream).await?;
    stream.close().await
}

async fn exchange(
    node: &LocalNode,
    peer: PeerId,
    mut scope: PeerReportScope,
    check: Option<[u8; 16]>,
) -> io::Result<Option<SafetyReport>> {
    let is_unknown = node.monitor().peer_report(&peer.to_string()).is_none();
    if is_unknown || node.monitor().member_list.lock().entries().count() <= ALWAYS_LISTED {
        scope = PeerReportScope::All;
    }
    let mut response =
        request(node, peer, PeerReportMessage { check, ..PeerReportMessage::of(node, peer, scope, None) }).await?;
    if let links @ Some(_) = response.merge_links(node).await {
        request(node, peer, PeerReportMessage { links, ..PeerReportMessage::of(node, peer, scope, None) }).await?;
    }
    Ok(response.verdict)
}

async fn request(node: &LocalNode, peer: PeerId, message: PeerReportMessage) -> io::Result<PeerReportMessage> {
    let protocol = node.monitor().protocol.clone().ok_or(io::ErrorKind::Unsupported)?;
    let mut stream = node.services().network.open_stream(peer, protocol).await.map_err(io::Error::other)?;
    message.write(&mut stream).await?;
    let mut response = PeerReportMessage::read(&mut stream).await?;
    response.merge_into(node, peer);
    Ok(response)
}

async fn spread(node: WeakNode, monitor: Arc<Monitor>, network: Network, protocol: String) {
    let mut table = network.peers();
    let mut peer_report = monitor.report_changed.subscribe();
    let Some(mut links) = node.upgrade().map(|node| node.shares().table.subscribe()) else { return };
    // The peers that have been, or are being, sent the current status report, each with its connection epoch.
    let mut told = BTreeMap::new();
    // Only one exchange runs per peer at a time, so that an older status report cannot overtake a newer one.
    let mut busy = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    // The peers that have had an exchange on their present connection.
    let mut met = BTreeMap::new();
    let mut compare_from = Instant::now();
    let mut refresh_at = Instant::now() + REFRESH_INTERVAL;
    loop {
        let peers = table.borrow_and_update().clone();
        for list in [&mut told, &mut met] {
            list.retain(|peer, epoch| peers.peers.get(peer).is_some_and(|row| row.connected && row.epoch == *epoch));
        }
        for (peer, row) in peers.peers.iter().filter(|(_, row)| row.connected && row.protocols.contains(&protocol)) {
            if !told.contains_key(peer) && busy.insert(*peer) {
                told.insert(*peer, row.epoch);
                let mut scope = PeerReportScope::Pair;
                if met.insert(*peer, row.epoch).is_none() && compare_from <= Instant::now() {
                    compare_from = Instant::now() + COMPARISON_PAUSE;
                    scope = PeerReportScope::All;
                }
                running.push(tell(node.clone(), *peer, scope));
            }
        }
        tokio::select! {
            changed = table.changed() => if changed.is_err() { return },
            Ok(()) = peer_report.changed() => told.clear(),
            Ok(()) = links.changed() => told.clear(),
            Some((peer, is_told)) = running.next() => {
                busy.remove(&peer);
                if !is_told {
                    told.remove(&peer);
                    met.remove(&peer);
                }
            }
            () = sleep_until(refresh_at) => {
                refresh_at = Instant::now() + REFRESH_INTERVAL;
                let next = told.keys().nth((monitor.now() / HOUR) as usize % told.len().max(1)).copied();
                told.retain(|peer, _| Some(*peer) != next);
                met.retain(|peer, _| Some(*peer) != next);
            }
        }
    }
}

/// Sends this machine's status report to `peer`, and returns whether that succeeded. On failure, waits for
/// `RETRY_DELAY` before returning.
async fn tell(node: WeakNode, peer: PeerId, scope: PeerReportScope) -> (PeerId, bool) {
    if let Some(node) = node.upgrade()
        && let Ok(Ok(_)) = timeout(TIMEOUT, exchange(&node, peer, scope, None)).await
    {
        return (peer, true);
    }
    sleep(RETRY_DELAY).await;
    (peer, false)
}

/// Starts an exchange with up to `most` connected peers. Each future yields its peer's id on success.
fn exchanges(node: &LocalNode, most: usize) -> FuturesUnordered<impl Future<Output = Option<PeerId>>> {
    let table = node.services().network.peers().borrow().clone();
    let protocol = node.monitor().protocol.as_ref();
    let peers =
        table.peers.iter().filter(|(_, row)| row.connected && protocol.is_some_and(|own| row.protocols.contains(own)));
    let with = |peer| async move {
        timeout(LINK_TIMEOUT, exchange(node, peer, PeerReportScope::Pair, None)).await.ok()?.ok().map(|_| peer)
    };
    peers.take(most).map(|(peer, _)| with(*peer)).collect()
}

/// Sends this node's status report and share links to all connected peers, and returns the members that did not receive
/// them.
pub(crate) async fn tell_all(node: &LocalNode) -> Vec<PeerId> {
    let told: Vec<_> = exchanges(node, usize::MAX).collect().await;
    let others = node.members().into_iter().map(|(peer, _)| peer);
    others
        .filter(|peer| !told.contains(&Some(*peer)) && node.monitor().peer_report(&peer.to_string()).is_some())
        .collect()
}

/// Asks a connected peer for a fresh status report, and returns whether it answered.
pub(crate) async fn ask_for_report(node: &LocalNode, peer: PeerId) -> bool {
    let message = PeerReportMessage { fresh: true, ..PeerReportMessage::of(node, peer, PeerReportScope::All, None) };
    node.services().locate.connected().contains(&peer)
        && matches!(timeout(VERDICT_TIMEOUT, request(node, peer, message)).await, Ok(Ok(_)))
}

/// Asks a peer which dropped versions it can restore, so that this archive fetches them too. Returns whether that
/// succeeded.
pub(super) async fn ask_for_drops(node: &LocalNode, peer: PeerId) -> bool {
    let message =
        PeerReportMessage { drops: Some(Vec::new()), ..PeerReportMessage::of(node, peer, PeerReportScope::Pair, None) };
    let Ok(Ok(response)) = timeout(TIMEOUT, request(node, peer, message)).await else { return false };
    node.fs().history().take_drops(response.drops.unwrap_or_default()).await.is_ok()
}

/// Asks a few peers for their share links, and merges those of the first peer to answer.
pub(crate) async fn ask_any(node: &LocalNode) {
    let mut answers = exchanges(node, JUDGES);
    while let Some(None) = answers.next().await {}
}

/// Asks a few storing peers to check the copies, and returns the first conclusive verdict.
pub(crate) async fn ask_for_verdict(node: &LocalNode) -> Option<SafetyReport> {
    let catalogue = node.services().catalogue.fingerprint().0;
    let mut judges = node.status().storing_peers();
    judges.retain(|peer| node.monitor().peer_report(&peer.to_string()).is_some());
    let mut answers: FuturesUnordered<_> = judges
        .into_iter()
        .take(JUDGES)
        .map(|peer| timeout(VERDICT_TIMEOUT, exchange(node, peer, PeerReportScope::Pair, Some(catalogue))))
        .collect();
    while let Some(answer) = answers.next().await {
        if let Ok(Ok(Some(verdict))) = answer
            && verdict.level != SafetyLevel::Unknown
        {
            return Some(verdict);
        }
    }
    None
}
