//! Reads blobs from a possibly damaged repository, without writing to it.
//!
//! `rustic_core` is unsuitable for this: it fails on a damaged index file, tries only one copy of a blob, and can cache
//! a pack of trees only as a whole.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;
use rustic_core::{
    FileType, Id, TreeId,
    repofile::{Node, Tree},
};

use super::{
    faults::FileFault,
    node::name_of,
    packs::{PackedBlob, each_indexed, read_header},
    session::RepositorySession,
};
use crate::{error::Result, storage::files::RepositoryPart};

#[derive(Default)]
struct BlobTable {
    packs: Vec<Id>,
    /// The blobs, sorted by id, each with the index of its pack in `packs`.
    blobs: Vec<(PackedBlob, u32)>,
}

impl BlobTable {
    fn add(&mut self, pack: Id, blobs: impl IntoIterator<Item = PackedBlob>) {
        self.blobs.extend(blobs.into_iter().map(|blob| (blob, self.packs.len() as u32)));
        self.packs.push(pack);
    }

    fn copies(&self, id: Id) -> impl Iterator<Item = (PackedBlob, Id)> {
        let first = self.blobs.partition_point(|(blob, _)| blob.id < id);
        let copies = self.blobs[first..].iter().take_while(move |(blob, _)| blob.id == id);
        copies.map(|(blob, pack)| (*blob, self.packs[*pack as usize]))
    }
}

/// Reads blobs by id. Each method returns `None` for data that the repository has lost, and an error only if the backup
/// target as a whole fails.
pub(crate) struct BlobReader<'a> {
    session: &'a RepositorySession,
    indexed: BlobTable,
    /// The blobs of the packs that no index file lists. The pack headers are read the first time a blob is not found
    /// through the index.
    unindexed: OnceCell<Result<BlobTable>>,
}

impl<'a> BlobReader<'a> {
    pub(crate) fn open(session: &'a RepositorySession) -> Result<Self> {
        let mut indexed = BlobTable::default();
        each_indexed(session, |pack| {
            indexed.add(*pack.id, PackedBlob::all_in(pack));
            Ok(())
        })?;
        indexed.blobs.sort_unstable();
        Ok(Self { session, indexed, unindexed: OnceCell::new() })
    }

    fn unindexed(&self) -> Result<&BlobTable> {
        let read = || {
            let known = BTreeSet::from_iter(&self.indexed.packs);
            let mut table = BlobTable::default();
            for (pack, size) in self.session.list(FileType::Pack)?.into_iter().filter(|(id, _)| !known.contains(id)) {
                table.add(pack, read_header(self.session, pack, size)?);
            }
            table.blobs.sort_unstable();
            Ok(table)
        };
        self.unindexed.get_or_init(read).as_ref().map_err(Clone::clone)
    }

    pub(crate) fn read(&self, id: Id) -> Result<Option<Bytes>> {
        match self.read_from(&self.indexed, id)? {
            None => self.read_from(self.unindexed()?, id),
            found => Ok(found),
        }
    }

    fn read_from(&self, table: &BlobTable, id: Id) -> Result<Option<Bytes>> {
        for (blob, pack) in table.copies(id) {
            let content = blob.read(self.session, pack)?.and_then(|sealed| blob.open(&self.session.cipher, &sealed));
            if content.is_some() {
                return Ok(content);
            }
            self.session.connection.faults.note(RepositoryPart::Data.file(pack), FileFault::Changed);
        }
        Ok(None)
    }

    /// Returns the length of a blob's content without reading it.
    pub(crate) fn size(&self, id: Id) -> Result<Option<u64>> {
        let size = |table: &BlobTable| table.copies(id).next().map(|(blob, _)| blob.size().into());
        match size(&self.indexed) {
            None => Ok(size(self.unindexed()?)),
            found => Ok(found),
        }
    }

    /// Returns the entries of a directory by name.
    pub(crate) fn nodes(&self, tree: TreeId) -> Result<Option<BTreeMap<String, Node>>> {
        let tree = self.read(*tree)?.and_then(|json| serde_json::from_slice::<Tree>(&json).ok());
        let named = |node: Node| (name_of(&node).unwrap_or_else(|| node.name.clone()), node);
        Ok(tree.map(|tree| tree.into_iter().map(named).collect()))
    }

    /// Returns the node at `path` below a tree.
    pub(crate) fn find(&self, tree: TreeId, path: &str) -> Result<Option<Node>> {
        let (name, rest) = path.split_once('/').unwrap_or((path, ""));
        match self.nodes(tree)?.and_then(|mut nodes| nodes.remove(name)) {
            found if rest.is_empty() => Ok(found),
            Some(Node { subtree: Some(below), .. }) => self.find(below, rest),
            _ => Ok(None),
        }
    }
}
