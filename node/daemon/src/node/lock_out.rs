//! Revokes the credentials that a locked-out machine may know. Its browser and programs may hold any member's dashboard
//! token, so every member replaces its own.
//!
//! The token is saved in the same file as the set of machines that were locked out when it was generated. A machine
//! that learns of a lock-out late, or is killed just after learning of it, sees that the sets differ and replaces the
//! token exactly once.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Mutex,
    time::Duration,
};

use p2p_node_util::{
    boxed, lock,
    worker::{NextRound, RoundOutcome, Setback, SetbackKind, WorkerPlan},
};
use p2p_protocol::admission::Membership;
use tokio::task::spawn_blocking;

use super::LocalNode;
use crate::{
    error::{Error, Result},
    identity::{web, web::LockOutRecord},
    messages::listed,
    report::NoticeLine,
};

/// The interval between attempts to save a new token. It is short because the dashboard is unavailable until the token
/// is saved.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The interval between catalogue searches for set-aside versions, once the lock-out's notice has been dismissed.
const LATE_SEARCH_INTERVAL: Duration = Duration::from_mins(2);
/// The pause after a catalogue search is at least this multiple of the search's duration.
const SEARCH_FACTOR: u32 = 1000;
/// The maximum number of logins named in the notice. More would not fit in an alert.
const MAX_NAMED_LOGINS: usize = 3;

/// The node's state of lock-outs: which ones its token accounts for, and what the user still has to be told.
#[derive(Default, Debug)]
pub(super) struct LockOutState {
    /// An in-memory copy of the saved record, so that the status need not wait for the disk. `None` until the network's
    /// earlier key rotations are known.
    record: Mutex<Option<LockOutRecord>>,
    /// The error that prevented the new token from being saved, if any.
    failure: Mutex<Option<String>>,
    /// The references of the locked-out machines' versions that were set aside instead of becoming current, by root
    /// CID.
    set_aside: Mutex<BTreeMap<String, String>>,
    /// Held from reading the record to saving it.
    turn: Mutex<()>,
}

fn excluded_ids(membership: &Membership) -> BTreeSet<String> {
    membership.excluded_peers().iter().map(ToString::to_string).collect()
}

/// Creates and saves the initial record. Lock-outs from before an upgrade, or from before this machine joined, do not
/// cause the token to be replaced. Performs blocking I/O.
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

/// Records, when a stopped node leaves a network, that the machines of that network may know its token. Performs
/// blocking I/O.
pub(super) fn note_move(directory: &Path) {
    if let Some(record) = web::load(directory).ok().flatten().and_then(|web| web.lock_outs)
        && let Err(error) = web::save_lock_outs(directory, LockOutRecord { has_old_token: true, ..record })
    {
        tracing::warn!(%error, "the machines of the old network may know the dashboard's token");
    }
}

impl LockOutState {
    /// Loads the lock-out state. Must be called before the network starts, because the first connection may deliver a
    /// lock-out.
    pub(super) async fn open(directory: &Path, membership: &Membership) -> Self {
        let directory = directory.to_owned();
        let membership = membership.clone();
        let record = spawn_blocking(move || {
            // Ignoring a read error is safe: an unreadable file is never overwritten, and the dashboard does not start
            // with it.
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
    /// Replaces the token if a machine has been locked out since the token was generated. A frontend must await this
    /// between reading the join code and showing it, because the new key arrives shortly before the old token is
    /// revoked.
    #[boxed]
    pub async fn apply_lock_outs(&self) {
        let membership = self.membership();
        if membership.is_private() && !self.inner.lock_outs.covers(&membership) {
            let node = self.clone();
            let _panic_is_logged = spawn_blocking(move || node.end_token(&membership)).await;
        }
    }

    /// Replaces the token, and records the lock-outs of `membership`. Performs blocking I/O.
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
        // Revoke pending login codes too. The old token may have been used to request one, and codes do not appear in
        // any list.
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

    /// Returns the notice that tells the user about recent lock-outs, if there is one.
    pub(crate) fn lock_out_notice(&self) -> Option<NoticeLine> {
        let state = &self.inner.lock_outs;
        let here = || self.services().locate.display_name(&self.fs().names().local());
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

    /// Lists the logins that remain valid after a lock-out, newest first, because those are the ones that a thief would
    /// have created.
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

    /// Returns the versions of locked-out machines that were set aside, because they had not reached the machine that
    /// performed the lock-out. Omits those that the user has dismissed.
    pub(crate) fn set_aside_saves(&self) -> Vec<String> {
        let state = &self.inner.lock_outs;
        let seen = lock(&state.record).as_ref().and_then(|record| record.seen_saves.clone()).unwrap_or_default();
        lock(&state.set_aside).iter().filter(|(root, _)| !seen.contains(*root)).map(|(_, save)| save.clone()).collect()
    }

    /// Dismisses the lock-out notice and returns it. Does nothing while the new token is still unsaved.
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

/// Starts the worker that applies lock-outs received from other machines.
pub(super) fn follow_keys(node: &LocalNode) {
    node.on_change(WorkerPlan::periodic("lock-outs", RETRY_INTERVAL), node.inner.keyring.changes(), follow_lock_outs);
}

async fn follow_lock_outs(node: LocalNode) -> RoundOutcome {
    node.apply_lock_outs().await;
    let next = search_set_aside(&node).await;
    match &*lock(&node.inner.lock_outs.failure) {
        Some(why) => Err(Setback::new(SetbackKind::Reported, why)),
        None => Ok(next),
    }
}

/// Searches the catalogue for set-aside versions, and returns when to search again. They can arrive at any time, when a
/// machine that was offline returns.
async fn search_set_aside(node: &LocalNode) -> NextRound {
    if lock(&node.inner.lock_outs.record).as_ref().is_none_or(|record| record.seen_saves.is_none()) {
        return NextRound::WhenWoken;
    }
    let began = tokio::time::Instant::now();
    if let Ok(found) = node.services().catalogue.set_aside_by_exclusion().await {
        let references =
            found.iter().map(|save| (save.root.to_string(), node.fs().names().exact_reference(save))).collect();
        *lock(&node.inner.lock_outs.set_aside) = references;
    }
    let interval = if node.lock_out_notice().is_some() { RETRY_INTERVAL } else { LATE_SEARCH_INTERVAL };
    NextRound::After(interval.max(began.elapsed() * SEARCH_FACTOR))
}
