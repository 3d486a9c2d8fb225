//! Reads and writes the blocks of a state, below the second root of a version. Equal blocks are neither read nor made
//! again.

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

use crate::{FsError, Result, tree::DraftNodes};

/// The entries of the second root. An attribute tree has no such names, because it doubles a leading `%`.
const SEEN: &str = "%seen";
const BLOCKS: &str = "%state";
const HIDDEN: &str = "%hidden";
/// Size from which the list of blocks is sharded. A change then rewrites about 15 KB of it.
pub const STATE_SHARD_BYTES: usize = 16 << 10;
/// Directories, and blocks of one, that are read at once.
const CONCURRENT_READS: usize = 32;

/// The blocks of the state that was read or written last. Those of another key have other CIDs, so a read can use
/// any; a write needs those of its own key.
#[derive(Default, Debug)]
pub(super) struct StateBlocks {
    /// By the text of the id.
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

/// Reads only the vector of a state, which tells whether it has news.
pub(super) async fn read_vector(nodes: &DraftNodes<FetchJob>, root: Cid) -> Result<VersionVector> {
    let mut seen = VersionVector::default();
    for (name, link) in top(nodes, root).await? {
        if name.starts_with(SEEN) {
            seen.add_block(nodes.read(link.cid).await?.bytes())?;
        }
    }
    Ok(seen)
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
        let list = top(nodes, root).await?.remove(BLOCKS).ok_or(InvalidState::Encoding)?;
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

    /// Makes the second root of a version. It also links the `hidden` content, which the state needs and the tree
    /// lacks.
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
