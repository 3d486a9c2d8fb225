//! `mkdir REF…`, `mv SOURCE… DEST` and `release NAME`: commands that edit stored folders.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{
        edit::{MkdirRequest, MvRequest},
        release::ReleaseRequest,
    },
};
use p2p_node_daemon::report::Changed;

use super::{
    output::{CliFailure, Printer},
    rm::apply_change,
};

/// Arguments of `mkdir`.
#[derive(Args, Clone, Debug)]
pub struct MkdirArgs {
    /// Folder to create: NAME/path, or a new NAME
    #[arg(value_name = "REF", required = true)]
    pub references: Vec<String>,
    /// Create missing parent folders, and do not fail if the folder exists
    #[arg(short, long)]
    pub parents: bool,
}

/// Arguments of `mv`.
#[derive(Args, Clone, Debug)]
pub struct MvArgs {
    /// File or folder to move: NAME/path, or a whole NAME
    #[arg(value_name = "SOURCE", required = true)]
    pub sources: Vec<String>,
    /// An existing folder to move into, or else the new path or name
    #[arg(value_name = "DEST")]
    pub destination: String,
    /// Overwrite an existing file
    #[arg(short, long)]
    pub force: bool,
}

/// Arguments of `release`.
#[derive(Args, Clone, Debug)]
pub struct ReleaseArgs {
    /// Stored folder that one machine syncs, or writes for restic or as a drive
    #[arg(value_name = "NAME")]
    pub reference: String,
}

/// Releases the name and prints its CID.
pub(super) async fn release(args: ReleaseArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let describe = |changed: Changed| (format!("Any machine can now change {}.", changed.name), changed);
    apply_change(&ReleaseRequest { reference: args.reference }, describe, client, output).await
}

/// Makes the folders and prints a line for each name.
pub(super) async fn mkdir(args: MkdirArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    apply_change(&MkdirRequest { references: args.references, parents: args.parents }, describe, client, output).await
}

/// Moves the sources and prints a line for each name.
pub(super) async fn mv(args: MvArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let MvArgs { sources, destination, force } = args;
    apply_change(&MvRequest { sources, destination, force }, describe, client, output).await
}

fn describe(changed: Changed) -> (String, Changed) {
    (format!("Recorded in version {} of {}.", changed.version, changed.name), changed)
}
