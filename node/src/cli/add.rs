//! `add PATH…`: adds files and folders, or only hashes or lists them.

pub(super) mod patterns;
mod photo_dates;

use std::path::{Path, PathBuf};

use clap::{Args, builder::RangedI64ValueParser};
use p2p_node_api::{
    client::ApiClient,
    commands::{
        add::{AddRequest, AddStreamRequest, read_options},
        add_into::PutStagedRequest,
        space::DropPreviewRequest,
    },
    wire::WirePath,
};
use p2p_node_content::{ingest, ingest::ReadOptions};
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    report::{AddOptions, Added, ChunkerChoice, Encryption, SkippedFile},
    settings::{MAX_REPLICAS, units::parse_size},
};
use p2p_node_platform::console;
use serde::Serialize;
use tokio_util::io::ReaderStream;

use self::patterns::{exclude_patterns, warn_unmatched};
use super::{
    global::{GlobalOptions, absolute, daemon_client, daemon_dir},
    output::{self, CliFailure, Printer, single_result, warn_version_mismatch},
    progress::ProgressMeter,
    question, remote, text,
};

/// Size of the pieces in which standard input is sent.
pub(super) const PIECE_BYTES: usize = 256 * 1024;
/// Maximum number of skipped paths to print. The JSON output has more.
pub(super) const SKIPPED_SHOWN: usize = 20;
/// Allowed range of a fixed chunk size, in bytes.
const CHUNK_SIZES: std::ops::RangeInclusive<u64> = 1024..=p2p_protocol::MAX_CHUNK_BYTES as u64;

/// Arguments of `add`.
#[derive(Args, Clone, Debug)]
pub struct AddArgs {
    /// Files and folders to add, or symbolic links to them; - reads standard input
    #[arg(value_name = "PATH", required = true, value_hint = clap::ValueHint::AnyPath)]
    pub paths: Vec<PathBuf>,
    #[command(flatten)]
    pub publish: PublishArgs,
    /// Put the PATHs into this stored folder, as one new version; files are replaced, and folders are merged
    #[arg(long, value_name = "NAME/path")]
    #[arg(conflicts_with_all = ["name", "keep", "replace", "replicas", "encrypt", "only_hash"])]
    pub into: Option<String>,
    /// With --into, add a number if a different file has the same name, as in "image (2).jpg"
    #[arg(long, requires = "into", conflicts_with = "name")]
    pub keep_both: bool,
    /// How to split files: size-N cuts every N bytes (1KiB to 2MiB); fastcdc cuts by content, so that versions of a
    /// file share chunks
    #[arg(long, value_name = "size-N|fastcdc", value_parser = parse_chunker, default_value = "size-1048576")]
    pub chunker: ChunkerChoice,
    /// Also store permissions, times, owners, hard links and extended attributes (changes the CID); also applies to
    /// later versions
    #[arg(long)]
    pub preserve: bool,
    /// Store only which files are private or executable, even if the previous version has more
    #[arg(long, conflicts_with = "preserve")]
    pub no_preserve: bool,
    /// Print the CID without storing anything (needs no daemon)
    #[arg(long, conflicts_with_all = ["name", "keep", "replicas", "local", "wait"])]
    pub only_hash: bool,
    /// Encrypt the content before it leaves this machine, and print the CID#KEY that reads it. With =convergent,
    /// identical files share storage, but other machines can tell if you stored a file that they also have
    #[arg(long, value_name = "HOW", num_args = 0..=1, require_equals = true, default_missing_value = "random", value_parser = parse_encryption, conflicts_with = "only_hash")]
    pub encrypt: Option<Encryption>,
    /// Skip paths that match PATTERN (.gitignore syntax, as in .p2pignore files); may be repeated; with --name it also
    /// applies to later versions, until --exclude ''
    #[arg(long, value_name = "PATTERN")]
    pub exclude: Vec<String>,
    /// Read exclude patterns from FILE, one per line
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub exclude_from: Vec<PathBuf>,
    /// Skip other file systems that are mounted inside a folder
    #[arg(short = 'x', long)]
    pub one_file_system: bool,
    /// Read every file, even if its size and times are the same as at the last add
    #[arg(long)]
    pub reread: bool,
    /// If a PATH is a symbolic link, add the link instead of its target
    #[arg(short = 'P', long)]
    pub no_dereference: bool,
    /// Skip unreadable files and exit with code 7; with --name, they are kept from the previous version
    #[arg(long, conflicts_with = "only_hash")]
    pub keep_going: bool,
    /// Allow an empty file, folder or input to replace a non-empty version
    #[arg(long)]
    pub allow_empty: bool,
    /// List the files that would be added, without storing anything
    #[arg(short = 'n', long, conflicts_with_all = ["only_hash", "encrypt"])]
    pub dry_run: bool,
    /// Ignored: folders are always added recursively
    #[arg(short = 'r', long = "recursive", hide = true)]
    pub recursive: bool,
}

