//! Nextcloud file ids. An id is a hash of the file's path, so ids need not be stored, and are the same on all machines.

use std::{collections::HashMap, sync::Mutex};

use p2p_node_util::{lock, plain_text::composed};

/// Number of bits in a file id. JavaScript and some JSON parsers cannot represent larger integers exactly.
const ID_BITS: u32 = 53;
/// Maximum size of one generation of the id-to-path cache, enough for about 40,000 paths.
const MAX_BYTES: usize = 4 << 20;
const ENTRY_BYTES: usize = 64;

pub(super) fn file_id(path: &[String]) -> u64 {
    let hash = blake3::hash(composed(&path.join("/")).as_bytes());
    hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes) >> (u64::BITS - ID_BITS)
}

/// The paths of the files that an app may request by id, to show a thumbnail or to stream them.
pub(super) struct ListedMedia(Mutex<MediaGenerations>);

#[derive(Default)]
struct MediaGenerations {
    new: HashMap<u64, String>,
    new_bytes: usize,
    old: HashMap<u64, String>,
    /// A random number that changes whenever paths are evicted.
    stamp: u64,
}

impl Default for ListedMedia {
    fn default() -> Self {
        Self(Mutex::new(MediaGenerations { stamp: rand::random(), ..MediaGenerations::default() }))
    }
}

impl ListedMedia {
    pub(super) fn note(&self, path: &[String]) {
        let mut known = lock(&self.0);
        if known.new_bytes > MAX_BYTES {
            let old = std::mem::take(&mut known.new);
            *known = MediaGenerations { old, stamp: rand::random(), ..MediaGenerations::default() };
        }
        let joined = path.join("/");
        let bytes = ENTRY_BYTES + joined.len();
        if known.new.insert(file_id(path), joined).is_none() {
            known.new_bytes += bytes;
        }
    }

    pub(super) fn find(&self, id: u64) -> Option<String> {
        let known = lock(&self.0);
        known.new.get(&id).or(known.old.get(&id)).cloned()
    }

    /// Returns a number that differs after a restart or an eviction. It is part of the folder tags of clients that use
    /// ids, so that they list each folder again, which records its paths.
    pub(super) fn stamp(&self) -> u64 {
        lock(&self.0).stamp
    }
}
