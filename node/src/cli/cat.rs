//! `cat REF`: writes a stored file's bytes to standard output.

use std::io::Write as _;

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::cat::{CatRequest, DatabaseLogsRequest},
};
use p2p_node_content::export::ReferencedLogs;
use p2p_node_daemon::{error::Result, settings::units::parse_size};

use super::{
    help, others,
    output::{CliFailure, content_checked, raw_stdout},
};

/// Arguments of `cat`.
#[derive(Args, Clone, Debug)]
pub struct CatArgs {
    /// File to print: CID, CID/path/inside, NAME or PEER/NAME
    #[arg(value_name = "REF")]
    pub reference: String,
    /// Skip the first N bytes (a SIZE)
    #[arg(long, value_name = "N", value_parser = parse_size, default_value = "0")]
    pub offset: u64,
    /// Print at most N bytes (a SIZE) [default: to the end]
    #[arg(long, value_name = "N", value_parser = parse_size)]
    pub length: Option<u64>,
    #[arg(long, help = help::FRESH)]
    pub fresh: bool,
}

/// Streams the file to standard output without buffering.
pub(super) async fn run(args: CatArgs, client: &ApiClient) -> Result<(), CliFailure> {
    let request = CatRequest { reference: args.reference, offset: args.offset, length: args.length, fresh: args.fresh };
    let mut content = content_checked(client, &request).await?;
    let mut stdout = raw_stdout()?;
    while let Some(bytes) = content.next().await? {
        stdout.write_all(&bytes).map_err(CliFailure::stdout)?;
    }
    others::warn(&others::query(client, &request.reference).await);
    Ok(())
}

/// Asks the daemon for the log files of a database. Returns `None` if it has none.
pub(super) async fn database_logs(client: &ApiClient, reference: &str) -> Result<Option<ReferencedLogs>> {
    client.call(&DatabaseLogsRequest { reference: reference.to_owned() }).await?.next(|_| {}).await
}
