//! Lets an add skip the chunks that an earlier version of the same name has already replicated.
//!
//! The *baseline* of an add is the last version of the name for which enough copies were acknowledged. While that
//! version is live, no machine deletes its chunks and repair maintains their copies, so the next add need not offer
//! them to peers. Being in the catalogue is not enough, because `add --local` publishes chunks that no other machine
//! has. Disks can still lose chunks, so this node compares chunk sets with its closest peers, as in an audit, and does
//! not skip the chunks that they lack.
//!
//! The comparison can miss lost copies in a network of more than k + 4 machines, where k is the number of copies. A
//! machine that stores nothing learns only of the losses that the holders have noticed. Repair finds the remaining
//! losses.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    ChunkRef, Cid, Codec, Key, PeerId,
    catalogue::{EntryKey, Publication},
    manifest::ManifestForm,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    fetch::FetchJob,
    repair::{RepairDeps, RepairService},
    replicate::ReplicationOptions,
};

/// The baseline records, keyed by the network tag and the hash of the name or label.
const BASELINES: RecordTable<BaselineRecord> =
    RecordTable::new(RecordKind::Baseline, BaselineRecord::encode, |_, value| BaselineRecord::decode(value));
pub(crate) const FORMATS: StoredFormats = &[&BASELINES];

/// A version with at most this many chunks is not recorded as a baseline. Offering all its chunks again costs under 8
/// KB for three copies.
const MIN_CHUNKS: u64 = 64;
/// Number of closest peers whose chunk sets are compared with this node's.
const MAX_COMPARED: usize = 20;
/// Base timeout for comparing chunk sets with peers. If it expires, the add runs without a baseline.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of chunks for which the comparison timeout grows by one second. This is about the rate of offering each chunk
/// instead (230 s for a million chunks, on five machines sharing two cores), so waiting for a busy indexer is cheaper.
const CHUNKS_PER_SECOND: u64 = 5_000;
/// Delay before an inconclusive comparison is retried. The peers' catalogues and peer views differ briefly after each
/// change.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long after an acknowledgement or a comparison a baseline is trusted without comparing again, unless a peer
/// connects or disconnects. Right after an add, peers that are still indexing it would appear to lack its chunks.
const FRESH_FOR: Duration = Duration::from_secs(60);
/// No baseline is used if at least this many local chunks are damaged.
const MAX_DAMAGED: usize = 4096;

/// Finds and records baselines. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Baselines {
    repair: RepairService,
    /// For each record key, when the copies were last checked and the value of the peer change counter at that time.
    /// Entries expire after `FRESH_FOR`.
    checked: Arc<Mutex<HashMap<Bytes, (Instant, u64)>>>,
}

/// Handle through which one add looks up and records its baseline.
#[derive(Clone, Debug)]
pub struct BaselineQuery {
    baselines: Baselines,
    name: Option<String>,
    record_key: Bytes,
    replication: ReplicationOptions,
    /// The value of the peer change counter when the add began.
    peer_changes: u64,
}

/// A live version whose chunks need not be sent again.
#[derive(Debug)]
pub struct Baseline {
    deps: RepairDeps,
    /// The version.
    pub publication: Publication,
    /// Acknowledged copies of each chunk, but no more than the reachable machines can hold.
    pub copies: u8,
    /// Chunks of any publication of which a copy is known to be missing.
    lacking: BTreeSet<Key>,
}

impl Baselines {
    /// Creates the service.
    pub fn new(repair: RepairService) -> Self {
        Self { repair, checked: Arc::default() }
    }

