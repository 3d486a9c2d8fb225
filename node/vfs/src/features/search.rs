//! Finds files and folders by the words in their path.
//!
//! A search walks each tree through the [`index`], and reads only the directories that are not indexed yet. The index
//! is keyed by CID, so a new version costs only its changed directories. The index is kept only in memory, so it can
//! safely hold the file names of encrypted folders. It also means that the first search of a tree after startup reads
//! all its directories.

pub(crate) mod index;
pub(crate) mod walk;

use std::{collections::HashSet, future::ready};

use futures::{StreamExt as _, TryStreamExt as _};
use p2p_node_content::inspect::{DirectoryItem, NameFilter, ReadError, ResolvedNode};
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication},
};
use tokio::sync::Semaphore;

use self::{index::NameIndex, walk::search_tree};
use super::Features;
use crate::Result;
pub use crate::trees::text_match::{fold, is_match};

/// Memory limit of the directory index: about two million file names of typical length. Directories that do not fit are
/// read again for each search.
pub const INDEX_BYTES: usize = 64 << 20;
/// Maximum number of concurrent searches. Each holds its results and a few hundred chunks in memory.
const CONCURRENT_SEARCHES: usize = 4;
/// Maximum number of trees that one search reads concurrently, so that many small trees do not each cost a round trip.
const CONCURRENT_TREES: usize = 4;

/// What a search found in one tree. Paths start with a slash, and the root's is empty.
#[derive(Default, Debug)]
pub struct TreeMatches {
    /// The matching entries, sorted by path.
    pub found: Vec<(String, DirectoryItem)>,
    /// The parts that could not be searched.
    pub gaps: Vec<(String, ReadError)>,
}

/// The index and the limit that all searches share.
pub(crate) struct SearchService {
    index: NameIndex,
    searches: Semaphore,
}

impl Default for SearchService {
    fn default() -> Self {
        Self { index: NameIndex::new(INDEX_BYTES), searches: Semaphore::new(CONCURRENT_SEARCHES) }
    }
}

impl Features {
    /// Returns up to `limit` entries below `folder`, which is at the path `top`, that [match](is_match) the words of
    /// `text`. Cancel-safe.
    #[boxed]
    pub async fn find_in(&self, folder: &ResolvedNode, top: &str, text: &str, limit: usize) -> TreeMatches {
        let SearchService { index, searches } = &self.shared.search;
        let _permit = searches.acquire().await;
        index.begin_search();
        search_tree(index, &folder.source, *folder.chunk.cid(), top, &fold(text), limit).await
    }

    /// Searches all current versions, or those that `only` allows, for up to `limit` entries that match the words of
    /// `text`. It matches their names, and the entries inside those that this node can open. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the store or [`check_first_names`](crate::Names::check_first_names) fails.
    #[boxed]
    pub async fn find(
        &self,
        text: &str,
        limit: usize,
        only: Option<&dyn NameFilter>,
    ) -> Result<Vec<(Publication, TreeMatches)>> {
        self.names().check_first_names().await?;
        self.deps.catalogue.wait_for_first_catalogue_sync().await;
        self.writer().prepare_listing().await;
        let SearchService { index, searches } = &self.shared.search;
        let _permit = searches.acquire().await;
        let (search, text) = (index.begin_search(), &fold(text));
        let can_match = |version: &Publication| {
            let is_wanted = only.is_none_or(|only| only.shows(version));
            ready(is_wanted && (version.kind != ContentKind::File || has_words(&fold(shown_name(version)), text)))
        };
        let trees = self.deps.catalogue.list().try_filter(can_match).boxed();
        let trees = trees.map_ok(|version| async move {
            let matches = self.search_version(&version, text, limit).await;
            Ok((version, matches))
        });
        let mut trees = trees.try_buffered(CONCURRENT_TREES).boxed();
        let (mut all, mut seen, mut left) = (Vec::new(), HashSet::new(), limit);
        while let Some((version, mut matches)) = trees.try_next().await? {
            matches.found.truncate(left);
            // Several machines can have added the same content.
            if matches.found.len() + matches.gaps.len() > 0 && seen.insert((version.name.clone(), version.root)) {
                left -= matches.found.len();
                all.push((version, matches));
            }
            if left == 0 {
                return Ok(all);
            }
        }
        if only.is_none() {
            index.drop_unused_since(search);
        }
        Ok(all)
    }

    async fn search_version(&self, version: &Publication, text: &str, limit: usize) -> TreeMatches {
        let Publication { root, kind, size, .. } = *version;
        // Content without a file name has its CID as its label.
        let top = if shown_name(version) == root.to_string() { "" } else { shown_name(version) };
        let index = &self.shared.search.index;
        let source = self.deps.fetch.begin(root, vec![version.publisher], version.replicas);
        let mut matches = match version.wrapped_key.and_then(|key| self.trees().unwrap_key(&key)) {
            Some(key) => {
                let source = source.with_key(key.key, self.deps.blocking.clone());
                search_tree(index, &source, Cid { codec: key.codec, ..root }, top, text, limit).await
            }
            None if kind == ContentKind::Directory => search_tree(index, &source, root, top, text, limit).await,
            None => TreeMatches::default(),
        };
        if has_words(&fold(top), text) {
            let name = top.to_owned();
            matches.found.insert(0, (String::new(), DirectoryItem { name, cid: root, kind, size }));
        }
        matches
    }
}

fn shown_name(version: &Publication) -> &str {
    version.name.as_ref().unwrap_or(&version.label)
}

/// Returns whether `name` contains each word of `text`, in any order. Both are [folded](fold).
pub fn has_words(name: &str, text: &str) -> bool {
    text.split_whitespace().all(|word| name.contains(word))
}
