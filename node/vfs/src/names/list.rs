//! Lists all names, and ensures that a new or wiped machine does not present a partly received catalogue as complete.

use std::time::Duration;

use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::names::catalogue::FirstCatalogueSync;
use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;
use tokio::time::timeout;

use super::Names;
use crate::{Result, error::FsError};

/// How long a reader on a newly joined machine waits while names keep arriving. This is the longest that a catalogue
/// sync may take. A sync with an unresponsive peer fails within a minute, which ends the wait.
const FIRST_NAMES_TIMEOUT: Duration = Duration::from_mins(5);

/// How long a machine that has just joined waits for its first peer before it refuses to create a name.
const FIRST_PEER_TIMEOUT: Duration = Duration::from_secs(30);

impl FsError {
    /// Returns the error of a machine that has not yet received all names.
    pub fn missing_names() -> Self {
        Self::Unanswered("the whole list of folders".to_owned())
    }
}

impl Names {
    /// Streams the current version of every name and of all unnamed content, without publishing the journals first.
    /// For readers that show no CID or version number, but must not miss a name.
    #[boxed]
    pub async fn all_names(&self) -> BoxStream<'static, Result<Publication>> {
        self.deps.inspect.wait_for_catalogue().await;
        self.list_ending_in(self.check_first_names().await.err())
    }

    pub(crate) fn list_ending_in(&self, gap: Option<FsError>) -> BoxStream<'static, Result<Publication>> {
        self.deps.catalogue.list().err_into().chain(stream::iter(gap.map(Err))).boxed()
    }

    /// Checks that this machine's list of names is complete, as far as its peers have reported.
    ///
    /// # Errors
    /// Fails on a machine that has just joined, if its first catalogue sync was interrupted or is still running.
    #[boxed]
    pub async fn check_first_names(&self) -> Result<()> {
        match self.first_catalogue_sync().await {
            FirstCatalogueSync::Begun => Err(FsError::missing_names()),
            // Having no peer is not an error, because this may be the only machine left.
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
    /// [`FsError::Joining`] if the catalogue does not arrive in time.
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

    /// On a newly joined machine, waits for the first catalogue sync and returns its progress. On any other machine,
    /// returns `Finished`.
    pub(crate) async fn first_catalogue_sync(&self) -> FirstCatalogueSync {
        self.await_first_names().await;
        if self.is_newcomer() { self.deps.catalogue.first_catalogue_sync().await } else { FirstCatalogueSync::Finished }
    }

    /// On a newly joined machine, waits for the first catalogue sync. Without this, it would present a partial list of
    /// names, or an old version, as complete.
    pub(crate) async fn await_first_names(&self) {
        if self.is_newcomer() && !self.has_caught_up().await {
            self.deps.catalogue.caught_up_within(FIRST_NAMES_TIMEOUT).await;
        }
    }

    fn is_newcomer(&self) -> bool {
        self.shares_names() && !self.deps.catalogue_sync.is_complete()
    }
}
