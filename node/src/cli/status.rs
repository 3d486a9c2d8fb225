//! `status`: whether the files are safe, then the machines, then details.

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::status::{DismissRequest, SetAsideRequest, StatusRequest, TestAlertRequest},
};
use p2p_node_local::{
    error::{Error, Kind},
    report::{
        AlertReceiverLine, ArchiveReport, DiskState, DiskStatus, DiskUsageReport, MachineReport, MachineState,
        SafetyLevel, StatusReport, TaskReport,
    },
    settings::{
        MachineRole,
        units::{human_duration, human_size},
    },
};

use super::{
    local_time,
    output::{CliFailure, Printer, single_result, warn, warn_version_mismatch},
    space, text,
};

/// Width of the output in columns.
const WIDTH: usize = 80;
/// Width at which a name in the table of machines is cut.
const NAME_WIDTH: usize = 16;
/// The most machines that all get a row, with their folders. Of more, only a few that are not simply online do.
const MAX_MACHINES: usize = 12;
const NOTABLE_MACHINES: usize = 4;
/// The most absences that get a sentence each. The table has the times of more.
const MAX_ABSENCES: usize = 2;
/// How often `--exit-code` asks while the copies are being checked, and the pause between.
const CHECKS: u32 = 10;
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// How long the shares of the disk are waited for. With millions of chunks, only `du` shows them.
const SHARES_TIMEOUT: Duration = Duration::from_millis(500);

/// Arguments of `status`.
#[derive(Args, Clone, Copy, Debug)]
pub struct StatusArgs {
    /// Ask the other machines about their copies with --json too, and add `safety` and `machines`
    #[arg(long)]
    pub check: bool,
    /// Exit with code 5 unless everything is safe and no alert is open; implies --check
    #[arg(long)]
    pub exit_code: bool,
    /// End the notices that you have seen, and the alerts about machines that are off, and print them
    #[arg(long, conflicts_with_all = ["check", "exit_code"])]
    pub dismiss: bool,
    /// Send a test message to each receiver of alerts, and say whether it arrived
    #[arg(long, conflicts_with_all = ["check", "exit_code", "dismiss"])]
    pub test_alert: bool,
    /// Go on without the records that this machine cannot read; their bytes move to files in the data directory
    #[arg(long, conflicts_with_all = ["check", "exit_code", "dismiss", "test_alert"])]
    pub set_aside: bool,
}

/// Prints the node's status.
pub(super) async fn run(args: StatusArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if args.dismiss {
        return dismiss(client, output).await;
    } else if args.test_alert {
        return test_alert(client, output).await;
    } else if args.set_aside {
        return set_aside(client, output).await;
    }
    // Scripts poll the JSON, so by default it causes no traffic and waits for no peer.
    let request = StatusRequest { check: args.check || args.exit_code || !output.is_json() };
    let answer = client.call(&request).await?;
    warn_version_mismatch(answer.version_difference());
    let mut status: StatusReport = single_result(answer, |_| {}).await?;
    let level = |status: &StatusReport| status.safety.as_ref().map_or(SafetyLevel::Unknown, |safety| safety.level);
    for _ in 1..CHECKS {
        if args.exit_code && level(&status) == SafetyLevel::Unknown {
            tokio::time::sleep(CHECK_PAUSE).await;
            status = single_result(client.call(&request).await?, |_| {}).await?;
        }
    }
    let printed = if output.is_json() {
        output.json(&status)
    } else {
        let usage = tokio::time::timeout(SHARES_TIMEOUT, space::disk_usage(client)).await;
        output.text(&format_status(&status, usage.ok().and_then(Result::ok).as_ref()))
    };
    let is_well = level(&status) <= SafetyLevel::Empty && status.alerts.is_empty();
    if args.exit_code && !is_well { Err(CliFailure::Reported(Kind::UnderReplicated)) } else { printed }
}

async fn test_alert(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut lines = client.call(&TestAlertRequest {}).await?;
    let mut errors = Vec::new();
    while let Some(line) = lines.next(|_| {}).await? {
        if output.is_json() { output.json(&line) } else { output.line(&receiver_line(&line, "sent")) }?;
        errors.push(line.error);
    }
    if errors.is_empty() {
        return Err(Error::failed("This machine sends alerts nowhere")
            .hint("give the daemon --alert-url or --on-alert")
            .into());
    }
    if errors.iter().any(Option::is_some) { Err(CliFailure::Reported(Kind::Failed)) } else { Ok(()) }
}

