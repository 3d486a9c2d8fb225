//! `export REF` and `import FILE`: write and read CAR archives.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{export::ExportRequest, import::ImportRequest},
};
use p2p_node_content::export::sync_file;
use p2p_node_daemon::error::{Error, Kind};
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use super::{
    add::{PIECE_BYTES, PublishArgs, is_stdin, print_added},
    global::absolute,
    help,
    output::{CliFailure, Printer, content_checked, warn_version_mismatch},
    progress::ProgressMeter,
    special_file,
};

/// Arguments of `export`.
#[derive(Args, Clone, Debug)]
pub struct ExportArgs {
    /// File or folder to export: CID, CID/path/inside, NAME or PEER/NAME
    #[arg(value_name = "REF")]
    pub reference: String,
    /// Write the archive to FILE; - is standard output [default: standard output]
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub output: Option<PathBuf>,
    /// Overwrite FILE if it exists
    #[arg(long, requires = "output")]
    pub force: bool,
    #[arg(long, help = help::FRESH)]
    pub fresh: bool,
}

/// Arguments of `import`.
#[derive(Args, Clone, Debug)]
pub struct ImportArgs {
    /// CAR archive to import (version 1 or 2); - reads standard input
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub file: PathBuf,
    #[command(flatten)]
    pub publish: PublishArgs,
}

/// Writes the archive. A file is renamed into place only when it is complete.
pub(super) async fn run(args: ExportArgs, client: &ApiClient) -> Result<(), CliFailure> {
    let request = ExportRequest { reference: args.reference, fresh: args.fresh };
    let path = args.output.as_deref().unwrap_or(Path::new("-"));
    if let Some(into) = special_file::open(path)? {
        if into.is_terminal() {
            return Err(Error::usage("A CAR archive is binary and is not written to a terminal")
                .hint("use -o FILE, or redirect the output")
                .into());
        }
        into.write(content_checked(client, &request).await?).await?;
        return Ok(());
    }
    let path = absolute(path)?;
    let taken = || Error::failed(format!("cannot write {}: it already exists", path.display()));
    if !args.force && path.symlink_metadata().is_ok() {
        return Err(taken().hint("choose another path with -o, or replace it with --force").into());
    }
    let cannot = |why: io::Error| Error::failed(format!("cannot write {}: {why}", path.display()));
    let directory = path.parent().unwrap_or(Path::new("/"));
    // Send the request before creating the temporary file, because an interrupt during the peer lookup would leave the
    // file behind.
    let mut content = content_checked(client, &request).await?;
    // The umask decides the permissions, as for any new file.
    let created = tempfile::Builder::new().prefix(".export").make_in(directory, |path| File::create_new(path));
    let mut file = created.map_err(cannot)?;
    let writing = async {
        while let Some(bytes) = content.next().await? {
            file.write_all(&bytes).map_err(cannot)?;
        }
        sync_file(file.as_file()).map_err(cannot)
    };
    tokio::select! {
        written = writing => written?,
        // Returning drops the temporary file, which deletes it.
        _ = tokio::signal::ctrl_c() => return Err(Error::failed("The export was interrupted").into()),
    }
    let persisted = match file.persist_noclobber(&path) {
        // Fall back to a plain rename, because exFAT and some network shares support neither an exclusive rename nor
        // hard links.
        Err(refused) if args.force || path.symlink_metadata().is_err() => refused.file.persist(&path),
        persisted => persisted,
    };
    persisted.map_err(|why| cannot(why.error))?;
    Ok(())
}

/// Sends the archive and prints one line per root.
pub(super) async fn import(args: ImportArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let shown = args.file.to_string_lossy().into_owned();
    let content: Box<dyn AsyncRead + Send + Unpin> = if is_stdin(&args.file) {
        Box::new(tokio::io::stdin())
    } else {
        let opened = tokio::fs::File::open(&args.file).await;
        Box::new(opened.map_err(|why| Error::failed(format!("cannot read {shown}: {why}")))?)
    };
    args.publish.confirm_keep(client, output).await?;
    let request = ImportRequest { shown: shown.clone(), options: args.publish.options() };
    let content = ReaderStream::with_capacity(content, PIECE_BYTES);
    let mut answer = client.call_with(&request, content).await?;
    warn_version_mismatch(answer.version_difference());
    let (meter, mut short) = (ProgressMeter::new("import", &shown, output), false);
    loop {
        let next = answer.next(|now| meter.show(now)).await;
        let Some(added) = next.inspect_err(|_| meter.finish())? else { break };
        if let Some(error) = print_added(&added, output)? {
            short = true;
            output.print_error(&error)?;
        }
    }
    meter.finish();
    if short { Err(CliFailure::Reported(Kind::UnderReplicated)) } else { Ok(()) }
}
