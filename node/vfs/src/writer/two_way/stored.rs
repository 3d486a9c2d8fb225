//! Reads and writes a two-way state as blocks below a version's second root, which otherwise holds the attribute tree.
//!
//! Unchanged blocks are neither read nor built again.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use futures::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{
    Chunk, Cid,
    dag::{ChildLink, DirectoryEditor, MAX_ENTRIES},
    two_way::{Dot, InvalidState, StateDirectory, StatePart, TwoWayState, VersionVector},
};

use crate::{Result, error::FsError, trees::DraftNodes};

/// The entry names in the state's root directory. They cannot occur in an attribute tree, which doubles a leading `%`.
const SEEN: &str = "%seen";
const BLOCKS: &str = "%state";
const HIDDEN: &str = "%hidden";
/// Size in bytes at which the list of blocks is sharded. A change then rewrites about 15 KB of it.
pub const STATE_SHARD_BYTES: usize = 16 << 10;
/// Maximum number of directories, and of blocks within one directory, that are read concurrently.
const CONCURRENT_READS: usize = 32;

/// A cache of the blocks of the state that was last read or written. Blocks under a different key have different CIDs,
/// so a read can use any cache. A write needs a cache made with its own key.
#[derive(Default, Debug)]
pub(super) struct StateBlocks {
    /// Each directory and its blocks, keyed by the directory id as text.
    directories: HashMap<String, (Arc<StateDirectory>, Vec<ChildLink>)>,
    /// The plaintext nodes of the list of blocks.
    index: HashMap<Cid, Chunk>,
}

fn id_text(id: Dot) -> String {
    format!("{:x}.{:x}.{:x}", id.count, id.writer, id.index)
}

async fn top(nodes: &DraftNodes<FetchJob>, root: Cid) -> Result<BTreeMap<String, ChildLink>> {
    Ok(nodes.entries(root).await?.ok_or(InvalidState::Encoding)?)
}

/// Reads only the version vector of a state, which shows whether the state has unseen writes.
pub(super) async fn read_vector(nodes: &DraftNodes<FetchJob>, root: Cid) -> Result<VersionVector> {
    let mut seen = VersionVector::default();
    for (name, link) in top(nodes, root).await? {
        if name.starts_with(SEEN) {
            seen.add_block(nodes.read(link.cid).await?.bytes())?;
        }
    }
    Ok(seen)
}

/// Returns the link to the directory that lists a state's blocks.
pub(super) async fn block_list(nodes: &DraftNodes<FetchJob>, root: Cid) -> Result<ChildLink> {
    Ok(top(nodes, root).await?.remove(BLOCKS).ok_or(InvalidState::Encoding)?)
}

impl StateBlocks {
    pub(super) fn directories(&self) -> impl Iterator<Item = &Arc<StateDirectory>> {
        self.directories.values().map(|(directory, _)| directory)
    }

    /// Reads the state with the vector `seen`.
    pub(super) async fn read(
        &self,
        nodes: &DraftNodes<FetchJob>,
        root: Cid,
        seen: VersionVector,
    ) -> Result<(TwoWayState, Self)> {
        let list = block_list(nodes, root).await?;
        let (list, index) = self.read_index(nodes, list.cid).await?;
        let mut links = BTreeMap::<_, Vec<_>>::new();
        for (name, link) in list.entries() {
            let (id, _number) = name.split_once('-').ok_or(InvalidState::Encoding)?;
            links.entry(id.to_owned()).or_default().push(*link);
        }
        let vector = &seen;
        let read = stream::iter(links).map(|(id, links)| async move {
            let directory = self.read_directory(nodes, &id, &links, vector).await?;
            Ok::<_, FsError>((id, (directory, links)))
        });
        let directories: HashMap<_, _> = read.buffer_unordered(CONCURRENT_READS).try_collect().await?;
        let all = directories.values().map(|(directory, _)| directory.clone()).collect();
        Ok((TwoWayState::from_directories(seen, all)?, Self { directories, index }))
    }