fn receiver_line(AlertReceiverLine { receiver, waiting, error }: &AlertReceiverLine, if_well: &str) -> String {
    match error {
        Some(why) => format!("{receiver}: {waiting} not sent yet: {}", text::escape(why)),
        None => format!("{receiver}: {if_well}"),
    }
}

/// Sets the unreadable records aside, and prints where they are.
async fn set_aside(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut lines = client.call(&SetAsideRequest {}).await?;
    while let Some(line) = lines.next(|_| {}).await? {
        if output.is_json() {
            output.json(&line)?;
        } else {
            let file = line.moved_to.unwrap_or_default();
            output
                .line(&text::escape(&format!("The record of {} is now in {file}, which {}.", line.what, line.loss)))?;
        }
    }
    Ok(())
}

/// Ends the notices, and prints them.
async fn dismiss(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut notices = client.call(&DismissRequest {}).await?;
    while let Some(notice) = notices.next(|_| {}).await? {
        if output.is_json() {
            output.json(&notice)
        } else {
            output.text(&format!("{}\n", text::escape(&notice.message)))
        }?;
    }
    Ok(())
}

/// Returns the status that needs no other machine, for the warnings after a command.
pub(super) async fn query(client: &ApiClient) -> Option<StatusReport> {
    single_result(client.call(&StatusRequest { check: false }).await.ok()?, |_| {}).await.ok()
}

/// Names the writes that a command could not see.
pub(super) fn warn_unpublished(status: &StatusReport) {
    for (name, why) in &status.unpublished.stuck {
        warn(&text::escape(&format!(
            "Only the drive shows the latest changes to {name}, which are not published: {why}"
        )));
    }
}

