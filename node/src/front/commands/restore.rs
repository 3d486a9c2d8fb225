//! `restore`: undoes a removal, or brings an earlier version back.

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture, publish,
    rm::{change_report, find_after_catch_up},
};
use crate::{
    error::{Error, Kind, Result},
    node::{Node, Services},
    report::Changed,
    service::{
        catalogue::PublishError,
        inspect::{PublicationChunks, SelectedEntry, fetch_error},
    },
};

/// Number of chunks checked per batch, which fits one request.
const BATCH: usize = 1024;

/// `restore REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for RestoreRequest {
    const PATH: &'static str = "restore";
    type Answer = Changed;

    fn execute(self, node: Node, _: CommandContext) -> ResponseFuture<Changed> {
        async move {
            let services = node.services();
            let named =
                find_after_catch_up(services, &self.reference, || services.inspect.entries_to_restore(&self.reference))
                    .await?;
            Ok(stream::iter(named).then(move |named| restore(node.clone(), named)).boxed())
        }
        .boxed()
    }
}

async fn restore(node: Node, named: SelectedEntry) -> Result<Changed> {
    let services = node.services();
    let SelectedEntry { current, version } = named;
    let content = match version {
        Some(version) => services.catalogue.version(&current.publisher, &current.key(), version),
        None => Some(current.clone()),
    };
    let content = content.ok_or(PublishError::NotFound)?;
    if version.is_none() && !current.removed {
        return Err(PublishError::NotRemoved(super::ls::display_name(&current)).into());
    }
    retain_chunks(services, &content).await.map_err(with_gc_hint)?;
    let restored = services.catalogue.restore(content.key(), version).await?;
    let messages = publish::confirm(services, &restored, restored.replicas).await;
    Ok(change_report(&restored, messages))
}

/// Adds a hint to a not-found error: the chunks were most likely garbage-collected.
fn with_gc_hint(error: Error) -> Error {
    if error.kind != Kind::NotFound {
        return error;
    }
    error.hint(
        "removed content is freed after --gc-grace: add it again from the original files, or try again when a \
         machine that may have it is back",
    )
}

/// Has the holders retain every chunk of `content` before it is republished; otherwise the first chunks could be freed
/// while the last are checked. A chunk that no holder has is fetched from any peer. Fails if a chunk is lost.
async fn retain_chunks(services: &Services, content: &Publication) -> Result<()> {
    let job = services.replicate.begin_renewal(content.replicas).await;
    let name = super::ls::display_name(content);
    let fetching = services.fetch.begin(content.root, vec![content.publisher], content.replicas);
    let mut chunks = PublicationChunks::new(content, &name, &fetching);
    loop {
        let batch = chunks.next(BATCH).await?;
        if batch.is_empty() {
            // Finishing waits for the fetched chunks to be replicated, and renews the chunks checked long ago.
            job.finish().await?;
            return Ok(());
        }
        for entry in job.renew_existing(&batch).await? {
            let found = fetching.sized_chunk(entry.cid, entry.length.into()).await;
            let (chunk, _) = found.map_err(|why| fetch_error(&name, &why))?;
            job.submit(chunk).await?;
        }
    }
}
