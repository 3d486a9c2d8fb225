//! What people and programs talk to: the command line, the local API, and the verbs of both.

pub mod accounts;
pub mod api;
pub mod cli;
mod embed;
pub mod http;
mod isolation;
pub mod packaged;
pub mod recent;
pub mod verbs;
mod words;
