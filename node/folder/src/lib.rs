//! Synchronises folders on the local disk with the distributed file system.

pub mod sync;

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    use sync::{known, memory_file, record, two_way::settings, verify};
    [record::FORMATS, known::FORMATS, memory_file::FORMATS, settings::FORMATS, verify::FORMATS].concat()
}
