//! `conflicts [NAME]`.

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::conflicts::ConflictsRequest};

use super::{
    global::GlobalOptions,
    output::{self, CliFailure, Printer, warn_version_mismatch},
    text,
};

/// Arguments of `conflicts`.
#[derive(Args, Clone, Debug)]
pub struct ConflictsArgs {
    /// Name, or a folder in it [default: all two-way names]
    #[arg(value_name = "NAME")]
    pub reference: Option<String>,
}

/// Prints one line per file.
pub(super) async fn run(
    ConflictsArgs { reference }: ConflictsArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let mut lines = client.call(&ConflictsRequest { reference }).await?;
    warn_version_mismatch(lines.version_difference());
    let mut note = "There are no conflicts.";
    let mut has_repository = false;
    while let Some(line) = lines.next(|_| {}).await? {
        note = "To end a conflict on all machines, delete the copy or move it over the file.";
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
                "A copy of .git has commits: `git fetch ./COPY 'refs/heads/*:refs/remotes/copy/*'` saves them before you delete it.",
            );
        }
    }
    Ok(())
}
