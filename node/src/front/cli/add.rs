//! `add PATH…`.

use std::path::{Path, PathBuf};

use clap::{Args, builder::RangedI64ValueParser};
use serde::Serialize;
use tokio_util::io::ReaderStream;

use super::{
    absolute,
    args::Global,
    daemon_dir,
    output::{self, Failure, Output, one, warn_of_version},
    progress::Meter,
    remote, special, text,
};
use crate::{
    error::{Error, Kind, Result},
    front::{
        api::{client::Client, wire::WirePath},
        verbs::add::{AddRequest, AddStreamRequest, read_options},
    },
    plain_text,
    report::{AddOptions, Added, ChunkerChoice, Encryption, Skipped},
    service::{
        ingest::{self, ReadOptions},
        reason::reason,
    },
    settings::{MAX_REPLICAS, units::parse_size},
};

/// How much of standard input is sent at once.
pub(super) const PIECE_BYTES: usize = 256 * 1024;
/// How many things that could not be read are named; JSON has more.
const SKIPPED_SHOWN: usize = 20;
/// Patterns of the command line travel with the request.
const MAX_PATTERN_BYTES: usize = 16 * 1024;
/// The smallest and the largest fixed size of a chunk.
const CHUNK_SIZES: std::ops::RangeInclusive<u64> = 1024..=p2p_protocol::MAX_CHUNK_BYTES as u64;

/// Arguments of `add`.
#[derive(Args, Clone, Debug)]
pub struct Add {
    /// Files and directories to add, where a symbolic link leads to one as well; - is standard input
    #[arg(value_name = "PATH", required = true, value_hint = clap::ValueHint::AnyPath)]
    pub paths: Vec<PathBuf>,
    #[command(flatten)]
    pub kept: Kept,
    /// How to cut: size-N, every N bytes (a SIZE from 1KiB to 2MiB), or fastcdc, by content, so that versions of a file share chunks
    #[arg(long, value_name = "size-N|fastcdc", value_parser = chunker, default_value = "size-1048576")]
    pub chunker: ChunkerChoice,
    /// Keep modes and modification times too; the CID then differs
    #[arg(long)]
    pub preserve: bool,
    /// Print the CID and store nothing; needs no daemon
    #[arg(long, conflicts_with_all = ["name", "keep", "replicas", "local", "wait"])]
    pub only_hash: bool,
    /// Encrypt it before it leaves this machine: whoever keeps its chunks cannot read it, and it is read as CID#KEY, which is printed. With =convergent equal files share their chunks, and members of the network can tell who has a file that they have
    #[arg(long, value_name = "HOW", num_args = 0..=1, require_equals = true, default_missing_value = "random", value_parser = encryption, conflicts_with = "only_hash")]
    pub encrypt: Option<Encryption>,
    #[command(flatten)]
    pub chosen: Chosen,
}

/// Which part of a tree is added. Sockets, named pipes, devices and the node's own data directory never are.
#[derive(Args, Clone, Debug)]
pub struct Chosen {
    /// Leave out what the pattern matches, with the rules of .gitignore, as each directory's own .p2pignore does; may be repeated
    #[arg(long, value_name = "PATTERN")]
    pub exclude: Vec<String>,
    /// Leave out what the patterns in a file match, a line each
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub exclude_from: Vec<PathBuf>,
    /// Leave out what other disks and shares have that are mounted inside of a directory
    #[arg(short = 'x', long)]
    pub one_file_system: bool,
    /// Where a PATH is a symbolic link, add the link and not what it leads to
    #[arg(short = 'P', long)]
    pub no_dereference: bool,
    /// Add the rest where something cannot be read, with exit code 7; under a name, that stays as the version before has it
    #[arg(long, conflicts_with = "only_hash")]
    pub keep_going: bool,
    /// Let nothing follow on something: an empty directory or standard input as the next version of a name that has content
    #[arg(long)]
    pub allow_empty: bool,
    /// Store nothing; print the files that would be added
    #[arg(short = 'n', long, conflicts_with_all = ["only_hash", "encrypt"])]
    pub dry_run: bool,
    /// Directories are always added with all that is in them
    #[arg(short = 'r', long = "recursive", hide = true)]
    pub recursive: bool,
}

impl Chosen {
    /// The same, as the daemon is told.
    fn options(self, options: AddOptions) -> Result<AddOptions> {
        let mut exclude = Vec::new();
        for file in &self.exclude_from {
            let cannot =
                |why: &str| Error::usage(format!("The patterns in {} cannot be used: {why}", text::path(file)));
            let bytes = std::fs::read(file).map_err(|why| cannot(&reason(&why)))?;
            let text = plain_text::decode(&bytes).ok_or_else(|| cannot("it is no text in UTF-8 or UTF-16"))?;
            exclude.extend(text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned));
        }
        // The last match decides, and as in git the command line goes before files.
        exclude.extend(self.exclude);
        if exclude.iter().map(String::len).sum::<usize>() > MAX_PATTERN_BYTES {
            return Err(Error::usage("The patterns have over 16 KiB").hint("put them into .p2pignore files"));
        }
        Ok(AddOptions {
            exclude,
            one_file_system: self.one_file_system,
            no_dereference: self.no_dereference,
            keep_going: self.keep_going.then_some(true),
            allow_empty: self.allow_empty,
            ..options
        })
    }
}

