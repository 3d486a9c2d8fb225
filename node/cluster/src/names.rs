//! The catalogue of signed versions, and its synchronisation between peers. It knows nothing about chunks.

pub mod catalogue;
pub mod catalogue_sync;
pub mod trash_clock;
