//! What the machines of a network do together: they keep [`copies`] of chunks, agree on [`names`], and know their
//! [`peers`]. Nothing here knows a file or a folder.

pub mod copies;
pub mod date;
#[cfg(any(test, feature = "simulated"))]
pub mod fixture;
pub mod names;
pub mod peers;
mod sessions;
