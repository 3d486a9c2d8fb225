//! Builds the remedies that many findings share: bringing offline machines back, and making space on full ones.

use super::{Act, Facts, NamedMachine, Remedy, RunOn};
use crate::report::{DiskState, MachineReport, MachineState};

impl Facts {
    /// Returns the actions that remove the known obstacles to making and reading copies: offline, full and failing
    /// machines.
    pub(super) fn obstacles(&self) -> Vec<Act> {
        let mut acts = Vec::from_iter(self.switch_on_absent());
        acts.extend(make_space(&[self.in_state(&[MachineState::Full]), self.failing()].concat()));
        acts
    }

    /// Returns the machines that take no copies because their disk is failing.
    pub(super) fn failing(&self) -> Vec<&MachineReport> {
        let mut machines = self.in_state(&[MachineState::Unreliable]);
        machines.retain(|machine| machine.has_failing_disk());
        machines
    }

    /// Returns the remedy for work that finishes by itself: remove any obstacles, or else just wait.
    pub(super) fn let_finish(&self, how_long: &'static str) -> Remedy {
        let obstacles = self.obstacles();
        if obstacles.is_empty() { Act::Wait(how_long).into() } else { Remedy::new(obstacles) }
    }

    pub(super) fn switch_on_absent(&self) -> Option<Act> {
        let away = self.in_state(&[MachineState::Away]);
        (!away.is_empty()).then(|| Act::SwitchOn(named(&away)))
    }

    pub(super) fn add_machine(&self) -> Act {
        Act::AddMachine { is_private: self.status.private }
    }

    /// Returns the label or peer id that identifies `machine` unambiguously in a command.
    fn argument<'a>(&self, machine: &'a MachineReport) -> &'a str {
        // The label may be ambiguous, because a reinstalled machine has the label of the machine that it replaces.
        let is_unique = self.status.machines.iter().filter(|other| other.label == machine.label).count() == 1;
        match &machine.label {
            Some(label) if is_unique && !self.member_list.former_labels.contains(label) => label,
            _ => &machine.peer_id,
        }
    }

    pub(super) fn if_gone(&self, machine: &MachineReport) -> Remedy {
        let forget = Act::run(RunOn::Any, "network forget {}", &[self.argument(machine)]);
        self.after_a_week(machine, Remedy::when(format!("If {} is gone for good", machine.name()), [forget]))
    }

    pub(super) fn if_stolen(&self, machine: &MachineReport) -> Remedy {
        let lock_out = Act::run(RunOn::Any, "network rotate --without={}", &[self.argument(machine)]);
        self.after_a_week(machine, Remedy::when(format!("If {} was stolen", machine.name()), [lock_out]))
    }

    fn after_a_week(&self, machine: &MachineReport, remedy: Remedy) -> Remedy {
        Remedy { is_premature: !self.is_week_old(&machine.last_seen), ..remedy }
    }
}

/// Returns the actions that let these machines accept copies again.
pub(super) fn make_space(machines: &[&MachineReport]) -> Vec<Act> {
    let mut machines = machines.to_vec();
    machines.sort_by_key(|machine| machine.name());
    let mut acts = Vec::new();
    let mut at_capacity = Vec::new();
    for machine in machines {
        match machine.disk.as_ref().map(|disk| disk.state) {
            Some(DiskState::Full) => acts.push(Act::FreeDisk(machine.into())),
            Some(DiskState::ReadOnly) => acts.push(Act::MakeWritable(machine.into())),
            Some(DiskState::Failing) => acts.push(Act::ReplaceDisk(machine.into())),
            Some(DiskState::Ok) | None => at_capacity.push(machine.into()),
        }
    }
    if !at_capacity.is_empty() {
        acts.push(Act::RaiseCapacity(at_capacity));
    }
    acts
}

/// Converts `machines` to a list sorted by label, so that all machines word the same finding identically.
pub(super) fn named(machines: &[&MachineReport]) -> Vec<NamedMachine> {
    let mut named = Vec::from_iter(machines.iter().copied().map(NamedMachine::from));
    named.sort_by(|a, b| a.label.cmp(&b.label));
    named
}
