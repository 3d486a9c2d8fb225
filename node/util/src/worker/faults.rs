//! Fault injection for tests: makes the rounds of a node's workers hang, fail or panic.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::{Setback, SetbackKind, Workers};

/// What each round does instead of its work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkerFault {
    /// The round waits until the fault is removed.
    Hang,
    /// The round returns an error.
    Fail,
    /// The round panics.
    Panic,
}

/// The injected faults, by worker name. Clones share the same map.
#[derive(Clone, Default, Debug)]
pub(super) struct InjectedFaults(watch::Sender<BTreeMap<&'static str, WorkerFault>>);

impl InjectedFaults {
    pub(super) async fn apply(&self, name: &str) -> Result<(), Setback> {
        let fault = self.0.borrow().get(name).copied();
        match fault {
            None => {}
            Some(WorkerFault::Hang) => drop(self.0.subscribe().wait_for(|all| !all.contains_key(name)).await),
            Some(WorkerFault::Fail) => return Err(Setback::new(SetbackKind::Fault, "a test has broken it")),
            Some(WorkerFault::Panic) => panic!("a test has broken {name}"),
        }
        Ok(())
    }
}

impl Workers {
    /// Injects a fault into the workers called `name` from their next round on. `None` removes the fault.
    pub fn set_fault(&self, name: &'static str, fault: Option<WorkerFault>) {
        self.faults.0.send_modify(|all| {
            match fault {
                Some(fault) => all.insert(name, fault),
                None => all.remove(name),
            };
        });
    }
}
