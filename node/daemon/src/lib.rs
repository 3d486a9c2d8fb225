//! Runs one node: manages its settings and identity, starts and stops all lower layers, and reports on its health.

pub mod accounts;
pub mod backups;
mod calendar;
pub mod devices;
mod erase;
pub mod error;
pub mod first_run;
pub mod friends;
pub mod health;
pub mod https;
pub mod identity;
pub mod messages;
pub mod node;
pub mod overwrite;
pub mod records;
pub mod report;
pub mod settings;
pub mod shares;
pub mod system_service;
