//! Tells whether every machine that may hold a copy is connected, so that a chunk which none of them has is lost.

use std::collections::BTreeSet;

use p2p_protocol::PeerId;

use super::locate::LocateService;
use crate::names::{catalogue::Catalogue, catalogue_sync::CatalogueSyncService};

/// Compares the connected machines with the members. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Attendance {
    locate: LocateService,
    catalogue: Catalogue,
    catalogue_sync: CatalogueSyncService,
}

impl Attendance {
    /// Creates a handle that asks these services.
    pub fn new(locate: LocateService, catalogue: Catalogue, catalogue_sync: CatalogueSyncService) -> Self {
        Self { locate, catalogue, catalogue_sync }
    }

    /// Returns whether every machine that may hold a copy is connected.
    pub fn is_all_connected(&self) -> bool {
        self.catalogue_sync.is_complete() && self.absent_members().is_empty()
    }

    /// Returns the machines that may hold a copy, and are not connected.
    pub fn absent_members(&self) -> Vec<PeerId> {
        let connected = self.locate.connected();
        let mut members = BTreeSet::from_iter(self.catalogue_sync.members());
        // A member drops out of the quorum after 30 days of silence, but its disk may still hold copies.
        members.extend(self.catalogue.member_list().current().dialled());
        members.retain(|member| !self.catalogue.is_excluded(member) && !connected.contains(member));
        Vec::from_iter(members)
    }
}
