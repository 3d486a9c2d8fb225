//! What the machines of a network do together: they keep [`copies`] of chunks, agree on [`names`], and know their
//! [`peers`]. Nothing here knows a file or a folder.

pub mod copies;
pub mod date;
#[cfg(any(test, feature = "simulated"))]
pub mod fixture;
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
        names::rollout::FORMATS,
        names::trash::FORMATS,
        peers::duplicate_identity::FORMATS,
        peers::member_list::FORMATS,
    ]
    .concat()
}
