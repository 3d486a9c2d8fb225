//! `stat REF` and `stat --local`: show where the copies of content are, or list the chunks on this machine.

use std::collections::BTreeMap;

use clap::Args;
use p2p_node_api::{
    client::{ApiClient, EventStream},
    commands::stat::{StatLocalRequest, StatPart, StatRequest},
};
use p2p_node_daemon::{
    error::Error,
    report,
    report::{EntryKind, PlacementLine, StatCopies},
    settings::units::human_size,
};

use super::{
    columns::Columns,
    help, ls, others,
    output::{CliFailure, Printer, call_checked},
    text,
};

/// Arguments of `stat`.
#[derive(Args, Clone, Debug)]
pub struct StatArgs {
    /// File or folder to inspect: CID, CID/path/inside, NAME or PEER/NAME
    #[arg(value_name = "REF", required_unless_present = "local", conflicts_with = "local")]
    pub reference: Option<String>,
    /// List every chunk stored on this machine, without contacting others
    #[arg(long)]
    pub local: bool,
    /// Also list each chunk and the machines that hold it
    #[arg(short = 'l', long, conflicts_with_all = ["local", "no_placement"])]
    pub chunks: bool,
    /// With --json, omit the list of chunks
    #[arg(long, conflicts_with = "local")]
    pub no_placement: bool,
    #[arg(long, help = help::FRESH, conflicts_with = "local")]
    pub fresh: bool,
}

/// Prints a summary of the content, or with `--local` one line per chunk.
pub(super) async fn run(args: StatArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let Some(reference) = args.reference else { return list_local(client, output).await };
    let placement = args.chunks || output.is_json() && !args.no_placement;
    let request = StatRequest { reference, placement, fresh: args.fresh };
    let mut parts = call_checked(client, &request).await?;
    let Some(StatPart::Stat(stat)) = parts.next(|_| {}).await? else {
        return Err(Error::failed("The daemon's response cannot be read: the summary is missing").into());
    };
    others::warn(&stat.others);
    if output.is_json() {
        print_json(&stat, &mut parts, output).await
    } else if args.chunks {
        print_chunks(&stat, &mut parts, output).await
    } else {
        // Reading to the end detects an error after the summary.
        next_placement(&mut parts).await?;
        output.text(&summary(&stat))
    }
}

/// Streams the JSON object, because a large DAG can have a million rows.
async fn print_json(
    stat: &report::StatReport,
    parts: &mut EventStream<StatPart>,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let head = output.encode(&report::StatReport { placement: None, ..stat.clone() })?;
    if stat.placement.is_none() {
        // Reading to the end detects an error after the summary.
        next_placement(parts).await?;
        return output.line(&head);
    }
    let open = head.strip_suffix('}').unwrap_or(&head);
    output.text(open)?;
    output.text(",\"placement\":[")?;
    let mut first = true;
    while let Some(placement) = next_placement(parts).await? {
        if !first {
            output.text(",")?;
        }
        first = false;
        let row = output.encode(&placement)?;
        output.text(&row)?;
    }
    output.line("]}")
}

fn summary(stat: &report::StatReport) -> String {
    let copies = match stat.replicas {
        StatCopies { min: 0, wanted, .. } => {
            format!("0 of {wanted}: parts were not found on the machines that should have them")
        }
        StatCopies { min, wanted, .. } if min < wanted => format!("only {min} of {wanted}"),
        StatCopies { min, .. } => format!("{min}, none missing"),
    };
    let mut rows = vec![
        ("Kind", if stat.kind == EntryKind::Directory { "folder" } else { ls::kind_name(stat.kind) }.to_owned()),
        ("Size", format!("{} ({} bytes)", human_size(stat.size), stat.size)),
        ("Copies", copies),
    ];
    rows.extend(machine_rows(&stat.holders, &stat.labels, stat.chunks));
    rows.push(("CID", text::escape(&stat.cid)));
    text::table(&rows)
}

/// Returns a table row for each machine that holds some of the `total` chunks, sorted by name.
pub(super) fn machine_rows(
    holders: &BTreeMap<String, u64>,
    labels: &BTreeMap<String, String>,
    total: u64,
) -> impl Iterator<Item = (&'static str, String)> {
    let describe = |(id, held): (&String, &u64)| {
        text::escape(labels.get(id).unwrap_or(id)) + if *held < total { " (partial)" } else { "" }
    };
    let mut names: Vec<_> = holders.iter().map(describe).collect();
    names.sort();
    text::rows_under("Machines", names)
}

async fn print_chunks(
    stat: &report::StatReport,
    parts: &mut EventStream<StatPart>,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let copies = stat.replicas;
    let there =
        if copies.min == copies.max { copies.min.to_string() } else { format!("{} to {}", copies.min, copies.max) };
    let mut rows = vec![
        ("CID", text::escape(&stat.cid)),
        ("Kind", ls::kind_name(stat.kind).to_owned()),
        ("Size", format!("{} ({} bytes)", human_size(stat.size), stat.size)),
        ("Chunks", stat.chunks.to_string()),
        ("Copies", format!("{there} of each chunk, {} wanted", copies.wanted)),
    ];
    for (index, (peer, chunks)) in stat.holders.iter().enumerate() {
        let peer = text::peer(peer, stat.labels.get(peer).map(String::as_str));
        rows.push((if index == 0 { "Holders" } else { "" }, format!("{peer} {}", text::chunks(*chunks))));
    }
    output.text(&text::table(&rows))?;
    let mut columns = Columns::new(&['<', '>', '<']);
    let mut first = true;
    while let Some(placement) = next_placement(parts).await? {
        if std::mem::take(&mut first) {
            output.line("")?;
        }
        let holders = format_holders(&placement, &stat.labels);
        columns.row(vec![text::escape(&placement.cid), human_size(placement.size), holders], output)?;
    }
    columns.finish(output)
}

fn format_holders(placement: &PlacementLine, labels: &BTreeMap<String, String>) -> String {
    let named = |peer: &String| match labels.get(peer) {
        Some(label) => text::escape(&format!("{label} {peer}")),
        None => text::escape(peer),
    };
    let extra = placement.cached.iter().map(|peer| format!("({})", named(peer)));
    let all = Vec::from_iter(placement.holders.iter().map(named).chain(extra));
    if all.is_empty() { "none".to_owned() } else { all.join("  ") }
}

async fn next_placement(parts: &mut EventStream<StatPart>) -> Result<Option<PlacementLine>, CliFailure> {
    Ok(match parts.next(|_| {}).await? {
        Some(StatPart::Placement(placement)) => Some(placement),
        Some(StatPart::Stat(_)) => return Err(Error::failed("The daemon's response cannot be read").into()),
        None => None,
    })
}

async fn list_local(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let chunks = call_checked(client, &StatLocalRequest {}).await?;
    let mut columns = Columns::new(&['<', '>', '<', '<']);
    let row = |chunk: report::LocalChunk| {
        let wanted = format!("{} wanted", chunk.wanted);
        vec![text::escape(&chunk.cid), human_size(chunk.size), text::escape(&chunk.role), wanted]
    };
    columns.add_results(chunks, row, output).await?;
    columns.finish(output)
}
