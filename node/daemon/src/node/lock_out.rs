//! Law 25: a lock-out ends what the machine knew. Its browser and its programs may have any member's token.
//!
//! The token is saved in one file with the machines that were excluded when it was made. So a machine that hears of a
//! lock-out late, or is killed right after it has, finds the difference and replaces the token once.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_util::{
    boxed, lock,
    worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan, changed},
};
use p2p_protocol::admission::Membership;
use tokio::{sync::watch, task::spawn_blocking};

use super::{LocalNode, WeakNode};
use crate::{
    error::{Error, Result},
    identity::{web, web::LockOutRecord},
    messages::listed,
    report::NoticeLine,
};

/// The dashboard is closed until a new token is saved, so a disk that has room again is noticed soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Between searches of the catalogue, once the lock-out's notice is dismissed.
const LATE_SEARCH_INTERVAL: Duration = Duration::from_secs(120);
/// Searches of the catalogue take one part in so many of the time.
const SEARCH_FACTOR: u32 = 1000;
/// More would not fit into an alert.
const MAX_NAMED_LOGINS: usize = 3;

/// What a node knows of the lock-outs that its token has outlasted.
#[derive(Default, Debug)]
pub(super) struct LockOutState {
    /// As on the disk, which the status must not wait for. `None` until the network's earlier rotations are known.
    record: Mutex<Option<LockOutRecord>>,
    /// Why the new token is not saved.
    failure: Mutex<Option<String>>,
    /// The references of the saves that the lock-outs keep out of the current versions, by their roots.
    set_aside: Mutex<BTreeMap<String, String>>,
    /// Held from reading the record to saving it.
    turn: Mutex<()>,
}

fn excluded_ids(membership: &Membership) -> BTreeSet<String> {
    membership.excluded_peers().iter().map(ToString::to_string).collect()
}

/// Begins the record. Lock-outs from before an upgrade, or before this machine has joined, replace no token. Blocks.
fn first_record(directory: &Path, membership: &Membership, is_upgrade: bool) -> Option<LockOutRecord> {
    if !membership.is_private() || membership.lacks_rotations() {
        return None;
    }
    let network = membership.id().to_owned();
    let excluded = excluded_ids(membership);
    let earlier = web::load(directory).ok().flatten().and_then(|web| web.lock_outs);
    let has_old_token = is_upgrade && !excluded.is_empty() || earlier.is_some_and(|earlier| earlier.has_old_token);
    let record = LockOutRecord { network, excluded, unseen: Vec::new(), has_old_token, seen_saves: None };
    if let Err(error) = web::save_lock_outs(directory, record.clone()) {
        tracing::warn!(%error, "cannot save which machines are locked out");
    }
    Some(record)
}

/// Notes that the machines of the network which a stopped node leaves may know its token. Blocks.
pub(super) fn note_move(directory: &Path) {
    if let Some(record) = web::load(directory).ok().flatten().and_then(|web| web.lock_outs)
        && let Err(error) = web::save_lock_outs(directory, LockOutRecord { has_old_token: true, ..record })
    {
        tracing::warn!(%error, "the machines of the old network may know the dashboard's token");
    }
}

impl LockOutState {
    /// Must precede the network's start, whose first connection may bring a lock-out.
    pub(super) async fn open(directory: &Path, membership: &Membership) -> Self {
        let directory = directory.to_owned();
        let membership = membership.clone();
        let record = spawn_blocking(move || {
            // A file that cannot be read is not written either, and no dashboard starts with it.
            let saved = web::load(&directory).ok().flatten().map(|web| web.lock_outs);
            let is_upgrade = saved == Some(None);
            let saved = saved.flatten().filter(|saved| saved.network == membership.id());
            saved.or_else(|| first_record(&directory, &membership, is_upgrade))
        });
        Self { record: Mutex::new(record.await.ok().flatten()), ..Self::default() }
    }

    fn covers(&self, membership: &Membership) -> bool {
        lock(&self.record).as_ref().is_some_and(|record| record.excluded.is_superset(&excluded_ids(membership)))
    }
}

impl LocalNode {
    /// Replaces the token if a machine was locked out since it was made. A front awaits this between reading the join
    /// code and showing it, because the new key arrives a moment before the old token ends.
    #[boxed]
    pub async fn apply_lock_outs(&self) {
        let membership = self.membership();
        if membership.is_private() && !self.inner.lock_outs.covers(&membership) {
            let node = self.clone();
            let _panic_is_logged = spawn_blocking(move || node.end_token(&membership)).await;
        }
    }

    /// Blocks.
    fn end_token(&self, membership: &Membership) {
        let state = &self.inner.lock_outs;
        let _turn = lock(&state.turn);
        if state.covers(membership) {
            return;
        }
        let Some(mut record) = lock(&state.record).clone() else {
            let first = first_record(self.data_dir(), membership, false);
            *lock(&state.record) = first;
            return;
        };
        for peer in membership.excluded_peers() {
            if record.excluded.insert(peer.to_string()) {
                record.unseen.push(self.services().locate.display_name(&peer));
            }
        }
        record.has_old_token = false;
        record.seen_saves.get_or_insert_default();
        let saved = web::end_token(self.data_dir(), self.replaced_access(), record.clone());
        // The old token may have asked for a code, which no list shows.
        self.logins().end_codes();
        if saved.is_ok() {
            tracing::info!("a machine was locked out, so the dashboard's token and its passwords were replaced");
            *lock(&state.record) = Some(record);
        }
        *lock(&state.failure) = saved.err().map(|why| why.to_string());
    }