    async fn read_index(
        &self,
        nodes: &DraftNodes<FetchJob>,
        root: Cid,
    ) -> Result<(DirectoryEditor, HashMap<Cid, Chunk>)> {
        let read = |cid| async move {
            if let Some(known) = self.index.get(&cid) { Ok(known.clone()) } else { nodes.read(cid).await }
        };
        let mut index = HashMap::from([(root, read(root).await?)]);
        let mut list = DirectoryEditor::new(&index[&root]).map_err(|_| InvalidState::Encoding)?;
        while !list.unread_shards().is_empty() {
            for shard in try_join_all(list.unread_shards().into_iter().map(read)).await? {
                list.supply(&shard)
                    .ok()
                    .filter(|()| list.entries().len() <= MAX_ENTRIES)
                    .ok_or(InvalidState::Encoding)?;
                index.insert(*shard.cid(), shard);
            }
        }
        Ok((list, index))
    }

    async fn read_directory(
        &self,
        nodes: &DraftNodes<FetchJob>,
        id: &str,
        links: &[ChildLink],
        seen: &VersionVector,
    ) -> Result<Arc<StateDirectory>> {
        let mut known: HashMap<_, _> = match self.directories.get(id) {
            Some((directory, same)) if same == links => return Ok(directory.clone()),
            Some((directory, old)) => old.iter().copied().zip(directory.to_parts()).collect(),
            None => HashMap::new(),
        };
        let wanted: Vec<_> = links.iter().map(|link| (link.cid, known.remove(link))).collect();
        let parts = stream::iter(wanted).map(|(cid, known)| async move {
            match known {
                Some(part) => Ok::<_, FsError>(part),
                None => Ok(StatePart::decode(nodes.read(cid).await?.bytes())?),
            }
        });
        Ok(StateDirectory::from_parts(parts.buffered(CONCURRENT_READS).try_collect().await?, seen)?.into())
    }

    /// Builds the blocks of `state`, and returns their root. The root also links the `hidden` content, which the state
    /// needs but the tree does not contain.
    pub(super) async fn write(
        &self,
        nodes: &mut DraftNodes<FetchJob>,
        state: &TwoWayState,
        hidden: Vec<ChildLink>,
    ) -> Result<(Cid, Self)> {
        let mut directories = HashMap::new();
        let mut blocks = Vec::new();
        for directory in state.directories.values() {
            let id = id_text(directory.head.id);
            let links = match self.directories.get(&id) {
                Some((same, links)) if same == directory => links.clone(),
                _ => directory.to_parts().iter().map(|part| nodes.write_leaf(part.encode())).collect::<Result<_>>()?,
            };
            blocks.extend(links.iter().enumerate().map(|(number, link)| (format!("{id}-{number:04x}"), *link)));
            directories.insert(id, (directory.clone(), links));
            tokio::task::coop::consume_budget().await;
        }
        let list = write_list(nodes, blocks)?;
        let mut top = vec![(BLOCKS.to_owned(), list)];
        if !hidden.is_empty() {
            let named = hidden.into_iter().map(|link| (link.cid.to_string(), link)).collect();
            top.push((HIDDEN.to_owned(), write_list(nodes, named)?));
        }
        for (number, block) in state.seen.to_blocks().into_iter().enumerate() {
            top.push((format!("{SEEN}{number}"), nodes.write_leaf(block)?));
        }
        let (_, index) = self.read_index(nodes, list.cid).await?;
        Ok((write_list(nodes, top)?.cid, Self { directories, index }))
    }
}

fn write_list(nodes: &mut DraftNodes<FetchJob>, entries: Vec<(String, ChildLink)>) -> Result<ChildLink> {
    let mut list = DirectoryEditor::default();
    nodes.valid(entries.iter().try_for_each(|(name, link)| list.set(name, Some(*link))))?;
    let link = list.finish(&nodes.profile().with_shard_threshold(STATE_SHARD_BYTES), &mut |chunk| nodes.keep(chunk));
    nodes.valid(link)
}
