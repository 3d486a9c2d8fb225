//! Law 5: a published version is whole.
//!
//! A commit trusts a version that was acknowledged with its copies and is still live, because no machine frees its
//! chunks and repair keeps their copies. It has the holders renew every other chunk.

use std::collections::BTreeSet;

use p2p_node_cluster::copies::{
    baseline::BaselineQuery,
    replicate::{ReplicationJob, ReplicationOptions},
};
use p2p_node_content::inspect::{PublicationChunks, ReadError, fetch_error};
use p2p_node_util::boxed;
use p2p_protocol::{ChunkRef, PeerId, catalogue::Publication};

use crate::{CopyWait, Fs, FsError, Result};

/// Chunks checked per step, which fit one request.
const RENEWAL_BATCH: usize = 1024;

impl Fs {
    pub(crate) async fn begin_job(&self, options: ReplicationOptions) -> Result<ReplicationJob> {
        self.deps.replicate.check_disk()?;
        Ok(self.deps.replicate.begin(options).await)
    }

    pub(crate) fn baseline(&self, version: &Publication, wait: CopyWait) -> BaselineQuery {
        self.deps.baselines.query(version.name.as_deref(), &version.label, wait.replication(version.replicas))
    }

    /// Returns whether the machines that can be reached have all of a version, and makes the copies that it lacks. A
    /// writer that has the files sends them again otherwise. This costs a comparison with the neighbours if the
    /// version is this machine's baseline, and else a question for each chunk.
    ///
    /// # Errors
    /// Fails if the store does.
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

    /// Sends what this machine, which takes no copies, has of a version to the holders. Returns whether each of those
    /// chunks is on one of them now.
    ///
    /// # Errors
    /// Fails if the version's list of chunks cannot be read, or if there is no room.
    #[boxed]
    pub async fn hand_over(&self, version: &Publication) -> Result<bool> {
        let is_here = |chunk: &ChunkRef| self.deps.references.holds(chunk).unwrap_or(false);
        Ok(self.renew(version, is_here).await? > 0)
    }

    /// Has the holders keep the `wanted` chunks of `version`, and returns their fewest copies. A chunk that no holder
    /// has is fetched from any peer. Fails at the first that is nowhere.
    pub(crate) async fn renew(&self, version: &Publication, wanted: impl Fn(&ChunkRef) -> bool) -> Result<u8> {
        let job = self.deps.replicate.begin_renewal(version.replicas).await;
        let name = version.name.as_ref().unwrap_or(&version.label);
        let fetching = self.deps.fetch.begin(version.root, vec![version.publisher], version.replicas);
        let mut chunks = PublicationChunks::new(version, name, &fetching);
        // Chunks that have all their copies are not counted by the job.
        job.assume_copies(
            self.deps.locate.ranked_cached(&p2p_protocol::Key([0; 32]), version.replicas.into()).len() as u8
        );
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

    /// Keeps the chunks of these versions stored until the future is dropped, also if they are withdrawn meanwhile.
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

    /// Returns whether an error means that a chunk is gone, rather than on a machine that is away.
    pub(crate) fn is_lost(&self, why: &FsError) -> bool {
        matches!(why, FsError::Unavailable(_) | FsError::Read(ReadError::Missing { .. })) && self.is_all_connected()
    }

    /// Returns whether every machine that may hold a copy is connected.
    pub fn is_all_connected(&self) -> bool {
        self.deps.catalogue_sync.is_complete() && self.absent_members().is_empty()
    }

    /// Returns the machines that may hold a copy, and are not connected.
    pub fn absent_members(&self) -> Vec<PeerId> {
        let connected = self.deps.locate.connected();
        let mut members = BTreeSet::from_iter(self.deps.catalogue_sync.members());
        // The quorum drops a member after 30 days of silence, which say nothing about its disk (law 23).
        members.extend(self.deps.catalogue.member_list().current().dialled());
        members.retain(|member| !self.deps.catalogue.is_excluded(member) && !connected.contains(member));
        Vec::from_iter(members)
    }
}
