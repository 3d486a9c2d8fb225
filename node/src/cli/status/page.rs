//! Lays out the text output of `status`: the brief page, and the full page of `--all`.

use p2p_node_daemon::{
    report::{
        AlertReceiverLine, ArchiveReport, DiskState, DiskStatus, DiskUsageReport, MachineReport, MachineState,
        SafetyLevel, SiteReport, StatusReport, SyncLine, TaskReport,
    },
    settings::{
        MachineRole,
        units::{human_duration, human_size},
    },
};
use p2p_node_util::wording::first_few;

use crate::cli::{backup, colour::Tone, local_time, space, sync, text, verify};

/// Width of the output in columns.
const WIDTH: usize = 80;
/// Width at which a name in the table of machines is cut.
const NAME_WIDTH: usize = 16;
/// With up to this many machines, each gets a row and its folders are listed. With more, only this machine and those
/// that are not simply online are shown, up to `NOTABLE_MACHINES`.
const MAX_MACHINES: usize = 12;
const NOTABLE_MACHINES: usize = 4;
/// Maximum number of offline machines that each get their own sentence. With more, their times appear only in the
/// table.
const MAX_ABSENCES: usize = 2;
/// Maximum number of sites, and of exceptions to the verdict on them, that are named.
const MAX_SITES: usize = 5;

/// Returns the brief page: the headline, the next step, the machines and this machine's folders. Returns `None` if the
/// status was requested without a check.
pub(super) fn brief_page(status: &StatusReport) -> Option<String> {
    let overview = status.overview.as_ref()?;
    let tone = if overview.is_routine { Tone::Neutral } else { tone_of(status.safety.as_ref()?.level) };
    let mut page = headline(&overview.headline, tone);
    page.extend(overview.explanation.iter().map(|sentence| line("", sentence)));
    if !overview.next_steps.is_empty() {
        page += &line("What to do: ", &overview.next_steps.join(" "));
    }
    page.extend(overview.others.iter().map(|sentence| line("- ", sentence)));
    page += &outside_copies(status);
    if status.recovery_file.is_some() {
        page += "Reminder: The recovery code is still on this machine; --all shows where.\n";
    } else {
        page.extend(overview.tip.iter().map(|tip| line("Tip: ", tip)));
    }
    page += &machines_section(status);
    page += "\n";
    page.extend(status.folders.iter().map(|folder| line("", &folder_in_brief(folder))));
    page += &match status.alerts.len() {
        0 => "For details, run `p2p-node status --all`.\n".to_owned(),
        1 => "1 alert is open. For details, run `p2p-node status --all`.\n".to_owned(),
        count => format!("{count} alerts are open. For details, run `p2p-node status --all`.\n"),
    };
    Some(page)
}

fn tone_of(level: SafetyLevel) -> Tone {
    match level {
        SafetyLevel::Safe => Tone::Good,
        SafetyLevel::Empty | SafetyLevel::Unknown => Tone::Neutral,
        SafetyLevel::Warning => Tone::Warning,
        SafetyLevel::Critical => Tone::Bad,
    }
}

fn headline(summary: &str, tone: Tone) -> String {
    format!("{}\n", tone.on_stdout(line("", summary).trim_end()))
}

/// Escapes and wraps text that may contain names.
fn line(prefix: &str, untrusted: &str) -> String {
    wrap(prefix, &text::escape(untrusted))
}

/// Formats a folder's state in one short line. Problems are not explained here, because the findings already explain
/// them.
fn folder_in_brief(folder: &SyncLine) -> String {
    let state = match folder {
        SyncLine { offline: true, .. } => "waiting for a connection",
        _ if folder.needs_attention() => "needs attention",
        _ if !folder.skipped.is_empty() => "some files are skipped",
        _ => sync::summary(folder),
    };
    match folder.conflicts {
        0 => format!("{}: {state}", folder.name),
        count => format!("{}: {state}; {}, see `p2p-node conflicts`", folder.name, text::counted(count, "conflict")),
    }
}

/// Returns the line that says that any site can be lost, or else a line for each site that cannot.
fn site_lines(sites: &[SiteReport]) -> String {
    let [first, _, ..] = sites else { return String::new() };
    let mut lines = Vec::new();
    for site in sites.iter().filter(|site| !site.can_be_lost).take(MAX_SITES) {
        let dated =
            site.as_of.as_deref().map(|time| format!(" Everything up to {} would survive.", local_time::format(time)));
        lines.push(format!("{}{}", site.problem.as_deref().unwrap_or_default(), dated.unwrap_or_default()));
    }
    if lines.is_empty() {
        let names = first_few(sites.iter().map(|site| site.name.clone()), MAX_SITES);
        let oldest = sites.iter().filter_map(|site| site.as_of.as_deref()).min().unwrap_or_default();
        lines.push(format!("Any one site can be lost: {names} (as of {}).", local_time::format(oldest)));
    }
    if !first.exceptions.is_empty() {
        lines
            .push(format!("Not at two sites, with only one copy: {}.", first_few(first.exceptions.clone(), MAX_SITES)));
    }
    lines.iter().map(|sentence| line("", sentence)).collect()
}

