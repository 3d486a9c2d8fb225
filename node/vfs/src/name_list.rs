//! The list of all names. A new or wiped machine must not take the part that has arrived for the whole.

use std::time::Duration;

use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::names::catalogue::FirstCatalogueSync;
use p2p_node_store::StoreError;
use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;
use tokio::time::timeout;

use crate::{Fs, FsError, Result};

/// How long a newcomer's reader waits for names that keep arriving: as long as a catch-up may take. One with a silent
/// peer fails within a minute, which ends the wait.
const FIRST_NAMES_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a machine that has just joined waits for its first peer before it refuses to create a name.
const FIRST_PEER_TIMEOUT: Duration = Duration::from_secs(30);

impl FsError {
    /// Returns the error of a machine that has not yet received all names.
    pub fn missing_names() -> Self {
        Self::Unanswered("the whole list of folders".to_owned())
    }
}

impl Fs {
    /// Streams the current version of every name and of all unnamed content. If
    /// [`check_first_names`](Self::check_first_names) fails, its error follows the names that have arrived.
    #[boxed]
    pub async fn names(&self) -> BoxStream<'static, Result<Publication>> {
        let gap = self.check_first_names().await.err();
        self.prepare_listing().await;
        self.list_ending_in(gap)
    }

    /// Like [`names`](Self::names), for a reader that shows no CID or version number and must miss no name.
    #[boxed]
    pub async fn all_names(&self) -> BoxStream<'static, Result<Publication>> {
        self.deps.inspect.wait_for_catalogue().await;
        self.list_ending_in(self.check_first_names().await.err())
    }

    /// Like [`names`](Self::names), for a reader that concludes nothing from the absence of another machine's name.
    #[boxed]
    pub async fn known_names(&self) -> BoxStream<'static, Result<Publication, StoreError>> {
        self.await_first_names().await;
        self.prepare_listing().await;
        self.deps.catalogue.list()
    }

    fn list_ending_in(&self, gap: Option<FsError>) -> BoxStream<'static, Result<Publication>> {
        self.deps.catalogue.list().err_into().chain(stream::iter(gap.map(Err))).boxed()
    }

    /// Says whether a list of the names is all there is, as far as any peer has told.
    ///
    /// # Errors
    /// Fails on a machine that has just joined, if its first catch-up has broken off or is still running.
    #[boxed]
    pub async fn check_first_names(&self) -> Result<()> {
        match self.first_catalogue_sync().await {
            FirstCatalogueSync::Begun => Err(FsError::missing_names()),
            // It may be the only machine that is left.
            FirstCatalogueSync::NoPeer | FirstCatalogueSync::Finished => Ok(()),
        }
    }

    /// Returns whether this machine has joined a private network, and has never received its catalogue.
    pub fn is_joining(&self) -> bool {
        self.shares_names() && *self.deps.catalogue_sync.joining().borrow()
    }

    /// Waits until a machine that [is joining](Self::is_joining) has the catalogue.
    ///
    /// # Errors
    /// [`FsError::Joining`] if that does not arrive.
    #[boxed]
    pub async fn check_joined(&self) -> Result<()> {
        if self.is_joining() {
            let mut joining = self.deps.catalogue_sync.joining();
            let _may_be_running = timeout(FIRST_PEER_TIMEOUT, joining.wait_for(|is_joining| !is_joining)).await.is_ok();
        }
        if self.is_joining() {
            self.deps.catalogue.caught_up_within(FIRST_NAMES_TIMEOUT).await;
        }
        if self.is_joining() { Err(FsError::Joining) } else { Ok(()) }
    }

    /// Waits for a newcomer's first names, and returns how far it has come. Any other machine has finished.
    pub(crate) async fn first_catalogue_sync(&self) -> FirstCatalogueSync {
        self.await_first_names().await;
        if self.is_newcomer() { self.deps.catalogue.first_catalogue_sync().await } else { FirstCatalogueSync::Finished }
    }

    /// A machine that has just joined would show a part of the names, or an old version, as all there is.
    pub(crate) async fn await_first_names(&self) {
        if self.is_newcomer() && !self.has_caught_up().await {
            self.deps.catalogue.caught_up_within(FIRST_NAMES_TIMEOUT).await;
        }
    }

    fn is_newcomer(&self) -> bool {
        self.shares_names() && !self.deps.catalogue_sync.is_complete()
    }
}
