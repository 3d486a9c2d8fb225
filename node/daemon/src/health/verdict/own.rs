//! Produces the findings about this machine's own problems, worded either for local display or for other machines.

use p2p_node_store::DiskState;
use p2p_node_util::io_reason::SkipCause;
use p2p_node_vfs::{GapKind, SaveGap};

use super::{
    Act, Facts, Finding, FindingKind, OverruledVersion,
    Patience::{self, Brief, Endless, RepairDelay},
    Remedy, RunOn,
    copies::UNTIL_COPIED,
    obstacles::make_space,
};
use crate::{
    report::{
        IdentityFault, MachineReport, MachineState, NoticeLine,
        SafetyLevel::{Critical, Safe, Warning},
        SkippedFile, StatusReport, SyncLine, SyncState,
    },
    settings::{MachineRole, units::human_size},
};

/// How messages refer to this machine: as "this machine", or by its label.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voice {
    ThisMachine,
    Label,
}

struct FaultList<'a> {
    facts: &'a Facts,
    status: &'a StatusReport,
    this: &'a MachineReport,
    /// How to name this machine at the start of a sentence. `machine` is the form used within a sentence.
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
    let mut list = FaultList { facts, status, this: facts.this(), subject, machine, place, found: Vec::new() };
    list.setup();
    list.disk();
    list.space();
    for folder in &status.folders {
        list.folder(folder);
        list.skipped_files(folder);
        list.differing_files(folder);
    }
    list.pins();
    list.writes();
    list.notices();
    list.overruled_versions();
    list.test_restore();
    list.found
}

