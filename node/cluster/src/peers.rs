//! Remembers the other machines, and checks their keys, identities and clocks.

pub mod clock_check;
pub mod duplicate_identity;
pub mod key_rotation;
pub mod leaving;
pub mod member_list;
pub mod peer_cache;
