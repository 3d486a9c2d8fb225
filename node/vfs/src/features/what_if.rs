//! Forecasts what the loss of some machines would cost, from the holders of every chunk, and runs restore tests.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Mutex,
};

use futures::TryStreamExt as _;
use p2p_node_cluster::{
    copies::{holders::HolderFinder, repair::pins::load_pins},
    names::catalogue::FirstCatalogueSync,
};
use p2p_node_content::inspect::{LostFiles, MissingChunks, RESTORE_TEST_FILES, RestoreTestOutcome, find_lost_files};
use p2p_node_util::{boxed, lock, progress::JobProgress};
use p2p_protocol::{ChunkRef, PeerId, catalogue::Publication, manifest::ManifestRef};
use rand::seq::SliceRandom as _;
use tokio::sync::watch::Sender;

use super::{Features, replica_count::LiveName};
use crate::{Result, history::short_id, names::listed_chunks::list_versions};

/// Maximum number of paths listed in a forecast. The counts still include all lost files.
const MAX_PATHS: usize = 1000;

/// What would happen if some machines died now.
#[derive(Clone, Default, Debug)]
pub struct LossForecast {
    /// The number of files, in current versions, with a chunk that no other machine has.
    pub lost_files: u64,
    /// The total size of those files.
    pub lost_bytes: u64,
    /// The paths of those files, up to a limit.
    pub lost_paths: Vec<String>,
    /// References to the names whose current version would lose chunks.
    pub lost: Vec<String>,
    /// The other names that would lose chunks, in earlier versions or in the trash.
    pub lost_history: Vec<String>,
    /// Removed content that only this machine's pins keep. Set only if this machine is among those assumed lost.
    pub lost_pins: Vec<String>,
    /// The versions in which the lost chunks were found.
    pub endangered: Vec<Publication>,
    /// The bytes that each of the other machines would fetch.
    pub copied: BTreeMap<PeerId, u64>,
    /// The other machines that store copies and did not answer. They count as lost too.
    pub silent: BTreeSet<PeerId>,
    /// Whether this machine is new or wiped, and has not received the full catalogue. If so, more may be lost.
    pub may_lack_names: bool,
}

/// Asks the surviving machines which chunks they have. Uses 16 bytes of memory per chunk that is lost or copied.
struct SurvivorCount {
    features: Features,
    dead: BTreeSet<PeerId>,
    full: BTreeSet<PeerId>,
    finder: HolderFinder,
    progress: Sender<JobProgress>,
    found: Mutex<SurvivorFindings>,
    forecast: LossForecast,
}

struct SurvivorFindings {
    lost: MissingChunks,
    copied_chunks: HashSet<[u8; 8]>,
    copied_bytes: BTreeMap<PeerId, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum VersionFate {
    Survives,
    LosesChunks,
    /// The version's manifest is already unreachable, so it is unknown which files would survive.
    Unlisted,
}

impl SurvivorCount {
    /// Adds the files of `version` that need a lost chunk. The version counts as one file if they cannot be listed,
    /// for example because only the content's owner has the key.
    async fn add_files(&mut self, version: &Publication, fate: VersionFate) {
        let top =
            if version.name.is_some() { self.features.names().short_reference(version) } else { version.label.clone() };
        let listing = async {
            let reference = (fate != VersionFate::Unlisted).then(|| self.features.names().exact_reference(version))?;
            let root = self.features.deps.inspect.resolve(&reference).await.ok()?;
            let lost = lock(&self.found).lost.clone();
            find_lost_files(self.features.names().walker(), &root, version.chunks, lost, &reference).await.ok()
        };
        let lost = listing.await.unwrap_or(LostFiles { count: 1, bytes: version.size, paths: vec![String::new()] });
        let forecast = &mut self.forecast;
        forecast.lost_files += lost.count;
        forecast.lost_bytes = forecast.lost_bytes.saturating_add(lost.bytes);
        let paths = lost.paths.iter().map(|path| if path.is_empty() { top.clone() } else { format!("{top}/{path}") });
        forecast.lost_paths.extend(paths.take(MAX_PATHS - forecast.lost_paths.len()));
    }

    async fn add_name(&mut self, live: LiveName) {
        let mut base = None;
        let mut is_lost = false;
        let mut roots = HashSet::new();
        for head in &live.heads {
            // List each head in full: two heads may lack the same chunk, which their difference would not show.
            base = None;
            let fate = self.fate(&[head], &mut base).await;
            if fate == VersionFate::Survives || !roots.insert(head.root) {
                continue;
            }
            is_lost = true;
            self.forecast.lost.push(self.features.names().short_reference(head));
            self.add_files(head, fate).await;
        }
        let loses_history = self.fate(&Vec::from_iter(&live.earlier), &mut base).await != VersionFate::Survives;
        if loses_history && !is_lost {
            self.forecast.lost_history.push(live.name);
        }
    }

    /// Adds the pins of content that is no longer even in the trash. Repair keeps no copies of such content.
    async fn add_pins(&mut self) -> Result<()> {
        let endangered = self.forecast.endangered.len();
        for pin in load_pins(&self.features.deps.store)? {
            let pinned = pin.pinned();
            let is_lost = match pin.name() {
                Some(_) => {
                    self.features.deps.catalogue.shared(&pinned.subject()).follow(pinned).is_none_or(|now| now.removed)
                }
                None => {
                    self.features.names().version_with_root(&pinned.root).is_none()
                        && self.fate(&[pinned], &mut None).await != VersionFate::Survives
                }
            };
            if is_lost {
                self.forecast
                    .lost_pins
                    .push(pin.name().and(pinned.name.clone()).unwrap_or_else(|| pinned.root.to_string()));
            }
        }
        // Do not list pinned versions as endangered, because the other machines would free any new copies again.
        self.forecast.endangered.truncate(endangered);
        Ok(())
    }

