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
    global::GlobalOptions,
    output::{self, CliFailure, Printer, single_result, warn_version_mismatch},
    text,
};

/// Arguments of `conflicts`.
#[derive(Args, Clone, Debug)]
pub struct ConflictsArgs {
    /// Stored folder, a path inside it, or a path in a synced folder [default: all two-way folders]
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
pub(super) async fn run(
    ConflictsArgs { reference, keep, keep_both }: ConflictsArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    if let Some(reference) = reference.clone().filter(|_| keep.is_some() || keep_both) {
        return resolve(&ResolveConflictRequest { reference, keep, keep_both, seen: None }, client, global, output)
            .await;
    }
    let mut lines = client.call(&ConflictsRequest { reference }).await?;
    warn_version_mismatch(lines.version_difference());
    let mut note = "There are no conflicts.";
    let mut has_repository = false;
    while let Some(line) = lines.next(|_| {}).await? {
        note =
            "To resolve a conflict on all machines, run `p2p-node conflicts PATH --keep MACHINE`, or use --keep-both.";
        has_repository |= line.path.rsplit('/').next() == Some(".git");
        let copies: Vec<_> = line.copies.iter().filter_map(|copy| copy.path.rsplit('/').next()).collect();
        match output.is_json() {
            true => output.json(&line)?,
            false => output.line(&text::escape(&format!("{}/{}: {}", line.name, line.path, copies.join("; "))))?,
        }
    }
    output.flush()?;
    if !output.is_json() && global.quiet == 0 {
        output::note(note);
        if has_repository {
            output::note(
                "Before you delete a conflict copy of .git, save its commits with `git fetch ./COPY \
                 'refs/heads/*:refs/remotes/copy/*'`.",
            );
        }
    }
    Ok(())
}

/// Resolves a conflict and prints the CID of the new version, as other edits do.
async fn resolve(
    request: &ResolveConflictRequest,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let answer = client.call(request).await?;
    warn_version_mismatch(answer.version_difference());
    let resolved = single_result(answer, |_| {}).await?;
    if output.is_json() {
        output.json(&resolved)?;
    } else {
        output.line(&text::escape(&resolved.changed.cid))?;
        if global.quiet == 0 {
            output::note(&text::escape(&describe(&resolved)));
        }
    }
    for warning in &resolved.changed.warnings {
        output::warn(warning);
    }
    let Some(why) = resolved.changed.short else { return Ok(()) };
    output.print_error_to_stderr(&Error::new(Kind::UnderReplicated, why));
    Err(CliFailure::Reported(Kind::UnderReplicated))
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
