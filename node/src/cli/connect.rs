//! `connect MULTIADDR`: connects to a machine by its address.

use clap::Args;
use libp2p::Multiaddr;
use p2p_node_api::{client::ApiClient, commands::connect::ConnectRequest};
use p2p_node_daemon::settings;
use serde::Serialize;

use super::output::{CliFailure, Printer, call_for_one};

/// Arguments of `connect`.
#[derive(Args, Clone, Debug)]
pub struct ConnectArgs {
    /// Address of the machine, such as nas.example.org:4242 or /dns/example.org/udp/4242/quic-v1; a trailing
    /// /p2p/PEER is optional
    #[arg(value_name = "MULTIADDR", value_parser = settings::peer_address)]
    pub address: Multiaddr,
}

/// Output of `connect --json`.
#[derive(Serialize)]
struct ConnectReport {
    /// Peer id of the machine that answered.
    peer_id: String,
}

/// Dials, and prints the peer id.
pub(super) async fn run(args: &ConnectArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let request = ConnectRequest { address: args.address.to_string() };
    let peer_id: String = call_for_one(client, &request).await?;
    if output.is_json() { output.json(&ConnectReport { peer_id }) } else { output.line(&peer_id) }
}
