//! `export REF` and `import FILE`.

use std::{
    fs::Permissions,
    io::{self, Write},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use clap::Args;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use super::{
    absolute,
    add::{Kept, PIECE_BYTES, is_stream, show},
    args::Global,
    output::{Failure, Output, warn_of_version},
    progress::Meter,
    special,
};
use crate::{
    error::{Error, Kind},
    front::{
        api::client::{Client, Content},
        verbs::{export::ExportRequest, import::ImportRequest},
    },
    service::export::sync_file,
};

/// Arguments of `export`.
#[derive(Args, Clone, Debug)]
pub struct Export {
    /// What to export: CID, CID/path/inside, NAME or PEER/NAME
    #[arg(value_name = "REF")]
    pub reference: String,
    /// Write it there; - is standard output [default: standard output]
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub output: Option<PathBuf>,
    /// Replace what is there
    #[arg(long, requires = "output")]
    pub force: bool,
    /// The newest version of the NAME, asked of a majority of the storing peers, or of its publisher (PEER/NAME); where too
    /// few answer, it fails with exit code 4 rather than give an older one
    #[arg(long)]
    pub fresh: bool,
}

/// Arguments of `import`.
#[derive(Args, Clone, Debug)]
pub struct Import {
    /// A CAR (version 1 or 2); - is standard input
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub file: PathBuf,
    #[command(flatten)]
    pub kept: Kept,
}

/// Writes the archive; a file has its name only once all of it is there.
pub(super) async fn run(verb: Export, client: &Client) -> Result<(), Failure> {
    let request = ExportRequest { reference: verb.reference, fresh: verb.fresh };
    let path = verb.output.as_deref().unwrap_or(Path::new("-"));
    if let Some(into) = special::open(path)? {
        if into.is_terminal() {
            return Err(Error::usage("A CAR is no text, and is not written to a terminal")
                .hint("give -o FILE, or send it on")
                .into());
        }
        into.write(ask(client, &request).await?).await?;
        return Ok(());
    }
    let path = absolute(path)?;
    let taken = || Error::failed(format!("cannot write {}: it is there already", path.display()));
    if !verb.force && path.symlink_metadata().is_ok() {
        return Err(taken().hint("name another place with -o, or replace it with --force").into());
    }
    let cannot = |why: io::Error| Error::failed(format!("cannot write {}: {why}", path.display()));
    let directory = path.parent().unwrap_or(Path::new("/"));
    // Before there is a file: nobody would remove it if this is interrupted while peers are looked for.
    let mut content = ask(client, &request).await?;
    // Whoever may read other new files of this user may read it.
    let mut builder = tempfile::Builder::new();
    let builder = builder.prefix(".export").permissions(Permissions::from_mode(0o666));
    let mut file = builder.tempfile_in(directory).map_err(cannot)?;
    let writing = async {
        while let Some(bytes) = content.next().await? {
            file.write_all(&bytes).map_err(cannot)?;
        }
        sync_file(file.as_file()).map_err(cannot)
    };
    tokio::select! {
        written = writing => written?,
        // So that nothing is left of it.
        _ = tokio::signal::ctrl_c() => return Err(Error::failed("It was interrupted").into()),
    }
    let persisted = match file.persist_noclobber(&path) {
        // exFAT and some shares have neither an exclusive rename nor hard links.
        Err(refused) if verb.force || path.symlink_metadata().is_err() => refused.file.persist(&path),
        persisted => persisted,
    };
    persisted.map_err(|why| cannot(why.error))?;
    Ok(())
}

async fn ask(client: &Client, request: &ExportRequest) -> Result<Content, Failure> {
    let content = client.content(request).await?;
    warn_of_version(content.version_difference());
    Ok(content)
}

/// Sends the archive, and prints its roots, a line each.
pub(super) async fn import(verb: Import, client: &Client, global: &Global, output: &mut Output) -> Result<(), Failure> {
    let shown = verb.file.to_string_lossy().into_owned();
    let content: Box<dyn AsyncRead + Send + Unpin> = if is_stream(&verb.file) {
        Box::new(tokio::io::stdin())
    } else {
        let opened = tokio::fs::File::open(&verb.file).await;
        Box::new(opened.map_err(|why| Error::failed(format!("cannot read {shown}: {why}")))?)
    };
    let request = ImportRequest { shown: shown.clone(), options: verb.kept.options() };
    let content = ReaderStream::with_capacity(content, PIECE_BYTES);
    let mut answer = client.call_with(&request, content).await?;
    warn_of_version(answer.version_difference());
    let (meter, mut short) = (Meter::new("import", &shown, global), false);
    loop {
        let next = answer.next(|now| meter.show(now)).await;
        let Some(added) = next.inspect_err(|_| meter.finish())? else { break };
        if let Some(error) = show(&added, global, output)? {
            short = true;
            output.failure(&error)?;
        }
    }
    meter.finish();
    if short { Err(Failure::Reported(Kind::UnderReplicated)) } else { Ok(()) }
}
