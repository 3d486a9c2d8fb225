//! The distributed layer of a node: it replicates chunks, synchronises the catalogue of signed versions and tracks
//! membership. It knows nothing of files or folders.
//!
//! The modules form layers, and each imports only the modules listed after it: [`maintenance`] (background work),
//! [`copies`] (chunk replication), [`names`] (the catalogue) and [`peers`] (membership).

pub mod copies;
pub mod date;
#[cfg(any(test, feature = "simulated"))]
pub mod fixture;
pub mod maintenance;
pub mod names;
pub mod peers;
mod sessions;

/// Returns the on-disk formats of this crate's record tables and state files.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    [
        copies::archive::record::FORMATS,
        copies::baseline::FORMATS,
        copies::repair::drain::FORMATS,
        copies::repair::pins::FORMATS,
        copies::site_records::FORMATS,
        names::catalogue::copy_rules::FORMATS,
        names::catalogue::records::FORMATS,
        names::catalogue_sync::fresh::FORMATS,
        names::catalogue_sync::joining::FORMATS,
        maintenance::trash::FORMATS,
        maintenance::duplicate_identity::FORMATS,
        peers::member_list::FORMATS,
    ]
    .concat()
}
