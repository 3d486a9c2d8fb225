//! Catalogue queries, views and claims.

pub(crate) mod anchor;
pub(crate) mod claim;
pub(crate) mod copies;
pub(crate) mod database;
pub(crate) mod fate;
pub(crate) mod file;
pub mod folder_base;
pub(crate) mod housekeeping;
pub(crate) mod list;
pub(crate) mod login;
pub(crate) mod notices;
pub(crate) mod queries;
pub(crate) mod reference;
pub(crate) mod view;
