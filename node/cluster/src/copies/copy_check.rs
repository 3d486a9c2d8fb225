//! Checks on demand whether the neighbouring peers store their assigned chunks, for the `status` command.
//!
//! The repair loop assumes that a peer has its chunks until the next audit, which may be hours later. That is too weak
//! a basis for telling a user that files are safe, so this check compares chunk sets immediately. It reads no chunks,
//! changes nothing, and runs only when a status is requested.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{TryStreamExt as _, future::join_all};
use p2p_node_util::{boxed, worker::TaskGroup};
use p2p_protocol::{Key, PeerId, catalogue::Publication, reconcile::Fingerprint};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    repair::{RepairDeps, RepairOverview, RepairService},
    transfer::PeerHandshake,
};

/// Number of nearest machines that are asked.
const MAX_ASKED: usize = 20;
/// Maximum number of publications whose replica count is read. Bounds the work after each change to a huge catalogue.
pub const MAX_PUBLICATIONS: usize = 65_536;
/// Maximum number of example names or labels kept for each wanted number of copies.
const MAX_NAMES: usize = 32;
/// How long callers wait for a check, measured from its start. The check continues in the background afterwards.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Timeout of each request to a peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds of the pause between two checks of an unchanged network.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// Age at which a result is no longer reported.
const MAX_AGE: Duration = Duration::from_mins(1);
/// Delay before an inconclusive check is repeated once. Right after an add, the machines are still indexing it.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A token that changes whenever the live publications or their wanted numbers of copies may have changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WantedRevision {
    catalogue: Fingerprint,
    /// How often the indexer has replayed the catalogue. It does so when a name's number of copies changes without a
    /// new publication.
    replays: u64,
    /// Whether the catalogue has versions that are not on disk yet. A scan of the catalogue's pages misses them.
    pub has_unsaved: bool,
}

/// A `WantedRevision` and the peer change counter. A check's result is valid only while both are unchanged.
type NetworkRevision = (WantedRevision, u64);

/// The numbers of copies that live publications want.
#[derive(Clone, Default, Debug)]
pub struct WantedCopies {
    /// The distinct replica counts. Empty if nothing is published.
    pub counts: BTreeSet<u8>,
    /// For each replica count, some example names that request it.
    pub names: BTreeMap<u8, BTreeSet<String>>,
    /// For each replica count, some example labels of unnamed content that requests it.
    pub labels: BTreeMap<u8, BTreeSet<String>>,
    /// The names for which this node published a version that gives precedence to a conflicting version.
    pub yielded: BTreeSet<String>,
    /// Whether only a part of the catalogue was read.
    pub partial: bool,
}

impl WantedCopies {
    fn add(&mut self, publication: &Publication, local: PeerId) {
        self.counts.insert(publication.replicas);
        let (examples, name) = match publication.shown_name() {
            Some(name) => (&mut self.names, name),
            None => (&mut self.labels, &*publication.label),
        };
        let examples = examples.entry(publication.replicas).or_default();
        if examples.len() < MAX_NAMES && !examples.contains(name) {
            examples.insert(name.to_owned());
        }
        if publication.lineage.yields && publication.publisher == local {
            self.yielded.extend(publication.name.clone());
        }
    }
}

/// The result of a check.
#[derive(Clone, Default, Debug)]
pub struct CopyFindings {
    /// The copies that the catalogue asks for.
    pub wanted: WantedCopies,
    /// The repair loop's state.
    pub local: RepairOverview,
    /// Whether each asked peer holds all its chunks. `None` if the comparison was inconclusive.
    pub complete: BTreeMap<PeerId, Option<bool>>,
}

impl CopyFindings {
    /// Returns whether this node and all queried peers could determine which chunks they lack.
    pub fn is_conclusive(&self) -> bool {
        !self.local.indexing && self.complete.values().all(Option::is_some)
    }
}

#[derive(Clone, Debug)]
struct FinishedCheck {
    revision: NetworkRevision,
    findings: CopyFindings,
    at: Instant,
    pause: Duration,
}

#[derive(Default, Debug)]
struct CopyCheckState {
    running_since: Option<Instant>,
    last: Option<FinishedCheck>,
    /// The latest handshake of each queried storing peer that was seen recently, and when it was received.
    handshakes: BTreeMap<PeerId, (PeerHandshake, Instant)>,
}

/// Runs one check at a time and caches its result. Cheap to clone.
#[derive(Clone, Debug)]
pub struct CopyCheck {
    deps: RepairDeps,
    repair: RepairService,
    tasks: TaskGroup,
    state: Arc<watch::Sender<CopyCheckState>>,
}

impl CopyCheck {
    /// Creates the service, whose checks run in `tasks`.
    pub fn new(repair: RepairService, tasks: TaskGroup) -> Self {
        Self { deps: repair.deps().clone(), repair, tasks, state: Arc::default() }
    }

