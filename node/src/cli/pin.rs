//! `pin REF` and `unpin REF`: start and stop keeping a full copy on this machine.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::pin::{PinRequest, UnpinRequest},
};

use super::{
    output::{CliFailure, Printer, call_checked, single_result},
    progress::ProgressMeter,
    text,
};

/// Arguments of `pin`.
#[derive(Args, Clone, Debug)]
pub struct PinArgs {
    /// File or folder to pin: NAME or PEER/NAME follows new versions; CID, CID/path/inside or NAME@VERSION stays fixed
    #[arg(value_name = "REF")]
    pub reference: String,
    /// Ignored: a pin always covers a whole folder
    #[arg(short, long, hide = true)]
    pub recursive: bool,
}

/// Arguments of `unpin`.
#[derive(Args, Clone, Debug)]
pub struct UnpinArgs {
    /// File or folder to unpin, as it was pinned: NAME, PEER/NAME or CID
    #[arg(value_name = "REF")]
    pub reference: String,
    /// Ignored: a pin always covers a whole folder
    #[arg(short, long, hide = true)]
    pub recursive: bool,
}

/// Pins the content, waits until it is stored locally, and prints its CID.
pub(super) async fn run(args: PinArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let request = PinRequest { reference: args.reference };
    let answer = call_checked(client, &request).await?;
    let pinned = ProgressMeter::new("pin", &request.reference, output).follow(answer).await?;
    output.result(&pinned, &text::escape(&pinned.cid))
}

/// Unpins, and prints the CID.
pub(super) async fn unpin(args: UnpinArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = call_checked(client, &UnpinRequest { reference: args.reference }).await?;
    let unpinned = single_result(answer, |_| {}).await?;
    output.result(&unpinned, &text::escape(&unpinned.cid))
}