impl AddArgs {
    /// Returns the options for the daemon, reading any pattern files.
    fn options(&self) -> Result<AddOptions> {
        Ok(AddOptions {
            chunker: self.chunker,
            preserve: self.preserve,
            no_preserve: self.no_preserve,
            encrypt: self.encrypt,
            exclude: exclude_patterns(&self.exclude, &self.exclude_from, &self.paths)?,
            one_file_system: self.one_file_system,
            reread: self.reread,
            no_dereference: self.no_dereference,
            keep_going: self.keep_going.then_some(true),
            allow_empty: self.allow_empty,
            into: self.into.clone(),
            keep_both: self.keep_both,
            stage: self.into.is_some(),
            ..self.publish.clone().options()
        })
    }
}

/// Returns the options for a request that travels in a header, which is too small for a long list of patterns. The
/// daemon reads no folder for such a request.
pub(super) fn without_patterns(options: &AddOptions) -> AddOptions {
    AddOptions { exclude: Vec::new(), ..options.clone() }
}

/// Naming and replication options shared by `add` and `import`.
#[derive(Args, Clone, Debug)]
pub struct PublishArgs {
    /// Store under NAME; adding to the same name again creates a new version [default: identified by its CID]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Number of versions to keep, including this one; 0 keeps all, and refuses the 1,025th [default: 10]
    #[arg(long, value_name = "N", requires = "name")]
    pub keep: Option<u64>,
    /// Do not ask before a lower --keep deletes versions
    #[arg(short, long)]
    pub yes: bool,
    /// Make this the next version of NAME, even if other machines have changed it or use it for something else
    #[arg(long, requires = "name")]
    pub replace: bool,
    /// Number of copies, 1 to 16 [default: the daemon's setting, normally 3]
    #[arg(long, value_name = "K", value_parser = copies_parser())]
    pub replicas: Option<u8>,
    /// Return once the content is stored on this machine; make the copies in the background
    #[arg(long)]
    pub local: bool,
    /// Return once K copies are on disk, 1 to 16; or with `sites`, once any one site can be lost [default: all copies,
    /// or one per machine if there are fewer machines at this site]
    #[arg(long, value_name = "K|sites", value_parser = parse_wait, conflicts_with = "local")]
    pub wait: Option<WaitFor>,
}

/// The value of `--wait`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitFor {
    /// This many copies of each chunk.
    Copies(u8),
    /// Copies at two sites.
    Sites,
}

fn parse_wait(text: &str) -> Result<WaitFor, String> {
    match text.parse() {
        Ok(copies @ 1..=MAX_REPLICAS) => Ok(WaitFor::Copies(copies)),
        _ if text.eq_ignore_ascii_case("sites") => Ok(WaitFor::Sites),
        _ => Err(format!("use a number from 1 to {MAX_REPLICAS}, or sites")),
    }
}

impl PublishArgs {
    /// Says which versions a lower `--keep` would delete and, on a terminal, asks for confirmation.
    pub(super) async fn confirm_keep(&self, client: &ApiClient, output: &Printer) -> Result<()> {
        let (Some(name), Some(1..)) = (&self.name, self.keep) else { return Ok(()) };
        let preview = DropPreviewRequest { reference: name.clone(), keep: self.keep };
        question::confirm_drop(preview, self.yes, client, output).await
    }

