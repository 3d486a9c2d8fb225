//! Describes the background tasks for the status output.

use p2p_node_util::worker::{SetbackKind, Stall, WorkerActivity, WorkerSnapshot};

use super::NodeStatus;
use crate::report::{TaskReport, rfc3339_ago};

impl NodeStatus<'_> {
    /// Returns the stalled workers that must be reported to the user. Does not read the disk, and takes only
    /// microseconds.
    pub fn stalled_workers(self) -> Vec<(WorkerSnapshot, Stall)> {
        self.services.workers.stalled(self.node.monitor().max_absence)
    }
}

pub(super) fn task_report(worker: &WorkerSnapshot) -> TaskReport {
    let (state, done, total) = match worker.state {
        _ if worker.has_setback(SetbackKind::Panic) => ("failed", 0, None),
        WorkerActivity::Idle => ("idle", 0, None),
        WorkerActivity::Working { done, total } => ("working", done, total),
        WorkerActivity::Waiting { .. } => ("waiting", 0, None),
    };
    TaskReport {
        name: worker.name.to_owned(),
        title: task_title(worker.name).map(str::to_owned),
        subject: worker.subject.clone(),
        state: state.to_owned(),
        done,
        total,
        rate: worker.rate(),
        last_success: worker.last_success.map(|at| rfc3339_ago(at.elapsed())),
        pending_since: worker.pending_since.map(|at| rfc3339_ago(at.elapsed())),
        problem: worker.setbacks.as_ref().map(|streak| streak.last.cause.clone()),
    }
}

/// Returns the human-readable title of a task. The task names themselves must not change, because scripts and metrics
/// use them.
pub(crate) fn task_title(name: &str) -> Option<&'static str> {
    Some(match name {
        "absent members" => "keeping track of offline machines",
        "alerts" => "sending alerts",
        "announcing roots" => "announcing files",
        "archive periods" => "freeing expired versions in the archive",
        "archive" => "filling the archive",
        "audits, served" => "responding to copy audits",
        "backup" => "writing a backup",
        "cards" => "sending status reports",
        "cards, served" => "receiving status reports",
        "catalogue records" => "saving the list of files",
        "catch-up" => "updating the list of files",
        "catch-up, served" => "sending the list of files",
        "clocks" => "comparing clocks",
        "confirming saves" => "confirming that its changes have reached other machines",
        "copies of this machine" => "detecting copies of this machine",
        "drill" => "running the weekly restore test",
        "drops" => "listing the versions that other machines prune",
        "erasures" => "erasing files from history",
        "estates" => "freeing the versions of machines that have left",
        "estimates" => "estimating what it has yet to fetch",
        "order of fetching" => "choosing what to fetch first from another site",
        "superseded versions" => "keeping the last complete versions",
        "finding merges" => "looking for changes to merge",
        "friend's deletions" => "freeing what a friend has deleted",
        "gossip" => "receiving changes",
        "greeting" => "exchanging handshakes",
        "heartbeat" => "sending its heartbeat",
        "https" => "reading its certificate",
        "introductions" => "introducing this machine",
        "journal" => "logging changes",
        "known publishers" => "tracking machines that add files",
        "links" => "revoking links to removed files",
        "ended logins" => "revoking logins that a restore brought back",
        "dismissals" => "clearing notices that were dismissed elsewhere",
        "lock-outs" => "replacing its token after lock-outs",
        "merger" => "merging changes",
        "monitor" => "monitoring for problems",
        "needs of waiting writes" => "listing what unsent changes need",
        "numbers of copies" => "applying copy counts",
        "outbox" => "handing its copies over to other machines",
        "publisher" => "publishing changes",
        "read cache" => "trimming its cache",
        "remembering peers" => "saving the list of machines",
        "retention" => "freeing old versions and deleted files",
        "saving alerts" => "saving its alerts",
        "roster" => "recording which machines have left",
        "scrub" => "checking stored data",
        "seeing to damage" => "repairing damaged data",
        "settler" => "checking edits against those of other machines",
        "shelving" => "freeing the memory of large folders",
        "telling of itself" => "announcing this machine's state",
        "the network's keys" => "exchanging network keys",
        "thumbnails" => "preparing thumbnails",
        "transfer, served" => "serving other machines",
        "trash" => "emptying the trash",
        "upkeep" => "fetching missing copies",
        "watchdog" => "watching its own monitor",
        _ => return None,
    })
}
