//! Implements what is done with a backup. Each operation except a [`restore`] is a [`job`] of one backup.
//!
//! A [`run`] writes a snapshot for each version in the [`selection`], a [`check`] reads the snapshots back, a
//! [`repair`] fixes their faults, and [`prune`] frees space. An [`update`] does whichever of these are due.

pub(crate) mod check;
pub(crate) mod deps;
pub(crate) mod erase;
pub(crate) mod folders;
pub(crate) mod job;
pub(crate) mod local_files;
pub(crate) mod moved;
pub(crate) mod place;
pub(crate) mod prune;
pub(crate) mod prune_command;
pub(crate) mod quota;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod run;
pub(crate) mod selection;
pub(crate) mod spares;
pub(crate) mod suspects;
pub(crate) mod unreadable_locks;
pub(crate) mod update;