/// Adds a warning or hint if the result may be outdated: this machine is isolated, has a wrong clock, or has writes that
/// it cannot publish.
pub(super) async fn with_isolation(mut outcome: Result<(), CliFailure>, client: &ApiClient) -> Result<(), CliFailure> {
    let Some(status) = query(client).await else { return outcome };
    warn_unpublished(&status);
    let StatusReport { alone, wrong_clock, .. } = status;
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

fn format_status(status: &StatusReport, usage: Option<&DiskUsageReport>) -> String {
    let mut machines: Vec<_> = status.machines.iter().collect();
    let mut page = verdict(status, &machines);
    let is_fleet = machines.len() > MAX_MACHINES;
    if is_fleet {
        machines.retain(|machine| {
            machine.this || !matches!(machine.state, MachineState::Online | MachineState::NotStoring)
        });
        machines.sort_by_key(|machine| (!machine.this, machine.state == MachineState::Excluded, &machine.last_seen));
        machines.truncate(NOTABLE_MACHINES);
    }
    page.extend(alert_lines(status).iter().map(|line| wrap("Alert: ", &text::escape(line))));
    page.extend(status.archives.iter().map(|archive| wrap("Archive: ", &text::escape(&archive_line(archive)))));
    page.extend(status.backups.iter().map(|it| wrap("Backup: ", &text::escape(&super::backup::words::standing(it)))));
    page.extend(status.drill.iter().map(|drill| wrap("", &super::verify::describe_drill(drill))));
    if let Some(file) = &status.recovery_file {
        let reminder = "The recovery code would be lost with this machine. Keep it elsewhere, and delete";
        page += &wrap("Reminder: ", &format!("{reminder} {}", text::escape(file)));
    }
    if !machines.is_empty() {
        page += &format!("\n{}", machine_table(&machines));
    }
    if is_fleet {
        page += &wrap("", &fleet_line(&status.machines));
    }
    if !status.folders.is_empty() {
        page += "\nFolders\n";
        page.extend(status.folders.iter().map(|folder| wrap("", &super::sync::describe(folder))));
    }
    for machine in machines.iter().filter(|machine| !is_fleet && !machine.this && !machine.folders.is_empty()) {
        page += &format!("\nFolders on {}\n", text::escape(&machine.name()));
        for folder in &machine.folders {
            let saved = folder.last_save.as_deref().map_or_else(|| "never".to_owned(), local_time::format);
            let mut line = format!("{} (last saved {saved}): {}", folder.name, folder.summary);
            if !machine.connected {
                line += &format!(" ({})", local_time::format(&machine.last_seen));
            }
            page += &wrap("", &text::escape(&line));
        }
    }
    page += "\nDetails\n";
    page.extend(details(status, usage).iter().map(|(key, value)| wrap(&format!("{key:<12}"), value)));
    page
}

fn archive_line(archive: &ArchiveReport) -> String {
    let ArchiveReport { label, missing_bytes, .. } = archive;
    let standing = match &archive.complete_as_of {
        Some(time) if *missing_bytes == 0 => format!("{label} has everything as of {}.", local_time::format(time)),
        Some(time) => format!("{label} last had everything at {}.", local_time::format(time)),
        None => format!("{label} is not known to have everything yet."),
    };
    let size = human_size(*missing_bytes);
    match (missing_bytes, archive.seconds_left) {
        (0, _) => standing,
        (1, _) if archive.complete_as_of.is_none() => standing,
        // Nothing was counted. An archive that has just started may well have everything.
        (1, _) => format!("{standing} It is not known yet whether it lacks anything."),
        (_, Some(seconds)) => {
            format!("{standing} It lacks {size}, which takes about {}.", human_duration(seconds as f64))
        }
        (_, None) => format!("{standing} It lacks about {size}."),
    }
}

/// Returns the open alerts, without repeating those that the verdict has.
fn alert_lines(status: &StatusReport) -> Vec<String> {
    let said: Vec<_> = status.safety.iter().flat_map(|safety| safety.notes.iter().chain([&safety.summary])).collect();
    let is_said = |message: &str| said.iter().any(|sentence| message.starts_with(*sentence));
    let mut lines = Vec::new();
    let mut kinds = BTreeSet::new();
    for alert in &status.alerts {
        // An alert names this machine, and its own verdict does not.
        let is_own = status.label.as_ref() == Some(&alert.label);
        let without_place = alert.message.replacen(&format!(" on {}", alert.label), "", 1);
        if is_said(&alert.message) || is_own && is_said(&without_place) {
            kinds.insert(&*alert.kind);
        } else {
            lines.push(alert.message.clone());
        }
    }
    if !kinds.is_empty() {
        lines.insert(0, format!("raised for the above ({}).", Vec::from_iter(kinds).join(", ")));
    }
    lines
}

/// Formats the daemon's verdict, the times of absences and the advice.
fn verdict(status: &StatusReport, machines: &[&MachineReport]) -> String {
    let Some(safety) = &status.safety else {
        return "The daemon is an older version: restart it to see whether the files are safe.\n".to_owned();
    };
    let absence = |machine: &&MachineReport| {
        let repair = machine.repair_at.as_deref().map(local_time::format);
        let since = format!("{} is away since {}", machine.name(), local_time::format(&machine.last_seen));
        match (machine.state, repair) {
            (MachineState::Away, Some(at)) => {
                Some(format!("{since}; new copies are made from {at} on if it stays away."))
            }
            (MachineState::Away, None) => Some(format!("{since}.")),
            (_, at) => Some(format!("The copies of {} are replaced from {} on.", machine.name(), at?)),
        }
    };
    let mut absences = Vec::from_iter(machines.iter().filter_map(absence));
    if absences.len() > MAX_ABSENCES {
        let first = machines.iter().filter_map(|machine| machine.repair_at.as_deref()).min().map(local_time::format);
        absences = Vec::from_iter(first.map(|at| format!("New copies are made from {at} on if they stay away.")));
    }
    let lines = [&safety.summary].into_iter().chain(&safety.notes).cloned().chain(absences);
    let advice = safety.advice.iter().map(|advice| wrap("What to do: ", &text::escape(advice)));
    lines.map(|line| wrap("", &text::escape(&line))).chain(advice).collect()
}

fn state_name(machine: &MachineReport) -> &'static str {
    match machine.state {
        MachineState::Online => "online",
        MachineState::Copying => "copying",
        MachineState::Full if machine.disk.as_ref().is_some_and(|disk| disk.state == DiskState::ReadOnly) => {
            "read-only"
        }
        MachineState::Full => "no room",
        MachineState::Unreliable if machine.has_failing_disk() => "disk failing",
        MachineState::Unreliable => "unreliable",
        MachineState::Draining => "draining",
        MachineState::Away => "away",
        MachineState::NotStoring if machine.role != Some(MachineRole::Light) => "not storing",
        MachineState::NotStoring if machine.connected => "light",
        MachineState::NotStoring => "light, off",
        MachineState::Excluded => "excluded",
    }
}

/// Counts the machines by their state.
fn fleet_line(machines: &[MachineReport]) -> String {
    let mut states = Vec::from_iter(machines.iter().map(state_name));
    states.sort_unstable_by_key(|state| (*state != "online", *state));
    let counts = Vec::from_iter(states.chunk_by(|a, b| a == b).map(|same| format!("{} {}", same.len(), same[0])));
    format!("{} machines: {}. `p2p-node network show` lists all.", machines.len(), counts.join("; "))
}

