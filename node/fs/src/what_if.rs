//! What the loss of machines would cost: computed from the holders of every chunk, or tried in a drill.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    mem,
};

use futures::TryStreamExt as _;
use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_content::inspect::{DRILL_FILES, DrillOutcome};
use p2p_node_util::{boxed, progress::JobProgress};
use p2p_protocol::{ChunkRef, PeerId, catalogue::Publication, replicate::max_candidates};
use rand::seq::SliceRandom as _;
use tokio::sync::watch::Sender;

use crate::{
    Fs, Result,
    past::{ChunkTally, ChunkVisitor, short_id},
};

/// Chunks per question to a peer.
const BATCH: usize = 1024;

/// What would happen if some machines died now.
#[derive(Clone, Default, Debug)]
pub struct LossForecast {
    /// The bytes that no other machine has.
    pub lost_bytes: u64,
    /// References to the names whose current version has some of them.
    pub lost: Vec<String>,
    /// The other names that have some of them, in earlier versions or in the trash.
    pub lost_history: Vec<String>,
    /// The bytes that each of the other machines would fetch.
    pub copied: BTreeMap<PeerId, u64>,
    /// The other machines that store copies and did not answer. They count as lost too.
    pub silent: BTreeSet<PeerId>,
}

/// Asks the survivors which chunks they have. Memory is 16 bytes for each chunk that is lost or copied.
struct SurvivorCensus {
    fs: Fs,
    dead: BTreeSet<PeerId>,
    full: BTreeSet<PeerId>,
    finder: HolderFinder,
    progress: Sender<JobProgress>,
    /// The copies that the name at hand wants.
    replicas: u8,
    waiting: Vec<ChunkRef>,
    has_found_loss: bool,
    counted: HashSet<[u8; 8]>,
    forecast: LossForecast,
}

impl ChunkVisitor for SurvivorCensus {
    async fn visit(&mut self, chunk: ChunkRef) {
        self.waiting.push(chunk);
        if self.waiting.len() == BATCH {
            self.ask().await;
        }
    }
}

impl SurvivorCensus {
    /// Returns whether the `versions` would lose a chunk that `tally` has not seen before.
    async fn loses(&mut self, tally: &mut ChunkTally, versions: &[Publication]) -> bool {
        tally.visit_versions(&self.fs.clone(), versions, self).await;
        self.ask().await;
        let lacks_manifest = mem::take(&mut tally.is_incomplete);
        mem::take(&mut self.has_found_loss) || lacks_manifest
    }

    async fn ask(&mut self) {
        let chunks = mem::take(&mut self.waiting);
        let hashes: Vec<_> = chunks.iter().map(|chunk| chunk.cid.hash).collect();
        let local = self.fs.local();
        for (chunk, mut holders) in chunks.iter().zip(self.finder.find(&hashes, self.replicas).await) {
            if !self.dead.contains(&local) && self.fs.deps.references.holds(chunk).unwrap_or(false) {
                holders.push(local);
            }
            self.count(chunk, &holders);
        }
        self.progress.send_modify(|now| now.bytes += chunks.iter().map(|chunk| u64::from(chunk.length)).sum::<u64>());
    }

    fn count(&mut self, chunk: &ChunkRef, holders: &[PeerId]) {
        let bytes = u64::from(chunk.length);
        if holders.is_empty() {
            self.has_found_loss = true;
            self.forecast.lost_bytes += if self.counted.insert(short_id(chunk.cid)) { bytes } else { 0 };
            return;
        }
        // As in repair, the nearest machines that have the chunk or room for it become its replica set.
        let mut heirs =
            self.fs.deps.locate.ranked_cached(&chunk.key(), max_candidates(self.replicas) + self.dead.len());
        heirs.retain(|peer| !self.dead.contains(peer) && (holders.contains(peer) || !self.full.contains(peer)));
        heirs.truncate(self.replicas.into());
        heirs.retain(|peer| !holders.contains(peer));
        if !heirs.is_empty() && self.counted.insert(short_id(chunk.cid)) {
            heirs.into_iter().for_each(|peer| *self.forecast.copied.entry(peer).or_default() += bytes);
        }
    }
}

impl Fs {
    /// Returns what would be lost or copied if the `dead` died now. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the store does.
    #[boxed]
    pub async fn what_if(
        &self,
        dead: BTreeSet<PeerId>,
        finder: HolderFinder,
        progress: &Sender<JobProgress>,
    ) -> Result<LossForecast> {
        self.deps.inspect.wait_for_catalogue().await;
        let full = self.deps.locate.storing().into_iter().filter(|(.., flags)| flags.full).map(|(peer, ..)| peer);
        let mut census = SurvivorCensus {
            fs: self.clone(),
            dead: dead.clone(),
            full: full.chain(self.deps.store.usage().full.then(|| self.local())).collect(),
            finder: finder.without(dead.clone()),
            progress: progress.clone(),
            replicas: 0,
            waiting: Vec::new(),
            has_found_loss: false,
            counted: HashSet::new(),
            forecast: LossForecast::default(),
        };
        let mut names = self.space_takers(None).await?;
        // A chunk counts once, for the name that wants the most copies of it.
        names.sort_by_key(|version| std::cmp::Reverse(version.replicas));
        for version in names {
            census.replicas = version.replicas;
            let mut tally = ChunkTally::default();
            let shared = self.deps.catalogue.shared(&version.subject());
            let mut earlier = Vec::new();
            if let Some(line) = shared.timeline_of(&version) {
                let (periodic, deletions) = self.deps.catalogue.snapshots_by_purpose(line);
                earlier = [line.versions(), &periodic, &deletions].concat();
            }
            earlier.retain(Publication::is_content);
            let is_lost = version.is_content() && census.loses(&mut tally, std::slice::from_ref(&version)).await;
            match (is_lost, census.loses(&mut tally, &earlier).await) {
                (true, _) => census.forecast.lost.push(self.short_reference(&version)),
                (false, true) => census.forecast.lost_history.push(version.name.unwrap_or(version.label)),
                (false, false) => {}
            }
        }

        let connected = self.deps.locate.connected();
        let mut silent = census.finder.unresponsive().clone();
        silent.extend(self.deps.catch_up.members().into_iter().filter(|member| !connected.contains(member)));
        silent.retain(|peer| !dead.contains(peer) && !self.deps.catalogue.is_excluded(peer));
        census.forecast.lost.sort();
        Ok(LossForecast { silent, ..census.forecast })
    }

    /// Rebuilds the `suspects`, and random files of the names that want `min_replicas` or more, from the other machines.
    ///
    /// # Errors
    /// Fails if the store does.
    #[boxed]
    pub async fn drill(
        &self,
        suspects: Vec<String>,
        min_replicas: u8,
        progress: &Sender<JobProgress>,
    ) -> Result<DrillOutcome> {
        let mut names: Vec<_> = self.all_names().await.try_collect().await?;
        names.retain(|version| version.replicas >= min_replicas);
        names.shuffle(&mut rand::rng());
        names.truncate(DRILL_FILES);
        names.sort_by_key(|version| version.chunks);
        let names = names.iter().map(|version| self.short_reference(version)).collect();
        Ok(self.deps.inspect.drill(&self.deps.export, suspects, names, progress).await)
    }
}
