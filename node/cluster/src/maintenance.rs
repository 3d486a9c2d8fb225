//! Background work that needs both the chunks in [`copies`](crate::copies) and the catalogue in
//! [`names`](crate::names). No other module of this crate depends on it.

pub mod absent_members;
pub mod copy_settings;
pub mod departed_versions;
pub mod duplicate_identity;
pub mod key_rotation;
pub mod leaving;
pub mod peer_cache;
mod timers;
pub mod trash;