fn machine_table(machines: &[&MachineReport]) -> String {
    let mut rows = vec![["Machine", "State", "Free space", "Version", "Last seen"].map(str::to_owned)];
    for machine in machines {
        let mut name = text::escape(&machine.name());
        if name.chars().count() > NAME_WIDTH {
            name = name.chars().take(NAME_WIDTH - 1).chain(['…']).collect();
        }
        let state = state_name(machine);
        let space = match (machine.free_bytes.zip(machine.capacity), &machine.disk) {
            (Some((free, capacity)), _) => format!("{} of {}", human_size(free), human_size(capacity)),
            (None, Some(disk)) => format!("{} on its disk", human_size(disk.free_bytes)),
            (None, None) => "-".to_owned(),
        };
        let seen = match (machine.this, machine.connected) {
            (true, _) => "this machine".to_owned(),
            (_, true) => "now".to_owned(),
            _ => local_time::format(&machine.last_seen),
        };
        rows.push([name, state.to_owned(), space, text::escape(machine.version.as_deref().unwrap_or("-")), seen]);
    }
    let [a, b, c, d] = [0, 1, 2, 3].map(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    rows.iter()
        .map(|[name, state, space, version, seen]| format!("{name:a$}  {state:b$}  {space:c$}  {version:d$}  {seen}\n"))
        .collect()
}

fn details(status: &StatusReport, usage: Option<&DiskUsageReport>) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    rows.extend(status.alone.as_deref().map(|why| ("Alone", text::escape(why))));
    rows.extend(status.wrong_clock.as_deref().map(|why| ("Clock", text::escape(why))));
    if status.identity.is_some() && status.safety.is_none() {
        rows.push(("Identity", "copied or excluded: see `p2p-node network new-identity --help`".to_owned()));
    }
    rows.push(("Network", network_line(status)));
    // A daemon of an earlier release does not compress, and lacks the field.
    let disk_bytes = if status.disk_bytes == 0 { status.bytes } else { status.disk_bytes };
    let (bytes, capacity) = (human_size(disk_bytes), human_size(status.capacity));
    rows.push(("Stored", format!("{bytes} of {capacity}, in {}", text::chunks(status.chunks))));
    rows.extend(usage.into_iter().flat_map(space::disk_rows));
    rows.extend(status.cache_bytes.map(|bytes| ("Cache", human_size(bytes))));
    rows.extend(status.receivers.iter().map(|receiver| ("Alerts", receiver_line(receiver, "nothing to send"))));
    rows.extend(status.disk.as_ref().map(|disk| ("Disk", disk_line(disk, status.capacity))));
    let replication = &status.replication;
    rows.push(("Copies", format!("{} of each new folder or file added here", replication.factor)));
    if replication.missing > 0 {
        let time = human_duration(replication.eta_seconds.unwrap_or_default().ceil());
        rows.push(("To fetch", format!("{}, which takes at least {time}", text::chunks(replication.missing))));
    }
    if status.damaged > 0 {
        rows.push(("Damaged", text::chunks(status.damaged)));
    }
    if !status.complete {
        // This state is temporary. It follows joining a network older than ten minutes, or losing the disk.
        rows.push(("Names", "still catching up: this machine does not count for --fresh yet".to_owned()));
    }
    let (sent, received) = (human_size(status.transfers.sent_bytes), human_size(status.transfers.received_bytes));
    rows.push(("Transfers", format!("{sent} sent, {received} received")));
    // A task that waits for its next run does not count as busy.
    let busy: Vec<_> = status.work.iter().filter(|work| !matches!(work.state.as_str(), "idle" | "waiting")).collect();
    for (index, work) in busy.iter().enumerate() {
        rows.push((if index == 0 { "Work" } else { "" }, work_line(work)));
    }
    if busy.is_empty() {
        rows.push(("Work", "nothing now".to_owned()));
    }
    rows.push(("Version", format!("{}, running for {}", text::escape(&status.version), human_duration(status.uptime))));
    rows.push(("Machine", text::peer(&status.peer_id, status.label.as_deref())));
    // `connect` and `--bootstrap` accept an address without the peer id, which would not fit the line.
    let own_id = format!("/p2p/{}", status.peer_id);
    for (index, address) in status.listen.iter().enumerate() {
        rows.push((if index == 0 { "Addresses" } else { "" }, text::escape(address.trim_end_matches(&own_id))));
    }
    rows
}

