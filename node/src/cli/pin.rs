//! `pin REF` and `unpin REF`: start and stop keeping a full copy on this machine.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::pin::{PinRequest, UnpinRequest},
};
use p2p_node_daemon::report::{PinReport, UnpinReport};

use super::{
    global::GlobalOptions,
    output::{CliFailure, Printer, single_result, warn_version_mismatch},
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
pub(super) async fn run(
    args: PinArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    let request = PinRequest { reference: args.reference };
    let answer = client.call(&request).await?;
    warn_version_mismatch(answer.version_difference());
    let meter = ProgressMeter::new("pin", &request.reference, global);
    let pinned: Result<PinReport, _> = single_result(answer, |now| meter.show(now)).await;
    meter.finish();
    let pinned = pinned?;
    if output.is_json() { output.json(&pinned) } else { output.line(&text::escape(&pinned.cid)) }
}

/// Unpins, and prints the CID.
pub(super) async fn unpin(args: UnpinArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = client.call(&UnpinRequest { reference: args.reference }).await?;
    warn_version_mismatch(answer.version_difference());
    let unpinned: UnpinReport = single_result(answer, |_| {}).await?;
    if output.is_json() { output.json(&unpinned) } else { output.line(&text::escape(&unpinned.cid)) }
}
