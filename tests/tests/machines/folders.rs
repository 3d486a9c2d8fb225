//! Tests that stored folders are restored faithfully, with their owners and attributes, and that versions are
//! consistent even if other programs write to the folder meanwhile.

mod attributes;
mod patterns;
mod programs;

use libtest_mimic::Trial;
use p2p_tests::process::UserHome;

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    vec![
        trial_with("folders::sqlite_is_sound_in_every_version_and_journal_mode", &["python3"], programs::sqlite),
        trial_with("folders::git_is_sound_in_every_version", &["git"], programs::git),
        trial_with("folders::a_write_through_a_memory_map_is_saved", &["python3"], programs::memory_map),
        trial_with("folders::owners_hard_links_and_attributes_come_back", &[], attributes::come_back),
        trial_with("folders::attributes_follow_edits_and_versions", &[], attributes::follow_edits),
        trial_with("folders::what_a_disk_cannot_hold_is_named_in_one_line", &[], attributes::on_exfat),
        trial_with("folders::a_disk_without_modes_widens_no_stored_mode", &[], attributes::sync_from_exfat),
        trial_with("folders::patterns_leave_out_what_git_ignores", &["git"], patterns::as_git),
    ]
}

fn home(setup: &str) -> UserHome {
    UserHome::new(NODE.daemon().arguments(["--replicas", "1"]).start(), setup)
}