    /// Begins an add under `name`. Without a name, the baseline is the last add with the same `label`.
    pub fn query(&self, name: Option<&str>, label: &str, replication: ReplicationOptions) -> BaselineQuery {
        let deps = self.repair.deps();
        // A name has no slash.
        let slot = blake3::hash(name.map_or_else(|| format!("/{label}"), str::to_owned).as_bytes());
        let record_key =
            [BASELINES.prefix(), &deps.catalogue.ledger().network_tag(), &slot.as_bytes()[..16]].concat().into();
        let peer_changes = *deps.locate.changes().borrow();
        BaselineQuery { baselines: self.clone(), name: name.map(str::to_owned), record_key, replication, peer_changes }
    }

    /// Returns whether the `peers` that are among this node's closest have all their assigned chunks, by comparing
    /// chunk sets once `publication` is indexed. Returns `false` on a machine that stores no copies, because it has no
    /// set to compare.
    #[boxed]
    pub async fn are_complete(&self, peers: &BTreeSet<PeerId>, publication: &Publication) -> bool {
        let locate = &self.repair.deps().locate;
        let nearest = locate.ranked_cached(&Key::from(&locate.local()), MAX_COMPARED);
        let lacking = self.lacking_on(nearest.iter().copied().filter(|peer| peers.contains(peer)), publication);
        nearest.contains(&locate.local())
            && timeout(compare_timeout(publication), lacking).await.is_ok_and(|keys| keys.is_empty())
    }

    /// Returns the chunks that the `peers` lack. Repeats comparisons until they are conclusive.
    async fn lacking_on(&self, peers: impl Iterator<Item = PeerId>, publication: &Publication) -> Vec<Key> {
        let compare = |peer| async move {
            loop {
                if self.repair.has_indexed(publication)
                    && let Some((keys, _)) = self.repair.deps().audit.lacking(peer).await
                {
                    return keys;
                }
                sleep(RETRY_DELAY).await;
            }
        };
        join_all(peers.map(compare)).await.concat()
    }

    /// Locks the `checked` map after removing the entries that have expired or predate a peer change.
    fn fresh_checks(&self) -> MutexGuard<'_, HashMap<Bytes, (Instant, u64)>> {
        let peer_changes = *self.repair.deps().locate.changes().borrow();
        let mut checked = lock(&self.checked);
        checked.retain(|_, (at, changes)| *changes == peer_changes && at.elapsed() < FRESH_FOR);
        checked
    }
}

fn compare_timeout(publication: &Publication) -> Duration {
    COMPARE_TIMEOUT + Duration::from_secs(publication.chunks / CHUNKS_PER_SECOND)
}

impl BaselineQuery {
    /// Returns the manifest format of this node's current version of the entry, if that version already has the DAG
    /// `root`.
    pub fn published_form(&self, root: Cid) -> Option<ManifestForm> {
        let (catalogue, local) = (&self.deps().catalogue, self.deps().locate.local());
        // An encrypted root is published with the raw codec, so both CIDs are tried.
        [root, Cid { codec: Codec::Raw, ..root }].into_iter().find_map(|root| {
            let key = self.name.as_ref().map_or(EntryKey::unnamed(&local, &root), |name| EntryKey::named(&local, name));
            let current = catalogue.current(&local, &key).filter(|current| current.root == root && !current.removed)?;
            Some(current.listing.manifest()?.0)
        })
    }

    /// Returns the baseline, if one exists and has as many copies as this add requires.
    #[boxed]
    pub async fn find(&self) -> Option<Baseline> {
        let deps = self.deps();
        let record = self.recorded().filter(|_| !self.replication.local)?;
        let copies = record.copies;
        // The catalogue must first be compared with a peer's. A data directory restored from a backup may list a
        // version that has since been removed.
        if deps.locate.reachable() > 0 && !deps.catalogue.ledger().has_compared(COMPARE_TIMEOUT).await {
            return None;
        }
        let publication = deps.catalogue.version(&deps.locate.local(), &record.entry, record.version)?;
        let is_recorded = BaselineRecord::of(&publication, copies).is_some_and(|expected| expected == record);
        let suffices = publication.replicas >= self.replication.wanted && self.is_enough(copies);
        // A comparison cannot detect a lost chunk whose holders are all offline, or whose only holder is this node.
        let may_be_lost = deps.locate.missing().len() >= usize::from(copies)
            || copies.min(self.available()) <= 1 && self.baselines.repair.health().missing > 0;
        if !is_recorded || !suffices || may_be_lost || self.available() == 0 {
            return None;
        }
        let lacking = self.find_lacking(&publication).await?;
        Some(Baseline { deps: deps.clone(), publication, copies: copies.min(self.available()), lacking })
    }

