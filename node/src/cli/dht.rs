//! `dht` and `dht REF`: show the routing table, or a lookup for a chunk.

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::dht::{LookupRequest, RoutingTableRequest},
};
use p2p_node_daemon::report::{ClosePeer, Lookup, QueriedPeer, RoutingTable};

use super::{
    columns::Columns,
    output::{CliFailure, Printer, call_for_one},
    text,
};

/// Hexadecimal digits of a distance in the text output. 32 bits order the peers of any real network.
const DISTANCE_DIGITS: usize = 8;

/// Arguments of `dht`.
#[derive(Args, Clone, Debug)]
pub struct DhtArgs {
    /// Look up the root chunk of this NAME, NAME/path/inside or CID
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
}

pub(super) async fn run(args: DhtArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    if let Some(reference) = args.reference {
        let lookup = call_for_one(client, &LookupRequest { reference }).await?;
        return if output.is_json() { output.json(&lookup) } else { print_lookup(&lookup, output) };
    }
    let table = call_for_one(client, &RoutingTableRequest {}).await?;
    if output.is_json() { output.json(&table) } else { print_table(&table, output) }
}

fn print_table(table: &RoutingTable, output: &mut Printer) -> Result<(), CliFailure> {
    let titles = Vec::from_iter(table.buckets.iter().map(|bucket| format!("Bucket {}", bucket.index)));
    let mut rows = vec![("Key", text::escape(&table.key))];
    for (title, bucket) in titles.iter().zip(&table.buckets) {
        let peers = bucket.peers.iter().map(|peer| text::peer(&peer.peer_id, peer.label.as_deref()));
        rows.extend(text::rows_under(title, peers));
    }
    if table.buckets.is_empty() {
        rows.push(("Buckets", "none, because no other machine has been found".to_owned()));
    }
    output.text(&text::table(&rows))
}

fn print_lookup(lookup: &Lookup, output: &mut Printer) -> Result<(), CliFailure> {
    let mut asked = Vec::from_iter(lookup.asked.iter().map(describe_asked));
    if asked.is_empty() {
        asked.push("nobody, because no other machine is reachable".to_owned());
    }
    let mut rows = vec![("Chunk", text::escape(&lookup.cid)), ("Key", text::escape(&lookup.key))];
    rows.extend(text::rows_under("Asked", asked));
    output.line(&text::table(&rows))?;

    let mut columns = Columns::new(&['<', '<', '<']);
    columns.row(["Distance", "Holds it", "Machine"].map(str::to_owned).into(), output)?;
    for peer in &lookup.closest {
        columns.row(closest_row(peer), output)?;
    }
    columns.finish(output)
}

fn describe_asked(peer: &QueriedPeer) -> String {
    text::peer(&peer.peer_id, peer.label.as_deref()) + if peer.answered { "" } else { ", no answer" }
}

fn closest_row(peer: &ClosePeer) -> Vec<String> {
    let distance = String::from_iter(peer.distance.chars().take(DISTANCE_DIGITS));
    let holds = match peer.holds {
        Some(true) => "yes",
        Some(false) => "no",
        None => "unknown",
    };
    let machine = text::peer(&peer.peer_id, peer.label.as_deref()) + if peer.this { ", this machine" } else { "" };
    vec![text::escape(&distance), holds.to_owned(), machine]
}
