//! Produces the findings about archives that have fallen behind or are full.
//!
//! Machines in an open network exchange no status reports, so an archive there appears only in its own `status`.

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, date_of, obstacles::make_space};
use crate::{
    calendar::DAY,
    report::{ArchiveReport, MachineReport, MachineState::Away, SafetyLevel::Warning},
};

impl Facts {
    pub(super) fn archive_of(&self, machine: &MachineReport) -> Option<&ArchiveReport> {
        self.status.archives.iter().find(|archive| archive.peer_id == machine.peer_id)
    }

    /// Returns whether some files are spread over more machines than they have copies, and there is no archive.
    pub(crate) fn offers_archive(&self) -> bool {
        let fewest = self.check.as_ref().and_then(|check| check.wanted.counts.first());
        let machines = self.keepers().len() + self.in_state(&[Away]).len();
        self.status.archives.is_empty() && fewest.is_some_and(|copies| machines > usize::from(*copies))
    }
}

/// Returns the findings about this machine's own archive, which go into its status report.
pub(super) fn own(facts: &Facts) -> Vec<Finding> {
    let this = facts.this();
    let Some(archive) = facts.archive_of(this) else { return Vec::new() };
    let label = this.name();
    let mut found = Vec::from_iter(behind(facts, this));
    if archive.lacks_room {
        let summary = format!("The archive {label} is full and cannot store new data");
        let forget = Remedy::when("To free space instead", [Act::run(this, "forget NAME --before DATE", &[])]);
        let full = Finding::new(FindingKind::ArchiveFull, Warning, summary)
            .remedy(Remedy::new(make_space(&[this])))
            .remedy(forget.losing("deletes those versions on all machines"));
        found.insert(0, full.alarm(Some(this), "room", Patience::Brief));
    }
    found
}

/// Reports an archive that has been incomplete for a day. The wording does not change over time, so that it does not
/// cause new status reports.
pub(super) fn behind(facts: &Facts, machine: &MachineReport) -> Option<Finding> {
    let archive = facts.archive_of(machine).filter(|archive| archive.missing_bytes > 0)?;
    let label = machine.name();
    let (summary, patience) = match archive.complete_as_of.as_deref() {
        None => (format!("The archive {label} does not have everything yet"), Patience::Day),
        Some(time) if facts.seconds_since(archive.caught_up.as_deref().unwrap_or(time)) >= DAY as i64 => {
            let day = date_of(time);
            (format!("The archive {label} is behind: it last had everything on {day}"), facts.patience_with_others())
        }
        Some(_) => return None,
    };
    let behind = Finding::new(FindingKind::ArchiveBehind, Warning, summary);
    let behind = if !machine.connected {
        behind.remedy(Act::SwitchOn(vec![machine.into()])).remedy(facts.if_gone(machine))
    } else if archive.lacks_room {
        behind.remedy(Remedy::new(make_space(&[machine])))
    } else {
        behind.remedy(facts.switch_on_absent().unwrap_or(Act::Wait("until the archive has everything")))
    };
    Some(behind.alarm(Some(machine), "behind", patience))
}
