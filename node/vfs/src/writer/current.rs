//! Reads the newest state of names, which includes the writes that this machine has acknowledged.
//!
//! A view overlays those writes. A reference resolves to a CID, which only a published version has, so such reads
//! publish the writes first. If that fails, they read the last published version, and [`Writer::unpublished`] reports
//! the cause.

use std::{sync::atomic::Ordering, time::Duration};

use futures::{future::join_all, stream::BoxStream};
use p2p_node_content::inspect::ReadError;
use p2p_node_store::StoreError;
use p2p_node_util::{boxed, lock, plain_text::unicode_forms};
use p2p_protocol::catalogue::{Publication, Role, SharedName, WriterKind};
use tokio::time::{sleep_until, timeout};

use super::{Writer, volume::Volume};
use crate::{
    Result,
    error::FsError,
    names::{opening::EditableTree, view::View},
    trees::TreePath,
};

/// How long a reader waits for pending writes to be published. Publishing continues in the background afterwards.
pub(crate) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between the versions that listing all names forces from a journal. It is needed because the
/// dashboard lists the names again after each version.
const LISTING_INTERVAL: Duration = Duration::from_secs(2);

impl Writer {
    /// Returns the tree that a reference names, and the path in it, which need not exist. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the reference is not a head of a name that this node can continue, or if this node has no key.
    #[boxed]
    pub async fn resolve_tree(&self, reference: &str) -> Result<(EditableTree, TreePath)> {
        let inspect = &self.deps.inspect;
        self.prepare_read(reference, false).await?;
        let plain = inspect.disambiguate(reference).await?;
        if let Ok((version, _)) = inspect.find_version(&plain) {
            self.prepare_two_way(&version).await;
        }
        let (version, path) = match inspect.find_version(&plain) {
            Ok(found) => found,
            Err(why) => {
                return Err(match inspect.suggest_by_label(&plain, why).await {
                    ReadError::FreshRoot(_) | ReadError::OnlyLabel { .. } => FsError::Unnamed(reference.to_owned()),
                    why => why.into(),
                });
            }
        };
        if !self.names().may_change(&version) {
            let publishers = vec![self.names().machine_name(&version.publisher)];
            return Err(ReadError::OtherPublisher { reference: reference.to_owned(), publishers }.into());
        }
        let tree = self.names().open_version(self.names().follow(&version)?)?;
        // Look the reference up again to distinguish an explicit old version from a name that has just got a new one.
        if tree.head.root != version.root && inspect.find_version(&plain)?.0 == version {
            let machine = inspect.machine_in_reference(&tree.head.publisher);
            let newest = format!("{machine}/{}@{}", tree.name, tree.head.version);
            return Err(FsError::OldVersion { reference: reference.to_owned(), newest });
        }
        Ok((tree, path))
    }

    /// Returns the newest known state of a name, or an earlier version for `NAME@VERSION`. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the name is unknown or ambiguous, or its key is missing.
    #[boxed]
    pub async fn view(&self, name: &str) -> Result<View> {
        let volume = self.volume(name);
        let view = volume.view(&mut *volume.state.lock().await).await?;
        let is_behind =
            volume.is_unsettled.load(Ordering::Relaxed) && !self.names().others(&view.tree().head).is_empty();
        if !is_behind {
            return Ok(view);
        }
        drop(view);
        let behind = volume.clone();
        let rebase = async move { behind.rebase_if_behind(&mut *behind.publisher.lock().await).await };
        let _late = timeout(PUBLISH_TIMEOUT, self.deps.tasks.task(rebase)).await;
        volume.view(&mut *volume.state.lock().await).await
    }

    /// Like [`view`](Self::view), but first waits briefly for the heads of a two-way name to be merged, because each
    /// head lacks the others' files.
    ///
    /// # Errors
    /// As `view`.
    #[boxed]
    pub async fn merged_view(&self, name: &str) -> Result<View> {
        let head = self.view(name).await?.tree().head.clone();
        let _goes_on = timeout(PUBLISH_TIMEOUT, self.prepare_two_way(&head)).await;
        self.view(name).await
    }

    /// Publishes a name's journal, and returns the version that contains its writes. An edited folder has a root CID
    /// only once it is published.
    ///
    /// # Errors
    /// As [`view`](Self::view). Also fails if the journal cannot be published.
    #[boxed]
    pub async fn published(&self, name: &str) -> Result<EditableTree> {
        self.volume(name).publish().await?;
        Ok(self.view(name).await?.tree().clone())
    }

    /// Asks the peers for newer versions of a name, unless this machine is its writer. Cancel-safe.
    #[boxed]
    pub async fn refresh_name(&self, name: &str) {
        if self.own_writer(name).await.is_none() {
            self.names().refresh(&[name.to_owned()]).await;
        }
    }

    /// Returns the kind of writer with which this machine has claimed a name, if any. Unpublished writes count as a
    /// claim.
    pub(crate) async fn own_writer(&self, name: &str) -> Option<WriterKind> {
        let volume = self.volume(name);
        let mut state = volume.state.lock().await;
        let head = volume.update(&mut state).await.ok()?.head;
        state.journal.back().map(|entry| entry.kind).or(self.names().own_claim(&head).map(|own| own.kind))
    }