/// Returns the lines on sites, and a line for each archive and each backup.
fn outside_copies(status: &StatusReport) -> String {
    let archives = status.archives.iter().map(|archive| line("Archive: ", &archive_line(archive)));
    let backups = status.backups.iter().map(|backup| line("Backup: ", &backup::words::standing(backup)));
    site_lines(&status.sites) + &String::from_iter(archives.chain(backups))
}

fn machines_section(status: &StatusReport) -> String {
    let mut machines = Vec::from_iter(&status.machines);
    if machines.is_empty() {
        return String::new();
    }
    if machines.len() <= MAX_MACHINES {
        return format!("\n{}", machine_table(&machines));
    }
    machines
        .retain(|machine| machine.this || !matches!(machine.state, MachineState::Online | MachineState::NotStoring));
    machines.sort_by_key(|machine| (!machine.this, machine.state == MachineState::Excluded, &machine.last_seen));
    machines.truncate(NOTABLE_MACHINES);
    format!("\n{}{}", machine_table(&machines), wrap("", &fleet_line(&status.machines)))
}

/// Returns every finding with all its remedies, the open alerts, all machines' folders, and the details.
pub(super) fn full_page(status: &StatusReport, usage: Option<&DiskUsageReport>) -> String {
    let mut page = verdict(status);
    page.extend(status.overview.iter().flat_map(|overview| &overview.tip).map(|tip| line("Tip: ", tip)));
    page.extend(status.alerts.iter().map(|alert| line("Alert: ", &alert.message)));
    page += &outside_copies(status);
    page.extend(status.drill.iter().map(|drill| wrap("", &verify::describe_restore_test(drill))));
    if let Some(file) = &status.recovery_file {
        let reminder = "The recovery code would be lost with this machine. Store it elsewhere, then delete";
        page += &line("Reminder: ", &format!("{reminder} {file}"));
    }
    page += &machines_section(status);
    let is_fleet = status.machines.len() > MAX_MACHINES;
    if !status.folders.is_empty() {
        page += "\nFolders\n";
        page.extend(status.folders.iter().map(|folder| wrap("", &sync::describe(folder))));
    }
    for machine in status.machines.iter().filter(|machine| !is_fleet && !machine.this && !machine.folders.is_empty()) {
        page += &format!("\nFolders on {}\n", text::escape(&machine.name()));
        for folder in &machine.folders {
            let saved = folder.last_save.as_deref().map_or_else(|| "never".to_owned(), local_time::format);
            let mut state = format!("{} (last saved {saved}): {}", folder.name, folder.summary);
            if !machine.connected {
                state += &format!(" ({})", local_time::format(&machine.last_seen));
            }
            page += &line("", &state);
        }
    }
    page += "\nDetails\n";
    page.extend(details(status, usage).iter().map(|(key, value)| wrap(&format!("{key:<12}"), value)));
    page
}

pub(super) fn receiver_line(
    AlertReceiverLine { receiver, waiting, error }: &AlertReceiverLine,
    if_well: &str,
) -> String {
    match error {
        Some(why) => format!("{receiver}: {waiting} not sent yet: {}", text::escape(why)),
        None => format!("{receiver}: {if_well}"),
    }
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
        // A value of 1 means that the missing bytes have not been counted. An archive that has just started may well
        // have everything.
        (1, _) => format!("{standing} It is not known yet whether anything is missing."),
        (_, Some(seconds)) => {
            format!("{standing} {size} is missing, which will take about {}.", human_duration(seconds as f64))
        }
        (_, None) => format!("{standing} About {size} is missing."),
    }
}

/// Formats the daemon's health verdict, the times since which machines have been offline, and the advice.
fn verdict(status: &StatusReport) -> String {
    let machines = &status.machines;
    let Some(safety) = &status.safety else { return String::new() };
    let absence = |machine: &MachineReport| {
        let repair = machine.repair_at.as_deref().map(local_time::format);
        let since = format!("{} has been offline since {}", machine.name(), local_time::format(&machine.last_seen));
        match (machine.state, repair) {
            _ if machine.incompatible => None,
            (MachineState::Away, Some(at)) => {
                Some(format!("{since}; if it stays offline, new copies will be made from {at}."))
            }
            (MachineState::Away, None) => Some(format!("{since}.")),
            (_, at) => Some(format!("The copies on {} will be replaced from {}.", machine.name(), at?)),
        }
    };
    let mut absences = Vec::from_iter(machines.iter().filter_map(absence));
    if absences.len() > MAX_ABSENCES {
        let first = machines.iter().filter_map(|machine| machine.repair_at.as_deref()).min().map(local_time::format);
        absences = Vec::from_iter(first.map(|at| format!("If they stay offline, new copies will be made from {at}.")));
    }
    let mut page = headline(&safety.summary, tone_of(safety.level));
    page.extend(safety.notes.iter().chain(&absences).map(|note| line("", note)));
    page.extend(safety.advice.iter().map(|advice| line("What to do: ", advice)));
    page
}

