//! Assesses whether the stored data is safe, and advises the user if it is not (`docs/dev/monitor.md`).
//!
//! [`status`] collects facts from the running services, [`verdict`] turns them into findings without any I/O, and
//! [`monitor`] does both in the background and raises alerts. The exports below are the whole interface. Settings,
//! identity and setup do not depend on this module, which the `layout` test checks.

mod monitor;
mod status;
mod verdict;

pub use p2p_node_cluster::copies::repair::drain::SiteLoss;

pub use self::{
    monitor::{AlertSender, HeartbeatSender, Monitor},
    status::{
        GcResponse, JudgedStatus, NodeCounters, NodeStatus, StoreSpace, check_saved, difference_line, sync_line,
        unsaved_lines,
    },
    verdict::{Act, AdvisedCommand, Finding, FindingKind, NamedMachine, Remedy, RunOn},
};
pub(crate) use self::{
    monitor::{FORMATS, UnsavedChanges, ask_any, backup_lines, is_missed, start, tell_all},
    status::{known_gaps, with_labels},
    verdict::devices::{ClaimedName, DeviceFacts, DeviceShortage},
};
