//! `peers`.

use super::{
    daemon::OTHERS,
    output::{Failure, Output, note, one, warn_of_version},
    text::{self, Columns},
};
use crate::{
    front::{
        api::client::Client,
        verbs::{peers::PeersRequest, status::StatusRequest},
    },
    report::{PeerLine, Status},
};

/// A line a peer: id, label, latency, how found, path, agent, addresses.
pub(super) async fn run(client: &Client, output: &mut Output) -> Result<(), Failure> {
    let mut peers = client.call(&PeersRequest {}).await?;
    warn_of_version(peers.version_difference());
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
    // Who is alone may have been meant to be with them.
    if alone {
        let status: Status = one(client.call(&StatusRequest {}).await?, |_| {}).await?;
        if status.strangers > 0 && status.alone.is_none() {
            note(OTHERS);
        }
    }
    Ok(())
}

fn row(peer: &PeerLine) -> Vec<String> {
    vec![
        text::shown(&peer.peer_id),
        peer.label.as_deref().map_or_else(|| "-".to_owned(), text::shown),
        peer.latency.map_or_else(|| "-".to_owned(), |seconds| format!("{:.1} ms", seconds * 1000.0)),
        text::shown(&peer.source),
        text::shown(&peer.path),
        peer.agent.as_deref().map_or_else(|| "-".to_owned(), text::shown),
        if peer.addresses.is_empty() { "-".to_owned() } else { text::shown(&peer.addresses.join(",")) },
    ]
}
