//! What an add under a name continues, and the record of it that `add` and `get` leave for the next add.

use std::path::Path;

use futures::FutureExt as _;
use p2p_node_cluster::names::catalogue::PublicationDraft;
use p2p_node_fs::{folder_base, folder_base::FolderId};
use p2p_node_local::{
    error::{Error, Result},
    node::{LocalNode, Services},
    report::AddOptions,
    status::exact_reference,
};
use p2p_protocol::{
    admission::Membership,
    catalogue::{BaseVersion, Publication, SharedName, Timeline, VersionParent},
    seal::{ContentKey, WrappedKey},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, item_stream};

/// What the content of an add came from, as of the start of the add.
#[derive(Clone, Default, Debug)]
pub(super) struct AddParent {
    folder: Option<FolderId>,
    parent: VersionParent,
    /// The version that the content is a change of.
    pub(super) previous: Option<Publication>,
    /// The key of the name, if it is encrypted.
    wrapped_key: Option<WrappedKey>,
    /// Whether the peers have yet to be asked for newer versions.
    must_ask: bool,
}

/// A published add, and what the user should know about its place among the versions.
pub(super) struct PublishedAdd {
    pub(super) publication: Publication,
    pub(super) warning: Option<String>,
    pub(super) note: Option<String>,
}

impl AddParent {
    /// Finds the parent of an add of `folder`. Asks the peers now if the name is new here, since it may be encrypted.
    pub(super) async fn find(services: &Services, options: &AddOptions, folder: Option<FolderId>) -> Self {
        let Some(name) = &options.name else { return Self::default() };
        let (catalogue, local) = (&services.catalogue, services.network.local());
        let mut must_ask = !options.local && catalogue.shares_names();
        if must_ask {
            services.locate.discovered().await;
            catalogue.wait_for_first_catch_up().await;
            if options.replace || catalogue.by_name(name).is_empty() {
                services.catch_up.refresh(name).await;
                must_ask = false;
            }
        }
        let base = folder.and_then(|folder| folder_base::recall(catalogue, name, &folder));
        let (shared, parent) = (catalogue.writable(name), base.map(VersionParent::Folder).unwrap_or_default());
        let previous = shared.previous(&local, &parent);
        let parent = if options.replace { VersionParent::Everything } else { parent };
        let previous = previous.or_else(|| shared.previous(&local, &parent));
        let own = previous.filter(|_| !options.replace).and_then(|previous| shared.timeline_of(previous));
        let wrapped_key = match own {
            Some(line) => line.heads().find_map(|head| head.wrapped_key),
            None => shared
                .timelines()
                .iter()
                .filter(|line| line.is_active() || line.is_in_trash())
                .find_map(|line| line.current().wrapped_key),
        };
        Self { folder, parent, previous: previous.cloned(), wrapped_key, must_ask }
    }

    /// Returns the key for the new version if it is `requested` or the name is encrypted. A name keeps its key until
    /// the network's key is rotated, so that versions share chunks.
    pub(super) fn key(&self, membership: &Membership, requested: bool) -> Option<ContentKey> {
        let known = self.wrapped_key.and_then(|wrapped| membership.unwrap(&wrapped));
        let current = known.filter(|key| membership.wrap(key) == self.wrapped_key).map(|root| root.key);
        current.or_else(|| (requested || self.wrapped_key.is_some()).then(|| ContentKey::new(rand::random())))
    }

    /// Refuses content that arrives as plain chunks if the name is encrypted.
    pub(super) fn check_plain(&self) -> Result<()> {
        if self.wrapped_key.is_none() {
            return Ok(());
        }
        Err(Error::refused("This name is encrypted, and the content is not")
            .hint("choose another name, or add the files with `p2p-node add --encrypt`"))
    }

    /// Publishes `draft` as a change of this parent, and records that the folder is in step with the result.
    pub(super) async fn publish(&self, services: &Services, draft: PublicationDraft) -> Result<PublishedAdd> {
        let catalogue = &services.catalogue;
        let Some(name) = draft.name.clone().filter(|_| catalogue.shares_names()) else {
            return Ok(PublishedAdd { publication: catalogue.publish(draft).await?, warning: None, note: None });
        };
        // An unchanged folder replaces nothing, so it need not ask.
        if self.must_ask && self.previous.as_ref().is_none_or(|previous| previous.root != draft.root) {
            services.catch_up.refresh(&name).await;
        }
        let before = catalogue.named(&name);
        let publication = catalogue.publish(PublicationDraft { parent: self.parent.clone(), ..draft }).await?;
        if let Some(folder) = &self.folder {
            folder_base::remember(catalogue, &name, folder, &BaseVersion::of(&publication)).await;
        }
        let after = catalogue.named(&name);
        let current = after.timeline_of(&publication).filter(|line| line.is_active()).map(Timeline::current);
        let warning = current.filter(|current| current.root != publication.root).map(|current| {
            format!(
                "{name} still gives {}, whose changes this copy lacks. This copy is kept as {}. To make it the \
                 current one, add it with --replace.",
                exact_reference(services, current),
                exact_reference(services, &publication)
            )
        });
        Ok(PublishedAdd { note: self.note(services, &name, &before, &publication), publication, warning })
    }

    /// Says so if the add began a namesake, or replaced a version of this machine that the folder never had.
    fn note(&self, services: &Services, name: &str, before: &SharedName, added: &Publication) -> Option<String> {
        let Some(line) = before.timeline_of(added) else {
            let other = before.offered().into_iter().map(Timeline::current).find(|other| other.root != added.root)?;
            let [other, own] = [other, added].map(|of| services.inspect.machine_in_reference(&of.publisher));
            return Some(format!(
                "there is also {other}/{name}, so this one is {own}/{name}; --replace makes them one"
            ));
        };
        let VersionParent::Folder(base) = &self.parent else { return None };
        let replaced =
            line.heads().find(|head| added.continues(head) && ![base.root, added.root].contains(&head.root))?;
        Some(format!("this replaces {}, which did not come from this path", exact_reference(services, replaced)))
    }
}

/// Identifies a folder or file without blocking the runtime, because its disk may be slow.
pub async fn identify(path: &Path) -> Option<FolderId> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || folder_base::identify(&path)).await.ok()?
}

/// Reports that a client which writes the files of a `get` itself has written a whole version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RememberRequest {
    /// The name that was written.
    pub name: String,
    /// The version, as the daemon encoded it.
    pub base: Vec<u8>,
    /// Where it was written.
    pub folder: FolderId,
}

impl ApiCommand for RememberRequest {
    const PATH: &'static str = "remember";
    const LOCAL_ONLY: bool = true;
    type Answer = ();

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<()> {
        async move {
            let base = BaseVersion::from_bytes(&self.base).ok_or_else(|| Error::usage("The version cannot be read"))?;
            folder_base::remember(&node.services().catalogue, &self.name, &self.folder, &base).await;
            Ok(item_stream([]))
        }
        .boxed()
    }
}
