//! `rm`: removes entries published by this node or by an excluded machine.

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, ls::display_name, publish};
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

impl ApiCommand for RmRequest {
    const PATH: &'static str = "rm";
    type Answer = Changed;

    fn execute(self, node: Node, _: CommandContext) -> ResponseFuture<Changed> {
        async move {
            let services = node.rooms();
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

async fn remove(node: Node, named: SelectedEntry) -> Result<Changed> {
    let services = node.rooms();
    let (publisher, key) = (named.current.publisher, named.key());
    let removed = if publisher == services.network.local() {
        services.catalogue.remove(key).await?
    } else {
        services.catalogue.remove_on_behalf(publisher, key).await?
    };
    let messages = publish::confirm(services, &removed, removed.replicas).await;
    Ok(change_report(&removed, messages))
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
