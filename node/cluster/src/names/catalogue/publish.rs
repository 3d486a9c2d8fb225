//! Publishes new versions and removals of this node's catalogue entries.
//!
//! A publication is signed, written to the local log, merged into the catalogue and then gossiped to peers.

use std::time::Duration;

use p2p_node_store::StoreError;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{
        ContentKind, DirectoryCopy, EntryKey, Lineage, MAX_TIME_MILLISECONDS, NextVersion, Publication, VersionParent,
        floor_of as floor, label_from,
    },
    manifest::ChunkListing,
    seal::WrappedKey,
};

use super::{
    Catalogue, CataloguePublisher,
    ledger::{Ledger, PublishDecision},
};

/// The content and options that an add publishes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicationDraft {
    /// The name to publish under, or `None` for unnamed content. Checked with [`p2p_protocol::catalogue::check_name`].
    pub name: Option<String>,
    /// The file name. Characters that are invalid in a label are replaced.
    pub label: String,
    /// Root of the DAG.
    pub root: Cid,
    /// Root of the attribute tree (owners, hard links and extended attributes), if there is one.
    pub attributes: Option<Cid>,
    /// Whether the attribute tree also holds the state of a two-way folder.
    pub has_state: bool,
    /// Kind of the root.
    pub kind: ContentKind,
    /// Content size in bytes.
    pub size: u64,
    /// The desired number of replicas of each chunk.
    pub replicas: u8,
    /// Number of distinct chunks.
    pub chunks: u64,
    /// The chunk list, inline or as a manifest.
    pub listing: ChunkListing,
    /// Number of versions to keep, including this version (0: all). An unnamed entry keeps one.
    pub keep: u64,
    /// The content key, wrapped for the network's members.
    pub wrapped_key: Option<WrappedKey>,
    /// The version from which the content was derived. It determines which existing versions the new version
    /// supersedes.
    pub parent: VersionParent,
}

/// An error from publishing.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PublishError {
    /// This node has reached the catalogue's per-publisher limit.
    #[error("this machine has published {0} versions, which is the catalogue's limit for one machine")]
    QuotaExceeded(usize),
    /// The publication cannot be signed.
    #[error("cannot publish {what}: {why}")]
    Invalid {
        /// The publication's name or label.
        what: String,
        /// The cause.
        why: String,
    },
    /// The entry or version does not exist.
    #[error("that name or version no longer exists")]
    NotFound,
    /// The version that was edited is no longer a head, because it was superseded or removed in the meantime.
    #[error("{0} was changed or removed in the meantime")]
    Outdated(String),
    /// The entry to restore was not removed.
    #[error("{0} was not removed")]
    NotRemoved(String),
    /// Another machine has a copy of the data directory and continues with its identity.
    #[error(
        "This machine cannot add files: its data directory is a copy, and another running machine has the same \
         identity"
    )]
    DuplicateIdentity,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl PublishError {
    pub(super) fn invalid(publication: &Publication, why: String) -> Self {
        Self::Invalid { what: name_or_label(publication), why }
    }
}

type Result<T, E = PublishError> = std::result::Result<T, E>;

impl Catalogue {
    /// Checks that another version of a name, or an unnamed entry, would fit, so that a caller can fail before
    /// expensive work.
    ///
    /// # Errors
    ///
    /// [`PublishError::QuotaExceeded`] if it would not fit.
    pub fn check_quota(&self, name: Option<&str>, keep: u64) -> Result<()> {
        if self.ledger.is_publishing_disabled() {
            return Err(PublishError::DuplicateIdentity);
        }
        let (local, map) = (self.ledger.local(), self.ledger.map());
        // The key of an unnamed entry depends on its root, which is not known yet, so any unused key serves for the
        // check.
        let key = EntryKey::named(&local, name.unwrap_or(""));
        let version = map.current(&local, &key).unwrap_or(0).saturating_add(1);
        if map.fits_quota(&local, &key, version, floor(version, keep, map.floor(&local, &key))) {
            Ok(())
        } else {
            Err(PublishError::QuotaExceeded(map.limits().entries_per_publisher))
        }
    }

