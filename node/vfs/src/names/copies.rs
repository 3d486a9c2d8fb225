//! Checks and renews the copies of a version's chunks, so that every published version is complete.
//!
//! A commit trusts a version that was acknowledged with its copies and is still live, because no machine frees its
//! chunks and repair maintains their copies. For every other chunk, the commit asks the holders to renew it.

use p2p_node_cluster::copies::{
    baseline::BaselineQuery,
    fetch::{FetchJob, FetchPurpose},
    holders::HolderFinder,
};
use p2p_node_content::inspect::{PublicationChunks, ReadError, fetch_error};
use p2p_node_util::boxed;
use p2p_protocol::{ChunkRef, PeerId, catalogue::Publication};

use super::{Names, listed_chunks::ListedChunks};
use crate::{Result, error::FsError, trees::CopyWait};

/// Number of chunks checked per step, chosen to fit in one request.
const RENEWAL_BATCH: usize = 1024;

impl Names {
    pub(crate) fn baseline(&self, version: &Publication, wait: CopyWait) -> BaselineQuery {
        self.deps.baselines.query(version.name.as_deref(), &version.label, wait.replication(version.replicas))
    }

    /// Returns whether the reachable machines have every chunk of `version`, and creates any missing copies. If this
    /// returns `false`, a writer that still has the files sends them again.
    ///
    /// If the version is this machine's baseline, the check costs one comparison with the neighbouring peers. Otherwise
    /// it queries each chunk.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn has_copies(&self, version: &Publication) -> Result<bool> {
        let query = self.baseline(version, CopyWait::default());
        let baseline = query.find().await.filter(|baseline| baseline.publication.root == version.root);
        let renewed = match &baseline {
            Some(baseline) if baseline.is_whole() => return Ok(true),
            Some(baseline) => self.renew(version, |chunk| baseline.lacks(chunk)).await,
            None => self.renew(version, |_| true).await,
        };
        match renewed {
            Ok(copies) => query.record(version, copies).await,
            Err(FsError::Read(ReadError::Missing { .. })) => return Ok(false),
            Err(why) => return Err(why),
        }
        Ok(true)
    }

    /// Sends the chunks of `version` that are on this non-storing machine to their replica sets. Returns whether each
    /// of those chunks is now on at least one storing peer.
    ///
    /// # Errors
    /// Fails if the version's manifest cannot be read, or if there is not enough free space.
    #[boxed]
    pub async fn hand_over(&self, version: &Publication) -> Result<bool> {
        let is_here = |chunk: &ChunkRef| self.deps.references.holds(chunk).unwrap_or(false);
        Ok(self.renew(version, is_here).await? > 0)
    }

    /// Asks the holders to keep the `wanted` chunks of `version`, and returns the lowest number of copies among them. A
    /// chunk that no holder has is fetched from any peer. Fails at the first chunk that cannot be found.
    pub(crate) async fn renew(&self, version: &Publication, wanted: impl Fn(&ChunkRef) -> bool) -> Result<u8> {
        let job = self.deps.replicate.begin_renewal(version.replicas).await;
        let name = version.name.as_ref().unwrap_or(&version.label);
        let fetching = self.deps.fetch.begin(version.root, vec![version.publisher], version.replicas);
        let mut chunks = PublicationChunks::new(version, name, &fetching);
        // The job does not count chunks that already have all their copies, so tell it how many copies those have.
        let quorum = self.deps.locate.write_quorum(version.replicas);
        job.assume_copies(self.deps.locate.ranked_cached(&p2p_protocol::Key([0; 32]), quorum.into()).len() as u8);
        loop {
            let mut batch = chunks.next(RENEWAL_BATCH).await?;
            if batch.is_empty() {
                // Finishing waits for the fetched chunks to be replicated, and renews the chunks checked long ago.
                return Ok(job.finish().await?.min);
            }
            batch.retain(&wanted);
            for entry in job.renew_existing(&batch).await? {
                let found = fetching.sized_chunk(entry.cid, entry.length.into()).await;
                job.submit(found.map_err(|why| fetch_error(name, &why))?.0).await?;
            }
        }
    }

    /// Keeps the chunks of these versions stored until the future is dropped, even if the versions are withdrawn
    /// meanwhile.
    #[boxed]
    pub async fn hold(&self, versions: Vec<Publication>) {
        loop {
            tokio::time::sleep(self.deps.grace_period / 4).await;
            for version in versions.iter().filter(|version| !self.deps.catalogue.is_live(version)) {
                if let Err(error) = self.renew(version, |_| true).await {
                    tracing::debug!(%error, root = %version.root, "cannot keep a withdrawn version for its reader");
                }
            }
        }
    }

    pub(crate) fn listing_job(&self, version: &Publication) -> FetchJob {
        let fetch = self.deps.fetch.for_purpose(FetchPurpose::Background);
        fetch.begin(version.root, vec![version.publisher], version.replicas)
    }

    /// Returns the holders of each chunk, this machine included.
    pub(crate) async fn holders_of(&self, finder: &HolderFinder, chunks: &[ChunkRef], wanted: u8) -> Vec<Vec<PeerId>> {
        let hashes: Vec<_> = chunks.iter().map(|chunk| chunk.cid.hash).collect();
        let mut found = finder.find(&hashes, wanted).await;
        for (holders, is_here) in found.iter_mut().zip(self.held_here(chunks.to_vec()).await) {
            if is_here {
                holders.push(self.local());
            }
        }
        found
    }

    /// Returns whether this machine holds each chunk. If the lookup fails, all count as absent.
    async fn held_here(&self, chunks: Vec<ChunkRef>) -> Vec<bool> {
        let count = chunks.len();
        self.try_held_here(chunks).await.unwrap_or_else(|_| vec![false; count])
    }

    pub(crate) async fn try_held_here(&self, chunks: Vec<ChunkRef>) -> Result<Vec<bool>> {
        let references = self.deps.references.clone();
        let look_up = move || chunks.iter().map(|chunk| references.holds(chunk)).collect::<Result<_, _>>();
        Ok(self.deps.blocking.run(look_up).await??)
    }

    /// Returns whether this machine has all of a version.
    #[boxed]
    pub async fn holds_all(&self, version: &Publication) -> bool {
        let job = self.listing_job(version);
        let mut listed = ListedChunks::new(version, None, &job);
        while let Some(chunks) = listed.next().await {
            if self.held_here(chunks).await.contains(&false) {
                return false;
            }
        }
        !listed.is_unreadable
    }
}
