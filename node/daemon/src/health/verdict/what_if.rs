//! Produces the verdict of `what-if`, on a hypothetical loss of machines.

use super::{report, sentence};
use crate::{
    messages::{listed, machines},
    report::{
        BackupLine, BackupState, LabelledPeer,
        SafetyLevel::{Critical, Safe, Unknown, Warning},
        SafetyReport, UnsavedMachine, WhatIfReport,
    },
    settings::units::{human_duration, human_size},
};

impl WhatIfReport {
    /// Summarises the forecast as a safety report. Each loss gets the level that `status` would give it.
    pub fn judge(&self) -> SafetyReport {
        let mut losses = Vec::new();
        if !self.lost.is_empty() {
            losses.push(match &self.restorable_from {
                Some(name) => {
                    (Warning, format!("{}, except for what the backup {name} had at its last run", self.loss()))
                }
                None => (Critical, self.loss()),
            });
        }
        for UnsavedMachine { machine, folders, .. } in &self.unsaved {
            let folders = Vec::from_iter(folders.iter().filter(|name| !self.lost.contains(name)).cloned());
            if !folders.is_empty() {
                losses.push((
                    Warning,
                    format!("Unsaved changes to {} on {} would be lost", listed(folders), name_of(machine)),
                ));
            }
        }
        if !self.lost_history.is_empty() {
            losses.push((
                Warning,
                format!("Earlier or removed versions of {} would be lost", self.lost_history.join(", ")),
            ));
        }
        let mut verdict = match losses.first() {
            Some((level, summary)) => report(*level, summary),
            None if self.unsaved.is_empty() => report(Safe, "Nothing would be lost"),
            None => report(Unknown, "Nothing that this machine knows of would be lost"),
        };
        verdict.notes.extend(losses.iter().skip(1).map(|(_, loss)| sentence(loss)));
        verdict.notes.extend(self.unsaved.iter().filter_map(doubt_note));
        verdict.notes.push(self.repair());
        for peer in &self.away {
            verdict.notes.push(format!("{} is offline, so its copies were not counted.", name_of(peer)));
        }
        verdict.notes.extend(self.backups.iter().map(backup_note));
        if self.offers_archive {
            let offer =
                "No single machine has everything. To keep everything on one machine, start its daemon with --archive.";
            verdict.notes.push(offer.to_owned());
        }
        verdict
    }

    fn loss(&self) -> String {
        // With machines offline, the count is a lower bound, because a folder's list of files may be unreachable too.
        let bound = if self.away.is_empty() { "" } else { " or more" };
        let size = human_size(self.lost_bytes);
        let names = self.lost.join(", ");
        match self.lost_files {
            0 => format!("The chunk list or attributes of {names} would be lost"),
            1 => format!("1 file ({size}){bound} in {names} would be lost"),
            files => format!("{files} files ({size}){bound} in {names} would be lost"),
        }
    }

    fn repair(&self) -> String {
        match (self.remaining, self.copied_bytes) {
            (0, _) => "No machine that stores copies would be left.".into(),
            (left, 0) => format!("{} with copies would be left, and nothing would be copied.", machines(left)),
            (left, bytes) => format!(
                "{} with copies would be left, and would copy {} in {} or more.",
                machines(left),
                human_size(bytes),
                human_duration(self.seconds.ceil())
            ),
        }
    }
}

fn name_of(peer: &LabelledPeer) -> &str {
    peer.label.as_ref().unwrap_or(&peer.peer_id)
}

fn doubt_note(UnsavedMachine { machine, doubt, seconds, .. }: &UnsavedMachine) -> Option<String> {
    let mut note =
        format!("{} {}, and may have unsaved changes that are not listed.", name_of(machine), doubt.as_ref()?);
    if let Some(age @ 1..) = *seconds {
        note += &format!(" Its last status report is {} old.", human_duration(age as f64));
    }
    Some(note)
}

fn backup_note(BackupLine { name, label, shares_disk, complete_as_of, state, .. }: &BackupLine) -> String {
    if *shares_disk {
        return format!("The backup {name} is on the same disk as the data of {label}, and would be lost with it.");
    }
    let standing = match complete_as_of.as_deref().map(super::date_of) {
        _ if *state == BackupState::Damaged => "is damaged".to_owned(),
        _ if *state == BackupState::Failed => "has failed".to_owned(),
        Some(day) => format!("was complete on {day}"),
        None => "has not completed a run yet".to_owned(),
    };
    format!("The backup {name}, written by {label}, {standing}. It is not counted as a copy.")
}
