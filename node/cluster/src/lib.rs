//! The distributed part of a node. It deals in chunks and signed versions, not in files or folders.
//!
//! Each module imports only those after it: [`maintenance`], [`copies`] of chunks, [`names`] and [`peers`].

pub mod copies;
pub mod date;
#[cfg(any(test, feature = "simulated"))]
pub mod fixture;
pub mod maintenance;
pub mod names;
pub mod peers;
mod sessions;

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    [
        copies::archive::record::FORMATS,
        copies::baseline::FORMATS,
        copies::repair::drain::FORMATS,
        copies::repair::pins::FORMATS,
        names::catalogue::copy_rules::FORMATS,
        names::catalogue::records::FORMATS,
        names::catalogue_sync::fresh::FORMATS,
        names::catalogue_sync::joining::FORMATS,
        maintenance::rollout::FORMATS,
        maintenance::trash::FORMATS,
        maintenance::duplicate_identity::FORMATS,
        peers::member_list::FORMATS,
    ]
    .concat()
}
