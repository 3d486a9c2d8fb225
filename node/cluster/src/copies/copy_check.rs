//! Checks on request whether the neighbours hold their copies, for `status`.
//!
//! The repair loop assumes that a peer holds its chunks until the next audit, which may be hours away. That is too weak
//! for telling a user that files are safe, so this check compares chunk sets now. It reads no chunk, changes nothing,
//! and runs only when a status is requested.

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
use crate::names::catalogue::owner_name;

/// Number of nearest machines that are asked.
const MAX_ASKED: usize = 20;
/// Number of publications read for their wanted copies. Bounds the work after each change of a huge catalogue.
pub const MAX_PUBLICATIONS: usize = 65_536;
/// Names that are remembered for each kind of finding.
const MAX_NAMES: usize = 32;
/// How long after the start of a check callers wait for it. The check continues afterwards.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Timeout of each request to a peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds of the pause between two checks of an unchanged network.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// Age at which a result is no longer reported.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Delay before an inconclusive check is repeated once. Right after an add, the machines are still indexing it.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Changes whenever the live publications or their wanted copies may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WantedRevision {
    catalogue: Fingerprint,
    /// A name's number of copies can change without a new publication. The indexer then replays the catalogue.
    replays: u64,
    /// Whether the catalogue has versions that are not on disk yet, which a reading of its pages misses.
    pub has_unsaved: bool,
}

/// That revision and the count of peer changes. A result is valid for one revision.
type NetworkRevision = (WantedRevision, u64);

/// The numbers of copies that live publications want.
#[derive(Clone, Default, Debug)]
pub struct WantedCopies {
    /// The distinct numbers. Empty if nothing is published.
    pub counts: BTreeSet<u8>,
    /// For each number, some names that want it.
    pub names: BTreeMap<u8, BTreeSet<String>>,
    /// The same for the labels of unnamed content.
    pub labels: BTreeMap<u8, BTreeSet<String>>,
    /// The names of which this node has published a version that yielded to another.
    pub yielded: BTreeSet<String>,
    /// Whether only a part of the catalogue was read.
    pub partial: bool,
}

impl WantedCopies {
    fn add(&mut self, publication: &Publication, local: PeerId) {
        self.counts.insert(publication.replicas);
        let (examples, name) = match owner_name(publication) {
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
    /// Returns whether this node and all asked peers could tell what they lack.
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
    /// The latest greeting of each recently seen storing peer that was asked, and its time.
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

    /// Returns the greeting that `peer` last sent to a check, which states its space.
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

    /// Returns the revision for which a reading of the catalogue that begins now is valid.
    pub fn wanted_revision(&self) -> WantedRevision {
        let catalogue = &self.deps.catalogue;
        WantedRevision {
            catalogue: catalogue.fingerprint(),
            replays: self.repair.replays(),
            has_unsaved: catalogue.has_unsaved(),
        }
    }

    /// Reads from the catalogue how many copies are wanted.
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

    /// Returns what this node knows without any traffic. That can show trouble, but never that files are safe.
    #[boxed]
    pub async fn local_findings(&self, wanted: WantedCopies) -> Option<CopyFindings> {
        self.compare(&[], wanted).await
    }

    async fn compare(&self, peers: &[PeerId], wanted: WantedCopies) -> Option<CopyFindings> {
        let has_unsaved = self.deps.catalogue.has_unsaved();
        let mut local = self.repair.overview().await.ok()?;
        local.indexing |= has_unsaved;
        // A node that stores nothing has no rows to compare.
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
