//! Synchronises folders on the local disk with the distributed file system.

pub mod sync;

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    use sync::{known, long_patterns, memory_file, record, two_way::folder::settings, verify};
    [record::FORMATS, known::FORMATS, long_patterns::FORMATS, memory_file::FORMATS, settings::FORMATS, verify::FORMATS]
        .concat()
}
