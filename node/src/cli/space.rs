//! `du [NAME]` and `forget NAME --before DATE`: show disk usage, and delete old versions.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::space::{DiskUsageRequest, ForgetPreviewRequest, ForgetRequest, UsageRequest},
};
use p2p_node_daemon::{
    error::{Error, Kind},
    report::{DiskUsageReport, ForgetReport, LabelledPeer},
    settings::units::human_size,
};

use super::{
    columns::Columns,
    local_time,
    output::{self, CliFailure, Printer, call_checked, call_for_one, single_result},
    question, text, typed,
};

/// Arguments of `du`.
#[derive(Args, Clone, Debug)]
pub struct DuArgs {
    /// Stored folder or file to show [default: everything, with the trash]
    #[arg(value_name = "NAME")]
    pub reference: Option<String>,
    /// Show only what this machine's disk is used for, and what compression and sharing save
    #[arg(long, conflicts_with = "reference")]
    pub disk: bool,
}

/// Arguments of `forget`.
#[derive(Args, Clone, Debug)]
pub struct ForgetArgs {
    /// Stored folder or file whose old versions to delete
    #[arg(value_name = "NAME")]
    pub reference: String,
    /// Delete versions older than this, such as 2026-05-03, yesterday, 90d, 6M (months), 1y or now
    #[arg(long, value_name = "DATE")]
    pub before: String,
    /// Print the parsed date and what would be deleted, and change nothing
    #[arg(short = 'n', long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Prints one line per name, and their sum.
pub(super) async fn du(args: DuArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if args.disk {
        let usage = call_for_one(client, &DiskUsageRequest {}).await?;
        return if output.is_json() { output.json(&usage) } else { output.text(&disk_lines(&usage)) };
    }
    let shows_all = args.reference.is_none();
    let mut lines = call_checked(client, &UsageRequest { reference: args.reference }).await?;
    let row = |name: &str, sizes: [u64; 3]| {
        let sizes = sizes.into_iter().chain([sizes.iter().sum()]).map(human_size);
        sizes.chain([text::escape(name)]).collect()
    };
    let (mut columns, mut sums, mut names) = (Columns::new(&['>', '>', '>', '>', '<']), [0; 3], 0);
    while let Some(line) = lines.next(|_| {}).await? {
        if line.incomplete {
            output::warn(&format!("{} is larger than shown: no reachable machine has its complete index.", line.name));
        }
        if output.is_json() {
            output.json(&line)?;
            continue;
        }
        if names == 0 {
            columns.row(["current", "versions", "trash", "total", "name"].map(str::to_owned).into(), output)?;
        }
        let sizes = [line.current, line.versions, line.trash];
        columns.row(row(&line.name, sizes), output)?;
        sums = std::array::from_fn(|at| sums[at] + sizes[at]);
        names += 1;
    }
    if names > 1 {
        columns.row(row("(all)", sums), output)?;
    }
    columns.finish(output)?;
    output.flush()?;
    if !output.is_json() && !output.is_quiet() {
        output::note(match names {
            0 => "nothing is stored",
            _ => {
                "these are the sizes of one copy before compression. `p2p-node forget NAME --before DATE` frees old \
                 versions"
            }
        });
        // Print the disk usage as notes, so that standard output remains a single table.
        if shows_all {
            let usage = call_for_one(client, &DiskUsageRequest {}).await?;
            if usage.disk_bytes > 0 {
                disk_lines(&usage).lines().for_each(output::note);
            }
        }
    }
    Ok(())
}

/// Returns the rows that `du` and `status` share, without the figures that are zero.
pub(super) fn disk_rows(usage: &DiskUsageReport) -> Vec<(&'static str, String)> {
    let list = |parts: &[(u64, &str)]| {
        let parts = parts.iter().filter(|(bytes, _)| *bytes > 0);
        Vec::from_iter(parts.map(|(bytes, word)| format!("{} {word}", human_size(*bytes)))).join(", ")
    };
    let shares = [
        (usage.copies, "copies"),
        (usage.pins, "pinned"),
        (usage.unpublished, "not published"),
        (usage.to_free, "to be freed"),
    ];
    let savings = [(usage.saved_by_compression, "by compression"), (usage.saved_by_sharing.unwrap_or(0), "by sharing")];
    [("Used for", list(&shares)), ("Saved", list(&savings))].into_iter().filter(|(_, text)| !text.is_empty()).collect()
}

fn disk_lines(usage: &DiskUsageReport) -> String {
    let stored = ("Stored", format!("{} on this machine", human_size(usage.disk_bytes)));
    [stored].into_iter().chain(disk_rows(usage)).map(|(title, text)| format!("{title:10}{text}\n")).collect()
}

/// Deletes old versions, and reports how much space this frees.
pub(super) async fn forget(args: ForgetArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let before = typed::moment(&args.before)?.first_millisecond();
    let date = local_time::in_full(before);
    let preview = ForgetPreviewRequest { request: ForgetRequest { reference: args.reference, before } };
    if !args.dry_run && !args.yes && !output.is_json() && question::is_possible() {
        let report = call_for_one(client, &preview).await?;
        if report.versions > 0 || report.bytes > 0 {
            question::confirm(&describe(&report, &date)).await?;
        }
    }
    let answer = if args.dry_run {
        call_checked(client, &preview).await?
    } else {
        call_checked(client, &preview.request).await?
    };
    let report = single_result(answer, |_| {}).await?;
    output.result(&report, &text::escape(&describe(&report, &date)))?;
    report.short.map_or(Ok(()), |why| Err(Error::new(Kind::UnderReplicated, why).into()))
}

fn describe(
    ForgetReport { name, versions, bytes, freed, waits_for, archives, dry_run, .. }: &ForgetReport,
    date: &str,
) -> String {
    if (*versions, *bytes) == (0, 0) {
        return format!("{name} has no earlier version from before {date}, so nothing is freed.");
    }
    let verb = if *dry_run { "Would forget" } else { "Forgot" };
    let versions = text::counted(*versions, "version");
    let (size, freed) = (human_size(*bytes), local_time::format(freed));
    let mut text = format!(
        "{verb} {versions} of {name} from before {date}. This frees {size} per copy after {freed}, unless a pin or \
         another folder uses the data. `p2p-node ls --removed` lists what can still be restored."
    );
    if !waits_for.is_empty() {
        let machines: Vec<_> = waits_for.iter().map(|of| text::machine(&of.peer_id, of.label.as_deref())).collect();
        text += &format!(
            " Versions written by {} stay in the history for the trash period, unless you repeat this command there.",
            machines.join(" and ")
        );
    }
    text + &archive_sentences(archives)
}

/// Explains, for each archive machine, that it keeps deleted versions for its trash period. An archive may be out of
/// date, so the text does not promise that it has any particular version.
pub(super) fn archive_sentences(archives: &[LabelledPeer]) -> String {
    let sentence = |archive: &LabelledPeer| {
        format!(
            " The archive {} frees that space only after its trash period, unless you repeat this command there; \
             until then, `p2p-node ls --removed` there lists what it can restore.",
            text::machine(&archive.peer_id, archive.label.as_deref())
        )
    };
    archives.iter().map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forget_names_the_archive() {
        let report = serde_json::json!({
            "name": "docs", "versions": 2, "bytes": 9, "freed": "", "waits_for": [],
            "archives": [{ "peer_id": "12D3", "label": "pi" }],
        });
        let said = describe(&serde_json::from_value(report).expect("a report"), "today");
        assert!(said.contains("The archive pi frees that space only after its trash period"), "{said}");
    }
}
