//! `ls [REF]`.

use clap::Args;

use super::{
    columns::Columns,
    output::{CliFailure, Printer, warn_version_mismatch},
    text,
};
use crate::{
    front::{
        api::client::ApiClient,
        commands::{
            ApiCommand,
            ls::{LsInsideRequest, LsRequest},
            pin::LsPinnedRequest,
        },
    },
    report::{CatalogueLine, EntryKind},
    settings::units::human_size,
};

/// Arguments of `ls`.
#[derive(Args, Clone, Debug)]
pub struct LsArgs {
    /// Directory to list: CID, CID/path/inside, NAME or PEER/NAME; without it, list all stored content (sorted by name
    /// up to 4,096 entries)
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
    /// Ask a majority of the storing machines (or, for PEER/NAME, the publisher) for the newest version; exit with code
    /// 4 if too few answer
    #[arg(long, requires = "reference")]
    pub fresh: bool,
    /// List the content pinned on this machine
    #[arg(long, conflicts_with_all = ["reference", "fresh"])]
    pub pinned: bool,
    /// Ignored: all columns are always shown
    #[arg(short, hide = true)]
    pub long: bool,
    /// Ignored: dotfiles are always shown
    #[arg(short, hide = true)]
    pub all: bool,
}

/// Prints one line per entry.
pub(super) async fn run(args: LsArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    match args.reference {
        None if args.pinned => list_catalogue(&LsPinnedRequest {}, client, output).await,
        None => list_catalogue(&LsRequest {}, client, output).await,
        Some(reference) => list_directory(LsInsideRequest { reference, fresh: args.fresh }, client, output).await,
    }
}

async fn list_catalogue<V>(request: &V, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure>
where
    V: ApiCommand<Answer = CatalogueLine>,
{
    let mut lines = client.call(request).await?;
    warn_version_mismatch(lines.version_difference());
    let mut columns = Columns::new(&['>', '<', '<', '>', '<', '<', '<']);
    while let Some(line) = lines.next(|_| {}).await? {
        if output.is_json() {
            output.json(&line)?;
        } else {
            columns.row(
                vec![
                    human_size(line.size),
                    kind_name(line.kind).to_owned(),
                    text::escape(&line.cid),
                    format!("v{}", line.version),
                    text::escape(&line.updated),
                    text::peer(&line.publisher, line.publisher_label.as_deref()),
                    text::escape(&line.name),
                ],
                output,
            )?;
        }
    }
    columns.finish(output)
}

async fn list_directory(request: LsInsideRequest, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut lines = client.call(&request).await?;
    warn_version_mismatch(lines.version_difference());
    let mut columns = Columns::new(&['>', '<', '<', '<']);
    while let Some(line) = lines.next(|_| {}).await? {
        if output.is_json() {
            output.json(&line)?;
        } else {
            let row = vec![
                human_size(line.size),
                kind_name(line.kind).to_owned(),
                text::escape(&line.cid),
                text::escape(&line.name),
            ];
            columns.row(row, output)?;
        }
    }
    columns.finish(output)
}

/// Returns the display name of `kind`.
pub(super) fn kind_name(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::File => "file",
        EntryKind::Directory => "directory",
        EntryKind::Symlink => "symlink",
        EntryKind::Encrypted => "encrypted",
    }
}
