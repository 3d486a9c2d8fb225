//! Faults that a test puts into the rounds of a node's workers.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::{Setback, SetbackKind, Workers};

/// What each round does in place of its work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkerFault {
    /// It waits until the fault is taken away.
    Hang,
    /// It returns an error.
    Fail,
    /// It panics.
    Panic,
}

/// By the name of the worker. Clones share them.
#[derive(Clone, Default)]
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
    /// Gives the workers called `name` a fault from their next round on, or takes it away.
    pub fn set_fault(&self, name: &'static str, fault: Option<WorkerFault>) {
        self.faults.0.send_modify(|all| {
            match fault {
                Some(fault) => all.insert(name, fault),
                None => all.remove(name),
            };
        });
    }
}
