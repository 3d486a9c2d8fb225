//! Copies *keyless* content out of the network and back: content that was encrypted without a name, so that only its
//! owner has the key.
//!
//! The copy is a CAR file. Its root is a block with the unsigned publication, and all listed chunks follow.

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::{copies::fetch::ChunkSource, names::catalogue::PublicationDraft};
use p2p_node_content::inspect::{PublicationChunks, fetch_error};
use p2p_node_util::boxed;
use p2p_protocol::{
    ChunkRef, Cid, Codec, car,
    catalogue::{ContentKind, Publication},
};

use super::Features;
use crate::{
    Result,
    error::FsError,
    trees::CopyWait,
    writer::{receipt::Receipt, transaction::ChunkStaging},
};

/// How many chunks are listed in one step.
const PAGE_CHUNKS: usize = 4096;
/// How many chunks are fetched concurrently.
const CONCURRENT_CHUNKS: usize = 8;

/// Returns whether no machine has the key of `version`.
pub fn is_keyless(version: &Publication) -> bool {
    version.name.is_none() && version.kind == ContentKind::Sealed
}

/// A CAR file that is fetched while it is read.
pub struct KeylessCar {
    /// The length of the file.
    pub size: u64,
    /// Its content.
    pub bytes: BoxStream<'static, Result<Bytes>>,
}

impl Features {
    /// Returns the copy of a keyless `version`.
    ///
    /// # Errors
    /// Fails if its list of chunks is unavailable.
    #[boxed]
    pub async fn keyless_car(&self, version: &Publication) -> Result<KeylessCar> {
        let label = version.label.clone();
        let job = self.deps.fetch.begin(version.root, vec![version.publisher], version.replicas);
        let mut listing = PublicationChunks::new(version, &label, &job);
        let mut chunks = Vec::new();
        while let page @ [_, ..] = &listing.next(PAGE_CHUNKS).await?[..] {
            chunks.extend_from_slice(page);
        }
        drop(listing);
        let publication = version.to_unsigned_bytes().map_err(|_| FsError::TooLarge(label.clone()))?;
        let root = ChunkRef { cid: Cid::of(Codec::Raw, &publication), length: publication.len() as u32 };
        let start = Bytes::from([car::header(&[root.cid]), car::listed_prefix(root), publication].concat());
        let block_bytes = |chunk: &ChunkRef| car::listed_prefix(*chunk).len() as u64 + u64::from(chunk.length);
        let size = start.len() as u64 + chunks.iter().map(block_bytes).sum::<u64>();
        let block = move |listed: ChunkRef| {
            let job = job.clone();
            let label = label.clone();
            async move {
                let fetched = ChunkSource::chunk(&job, listed.cid, listed.length.into()).await;
                let (chunk, _) = fetched.map_err(|why| fetch_error(&label, &why))?;
                Ok::<_, FsError>(stream::iter([Ok(car::listed_prefix(listed).into()), Ok(chunk.into_bytes())]))
            }
        };
        let blocks = stream::iter(chunks).map(block).buffered(CONCURRENT_CHUNKS).try_flatten();
        Ok(KeylessCar { size, bytes: stream::iter([Ok(start)]).chain(blocks).boxed() })
    }

    /// Begins to store the chunks of keyless content with this many copies.
    ///
    /// # Errors
    /// Fails if the store is not writable.
    #[boxed]
    pub async fn stage_keyless(&self, replicas: u8) -> Result<ChunkStaging> {
        ChunkStaging::begin(self.writer(), self.trees().new_nodes("", replicas, None), CopyWait::default(), replicas)
            .await
    }

    /// Publishes a keyless `version` again, whose chunks have just been [staged](Self::stage_keyless).
    ///
    /// # Errors
    /// Fails if the catalogue refuses the version.
    #[boxed]
    pub async fn publish_keyless(&self, version: &Publication) -> Result<Publication> {
        let published = self.deps.catalogue.publish(PublicationDraft::repeating(version, 0)).await?;
        Ok(self.writer().confirm(Receipt::of(published), CopyWait::default()).await.publication)
    }
}
