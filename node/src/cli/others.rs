//! Warns on standard error when a name has concurrent versions that the current version does not include.

use p2p_node_api::{client::ApiClient, commands::names::OthersRequest};
use p2p_node_daemon::report::OtherVersion;
use p2p_protocol::Cid;

use super::{output, text};

/// Asks the daemon for the concurrent versions that `reference` ignores. Errors are ignored, because the answer is
/// only used for a warning after a read that has succeeded.
pub(super) async fn query(client: &ApiClient, reference: &str) -> Vec<OtherVersion> {
    let mut others = Vec::new();
    if reference.split(['/', '#']).next().is_some_and(|base| base.parse::<Cid>().is_err())
        && let Ok(mut lines) = client.call(&OthersRequest { reference: reference.to_owned() }).await
    {
        while let Ok(Some(other)) = lines.next(|_| {}).await {
            others.push(other);
        }
    }
    others
}

/// Names the other versions, if there are any.
pub(super) fn warn(others: &[OtherVersion]) {
    if !others.is_empty() {
        let references: Vec<_> = others.iter().map(|other| text::escape(&other.reference)).collect();
        output::warn(&format!(
            "The current version does not include the changes made in {}.",
            references.join(" and ")
        ));
    }
}
