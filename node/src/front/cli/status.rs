//! `status`.

use super::{
    output::{CliFailure, Printer, single_result, warn, warn_version_mismatch},
    text,
};
use crate::{
    error::Kind,
    front::{api::client::ApiClient, commands::status::StatusRequest},
    report::{IdentityFault, StatusReport, TaskReport},
    settings::units::{human_duration, human_size},
    store::{DiskState, DiskStatus},
};

/// Prints the node's status.
pub(super) async fn run(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = client.call(&StatusRequest {}).await?;
    warn_version_mismatch(answer.version_difference());
    let status: StatusReport = single_result(answer, |_| {}).await?;
    if output.is_json() { output.json(&status) } else { output.text(&format_status(&status)) }
}

/// Adds a warning or hint if this machine is isolated or has a wrong clock, because the result may then be outdated.
pub(super) async fn with_isolation(mut outcome: Result<(), CliFailure>, client: &ApiClient) -> Result<(), CliFailure> {
    let Ok(answer) = client.call(&StatusRequest {}).await else { return outcome };
    let Ok(StatusReport { alone, wrong_clock, .. }) = single_result(answer, |_| {}).await else { return outcome };
    if let Some(wrong_clock) = wrong_clock {
        warn(&wrong_clock);
    }
    match (alone, &mut outcome) {
        (Some(alone), Err(CliFailure::Error(error))) if error.kind == Kind::NotFound => {
            error.hint = Some(error.hint.take().map_or_else(|| alone.clone(), |hint| format!("{hint}; {alone}")));
        }
        (Some(alone), _) => warn(&alone),
        (None, _) => {}
    }
    outcome
}

fn format_status(status: &StatusReport) -> String {
    let mut rows = vec![
        ("Peer", text::peer(&status.peer_id, status.label.as_deref())),
        ("Network", network_line(status)),
        ("Version", format!("{}, up {}", text::escape(&status.version), human_duration(status.uptime))),
    ];
    if let Some(fault) = status.identity {
        rows.push(("Identity", identity_message(fault).to_owned()));
    }
    rows.extend(status.alone.as_deref().map(|why| ("Alone", text::escape(why))));
    rows.extend(status.wrong_clock.as_deref().map(|why| ("Clock", text::escape(why))));
    for (index, address) in status.listen.iter().enumerate() {
        rows.push((if index == 0 { "Listens on" } else { "" }, text::escape(address)));
    }
    let health = match status.replication.under_replicated {
        0 if status.alone.is_some() => "copies on other machines cannot be checked".to_owned(),
        0 => "no copies are known to be missing".to_owned(),
        1 => "1 chunk here has too few copies".to_owned(),
        some => format!("{some} chunks here have too few copies"),
    };
    if status.draining {
        rows.push((
            "Draining",
            "handing its copies to other machines; `p2p-node drain` waits until that is done".to_owned(),
        ));
    }
    rows.push(("Peers", format!("{} connected, {} can store copies", status.peers, status.known_peers)));
    rows.push((
        "Chunks",
        format!("{}, {} of {}", status.chunks, human_size(status.bytes), human_size(status.capacity)),
    ));
    if let Some(disk) = &status.disk {
        rows.push(("Disk", disk_line(disk, status.capacity)));
    }
    let replication = &status.replication;
    rows.push(("Copies", format!("{} wanted; {health}; {} being made", replication.factor, replication.in_flight)));
    if status.cautious {
        rows.push(("Away", "over a third of the storing machines: repair waits eight times as long".to_owned()));
    }
    match status.damaged {
        0 => {}
        1 => rows.push(("Damaged", "1 chunk, which is being fetched again".to_owned())),
        some => rows.push(("Damaged", format!("{some} chunks, which are being fetched again"))),
    }
    if status.catalogue_full {
        let full = "full: some content of other machines is not listed or stored here; raise --catalogue-entries";
        rows.push(("Catalogue", full.to_owned()));
    }
    if !status.complete {
        // This state is temporary. It follows joining a network older than ten minutes, or losing the disk.
        rows.push(("Names", "still catching up: this machine does not count for --fresh yet".to_owned()));
    }
    rows.push((
        "Transfers",
        format!(
            "{} sent, {} received",
            human_size(status.transfers.sent_bytes),
            human_size(status.transfers.received_bytes)
        ),
    ));
    // A task that waits for its next run does not count as busy.
    let busy: Vec<_> = status.work.iter().filter(|work| !matches!(work.state.as_str(), "idle" | "waiting")).collect();
    for (index, work) in busy.iter().enumerate() {
        rows.push((if index == 0 { "Work" } else { "" }, work_line(work)));
    }
    if busy.is_empty() {
        rows.push(("Work", "nothing now".to_owned()));
    }
    text::table(&rows)
}

fn identity_message(fault: IdentityFault) -> &'static str {
    match fault {
        IdentityFault::Copied => {
            "copied from another running machine: this machine cannot add files until you run `p2p-node network \
             new-identity`"
        }
        IdentityFault::CopyElsewhere => {
            "another running machine has it too, with a copy of this data directory: run `p2p-node network new-identity` there"
        }
        IdentityFault::ShutOut => {
            "excluded from this network: `p2p-node network new-identity` lets this machine join again"
        }
    }
}

