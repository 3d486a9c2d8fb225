//! Implements `erase`, which removes one file or subfolder from all history (`docs/dev/erase.md`).
//!
//! The [`command`] deletes the path, [traces](trace) its former paths, and publishes a [`request`] that has only their
//! salted hashes ([`paths`]). Each machine's [`job`] then [finds](find) them in the request's [`scope`], and
//! [revises](revise) what that machine keeps, before its [`backups`] do the same. The [`survey`] tells the user what
//! else has the same content. Share [`links`] to the paths are revoked.

mod backups;
mod command;
mod find;
mod job;
mod links;
mod paths;
mod request;
mod revise;
mod scope;
mod survey;
mod survivors;
mod trace;

pub(crate) use self::job::ErasureJobs;
pub use self::{
    backups::BackupErasure,
    command::{ErasePlan, EraseTarget, RequestedErasure},
    links::LinkErasure,
    paths::{EntryMark, ErasedPaths, SaltedHash},
    request::{ErasureWait, UnfinishedErasure},
    survey::ContentSurvey,
};
