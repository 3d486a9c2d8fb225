//! Produces informational findings about membership and the network key: machines that have left, and limits that a
//! network can approach after years of use.

use p2p_protocol::{admission::MAX_ROTATIONS, member_list::MAX_MACHINES};

use super::{Facts, Finding, FindingKind};
use crate::{messages::listed, report::SafetyLevel::Safe};

/// The number of final key rotations that are reserved for locking machines out.
pub(crate) const RESERVED_ROTATIONS: usize = 8;
const FIRST_WARNED_ROTATION: usize = 48;
pub(crate) const NEW_NETWORK: &str = "to remove a dead machine, use `p2p-node network forget`. To start a new \
    network, pin everything on one machine and run `p2p-node network create --keep-content` there, then \
    `p2p-node network join CODE --keep-content=own` on the others";

/// Facts from the member list that the status's list of machines does not contain.
#[derive(Default)]
pub(crate) struct MemberFacts {
    pub(crate) key_version: usize,
    /// Whether this machine's token is older than a lock-out or a change of the network.
    pub(crate) has_old_token: bool,
    /// The references of a locked-out machine's versions that were not applied to the current versions.
    pub(crate) set_aside: Vec<String>,
    pub(crate) watched: usize,
    /// The labels of all machines that have left.
    pub(crate) former_labels: Vec<String>,
    /// The labels of the machines that were removed with `network forget`, and so did not hand over their data.
    pub(crate) forgotten: Vec<String>,
    /// The labels of the forgotten machines that are running, and trying to connect.
    pub(crate) waiting: Vec<String>,
    /// Whether this machine's own drain is finished.
    pub(crate) is_drained: bool,
    /// The labels of the machines that were drained or forgotten within the last day.
    pub(crate) just_left: Vec<String>,
}

pub(crate) fn rotations_left(key_version: usize) -> usize {
    (MAX_ROTATIONS + 1).saturating_sub(key_version)
}

pub(crate) fn rotation_warning(key_version: usize) -> Option<String> {
    let used = key_version.saturating_sub(1);
    (used >= FIRST_WARNED_ROTATION).then(|| {
        format!(
            "The network's key has been changed {used} of {MAX_ROTATIONS} possible times: keep the rest for stolen \
             machines"
        )
    })
}

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let MemberFacts { key_version, watched, just_left, waiting, .. } = &facts.member_list;
    let mut remarks = Vec::from_iter(rotation_warning(*key_version));
    if facts.member_list.has_old_token {
        remarks.push(format!(
            "A machine that is no longer in the network may know the dashboard link and the passwords of {}. If it was \
             stolen, run `p2p-node web --new-token` there, and then `p2p-node network rotate`; if not, `p2p-node status \
             --dismiss`",
            facts.this().name()
        ));
    }
    if *watched >= MAX_MACHINES * 3 / 4 {
        remarks.push(format!("{watched} of at most {MAX_MACHINES} machines are monitored: forget those that are gone"));
    }
    let left = Vec::from_iter(just_left.iter().filter(|label| !waiting.contains(label)).cloned());
    if !left.is_empty() {
        remarks.push(format!("{} left the network", listed(left)));
    }
    for label in waiting {
        remarks.push(format!(
            "{label} was forgotten, and is waiting to join again: run `p2p-node network join CODE` on it, or lock it \
             out if it is no longer yours"
        ));
    }
    remarks.into_iter().map(|summary| Finding::new(FindingKind::MemberList, Safe, summary)).collect()
}
