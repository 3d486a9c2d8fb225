//! In-process tests of a node's services, over simulated and real networks.
//!
//! To run one module: `cargo test --test services simulation::`.

mod audit_budgets;
mod audits;
mod contract;
mod drift;
mod fresh_history;
mod introductions;
mod lookups;
mod model;
mod retention;
mod retention_days;
mod rollout;
mod simulation;
mod snapshots;
mod swarm;
mod throttle;
mod versions;