fn state_name(machine: &MachineReport) -> &'static str {
    match machine.state {
        _ if machine.incompatible => "other version",
        MachineState::Online => "online",
        MachineState::Copying => "copying",
        MachineState::Full if machine.disk.as_ref().is_some_and(|disk| disk.state == DiskState::ReadOnly) => {
            "read-only"
        }
        MachineState::Full => "no space",
        MachineState::Unreliable if machine.has_failing_disk() => "disk failing",
        MachineState::Unreliable => "unreliable",
        MachineState::Draining => "draining",
        MachineState::Away => "offline",
        MachineState::NotStoring if machine.role != Some(MachineRole::Light) => "not storing",
        MachineState::NotStoring if machine.connected => "light",
        MachineState::NotStoring => "light, offline",
        MachineState::Excluded => "locked out",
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
        name.extend(machine.site.iter().map(|site| format!(" ({})", text::escape(site))));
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
    rows.push(("Network", network_line(status)));
    let (bytes, capacity) = (human_size(status.disk_bytes), human_size(status.capacity));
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
        rows.push(("Catalogue", "still catching up: this machine does not count for --fresh yet".to_owned()));
    }
    let (sent, received) = (human_size(status.transfers.sent_bytes), human_size(status.transfers.received_bytes));
    rows.push(("Transfers", format!("{sent} sent, {received} received")));
    // A task that waits for its next run does not count as busy.
    let busy: Vec<_> = status.work.iter().filter(|work| !matches!(work.state.as_str(), "idle" | "waiting")).collect();
    rows.extend(text::rows_under("Work", busy.iter().map(|work| work_line(work))));
    if busy.is_empty() {
        rows.push(("Work", "none".to_owned()));
    }
    rows.push(("Version", format!("{}, running for {}", text::escape(&status.version), human_duration(status.uptime))));
    rows.push(("Machine", text::peer(&status.peer_id, status.label.as_deref())));
    // `connect` and `--bootstrap` accept an address without the peer id, which would not fit the line.
    let own_id = format!("/p2p/{}", status.peer_id);
    let addresses = status.listen.iter().map(|address| text::escape(address.trim_end_matches(&own_id)));
    rows.extend(text::rows_under("Addresses", addresses));
    rows
}

fn wrap(prefix: &str, text: &str) -> String {
    text::wrap(prefix, text, WIDTH)
}

/// Formats the disk's state, such as `1.0 GiB of 1.0 TiB free`.
fn disk_line(disk: &DiskStatus, capacity: u64) -> String {
    let (free, total) = (human_size(disk.free_bytes), human_size(disk.total_bytes));
    let reason = disk.reason.as_ref().map_or_else(String::new, |reason| format!(" ({})", text::escape(reason)));
    let refuses = "no new data is stored here, but existing files can be read";
    match disk.state {
        DiskState::Ok if capacity > disk.total_bytes => {
            format!("{free} of {total} free; the configured capacity is larger than the disk")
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

/// Formats a background task, such as `compact: working, 3 of 12, 1.5 per second`.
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
        line.push_str(&format!(", {rate} per second"));
    }
    line
}

#[cfg(test)]
mod tests {
    use p2p_node_daemon::report::SafetyReport;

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
            "read-only: no new data is stored here, but existing files can be read"
        );
        assert!(line(DiskState::Full, false).starts_with("full, 1.0 GiB of 1.0 TiB free: "));
        assert_eq!(line(DiskState::Failing, true), "failing: replace it soon");
        let small = DiskStatus { writable: true, total_bytes: 5, ..DiskStatus::default() };
        assert!(disk_line(&small, 6).ends_with("the configured capacity is larger than the disk"));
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
        let page = full_page(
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
        let expected =
            format!("has been offline since {since}; if it stays offline, new copies will be made from {repair}");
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
        let page = full_page(
            &StatusReport { safety, machines: (0..100).map(machine).collect(), ..StatusReport::default() },
            None,
        );
        assert!(page.lines().count() <= 24, "{page}");
        assert!(page.contains("100 machines: 80 online; 20 offline.") && page.contains("lab-80"), "{page}");
    }

    #[test]
    fn work_is_shown_with_its_progress() {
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
        let page = full_page(&StatusReport { work: vec![scrub], ..StatusReport::default() }, None);
        assert!(page.contains("scrub: working, 3.0 MiB of 12.0 MiB, 1.0 KiB per second"), "{page}");
    }

    #[test]
    fn disk_is_not_shown_as_space_for_copies() {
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
            "pi last had everything at noon. It is not known yet whether anything is missing."
        );
    }
}
