//! Propagates dismissals, so that a notice shown on every machine has to be dismissed only once (`protocol/SPEC.md`,
//! "Status reports").
//!
//! A status report lists a *mark* (a short hash) for each event that the machine's user has dismissed. A mark
//! identifies one specific event, so a later event with the same text is a new notice. Users must see that versions
//! were dropped, so two rules stop the machine that dropped them from hiding the notice: its own mark does not count,
//! and no notice is dismissed before it has raised its alert.

use std::collections::BTreeSet;

use p2p_node_util::{
    boxed,
    worker::{NextRound, RoundOutcome, Setback, SetbackKind, WorkerPlan},
};
use p2p_protocol::{PeerId, catalogue::Publication};

use crate::{
    health::verdict::{Facts, Finding, SharedNotice, Voice, judge},
    node::LocalNode,
};

/// The maximum number of marks in a status report (1.2 KB); the newest are kept. Once its mark has been evicted, a
/// notice must be dismissed on each machine that still shows it.
const MAX_MARKS: usize = 64;

fn mark(event: &str) -> String {
    blake3::hash(event.as_bytes()).to_hex()[..16].to_owned()
}

/// Returns the marks that dismiss `notice`, each with the machine, if any, from which that mark is not accepted.
fn marks_of(node: &LocalNode, notice: &SharedNotice) -> Vec<(String, Option<PeerId>)> {
    let of_note = |note: Publication| {
        let name = note.name.unwrap_or_default();
        let event = format!("dropped {} {} {} {name}", note.publisher, note.version, note.time_milliseconds);
        (mark(&event), Some(note.publisher))
    };
    match notice {
        SharedNotice::Dropped { name } => {
            node.services().catalogue.notes_of_drops(name).into_iter().map(of_note).collect()
        }
        SharedNotice::NewToken { peer } => vec![(mark(&format!("token {peer} {}", node.key_version())), None)],
    }
}

/// Adds the marks of the shared notices in `facts` to this machine's status report, so that the peers dismiss them too.
pub(super) fn tell(node: &LocalNode, facts: &Facts) {
    let verdict = judge(facts, Voice::Label);
    let notices = verdict.findings().filter_map(Finding::shared_notice);
    let marks = BTreeSet::from_iter(notices.flat_map(|notice| marks_of(node, &notice)).map(|(mark, _)| mark));
    if marks.is_empty() {
        return;
    }
    let own = &mut node.monitor().record().own;
    own.seen.retain(|known| !marks.contains(known));
    own.seen.splice(..0, marks);
    own.seen.truncate(MAX_MARKS);
    own.sequence = own.sequence.saturating_add(1);
    own.shorten();
    node.monitor().report_changed.send_replace(());
}

/// Returns this machine's notices that have been dismissed elsewhere.
fn seen_elsewhere(node: &LocalNode) -> Vec<SharedNotice> {
    let local = node.fs().names().local();
    let record = node.monitor().record();
    let raised = record.own.problems.iter().filter(|of| of.key().is_some_and(|key| record.alerts.is_open(&key)));
    let mut notices = Vec::from_iter(raised.filter_map(Finding::shared_notice));
    if notices.is_empty() {
        return notices;
    }
    let peer_reports = record.others.peer_reports().chain([(local, &record.own)]);
    let mut seen = Vec::from_iter(peer_reports.map(|(peer, peer_report)| (peer, peer_report.seen.clone())));
    drop(record);
    seen.retain(|(peer, _)| !node.services().catalogue.is_excluded(peer));
    let is_seen = |(mark, author): &(String, Option<PeerId>)| {
        seen.iter().any(|(peer, marks)| Some(*peer) != *author && marks.contains(mark))
    };
    notices.retain(|notice| {
        let mut marks = marks_of(node, notice);
        marks.retain(|(_, author)| *author != Some(local));
        !marks.is_empty() && marks.iter().all(is_seen)
    });
    notices
}

/// Starts the worker that clears notices dismissed on other machines. It is separate from the review worker, because a
/// review must not wait for the disk.
pub(super) fn start(node: &LocalNode) {
    node.on_change(WorkerPlan::new("dismissals"), node.monitor().dismissals_due.subscribe(), end_seen);
}

async fn end_seen(node: LocalNode) -> RoundOutcome {
    for notice in seen_elsewhere(&node) {
        // The failure counts as reported, because the notice remains visible and says what to do.
        end(&node, notice).await.map_err(|why| Setback::new(SetbackKind::Reported, why))?;
    }
    Ok(NextRound::WhenWoken)
}

#[boxed]
async fn end(node: &LocalNode, notice: SharedNotice) -> crate::error::Result<()> {
    match notice {
        SharedNotice::Dropped { name } => Ok(node.fs().names().dismiss_drops(&name).await?),
        SharedNotice::NewToken { .. } => node.dismiss_lock_outs().await.map(drop),
    }
}
