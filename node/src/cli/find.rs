//! `find TEXT [REF]`: searches the paths of stored files and folders.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::find::{DEFAULT_MATCHES, FindRequest, MAX_MATCHES},
};
use p2p_node_daemon::{
    error::{Error, Kind},
    report::{EntryKind, SkippedFile},
};

use super::{
    add::format_skipped,
    output::{self, CliFailure, Printer, call_checked, fail_after_result},
};

/// Arguments of `find`.
#[derive(Args, Clone, Debug)]
pub struct FindArgs {
    /// Words in the path of a file or folder, in any order and case, with or without accents; no wildcards
    #[arg(value_name = "TEXT")]
    pub text: String,
    /// Folder to search [default: everything that is stored]
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
    /// Search the restorable files and folders that were deleted from stored folders
    #[arg(long)]
    pub removed: bool,
    /// Stop after N matches, 1 to 100000
    #[arg(long, value_name = "N", default_value_t = DEFAULT_MATCHES)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_MATCHES)))]
    pub limit: u32,
}

/// Prints one line per match, and names what could not be searched.
pub(super) async fn run(args: FindArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let FindArgs { text, reference, removed, limit } = args;
    let has_wildcard = text.contains(['*', '?']);
    let mut lines = call_checked(client, &FindRequest { text, reference, limit: Some(limit), removed }).await?;
    let (mut matches, mut skipped) = (0, Vec::new());
    while let Some(line) = lines.next(|_| {}).await? {
        if output.is_json() {
            output.json(&line)?;
        } else if let Some(kind) = line.kind {
            output.path(&[line.reference.as_str(), if kind == EntryKind::Directory { "/" } else { "" }].concat())?;
        }
        match line.skipped {
            Some(reason) => skipped.push(SkippedFile::new(line.path, reason)),
            None => matches += 1,
        }
    }
    output.flush()?;
    if matches == limit {
        output::warn(&format!("The search stopped at --limit {limit}; there may be more."));
    } else if matches == 0 {
        let note = if has_wildcard { "nothing was found; * and ? are not wildcards" } else { "nothing was found" };
        output.note_for_people(note);
    }
    if skipped.is_empty() {
        return Ok(());
    }
    let message = format!("Some folders could not be searched:{}", format_skipped(&skipped));
    fail_after_result(&Error::new(Kind::Incomplete, message))
}