/// Formats the disk's state, such as `1.0 GiB of 1.0 TiB free`.
fn disk_line(disk: &DiskStatus, capacity: u64) -> String {
    let (free, total) = (human_size(disk.free_bytes), human_size(disk.total_bytes));
    let reason = disk.reason.as_ref().map_or_else(String::new, |reason| format!(" ({})", text::escape(reason)));
    let refuses = "nothing new is stored here, existing files can be read";
    match disk.state {
        DiskState::Ok if capacity > disk.total_bytes => {
            format!("{free} of {total} free; the capacity that was set is larger than the disk")
        }
        DiskState::Ok => format!("{free} of {total} free"),
        DiskState::ReadOnly => format!("read-only: {refuses}"),
        DiskState::Full => format!("full, {free} of {total} free: {refuses}"),
        DiskState::Failing if disk.writable => format!("failing{reason}: replace it soon"),
        DiskState::Failing => format!("failing{reason}: {refuses}"),
    }
}

fn network_line(status: &StatusReport) -> String {
    let name = text::escape(&status.network);
    if status.private { name } else { format!("{name}, open to all who can reach it") }
}

/// Formats a background task, such as `compact: working, 3 of 12, 1.5 a second`.
fn work_line(work: &TaskReport) -> String {
    let mut line = format!("{}: {}", text::escape(&work.name), text::escape(&work.state));
    // The scrub reports its progress in bytes.
    let scrub = work.name == "scrub";
    let amount = |number: u64| if scrub { human_size(number) } else { number.to_string() };
    if work.state == "working" {
        line.push_str(&format!(", {}", amount(work.done)));
        if let Some(total) = work.total {
            line.push_str(&format!(" of {}", amount(total)));
        }
    }
    if let Some(rate) = work.rate {
        let rate = if scrub { human_size(rate as u64) } else { format!("{rate:.1}") };
        line.push_str(&format!(", {rate} a second"));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{ReplicationStatus, TransferTotals};

    #[test]
    fn disk_line_describes_each_state() {
        let line = |state, writable| {
            let (free_bytes, total_bytes) = (1 << 30, 1 << 40);
            let disk = DiskStatus { state, writable, free_bytes, total_bytes, ..DiskStatus::default() };
            disk_line(&disk, 1 << 39)
        };
        assert_eq!(line(DiskState::Ok, true), "1.0 GiB of 1.0 TiB free");
        assert_eq!(
            line(DiskState::ReadOnly, false),
            "read-only: nothing new is stored here, existing files can be read"
        );
        assert!(line(DiskState::Full, false).starts_with("full, 1.0 GiB of 1.0 TiB free: "));
        assert_eq!(line(DiskState::Failing, true), "failing: replace it soon");
        let small = DiskStatus { writable: true, total_bytes: 5, ..DiskStatus::default() };
        assert!(disk_line(&small, 6).ends_with("the capacity that was set is larger than the disk"));
    }

    #[test]
    fn status_table_shows_all_conditions() {
        let work = |name: &str, state: &str, done, total, rate| TaskReport {
            name: name.to_owned(),
            state: state.to_owned(),
            done,
            total,
            rate,
        };
        let page = format_status(&StatusReport {
            peer_id: "12D3".to_owned(),
            label: Some("nas".to_owned()),
            listen: vec!["/ip4/1".to_owned(), "/ip6/1".to_owned()],
            network: "main".to_owned(),
            private: true,
            version: "1.2.3".to_owned(),
            uptime: 61.0,
            peers: 4,
            known_peers: 3,
            chunks: 12,
            bytes: 1 << 20,
            capacity: 1 << 30,
            replication: ReplicationStatus {
                factor: 3,
                duty: 5,
                missing: 0,
                under_replicated: 2,
                in_flight: 1,
                eta_seconds: None,
                copies: [(3, 9)].into(),
            },
            damaged: 0,
            transfers: TransferTotals { sent_bytes: 1, received_bytes: 2 },
            work: vec![
                work("sync", "idle", 0, None, None),
                work("compact", "working", 3, Some(12), Some(1.5)),
                work("announce", "waiting", 0, None, None),
                work("scrub", "working", 3 << 20, Some(12 << 20), Some(1_048_576.0)),
            ],
            draining: true,
            cautious: true,
            catalogue_full: true,
            complete: false,
            strangers: 0,
            alone: None,
            wrong_clock: None,
            identity: None,
            disk: Some(DiskStatus {
                state: DiskState::Failing,
                writable: false,
                reason: Some("Input/output error".to_owned()),
                free_bytes: 1 << 30,
                total_bytes: 1 << 40,
                errors: 1,
            }),
        });
        assert_eq!(
            page,
            "Peer        nas (12D3)\nNetwork     main\nVersion     1.2.3, up 1 min 1 s\nListens on  /ip4/1\n            /ip6/1\n\
             Draining    handing its copies to other machines; `p2p-node drain` waits until that is done\n\
             Peers       4 connected, 3 can store copies\nChunks      12, 1.0 MiB of 1.0 GiB\n\
             Disk        failing (Input/output error): nothing new is stored here, existing files can be read\n\
             Copies      3 wanted; 2 chunks here have too few copies; 1 being made\n\
             Away        over a third of the storing machines: repair waits eight times as long\n\
             Catalogue   full: some content of other machines is not listed or stored here; raise --catalogue-entries\n\
             Names       still catching up: this machine does not count for --fresh yet\nTransfers   1 B sent, 2 B received\n\
             Work        compact: working, 3 of 12, 1.5 a second\n\
             \x20           scrub: working, 3.0 MiB of 12.0 MiB, 1.0 MiB a second\n"
        );
    }
}
