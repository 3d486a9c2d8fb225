//! Implements restic's repository format on a [`storage`](crate::storage).
//!
//! A [`connection`] reads single files and notes their [`faults`]. With the [`keys`] it opens a [`session`], whose
//! [`backend`] catches the errors that `rustic_core` ignores. The other modules each handle one kind of restic's
//! objects.

pub(crate) mod backend;
pub(crate) mod blobs;
pub(crate) mod cipher;
pub(crate) mod connection;
pub(crate) mod cutter;
pub(crate) mod faults;
pub(crate) mod form;
pub(crate) mod keys;
pub(crate) mod lock;
pub(crate) mod losses;
pub(crate) mod node;
pub(crate) mod packs;
pub(crate) mod raw;
pub(crate) mod session;
pub(crate) mod snapshot;
pub(crate) mod writer;
