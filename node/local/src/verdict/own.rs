//! This machine's own problems, in words for its own screen or for others.

use p2p_node_store::DiskState;

use super::{
    Facts, Finding, NEEDS_ATTENTION, OverruledVersion,
    Patience::{self, Brief, Endless, RepairDelay},
    report, typed,
};
use crate::{
    report::{
        IdentityFault,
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
    facts: &'a Facts,
    status: &'a StatusReport,
    /// The machine at the start of a sentence, and within one.
    subject: String,
    machine: String,
    /// Empty, or " on LABEL".
    place: String,
    found: Vec<Finding>,
}

/// Returns the problems that do not depend on other machines.
pub(super) fn findings(facts: &Facts, voice: Voice) -> Vec<Finding> {
    let status = &facts.status;
    let label = status.machines[0].name();
    let [subject, machine, place] = match voice {
        Voice::ThisMachine => ["This machine", "this machine", ""].map(str::to_owned),
        Voice::Label => [label.clone(), label.clone(), format!(" on {label}")],
    };
    let mut list = FaultList { facts, status, subject, machine, place, found: Vec::new() };
    list.setup();
    list.disk();
    list.space();
    for folder in &status.folders {
        list.folder(folder);
        list.skipped_files(folder);
    }
    list.pins();
    list.writes();
    list.notices();
    list.overruled_versions();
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
            DiskState::Failing => {
                Some((Critical, "failing", "Its own status shows the cause. After I/O errors, replace the disk soon."))
            }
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
        if status.disk_bytes > allowed {
            let [bytes, capacity] = [status.disk_bytes, status.capacity].map(human_size);
            let over = report(Warning, format!("{subject} holds {bytes}, more than its capacity of {capacity}"))
                .note("A copy leaves when enough other machines have it.")
                .advise(format!("Run `p2p-node gc`{place} to see what holds the space."));
            let patience = if status.role == MachineRole::Light { Patience::Day } else { Brief };
            self.found.push(self.alarm(over, "disk", "full", patience));
        }
    }

    fn folder(&mut self, folder: &SyncLine) {
        let SyncLine { name, summary, .. } = folder;
        let place = &self.place;
        if folder.missing {
            let missing =
                report(Warning, format!("{name}{place} is missing")).advise("Put it back, or mount its disk.");
            self.found.push(self.alarm(missing, "folder", name, Brief));
            return;
        }
        let dated = self.facts.this().folders.iter().find(|dated| dated.name == *name);
        let is_old =
            dated.and_then(|dated| dated.complete_as_of.as_ref()).is_some_and(|time| self.facts.is_week_old(time));
        // Files that are left out keep the date old, and have a finding of their own.
        let is_running = matches!(folder.state, SyncState::InStep | SyncState::Saving);
        let is_stale = is_old && folder.state != SyncState::InStep && (!is_running || folder.skipped.is_empty());
        let advice = match &folder.confirm {
            Some(answer) => format!(
                "To agree, choose \"{answer}\" on the dashboard{place}, or run `p2p-node sync FOLDER --confirm`."
            ),
            None if folder.state == SyncState::Paused => {
                format!("Resume it on the dashboard{place}, or run `p2p-node sync FOLDER --resume`.")
            }
            // A deleted file may live on in one that is not stored yet, so deletions wait for the new files.
            None if folder.lacks_room => format!(
                "Deletions in the folder wait too. To make room, run `p2p-node rm {0}/PATH`{place} for what you have \
                 deleted, and then `p2p-node forget {0} --before now`, which drops all earlier versions.",
                typed(name)
            ),
            None => format!("Check the folder and the connection{place}. The daemon tries again by itself."),
        };
        let trouble = report(Warning, format!("The folder {name}{place}{NEEDS_ATTENTION}: {summary}"));
        let finding = if folder.needs_attention() && !folder.offline && folder.state != SyncState::Waiting {
            self.alarm(trouble.advise(advice), "folder", name, Brief)
        } else if is_stale {
            let stale = report(Warning, format!("The folder {name}{place} has not been saved for a week: {summary}"));
            // After a long sleep, it may be about to finish.
            let patience = if folder.state == SyncState::Paused { Brief } else { RepairDelay };
            self.alarm(stale.advise(advice), "folder", name, patience)
        } else if folder.needs_attention() {
            trouble.silent()
        } else {
            return;
        };
        self.found.push(finding);
    }

    fn skipped_files(&mut self, folder: &SyncLine) {
        let Some(file) = folder.skipped.first() else { return };
        let SyncLine { name, .. } = folder;
        let place = &self.place;
        let verb = if folder.two_way { "synced" } else { "saved" };
        let skipped = report(Warning, format!("Some files of {name}{place} are not {verb}"))
            .note(format!("{}: {}.", file.path, file.reason))
            .advise(format!("The dashboard{place} lists them. Mend them, or leave them out in .p2pignore."));
        self.found.push(self.alarm(skipped, "folder", &format!("{name}/skipped"), RepairDelay));
    }

    fn pins(&mut self) {
        let facts = self.facts;
        for pin in &facts.this().pins {
            if facts.is_week_old(&pin.complete_as_of) && facts.is_pin_complete(&pin.name) != Some(true) {
                let Self { machine, place, .. } = &*self;
                let stale = report(Warning, format!("The pin {}{place} has not been complete for a week", pin.name))
                    .advise(format!("Check the room and the connection of {machine}, or unpin it."));
                self.found.push(self.alarm(stale, "pin", &pin.name, RepairDelay));
            }
        }
    }

    fn overruled_versions(&mut self) {
        for OverruledVersion { name, own, current } in &self.facts.overruled {
            if self.status.notices.iter().any(|notice| notice.kind == "conflict" && notice.name == *name) {
                continue;
            }
            let summary =
                format!("What {} adds to {name} does not become current: it conflicts with {current}", self.machine);
            let [own, current] = [own, current].map(|reference| typed(reference));
            let advice = format!("Choose one: `p2p-node restore {own}` or `p2p-node restore {current}`.");
            self.found.push(self.alarm(
                report(Warning, summary).advise(advice),
                "unsaved",
                &format!("{name}/conflict"),
                Brief,
            ));
        }
    }

    fn writes(&mut self) {
        let StatusReport { unpublished, known_peers, .. } = self.status;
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
    }

    fn notices(&mut self) {
        for (at, notice) in self.status.notices.iter().enumerate() {
            let level = if notice.kind == "lost" { Critical } else { Warning };
            let advice = match &*notice.kind {
                "conflict" => "`p2p-node ls` names both versions, and `p2p-node restore` chooses one.".to_owned(),
                _ => format!("Run `p2p-node status --dismiss`{} once you have seen to that.", self.place),
            };
            if notice.kind == "dropped" {
                // Every machine notices the same drop, which is one alert until each has dismissed it.
                let mut dropped = report(level, &notice.message).advise(advice);
                if let Some(archive) = self.status.archives.first() {
                    dropped = dropped.note(format!("On the archive {} they stay longer.", archive.label));
                }
                self.found.push(dropped.alarm(None, "dropped", &notice.name, Brief));
                continue;
            }
            if notice.kind == "rewritten" {
                // Each is an alert of its own, so that last week's reformatting does not hide today's ransomware.
                let earlier =
                    self.status.notices[..at].iter().filter(|of| of.kind == notice.kind && of.name == notice.name);
                let subject = format!("{}/{}", notice.name, earlier.count());
                self.found.push(self.alarm(
                    report(level, &notice.message).advise(advice),
                    "rewritten",
                    &subject,
                    Brief,
                ));
                continue;
            }
            let summary = match &*self.place {
                "" => notice.message.clone(),
                // Its message names a file, which may be encrypted.
                place if notice.kind == "lost" => format!("A file that was written to {}{place} is lost", notice.name),
                _ => format!("{} reports: {}", self.machine, notice.message),
            };
            let subject = format!("{}/{}", notice.name, notice.kind);
            self.found.push(self.alarm(report(level, summary).advise(advice), "unsaved", &subject, Brief));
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
