//! Path locks (*turns*), which keep a path from changing while a request about it is sent to the daemon.
//!
//! A call takes a shared lock (`used`) on an inode and its ancestors. A call that moves, deletes or saves an inode
//! takes an exclusive lock (`alone`) on it. A call acquires all of its locks at once and holds none while it waits, so
//! a slow call only delays changes to its own path.

use std::sync::Arc;

use super::{MountState, MountedTree};
use crate::InodeId;

/// An inode, or the entry of a directory whether it exists or not.
#[derive(Clone, Copy, Debug)]
pub(super) enum MountPlace<'a> {
    Inode(InodeId),
    Entry(InodeId, &'a str),
}

#[derive(Default, Debug)]
pub(super) struct TurnClaim {
    used: Vec<InodeId>,
    alone: Vec<InodeId>,
}

/// A guard that holds path locks until it is dropped. It must not be dropped while the state's mutex is held.
pub(super) struct PathTurn<'a>(&'a MountedTree, Arc<TurnClaim>);

impl TurnClaim {
    fn new(state: &MountState, places: &[MountPlace], is_alone: bool) -> Self {
        let mut claim = Self::default();
        for place in places {
            let (own, nearest) = match *place {
                MountPlace::Inode(id) => (Some(id), id),
                MountPlace::Entry(parent, name) => (state.inodes.child(parent, name), parent),
            };
            claim.used.extend(state.inodes.ancestry(own.unwrap_or(nearest)));
            claim.alone.extend(own.filter(|_| is_alone));
        }
        claim
    }

    fn excludes(&self, other: &Self) -> bool {
        self.alone.iter().any(|id| other.used.contains(id))
    }
}

impl MountedTree {
    pub(super) async fn turn_to_use(&self, place: MountPlace<'_>) -> PathTurn<'_> {
        self.turn(&[place], false).await
    }

    pub(super) async fn turn_alone(&self, places: &[MountPlace<'_>]) -> PathTurn<'_> {
        self.turn(places, true).await
    }

    async fn turn(&self, places: &[MountPlace<'_>], is_alone: bool) -> PathTurn<'_> {
        loop {
            let ended = self.turn_ended.notified();
            {
                let mut state = self.state();
                let claim = Arc::new(TurnClaim::new(&state, places, is_alone));
                if !state.turns.iter().any(|other| other.excludes(&claim) || claim.excludes(other)) {
                    state.turns.push(claim.clone());
                    return PathTurn(self, claim);
                }
            }
            ended.await;
        }
    }
}

impl Drop for PathTurn<'_> {
    fn drop(&mut self) {
        self.0.state().turns.retain(|claim| !Arc::ptr_eq(claim, &self.1));
        self.0.turn_ended.notify_waiters();
    }
}