    pub(super) fn options(self) -> AddOptions {
        let Self { name, keep, replace, replicas, local, wait, yes: _ } = self;
        let wait_sites = wait == Some(WaitFor::Sites);
        let wait = if let Some(WaitFor::Copies(copies)) = wait { Some(copies) } else { None };
        AddOptions { name, keep, replace, replicas, local, wait, wait_sites, ..AddOptions::default() }
    }
}

/// Returns the parser for a number of copies.
pub(super) fn copies_parser() -> RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=i64::from(MAX_REPLICAS))
}

/// Parses `random` or `convergent`.
fn parse_encryption(text: &str) -> Result<Encryption, String> {
    match text {
        "random" => Ok(Encryption::Random),
        "convergent" => Ok(Encryption::Convergent),
        _ => Err("use --encrypt alone, or --encrypt=convergent".to_owned()),
    }
}

/// Parses `size-N` or `fastcdc`.
fn parse_chunker(text: &str) -> Result<ChunkerChoice, String> {
    if text == "fastcdc" {
        return Ok(ChunkerChoice::Fastcdc);
    }
    let size = text.strip_prefix("size-").ok_or("use size-N, such as size-1048576, or fastcdc")?;
    match parse_size(size)? {
        bytes if CHUNK_SIZES.contains(&bytes) => Ok(ChunkerChoice::Size(bytes as u32)),
        _ => Err("N must be from 1KiB to 2MiB (1024 to 2097152)".to_owned()),
    }
}

/// Adds each path and prints a line for it. A failure does not stop the other paths; the first sets the exit code.
pub(super) async fn run(args: AddArgs, global: &GlobalOptions, output: &mut Printer) -> Result<(), CliFailure> {
    let streams = args.paths.iter().filter(|path| is_stdin(path)).count();
    if streams > 1 {
        return Err(Error::usage("Standard input (-) can be added only once").into());
    }
    if args.publish.name.is_some() && args.paths.len() > 1 {
        return Err(Error::usage("--name cannot be used with several paths")
            .hint("add each path with its own --name, or put them into one folder")
            .into());
    }
    let options = args.options()?;
    // `--only-hash` and `--dry-run` must skip the data directory, as a real add does.
    let own_data = daemon_dir(global).ok();
    if args.dry_run {
        return run_dry(&args, &options, daemon_client(global).ok(), own_data.as_deref(), output).await;
    }
    let client = if args.only_hash { None } else { Some(daemon_client(global)?) };
    let remote = match &client {
        Some(client) => client.is_remote().await?,
        None => false,
    };
    if let Some(client) = &client {
        args.publish.confirm_keep(client, output).await?;
    }
    let (mut first_error, mut staged, mut unmatched) = (None, Vec::new(), Vec::new());
    for path in &args.paths {
        let shown = path.to_string_lossy();
        let failed = match &client {
            Some(client) => {
                let meter = ProgressMeter::new("add", &shown, output);
                meter.measure(&absolute(path)?, read_options(&options, true), client.data_dir());
                // Paths in the store's own mount are read by this process, because a daemon that read its own mount
                // could deadlock.
                let is_mounted =
                    std::path::absolute(path).is_ok_and(|path| p2p_node_platform::is_in_store_mount(&path));
                let outcome = if (remote || is_mounted || console::descriptor(path).is_some()) && !is_stdin(path) {
                    remote::add(client, path, &shown, &options, &meter).await
                } else {
                    send_request(client, path, &shown, &options, &meter).await
                };
                meter.finish();
                unmatched.extend(outcome.as_ref().map(|added| added.unmatched.clone()));
                match outcome {
                    Ok(added) if options.stage => {
                        staged.push(added);
                        None
                    }
                    Ok(added) => {
                        let failed = print_added(&added, output)?;
                        if failed.is_none() && !added.skipped.is_empty() {
                            first_error.get_or_insert(Kind::Incomplete);
                        }
                        failed
                    }
                    Err(error) => Some(error),
                }
            }
            None => match hash(path, &shown, read_options(&options, false), own_data.as_deref()) {
                Ok(cid) if output.is_json() => output.json(&HashReport { cid, path: &shown }).map(|()| None)?,
                Ok(cid) => output.line(&cid).map(|()| None)?,
                Err(error) => Some(error),
            },
        };
        if let Some(error) = failed {
            output.print_error(&error)?;
            first_error.get_or_insert(error.kind);
        }
    }
    if let Some(client) = &client
        && first_error.is_none()
        && !output.is_quiet()
    {
        photo_dates::mention(&args, client).await;
    }
    warn_unmatched(&args.exclude, |pattern| is_in_all(&unmatched, pattern));
    if let Some(client) = client.filter(|_| !staged.is_empty()) {
        first_error = first_error.or(put_staged(&client, &staged, options, output).await?);
    }
    first_error.map_or(Ok(()), |kind| Err(CliFailure::Reported(kind)))
}