impl FaultList<'_> {
    fn raise(&mut self, finding: Finding, subject: &str, patience: Patience) {
        self.found.push(finding.alarm(Some(self.this), subject, patience));
    }

    fn setup(&mut self) {
        let Self { status, this, .. } = *self;
        if let Some(fault) = status.identity {
            self.raise(self.identity(fault), "identity", Brief);
        }
        if status.catalogue_full {
            let summary = format!("The catalogue is full: some files get no copy on {}", self.machine);
            let full = Finding::new(FindingKind::CatalogueFull, Warning, summary);
            self.raise(full.remedy(Act::RaiseCatalogueEntries(this.into())), "catalogue", Brief);
        }
        for address in &self.facts.awaited_listen {
            let summary = format!("{} is not listening on {address} yet", self.subject);
            let waiting = Finding::new(FindingKind::AddressAwaited, Warning, summary);
            self.found.push(waiting.note("No network interface has that address. It is retried until one does."));
        }
        if status.draining {
            let is_drained = self.facts.member_list.is_drained;
            let verb = if is_drained { "has handed" } else { "is handing" };
            let summary = format!("{} {verb} its copies over to the other machines", self.subject);
            // Data written since the drain may exist only on this machine.
            let is_done = is_drained && status.unpublished.writes == 0 && status.peers > 0;
            let finish = (!is_done).then(|| Act::run(this, "drain", &[]));
            let draining = Finding::new(FindingKind::Draining, Warning, summary)
                .remedy(Remedy::new(finish.into_iter().chain([Act::SwitchOff(this.into())])))
                .remedy(Remedy::when("To keep using it", [Act::run(this, "drain --cancel", &[])]));
            self.found.push(draining);
        }
    }

    fn identity(&self, fault: IdentityFault) -> Finding {
        let Self { subject, machine, .. } = self;
        let renew = |on: RunOn| Act::run(on, "network new-identity", &[]);
        match fault {
            IdentityFault::ShutOut => {
                Finding::new(FindingKind::Excluded, Critical, format!("{subject} was locked out of the network"))
                    .remedy(Remedy::new([renew(self.this.into()), Act::JoinAgain(self.this.into())]))
            }
            IdentityFault::Forgotten => {
                let summary = format!("{subject} was forgotten, and is waiting to join the network again");
                Finding::new(FindingKind::Excluded, Critical, summary)
                    .note(
                        "It keeps its files, but sends and receives nothing. `p2p-node network code` prints the code.",
                    )
                    .remedy(Act::run(self.this, "network join CODE", &[]))
            }
            IdentityFault::Copied => {
                let summary = format!("{subject} is a copy of another machine and cannot add files");
                // Say "the copy" instead of using the label, because the original machine may have the same label.
                Finding::new(FindingKind::IdentityCopied, Critical, summary).remedy(renew(RunOn::Described("the copy")))
            }
            IdentityFault::CopyElsewhere => {
                Finding::new(FindingKind::CopyElsewhere, Warning, format!("A copy of {machine} is running elsewhere"))
                    .remedy(renew(RunOn::Described("the copy")))
            }
        }
    }

    fn disk(&mut self) {
        let Self { facts, status, this, .. } = *self;
        let fault = |kind, level, state: &str| {
            Finding::new(kind, level, format!("{}'s disk is {state}", self.subject)).alarm(Some(this), state, Brief)
        };
        match status.disk.as_ref().map(|disk| disk.state) {
            None | Some(DiskState::Ok) => {}
            Some(DiskState::Failing) => self.found.push(super::failing_disk(this, &self.subject)),
            Some(DiskState::ReadOnly) => {
                let read_only = fault(FindingKind::DiskReadOnly, Warning, "read-only");
                self.found.push(read_only.remedy(Act::MakeWritable(this.into())));
            }
            Some(DiskState::Full) => {
                self.found.push(fault(FindingKind::DiskFull, Warning, "full").remedy(Act::FreeDisk(this.into())));
            }
        }
        if status.damaged > 0 {
            let damage =
                Finding::new(FindingKind::DataDamaged, Warning, format!("Some data on {} is damaged", self.machine))
                    .note("It is fetched again if another machine has it.")
                    .remedy(Remedy::new(facts.switch_on_absent().into_iter().chain([Act::run(this, "verify", &[])])));
            self.raise(damage, "damaged", RepairDelay);
        }
    }

    fn space(&mut self) {
        let Self { facts, status, this, .. } = *self;
        // A machine with zero capacity may still use the space of its outbox.
        let allowed = if status.capacity == 0 { p2p_node_store::OUTBOX_BYTES } else { status.capacity };
        if status.disk_bytes > allowed {
            let [bytes, capacity] = [status.disk_bytes, status.capacity].map(human_size);
            let summary = format!("{} holds {bytes}, more than its capacity of {capacity}", self.subject);
            let mut over = Finding::new(FindingKind::OverCapacity, Warning, summary)
                .note("A copy is removed once enough other machines have the data.")
                .remedy(Act::inspect(this, "gc", &[], "what uses the space"));
            let is_light = status.role == MachineRole::Light;
            if is_light {
                over = over.remedy(facts.let_finish(UNTIL_COPIED));
            }
            over = over.remedy(Remedy::when("If it should hold that much", [Act::RaiseCapacity(vec![this.into()])]));
            self.raise(over, "full", if is_light { Patience::Day } else { Brief });
        }
    }

    fn folder(&mut self, folder: &SyncLine) {
        let SyncLine { name, summary, .. } = folder;
        let place = &self.place;
        if folder.missing {
            let missing = Finding::new(FindingKind::FolderMissing, Warning, format!("{name}{place} is missing"))
                .remedy(Act::PutFolderBack(self.this.into(), name.clone()))
                .remedy(Remedy::when("To fetch it again", [Act::run(self.this, "sync {} --confirm", &[name])]));
            self.raise(missing, name, Brief);
            return;
        }
        let dated = self.facts.this().folders.iter().find(|dated| dated.name == *name);
        let is_old =
            dated.and_then(|dated| dated.complete_as_of.as_ref()).is_some_and(|time| self.facts.is_week_old(time));
        // Skipped files keep the folder's timestamp old, but are reported in their own finding.
        let is_running = matches!(folder.state, SyncState::InStep | SyncState::Saving);
        let is_stale = is_old && folder.state != SyncState::InStep && (!is_running || folder.skipped.is_empty());
        let trouble = format!("{name}{place} needs attention: {summary}");
        if folder.needs_attention() && !folder.offline && folder.state != SyncState::Waiting {
            self.raise(self.unsaved_folder(folder, trouble), name, Brief);
        } else if is_stale {
            let stale = format!("{name}{place} has not been saved for a week: {summary}");
            // Delay the alert unless the folder is paused, because after a long sleep the save may be about to finish.
            let patience = if folder.state == SyncState::Paused { Brief } else { RepairDelay };
            self.raise(self.unsaved_folder(folder, stale), name, patience);
        } else if folder.needs_attention() {
            self.found.push(self.unsaved_folder(folder, trouble));
        } else if folder.state == SyncState::Paused {
            let summary = format!("{name} is paused, so new changes are only on {}", self.machine);
            let paused = Finding::new(FindingKind::FolderPaused, Safe, summary);
            self.found.push(paused.remedy(Act::run(self.this, "sync {} --resume", &[name])));
        } else if self.facts.gaps.iter().any(|gap| gap.name == *name && gap.kind == GapKind::Sending) {
            let summary = format!("The latest changes to {name} are only on {}", self.machine);
            let sending = Finding::new(FindingKind::Copying, Warning, summary).note("They are being copied.");
            self.found.push(sending.remedy(Act::Wait(UNTIL_COPIED)));
        }
    }

    /// If this one-way folder has lost its stored name, returns another machine that syncs a folder under that name.
    fn rival_of(&self, folder: &SyncLine) -> Option<&MachineReport> {
        if folder.two_way || folder.state != SyncState::Apart {
            return None;
        }
        let mut others = self.facts.status.machines.iter().filter(|machine| !machine.this);
        others.find(|machine| machine.folders.iter().any(|other| other.name == folder.name))
    }

    /// Builds the finding for a folder that is not being saved, choosing the kind and the remedies by the cause.
    fn unsaved_folder(&self, folder: &SyncLine, summary: String) -> Finding {
        let Self { facts, this, .. } = *self;
        let finding = |kind| Finding::new(kind, Warning, summary);
        let run = |pattern| Act::run(this, pattern, &[&folder.name]);
        if let Some(answer) = &folder.confirm {
            let mut asks = finding(FindingKind::FolderAsks);
            if folder.state == SyncState::Waiting {
                asks = asks.remedy(Act::Connect(this.into()));
            } else if folder.state == SyncState::DeletionsWait {
                asks = asks.remedy(Remedy::when("To get the files back", [run("sync {} --undo")]));
            } else if let Some(rival) = self.rival_of(folder) {
                // Offer to stop syncing, because confirming would only raise the same question on the other machine.
                let condition = format!("If {} should keep the name for its own folder", rival.name());
                asks = asks.remedy(Remedy::when(condition, [run("sync {} --stop")]));
                asks = asks.note(
                    "Two one-way folders cannot share a name. Sync the other with --name, or both with --two-way.",
                );
            }
            // Starting over is an initial sync, which refuses to merge without `--yes`.
            let confirm =
                if folder.state == SyncState::Failed { "sync {} --confirm --yes" } else { "sync {} --confirm" };
            asks.remedy(Remedy::when(format!("To confirm (\"{answer}\")"), [run(confirm)]).answering(answer))
        } else if folder.state == SyncState::Paused {
            finding(FindingKind::FolderPaused).remedy(run("sync {} --resume"))
        } else if folder.lacks_room {
            // A folder that fails as a whole does not save deletions either, so the files must be removed with `rm`.
            let free = [run("rm {}/PATH"), run("forget {} --before=now")];
            let free = Remedy::when(
                "Deletions in the folder are not saved either. To free the space of files that you have deleted",
                free,
            );
            self.with_space_remedies(finding(FindingKind::FolderLacksSpace), free)
        } else if folder.stalled {
            finding(FindingKind::FolderStalled).remedy(Act::Restart(this.into()))
        } else if folder.offline {
            finding(FindingKind::FolderOffline).remedy(Act::Connect(this.into()))
        } else if let Some(machine) = facts.claiming_drives.get(&folder.name) {
            finding(FindingKind::FolderFails)
                .remedy(Remedy::when(
                    format!("If {machine} no longer writes to it through the drive"),
                    [run("release {}")],
                ))
                .remedy(Remedy::when("If the drive should keep it", [run("sync {} --stop")]))
        } else {
            let repair = Act::FixFolder(this.into(), folder.name.clone());
            finding(FindingKind::FolderFails).remedy(Remedy::new([repair].into_iter().chain(facts.obstacles())))
        }
    }

    /// Adds the remedies for files that do not fit in the store. `free` is the remedy that deletes versions; it is
    /// omitted if the cause is a failing disk.
    fn with_space_remedies(&self, finding: Finding, free: Remedy) -> Finding {
        let failing = self.facts.failing();
        if !failing.is_empty() {
            return finding.remedy(Remedy::new(make_space(&failing)));
        }
        // A machine can refuse a large file without being full, so if none is full, any storing machine may be the
        // cause.
        let full = self.facts.in_state(&[MachineState::Full]);
        let cramped = [full, self.facts.keepers()].into_iter().find(|machines| !machines.is_empty());
        let more_space = Remedy::new(make_space(&cramped.unwrap_or(vec![self.this])));
        finding.remedy(more_space).remedy(free.losing("deletes all earlier versions"))
    }

    fn files_without_space(&mut self, folder: &SyncLine, file: &SkippedFile) {
        let SyncLine { name, .. } = folder;
        let summary = format!("Some files of {name}{} do not fit into the store; the others are saved", self.place);
        let forget = Act::run(self.this, "forget {} --before=now", &[name]);
        let free = Remedy::when("If deleted files use that much space", [forget]);
        let lacking = Finding::new(FindingKind::FolderLacksSpace, Warning, summary)
            .note(format!("{}: {}.", file.path, file.reason));
        self.raise(self.with_space_remedies(lacking, free), &format!("{name}/room"), Brief);
    }

    fn differing_files(&mut self, folder: &SyncLine) {
        let SyncLine { name, differing, .. } = folder;
        let Some(file) = differing.first() else { return };
        let summary = format!("Some files of {name}{} differ from their stored versions", self.place);
        let restore = Act::run(self.this, "get {}/PATH FILE --force", &[name]);
        let differs = Finding::new(FindingKind::FilesDiffer, Warning, summary)
            .note(format!("{}: {}.", file.path, file.reason))
            .note("That is either damage on the disk, or an edit that left the file's times unchanged.")
            .remedy(Act::inspect(self.this, "sync", &[], "the files"))
            .remedy(Remedy::when("If you have edited a file", [Act::TouchFile(self.this.into(), name.clone())]))
            .remedy(Remedy::when("If it is damaged", [restore]).losing("replaces the file on the disk"));
        self.raise(differs, &format!("{name}/differs"), Brief);
    }

    fn skipped_files(&mut self, folder: &SyncLine) {
        let SyncLine { name, skipped_by_cause: first, .. } = folder;
        if let Some(file) = first.get(&SkipCause::NoSpace) {
            self.files_without_space(folder, file);
        }
        let (file, remedy) = if let Some(file) = first.get(&SkipCause::Other) {
            let list = Act::inspect(self.this, "sync", &[], "the files");
            let fix = Act::FixSkippedFiles(self.this.into(), name.clone());
            (file, Remedy::new([list, fix, Act::scan(self.this, name)]))
        } else if let Some(file) = first.get(&SkipCause::InUse) {
            (file, Act::CloseProgram(self.this.into(), name.clone()).into())
        } else {
            return;
        };
        let verb = if folder.two_way { "synced" } else { "saved" };
        let summary = format!("Some files of {name}{} are not {verb}", self.place);
        let skipped = Finding::new(FindingKind::FilesSkipped, Warning, summary)
            .note(format!("{}: {}.", file.path, file.reason))
            .remedy(remedy);
        self.raise(skipped, &format!("{name}/skipped"), RepairDelay);
    }

    fn pins(&mut self) {
        let facts = self.facts;
        for pin in &facts.this().pins {
            let is_stale = facts.is_week_old(&pin.complete_as_of);
            // If nothing is known now, the pin counts as complete for a week after it was last seen to be.
            if facts.is_pin_complete(&pin.name).unwrap_or(!is_stale) {
                continue;
            }
            let state = if is_stale { "has been incomplete for a week" } else { "is incomplete" };
            let summary = format!("The pin {}{} {state}", pin.name, self.place);
            // Check the local flag, because a light machine never has the state `Full`.
            let lacks_room = facts.check.as_ref().is_some_and(|check| check.local.is_full);
            let complete =
                if lacks_room { Remedy::new(make_space(&[self.this])) } else { facts.let_finish(UNTIL_COPIED) };
            let unpin = Remedy::when("If you no longer need it", [Act::run(self.this, "unpin {}", &[&pin.name])]);
            let incomplete = Finding::new(FindingKind::PinIncomplete, Warning, summary)
                .remedy(complete)
                .remedy(unpin.losing("deletes data that only the pin keeps"));
            // Each new version makes a pin incomplete until it is fetched, so the alert waits for a week.
            self.raise(incomplete, &pin.name, if is_stale { RepairDelay } else { Endless });
        }
    }

    fn overruled_versions(&mut self) {
        for OverruledVersion { name, own, current } in &self.facts.overruled {
            if self.status.notices.iter().any(|notice| notice.kind == "conflict" && notice.name == *name) {
                continue;
            }
            let summary =
                format!("The version of {name} from {} conflicts with the current one, {current}", self.machine);
            let conflict = Finding::new(FindingKind::Conflict, Warning, summary);
            self.raise(conflict.remedy(choose(own)).remedy(choose(current)), &format!("{name}/conflict"), Brief);
        }
    }

    fn writes(&mut self) {
        let Self { facts, this, .. } = *self;
        let known_peers = &self.status.known_peers;
        let of_kind = |kind| facts.gaps.iter().filter(move |gap| gap.kind == kind);
        for SaveGap { name, reason: why, .. } in of_kind(GapKind::StuckJournal) {
            let summary = format!("The latest changes to {name} are only on {}", self.machine);
            let has_sound_disk = this.disk.as_ref().is_none_or(|disk| disk.state == DiskState::Ok);
            let remedy = if has_sound_disk { facts.let_finish(UNTIL_COPIED) } else { Remedy::new(make_space(&[this])) };
            let stuck = Finding::new(FindingKind::WritesUnsaved, Warning, summary).note(format!("Cause: {why}."));
            // Raise no alert while this machine is offline, because writes are then expected to wait.
            let patience = if *known_peers == 0 { Endless } else { RepairDelay };
            self.raise(stuck.remedy(remedy), name, patience);
        }
        if of_kind(GapKind::Journal).next().is_some() && of_kind(GapKind::StuckJournal).next().is_none() {
            let summary = format!("The latest changes are only on {}", self.machine);
            let waiting = Finding::new(FindingKind::Copying, Warning, summary).note("They are being copied.");
            self.found.push(waiting.remedy(Act::Wait(UNTIL_COPIED)));
        }
    }

    fn dismissal(&self) -> Remedy {
        Remedy::when("Once you have dealt with this", [Act::run(self.this, "status --dismiss", &[])])
    }

    fn set_aside_saves(&mut self) {
        let saves = &self.facts.member_list.set_aside;
        if !saves.is_empty() {
            let summary = format!(
                "These changes from a locked-out machine were not applied: {}",
                crate::messages::listed(saves.clone())
            );
            let astray = Finding::new(FindingKind::WriteAstray, Warning, summary)
                .note("A thief may have made them. If they are yours, `p2p-node get` fetches their files.");
            self.raise(astray.remedy(self.dismissal()), "/set-aside", Brief);
        }
    }

    fn notices(&mut self) {
        self.set_aside_saves();
        for (at, notice) in self.status.notices.iter().enumerate() {
            let dismiss = self.dismissal();
            let finding = |kind, level| Finding::new(kind, level, &notice.message);
            match &*notice.kind {
                "locked_out" => {
                    let replaced = finding(FindingKind::TokenReplaced, Warning).note(
                        "`p2p-node web` prints the new link; --password prints the drive's password, and --logins \
                         lists the devices.",
                    );
                    self.raise(replaced.remedy(dismiss), &format!("token/{}", notice.name), Brief);
                }
                "link_ended" => self.found.push(finding(FindingKind::LinkEnded, Safe).remedy(dismiss)),
                "token_unsaved" => {
                    let unsaved = finding(FindingKind::TokenUnsaved, Warning);
                    self.raise(unsaved.remedy(Act::MakeWritable(self.this.into())), "token", Brief);
                }
                "dropped" => {
                    // Attribute the alarm to the network, not to this machine, so that all machines raise the same
                    // alert for one drop.
                    let mut dropped = finding(FindingKind::VersionsDropped, Warning).remedy(dismiss);
                    if let Some(archive) = self.status.archives.first() {
                        dropped = dropped.note(format!("The archive {} keeps them longer.", archive.label));
                    }
                    self.found.push(dropped.alarm(None, &notice.name, Brief));
                }
                "erasing" => {
                    let confirm = Act::run(self.this, "erase --confirm {}", &[&notice.name]);
                    let request = finding(FindingKind::ErasureRequested, Warning)
                        .note("This machine agrees after its trash period. Until then, `p2p-node restore` brings the file back.")
                        .remedy(Remedy::when("To see the file and agree now", [confirm]).losing("erases that file for good"))
                        .remedy(dismiss);
                    self.raise(request, &notice.name, Brief);
                }
                "not_erased" => {
                    self.raise(finding(FindingKind::NotErased, Warning).remedy(dismiss), &notice.name, Brief)
                }
                "rewritten" => {
                    // Give each notice its own alert, so that an open alert for last week's bulk edit does not hide
                    // today's ransomware.
                    let earlier =
                        self.status.notices[..at].iter().filter(|of| of.kind == notice.kind && of.name == notice.name);
                    let subject = format!("{}/{}", notice.name, earlier.count());
                    self.raise(finding(FindingKind::FilesRewritten, Warning).remedy(dismiss), &subject, Brief);
                }
                _ => self.write_notice(notice, dismiss),
            }
        }
    }

    /// Reports a notice about a write that conflicts, was lost or was saved elsewhere.
    fn write_notice(&mut self, notice: &NoticeLine, dismiss: Remedy) {
        let summary = match &*self.place {
            "" => notice.message.clone(),
            // Do not send the notice's message to other machines, because it names a file that may be encrypted.
            place if notice.kind == "lost" => format!("A file that was written to {}{place} is lost", notice.name),
            _ => format!("{} reports: {}", self.machine, notice.message),
        };
        let finding = match &*notice.kind {
            "conflict" => {
                // If there are no conflicting versions, the conflict was resolved after the notices were read.
                let Some(sides) = self.facts.sides.get(&notice.name).filter(|sides| !sides.is_empty()) else { return };
                let conflict = Finding::new(FindingKind::Conflict, Warning, summary);
                sides.iter().map(|side| choose(side)).fold(conflict, Finding::remedy)
            }
            "only_in_backup" => Finding::new(FindingKind::WriteAstray, Warning, summary)
                .remedy(dismiss)
                .note("To fetch them, run `p2p-node backup restore` with --at and that time."),
            "lost" => Finding::new(FindingKind::WriteAstray, Critical, summary).remedy(dismiss),
            _ => Finding::new(FindingKind::WriteAstray, Warning, summary).remedy(dismiss),
        };
        self.raise(finding, &format!("{}/{}", notice.name, notice.kind), Brief);
    }

    fn test_restore(&mut self) {
        let Some(example) = self.status.drill.as_ref().and_then(|drill| drill.failed.first()) else { return };
        let summary = format!("The restore test failed: some files cannot be rebuilt without {}", self.machine);
        let mut acts = self.facts.obstacles();
        acts.extend([Act::Wait(UNTIL_COPIED), Act::run(self.this, "verify --drill", &[])]);
        let mut failed =
            Finding::new(FindingKind::RestoreTestFailed, Warning, summary).note(format!("One of them is {example}."));
        if let Some(drill) = &self.status.drill
            && !drill.away.is_empty()
        {
            failed.report.summary +=
                &format!(" and the machines that were offline ({})", crate::messages::listed(drill.away.clone()));
        }
        self.raise(failed.remedy(Remedy::new(acts)), "", Brief);
    }
}

/// Returns the remedy that resolves a conflict in favour of the version `side`. The other versions stay in the history.
fn choose(side: &str) -> Remedy {
    Remedy::when(format!("To choose {side}"), [Act::run(RunOn::Any, "restore {}", &[side])])
}
