//! The write-ahead journal, which holds writes that are acknowledged before they are published.
//!
//! Each write has its chunks and a [`record`] on this machine's disk, and views overlay it on the newest version. The
//! [`publish`] task turns the journal into a version, which claims the name for this machine. Until then, [`needs`]
//! protects the write's chunks from garbage collection. [`devices`] attributes each write to the device that made it.
//!
//! A machine that is restored from a backup applies the backup's journal again, which can bring back a deleted file.

pub(crate) mod devices;
mod needs;
mod publish;
pub mod record;
mod unsaved;

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
};

use futures::{future::maybe_done, poll};
use p2p_node_cluster::{copies::references::ReferenceTable, names::catalogue::now_milliseconds};
use p2p_node_content::inspect::ReadError;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::lock;
use p2p_protocol::{Cid, catalogue::WriterKind, replication::LocalTime};
use tokio::{task::coop::unconstrained, time::Instant};

pub(crate) use self::{
    devices::RecentPuts,
    record::{JournalEntry, load},
};
use super::{
    Writer,
    receipt::Receipt,
    two_way::repositories_in,
    volume::{Volume, VolumeState},
};
use crate::{
    Result,
    error::FsError,
    names::{login::LoginMark, opening::EditableTree},
    trees::{TreeEdit, TreePath},
};

/// Maximum number of unpublished writes per name, at about 400 bytes each. Only a very slow link can reach it.
const MAX_UNPUBLISHED: usize = 1 << 16;

/// A write that is about to be appended to the journal.
#[derive(Debug)]
pub(crate) struct JournalWrite {
    pub(crate) edits: Vec<TreeEdit>,
    /// See [`Transaction::has_read`](crate::writer::transaction::Transaction::has_read).
    pub(crate) read: Vec<(TreePath, Option<Cid>)>,
    pub(crate) step: WriteStep,
    pub(crate) login: Option<LoginMark>,
}

/// The role of a write within a program's save, which may take several writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteStep {
    /// The write only creates an empty file, whose content may follow.
    Placeholder,
    /// More writes may follow, after a network delay.
    Any,
    /// Any further write of the same save follows immediately.
    Last,
}

/// Summary of one name's journal.
#[derive(Clone, Debug)]
pub(crate) struct JournalTotals {
    /// The time of its oldest write.
    since: LocalTime,
    writes: u64,
    bytes: u64,
    /// Why the journal could not be published, if publishing failed.
    pub(crate) failure: Option<FsError>,
}

/// The writes that this machine has acknowledged, and that no other machine has yet.
#[derive(Clone, Default, Debug)]
pub struct UnpublishedWrites {
    /// Their number.
    pub writes: u64,
    /// The size of their files.
    pub bytes: u64,
    /// The names whose writes could not be published, each with the cause.
    pub stuck: BTreeMap<String, FsError>,
}

/// Protects the chunks of unpublished writes from an earlier run. Call it before garbage collection can start.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn protect_unpublished(store: &Store, references: &ReferenceTable) -> Result<(), StoreError> {
    references.set_oldest_waiting(load(store)?.iter().map(|entry| entry.time).min());
    Ok(())
}

impl Writer {
    /// Returns the totals of all journals.
    pub fn unpublished(&self) -> UnpublishedWrites {
        let mut all = UnpublishedWrites::default();
        for (name, totals) in lock(&self.shared.journals).iter() {
            all.writes += totals.writes;
            all.bytes = all.bytes.saturating_add(totals.bytes);
            all.stuck.extend(totals.failure.clone().map(|why| (name.clone(), why)));
        }
        all
    }

    /// Recomputes the totals of a name's journal, and updates the garbage collection protection for all journals.
    pub(crate) fn count_journal(&self, name: &str, journal: &VecDeque<JournalEntry>, failure: Option<FsError>) {
        let mut journals = lock(&self.shared.journals);
        let bytes = journal.iter().map(JournalEntry::bytes).fold(0, u64::saturating_add);
        match journal.iter().map(|entry| entry.time).min() {
            Some(since) => {
                journals.insert(name.to_owned(), JournalTotals { since, writes: journal.len() as u64, bytes, failure })
            }
            None => journals.remove(name),
        };
        self.deps.references.set_oldest_waiting(journals.values().map(|totals| totals.since).min());
    }

    fn count_write(&self, entry: &JournalEntry) {
        let mut journals = lock(&self.shared.journals);
        let none = JournalTotals { since: entry.time, writes: 0, bytes: 0, failure: None };
        let totals = journals.entry(entry.name.clone()).or_insert(none);
        totals.writes += 1;
        totals.bytes = totals.bytes.saturating_add(entry.bytes());
        if totals.writes == 1 {
            self.deps.references.set_oldest_waiting(journals.values().map(|totals| totals.since).min());
        }
    }
}

