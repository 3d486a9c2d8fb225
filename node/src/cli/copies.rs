//! `copies NAME [K]` and `copies --all [K]`: show or set the number of copies.

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::copies::CopiesRequest};
use p2p_node_daemon::{
    error::{Error, Kind},
    report::CopiesLine,
};

use super::{
    output::{CliFailure, Printer, call_checked},
    text,
};

/// Arguments of `copies`.
#[derive(Args, Clone, Debug)]
pub struct CopiesArgs {
    /// Stored folder or file
    #[arg(value_name = "NAME", required_unless_present = "all")]
    pub reference: Option<String>,
    /// Number of machines that should store it, 1 to 16 [default: show the number]
    #[arg(value_name = "K")]
    pub copies: Option<u8>,
    /// Show the number of copies of everything, or set it to K
    #[arg(long, value_name = "K", conflicts_with = "reference")]
    pub all: Option<Option<u8>>,
}

/// Prints one line per name.
pub(super) async fn run(args: CopiesArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let request =
        CopiesRequest { reference: args.reference, all: args.all.is_some(), copies: args.all.unwrap_or(args.copies) };
    let mut lines = call_checked(client, &request).await?;
    let mut is_lowered = false;
    let mut short = None;
    while let Some(line) = lines.next(|_| {}).await? {
        is_lowered |= line.lowered_from.is_some();
        short = short.or(line.short);
        let unit = if line.copies == 1 { "copy" } else { "copies" };
        let shown = format!("{}: {} {unit}", text::escape(&line.name), line.copies);
        output.result(&CopiesLine { lowered_from: None, short: None, ..line }, &shown)?;
    }
    output.flush()?;
    match (request.copies, is_lowered) {
        (Some(_), true) => output.note_for_people(
            "other machines keep the higher number for their trash period, or until you repeat this command on them",
        ),
        (Some(_), false) => {
            output.note_for_people("missing copies are created in the background; `p2p-node status` shows the progress")
        }
        (None, true) => output.note_for_people(
            "another machine has lowered the number; this machine applies it after its trash period, or when you \
             set it here",
        ),
        (None, false) => {}
    }
    short.map_or(Ok(()), |why| Err(Error::new(Kind::UnderReplicated, why).into()))
}
