//! `diff REF [REF]`: lists the files that differ between two versions.

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::diff::DiffRequest};
use p2p_node_daemon::report::PathEvent;

use super::{
    output::{CliFailure, Printer, call_checked},
    text,
};

/// Arguments of `diff`.
#[derive(Args, Clone, Debug)]
pub struct DiffArgs {
    /// The earlier version, such as NAME@3 or NAME@yesterday/path
    #[arg(value_name = "REF")]
    pub old: String,
    /// The later version [default: the current one]
    #[arg(value_name = "LATER")]
    pub new: Option<String>,
}

/// Prints one line per file that differs.
pub(super) async fn run(args: DiffArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let DiffArgs { old, new } = args;
    let is_current = new.is_none() && !old.contains('@');
    let mut lines = call_checked(client, &DiffRequest { old, new }).await?;
    let mut is_empty = true;
    while let Some(line) = lines.next(|_| {}).await? {
        is_empty = false;
        let from = line.from.as_ref().map(|from| format!("{from} -> ")).unwrap_or_default();
        output.result(&line, &text::escape(&format!("{:8} {from}{}", event_name(line.change), line.path)))?;
    }
    if is_empty {
        output.note_for_people(if is_current {
            "that is the current version; use NAME@VERSION to select an earlier one"
        } else {
            "no files differ"
        });
    }
    Ok(())
}

pub(super) fn event_name(event: PathEvent) -> &'static str {
    match event {
        PathEvent::Added => "added",
        PathEvent::Changed => "changed",
        PathEvent::Removed => "deleted",
        PathEvent::Moved => "moved",
    }
}