/// Where `add` and `import` keep what they take in.
#[derive(Args, Clone, Debug)]
pub struct Kept {
    /// Publish under a name; what comes under it later is its next version [default: it stands under its CID]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Versions of the name that stay, this one included; 0: all [default: 10]
    #[arg(long, value_name = "N", requires = "name")]
    pub keep: Option<u64>,
    /// Copies of each chunk, 1 to 16 [default: the daemon's setting, which is 3 unless changed]
    #[arg(long, value_name = "K", value_parser = copies())]
    pub replicas: Option<u8>,
    /// Store here and return; the copies are made in the background
    #[arg(long)]
    pub local: bool,
    /// Return only once every chunk is safe on K peers of its replica set, 1 to 16 [default: all that were asked for, or as many as the network has storing peers]
    #[arg(long, value_name = "K", value_parser = copies(), conflicts_with = "local")]
    pub wait: Option<u8>,
}

impl Kept {
    pub(super) fn options(self) -> AddOptions {
        let Self { name, keep, replicas, local, wait } = self;
        AddOptions { name, keep, replicas, local, wait, ..AddOptions::default() }
    }
}

/// How many copies can be asked for.
pub(super) fn copies() -> RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=i64::from(MAX_REPLICAS))
}

/// Reads `random` or `convergent`.
fn encryption(text: &str) -> Result<Encryption, String> {
    match text {
        "random" => Ok(Encryption::Random),
        "convergent" => Ok(Encryption::Convergent),
        _ => Err("give --encrypt alone, or --encrypt=convergent".to_owned()),
    }
}

/// Reads `size-N` or `fastcdc`.
fn chunker(text: &str) -> Result<ChunkerChoice, String> {
    if text == "fastcdc" {
        return Ok(ChunkerChoice::Fastcdc);
    }
    let size = text.strip_prefix("size-").ok_or("give size-N, such as size-1048576, or fastcdc")?;
    match parse_size(size)? {
        bytes if CHUNK_SIZES.contains(&bytes) => Ok(ChunkerChoice::Size(bytes as u32)),
        _ => Err("N is from 1KiB to 2MiB (1024 to 2097152)".to_owned()),
    }
}

/// Adds each path in turn; a line each. One that fails does not stop the others; the first failure gives the exit code.
pub(super) async fn run(
    verb: Add,
    client: impl Fn() -> Result<Client>,
    global: &Global,
    output: &mut Output,
) -> Result<(), Failure> {
    let streams = verb.paths.iter().filter(|path| is_stream(path)).count();
    if streams > 1 {
        return Err(Error::usage("Standard input (-) can be added only once").into());
    }
    if verb.kept.name.is_some() && verb.paths.len() > 1 {
        return Err(Error::usage("One name cannot be given to several paths")
            .hint("add each path with its own --name, or put them into one directory")
            .into());
    }
    let options =
        AddOptions { chunker: verb.chunker, preserve: verb.preserve, encrypt: verb.encrypt, ..verb.kept.options() };
    let dry_run = verb.chosen.dry_run;
    let options = verb.chosen.options(options)?;
    // What is left out of an add is left out of its CID.
    let own_data = daemon_dir(global).ok();
    if dry_run {
        let keep_going = match client() {
            Ok(client) => remote::keeps_going(client).await,
            Err(_) => false,
        };
        return dry(&verb.paths, &read_options(&options, keep_going), own_data.as_deref(), global, output);
    }
    let client = if verb.only_hash { None } else { Some(client()?) };
    let remote = match &client {
        Some(client) => client.is_remote().await?,
        None => false,
    };
    let mut first = None;
    for path in &verb.paths {
        let shown = path.to_string_lossy();
        let failed = match &client {
            Some(client) => {
                let meter = Meter::new("add", &shown, global);
                let outcome = if (remote || special::descriptor(path).is_some()) && !is_stream(path) {
                    remote::add(client, path, &shown, &options, &meter).await
                } else {
                    ask(client, path, &shown, &options, &meter).await
                };
                meter.finish();
                match outcome {
                    Ok(added) => {
                        let failed = show(&added, global, output)?;
                        if failed.is_none() && !added.skipped.is_empty() {
                            first.get_or_insert(Kind::Incomplete);
                        }
                        failed
                    }
                    Err(error) => Some(error),
                }
            }
            None => match hash(path, &shown, read_options(&options, false), own_data.as_deref()) {
                Ok(cid) if output.is_json() => output.json(&Hashed { cid, path: &shown }).map(|()| None)?,
                Ok(cid) => output.line(&cid).map(|()| None)?,
                Err(error) => Some(error),
            },
        };
        if let Some(error) = failed {
            output.failure(&error)?;
            first.get_or_insert(error.kind);
        }
    }
    first.map_or(Ok(()), |kind| Err(Failure::Reported(kind)))
}

