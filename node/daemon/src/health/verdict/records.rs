//! Produces the finding about local records and state files that this machine cannot read.

use std::collections::BTreeSet;

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, Voice};
use crate::{messages::listed, report::SafetyLevel::Warning};

/// The maximum number of files named in the finding, which must fit in a status report. `status --json` lists them all.
const MAX_FILES: usize = 8;

/// Returns a single finding for all unreadable records, because one command sets them all aside and its advice must
/// list everything that would be lost.
pub(super) fn findings(facts: &Facts, voice: Voice) -> Vec<Finding> {
    let records = &facts.status.unreadable_records;
    if records.is_empty() {
        return Vec::new();
    }
    let this = facts.this();
    let machine = if voice == Voice::Label { this.name() } else { "This machine".to_owned() };
    let count: u64 = records.iter().map(|line| line.count).sum();
    let amount = if count == 1 { "its record".to_owned() } else { format!("{count} records") };
    let subjects: BTreeSet<_> = records.iter().map(|line| line.what.clone()).collect();
    let summary = format!("{machine} cannot read {amount} of {}", listed(Vec::from_iter(subjects)));
    let mut finding = Finding::new(FindingKind::RecordsUnreadable, Warning, summary);
    for (path, why) in records.iter().filter_map(|line| Some((&line.place, line.why.as_ref()?))).take(MAX_FILES) {
        finding = finding.note(format!("{path}: {why}."));
    }
    if records.iter().any(|line| line.holds_space) {
        finding = finding.note(format!(
            "{machine} cannot free space until this is fixed, because stored files may depend on the unreadable data."
        ));
    }
    if records.iter().any(|line| line.why.is_some()) {
        finding =
            finding.remedy(Remedy::when("If you have fixed the file or its permissions", [Act::Restart(this.into())]));
    }
    let losses: BTreeSet<_> = records.iter().map(|line| line.loss.as_str()).collect();
    let set_aside =
        Remedy::when("To continue without the unreadable data", [Act::run(this, "status --set-aside", &[])]);
    finding = finding.remedy(set_aside.losing(Vec::from_iter(losses).join(", and ")));
    vec![finding.alarm(Some(this), "records", Patience::Brief)]
}
