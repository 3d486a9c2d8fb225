//! Tests of the builders and walkers: built DAGs round-trip, and invalid DAGs are rejected.

mod directories;
mod files;
mod foreign;
mod hostile;

use std::collections::HashMap;

use super::*;

/// In-memory chunk store, keyed by CID.
#[derive(Default)]
struct DagFixture(HashMap<Cid, Chunk>);

impl DagFixture {
    fn insert(&mut self, chunk: Chunk) -> DagLink {
        let link = DagLink::leaf(&chunk);
        self.0.insert(link.cid, chunk);
        link
    }

    fn insert_raw(&mut self, bytes: &[u8]) -> DagLink {
        self.insert(Chunk::new(Codec::Raw, bytes.to_vec()).expect("short"))
    }

    fn get(&self, cid: &Cid) -> &Chunk {
        &self.0[cid]
    }

    /// Reads a range of a file the way export does.
    fn read(&self, root: &Cid, range: std::ops::Range<u64>) -> Result<Vec<u8>, DagError> {
        let mut walker = FileWalker::new(self.get(root), range)?;
        let mut content = Vec::new();
        let start = walker.range().start;
        while let Some(step) = walker.next_step() {
            match step {
                FileStep::Leaf { cid, offset, length, skip, take } => {
                    assert_eq!(offset + skip, start + content.len() as u64, "in order, without gaps");
                    assert!(take > 0 && skip + take <= length);
                    let bytes = check_leaf(self.get(&cid), length)?;
                    content.extend_from_slice(&bytes[skip as usize..(skip + take) as usize]);
                }
                FileStep::Inner(cid) => {
                    assert_eq!(walker.next_step(), Some(FileStep::Inner(cid)), "until it is answered");
                    walker.expand(self.get(&cid))?;
                }
                FileStep::Bytes { offset, bytes } => {
                    assert_eq!(offset, start + content.len() as u64);
                    content.extend_from_slice(&bytes);
                }
            }
        }
        Ok(content)
    }

    /// Lists a directory. With `lifo`, shards are supplied in reverse order.
    fn list(&self, root: &Cid, lifo: bool) -> Result<Vec<DirectoryEntry>, DagError> {
        let mut walker = DirectoryWalker::new(self.get(root))?;
        let mut entries = Vec::new();
        let mut wanted = Vec::new();
        while !walker.is_done() {
            entries.extend(walker.take_entries());
            wanted.extend(walker.next_requests());
            assert!(wanted.len() <= MAX_SHARD_REQUESTS);
            let next = if lifo { wanted.pop() } else { (!wanted.is_empty()).then(|| wanted.remove(0)) };
            if let Some(cid) = next {
                walker.supply(self.get(&cid))?;
            }
        }
        Ok(entries)
    }

    fn look_up(&self, root: &Cid, name: &str) -> Result<Option<DirectoryEntry>, DagError> {
        let mut lookup = NameLookup::new(self.get(root), name)?;
        loop {
            match lookup.state().clone() {
                NameLookupState::NeedShard(cid) => lookup.supply(self.get(&cid))?,
                NameLookupState::Found(entry) => return Ok(Some(entry)),
                NameLookupState::Absent => return Ok(None),
            }
        }
    }
}

/// Builds a DAG-PB chunk from arbitrary links and an arbitrary UnixFS message.
fn node(links: &[(Cid, &str, u64)], message: &unixfs::UnixFsData) -> Chunk {
    let mut bytes = Vec::new();
    for (cid, name, tsize) in links {
        pb::put_link(&mut bytes, cid, &[name], *tsize);
    }
    pb::put_data(&mut bytes, &message.encode());
    Chunk::new(Codec::DagPb, bytes).expect("short")
}