/// Puts the staged adds into their folder and prints a line for each. Returns the kind of the first failure.
async fn put_staged(
    client: &ApiClient,
    staged: &[Added],
    options: AddOptions,
    output: &mut Printer,
) -> Result<Option<Kind>, CliFailure> {
    let body = futures::stream::iter([Ok(output.encode(&staged)?.into())]);
    let (mut lines, mut first_error) =
        (client.call_with(&PutStagedRequest { options: without_patterns(&options) }, body).await?, None);
    while let Some(outcome) = lines.next(|_| {}).await? {
        let (failed, is_incomplete) = match outcome {
            Ok(added) => (print_added(&added, output)?, !added.skipped.is_empty()),
            Err(error) => (Some(error), false),
        };
        failed.iter().try_for_each(|error| output.print_error(error))?;
        first_error = first_error.or(failed.map(|error| error.kind)).or(is_incomplete.then_some(Kind::Incomplete));
    }
    Ok(first_error)
}

/// Whether `path` names standard input.
pub(super) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-" || console::descriptor(path) == Some(0)
}

async fn send_request(
    client: &ApiClient,
    path: &Path,
    shown: &str,
    options: &AddOptions,
    meter: &ProgressMeter,
) -> Result<Added> {
    let answer = if is_stdin(path) {
        let content = ReaderStream::with_capacity(tokio::io::stdin(), PIECE_BYTES);
        client.call_with(&AddStreamRequest { options: without_patterns(options) }, content).await?
    } else {
        let request = AddRequest { path: WirePath(absolute(path)?), shown: shown.to_owned(), options: options.clone() };
        client.call(&request).await?
    };
    warn_version_mismatch(answer.version_difference());
    single_result(answer, |now| meter.show(now)).await
}

/// Prints the result and its warnings. Returns the error to report if copies are missing; the content stays stored.
pub(super) fn print_added(added: &Added, output: &mut Printer) -> Result<Option<Error>, CliFailure> {
    let reference = added.key.as_ref().map_or_else(|| added.cid.clone(), |key| format!("{}#{key}", added.cid));
    output.result(added, &text::escape(&reference))?;
    output.flush()?;
    output::warn_all(&added.warnings);
    if let Some(reference) = &added.stored_as {
        output.note_for_people(&format!("Stored as {}", text::escape(reference)));
    }
    added.notes.iter().for_each(|note| output.note_unless_quiet(note));
    if !added.skipped.is_empty() {
        output::print_error_to_stderr(&Error::new(Kind::Incomplete, skipped_message(&added.skipped, "was added")));
    }
    Ok(added.short.as_ref().map(|why| Error::new(Kind::UnderReplicated, why.clone())))
}

/// Formats the message about unreadable paths.
fn skipped_message(all: &[SkippedFile], outcome: &str) -> String {
    let count = text::counted(all.len() as u64, "item");
    format!("{count} could not be read; the rest {outcome}:{}", format_skipped(all))
}

