//! Places, finds, checks and frees the copies of chunks.

pub mod archive;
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
pub mod throttle;
pub mod transfer;
mod window;

/// Returns a chunk that does not compress, so that it takes its length on disk.
#[cfg(test)]
fn noise_chunk(seed: u32, length: usize) -> p2p_protocol::Chunk {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
    p2p_protocol::Chunk::new(p2p_protocol::Codec::Raw, bytes).expect("it is short")
}
