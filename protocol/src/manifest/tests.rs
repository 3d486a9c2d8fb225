//! Shared helpers for manifest tests: entry sets, a chunk store, and drivers for the readers.

mod hostile;
mod valid;

use std::collections::{BTreeMap, HashMap};

use super::*;
use crate::{
    Codec,
    dag::{DagLink, FileBuilder, FileMetadata},
};

/// Returns one entry per number, in key order.
fn entries(numbers: impl IntoIterator<Item = u64>) -> Vec<(Key, ChunkRef)> {
    let entry = |number: u64| ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length: 8 };
    let keyed: BTreeMap<Key, ChunkRef> = numbers.into_iter().map(entry).map(|entry| (entry.key(), entry)).collect();
    keyed.into_iter().collect()
}

/// In-memory store for manifest chunks.
#[derive(Default)]
struct ManifestFixture(HashMap<Cid, Chunk>);

impl ManifestFixture {
    fn insert(&mut self, chunks: Vec<Chunk>) {
        self.0.extend(chunks.into_iter().map(|chunk| (*chunk.cid(), chunk)));
    }

    fn write(&mut self, entries: &[(Key, ChunkRef)]) -> ManifestRef {
        let (mut writer, mut out) = (ManifestWriter::with_form(ManifestForm::Flat), Vec::new());
        for (_, entry) in entries {
            writer.push(*entry, &mut out).expect("they ascend");
            self.insert(std::mem::take(&mut out));
        }
        assert_eq!(writer.entries(), entries.len() as u64);
        let manifest = writer.finish(&mut out).expect("there are entries");
        self.insert(out);
        manifest
    }

    /// Builds a manifest from arbitrary leaves. All but the last must have full length.
    fn forge(&mut self, leaves: &[Vec<u8>]) -> ManifestRef {
        let (mut builder, mut out, mut bytes) = (FileBuilder::new(FileMetadata::default()), Vec::new(), 0);
        for leaf in leaves {
            let leaf = Chunk::new(Codec::Raw, leaf.clone()).expect("short");
            bytes += leaf.len();
            builder.add_leaf(DagLink::leaf(&leaf), &mut out);
            out.push(leaf);
        }
        let root = builder.finish(&mut out).cid;
        self.insert(out);
        ManifestRef { root, entries: (bytes / ENTRY_BYTES) as u64 }
    }

    fn read(&self, manifest: &ManifestRef, from: Key, to: Option<Key>) -> ManifestTrace {
        let mut reader = ManifestReader::new(manifest, from, to).expect("it has the right root");
        let mut trace = ManifestTrace::default();
        loop {
            match reader.next_step() {
                ManifestStep::Need(entry) => {
                    assert_eq!(
                        reader.next_step(),
                        ManifestStep::Need(entry),
                        "the request repeats until it is answered"
                    );
                    trace.requested.push(entry);
                    match self.0.get(&entry.cid) {
                        Some(chunk) => reader.supply(chunk).expect("it was asked for"),
                        None => reader.skip_missing(),
                    }
                }
                ManifestStep::Entries(listed) => {
                    assert!(!listed.is_empty());
                    trace.entries.extend(listed);
                }
                ManifestStep::Malformed(position) => trace.malformed.push(position),
                ManifestStep::Done => break,
            }
        }
        assert_eq!(reader.next_step(), ManifestStep::Done);
        assert!(trace.entries.is_sorted_by(|a, b| a.0 < b.0), "the entries ascend");
        trace
    }

    fn walk(&self, manifest: &ManifestRef, from: Key, to: Option<Key>) -> ManifestTrace {
        let mut walker = ManifestWalker::new(manifest, from, to).expect("it has the right root");
        let mut trace = ManifestTrace::default();
        loop {
            match walker.next_step() {
                ManifestStep::Need(entry) => {
                    trace.requested.push(entry);
                    match self.0.get(&entry.cid) {
                        Some(chunk) => walker.supply(chunk).expect("it was asked for"),
                        None => walker.skip_missing(),
                    }
                }
                ManifestStep::Entries(listed) => trace.entries.extend(listed),
                ManifestStep::Malformed(position) => trace.malformed.push(position),
                ManifestStep::Done => break,
            }
        }
        trace
    }
}

/// The steps that a reader returned.
#[derive(Default, PartialEq, Debug)]
struct ManifestTrace {
    requested: Vec<ChunkRef>,
    entries: Vec<(Key, ChunkRef)>,
    malformed: Vec<TreePosition>,
}

impl ManifestTrace {
    fn leaves(&self) -> usize {
        self.requested.iter().filter(|entry| entry.cid.codec == Codec::Raw).count()
    }
}

const START: Key = Key([0; 32]);

fn within(entries: &[(Key, ChunkRef)], from: Key, to: Option<Key>) -> Vec<(Key, ChunkRef)> {
    entries.iter().filter(|(key, _)| *key >= from && to.is_none_or(|to| *key < to)).copied().collect()
}

/// Returns the key at `position` / 65,536 of the keyspace.
fn key_at(position: u16) -> Key {
    let mut key = [0; 32];
    key[..2].copy_from_slice(&position.to_be_bytes());
    Key(key)
}

fn bytes_of(entries: &[(Key, ChunkRef)]) -> Vec<u8> {
    entries.iter().flat_map(|(_, entry)| entry.to_bytes()).collect()
}