/// Whether it is standard input.
pub(super) fn is_stream(path: &Path) -> bool {
    path.as_os_str() == "-" || special::descriptor(path) == Some(0)
}

async fn ask(client: &Client, path: &Path, shown: &str, options: &AddOptions, meter: &Meter) -> Result<Added> {
    let answer = if is_stream(path) {
        let content = ReaderStream::with_capacity(tokio::io::stdin(), PIECE_BYTES);
        client.call_with(&AddStreamRequest { options: options.clone() }, content).await?
    } else {
        let request = AddRequest { path: WirePath(absolute(path)?), shown: shown.to_owned(), options: options.clone() };
        client.call(&request).await?
    };
    warn_of_version(answer.version_difference());
    one(answer, |now| meter.show(now)).await
}

/// The result line and warnings; gives the failure if copies are missing (what is stored stays).
pub(super) fn show(added: &Added, global: &Global, output: &mut Output) -> Result<Option<Error>, Failure> {
    if output.is_json() {
        output.json(added)?;
    } else {
        let reference = added.key.as_ref().map_or_else(|| added.cid.clone(), |key| format!("{}#{key}", added.cid));
        output.line(&text::shown(&reference))?;
    }
    output.flush()?;
    for warning in &added.warnings {
        output::warn(warning);
    }
    if global.quiet == 0 {
        added.notes.iter().for_each(|note| output::note(note));
    }
    if !added.skipped.is_empty() {
        output.told(&Error::new(Kind::Incomplete, skipped(&added.skipped, "was added")));
    }
    Ok(added.short.as_ref().map(|why| Error::new(Kind::UnderReplicated, why.clone())))
}

/// What could not be read, for people.
fn skipped(all: &[Skipped], outcome: &str) -> String {
    let count = if all.len() == 1 { "1 thing".to_owned() } else { format!("{} things", all.len()) };
    format!("{count} could not be read; the rest {outcome}:{}", listed(all))
}

/// The first twenty, a line each.
pub(super) fn listed(all: &[Skipped]) -> String {
    let shown = all.iter().take(SKIPPED_SHOWN).map(|one| format!("\n  {}: {}", text::shown(&one.path), one.reason));
    let more = match all.len().saturating_sub(SKIPPED_SHOWN) {
        0 => String::new(),
        more => format!("\n  and {more} more"),
    };
    format!("{}{more}", shown.collect::<String>())
}

/// What `--dry-run --json` prints for each path.
#[derive(Serialize)]
struct Surveyed<'a> {
    path: &'a str,
    files: u64,
    directories: u64,
    size: u64,
    skipped: Vec<Skipped>,
    notes: Vec<String>,
}

/// Tells what would be added, file by file. As in an add, a path that fails does not stop the others.
fn dry(
    paths: &[PathBuf],
    read: &ReadOptions,
    own_data: Option<&Path>,
    global: &Global,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut first = None;
    for path in paths {
        let (shown, mut written) = (path.to_string_lossy(), Ok(()));
        let mut tell = |file: String| {
            if !output.is_json() && written.is_ok() {
                written = output.path(&file);
            }
        };
        let found = if is_stream(path) {
            tell(shown.to_string());
            let note = "standard input would be added as one file; a dry run does not read it".to_owned();
            Ok(ingest::Survey { files: 1, notes: vec![note], ..ingest::Survey::default() })
        } else {
            ingest::survey(&absolute(path)?, &shown, read.clone(), own_data, tell).map_err(Error::from)
        };
        written?;
        output.flush()?;
        let ingest::Survey { files, directories, bytes, skipped: missing, notes } = match found {
            Ok(survey) => survey,
            Err(error) => {
                output.failure(&error)?;
                first.get_or_insert(error.kind);
                continue;
            }
        };
        let missing: Vec<_> = missing.into_iter().map(Skipped::of).collect();
        if !missing.is_empty() {
            output.told(&Error::new(Kind::Incomplete, skipped(&missing, "would be added")));
            first.get_or_insert(Kind::Incomplete);
        }
        if output.is_json() {
            output.json(&Surveyed { path: &shown, files, directories, size: bytes, skipped: missing, notes })?;
        } else if global.quiet == 0 {
            notes.iter().for_each(|note| output::note(note));
            if !is_stream(path) {
                let noun = if files == 1 { "file" } else { "files" };
                output::note(&format!("{files} {noun} with {} would be added", indicatif::BinaryBytes(bytes)));
            }
        }
    }
    first.map_or(Ok(()), |kind| Err(Failure::Reported(kind)))
}

/// What `--only-hash --json` prints: nothing was stored, so nothing is said of copies.
#[derive(Serialize)]
struct Hashed<'a> {
    cid: String,
    path: &'a str,
}

/// The CID, made without a daemon; reading and hashing block, and nothing else waits for this thread.
fn hash(path: &Path, shown: &str, options: ReadOptions, own_data: Option<&Path>) -> Result<String> {
    let cid = if is_stream(path) {
        ingest::hash_only_stream(&mut std::io::stdin().lock(), options)?
    } else {
        ingest::hash_only(&absolute(path)?, shown, options, own_data)?
    };
    Ok(cid.to_string())
}
