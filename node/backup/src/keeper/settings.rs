//! Defines the record of a friend in `friends/NAME` of the data directory, and decides who may use the space.

use std::path::PathBuf;

use libp2p::PeerId;
use p2p_node_store::{LocalStateFile, RecordPurpose};
use p2p_protocol::admission::FriendTicket;
use serde::{Deserialize, Serialize};

use crate::friendship::{link::LinkSettings, messages::KeeperRefusal};

pub(crate) const FRIEND_FILE: LocalStateFile<FriendSettings> = LocalStateFile::indented_json(
    "friend.json",
    RecordPurpose {
        what: "a friend",
        loss: "ends that friendship until you offer the space again (the backup's files are not changed)",
    },
);
/// Describes the directory that contains all friends, for reporting it as unreadable.
pub(super) const ALL_FRIENDS: RecordPurpose =
    RecordPurpose { what: "its friends", loss: "ends those friendships until you offer the space again" };

/// The machine that has claimed a code.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupWriter {
    peer: String,
    /// The digest of the ticket in that code.
    ticket: String,
    pub(super) is_suspended: bool,
}

/// What this machine has offered to one friend. A relay uses only `link`. Dates are Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FriendSettings {
    pub(super) link: LinkSettings,
    /// The quota in bytes.
    pub(super) size: u64,
    /// The directory that the user chose. `None` is the default, which moves with the data directory.
    pub(super) directory: Option<PathBuf>,
    /// The digest of the ticket in the newest code, until a machine claims it.
    pub(super) unclaimed: Option<String>,
    pub(super) writer: Option<BackupWriter>,
    /// When so much had been deleted that freeing stopped. It stays set however the share changes afterwards, because
    /// the writer could lower the share by adding files.
    pub(super) alarm: Option<u64>,
    pub(super) dismissals: u64,
    /// The latest deletion whose file has been freed. No earlier state of the repository can be restored.
    pub(super) freed_until: u64,
}

impl FriendSettings {
    pub(super) fn new(link: LinkSettings) -> Self {
        Self {
            link,
            size: 0,
            directory: None,
            unclaimed: None,
            writer: None,
            alarm: None,
            dismissals: 0,
            freed_until: 0,
        }
    }

    /// Returns the machine that may write.
    pub(super) fn partner(&self) -> Option<PeerId> {
        self.writer.as_ref().filter(|writer| !writer.is_suspended)?.peer.parse().ok()
    }

    /// Returns the writer, even if it is suspended.
    pub(super) fn writer_id(&self) -> Option<PeerId> {
        self.writer.as_ref()?.peer.parse().ok()
    }

    /// Admits the holder of the writer's code or of the unclaimed one.
    pub(super) fn check_reader(&self, ticket: &FriendTicket) -> Result<(), KeeperRefusal> {
        let mut valid = self.unclaimed.iter().chain(self.writer.iter().map(|writer| &writer.ticket));
        if valid.any(|valid| *valid == ticket.digest()) { Ok(()) } else { Err(KeeperRefusal::UnknownCode) }
    }

    pub(super) fn check_writer(&self, peer: &PeerId) -> Result<(), KeeperRefusal> {
        match self.writer.as_ref().filter(|writer| writer.peer == peer.to_string()) {
            None => Err(KeeperRefusal::NotWriter),
            Some(BackupWriter { is_suspended: true, .. }) => Err(KeeperRefusal::Suspended),
            Some(_) => Ok(()),
        }
    }

    /// Makes `peer` the writer if `ticket` is unclaimed. The writer may repeat its claim.
    pub(super) fn claim(&mut self, peer: &PeerId, ticket: &FriendTicket) -> Result<(), KeeperRefusal> {
        self.check_reader(ticket)?;
        if let Some(ticket) = self.unclaimed.take_if(|unclaimed| *unclaimed == ticket.digest()) {
            self.writer = Some(BackupWriter { peer: peer.to_string(), ticket, is_suspended: false });
        }
        match self.check_writer(peer) {
            Err(KeeperRefusal::NotWriter) => Err(KeeperRefusal::CodeUsed),
            checked => checked,
        }
    }
}
