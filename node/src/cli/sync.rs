//! `sync`, `sync DIR` and `sync --stop DIR`.

use std::path::{Path, PathBuf};

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::sync::{SyncListRequest, SyncStartRequest, SyncStopRequest},
    wire::WirePath,
};
use p2p_node_folder::sync::SyncOptions;
use p2p_node_local::{
    error::{Error, Kind},
    report::{SyncLine, SyncState},
    system_service::shell_quote,
};

use super::{
    add::{SKIPPED_SHOWN, copies_parser, exclude_patterns},
    global::{GlobalOptions, absolute},
    local_time,
    output::{self, CliFailure, Printer, single_result, warn_version_mismatch},
    progress::ProgressMeter,
    text,
};

/// Arguments of `sync`.
#[derive(Args, Clone, Debug)]
pub struct SyncArgs {
    /// Folder to keep in the store; one that is kept already is scanned now [default: list the folders]
    #[arg(value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    pub path: Option<PathBuf>,
    /// Store under NAME [default: the folder's own name]
    #[arg(long, value_name = "NAME", requires = "path")]
    pub name: Option<String>,
    /// Stop syncing DIR, which may also be its name; its versions stay
    #[arg(long, requires = "path")]
    #[arg(conflicts_with_all = ["name", "confirm", "replace", "exclude", "exclude_from", "preserve", "encrypt", "replicas"])]
    pub stop: bool,
    /// Answer the question in the folder's state with yes
    #[arg(long, requires = "path")]
    pub confirm: bool,
    /// Make the folder the next version of NAME, even if other machines have changed it or use it for something else
    #[arg(long, requires = "path")]
    pub replace: bool,
    /// Let an empty folder become the current version of a name that has content
    #[arg(long, requires = "path", conflicts_with = "stop")]
    pub allow_empty: bool,
    /// Skip paths that match PATTERN (.gitignore syntax, as in .p2pignore files); may be repeated
    #[arg(long, value_name = "PATTERN", requires = "path")]
    pub exclude: Vec<String>,
    /// Read exclude patterns from FILE, one per line
    #[arg(long, value_name = "FILE", requires = "path", value_hint = clap::ValueHint::FilePath)]
    pub exclude_from: Vec<PathBuf>,
    /// Store times, modes, owners, hard links and extended attributes [default for a new folder: true]
    #[arg(long, value_name = "true|false", requires = "path", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = clap::builder::BoolishValueParser::new())]
    pub preserve: Option<bool>,
    /// Encrypt the content before it leaves this machine; all machines of the network can read it by its name
    #[arg(long, requires = "path")]
    pub encrypt: bool,
    /// Number of copies, 1 to 16 [default: the daemon's setting, normally 3]
    #[arg(long, value_name = "K", requires = "path", value_parser = copies_parser())]
    pub replicas: Option<u8>,
}

/// Prints a line for the given folder, or for each.
pub(super) async fn run(
    args: SyncArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let Some(shown) = &args.path else {
        let mut lines = client.call(&SyncListRequest {}).await?;
        warn_version_mismatch(lines.version_difference());
        let mut is_empty = true;
        while let Some(line) = lines.next(|_| {}).await? {
            is_empty = false;
            print(&line, global, output)?;
        }
        if is_empty && !output.is_json() && global.quiet == 0 {
            output::note("No folder is synced on this machine. `p2p-node sync DIR` begins with one.");
        }
        return Ok(());
    };
    if client.is_remote().await? && !rustix::process::geteuid().is_root() {
        return Err(Error::refused("The daemon runs as another user, who would have to read the folder")
            .hint("let that user read it, and run this command with sudo; or run a daemon of your own")
            .into());
    }
    let (path, typed) = (WirePath(absolute(shown)?), shown.to_str().map(str::to_owned));
    if args.stop {
        return print(
            &single_result(client.call(&SyncStopRequest { path, typed }).await?, |_| {}).await?,
            global,
            output,
        );
    }
    let SyncArgs { name, confirm, replace, allow_empty, preserve, encrypt, replicas, .. } = args.clone();
    let options = SyncOptions {
        exclude: exclude_patterns(&args.exclude, &args.exclude_from)?,
        preserve: preserve == Some(true),
        no_preserve: preserve == Some(false),
        encrypt,
        replicas,
    };
    let answer = client.call(&SyncStartRequest { path, typed, name, options, confirm, replace, allow_empty }).await?;
    let meter = ProgressMeter::new("sync", &shown.to_string_lossy(), global);
    let line = single_result(answer, |progress| meter.show(progress)).await;
    meter.finish();
    let line = line?;
    print(&line, global, output)?;
    super::add::warn_unmatched(&args.exclude, |pattern| line.unmatched.contains(pattern));
    line.warnings.iter().for_each(|warning| output::warn(warning));
    if let Some(why) = line.short {
        output.print_error(&Error::new(Kind::UnderReplicated, why))?;
        return Err(CliFailure::Reported(Kind::UnderReplicated));
    }
    match line.state {
        SyncState::Removed => Err(CliFailure::Reported(Kind::Refused)),
        _ if line.skipped.is_empty() => Ok(()),
        _ => Err(CliFailure::Reported(Kind::Incomplete)),
    }
}

fn print(line: &SyncLine, global: &GlobalOptions, output: &mut Printer) -> Result<(), CliFailure> {
    if output.is_json() {
        output.json(line)?;
    } else {
        output.line(&describe(line))?;
    }
    output.flush()?;
    line.notes.iter().filter(|_| global.quiet == 0).for_each(|note| output::note(note));
    for skipped in line.skipped.iter().take(SKIPPED_SHOWN) {
        output::warn(&format!("{}: {}", skipped.path, skipped.reason));
    }
    if line.skipped.len() > SKIPPED_SHOWN {
        output::warn(&format!("{} more cannot be read; --json lists them", line.skipped.len() - SKIPPED_SHOWN));
    }
    Ok(())
}

/// Returns a folder's state as one escaped line.
pub(super) fn describe(line: &SyncLine) -> String {
    let mut text = format!("{} ({}): {}", line.name, line.path, line.summary);
    if matches!(line.state, SyncState::InStep | SyncState::Saving) {
        text += &format!(" since {}", local_time::format(&line.since));
        text += if line.skipped.is_empty() { "" } else { ", except for what cannot be read" };
        text.extend(line.unwatched.iter().map(|why| format!("; changes are found by scanning, because {why}")));
    }
    if line.confirm.is_some() {
        text += &format!(" If so: p2p-node sync --confirm {}", shell_quote(Path::new(&line.path)));
    }
    text::escape(&text)
}