    /// Makes the add's publication the next baseline, if each chunk was acknowledged in enough `copies`.
    #[boxed]
    pub async fn record(&self, publication: &Publication, copies: u8) {
        let qualifies = !self.replication.local && publication.chunks > MIN_CHUNKS && self.is_enough(copies);
        let Some(record) = BaselineRecord::of(publication, copies).filter(|_| qualifies) else { return };
        let (store, key) = (&self.deps().store, self.record_key.clone());
        self.baselines.fresh_checks().entry(key.clone()).or_insert((Instant::now(), self.peer_changes));
        if self.recorded().as_ref() != Some(&record)
            && let Err(error) = BASELINES.put(store, &key, &record).await
        {
            tracing::debug!(%error, "cannot record a baseline");
        }
    }

    /// Replaces the baseline `old` with `new`. Does nothing if `old` is not the baseline. `copies` is the number of
    /// acknowledged copies of the chunks that `new` adds.
    #[boxed]
    pub async fn carry(&self, old: &Publication, new: &Publication, copies: u8) {
        let store = &self.deps().store;
        let Some(before) = self.recorded() else { return };
        if BaselineRecord::of(old, before.copies).as_ref() != Some(&before) {
            return;
        }
        let copies = copies.min(before.copies);
        if let Some(record) =
            BaselineRecord::of(new, copies).filter(|_| !self.replication.local && self.is_enough(copies))
            && let Err(error) = store.tidy_records(vec![(self.record_key.clone(), Some(record.encode()))]).await
        {
            tracing::debug!(%error, "cannot record a baseline");
        }
    }

    /// Returns the stored baseline record, or `None` if it is absent or unreadable. An add then offers every chunk.
    fn recorded(&self) -> Option<BaselineRecord> {
        BASELINES.get(&self.deps().store, &self.record_key).ok().flatten()
    }

    /// Returns the chunks that have lost a copy, or `None` if that cannot be determined.
    async fn find_lacking(&self, publication: &Publication) -> Option<BTreeSet<Key>> {
        let damaged =
            self.deps().store.damaged(None, MAX_DAMAGED).ok().filter(|damaged| damaged.len() < MAX_DAMAGED)?;
        let mut lacking: BTreeSet<Key> = damaged.iter().map(ChunkRef::key).collect();
        if !self.baselines.fresh_checks().contains_key(&self.record_key) {
            let Ok(compared) = timeout(compare_timeout(publication), self.compare(publication)).await else {
                let indexed = self.baselines.repair.has_indexed(publication);
                tracing::info!(
                    chunks = publication.chunks,
                    indexed,
                    "cannot confirm the last version's copies in time; this add checks every chunk"
                );
                return None;
            };
            lacking.extend(compared?);
        }
        Some(lacking)
    }

    /// Returns the chunks that the nearest peers lack.
    async fn compare(&self, publication: &Publication) -> Option<Vec<Key>> {
        let RepairDeps { locate, audit, .. } = self.deps();
        let nearest = locate.ranked_cached(&Key::from(&locate.local()), MAX_COMPARED);
        // Another site is expected to lag behind, and asking it would make the add wait for the line.
        let nearby = nearest.iter().filter(|peer| !locate.is_elsewhere(peer)).count();
        let skips_far = nearby >= self.available().into();
        let peers = nearest.iter().copied();
        let peers = peers.filter(|peer| *peer != locate.local() && !(skips_far && locate.is_elsewhere(peer)));
        // A node that stores no chunks has no chunk set to compare, so it relies on each peer's own count of missing
        // chunks.
        if !nearest.contains(&locate.local()) {
            let counts = join_all(peers.map(|peer| audit.missing_count(peer))).await;
            let is_whole = counts.iter().all(|count| *count == Some(0)) && self.is_manifest_held(publication).await;
            return is_whole.then(Vec::new);
        }
        Some(self.baselines.lacking_on(peers, publication).await)
    }