    /// Finds the holders of the chunks of `versions` that are not in `base`, and then sets `base` to the last version's
    /// manifest. Returns the worst fate among them.
    async fn fate(&mut self, versions: &[&Publication], base: &mut Option<ManifestRef>) -> VersionFate {
        let losing = Mutex::new(BTreeSet::new());
        let (count, losing_versions) = (&*self, &losing);
        let visit = |at: usize, chunks: Vec<ChunkRef>| async move {
            if !count.survive(&chunks, versions[at].replicas).await {
                lock(losing_versions).insert(at);
            }
        };
        let are_listed =
            list_versions(versions, base, |version| count.features.names().listing_job(version), visit).await;
        let losing = std::mem::take(&mut *lock(&losing));
        self.forecast.endangered.extend(losing.iter().map(|at| versions[*at].clone()));
        if are_listed.contains(&false) {
            VersionFate::Unlisted
        } else if losing.is_empty() {
            VersionFate::Survives
        } else {
            VersionFate::LosesChunks
        }
    }

    /// Returns whether each of the `chunks` has a surviving holder.
    async fn survive(&self, chunks: &[ChunkRef], replicas: u8) -> bool {
        let mut all_survive = true;
        for (chunk, mut holders) in
            chunks.iter().zip(self.features.names().holders_of(&self.finder, chunks, replicas).await)
        {
            holders.retain(|holder| !self.dead.contains(holder));
            if holders.is_empty() {
                lock(&self.found).lost.insert(&chunk.cid.hash);
                all_survive = false;
            } else {
                self.count_repair(chunk, &holders, replicas);
            }
        }
        let bytes: u64 = chunks.iter().map(|chunk| u64::from(chunk.length)).sum();
        self.progress.send_modify(|now| now.bytes += bytes);
        all_survive
    }

    fn count_repair(&self, chunk: &ChunkRef, holders: &[PeerId], replicas: u8) {
        let bytes = u64::from(chunk.length);
        // As in repair, the new replica set is the nearest machines that have the chunk or free space for it.
        let locate = &self.features.deps.locate;
        let mut heirs = locate.candidates_cached(&chunk.key(), usize::from(replicas) + self.dead.len());
        heirs.retain(|peer| !self.dead.contains(peer) && (holders.contains(peer) || !self.full.contains(peer)));
        heirs = locate.holders_among(heirs, replicas);
        heirs.retain(|peer| !holders.contains(peer));
        let mut found = lock(&self.found);
        if !heirs.is_empty() && found.copied_chunks.insert(short_id(chunk.cid)) {
            for peer in heirs {
                *found.copied_bytes.entry(peer).or_default() += bytes;
            }
        }
    }
}

impl Features {
    /// Returns what would be lost or copied if the `dead` machines failed now. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn what_if(
        &self,
        dead: BTreeSet<PeerId>,
        finder: HolderFinder,
        progress: &Sender<JobProgress>,
    ) -> Result<LossForecast> {
        self.deps.inspect.wait_for_catalogue().await;
        let may_lack_names = self.names().first_catalogue_sync().await != FirstCatalogueSync::Finished;
        let mut replica_count = SurvivorCount {
            features: self.clone(),
            dead: dead.clone(),
            full: self.deps.locate.full().into_iter().collect(),
            finder: finder.without(dead.clone()),
            progress: progress.clone(),
            found: Mutex::new(SurvivorFindings {
                lost: MissingChunks::assumed(),
                copied_chunks: HashSet::new(),
                copied_bytes: BTreeMap::new(),
            }),
            forecast: LossForecast::default(),
        };
        self.writer().prepare_listing().await;
        let mut names = self.live_names(|_| true).await?;
        // A chunk counts once, for the name that wants the most copies of it.
        names.sort_by_cached_key(|live| std::cmp::Reverse(live.versions().map(|version| version.replicas).max()));
        for live in names {
            replica_count.add_name(live).await;
        }
        if dead.contains(&self.names().local()) {
            replica_count.add_pins().await?;
            replica_count.forecast.lost_history.extend(replica_count.forecast.lost_pins.clone());
        }

        let mut silent = replica_count.finder.unresponsive();
        silent.extend(self.trees().attendance().absent_members());
        silent.retain(|peer| !dead.contains(peer) && !self.deps.catalogue.is_excluded(peer));
        replica_count.forecast.lost.sort();
        replica_count.forecast.lost_paths.sort();
        let copied = std::mem::take(&mut lock(&replica_count.found).copied_bytes);
        Ok(LossForecast { copied, silent, may_lack_names, ..replica_count.forecast })
    }

    /// Runs a restore test: reads back from the other machines the `suspects`, and random files of the names that have
    /// at least `min_replicas` copies configured.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn test_restore(
        &self,
        suspects: Vec<String>,
        min_replicas: u8,
        progress: &Sender<JobProgress>,
    ) -> Result<RestoreTestOutcome> {
        let mut names: Vec<_> = self.names().all_names().await.try_collect().await?;
        names.retain(|version| version.replicas >= min_replicas);
        names.shuffle(&mut rand::rng());
        names.truncate(RESTORE_TEST_FILES);
        names.sort_by_key(|version| version.chunks);
        let names = names.iter().map(|version| self.names().short_reference(version)).collect();
        Ok(self.deps.inspect.test_restore(&self.deps.export, suspects, names, progress).await)
    }
}
