//! This machine's own problems, in words for its own screen or for others.

use p2p_node_store::DiskState;

use super::finding::{
    Finding,
    Patience::{self, Brief, Endless, RepairDelay},
    report,
};
use crate::{
    report::{
        IdentityFault, MachineState,
        SafetyLevel::{Critical, Warning},
        SafetyReport, StatusReport, SyncLine, SyncState,
    },
    settings::{MachineRole, units::human_size},
};

/// What a text calls this machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voice {
    ThisMachine,
    Label,
}

struct FaultList<'a> {
    status: &'a StatusReport,
    /// The machine at the start of a sentence, and within one.
    subject: String,
    machine: String,
    /// Empty, or " on LABEL".
    place: String,
    found: Vec<Finding>,
}

/// Returns the problems that do not depend on other machines. The `stale` folders have been behind for a week.
pub(super) fn own(status: &StatusReport, stale: &[String], voice: Voice) -> Vec<Finding> {
    let label = status.machines[0].name();
    let [subject, machine, place] = match voice {
        Voice::ThisMachine => ["This machine", "this machine", ""].map(str::to_owned),
        Voice::Label => [label.clone(), label.clone(), format!(" on {label}")],
    };
    let mut list = FaultList { status, subject, machine, place, found: Vec::new() };
    list.setup();
    list.disk();
    list.space();
    status.folders.iter().for_each(|folder| list.folder(folder, stale.contains(&folder.name)));
    list.writes();
    list.drill();
    list.found
}

