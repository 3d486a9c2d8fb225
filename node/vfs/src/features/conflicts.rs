//! Lists and resolves conflicts between files.

pub(crate) mod nextcloud;
pub(crate) mod resolve;
