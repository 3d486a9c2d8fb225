//! Implements `erase`, which removes one file or subfolder from all history (`docs/dev/erase.md`).
//!
//! The [`command`] deletes the path, [traces](trace) its former paths, and publishes a
//! [request](crate::history::erasure_requests) that has only their salted hashes. Each machine's [`job`] then
//! [finds](find) them in the request's [`scope`], and [revises](revise) what that machine keeps, before its [`backups`]
//! do the same. The [`survey`] tells the user what else has the same content.
//! Share [`links`] to the paths are revoked.

mod backups;
mod command;
mod find;
mod job;
mod links;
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
    survey::ContentSurvey,
};
use super::Features;

/// The operations that erase paths.
#[derive(Clone, Copy, Debug, derive_more::Deref)]
pub struct Erasing<'a> {
    features: &'a Features,
}

impl Features {
    /// Returns the operations that erase paths.
    pub fn erasing(&self) -> Erasing<'_> {
        Erasing { features: self }
    }
}
