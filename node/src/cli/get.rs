//! `get REF`: downloads a file or folder.

use std::{path::PathBuf, time::Instant};

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{
        cat::CatRequest,
        get::{GetRequest, overwrite_policy},
        ls::LsInsideRequest,
    },
    wire::WirePath,
};
use p2p_node_content::export::GetOptions;
use p2p_node_daemon::{
    error::{Error, Kind},
    report::Got,
};
use p2p_node_platform::privacy::umask;
use serde::Serialize;

use super::{
    add::format_skipped,
    global::absolute,
    help, others,
    output::{self, CliFailure, Printer, call_checked, content_checked, fail_after_result},
    progress::ProgressMeter,
    remote,
    special_file::{self, SpecialOutput},
};

/// Arguments of `get`.
#[derive(Args, Clone, Debug)]
pub struct GetArgs {
    /// File or folder to download: CID, CID/path/inside, NAME or PEER/NAME
    #[arg(value_name = "REF")]
    pub reference: String,
    /// Destination path, an existing folder to write into, or an earlier download to update; - is standard output
    /// [default: the current directory, under its label or CID]
    #[arg(value_name = "DEST", value_hint = clap::ValueHint::AnyPath, conflicts_with = "output")]
    pub destination: Option<PathBuf>,
    /// Same as DEST
    #[arg(short, long, value_name = "PATH", value_hint = clap::ValueHint::AnyPath)]
    pub output: Option<PathBuf>,
    /// Make the destination the same as this version; files that differ or are not in it are moved aside
    #[arg(short, long)]
    pub force: bool,
    /// Merge into an existing folder, keeping its other files; replaced files are moved aside
    #[arg(long, conflicts_with = "force")]
    pub merge: bool,
    /// Write every file that can be read, and list the others (exit code 7)
    #[arg(long)]
    pub keep_going: bool,
    /// Create missing parent folders of DEST, and DEST itself if it ends in a slash
    #[arg(long)]
    pub parents: bool,
    #[arg(long, help = help::FRESH)]
    pub fresh: bool,
    /// Ignored: folders are always downloaded recursively
    #[arg(short, long, hide = true)]
    pub recursive: bool,
}

/// Fetches, and prints the path that was written.
pub(super) async fn run(args: GetArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let directory = std::env::current_dir()
        .map_err(|error| Error::failed(format!("The current directory cannot be used: {error}")))?;
    let GetArgs { reference, destination, output: named, force, merge, keep_going, parents, fresh, .. } = args;
    let named = named.or(destination);
    if let Some(path) = &named
        && let Some(special) = special_file::open(path)?
    {
        return stream_to_special(client, reference, fresh, special, output).await;
    }
    let meter = ProgressMeter::new("get", &reference, output);
    let output_path = named.as_deref().map(absolute).transpose()?;
    if let Some(path) = named.as_deref().filter(|_| parents) {
        let folder = if path.to_string_lossy().ends_with(std::path::is_separator) {
            path
        } else {
            path.parent().unwrap_or(path)
        };
        std::fs::create_dir_all(folder).map_err(|why| {
            Error::failed(format!("Cannot create {}: {}", folder.display(), p2p_node_util::io_reason::reason(&why)))
        })?;
    }
    let umask = Some(umask());
    // A destination in the store's own mount is written by this process, because a daemon that wrote to its own mount
    // could deadlock.
    let is_mounted = p2p_node_platform::is_in_store_mount(output_path.as_ref().unwrap_or(&directory));
    if is_mounted || client.is_remote().await? {
        let (existing, footprints) = (overwrite_policy(force, merge), remote::scan_directory());
        let options = GetOptions {
            reference,
            output: output_path,
            directory,
            existing,
            keep_going,
            umask,
            footprints,
            synced: Vec::new(),
        };
        let got = remote::get(client, options, fresh, &meter).await;
        meter.finish();
        return print_result(&got?, keep_going, output);
    }
    let request = GetRequest {
        output: output_path.map(WirePath),
        directory: WirePath(directory),
        reference,
        force,
        merge,
        keep_going,
        umask,
        fresh,
    };
    let answer = call_checked(client, &request).await?;
    print_result(&meter.follow(answer).await?, keep_going, output)
}

/// Streams a file to standard output, a pipe or a device.
async fn stream_to_special(
    client: &ApiClient,
    reference: String,
    fresh: bool,
    special: SpecialOutput<'_>,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let began = Instant::now();
    let request = CatRequest { reference: reference.clone(), offset: 0, length: None, fresh };
    let content = content_checked(client, &request).await?;
    let size = special.write(content).await?;
    others::warn(&others::query(client, &reference).await);
    let Some(path) = special.path else { return Ok(()) };
    if !output.is_json() {
        return output.path(&path.to_string_lossy());
    }
    let mut lines = client.call(&LsInsideRequest { reference, fresh: false }).await?;
    let found = lines.next(|_| {}).await?;
    let cid = found.map(|line| line.cid).unwrap_or_default();
    output.json(&StreamedGetReport { cid, path: &path.to_string_lossy(), size, seconds: began.elapsed().as_secs_f64() })
}

/// Output of `get -o PIPE --json`, where the destination is a pipe or a device.
#[derive(Serialize)]
struct StreamedGetReport<'a> {
    /// CID of the content.
    cid: String,
    /// Path that was written.
    path: &'a str,
    /// Content size in bytes.
    size: u64,
    /// Elapsed time in seconds.
    seconds: f64,
}

fn print_result(got: &Got, keep_going: bool, output: &mut Printer) -> Result<(), CliFailure> {
    if output.is_json() {
        output.json(got)?;
    } else {
        output.path(&got.path)?;
    }
    output.flush()?;
    others::warn(&got.others);
    got.notes.iter().for_each(|note| output::note(note));
    if let Some(aside) = &got.aside {
        output::note(&format!("the files that this version replaced in {} were moved to {aside}", got.path));
    }
    if got.skipped.is_empty() {
        return Ok(());
    }
    let message = if keep_going {
        // List every skipped file, because the user has to recover each of them from somewhere else.
        let lines: String = got.skipped.chunks(1).map(format_skipped).collect();
        format!("Some files could not be read or written unchanged; the rest was written:{lines}")
    } else {
        format!("Some files could not be written unchanged; the rest was written:{}", format_skipped(&got.skipped))
    };
    fail_after_result(&Error::new(Kind::Incomplete, message))
}
