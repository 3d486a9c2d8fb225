//! Converts files, streams and CAR archives into DAGs of stored chunks, and back. Publishing a DAG as a new version is
//! left to the `vfs` crate.

pub mod archive;
pub mod attributes;
pub mod database_log;
pub mod distinct_chunks;
pub mod export;
pub mod far_site;
pub mod import;
pub mod ingest;
pub mod inspect;
#[cfg(any(test, feature = "fixtures"))]
pub mod memory_source;
pub mod migrate;
pub mod pin;
pub mod read_ahead;
pub mod scan_cache;
pub mod scanner;
pub mod walk;

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    migrate::format_1::FORMATS.to_vec()
}