impl Volume {
    /// Checks that a writer of this `kind` may add to the journal of `tree`, to which `state` has just been updated.
    pub(crate) fn check_journal(&self, state: &VolumeState, tree: &EditableTree, kind: WriterKind) -> Result<()> {
        self.writer.names().check_claim(&tree.head, Some(kind))?;
        // Unpublished restic writes claim the name too.
        if state.journal.back().is_some_and(|entry| entry.kind == WriterKind::Restic && kind != entry.kind) {
            let machine = self.writer.names().machine_name(&self.writer.names().local());
            return Err(FsError::OtherWriter {
                name: self.name.clone(),
                kind: WriterKind::Restic,
                machine,
                is_local: true,
            });
        }
        if state.journal.len() >= MAX_UNPUBLISHED {
            return Err(FsError::Busy);
        }
        self.writer.names().check_key_of(tree, state.needs_sealing)?;
        self.writer.deps.catalogue.check_quota(Some(&tree.name), 1)?;
        Ok(self.writer.deps.replicate.check_disk()?)
    }

    /// Applies the edits of `write` atomically and durably. Once begun, the write completes even if the caller is
    /// cancelled. After a store error, the write may still be published.
    pub(crate) async fn write(&self, seen: EditableTree, kind: WriterKind, write: JournalWrite) -> Result<Receipt> {
        let written = self.writer.deps.tasks.graceful_task(self.clone().append(seen, kind, write)).await;
        written.ok().flatten().ok_or_else(|| ReadError::Stopped(self.name.clone()))?
    }

    async fn append(
        self,
        seen: EditableTree,
        kind: WriterKind,
        JournalWrite { mut edits, read, step, login }: JournalWrite,
    ) -> Result<Receipt> {
        let mut state = self.state.lock().await;
        let view = self.view(&mut state).await?;
        let tree = view.tree().clone();
        if tree.content_key() != seen.content_key() {
            return Err(FsError::Changed(tree.name));
        }
        self.check_journal(&state, &tree, kind)?;
        let is_two_way = tree.head.lineage.has_state;
        let mut expects = if is_two_way { read } else { Vec::new() };
        for path in repositories_in(&edits).into_iter().filter(|_| is_two_way) {
            expects.extend(view.published_cid(&path).await?.map(|cid| (path, cid)));
        }
        // A placeholder needs no precondition: putting it twice is harmless, and its content will replace the same
        // entry.
        for path in
            edits.iter().filter(|_| step != WriteStep::Placeholder || is_two_way).filter_map(TreeEdit::overwrites)
        {
            expects.extend(view.published_cid(path).await?.map(|cid| (path.clone(), cid)));
        }
        // Drop the cached view, so that it is changed in place unless a reader holds it. It is cached again only if all
        // edits succeed.
        state.view = None;
        let (view, placed) = view.with(&edits).await?;
        edits.retain(|edit| !matches!(edit, TreeEdit::Expect { .. }));

        // Base the sequence number on the clock, so that a data directory restored from a backup does not reuse a
        // number that counts as published.
        state.last = now_milliseconds().max(state.last + 1);
        let entry = JournalEntry {
            name: self.name.clone(),
            sequence: state.last,
            kind,
            wrapped_key: tree.head.wrapped_key,
            replicas: tree.head.replicas,
            time: self.writer.deps.references.local_time(),
            expects,
            edits,
            at: Instant::now(),
            step,
            login,
        };
        // The record is queued under the lock, which preserves the order. The disk sync is awaited outside the lock, so
        // that concurrent writes share it.
        let sequence = entry.sequence;
        let discards = self.writer.deps.store.discards();
        let mut saving = pin!(maybe_done(self.writer.deps.store.log_record(entry.key(), entry.encode())));
        let _queued = poll!(unconstrained(saving.as_mut()));
        self.writer.count_write(&entry);
        state.view = Some(view);
        state.journal.push_back(entry);
        if !std::mem::replace(&mut state.has_publisher_task, true) {
            self.start_publisher();
        }
        drop(state);
        saving.as_mut().await;
        let saved = saving.take_output().unwrap_or(Ok(()));
        if saved.is_err() && self.writer.deps.store.discards() != discards {
            self.withdraw(sequence).await;
        }
        saved?;
        Ok(Receipt { placed: vec![Ok(placed)], ..Receipt::of(tree.head) })
    }

    /// Drops a failed write whose chunks the disk may have discarded, so that it does not hide the previous content.
    async fn withdraw(&self, sequence: u64) {
        // The publisher identifies its batch by position in the journal.
        let _publisher = self.publisher.lock().await;
        let mut state = self.state.lock().await;
        state.journal.retain(|entry| entry.sequence != sequence);
        state.view = None;
        self.writer.count_journal(&self.name, &state.journal, None);
    }
}
