//! `peers`.

use super::{
    columns::Columns,
    daemon::OTHER_NETWORK_HINT,
    output::{CliFailure, Printer, note, single_result, warn_version_mismatch},
    text,
};
use crate::{
    front::{
        api::client::ApiClient,
        commands::{peers::PeersRequest, status::StatusRequest},
    },
    report::{PeerLine, StatusReport},
};

/// Prints one line per peer: id, label, latency, discovery source, path, agent, addresses.
pub(super) async fn run(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut peers = client.call(&PeersRequest {}).await?;
    warn_version_mismatch(peers.version_difference());
    let mut columns = Columns::new(&['<', '<', '>', '<', '<', '<', '<']);
    let mut alone = true;
    while let Some(peer) = peers.next(|_| {}).await? {
        alone = false;
        if output.is_json() {
            output.json(&peer)?;
        } else {
            columns.row(row(&peer), output)?;
        }
    }
    columns.finish(output)?;
    // A node without peers may have been meant to join another network nearby.
    if alone {
        let status: StatusReport = single_result(client.call(&StatusRequest {}).await?, |_| {}).await?;
        if status.strangers > 0 && status.alone.is_none() {
            note(OTHER_NETWORK_HINT);
        }
    }
    Ok(())
}

fn row(peer: &PeerLine) -> Vec<String> {
    vec![
        text::escape(&peer.peer_id),
        peer.label.as_deref().map_or_else(|| "-".to_owned(), text::escape),
        peer.latency.map_or_else(|| "-".to_owned(), |seconds| format!("{:.1} ms", seconds * 1000.0)),
        text::escape(&peer.source),
        text::escape(&peer.path),
        peer.agent.as_deref().map_or_else(|| "-".to_owned(), text::escape),
        if peer.addresses.is_empty() { "-".to_owned() } else { text::escape(&peer.addresses.join(",")) },
    ]
}
