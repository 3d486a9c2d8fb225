//! Counts the copies of each name by reading its manifests and asking the machines for every chunk.
//!
//! This provides the evidence for reporting a name as safe where comparing chunk sets with peers cannot. It costs about
//! 40 bytes per chunk and machine, so a [`ReplicaCount`] caches its counts, and reads only the changed part of a new
//! version.

mod readable;

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashMap, HashSet},
    time::Duration,
};

use futures::TryStreamExt as _;
use p2p_node_cluster::copies::{copy_check::MAX_PUBLICATIONS, holders::HolderFinder};
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{EntrySubject, Publication, Timeline},
    manifest::ManifestRef,
};
use tokio::time::Instant;

use super::Features;
use crate::{Result, names::listed_chunks::ListedChunks};

/// How long a count stays valid, per chunk. The lifetime doubles each time a recount gives the same result, which
/// reduces the traffic to about 1 KB/s per machine.
const LIFETIME_PER_CHUNK: Duration = Duration::from_millis(1);
const MAX_DOUBLINGS: u32 = 5;

/// How completely the connected machines hold a name, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NameHealth {
    /// Every chunk of every version has its copies.
    Whole,
    /// Everything is readable, but some chunk has fewer copies than the connected machines should hold.
    Short,
    /// An earlier or removed version lacks a chunk or its manifest.
    HistoryUnreadable,
    /// A current version lacks a chunk or its manifest.
    Unreadable,
}

/// A name with missing chunks or too few copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AilingName {
    /// The name, or the label of unnamed content.
    pub name: String,
    /// The reference to use for it in a command.
    pub reference: String,
    /// The lowest number of copies that any of its versions requests.
    pub wanted: u8,
    /// What it lacks.
    pub health: NameHealth,
    /// If the current version is unreadable, a reference to the last version that is complete.
    pub last_readable: Option<String>,
    /// Whether it is in the trash.
    pub is_removed: bool,
    /// The publishers of its earlier versions. Only a version's publisher can drop it immediately.
    pub publishers: BTreeSet<PeerId>,
}

/// The result of a replica count.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ReplicaCountOutcome {
    /// The names with problems, worst first.
    pub ailing: Vec<AilingName>,
    /// Whether some names were skipped, because the catalogue is huge or they belong to other publishers in an open
    /// network.
    pub is_partial: bool,
}

/// The live versions of a name from all machines, with its snapshots.
pub(crate) struct LiveName {
    subject: EntrySubject,
    pub(crate) name: String,
    pub(crate) heads: Vec<Publication>,
    /// The other versions, ordered so that consecutive ones differ little.
    pub(crate) earlier: Vec<Publication>,
}

impl LiveName {
    pub(crate) fn versions(&self) -> impl Iterator<Item = &Publication> {
        self.heads.iter().chain(&self.earlier)
    }
}

#[derive(Debug)]
struct NameCount {
    health: NameHealth,
    last_readable: Option<String>,
    /// The [`count_key`] of each version.
    counted: HashSet<(Cid, u8)>,
    /// The manifest of the newest version, and the copies that were looked for.
    base: Option<(ManifestRef, u8)>,
    /// When the oldest part of the count was made.
    at: Instant,
    doublings: u32,
}

/// Returns a key that is equal for versions that need the same number of copies of the same chunks.
fn count_key(version: &Publication) -> (Cid, u8) {
    (version.listing.manifest().map_or(version.root, |(_, root)| root), version.replicas)
}

/// Cached replica counts. They are valid only while no storing machine connects, disconnects or restarts.
#[derive(Default, Debug)]
pub struct ReplicaCount {
    /// The connected machines whose copies are counted. A copy on any other machine only makes a chunk readable.
    keepers: BTreeSet<PeerId>,
    counts: HashMap<EntrySubject, NameCount>,
}

impl ReplicaCount {
    /// Begins a replica count of the copies on these machines.
    pub fn new(keepers: BTreeSet<PeerId>) -> Self {
        Self { keepers, counts: HashMap::new() }
    }

    /// Counts the names that have a version with at most `max_wanted` copies.
    ///
    /// # Errors
    /// Fails if the catalogue cannot be read.
    #[boxed]
    pub async fn take(
        &mut self,
        features: &Features,
        finder: &HolderFinder,
        max_wanted: u8,
    ) -> Result<ReplicaCountOutcome> {
        let mut outcome = ReplicaCountOutcome::default();
        let mut taken = 0;
        let takes = |version: &Publication| {
            let is_taken = taken < MAX_PUBLICATIONS && features.names().may_change(version);
            taken += usize::from(is_taken);
            outcome.is_partial |= !is_taken;
            is_taken
        };
        let names = features.live_names(takes).await?;
        let mut before = std::mem::take(&mut self.counts);
        for live in names {
            let wanted = live.versions().map(|version| version.replicas).min().unwrap_or_default();
            if wanted > max_wanted {
                continue;
            }
            let count = self.count(features, finder, &live, before.remove(&live.subject)).await;
            if count.health != NameHealth::Whole {
                let reference = match &live.subject {
                    EntrySubject::Name(name) => name.clone(),
                    EntrySubject::Root(root) => root.to_string(),
                };
                outcome.ailing.push(AilingName {
                    name: live.name,
                    reference,
                    wanted,
                    health: count.health,
                    last_readable: count.last_readable.clone(),
                    is_removed: live.heads.is_empty(),
                    publishers: live.earlier.iter().map(|version| version.publisher).collect(),
                });
            }
            self.counts.insert(live.subject, count);
        }
        outcome.ailing.sort_by_key(|name| Reverse(name.health));
        Ok(outcome)
    }

