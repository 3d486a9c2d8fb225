//! The verdict on a loss that has not happened.

use super::{report, sentence};
use crate::{
    messages::machines,
    report::{
        BackupLine, BackupState,
        SafetyLevel::{Critical, Safe, Warning},
        SafetyReport, WhatIfReport,
    },
    settings::units::{human_duration, human_size},
};

impl WhatIfReport {
    /// Puts the counts into words. A loss has the level that `status` would give it.
    pub fn judge(&self) -> SafetyReport {
        let history = format!("Earlier or removed versions would be lost, of {}", self.lost_history.join(", "));
        let mut verdict = match (&self.lost[..], &self.lost_history[..]) {
            ([], []) => report(Safe, "Nothing would be lost"),
            ([], _) => report(Warning, history),
            (_, []) => report(Critical, self.loss()),
            _ => report(Critical, self.loss()).note(sentence(&history)),
        };
        verdict.notes.push(self.repair());
        for peer in &self.away {
            let name = peer.label.as_ref().unwrap_or(&peer.peer_id);
            verdict.notes.push(format!("{name} is away, so its copies were not counted."));
        }
        verdict.notes.extend(self.backups.iter().map(backup_note));
        if self.offers_archive {
            let offer = "No single machine has everything. For one that does, start its daemon with --archive.";
            verdict.notes.push(offer.to_owned());
        }
        verdict
    }

    fn loss(&self) -> String {
        // The list of a folder's files may be out of reach too.
        let bound = if self.away.is_empty() { "" } else { " or more" };
        let size = human_size(self.lost_bytes);
        let names = self.lost.join(", ");
        match self.lost_files {
            0 => format!("The list of chunks or the attributes would be lost, of {names}"),
            1 => format!("1 file ({size}){bound} would be lost, of {names}"),
            files => format!("{files} files ({size}){bound} would be lost, of {names}"),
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

fn backup_note(BackupLine { name, label, complete_as_of, state, .. }: &BackupLine) -> String {
    let standing = match complete_as_of.as_deref().and_then(|time| time.split('T').next()) {
        _ if *state == BackupState::Damaged => "is damaged".to_owned(),
        Some(day) => format!("was complete on {day}"),
        None => "has no complete run yet".to_owned(),
    };
    format!("The backup {name}, which {label} writes, {standing}. It is not counted as a copy.")
}
