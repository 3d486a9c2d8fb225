//! This node: its settings and identity, the start and stop of all layers below, and what it reports of itself.

pub mod accounts;
pub mod backups;
mod calendar;
mod devices;
pub mod error;
pub mod first_run;
pub mod health;
pub mod https;
pub mod identity;
pub mod messages;
pub mod node;
pub mod records;
pub mod report;
pub mod settings;
pub mod shares;
pub mod system_service;