    /// Returns whether `version` has this node's identity, although another copy of the data directory wrote it.
    pub fn is_of_other_copy(&self, version: &Publication) -> bool {
        self.ledger.written_by(version) == DirectoryCopy::Other
    }

    /// Removes the entry `key` of a locked-out machine. Any member may do so.
    ///
    /// # Errors
    ///
    /// [`PublishError::NotFound`] if the entry does not exist or its publisher is not locked out; otherwise as
    /// [`publish`](CataloguePublisher::publish).
    #[boxed]
    pub(crate) async fn remove_on_behalf(&self, publisher: PeerId, key: EntryKey) -> Result<Publication> {
        let removal = removal_of(self.ledger.with_map(|map, stored| map.get(&publisher, &key, stored)))?;
        let ledger = self.ledger.clone();
        self.run_to_completion(async move { ledger.publish_on_behalf(removal).await }).await
    }

    /// Waits for the first catalogue sync with the connected peers. The data directory may have been restored from an
    /// older copy, in which case the peers have publications of this node that it lacks.
    pub async fn wait_for_first_catalogue_sync(&self) {
        if !self.ledger.has_compared(Duration::ZERO).await {
            self.caught_up().await;
        }
    }

    /// Runs `publishing` in its own task, because it must not be cancelled between the log write and the merge.
    pub(super) async fn run_to_completion<T: Send + 'static>(
        &self,
        publishing: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let published = self.workers.graceful_task(publishing).await;
        published.ok().flatten().unwrap_or(Err(StoreError::Closed.into()))
    }
}

impl CataloguePublisher {
    /// Signs a publication, stores it durably and gossips it. Unchanged content creates no new version, unless `keep`
    /// drops an earlier version.
    ///
    /// The version number is one more than the highest known for that name or root, from the log or from peers. Once
    /// started, the operation completes even if the caller is cancelled.
    ///
    /// # Errors
    ///
    /// [`PublishError::QuotaExceeded`] at the per-publisher limit, [`PublishError::Invalid`] for an invalid name or
    /// replica count, or a store error.
    #[boxed]
    pub async fn publish(&self, draft: PublicationDraft) -> Result<Publication> {
        self.publish_marked(draft, Lineage::default(), now_milliseconds()).await
    }

    /// Like [`publish`](Self::publish), but with an explicit timestamp and with the [fields](Lineage::own_part) of
    /// `lineage` that do not refer to other publishers' versions.
    #[boxed]
    pub async fn publish_marked(
        &self,
        draft: PublicationDraft,
        lineage: Lineage,
        time_milliseconds: u64,
    ) -> Result<Publication> {
        self.wait_for_first_catalogue_sync().await;
        let (local, keep) = (self.ledger.local(), if draft.name.is_some() { draft.keep } else { 1 });
        let (parent, ledger) = (draft.parent.clone(), self.ledger.clone());
        let lineage = Lineage { attributes: draft.attributes, has_state: draft.has_state, ..lineage };
        let content = Publication { lineage, time_milliseconds, ..draft.into_publication(local) };
        self.run_to_completion(async move {
            ledger.publish((content.key(), keep), |_| next_version(&ledger, content, &parent, keep)).await
        })
        .await
    }

    /// Removes this node's entry `key` by publishing a removal, which is stored and gossiped like any version.
    ///
    /// # Errors
    ///
    /// [`PublishError::NotFound`] if the entry does not exist; otherwise as [`publish`](Self::publish).
    #[boxed]
    pub async fn remove(&self, key: EntryKey) -> Result<Publication> {
        self.wait_for_first_catalogue_sync().await;
        let ledger = self.ledger.clone();
        let next = |current| removal_of(current).map(PublishDecision::Publish);
        let removal = self.run_to_completion(async move { ledger.publish((key, 0), next).await }).await?;
        self.drop_snapshots(&removal.subject()).await?;
        Ok(removal)
    }
}

