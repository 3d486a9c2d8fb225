//! Connects the machine that writes a backup with the friend's machine that keeps it (`docs/dev/backup.md`, "Friends").
//!
//! Each friendship is a private network of its own, so neither side reaches the other's real network. A [`link`] is the
//! running swarm, [`contact`] keeps it running and remembers the other side's addresses, and [`messages`] defines the
//! one protocol.

pub(crate) mod contact;
#[cfg(feature = "simulated")]
pub(crate) mod fuzzing;
pub(crate) mod link;
pub(crate) mod messages;