impl FaultList<'_> {
    fn alarm(&self, report: SafetyReport, kind: &str, subject: &str, patience: Patience) -> Finding {
        report.alarm(self.status.machines.first(), kind, subject, patience)
    }

    fn setup(&mut self) {
        let Self { status, subject, machine, place, .. } = &*self;
        let identity = status.identity.map(|fault| match fault {
            IdentityFault::ShutOut => report(Critical, format!("{subject} was excluded from the network"))
                .advise(format!("Run `p2p-node network new-identity` on {machine}, then join again.")),
            IdentityFault::Copied => {
                report(Critical, format!("{subject} is a copy of another one and cannot add files"))
                    .advise(format!("Run `p2p-node network new-identity` on {machine}."))
            }
            IdentityFault::CopyElsewhere => report(Warning, format!("A copy of {machine} is running elsewhere"))
                .advise("Run `p2p-node network new-identity` on the copy."),
        });
        let mut found = Vec::from_iter(identity.map(|fault| self.alarm(fault, "setup", "identity", Brief)));
        if status.catalogue_full {
            let full = report(Warning, format!("The list of files is full: some get no copy on {machine}"))
                .advise(format!("Start the daemon{place} with a higher --catalogue-entries."));
            found.push(self.alarm(full, "setup", "catalogue", Brief));
        }
        if status.draining {
            let draining = report(Warning, format!("{subject} is handing its copies to the others"));
            found.push(draining.advise("Switch it off only after `p2p-node drain` has finished.").silent());
        }
        self.found.extend(found);
    }

    fn disk(&mut self) {
        let fault = self.status.disk.as_ref().and_then(|disk| match disk.state {
            DiskState::Ok => None,
            DiskState::Failing => Some((Critical, "failing", "Replace the disk soon.")),
            DiskState::ReadOnly => Some((Warning, "read-only", "Check the disk and make it writable again.")),
            DiskState::Full => Some((Warning, "full", "Free some space on the disk, 100 MiB or more.")),
        });
        if let Some((level, state, advice)) = fault {
            let fault = report(level, format!("{}'s disk is {state}", self.subject)).advise(advice);
            self.found.push(self.alarm(fault, "disk", state, Brief));
        }
        if self.status.damaged > 0 {
            let damage = report(Warning, format!("Some data on {} is damaged", self.machine))
                .note("It is fetched again if another machine has it.")
                .advise(format!("Run `p2p-node verify`{} to see whether all of it can be repaired.", self.place));
            self.found.push(self.alarm(damage, "disk", "damaged", RepairDelay));
        }
    }

    fn space(&mut self) {
        let Self { status, subject, place, .. } = &*self;
        // Without capacity, there is still room for the outbox.
        let allowed = if status.capacity == 0 { p2p_node_store::OUTBOX_BYTES } else { status.capacity };
        let finding = if status.disk.as_ref().is_some_and(|disk| disk.state != DiskState::Ok) {
            return;
        } else if status.bytes > allowed {
            let [bytes, capacity] = [status.bytes, status.capacity].map(human_size);
            let over = report(Warning, format!("{subject} holds {bytes}, more than its capacity of {capacity}"))
                .note("A copy leaves when enough other machines have it.")
                .advise(format!("Run `p2p-node gc`{place} to see what holds the space."));
            self.alarm(over, "disk", "full", if status.role == MachineRole::Light { Patience::Day } else { Brief })
        } else if status.machines[0].state == MachineState::Full {
            super::verdict::is_full(&status.machines[0])
        } else {
            return;
        };
        self.found.push(finding);
    }

    fn folder(&mut self, folder: &SyncLine, is_stale: bool) {
        let SyncLine { name, summary, .. } = folder;
        let place = &self.place;
        let advice = format!("The dashboard{place}, or `p2p-node sync` there, shows what to do.");
        let trouble = report(Warning, format!("The folder {name}{place} needs attention: {summary}"));
        let finding = if folder.needs_attention() && !folder.offline && folder.state != SyncState::Waiting {
            self.alarm(trouble.advise(advice), "folder", name, Brief)
        } else if is_stale {
            let stale = report(Warning, format!("The folder {name}{place} has not been saved for a week: {summary}"));
            // After a long sleep, it may be about to finish.
            let patience = if folder.state == SyncState::Paused { Brief } else { RepairDelay };
            self.alarm(stale.advise(advice), "folder", name, patience)
        } else if folder.needs_attention() {
            trouble.silent()
        } else if let Some(file) = folder.skipped.first().filter(|_| folder.two_way) {
            let skipped = report(Warning, format!("Some files of {name}{place} are not synced"));
            self.alarm(
                skipped.note(format!("{}: {}.", file.path, file.reason)).advise(advice),
                "folder",
                name,
                RepairDelay,
            )
        } else {
            return;
        };
        self.found.push(finding);
    }

    fn writes(&mut self) {
        let StatusReport { unpublished, notices, known_peers, .. } = self.status;
        for (name, why) in &unpublished.stuck {
            let stuck = report(Warning, format!("The latest changes to {name} are only on {}", self.machine));
            // Offline, writes are meant to wait.
            let patience = if *known_peers == 0 { Endless } else { RepairDelay };
            self.found.push(self.alarm(stuck.note(format!("The cause: {why}.")), "unsaved", name, patience));
        }
        if unpublished.writes > 0 && unpublished.stuck.is_empty() {
            let waiting = report(Warning, format!("The latest changes are only on {}", self.machine));
            self.found.push(waiting.note("They are being copied.").silent());
        }
        for notice in notices {
            let level = if notice.kind == "lost" { Critical } else { Warning };
            let advice = match &*notice.kind {
                "conflict" => "`p2p-node ls` names both versions, and `p2p-node restore` chooses one.".to_owned(),
                _ => format!("Run `p2p-node status --dismiss`{} once you have seen to that.", self.place),
            };
            let summary = match &*self.place {
                "" => notice.message.clone(),
                place => format!("A change to {}{place} was not saved as it was made", notice.name),
            };
            self.found.push(self.alarm(report(level, summary).advise(advice), "unsaved", &notice.name, Brief));
        }
    }

    fn drill(&mut self) {
        let Some(example) = self.status.drill.as_ref().and_then(|drill| drill.failed.first()) else { return };
        let failed =
            report(Warning, format!("The drill failed: some files cannot be rebuilt without {}", self.machine))
                .note(format!("One of them is {example}."))
                .advise(format!("With all machines on, run `p2p-node verify --drill`{}.", self.place));
        self.found.push(self.alarm(failed, "drill", "", Brief));
    }
}
