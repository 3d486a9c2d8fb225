//! Says what a round of two-way sync is asked to do.

use std::{collections::HashSet, sync::Arc};

use p2p_node_content::scanner::HoldCause;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{CopyWait, tree::TreePath, two_way::TwoWayWishes};
use tokio::sync::watch;

use super::{backlog::BacklogBatch, overtake::transfer::LongTransfer};
use crate::sync::{changes::ChangedPaths, worker::DueChanges};

/// The user's answer to the question that the folder's status shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UserAnswer {
    /// The files that are missing from the disk are deleted on all machines.
    Delete,
    /// The files that are missing from the disk are fetched again.
    Undo,
    /// The folder continues to sync without waiting for the machines that are offline.
    GoOn,
    /// The entries that are excluded only by held patterns are sent. This covers those that the question with this
    /// cause is about.
    Send(HoldCause),
}

/// The parameters of a two-way sync round.
#[derive(Default, Debug)]
pub(crate) struct TwoWayOrder {
    pub(crate) changed: ChangedPaths,
    /// If set, the round examines only this batch, and leaves `changed` to a later round.
    pub(crate) batch: Option<BacklogBatch>,
    /// The files that may have changed although their stamps have not.
    pub(crate) closed: HashSet<TreePath>,
    /// Whether programs were still writing files when the round became due.
    pub(crate) is_hurried: bool,
    /// Whether the round runs without a command waiting for it. A command's round saves each file in its current state.
    pub(crate) is_background: bool,
    /// Whether the round only sends, and does not receive.
    pub(crate) only_sends: bool,
    pub(crate) wishes: TwoWayWishes,
    pub(crate) answer: Option<UserAnswer>,
    /// Whether a record is created for a folder that has none. `has_consent` says whether that folder may then differ
    /// from the stored name.
    pub(crate) may_begin: bool,
    pub(crate) has_consent: bool,
    pub(crate) progress: watch::Sender<JobProgress>,
    /// The long transfer of another round that this round overtakes. If set, this round handles only small changes.
    pub(crate) overtakes: Option<Arc<LongTransfer>>,
}

impl TwoWayOrder {
    /// Returns the parameters of a round that no command waits for.
    pub(crate) fn background() -> Self {
        let wishes = TwoWayWishes { wait: CopyWait::BACKGROUND, ..TwoWayWishes::default() };
        Self { wishes, is_background: true, ..Self::default() }
    }
}

impl From<DueChanges> for TwoWayOrder {
    fn from(due: DueChanges) -> Self {
        Self { changed: due.paths, closed: due.closed, is_hurried: due.is_hurried, ..Self::background() }
    }
}
