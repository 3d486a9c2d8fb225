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
    output::{CliFailure, Printer, call_checked},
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
    let versions = call_checked(client, &HistoryRequest { reference: args.reference, brief: false }).await?;
    let mut columns =
        Columns::new(if args.long { &['>', '>', '<', '<', '<', '<', '<'] } else { &['>', '>', '>', '<', '<'] });
    // The newest line has the path that was asked for.
    let asked = std::sync::OnceLock::new();
    let row = |version: VersionLine| {
        let asked = asked.get_or_init(|| version.path.clone());
        let former = version.path.clone().filter(|path| Some(path) != asked.as_ref());
        let mut row = if args.long { long_row(version) } else { short_row(version) };
        if let (Some(last), Some(path)) = (row.last_mut(), former) {
            *last += &format!(", as {}", text::escape(&path));
        }
        row
    };
    columns.add_results(versions, row, output).await?;
    columns.finish(output)
}

fn long_row(version: VersionLine) -> Vec<String> {
    vec![
        format!("v{}", version.version),
        human_size(version.size),
        if version.removed { "removed" } else { ls::kind_name(version.kind) }.to_owned(),
        text::escape(&version.cid),
        text::escape(&version.time),
        author(&version, text::peer(&version.publisher, version.publisher_label.as_deref())),
        text::escape(&version.name),
    ]
}

fn short_row(version: VersionLine) -> Vec<String> {
    let size = match (&version.path, version.removed) {
        (Some(_), true) => "-".to_owned(),
        (None, true) => "removed".to_owned(),
        (Some(_), false) => ls::size_of_path(version.size, version.kind),
        (None, false) => human_size(version.size),
    };
    let author = author(&version, text::machine(&version.publisher, version.publisher_label.as_deref()));
    vec![format!("v{}", version.version), size, local_time::format(&version.time), author, summary(&version)]
}

fn author(version: &VersionLine, machine: String) -> String {
    match &version.device {
        Some(device) => format!("{} through {machine}", text::escape(device)),
        None => machine,
    }
}

/// Returns what a version changed, such as "2 changed, 6 deleted", and whether it is the current one.
fn summary(version: &VersionLine) -> String {
    if let Some(path) = &version.moved_to {
        return format!("moved to {}", text::escape(path));
    }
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