    async fn count(
        &self,
        features: &Features,
        finder: &HolderFinder,
        live: &LiveName,
        last: Option<NameCount>,
    ) -> NameCount {
        let all: HashSet<_> = live.versions().map(count_key).collect();
        let chunks = live.versions().map(|version| version.chunks).max().unwrap_or_default();
        let lifetime = LIFETIME_PER_CHUNK * u32::try_from(chunks).unwrap_or(u32::MAX);
        let mut count = NameCount {
            health: NameHealth::Whole,
            last_readable: None,
            counted: HashSet::new(),
            base: None,
            at: Instant::now(),
            doublings: 0,
        };
        if let Some(last) = last {
            // A new version may have repaired the name.
            let may_be_repaired = last.health != NameHealth::Whole && last.counted != all;
            let doublings = if may_be_repaired { 0 } else { last.doublings };
            if last.at.elapsed() >= lifetime * (1 << doublings) {
                count.doublings = MAX_DOUBLINGS.min(doublings + 1);
            } else if last.health == NameHealth::Whole {
                count = last;
            } else {
                return last;
            }
        }

        let mut base = count.base;
        for (index, version) in live.versions().enumerate() {
            if !count.counted.insert(count_key(version)) {
                continue;
            }
            let job = features.names().listing_job(version);
            let vouching = base.filter(|(_, copies)| *copies >= version.replicas);
            let mut listed = ListedChunks::new(version, vouching.map(|(manifest, _)| manifest), &job);
            let health = self.count_version(features, finder, &mut listed, version.replicas).await;
            if health == NameHealth::Unreadable {
                count.health = if index < live.heads.len() { health } else { NameHealth::HistoryUnreadable };
                if count.health == health {
                    count.last_readable = features.last_readable_before(version, finder).await;
                }
                break;
            }
            count.health = count.health.max(health);
            base = listed.as_base().map(|manifest| (manifest, version.replicas));
            if index == 0 {
                count.base = base;
            }
        }
        NameCount { counted: all, ..count }
    }

    async fn count_version(
        &self,
        features: &Features,
        finder: &HolderFinder,
        listed: &mut ListedChunks<'_>,
        wanted: u8,
    ) -> NameHealth {
        // Having too few machines is reported as a separate finding.
        let possible = self.keepers.len().min(wanted.into());
        let mut health = NameHealth::Whole;
        while let Some(chunks) = listed.next().await {
            for holders in features.names().holders_of(finder, &chunks, wanted).await {
                if holders.is_empty() {
                    return NameHealth::Unreadable;
                }
                if holders.iter().filter(|holder| self.keepers.contains(holder)).count() < possible {
                    health = NameHealth::Short;
                }
            }
        }
        if listed.is_unreadable { NameHealth::Unreadable } else { health }
    }
}

impl Features {
    /// Groups by name the live publications that `takes` accepts, and sorts the groups by name.
    pub(crate) async fn live_names(&self, mut takes: impl FnMut(&Publication) -> bool) -> Result<Vec<LiveName>> {
        let mut groups = HashMap::<_, Vec<_>>::new();
        let mut pages = self.deps.catalogue.live_pages();
        while let Some(page) = pages.try_next().await? {
            for version in page.into_iter().filter(&mut takes) {
                let subject = match version.shown_name() {
                    Some(name) => EntrySubject::Name(name.to_owned()),
                    None => version.subject(),
                };
                groups.entry(subject).or_default().push(version);
            }
        }
        let mut names = Vec::new();
        for (subject, mut versions) in groups {
            tokio::task::coop::consume_budget().await;
            versions.sort_by(|a, b| a.name.cmp(&b.name).then(b.version.cmp(&a.version)));
            let name = versions[0].shown_name().unwrap_or(&versions[0].label).to_owned();
            let shared = self.deps.catalogue.shared(&subject);
            let is_head = |version: &Publication| {
                let mut heads = shared.active().flat_map(Timeline::heads);
                heads.any(|head| head.version == version.version && head.key() == version.key())
            };
            let (heads, earlier) = versions.into_iter().partition(is_head);
            names.push(LiveName { subject, name, heads, earlier });
        }
        names.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(names)
    }
}
