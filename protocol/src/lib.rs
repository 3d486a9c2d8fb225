//! The data formats that all peers must agree on, and the I/O-free state machines that make a node's protocol
//! decisions.
//!
//! This crate is pure: it uses no tokio, sockets, files, clock or entropy. Time and randomness are arguments, so
//! everything can be tested deterministically, with property tests, test vectors and seeded simulations. `SPEC.md`
//! specifies the byte formats.

pub mod addresses;
pub mod admission;
pub mod audit;
pub mod block_map;
pub mod car;
pub mod catalogue;
pub mod catalogue_sync;
pub mod chunk;
pub mod chunker;
pub mod cid;
pub mod compression;
pub mod dag;
#[cfg(any(test, feature = "fuzzing"))]
pub mod decoders;
pub mod discovery;
pub mod evidence;
pub mod fetch;
pub mod fresh;
pub mod key;
pub mod label;
pub mod locate;
pub mod manifest;
pub mod member_list;
pub mod outboard;
mod peer_id;
pub mod placement;
pub mod ranking;
pub mod reachability;
pub mod reconcile;
pub mod replicate;
pub mod replication;
pub mod rng;
pub mod seal;
pub mod site;
pub mod state_machine;
pub mod token_bucket;
pub mod two_way;
pub mod wire;

pub use chunk::{Chunk, ChunkError, ChunkRef, MAX_CHUNK_BYTES, PackedChunk};
pub use cid::{Cid, CidError, Codec, HashCode, Multihash, SpelledCid};
pub use key::{Distance, Key};
pub use label::Label;
pub use libp2p_identity::PeerId;

/// Removes the first `N` bytes from `rest` and returns them, or returns `None` if there are fewer.
fn take_array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(*head)
}
