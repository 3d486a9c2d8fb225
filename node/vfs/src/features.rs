//! The features that are built on the other floors.

pub(crate) mod conflicts;
pub mod drive;
pub(crate) mod erase;
pub(crate) mod grants;
pub mod keyless;
pub(crate) mod read;
pub(crate) mod rename;
pub(crate) mod repair;
pub(crate) mod replica_count;
pub(crate) mod repository;
pub mod search;
pub(crate) mod sites;
pub mod upload;
pub(crate) mod what_if;
