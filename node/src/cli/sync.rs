//! `sync` and `sync DIR`: list the synced folders, or start, change, verify and stop syncing a folder.

use std::path::{Path, PathBuf};

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{
        ls::LsRequest,
        sync::{SyncListRequest, SyncStartRequest, SyncStopRequest, SyncVerifyRequest},
    },
    wire::WirePath,
};
use p2p_node_content::ingest::ReadOptions;
use p2p_node_daemon::{
    error::{Error, FollowUp, Kind},
    report::{SyncLine, SyncState, SyncVerifyReport, WaitingLine, WaitingReason},
};
use p2p_node_folder::sync::{EarlierPatterns, SyncOptions};
use p2p_node_platform::shell::command;
use p2p_node_util::{plain_text::composed, similar::most_similar};

use super::{
    add::{
        SKIPPED_SHOWN, copies_parser,
        patterns::{exclude_patterns, warn_unmatched},
    },
    global::absolute,
    local_time,
    output::{self, CliFailure, Printer, all_results, call_checked, call_for_one},
    progress::ProgressMeter,
    question, text,
};

/// Arguments of `sync`.
#[derive(Args, Clone, Debug)]
pub struct SyncArgs {
    /// Folder to sync; a folder that is already synced is scanned now [default: list the folders]
    #[arg(value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    pub path: Option<PathBuf>,
    /// Store under NAME [default: the folder's own name]
    #[arg(long, value_name = "NAME", requires = "path")]
    pub name: Option<String>,
    /// Also write the changes of other machines into DIR, which is created if it is missing
    #[arg(long, requires = "path", conflicts_with_all = ["stop", "replace"])]
    pub two_way: bool,
    /// Do not ask for confirmation; on the first sync, merge DIR and NAME even if their files differ
    #[arg(long, requires = "path")]
    pub yes: bool,
    /// Sync only this subfolder of a two-way folder to this machine; may be repeated; `.` is everything
    #[arg(long, value_name = "PATH", requires = "path", conflicts_with = "stop")]
    pub only: Vec<String>,
    /// Pause syncing, even across restarts
    #[arg(long, requires = "path", conflicts_with_all = ["stop", "resume", "confirm", "replace", "undo", "two_way"])]
    pub pause: bool,
    /// Resume syncing after --pause
    #[arg(long, requires = "path", conflicts_with = "stop")]
    pub resume: bool,
    /// Restore the files deleted from the folder while their deletion awaits approval
    #[arg(long, requires = "path", conflicts_with_all = ["stop", "confirm", "replace"])]
    pub undo: bool,
    /// Save DIR (a path or stored name) and stop syncing it; its versions are kept
    #[arg(long, requires = "path")]
    #[arg(conflicts_with_all = ["name", "confirm", "replace", "exclude", "exclude_from", "preserve", "encrypt", "replicas"])]
    pub stop: bool,
    /// Read all of DIR and compare it with its current version; list unexplained differences
    #[arg(long, requires = "path")]
    #[arg(conflicts_with_all = ["name", "two_way", "only", "pause", "resume", "undo", "stop", "confirm", "replace"])]
    #[arg(conflicts_with_all = ["allow_empty", "exclude", "exclude_from", "preserve", "encrypt", "replicas"])]
    pub verify: bool,
    /// Approve the pending change
    #[arg(long, requires = "path")]
    pub confirm: bool,
    /// Make the folder the next version of NAME, even if other machines have changed it or use it for something else
    #[arg(long, requires = "path")]
    pub replace: bool,
    /// Let an empty folder replace a non-empty version
    #[arg(long, requires = "path", conflicts_with = "stop")]
    pub allow_empty: bool,
    /// Skip paths that match PATTERN (.gitignore syntax, as in .p2pignore files); may be repeated; '' ends the earlier
    /// patterns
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

/// Runs `sync`, and prints the state of the given folder or of all synced folders.
pub(super) async fn run(args: SyncArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let Some(shown) = &args.path else {
        let mut lines = call_checked(client, &SyncListRequest {}).await?;
        let mut is_empty = true;
        while let Some(line) = lines.next(|_| {}).await? {
            is_empty = false;
            print(&line, output)?;
            output::warn_all(&line.warnings);
        }
        if is_empty {
            output.note_for_people("No folder is synced on this machine. Add one with `p2p-node sync DIR`.");
        }
        return Ok(());
    };
    if client.is_remote().await? && !p2p_node_platform::is_superuser() {
        return Err(Error::refused("The daemon runs as another user, who needs read access to the folder")
            .hint("grant that user read access and run this command with sudo, or run your own daemon")
            .into());
    }
    let (path, typed) = (WirePath(absolute(shown)?), shown.to_str().map(str::to_owned));
    if args.stop {
        let line = call_for_one(client, &SyncStopRequest { path, typed }).await?;
        output::warn_all(&line.warnings);
        print(&line, output)?;
        return check_saved(&line, output);
    }
    if args.verify {
        let meter = ProgressMeter::new("verify", &shown.to_string_lossy(), output);
        let answer = client.call(&SyncVerifyRequest { path, typed }).await?;
        return print_verified(&meter.follow(answer).await?, output);
    }
    let SyncArgs { name, confirm, replace, allow_empty, preserve, encrypt, replicas, two_way, yes, undo, .. } =
        args.clone();
    let options = SyncOptions {
        exclude: exclude_patterns(&args.exclude, &args.exclude_from, std::slice::from_ref(&path.0))?,
        omitted: Vec::new(),
        forgot_at: None,
        preserve: preserve == Some(true),
        no_preserve: preserve == Some(false),
        encrypt,
        replicas,
        only: args.only.iter().map(|only| path_inside(&path.0, only)).collect::<Result<_, _>>()?,
    };
    let paused = (args.pause || args.resume).then_some(args.pause);
    let can_ask = !yes && !output.is_json() && question::is_possible();
    if can_ask && two_way && name.is_none() {
        confirm_new_folder(&path.0, client).await?;
    }
    let earlier_patterns = if can_ask { EarlierPatterns::Ask } else { EarlierPatterns::Hold };
    let mut request = SyncStartRequest {
        path,
        typed,
        name,
        options,
        earlier_patterns,
        confirm,
        replace,
        allow_empty,
        two_way,
        yes,
        undo,
        paused,
    };
    let line = loop {
        let meter = ProgressMeter::new("sync", &shown.to_string_lossy(), output);
        // Measure only a new one-way folder for the progress bar. A two-way folder reports its own total.
        if !request.two_way && !is_synced(&request.path.0, client).await {
            let options =
                ReadOptions { exclude: request.options.exclude.clone(), keep_going: true, ..ReadOptions::default() };
            meter.measure(&request.path.0, options, client.data_dir());
        }
        let line = async { meter.follow(client.call(&request).await?).await }.await;
        match line {
            Err(refusal) if !request.yes && !output.is_json() && is_question(&refusal) => {
                if !consents(&refusal).await {
                    return Err(CliFailure::Reported(Kind::Refused));
                }
                request.yes = true;
            }
            Err(refusal) if FollowUp::of(&refusal) == Some(FollowUp::DropPatterns) => {
                let ends = question::ask(&format!("{}. Upload the files they excluded?", refusal.message)).await;
                request.earlier_patterns = if ends { EarlierPatterns::End } else { EarlierPatterns::Keep };
            }
            line => break line?,
        }
    };
    print(&line, output)?;
    warn_unmatched(&args.exclude, |pattern| line.unmatched.contains(pattern));
    output::warn_all(&line.warnings);
    check_saved(&line, output)?;
    let kind = match line.state {
        SyncState::Paused => return Ok(()),
        SyncState::Removed => Kind::Refused,
        SyncState::Waiting => Kind::Failed,
        _ if !line.skipped.is_empty() || !line.differing.is_empty() => Kind::Incomplete,
        SyncState::DeletionsWait | SyncState::Apart => Kind::Refused,
        SyncState::Failed | SyncState::Stopped => Kind::Failed,
        SyncState::InStep | SyncState::Saving => return Ok(()),
    };
    Err(CliFailure::Reported(kind))
}

fn check_saved(line: &SyncLine, output: &mut Printer) -> Result<(), CliFailure> {
    let Some(why) = &line.short else { return Ok(()) };
    output.print_error(&Error::new(Kind::UnderReplicated, why.clone()))?;
    Err(CliFailure::Reported(Kind::UnderReplicated))
}

/// Reads the status, because listing the synced folders would use up the notes that are shown only once.
async fn is_synced(folder: &Path, client: &ApiClient) -> bool {
    let status = super::status::query(client).await;
    status.is_some_and(|status| status.folders.iter().any(|line| Path::new(&line.path) == folder))
}

/// Asks before a new, empty folder is created whose name looks like a typo for a local or a stored folder.
async fn confirm_new_folder(folder: &Path, client: &ApiClient) -> Result<(), Error> {
    let Some(typed) = folder.file_name().and_then(|name| name.to_str()).filter(|_| !folder.exists()) else {
        return Ok(());
    };
    let stored = all_results(client.call(&LsRequest {}).await?, |_| {}).await?;
    let mut known = Vec::from_iter(stored.into_iter().map(|line| line.name));
    if known.iter().any(|name| composed(name) == composed(typed)) {
        return Ok(());
    }
    let siblings = folder.parent().and_then(|parent| parent.read_dir().ok()).into_iter().flatten().flatten();
    let names = siblings.filter(|entry| entry.path().is_dir()).filter_map(|entry| entry.file_name().into_string().ok());
    // A hidden directory of a similar name usually holds a program's settings.
    known.extend(names.filter(|name| !name.starts_with('.')));
    match most_similar(typed, known) {
        Some(similar)
            if !question::ask(&format!("{typed} does not exist, but {similar} does. Create {typed}?")).await =>
        {
            Err(Error::refused("Nothing was changed"))
        }
        _ => Ok(()),
    }
}

fn print_verified(report: &SyncVerifyReport, output: &mut Printer) -> Result<(), CliFailure> {
    let SyncVerifyReport { folder, equal, excluded, not_compared, waiting, unexplained, stored_but_excluded } = report;
    if output.is_json() {
        output.json(report)?;
    } else {
        let stored = stored_but_excluded.iter().map(|path| format!("{path}: stored, but now excluded"));
        let differing = unexplained.iter().map(|file| format!("{}: {}", file.path, file.reason));
        let mut counts =
            format!("{equal} equal, {excluded} excluded, {waiting} waiting, {} unexplained", unexplained.len());
        if *not_compared > 0 {
            counts += &format!(", {not_compared} not compared in full");
        }
        for line in stored.chain(differing).chain([format!("{} ({}): {counts}", folder.name, folder.path)]) {
            output.line(&text::escape(&line))?;
        }
        output.flush()?;
        if *waiting > 0 {
            output::note(&describe(folder));
        }
    }
    if unexplained.is_empty() {
        return Ok(());
    }
    output::note(&differing_advice(folder));
    Err(CliFailure::Reported(Kind::Incomplete))
}

fn differing_advice(folder: &SyncLine) -> String {
    let get = command("get {}/PATH FILE --force", &[&folder.name]);
    format!("To save a file as it is on the disk, run `touch FILE`. To restore its stored version, run `{get}`.")
}

/// Parses a value of `--only` into path components. The value is relative to `folder`, or is a path into `folder` from
/// the current directory.
fn path_inside(folder: &Path, typed: &str) -> Result<Vec<String>, Error> {
    let from_here = std::path::absolute(typed).unwrap_or_default();
    // On Windows, a path with a drive letter is still absolute after its leading separators are trimmed.
    let relative = Path::new(typed.trim_start_matches(std::path::is_separator));
    let inside =
        from_here.strip_prefix(folder).ok().filter(|_| relative.is_absolute() || !folder.join(relative).exists());
    let names = inside
        .and_then(Path::to_str)
        .unwrap_or(typed)
        .split(std::path::is_separator)
        .filter(|name| !matches!(*name, "" | "."));
    let path: Vec<_> = names.map(str::to_owned).collect();
    match path.iter().any(|name| name == "..") || inside.is_none() && relative.is_absolute() {
        true => Err(Error::usage(format!("--only {typed} is not inside {}", folder.display()))),
        false => Ok(path),
    }
}

/// Returns whether `refusal` asks for permission to merge differing folders on a first sync, and there is a terminal on
/// which to ask.
fn is_question(refusal: &Error) -> bool {
    FollowUp::of(refusal) == Some(FollowUp::Merge) && question::is_possible()
}

async fn consents(refusal: &Error) -> bool {
    eprintln!("{}.", text::escape(refusal.message.trim_end_matches('.')));
    eprintln!("To store this folder separately, answer no and choose another --name.");
    question::ask("Nothing is deleted, and local files that differ become conflict copies. Merge them?").await
}

fn print(line: &SyncLine, output: &mut Printer) -> Result<(), CliFailure> {
    output.result(line, &describe(line))?;
    output.flush()?;
    line.notes.iter().for_each(|note| output.note_unless_quiet(note));
    for file in line.skipped.iter().take(SKIPPED_SHOWN).chain(line.differing.iter().take(SKIPPED_SHOWN)) {
        output::warn(&format!("{}: {}", file.path, file.reason));
    }
    if !line.differing.is_empty() {
        output::note(&differing_advice(line));
    }
    if line.skipped.len() > SKIPPED_SHOWN {
        output::warn(&format!("{} more were skipped; --json lists them", line.skipped.len() - SKIPPED_SHOWN));
    }
    Ok(())
}

/// Describes the files that have been waiting longest, as clauses to append to their folder's status line.
fn describe_waiting(files: &[WaitingLine]) -> impl Iterator<Item = String> {
    const SHOWN: usize = 3;
    let describe = |WaitingLine { path, reason, since }: &WaitingLine| {
        let waits = match reason {
            WaitingReason::Sending => "to be sent",
            WaitingReason::Receiving => "to be fetched",
            WaitingReason::Busy => "for writes to it to stop",
            WaitingReason::Unfinished => "for its program to finish it",
            WaitingReason::NoRoom => "for free space in the store",
        };
        format!("; {path} has been waiting {waits} since {}", local_time::format(since))
    };
    files.iter().take(SHOWN).map(describe).chain((files.len() > SHOWN).then(|| "; --json lists more".to_owned()))
}

/// Returns a folder's state in a few words. The daemon's summary "in step" is reworded only for display, because
/// scripts may compare it in the JSON of a one-way folder.
pub(super) fn summary(line: &SyncLine) -> &str {
    match line.state {
        SyncState::InStep if !line.differing.is_empty() => "some files differ from the store",
        SyncState::InStep if line.local_only => "waiting for a second copy",
        SyncState::InStep => "up to date",
        _ => &line.summary,
    }
}

/// Returns a folder's state as one escaped line.
pub(super) fn describe(line: &SyncLine) -> String {
    let direction = if line.two_way { ", two-way" } else { "" };
    let only = if line.only.is_empty() { String::new() } else { format!(", only {}", line.only.join(" and ")) };
    let summary = summary(line);
    let mut text = format!("{} ({}{direction}{only}): {summary}", line.name, line.path);
    if matches!(line.state, SyncState::InStep | SyncState::Saving) {
        if line.state == SyncState::Saving {
            text += &format!(" since {}", local_time::format(&line.since));
        }
        text += match (line.skipped.is_empty(), line.lacks_room, line.two_way) {
            (true, ..) => "",
            (false, true, _) => ", except for files that do not fit or cannot be read",
            (false, false, true) => ", except for files that cannot be read or written",
            (false, false, false) => ", except for files that cannot be read",
        };
        if line.state == SyncState::InStep
            && let Some(time) = &line.last_save
        {
            text += &format!("; last change {}", local_time::format(time));
        }
        text.extend((line.pending > 0).then(|| format!("; {} pending", line.pending)));
        text.extend(describe_waiting(&line.waiting));
        if line.conflicts > 0 {
            text += &format!("; {}, see `p2p-node conflicts`", text::counted(line.conflicts, "conflict"));
        }
        text.extend(line.unwatched.iter().map(|why| format!("; changes are found by scanning, because {why}")));
    }
    if line.confirm.is_some() {
        text += if line.missing { ". If it is lost, fetch it again:" } else { " If so:" };
        text += &format!(" {}", command("sync --confirm {}", &[&line.path]));
    }
    if line.state == SyncState::DeletionsWait {
        text += " (if not: --undo)";
    }
    text::escape(&text)
}