/// Formats the first `SKIPPED_SHOWN` paths, one per line.
pub(super) fn format_skipped(all: &[SkippedFile]) -> String {
    let shown = all.iter().take(SKIPPED_SHOWN).map(|one| format!("\n  {}: {}", text::escape(&one.path), one.reason));
    let more = match all.len().saturating_sub(SKIPPED_SHOWN) {
        0 => String::new(),
        more => format!("\n  and {more} more"),
    };
    format!("{}{more}", shown.collect::<String>())
}

/// Output of `add --dry-run --json`: one line per path.
#[derive(Serialize)]
struct DryRunReport<'a> {
    /// The path as given.
    path: &'a str,
    /// Number of files.
    files: u64,
    /// Number of folders.
    directories: u64,
    /// Content size in bytes.
    size: u64,
    /// Unreadable paths.
    skipped: Vec<SkippedFile>,
    /// Notes about paths that are excluded automatically.
    notes: Vec<String>,
}

/// Lists the files that would be added. As in a real add, a failing path does not stop the others.
async fn run_dry(
    AddArgs { paths, exclude, .. }: &AddArgs,
    options: &AddOptions,
    client: Option<ApiClient>,
    own_data: Option<&Path>,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let (mut first_error, mut all_unmatched) = (None, Vec::new());
    for path in paths {
        let read = remote::dry_run_options(client.as_ref(), path, options).await;
        let (shown, mut written) = (path.to_string_lossy(), Ok(()));
        let mut print_file = |file: String| {
            if !output.is_json() && written.is_ok() {
                written = output.path(&file);
            }
        };
        let found = if is_stdin(path) {
            print_file(shown.to_string());
            let note = "standard input would be added as one file; a dry run does not read it".to_owned();
            Ok(ingest::DryRunSummary { files: 1, notes: vec![note], ..ingest::DryRunSummary::default() })
        } else {
            ingest::dry_run_add(&absolute(path)?, &shown, read, own_data, print_file).map_err(Error::from)
        };
        written?;
        output.flush()?;
        let ingest::DryRunSummary { files, directories, bytes, skipped: missing, notes, unmatched } = match found {
            Ok(survey) => survey,
            Err(error) => {
                output.print_error(&error)?;
                first_error.get_or_insert(error.kind);
                continue;
            }
        };
        all_unmatched.push(unmatched);
        let missing: Vec<_> = missing.into_iter().map(SkippedFile::of).collect();
        if !missing.is_empty() {
            output::print_error_to_stderr(&Error::new(Kind::Incomplete, skipped_message(&missing, "would be added")));
            first_error.get_or_insert(Kind::Incomplete);
        }
        if output.is_json() {
            output.json(&DryRunReport { path: &shown, files, directories, size: bytes, skipped: missing, notes })?;
        } else if !output.is_quiet() {
            notes.iter().for_each(|note| output::note(note));
            if !is_stdin(path) {
                let files = text::counted(files, "file");
                output::note(&format!("{files} with {} would be added", indicatif::BinaryBytes(bytes)));
            }
        }
    }
    warn_unmatched(exclude, |pattern| is_in_all(&all_unmatched, pattern));
    first_error.map_or(Ok(()), |kind| Err(CliFailure::Reported(kind)))
}

fn is_in_all(lists: &[Vec<String>], pattern: &String) -> bool {
    !lists.is_empty() && lists.iter().all(|list| list.contains(pattern))
}

/// Output of `add --only-hash --json`: one line per path.
#[derive(Serialize)]
struct HashReport<'a> {
    /// CID of the content.
    cid: String,
    /// The path as given.
    path: &'a str,
}

/// Computes the CID without a daemon. Blocking is fine, because nothing else runs on this thread.
fn hash(path: &Path, shown: &str, options: ReadOptions, own_data: Option<&Path>) -> Result<String> {
    let cid = if is_stdin(path) {
        ingest::hash_only_stream(&mut std::io::stdin().lock(), options)?
    } else {
        ingest::hash_only(&absolute(path)?, shown, options, own_data)?
    };
    Ok(cid.to_string())
}
