//! User interfaces: the command line, the local API, HTTP, and the commands that they share.

pub mod accounts;
pub mod api;
pub mod cli;
pub mod commands;
mod embed;
pub mod http;
mod isolation;
pub mod log_buffer;
mod messages;
pub mod system_service;