fn next_version(ledger: &Ledger, content: Publication, parent: &VersionParent, keep: u64) -> Result<PublishDecision> {
    let mut name = ledger.read_writable(&content.subject());
    // Machines that add the same unnamed content publish independent entries, so only this node's entry is considered.
    // That changes once one of them removes the content, which gives a version a lineage.
    if content.name.is_none() && name.versions().all(|version| version.lineage.is_empty()) {
        name = ledger.read_own(&content.subject());
    }
    if let VersionParent::Edit(edited) | VersionParent::Rebase { onto: edited, .. } = parent
        && !name
            .active()
            .flat_map(|line| line.heads())
            .any(|head| head.version_key() == edited.version_key() && head.root == edited.root)
    {
        return Err(PublishError::Outdated(name_or_label(&content)));
    }
    let is_of_other_copy = |own: &Publication| ledger.written_by(own) == DirectoryCopy::Other;
    let parent = name.sparing_other_copies(content.publisher, parent.clone(), is_of_other_copy);
    match name.add(content.clone(), &parent, keep) {
        Some(NextVersion::New(next)) => Ok(PublishDecision::Publish(next)),
        Some(NextVersion::Unchanged(last)) => Ok(PublishDecision::Unchanged(last)),
        None => Err(no_number_left(&content)),
    }
}

impl PublicationDraft {
    /// Returns the draft that publishes the content of `version` again, keeping `keep` versions.
    pub fn repeating(version: &Publication, keep: u64) -> Self {
        let Publication { name, label, root, kind, size, replicas, chunks, listing, wrapped_key, .. } = version.clone();
        let (attributes, parent) = (version.lineage.attributes, VersionParent::Unknown);
        let has_state = version.lineage.has_state;
        Self {
            name,
            label,
            root,
            attributes,
            has_state,
            kind,
            size,
            replicas,
            chunks,
            listing,
            keep,
            wrapped_key,
            parent,
        }
    }

    /// Converts the draft to a publication. The caller sets the version and floor.
    pub(super) fn into_publication(self, publisher: PeerId) -> Publication {
        Publication {
            publisher,
            label: label_from(&self.label, self.name.as_deref().unwrap_or(&self.root.to_string())),
            name: self.name,
            root: self.root,
            kind: self.kind,
            size: self.size,
            replicas: self.replicas,
            chunks: self.chunks,
            listing: self.listing,
            version: 0,
            floor: 0,
            time_milliseconds: now_milliseconds(),
            removed: false,
            wrapped_key: self.wrapped_key,
            lineage: Lineage::default(),
        }
    }
}

/// Returns the publication that removes `current`, which must exist and must not be a removal itself.
pub(super) fn removal_of(current: Option<Publication>) -> Result<Publication> {
    let current = current.filter(|current| !current.removed).ok_or(PublishError::NotFound)?;
    let version = current.version.checked_add(1).ok_or_else(|| no_number_left(&current))?;
    let time_milliseconds = now_milliseconds();
    Ok(Publication { version, floor: version, time_milliseconds, removed: true, ..current })
}

/// Returns the Unix time in milliseconds, clamped to the representable years 1970 to 9999.
pub fn now_milliseconds() -> u64 {
    let now = crate::date::since_epoch().as_millis();
    u64::try_from(now).unwrap_or(u64::MAX).min(MAX_TIME_MILLISECONDS)
}

fn no_number_left(publication: &Publication) -> PublishError {
    PublishError::invalid(publication, "it has reached the highest version number".to_owned())
}

pub(super) fn name_or_label(publication: &Publication) -> String {
    publication.name.as_ref().unwrap_or(&publication.label).clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_keeps_the_requested_versions_and_never_decreases() {
        for (version, keep, current_floor, expected) in [
            (1, 10, 0, 1),
            (10, 10, 1, 1),
            (11, 10, 1, 2),
            (11, 1, 1, 11),
            (11, 0, 1, 1),
            (11, 0, 7, 7),
            (11, 10, 9, 9),
            (u64::MAX, 2, 0, u64::MAX - 1),
            (3, u64::MAX, 0, 1),
        ] {
            assert_eq!(floor(version, keep, current_floor), expected, "{version} {keep} {current_floor}");
        }
    }
}