    /// Returns whether a peer has the manifest's root chunk. This detects wiped peers, which cannot read the manifest
    /// and therefore report no missing chunks.
    async fn is_manifest_held(&self, publication: &Publication) -> bool {
        let RepairDeps { locate, transfer, .. } = self.deps();
        let Some((_, root)) = publication.listing.manifest() else { return false };
        let candidates = locate.write_candidates(&root.hash, publication.replicas, self.available()).await;
        for peer in candidates.into_iter().take(publication.replicas.into()) {
            if matches!(transfer.holdings(peer, vec![root.hash]).await.as_deref(), Ok([Some(_)])) {
                return true;
            }
        }
        false
    }

    /// Returns how many of the copies that the add waits for the reachable machines can hold.
    fn available(&self) -> u8 {
        let locate = &self.deps().locate;
        locate.ranked_cached(&Key([0; 32]), self.replication.quorum(locate).into()).len() as u8
    }

    fn is_enough(&self, copies: u8) -> bool {
        copies >= self.available().min(self.replication.wait.unwrap_or(u8::MAX)).max(1)
    }

    fn deps(&self) -> &RepairDeps {
        self.baselines.repair.deps()
    }
}

impl Baseline {
    /// Returns the format of this version's manifest, if it has a manifest.
    pub fn form(&self) -> Option<ManifestForm> {
        Some(self.publication.listing.manifest()?.0)
    }

    /// Returns whether no copy is known to be missing.
    pub fn is_whole(&self) -> bool {
        self.lacking.is_empty()
    }

    /// Returns whether a copy of `chunk` is known to be missing.
    pub fn lacks(&self, chunk: &ChunkRef) -> bool {
        !self.is_whole() && self.lacking.contains(&chunk.key())
    }

    /// Returns whether the catalogue still has this version.
    pub fn is_live(&self) -> bool {
        let own = &self.publication;
        self.deps.catalogue.version(&own.publisher, &own.key(), own.version).as_ref() == Some(own)
    }

    /// Starts reading the version's manifest.
    pub fn fetch(&self) -> FetchJob {
        self.deps.fetch.begin(self.publication.root, Vec::new(), self.publication.replicas)
    }
}

#[derive(PartialEq, Eq, Debug)]
struct BaselineRecord {
    copies: u8,
    entry: EntryKey,
    version: u64,
    /// The address of the manifest's root.
    manifest: [u8; 36],
}

impl BaselineRecord {
    /// Creates the record for `publication`. Returns `None` for a removal or a version without a manifest.
    fn of(publication: &Publication, copies: u8) -> Option<Self> {
        let (_, manifest) = publication.listing.manifest().filter(|_| !publication.removed)?;
        Some(Self { copies, entry: publication.key(), version: publication.version, manifest: manifest.to_bytes() })
    }

    fn encode(&self) -> Bytes {
        [&[self.copies][..], &self.entry.0, &self.version.to_be_bytes(), &self.manifest].concat().into()
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let (&copies, rest) = value.split_first()?;
        let (entry, rest) = rest.split_first_chunk()?;
        let (version, manifest) = rest.split_first_chunk()?;
        Some(Self {
            copies,
            entry: EntryKey(*entry),
            version: u64::from_be_bytes(*version),
            manifest: manifest.try_into().ok()?,
        })
    }
}
