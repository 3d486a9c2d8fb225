//! `history NAME`: lists the versions of a stored file or folder.

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::history::HistoryRequest};
use p2p_node_daemon::{
    report::{PathEvent, VersionChanges, VersionLine},
    settings::units::human_size,
};

use super::{
    columns::Columns,
    diff::event_name,
    local_time, ls,
    output::{CliFailure, Printer, warn_version_mismatch},
    text,
};

/// Arguments of `history`.
#[derive(Args, Clone, Debug)]
pub struct HistoryArgs {
    /// Entry to show: NAME, NAME/path, PEER/NAME, or the CID of unnamed content
    #[arg(value_name = "NAME")]
    pub reference: String,
    /// Show version, size, kind, CID, UTC time, machine with its id, and name
    #[arg(short, long)]
    pub long: bool,
}

/// Prints one line per version, newest first.
pub(super) async fn run(args: HistoryArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut versions = client.call(&HistoryRequest { reference: args.reference, brief: false }).await?;
    warn_version_mismatch(versions.version_difference());
    let mut columns =
        Columns::new(if args.long { &['>', '>', '<', '<', '<', '<', '<'] } else { &['>', '>', '>', '<', '<'] });
    while let Some(version) = versions.next(|_| {}).await? {
        if output.is_json() {
            output.json(&version)?;
        } else if args.long {
            let row = vec![
                format!("v{}", version.version),
                human_size(version.size),
                if version.removed { "removed" } else { ls::kind_name(version.kind) }.to_owned(),
                text::escape(&version.cid),
                text::escape(&version.time),
                author(&version, text::peer(&version.publisher, version.publisher_label.as_deref())),
                text::escape(&version.name),
            ];
            columns.row(row, output)?;
        } else {
            let row = vec![
                format!("v{}", version.version),
                if version.path.is_some() && version.removed {
                    "-".to_owned()
                } else if version.removed {
                    "removed".to_owned()
                } else if version.path.is_some() {
                    ls::size_of_path(version.size, version.kind)
                } else {
                    human_size(version.size)
                },
                local_time::format(&version.time),
                author(&version, text::machine(&version.publisher, version.publisher_label.as_deref())),
                summary(&version),
            ];
            columns.row(row, output)?;
        }
    }
    columns.finish(output)
}

fn author(version: &VersionLine, machine: String) -> String {
    match &version.device {
        Some(device) => format!("{} through {machine}", text::escape(device)),
        None => machine,
    }
}

/// Returns what a version changed, such as "2 changed, 6 deleted", and whether it is the current one.
fn summary(version: &VersionLine) -> String {
    let counts = version.changes.iter().flat_map(|VersionChanges { added, changed, removed, moved }| {
        [
            (added, PathEvent::Added),
            (changed, PathEvent::Changed),
            (removed, PathEvent::Removed),
            (moved, PathEvent::Moved),
        ]
    });
    let counts = counts.filter(|(count, _)| **count > 0).map(|(count, event)| format!("{count} {}", event_name(event)));
    let mut parts: Vec<_> = counts.chain(version.change.map(|event| event_name(event).to_owned())).collect();
    if parts.is_empty() && version.changes.is_some() {
        parts.push("same files".to_owned());
    }
    format!("{}{}", parts.join(", "), if version.current { " (current)" } else { "" }).trim_start().to_owned()
}