    /// Returns current findings, starting a check if one is due. Returns `None` if there are none within two seconds.
    #[boxed]
    pub async fn findings(&self) -> Option<CopyFindings> {
        let revision = (self.wanted_revision(), *self.deps.locate.changes().borrow());
        let start = self.state.send_if_modified(|state| {
            let due =
                state.last.as_ref().is_none_or(|last| last.revision != revision || last.at.elapsed() >= last.pause);
            due && state.running_since.is_none() && state.running_since.replace(Instant::now()).is_none()
        });
        if start {
            let this = self.clone();
            drop(self.tasks.task(async move {
                let last = this.run(revision).await;
                this.state.send_modify(|state| (state.running_since, state.last) = (None, last));
            }));
        }
        let running_since = self.state.borrow().running_since;
        if let Some(since) = running_since {
            let mut state = self.state.subscribe();
            drop(timeout_at(since + MAX_WAIT, state.wait_for(|state| state.running_since.is_none())).await);
        }
        let last = self.state.borrow().last.clone()?;
        (last.revision == revision && last.at.elapsed() < MAX_AGE).then_some(last.findings)
    }

    /// Returns the last handshake that a check received from `peer`, which reports the peer's free space.
    pub fn handshake(&self, peer: &PeerId) -> Option<PeerHandshake> {
        self.state.borrow().handshakes.get(peer).map(|(handshake, _)| handshake.clone())
    }

    async fn run(&self, revision: NetworkRevision) -> Option<FinishedCheck> {
        let same_catalogue = self.state.borrow().last.clone().filter(|last| last.revision.0 == revision.0);
        let (wanted, handshake_age) = match same_catalogue {
            Some(last) => (last.findings.wanted, MAX_PAUSE),
            None => (self.wanted_copies().await?, Duration::ZERO),
        };
        self.deps.locate.discovered().await;
        let local = self.deps.locate.local();
        let mut peers = self.deps.locate.ranked_cached(&Key::from(&local), MAX_ASKED);
        peers.retain(|peer| *peer != local);
        let began = Instant::now();
        let (findings, ()) = tokio::join!(self.compare(&peers, wanted), self.refresh_handshakes(&peers, handshake_age));
        let (mut findings, took) = (findings?, began.elapsed());
        if !findings.is_conclusive() && took < MAX_WAIT {
            sleep(RETRY_DELAY).await;
            findings = self.compare(&peers, findings.wanted).await?;
        }
        // An open dashboard asks every second, so slow checks are spaced out.
        Some(FinishedCheck { revision, findings, at: Instant::now(), pause: (20 * took).clamp(MIN_PAUSE, MAX_PAUSE) })
    }

    /// Returns the current revision. A catalogue scan that starts now is valid for this revision.
    pub fn wanted_revision(&self) -> WantedRevision {
        let catalogue = &self.deps.catalogue;
        WantedRevision {
            catalogue: catalogue.fingerprint(),
            replays: self.repair.replays(),
            has_unsaved: catalogue.has_unsaved(),
        }
    }

    /// Scans the catalogue for the numbers of copies that live publications request.
    #[boxed]
    pub async fn wanted_copies(&self) -> Option<WantedCopies> {
        let (mut pages, mut wanted, mut read) = (self.deps.catalogue.live_pages(), WantedCopies::default(), 0);
        while !wanted.partial
            && let Some(page) = pages.try_next().await.ok()?
        {
            for publication in &page {
                wanted.add(publication, self.deps.locate.local());
            }
            read += page.len();
            wanted.partial = read > MAX_PUBLICATIONS;
        }
        Some(wanted)
    }

    /// Returns findings from local state alone, without contacting peers. They can reveal a problem, but never prove
    /// that files are safe.
    #[boxed]
    pub async fn local_findings(&self, wanted: WantedCopies) -> Option<CopyFindings> {
        self.compare(&[], wanted).await
    }

    async fn compare(&self, peers: &[PeerId], wanted: WantedCopies) -> Option<CopyFindings> {
        let has_unsaved = self.deps.catalogue.has_unsaved();
        let mut local = self.repair.overview().await.ok()?;
        local.indexing |= has_unsaved;
        // A node that stores no chunks has no chunk set to compare with its peers' sets.
        let peers = if local.storing { peers } else { &[] };
        let answers =
            join_all(peers.iter().map(|peer| timeout(PEER_TIMEOUT, self.deps.audit.is_complete(*peer)))).await;
        let complete = peers.iter().copied().zip(answers.into_iter().map(|answer| answer.ok().flatten())).collect();
        Some(CopyFindings { wanted, local, complete })
    }

    async fn refresh_handshakes(&self, peers: &[PeerId], max_age: Duration) {
        let recent = self.deps.locate.last_seen();
        self.state.send_modify(|state| state.handshakes.retain(|peer, _| recent.contains_key(peer)));
        let refresh = |peer: PeerId| async move {
            let due = self.state.borrow().handshakes.get(&peer).is_none_or(|(_, at)| at.elapsed() >= max_age);
            if due && let Ok(Ok(handshake)) = timeout(PEER_TIMEOUT, self.deps.transfer.refresh(peer)).await {
                self.state.send_modify(|state| drop(state.handshakes.insert(peer, (handshake, Instant::now()))));
            }
        };
        join_all(peers.iter().copied().map(refresh)).await;
    }
}