    /// Returns whether a machine that is no longer in the network may know the token.
    pub(crate) fn has_old_token(&self) -> bool {
        let is_replaced = self.replaced_access().borrow().is_some();
        !is_replaced && lock(&self.inner.lock_outs.record).as_ref().is_some_and(|record| record.has_old_token)
    }

    /// Returns what a person is to know of the last lock-outs.
    pub(crate) fn lock_out_notice(&self) -> Option<NoticeLine> {
        let state = &self.inner.lock_outs;
        let here = || self.services().locate.display_name(&self.fs().local());
        if let Some(why) = &*lock(&state.failure) {
            let here = here();
            let message =
                format!("After a lock-out, the dashboard on {here} is unavailable until its new token is saved: {why}");
            return Some(NoticeLine { kind: "token_unsaved".to_owned(), name: String::new(), message });
        }
        let unseen = lock(&state.record).as_ref()?.unseen.clone();
        if unseen.is_empty() {
            return None;
        }
        let name = listed(unseen);
        let here = here();
        let message = format!(
            "After the lock-out of {name}, {here} has a new dashboard link and new passwords for the drive and restic{}",
            self.staying_logins()
        );
        Some(NoticeLine { kind: "locked_out".to_owned(), name, message })
    }

    /// Names the newest logins first, because a thief would have made those.
    fn staying_logins(&self) -> String {
        let mut logins = self.logins().list();
        if logins.is_empty() {
            return String::new();
        }
        logins.sort_by(|a, b| b.created.cmp(&a.created));
        let newest = logins.iter().take(MAX_NAMED_LOGINS);
        let mut named = Vec::from_iter(newest.map(|login| format!("{} (created {:.10})", login.label, login.created)));
        if logins.len() > named.len() {
            named.push(format!("{} more", logins.len() - named.len()));
        }
        format!(". These devices stay logged in: {}", named.join(", "))
    }

    /// Returns the saves of locked-out machines that had not reached the machine which locked them out, and that
    /// no person has seen.
    pub(crate) fn set_aside_saves(&self) -> Vec<String> {
        let state = &self.inner.lock_outs;
        let seen = lock(&state.record).as_ref().and_then(|record| record.seen_saves.clone()).unwrap_or_default();
        lock(&state.set_aside).iter().filter(|(root, _)| !seen.contains(*root)).map(|(_, save)| save.clone()).collect()
    }

    /// Ends the notice and returns it, unless the new token is still to be saved.
    pub(crate) async fn dismiss_lock_outs(&self) -> Result<Option<NoticeLine>> {
        if self.lock_out_notice().is_none() && !self.has_old_token() && self.set_aside_saves().is_empty() {
            return Ok(None);
        }
        let node = self.clone();
        let dismiss = move || {
            let state = &node.inner.lock_outs;
            let _turn = lock(&state.turn);
            let has_failed = lock(&state.failure).is_some();
            let Some(mut record) = lock(&state.record).clone().filter(|_| !has_failed) else { return Ok(None) };
            let notice = node.lock_out_notice();
            record.unseen.clear();
            if let Some(seen) = &mut record.seen_saves {
                seen.extend(lock(&state.set_aside).keys().cloned());
            }
            record.has_old_token = false;
            web::save_lock_outs(node.data_dir(), record.clone())?;
            *lock(&state.record) = Some(record);
            Ok(notice)
        };
        spawn_blocking(dismiss).await.map_err(|why| Error::failed(format!("The notice was not dismissed: {why}")))?
    }
}

/// Applies the lock-outs that other machines tell of.
pub(super) fn follow_keys(node: &LocalNode) {
    let worker = LockOutWorker { node: node.downgrade(), keys: node.inner.keyring.changes() };
    node.tasks().drive(WorkerPlan::periodic("lock-outs", RETRY_INTERVAL), worker);
}

struct LockOutWorker {
    node: WeakNode,
    keys: watch::Receiver<Arc<Membership>>,
}

impl Worker for LockOutWorker {
    async fn round(&mut self) -> RoundOutcome {
        let Some(node) = self.node.upgrade() else { return Ok(NextRound::Never) };
        node.apply_lock_outs().await;
        let next = search_set_aside(&node).await;
        match &*lock(&node.inner.lock_outs.failure) {
            Some(why) => Err(Setback::new(SetbackKind::Reported, why)),
            None => Ok(next),
        }
    }

    async fn woken(&mut self) {
        changed(&mut self.keys).await;
    }
}

/// Saves that are set aside can arrive at any time, with a machine that was away.
async fn search_set_aside(node: &LocalNode) -> NextRound {
    if lock(&node.inner.lock_outs.record).as_ref().is_none_or(|record| record.seen_saves.is_none()) {
        return NextRound::WhenWoken;
    }
    let began = tokio::time::Instant::now();
    if let Ok(found) = node.services().catalogue.set_aside_by_exclusion().await {
        let references = found.iter().map(|save| (save.root.to_string(), node.fs().exact_reference(save))).collect();
        *lock(&node.inner.lock_outs.set_aside) = references;
    }
    let interval = if node.lock_out_notice().is_some() { RETRY_INTERVAL } else { LATE_SEARCH_INTERVAL };
    NextRound::After(interval.max(began.elapsed() * SEARCH_FACTOR))
}
