//! Waits until a version would survive the loss of any one site, for `add --wait sites`.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_util::{boxed, progress::JobProgress};
use p2p_protocol::{ChunkRef, PeerId, catalogue::Publication};
use tokio::{
    sync::watch::Sender,
    time::{Instant, sleep},
};

use super::Features;
use crate::names::listed_chunks::ListedChunks;

/// Bounds of the pause between two queries. The longest pause grows by `PAUSE_PER_CHUNK` for each awaited chunk, so
/// that the queries take a negligible share of the line.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_PER_CHUNK: Duration = Duration::from_millis(10);
/// How long to wait while no second site can accept chunks. This is longer than a daemon takes to restart.
const HOPELESS_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait without any awaited chunk arriving. The newest version is fetched first, so a backlog does not
/// explain such a pause.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);

/// Why a version is not at two sites.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum SiteShortfall {
    #[error("a single copy cannot be at two sites")]
    OneCopy,
    #[error("all machines that store copies are at one site")]
    OneSite,
    #[error("no machine at a second site is online and has free space")]
    NoSpace,
    #[error("the second site has stopped fetching it")]
    Stalled,
    #[error("its list of chunks cannot be read")]
    Unlisted,
    #[error("no machine at a second site has confirmed the new version")]
    Unconfirmed,
}

impl Features {
    /// Waits until storing machines at two sites have the publication of `version` and each of its chunks, including
    /// those of earlier versions. The other site fetches them itself. Cancel-safe.
    ///
    /// # Errors
    /// Fails if that cannot happen now. The copies are still made once it can.
    #[boxed]
    pub async fn wait_for_sites(
        &self,
        version: &Publication,
        progress: &Sender<JobProgress>,
    ) -> Result<(), SiteShortfall> {
        if version.replicas < 2 {
            return Err(SiteShortfall::OneCopy);
        }
        if self.deps.locate.storing_sites() < 2 {
            return Err(SiteShortfall::OneSite);
        }
        progress.send_replace(JobProgress { total_bytes: Some(version.size), ..JobProgress::default() });
        let job = self.names().listing_job(version);
        let mut listed = ListedChunks::new(version, None, &job);
        while let Some(chunks) = listed.next().await {
            self.wait_until_spread(chunks, version.replicas, progress).await?;
        }
        if listed.is_unreadable {
            return Err(SiteShortfall::Unlisted);
        }
        let mut by_site = BTreeMap::<_, Vec<_>>::new();
        for peer in self.keepers() {
            by_site.entry(self.deps.locate.location(&peer).site).or_default().push(peer);
        }
        by_site.remove(&None);
        let mut confirmed = 0;
        for peers in by_site.into_values() {
            let answer = self.deps.catalogue_sync.confirm(version, peers.clone(), 1).await;
            // A version that was superseded meanwhile counts as confirmed, without any witness.
            let is_superseded = answer.copies > 0 && answer.witnesses.is_empty();
            let is_there = peers.iter().any(|peer| *peer == self.names().local() || answer.witnesses.contains(peer));
            confirmed += usize::from(is_there || is_superseded);
            if confirmed == 2 {
                return Ok(());
            }
        }
        Err(SiteShortfall::Unconfirmed)
    }

    async fn wait_until_spread(
        &self,
        mut chunks: Vec<ChunkRef>,
        wanted: u8,
        progress: &Sender<JobProgress>,
    ) -> Result<(), SiteShortfall> {
        let locate = &self.deps.locate;
        let mut pause = MIN_PAUSE;
        let mut progress_at = Instant::now();
        let mut hope_at = Instant::now();
        loop {
            // A new finder asks again the peers that did not answer before.
            let finder = HolderFinder::new(self.deps.transfer.clone(), locate.clone());
            let found = self.names().holders_of(&finder, &chunks, wanted).await;
            let keepers = self.keepers();
            let spans_sites = |peers: &[PeerId]| {
                let locations = peers.iter().filter(|peer| keepers.contains(peer)).map(|peer| locate.location(peer));
                locate.replica_set(wanted.into()).with(locations).spans_sites()
            };
            let mut with_space = keepers.clone();
            let full = locate.full();
            with_space.retain(|peer| !full.contains(peer));
            let mut has_hope = true;
            for (chunk, holders) in std::mem::take(&mut chunks).into_iter().zip(found) {
                if spans_sites(&holders) {
                    progress.send_modify(|now| now.bytes += u64::from(chunk.length));
                    progress_at = Instant::now();
                } else {
                    has_hope &= spans_sites(&[holders, with_space.clone()].concat());
                    chunks.push(chunk);
                }
            }
            if has_hope {
                hope_at = Instant::now();
            }
            match () {
                () if chunks.is_empty() => return Ok(()),
                () if hope_at.elapsed() > HOPELESS_TIMEOUT => return Err(SiteShortfall::NoSpace),
                () if progress_at.elapsed() > STALL_TIMEOUT => return Err(SiteShortfall::Stalled),
                () => sleep(pause).await,
            }
            pause = (2 * pause).min(MAX_PAUSE + PAUSE_PER_CHUNK * chunks.len() as u32);
        }
    }

    /// Returns the connected machines whose copies count, which may include this one.
    fn keepers(&self) -> Vec<PeerId> {
        self.writer()
            .connected_witnesses()
            .into_iter()
            .chain(self.writer().counts_own_copy().then(|| self.names().local()))
            .collect()
    }
}
