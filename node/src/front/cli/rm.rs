//! `rm REF…` and `restore REF`.

use clap::Args;
use serde::Serialize;

use super::{
    output::{self, CliFailure, Printer, warn_version_mismatch},
    text,
};
use crate::{
    error::{Error, Kind},
    front::{
        api::client::ApiClient,
        commands::{ApiCommand, restore::RestoreRequest, rm::RmRequest},
    },
    report::Changed,
};

/// Arguments of `rm`.
#[derive(Args, Clone, Debug)]
pub struct RmArgs {
    /// Content to remove: CID, NAME or PEER/NAME
    #[arg(value_name = "REF", required = true)]
    pub references: Vec<String>,
    /// Ignored: directories are always removed recursively
    #[arg(short, long, hide = true)]
    pub recursive: bool,
    /// Ignored: rm never asks for confirmation
    #[arg(short, long, hide = true)]
    pub force: bool,
}

/// Arguments of `restore`.
#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// Content to restore: a removed NAME or CID, or NAME@VERSION
    #[arg(value_name = "REF")]
    pub reference: String,
}

/// Removes the entries and prints a line for each.
pub(super) async fn run(args: RmArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    apply_change(&RmRequest { references: args.references }, client, output).await
}

/// Restores the entries and prints a line for each.
pub(super) async fn restore(args: RestoreArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    apply_change(&RestoreRequest { reference: args.reference }, client, output).await
}

/// Sends `request` and prints each change. Too few confirmations are reported as an error and set the exit code.
async fn apply_change<V>(request: &V, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure>
where
    V: ApiCommand<Answer = Changed> + Serialize,
{
    let mut lines = client.call(request).await?;
    warn_version_mismatch(lines.version_difference());
    let mut short = false;
    while let Some(changed) = lines.next(|_| {}).await? {
        if output.is_json() {
            output.json(&changed)?;
        } else {
            output.line(&text::escape(&changed.cid))?;
        }
        for warning in &changed.warnings {
            output::warn(warning);
        }
        if let Some(why) = changed.short {
            short = true;
            output.print_error(&Error::new(Kind::UnderReplicated, why))?;
        }
    }
    if short { Err(CliFailure::Reported(Kind::UnderReplicated)) } else { Ok(()) }
}