fn wrap(prefix: &str, text: &str) -> String {
    text::wrap(prefix, text, WIDTH)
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
    let mut line =
        format!("{}: {}", text::escape(work.title.as_ref().unwrap_or(&work.name)), text::escape(&work.state));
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
    use p2p_node_local::report::{Alert, SafetyLevel, SafetyReport};

    use super::*;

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
    fn verdict_comes_first_and_all_lines_fit() {
        let (since, repair) = ("2020-01-01T17:49:00Z", "2020-01-01T19:49:00Z");
        let away = MachineReport {
            label: Some(format!("\u{1b}{}", "laptop".repeat(10))),
            state: MachineState::Away,
            last_seen: since.to_owned(),
            capacity: Some(1023 << 30),
            free_bytes: Some(1023 << 30),
            repair_at: Some(repair.to_owned()),
            ..MachineReport::default()
        };
        let (summary, advice) = ("laptop is away".to_owned(), vec!["Run `p2p-node network code` now. ".repeat(5)]);
        let page = format_status(
            &StatusReport {
                safety: Some(SafetyReport { level: SafetyLevel::Warning, summary, notes: Vec::new(), advice }),
                machines: vec![away; MAX_ABSENCES],
                peer_id: "1".repeat(52),
                listen: vec![format!("/ip4/192.0.2.1/udp/4242/quic-v1/p2p/{}", "1".repeat(52))],
                alone: Some("no answer ".repeat(20)),
                ..StatusReport::default()
            },
            None,
        );
        assert!(page.starts_with("laptop is away\n") && !page.contains('\u{1b}'));
        assert!(page.lines().all(|line| line.chars().count() <= WIDTH), "{page}");
        assert_eq!(page.matches("`p2p-node network code`").count(), 5, "{page}");
        let [since, repair] = [since, repair].map(local_time::format);
        let expected = format!("is away since {since}; new copies are made from {repair} on if it stays away");
        assert!(page.replace('\n', " ").contains(&expected), "{page}");
    }

    #[test]
    fn a_hundred_machines_fit_on_a_screen() {
        let machine = |number| MachineReport {
            label: Some(format!("lab-{number}")),
            this: number == 0,
            state: if number < 80 { MachineState::Online } else { MachineState::Away },
            repair_at: (number >= 80).then(|| "2020-01-01T19:49:00Z".to_owned()),
            ..MachineReport::default()
        };
        let summary = "20 machines are away".to_owned();
        let safety = Some(SafetyReport { level: SafetyLevel::Warning, summary, notes: Vec::new(), advice: Vec::new() });
        let page = format_status(
            &StatusReport { safety, machines: (0..100).map(machine).collect(), ..StatusReport::default() },
            None,
        );
        assert!(page.lines().count() <= 24, "{page}");
        assert!(page.contains("100 machines: 80 online; 20 away.") && page.contains("lab-80"), "{page}");
    }

    #[test]
    fn older_daemon_gets_details_but_no_verdict() {
        let (name, state) = ("scrub".to_owned(), "working".to_owned());
        let scrub = TaskReport {
            name,
            title: None,
            state,
            done: 3 << 20,
            total: Some(12 << 20),
            rate: Some(1024.0),
            ..TaskReport::default()
        };
        let page = format_status(&StatusReport { work: vec![scrub], ..StatusReport::default() }, None);
        assert!(page.starts_with("The daemon is an older version"), "{page}");
        assert!(page.contains("scrub: working, 3.0 MiB of 12.0 MiB, 1.0 KiB a second"), "{page}");
    }

    #[test]
    fn disk_is_not_shown_as_room_for_copies() {
        let disk = DiskStatus { free_bytes: 1 << 30, ..DiskStatus::default() };
        let light = MachineReport { disk: Some(disk), ..MachineReport::default() };
        assert!(machine_table(&[&light]).contains("1.0 GiB on its disk"));
    }

    #[test]
    fn unchecked_archive_is_called_neither_complete_nor_lacking() {
        let complete_as_of = Some("noon".to_owned());
        let archive = ArchiveReport { label: "pi".into(), complete_as_of, missing_bytes: 1, ..Default::default() };
        assert_eq!(
            archive_line(&archive),
            "pi last had everything at noon. It is not known yet whether it lacks anything."
        );
    }

    #[test]
    fn own_alert_does_not_repeat_the_verdict() {
        let alert = |label: &str| Alert {
            kind: "folder".into(),
            label: label.into(),
            message: format!("Mail on {label} is missing."),
        };
        let summary = "Mail is missing".to_owned();
        let status = StatusReport {
            label: Some("air".into()),
            safety: Some(SafetyReport { level: SafetyLevel::Warning, summary, notes: Vec::new(), advice: Vec::new() }),
            alerts: vec![alert("air"), alert("desk")],
            ..StatusReport::default()
        };
        assert_eq!(alert_lines(&status), ["raised for the above (folder).", "Mail on desk is missing."]);
    }
}
