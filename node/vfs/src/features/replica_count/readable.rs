//! Finds the last version of a name that can still be read in full, for when the current one cannot.

use std::{cmp::Reverse, time::Duration};

use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;
use tokio::time::timeout;

use crate::{features::Features, names::listed_chunks::ListedChunks};

/// How long an error message may be delayed by the search. `status` searches without a limit.
const HINT_TIMEOUT: Duration = Duration::from_secs(10);

impl Features {
    /// Returns a reference to the last complete version of the name in `reference`, if the version that it denotes is
    /// incomplete. Cancel-safe.
    #[boxed]
    pub async fn readable_instead(&self, reference: &str) -> Option<String> {
        let (version, _) = self.names().find_version(reference).ok()?;
        let finder = HolderFinder::new(self.deps.transfer.clone(), self.deps.locate.clone());
        let search = async {
            if self.is_readable(&version, &finder).await {
                return None;
            }
            self.last_readable_before(&version, &finder).await
        };
        timeout(HINT_TIMEOUT, search).await.ok()?
    }

    /// Returns a reference to the newest version before `version` of which the connected machines have every chunk.
    pub(super) async fn last_readable_before(&self, version: &Publication, finder: &HolderFinder) -> Option<String> {
        let name = version.name.as_ref()?;
        let shared = self.deps.catalogue.named(name);
        let line = shared.timeline_of(version)?;
        let mut earlier =
            [line.versions().to_vec(), self.names().snapshots(line), self.deps.inspect.withdrawn(name)].concat();
        earlier.retain(|other| other.is_content() && other.version < version.version);
        earlier.sort_by_key(|other| Reverse(other.version));
        for other in earlier {
            if self.is_readable(&other, finder).await {
                return Some(self.names().numbered_reference(&other));
            }
        }
        None
    }

    async fn is_readable(&self, version: &Publication, finder: &HolderFinder) -> bool {
        let job = self.names().listing_job(version);
        let mut listed = ListedChunks::new(version, None, &job);
        while let Some(chunks) = listed.next().await {
            if self.names().holders_of(finder, &chunks, version.replicas).await.iter().any(Vec::is_empty) {
                return false;
            }
        }
        !listed.is_unreadable
    }
}
