//! `release`: lets every machine write a name that one machine alone has written.

use futures::FutureExt as _;
use p2p_node_content::inspect::ReadError;
use p2p_node_local::{node::LocalNode, report::Changed};
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture, publish,
    rm::{change_report, find_after_catch_up, refresh},
    single_item,
};

/// `release NAME`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// Reference to the name.
    pub reference: String,
}

impl ApiCommand for ReleaseRequest {
    const PATH: &'static str = "release";
    type Answer = Changed;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<Changed> {
        async move {
            let (services, reference) = (node.services(), &self.reference);
            refresh(services, reference).await;
            let (version, path) =
                find_after_catch_up(services, reference, || services.inspect.find_version(reference)).await?;
            if !path.is_empty() {
                return Err(ReadError::PathNotAllowed(self.reference).into());
            }
            // This machine's own last writes would claim the name again.
            let published = services.volumes.open(version.name.as_deref().unwrap_or_default()).publish().await?;
            let mut head =
                published.map(|last| last.publication).filter(|last| last.continues(&version)).unwrap_or(version);
            if head.writer_kind().is_some() {
                if !services.catalogue.shares_names() && head.publisher != services.network.local() {
                    let publishers = vec![services.locate.display_name(&head.publisher)];
                    return Err(ReadError::OtherPublisher { reference: self.reference, publishers }.into());
                }
                head = services.catalogue.release(head).await?;
            }
            Ok(single_item(change_report(&head, publish::confirm(services, &head, head.replicas).await)))
        }
        .boxed()
    }
}
