//! Tells the repair loop in which order to fetch the chunks of current versions: the newest version first, and within
//! it the directories and then one file after another.
//!
//! The order is only advice. Whatever this module skips or gives up on, the repair loop fetches anyway.

use std::{collections::HashSet, time::Duration};

use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, FuturesUnordered},
};
use p2p_node_cluster::{
    copies::{
        fetch::{FetchJob, FetchPurpose},
        repair::RepairService,
    },
    names::catalogue::LiveChange,
};
use p2p_protocol::{Cid, Codec, Key, catalogue::Publication, dag::links};
use tokio::{sync::broadcast::error::RecvError, time::sleep};

use crate::{archive::backlog::ArchiveBacklog, inspect::Inspect};

/// Interval at which the repair loop is asked about its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of chunks that are put in order at a time. The repair loop has up to two such pages of a version.
const PAGE_CHUNKS: usize = 1024;
/// Maximum number of links that the walk of one version collects, at under 100 bytes each.
const MAX_LINKS: usize = 1 << 18;
/// Maximum number of versions that wait for their walk.
const MAX_WAITING: usize = 4096;
const CONCURRENT_READS: usize = 16;

/// Runs until the node stops.
pub(super) async fn run(inspect: Inspect, repair: RepairService) {
    let inspect = Inspect { fetch: inspect.fetch.for_purpose(FetchPurpose::Background), ..inspect };
    let mut changes = inspect.catalogue.subscribe_live();
    let mut backlog = ArchiveBacklog::default();
    inspect.wait_for_catalogue().await;
    // These versions are walked in full, because an earlier run may have left any part of them missing.
    let mut at_start = HashSet::new();
    if is_behind(&repair).await {
        let mut names = inspect.catalogue.list();
        while let Ok(Some(version)) = names.try_next().await
            && backlog.len() < MAX_WAITING
        {
            at_start.insert(version.root);
            backlog.add_current(version);
        }
    }
    let mut running = FuturesUnordered::new();
    let mut ticket = u32::MAX;
    loop {
        while let Some(version) = backlog.begin() {
            ticket = ticket.saturating_sub(1);
            let walk = OrderingWalk { inspect: &inspect, repair: &repair, turn: u64::from(ticket) << 32 };
            let is_whole_walk = at_start.remove(&version.root);
            running.push(async move {
                walk.run(&version, is_whole_walk).await;
                version.key()
            });
        }
        tokio::select! {
            change = changes.recv() => match change {
                Ok(LiveChange::Added(version)) => {
                    let is_new = version.is_content() && version.is_ordinary();
                    if is_new && inspect.locate.is_elsewhere(&version.publisher) && backlog.len() < MAX_WAITING {
                        backlog.add_current(version);
                    }
                }
                Ok(LiveChange::Dropped(_)) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            Some(entry) = running.next() => backlog.end(&entry),
        }
    }
}

/// Waits until the known versions are indexed, and returns whether chunks must come from another site.
async fn is_behind(repair: &RepairService) -> bool {
    loop {
        sleep(POLL_INTERVAL).await;
        if !repair.deps().locate.has_other_site() {
            return false;
        }
        if !repair.is_indexing() {
            return repair.health().missing > 0;
        }
    }
}

struct OrderingWalk<'a> {
    inspect: &'a Inspect,
    repair: &'a RepairService,
    /// The turn of the next chunk.
    turn: u64,
}

impl OrderingWalk<'_> {
    /// Walks the tree level by level. Unless `is_whole_walk` is set, subtrees of the previous version are skipped.
    async fn run(mut self, version: &Publication, is_whole_walk: bool) -> Option<()> {
        if !is_behind(self.repair).await {
            return None;
        }
        let (job, root) = self.inspect.open_version(version)?;
        let shared = self.inspect.catalogue.shared(&version.subject());
        let mut earlier = shared.timeline_of(version)?.versions().iter().filter(|_| !is_whole_walk);
        let previous = earlier.find(|other| other.version < version.version && other.is_content());
        let mut old_level = Vec::from_iter(previous.map(|previous| Cid { codec: root.codec, ..previous.root }));
        let mut level = vec![root];
        let mut leaves = Vec::new();
        while !level.is_empty() && leaves.len() < MAX_LINKS {
            self.fetch_in_order(&level).await?;
            let mut children = children_of(&job, level).await;
            old_level = children_of(&job, old_level).await;
            let new = HashSet::<Cid>::from_iter(children.iter().copied());
            let old = HashSet::<Cid>::from_iter(old_level.iter().copied());
            old_level.retain(|cid| !new.contains(cid));
            children.retain(|cid| !old.contains(cid));
            leaves.extend(children.extract_if(.., |cid| cid.codec == Codec::Raw));
            level = children;
        }
        self.fetch_in_order(&leaves).await
    }

    /// Gives `chunks` the next turns, and waits while those that are assigned to this machine are being fetched.
    async fn fetch_in_order(&mut self, chunks: &[Cid]) -> Option<()> {
        let mut previous = Vec::new();
        for page in chunks.chunks(PAGE_CHUNKS).chain([&[][..]]) {
            let keys = Vec::from_iter(page.iter().map(|cid| Key::from(&cid.hash)));
            self.repair.order(self.turn, keys.clone()).await.ok()?;
            self.turn += page.len() as u64;
            while self.repair.is_fetching(previous.clone()).await.ok()? {
                sleep(POLL_INTERVAL).await;
            }
            previous = keys;
        }
        Some(())
    }
}

/// Returns the links of those `nodes` that can be read, in order.
async fn children_of(job: &FetchJob, mut nodes: Vec<Cid>) -> Vec<Cid> {
    nodes.retain(|cid| cid.codec != Codec::Raw);
    let read = stream::iter(nodes).map(|cid| async move {
        let chunk = job.chunk(cid).await.ok();
        stream::iter(chunk.and_then(|(chunk, _)| links(&chunk).ok()).unwrap_or_default())
    });
    read.buffered(CONCURRENT_READS).flatten().map(|link| link.cid).take(MAX_LINKS).collect().await
}
