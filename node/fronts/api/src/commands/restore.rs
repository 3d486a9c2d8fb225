//! `restore`: undoes a removal, or brings an earlier version back.

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_node_cluster::names::catalogue::PublishError;
use p2p_node_content::inspect::{PublicationChunks, RestoreChoice, fetch_error};
use p2p_node_local::{
    error::{Error, Kind, Result},
    node::{LocalNode, Services},
    report::Changed,
};
use p2p_node_util::plain_text;
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture, publish,
    rm::{change_report, find_after_catch_up, refresh},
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

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<Changed> {
        async move {
            let services = node.services();
            refresh(services, &self.reference).await;
            let find = || services.inspect.entries_to_restore(&self.reference);
            let versions = match find_after_catch_up(services, &self.reference, find).await {
                Ok(RestoreChoice::Versions(versions)) => versions,
                Ok(RestoreChoice::NotRemoved(name)) => return Err(PublishError::NotRemoved(name).into()),
                Err(why) if why.kind == Kind::NotFound => {
                    vec![find_by_label(services, &self.reference).await?.ok_or(why)?]
                }
                Err(why) => return Err(why),
            };
            Ok(stream::iter(versions).then(move |version| restore(node.clone(), version)).boxed())
        }
        .boxed()
    }
}

/// Finds unnamed content in the trash by the label that `ls --removed` shows.
async fn find_by_label(services: &Services, label: &str) -> Result<Option<Publication>> {
    let (forms, trashed) = (plain_text::unicode_forms(label), services.catalogue.trashed().await);
    let mut marks =
        trashed.iter().map(|line| line.current()).filter(|mark| mark.name.is_none() && forms.contains(&mark.label));
    let Some(first) = marks.next() else { return Ok(None) };
    if marks.any(|other| other.root != first.root) {
        return Err(Error::usage(format!("Several files called {label} are in the trash"))
            .hint("give the CID that `p2p-node ls --removed -l` shows"));
    }
    Ok(Some(first.clone()))
}

async fn restore(node: LocalNode, content: Publication) -> Result<Changed> {
    let services = node.services();
    retain_chunks(services, &content).await.map_err(with_gc_hint)?;
    let restored = services.catalogue.restore(content).await?;
    let mut messages = publish::confirm(services, &restored, restored.replicas).await;
    let warnings = services.inspect.namesake_warning(&restored).into_iter().chain(messages.warning);
    messages.warning = warnings.reduce(|first, second| format!("{first} {second}"));
    Ok(change_report(&restored, messages))
}

/// Adds a hint to a not-found error: the chunks were most likely garbage-collected.
fn with_gc_hint(error: Error) -> Error {
    if error.kind != Kind::NotFound {
        return error;
    }
    error.hint(
        "removed content is freed after the trash and --gc-grace: add it again from the original files, or try again \
         when a machine that may have it is back",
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
