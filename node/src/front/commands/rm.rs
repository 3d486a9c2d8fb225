//! `rm`: removes entries published by this node or by an excluded machine.

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture,
    ls::{display_name, rfc3339_in},
    publish,
};
use crate::{
    error::Result,
    node::{Node, Services},
    report::Changed,
    service::inspect::{ReadError, SelectedEntry},
};

/// `rm REF…`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RmRequest {
    /// References to the entries to remove.
    pub references: Vec<String>,
}

/// A removed entry, with the facts for the message about it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RmResponse {
    /// The part that `--json` prints.
    #[serde(flatten)]
    pub changed: Changed,
    /// Whether every machine of the network is connected.
    #[serde(default)]
    pub all_connected: bool,
    /// `None` for the entry of an excluded machine, which cannot be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoHint>,
}

/// How to undo a removal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoHint {
    /// The argument for `restore`: the name, or the CID of unnamed content.
    pub reference: String,
    /// End of this node's grace period.
    pub until: String,
}

impl ApiCommand for RmRequest {
    const PATH: &'static str = "rm";
    type Answer = RmResponse;

    fn execute(self, node: Node, _: CommandContext) -> ResponseFuture<RmResponse> {
        async move {
            let services = node.services();
            let mut all: Vec<SelectedEntry> = Vec::new();
            // All references are resolved first, so that nothing is removed if one fails.
            for reference in &self.references {
                for named in
                    find_after_catch_up(services, reference, || services.inspect.entries_to_remove(reference)).await?
                {
                    if all.iter().all(|other| other.key() != named.key()) {
                        all.push(named);
                    }
                }
            }
            let lines = stream::iter(all).then(move |named| remove(node.clone(), named));
            Ok(lines.boxed())
        }
        .boxed()
    }
}

async fn remove(node: Node, named: SelectedEntry) -> Result<RmResponse> {
    let services = node.services();
    let (publisher, key) = (named.current.publisher, named.key());
    let (local, until) = (services.network.local(), rfc3339_in(services.repair.grace_period()));
    let removed = if publisher == local {
        services.catalogue.remove(key).await?
    } else {
        services.catalogue.remove_on_behalf(publisher, key).await?
    };
    let messages = publish::confirm(services, &removed, removed.replicas).await;
    let table = services.network.peers().borrow().clone();
    let is_connected = |peer| peer == local || table.peers.get(&peer).is_some_and(|peer| peer.connected);
    let reference = removed.name.clone().unwrap_or_else(|| removed.root.to_string());
    Ok(RmResponse {
        changed: change_report(&removed, messages),
        all_connected: node.members().is_ok_and(|members| members.iter().all(|(peer, _)| is_connected(*peer))),
        undo: (publisher == local).then_some(UndoHint { reference, until }),
    })
}

/// Runs `find`. If the entry is unknown, waits for the catalogue to catch up and tries again.
pub(super) async fn find_after_catch_up<T>(
    services: &Services,
    reference: &str,
    find: impl Fn() -> Result<T, ReadError>,
) -> Result<T> {
    match find() {
        Err(ReadError::UnknownName(_) | ReadError::UnknownRoot(_) | ReadError::NoVersion { .. }) => {
            services.inspect.wait_for_catalogue().await;
            match find() {
                Ok(found) => Ok(found),
                Err(why) => Err(services.inspect.suggest_by_label(reference, why).await.into()),
            }
        }
        found => Ok(found?),
    }
}

pub(super) fn change_report(
    publication: &Publication,
    publish::ConfirmMessages { short, warning }: publish::ConfirmMessages,
) -> Changed {
    Changed {
        cid: publication.root.to_string(),
        name: display_name(publication),
        version: publication.version,
        warnings: warning.into_iter().collect(),
        short,
    }
}
