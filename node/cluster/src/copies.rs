//! Chunk replication: places, finds, verifies, repairs and deletes the copies of chunks.
//!
//! A chunk belongs on its *replica set*: the k storing peers whose Kademlia keys are closest to the chunk's key by XOR
//! distance. The core modules map onto the Kademlia paper as follows:
//!
//! | module | role |
//! | --- | --- |
//! | `locate` | Finds the k closest storing peers, with a `FIND_NODE` lookup if not all peers are known. |
//! | `replicate` | Sends each new chunk to its k closest peers, like `STORE`. |
//! | `fetch` | Requests a chunk from its k closest peers and then from more distant peers, like `FIND_VALUE`. |
//! | `transfer` | Implements the peer-to-peer protocol that carries these requests and the chunks. |
//! | `repair` | Replaces republishing: each node pulls the missing chunks for which it is among the k closest. |

pub mod archive;
pub mod attendance;
pub mod audit;
pub mod baseline;
pub mod copy_check;
pub mod fetch;
pub mod holders;
pub mod locate;
pub mod read_cache;
pub mod references;
pub mod repair;
pub mod replicate;
pub mod scrub;
pub mod site_records;
pub mod throttle;
pub mod transfer;
mod window;

/// Returns an incompressible chunk, which therefore occupies its full length on disk.
#[cfg(test)]
fn noise_chunk(seed: u32, length: usize) -> p2p_protocol::Chunk {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
    p2p_protocol::Chunk::new(p2p_protocol::Codec::Raw, bytes).expect("it is short")
}
