//! Folders on disk that are kept in the file system.

pub mod sync;

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    [sync::record::FORMATS, sync::one_way::patterns::FORMATS, sync::two_way::settings::FORMATS, sync::verify::FORMATS]
        .concat()
}