    /// Publishes this machine's pending writes to the name in `reference`. With `fresh`, also asks a quorum, so that
    /// the catalogue has every version of the name that was committed anywhere.
    pub(crate) async fn prepare_read(&self, reference: &str, fresh: bool) -> Result<(), ReadError> {
        self.names().await_first_names().await;
        if fresh {
            self.deps.inspect.fresh_read(reference).await?;
        }
        if !self.pending_volumes().is_empty()
            && let Ok((Publication { name: Some(name), .. }, _)) = self.names().find_version(reference)
        {
            self.publish_writes(&name).await;
        }
        Ok(())
    }

    /// Publishes this machine's pending writes to all names, except empty placeholders whose content is about to
    /// follow.
    pub(crate) async fn prepare_listing(&self) {
        let publish = |volume: Volume| async move {
            let last = volume.publisher.try_lock().ok().and_then(|publisher| Some(publisher.last.as_ref()?.1));
            if volume.state.lock().await.journal.is_empty() {
                return self.publish_writes(&volume.name).await;
            }
            if let Some(last) = last {
                sleep_until(last + LISTING_INTERVAL).await;
            }
            // Errors are ignored here, because the journal's publisher task reports them.
            let _late = timeout(PUBLISH_TIMEOUT, self.deps.tasks.task(volume.publish_due())).await;
        };
        join_all(self.pending_volumes().into_iter().map(publish)).await;
    }

    fn pending_volumes(&self) -> Vec<Volume> {
        let mut names: Vec<_> = lock(&self.shared.journals).keys().cloned().collect();
        let open = lock(&self.shared.volumes);
        names.extend(open.values().filter(|of| of.is_unsettled.load(Ordering::Relaxed)).map(|of| of.name.clone()));
        drop(open);
        names.sort_unstable();
        names.dedup();
        names.iter().map(|name| self.volume(name)).collect()
    }

    /// Publishes the journalled writes to `name`, and stops waiting after a timeout.
    #[boxed]
    pub async fn publish_writes(&self, name: &str) {
        let volume = self.volume(name);
        let has_journal = !volume.state.lock().await.journal.is_empty();
        let is_behind = || {
            let shared = self.deps.catalogue.writable(&volume.published_name());
            shared.active().any(|line| line.others().next().is_some())
        };
        if has_journal || volume.is_unsettled.load(Ordering::Relaxed) && is_behind() {
            let failure = match timeout(PUBLISH_TIMEOUT, volume.publish()).await {
                Ok(Ok(_)) => return,
                Ok(Err(why)) => why,
                Err(_) => FsError::Busy,
            };
            self.count_journal(&volume.name, &volume.state.lock().await.journal, Some(failure));
        }
    }

    /// Returns the versions and snapshots of a name, newest first. Fails if it is unknown or ambiguous.
    #[boxed]
    pub async fn list_versions(&self, reference: &str) -> Result<Vec<Publication>, ReadError> {
        self.prepare_read(reference, false).await?;
        let mut versions =
            self.names().find_after_catalogue_sync(reference, || self.deps.inspect.history(reference)).await?;
        versions.retain(|version| self.names().may_see(version));
        // Hide removals that only drop a machine's last version rather than removing the name.
        versions.retain(|version| version.role() != Role::HiddenRemoval);
        // Also hide a removal made on behalf of a locked-out or departed machine, if a later version exists.
        let highest = versions.iter().map(|version| version.version).max().unwrap_or(0);
        let catalogue = &self.deps.catalogue;
        let is_on_behalf = |old: &Publication| {
            catalogue.is_excluded(&old.publisher)
                || old.lineage.is_empty() && catalogue.member_list().departure(&old.publisher).is_some()
        };
        versions.retain(|old| !old.removed || old.version == highest || !is_on_behalf(old));
        Ok(versions)
    }

    /// Returns the current versions, in any Unicode form, that a whole tree under this name could continue. The peers
    /// are asked if there are none.
    #[boxed]
    pub(crate) async fn currents(&self, name: &str) -> Vec<Publication> {
        self.publish_writes(name).await;
        let currents = || -> Vec<_> {
            let names: Vec<_> = unicode_forms(name).iter().map(|form| self.names().writable(form)).collect();
            names.iter().flat_map(SharedName::active).map(|line| line.current().clone()).collect()
        };
        if currents().is_empty() {
            self.deps.inspect.wait_for_catalogue().await;
            self.deps.catalogue_sync.refresh(name).await;
        }
        currents()
    }

    /// Streams the current version of every name and of all unnamed content. If
    /// [`check_first_names`](crate::Names::check_first_names) fails, its error follows the names that have arrived.
    #[boxed]
    pub async fn list_names(&self) -> BoxStream<'static, Result<Publication>> {
        let gap = self.names().check_first_names().await.err();
        self.prepare_listing().await;
        self.names().list_ending_in(gap)
    }

    /// Like [`list_names`](Self::list_names), but does not report an incomplete list. For readers that draw no
    /// conclusion from the absence of another machine's name.
    #[boxed]
    pub async fn known_names(&self) -> BoxStream<'static, Result<Publication, StoreError>> {
        self.names().await_first_names().await;
        self.prepare_listing().await;
        self.deps.catalogue.list()
    }
}
