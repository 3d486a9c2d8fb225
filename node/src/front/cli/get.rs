//! `get REF`.

use std::{path::PathBuf, time::Instant};

use clap::Args;
use rustix::fs::Mode;
use serde::Serialize;

use super::{
    absolute,
    add::listed,
    args::Global,
    output::{self, Failure, Output, one, warn_of_version},
    progress::Meter,
    remote,
    special::{self, SpecialOutput},
};
use crate::{
    error::{Error, Kind},
    front::{
        api::{client::Client, wire::WirePath},
        verbs::{
            cat::CatRequest,
            get::{GetRequest, existing},
            ls::LsInsideRequest,
        },
    },
    report::Got,
    service::export::GetOptions,
};

/// Arguments of `get`.
#[derive(Args, Clone, Debug)]
pub struct Get {
    /// What to fetch: CID, CID/path/inside, NAME or PEER/NAME
    #[arg(value_name = "REF")]
    pub reference: String,
    /// Where to write it; into an existing directory it is put inside, and - is standard output [default: the current directory, under its label or CID]
    #[arg(value_name = "DEST", value_hint = clap::ValueHint::AnyPath, conflicts_with = "output")]
    pub destination: Option<PathBuf>,
    /// The same as DEST
    #[arg(short, long, value_name = "PATH", value_hint = clap::ValueHint::AnyPath)]
    pub output: Option<PathBuf>,
    /// Put it in the place of what is there; what was there and is not in it is moved aside
    #[arg(short, long)]
    pub force: bool,
    /// Write into a directory that is there, and leave alone what is not in this version; files that it replaces are moved aside
    #[arg(long, conflicts_with = "force")]
    pub merge: bool,
    /// The newest version of the NAME, asked of a majority of the storing peers, or of its publisher (PEER/NAME); where too
    /// few answer, it fails with exit code 4 rather than give an older one
    #[arg(long)]
    pub fresh: bool,
    /// A directory always comes with all that is in it
    #[arg(short, long, hide = true)]
    pub recursive: bool,
}

/// Fetches, and prints the path that was written.
pub(super) async fn run(verb: Get, client: &Client, global: &Global, output: &mut Output) -> Result<(), Failure> {
    let directory = std::env::current_dir()
        .map_err(|error| Error::failed(format!("The current directory cannot be used: {error}")))?;
    let Get { reference, destination, output: named, force, merge, fresh, .. } = verb;
    let named = named.or(destination);
    if let Some(path) = &named
        && let Some(special) = special::open(path)?
    {
        return pour(client, reference, fresh, special, output).await;
    }
    let meter = Meter::new("get", &reference, global);
    let output_path = named.as_deref().map(absolute).transpose()?;
    let umask = Some(umask());
    if client.is_remote().await? {
        let options = GetOptions { reference, output: output_path, directory, existing: existing(force, merge), umask };
        let got = remote::get(client, options, fresh, &meter).await;
        meter.finish();
        return show(&got?, output);
    }
    let request = GetRequest {
        output: output_path.map(WirePath),
        directory: WirePath(directory),
        reference,
        force,
        merge,
        umask,
        fresh,
    };
    let answer = client.call(&request).await?;
    warn_of_version(answer.version_difference());
    let got: Result<Got, _> = one(answer, |now| meter.show(now)).await;
    meter.finish();
    show(&got?, output)
}

/// The caller's umask: the daemon has another one.
#[allow(clippy::useless_conversion)] // A mode has 16 bits on macOS.
fn umask() -> u32 {
    // The system tells it only where it is changed.
    let umask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(umask);
    u32::from(umask.bits())
}

/// Writes a file's bytes into something that is not made for them.
async fn pour(
    client: &Client,
    reference: String,
    fresh: bool,
    special: SpecialOutput<'_>,
    output: &mut Output,
) -> Result<(), Failure> {
    let began = Instant::now();
    let request = CatRequest { reference: reference.clone(), offset: 0, length: None, fresh };
    let content = client.content(&request).await?;
    warn_of_version(content.version_difference());
    let size = special.write(content).await.map_err(|failure| match failure {
        // The daemon's hint is meant for `cat`.
        Failure::Error(error) if error.message.starts_with("cannot print") => {
            error.hint("only a file goes into a pipe or a device: name a new path, or use `p2p-node export`").into()
        }
        failure => failure,
    })?;
    let Some(path) = special.path else { return Ok(()) };
    if !output.is_json() {
        return output.path(&path.to_string_lossy());
    }
    let mut lines = client.call(&LsInsideRequest { reference, fresh: false }).await?;
    let found = lines.next(|_| {}).await?;
    let cid = found.map(|line| line.cid).unwrap_or_default();
    output.json(&Poured { cid, path: &path.to_string_lossy(), size, seconds: began.elapsed().as_secs_f64() })
}

/// What `--json` prints of it.
#[derive(Serialize)]
struct Poured<'a> {
    cid: String,
    path: &'a str,
    size: u64,
    seconds: f64,
}

fn show(got: &Got, output: &mut Output) -> Result<(), Failure> {
    if output.is_json() {
        output.json(got)?;
    } else {
        output.path(&got.path)?;
    }
    output.flush()?;
    if let Some(aside) = &got.aside {
        output::note(&format!("what this version replaced in {} is now in {aside}", got.path));
    }
    if got.skipped.is_empty() {
        return Ok(());
    }
    let message = format!("The disk did not take all of it as it is; the rest was written:{}", listed(&got.skipped));
    output.told(&Error::new(Kind::Incomplete, message));
    Err(Failure::Reported(Kind::Incomplete))
}
