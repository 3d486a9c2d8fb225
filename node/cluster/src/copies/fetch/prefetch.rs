//! Prefetches manifest chunks, so that one round trip covers many of them.

use std::future::Future;

use futures::future::join_all;
use p2p_protocol::{Chunk, ChunkRef, manifest::ManifestReader};

/// Chunks prefetched along with the requested chunk (160 KiB).
const PREFETCH_CHUNKS: usize = 16;

/// Prefetched manifest chunks that the reader has not requested yet.
#[derive(Debug, Default)]
pub struct ManifestPrefetcher(Vec<Chunk>);

impl ManifestPrefetcher {
    /// Answers a [`ManifestStep::Need`](p2p_protocol::manifest::ManifestStep::Need) for `entry`. Calls `fetch` once per
    /// chunk, and again only if the prefetch failed.
    ///
    /// # Errors
    /// The error of `fetch` for `entry`. The reader then still needs that chunk.
    pub async fn supply<E, F>(
        &mut self,
        reader: &mut ManifestReader,
        entry: ChunkRef,
        fetch: impl Fn(ChunkRef) -> F,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<Chunk, E>>,
    {
        let chunk = match self.0.iter().position(|chunk| *chunk.cid() == entry.cid) {
            Some(index) => self.0.swap_remove(index),
            None => {
                // The reader has moved past the chunks that were prefetched earlier, so they are discarded.
                self.0.clear();
                let ahead = reader.upcoming(PREFETCH_CHUNKS).into_iter().map(&fetch);
                let (wanted, ahead) = tokio::join!(fetch(entry), join_all(ahead));
                self.0.extend(ahead.into_iter().flatten());
                wanted?
            }
        };
        // `supply` cannot fail, because this is the requested chunk.
        let _ = reader.supply(&chunk);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, collections::BTreeMap};

    use p2p_protocol::{
        Cid, Codec, Key,
        manifest::{ChunkListing, ManifestForm, ManifestRef, ManifestStep},
    };

    use super::*;

    /// If prefetched chunks were discarded, each manifest chunk would be transferred seventeen times.
    #[tokio::test]
    async fn each_chunk_of_a_manifest_is_fetched_once() {
        const ENTRIES: u64 = 10_000;
        let entry = |number: u64| ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length: 8 };
        let mut entries: Vec<_> = (0..ENTRIES).map(entry).collect();
        entries.sort_by_key(ChunkRef::key);
        let mut chunks = Vec::new();
        let listing = ChunkListing::build(ManifestForm::Flat, entries.clone(), &mut chunks).expect("they ascend");
        let ChunkListing::Manifest(root) = listing else { panic!("there are many") };
        let chunks: BTreeMap<Cid, Chunk> = chunks.into_iter().map(|chunk| (*chunk.cid(), chunk)).collect();
        let mut reader =
            ManifestReader::new(&ManifestRef { root, entries: ENTRIES }, Key([0; 32]), None).expect("it is a manifest");
        let (mut ahead, asked, mut listed) = (ManifestPrefetcher::default(), RefCell::new(BTreeMap::new()), Vec::new());
        loop {
            match reader.next_step() {
                ManifestStep::Need(entry) => {
                    let fetch = async |entry: ChunkRef| {
                        *asked.borrow_mut().entry(entry.cid).or_insert(0) += 1;
                        chunks.get(&entry.cid).cloned().ok_or("it is not there")
                    };
                    ahead.supply(&mut reader, entry, fetch).await.expect("all are there");
                }
                ManifestStep::Entries(more) => listed.extend(more.into_iter().map(|(_, entry)| entry)),
                ManifestStep::Malformed(index) => panic!("{index:?}"),
                ManifestStep::Done => break,
            }
        }
        assert_eq!(listed, entries);
        let asked = asked.into_inner();
        assert!(asked.len() == chunks.len() && asked.values().all(|times| *times == 1), "{asked:?}");
    }
}
