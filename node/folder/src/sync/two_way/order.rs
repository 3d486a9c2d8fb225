//! Says what a round of two-way sync is asked to do.

use std::collections::HashSet;

use p2p_node_content::scanner::HoldCause;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{CopyWait, trees::TreePath, two_way::TwoWayWishes};
use tokio::sync::watch;

use super::backlog::BacklogBatch;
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

/// Who waits for a round, which decides what it does with files that are being written.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum OrderKind {
    /// A command waits for the round, which saves each file in its current state.
    #[default]
    Command,
    /// Like `Command`, but the round receives nothing.
    SendOnly,
    /// Nobody waits, so the round postpones half-written files.
    Background,
    /// Like `Background`, but programs were still writing when the round became due. It postpones their files too.
    Hurried,
}

impl OrderKind {
    pub(crate) fn is_background(self) -> bool {
        matches!(self, Self::Background | Self::Hurried)
    }
}

/// The parameters of a two-way sync round.
#[derive(Default, Debug)]
pub(crate) struct TwoWayOrder {
    pub(crate) changed: ChangedPaths,
    /// If set, the round examines only this batch, and leaves `changed` to a later round.
    pub(crate) batch: Option<BacklogBatch>,
    /// The files that may have changed although their stamps have not.
    pub(crate) closed: HashSet<TreePath>,
    pub(crate) kind: OrderKind,
    pub(crate) wishes: TwoWayWishes,
    pub(crate) answer: Option<UserAnswer>,
    /// Whether an inventory is created for a folder that has none. `has_consent` says whether that folder may then
    /// differ from the stored name.
    pub(crate) may_begin: bool,
    pub(crate) has_consent: bool,
    pub(crate) progress: watch::Sender<JobProgress>,
}

impl TwoWayOrder {
    /// Returns the parameters of a round that no command waits for.
    pub(crate) fn background() -> Self {
        let wishes = TwoWayWishes { wait: CopyWait::BACKGROUND, ..TwoWayWishes::default() };
        Self { wishes, kind: OrderKind::Background, ..Self::default() }
    }
}

impl From<DueChanges> for TwoWayOrder {
    fn from(due: DueChanges) -> Self {
        let kind = if due.is_hurried { OrderKind::Hurried } else { OrderKind::Background };
        Self { changed: due.paths, closed: due.closed, kind, ..Self::background() }
    }
}
