//! Follows the file or folder of a grant.

pub(crate) mod review;
pub(crate) mod trail;
