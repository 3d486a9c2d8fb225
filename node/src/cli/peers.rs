//! `peers`: lists the connected machines.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{peers::PeersRequest, status::StatusRequest},
};
use p2p_node_daemon::report::PeerLine;

use super::{
    columns::Columns,
    output::{CliFailure, Printer, call_checked, call_for_one, note},
    text,
    welcome::other_network_hint,
};

/// Arguments of `peers`.
#[derive(Args, Clone, Copy, Debug)]
pub struct PeersArgs {
    /// Show id, name, round-trip time, how the machine was found, route, program and all addresses
    #[arg(short, long)]
    pub long: bool,
}

/// Prints one line per connected machine.
pub(super) async fn run(args: PeersArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let peers = call_checked(client, &PeersRequest {}).await?;
    let mut columns = Columns::new(if args.long { &['<', '<', '>', '<', '<', '<', '<'] } else { &['~', '>', '<'] });
    let count = columns.add_results(peers, if args.long { long_row } else { short_row }, output).await?;
    columns.finish(output)?;
    // A node without peers may have been meant to join another network nearby.
    if count == 0 {
        let status = call_for_one(client, &StatusRequest::default()).await?;
        if status.strangers > 0 && status.alone.is_none() {
            note(&other_network_hint());
        }
    }
    Ok(())
}

fn latency(peer: &PeerLine) -> String {
    peer.latency.map_or_else(|| "-".to_owned(), |seconds| format!("{:.1} ms", seconds * 1000.0))
}

fn short_row(peer: PeerLine) -> Vec<String> {
    vec![text::escape(peer.label.as_ref().unwrap_or(&peer.peer_id)), latency(&peer), text::escape(&peer.path)]
}

fn long_row(peer: PeerLine) -> Vec<String> {
    vec![
        text::escape(&peer.peer_id),
        peer.label.as_deref().map_or_else(|| "-".to_owned(), text::escape),
        latency(&peer),
        text::escape(&peer.source),
        text::escape(&peer.path),
        peer.agent.as_deref().map_or_else(|| "-".to_owned(), text::escape),
        if peer.addresses.is_empty() { "-".to_owned() } else { text::escape(&peer.addresses.join(",")) },
    ]
}
