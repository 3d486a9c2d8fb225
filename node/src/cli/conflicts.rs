//! `conflicts [PATH] [--keep MACHINE | --keep-both]`: lists or resolves conflicts in two-way folders.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::conflicts::{ConflictsRequest, ResolveConflictRequest},
};
use p2p_node_daemon::{
    error::{Error, Kind},
    report::ConflictResolution,
};

use super::{
    output::{self, CliFailure, Printer, call_checked, fail_after_result, single_result},
    text,
};

/// Arguments of `conflicts`.
#[derive(Args, Clone, Debug)]
pub struct ConflictsArgs {
    /// Stored folder, a path inside it, or a path in a synced folder [default: all stored folders]
    #[arg(value_name = "PATH")]
    pub reference: Option<String>,
    /// Resolve the conflict in PATH: keep the version from MACHINE (a label or id), and remove the others
    #[arg(long, value_name = "MACHINE", requires = "reference")]
    pub keep: Option<String>,
    /// Resolve it by keeping all versions: each copy is named after its machine, as in "notes (desk).txt"
    #[arg(long, requires = "reference", conflicts_with = "keep")]
    pub keep_both: bool,
}

/// Prints one line per conflicting file, or resolves one conflict.
pub(super) async fn run(args: ConflictsArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let ConflictsArgs { reference, keep, keep_both } = args;
    if let Some(reference) = reference.clone().filter(|_| keep.is_some() || keep_both) {
        return resolve(&ResolveConflictRequest { reference, keep, keep_both, seen: None }, client, output).await;
    }
    let mut lines = call_checked(client, &ConflictsRequest { reference }).await?;
    let mut note = "There are no conflicts.";
    let mut has_repository = false;
    while let Some(line) = lines.next(|_| {}).await? {
        note =
            "To resolve a conflict on all machines, run `p2p-node conflicts PATH --keep MACHINE`, or use --keep-both.";
        has_repository |= line.path.rsplit('/').next() == Some(".git");
        let copies: Vec<_> = line.copies.iter().filter_map(|copy| copy.path.rsplit('/').next()).collect();
        output.result(&line, &text::escape(&format!("{}/{}: {}", line.name, line.path, copies.join("; "))))?;
    }
    output.flush()?;
    output.note_for_people(note);
    if has_repository {
        output.note_for_people(
            "Before you delete a conflict copy of .git, save its commits with `git fetch ./COPY \
             'refs/heads/*:refs/remotes/copy/*'`.",
        );
    }
    Ok(())
}

/// Resolves a conflict and prints the CID of the new version, as other edits do.
async fn resolve(request: &ResolveConflictRequest, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = call_checked(client, request).await?;
    let resolved = single_result(answer, |_| {}).await?;
    output.result(&resolved, &text::escape(&resolved.changed.cid))?;
    output.note_for_people(&text::escape(&describe(&resolved)));
    output::warn_all(&resolved.changed.warnings);
    let Some(why) = resolved.changed.short else { return Ok(()) };
    fail_after_result(&Error::new(Kind::UnderReplicated, why))
}

fn describe(ConflictResolution { changed, path, label, beside, before }: &ConflictResolution) -> String {
    let from = label.as_ref().map(|label| format!(" from {label}")).unwrap_or_default();
    let kept = format!("Kept {}/{path}{from}", changed.name);
    match before {
        _ if !beside.is_empty() => format!("{kept}, along with {}.", beside.join(" and ")),
        Some(before) => format!("{kept}. {before} still has all conflicting versions."),
        None => format!("{kept}."),
    }
}
