//! Stores chunks for local writes and for peers' uploads, and records each acknowledgement in the same commit.

use std::sync::atomic::Ordering;

use p2p_node_store::{ChunkPut, PutOutcome, PutTarget, StoreError, TableChange};
use p2p_protocol::{
    Chunk, PackedChunk, PeerId,
    replication::{
        LocalTime, ReferenceRow,
        references::{RowChange, UploaderId},
    },
};

use super::{
    ReferenceTable, THIS_MACHINE,
    quotas::{ChargeState, QuotaCharge},
    row_edit,
};

type PutResult = Result<PutOutcome, StoreError>;

/// A put that was planned under the `gc_lock`.
struct PlannedPut<'a> {
    chunk: PackedChunk,
    missing: bool,
    /// The change to the chunk's row, or `None` while the reference table does not exist.
    change: Option<RowChange>,
    charge: Option<QuotaCharge<'a>>,
}

impl ReferenceTable {
    /// Like [`Store::put`](p2p_node_store::Store::put), but records the acknowledgement in the same commit.
    ///
    /// # Errors
    /// Fails if the store fails or is full.
    pub async fn put(&self, chunk: Chunk) -> PutResult {
        self.make_space().await;
        self.put_hinted(self.inner.store.compress(chunk).await, false, PutTarget::Copies).await
    }

    /// Like [`put_all`](Self::put_all) with one chunk.
    pub(crate) async fn put_hinted(&self, chunk: Chunk, missing: bool, target: PutTarget) -> PutResult {
        self.put_all(vec![(chunk.packed(), missing)], target).await?.remove(0)
    }

    /// Stores already packed chunks, each with the hint [`ChunkPut::missing`], and returns the outcome of each put.
    pub(crate) async fn put_all(
        &self,
        chunks: Vec<(PackedChunk, bool)>,
        target: PutTarget,
    ) -> Result<Vec<PutResult>, StoreError> {
        if chunks.iter().any(|(_, missing)| *missing) {
            self.make_space().await;
        }
        let _guard = self.inner.gc_lock.read().await;
        let now = self.local_time();
        let mut planned = Vec::with_capacity(chunks.len());
        for (chunk, missing) in chunks {
            let change = self.is_built().then(|| RowChange::Renew(chunk.entry(), now));
            if missing && change.is_some() {
                self.promises().expect(&chunk.entry(), now, self.inner.grace);
            }
            planned.push(PlannedPut { chunk, missing, change, charge: None });
        }
        self.commit_puts(planned, THIS_MACHINE, target).await
    }

    /// Like [`put`](Self::put), but charges an unreferenced chunk to the quota of `peer`.
    ///
    /// # Errors
    /// Fails if the quota or the store is full, or the store fails.
    pub async fn put_from(&self, peer: &PeerId, chunk: Chunk) -> PutResult {
        let chunk = self.inner.store.compress(chunk).await.packed();
        self.put_all_from(peer, vec![chunk], PutTarget::Copies).await?.remove(0)
    }

    /// Like [`put_from`](Self::put_from) for several already packed chunks. `target` is honoured only in a private
    /// network, where every peer is a member.
    pub(crate) async fn put_all_from(
        &self,
        peer: &PeerId,
        chunks: Vec<PackedChunk>,
        target: PutTarget,
    ) -> Result<Vec<PutResult>, StoreError> {
        let target = if self.are_all_members() { target } else { PutTarget::Copies };
        self.make_space().await;
        let _guard = self.inner.gc_lock.read().await;
        let uploader = UploaderId::from(peer);
        let now = self.local_time();
        let mut planned = Vec::with_capacity(chunks.len());
        let mut refused = Vec::new();
        for (position, chunk) in chunks.into_iter().enumerate() {
            match self.plan_upload(chunk, uploader, now).await {
                Ok(put) => planned.push(put),
                Err(error) => refused.push((position, error)),
            }
        }
        let mut outcomes = self.commit_puts(planned, uploader, target).await?;
        for (position, error) in refused {
            outcomes.insert(position, Err(error));
        }
        Ok(outcomes)
    }

    async fn plan_upload(
        &self,
        chunk: PackedChunk,
        uploader: UploaderId,
        now: LocalTime,
    ) -> Result<PlannedPut<'_>, StoreError> {
        if !self.is_built() {
            return Ok(PlannedPut { chunk, missing: false, change: None, charge: None });
        }
        let entry = chunk.entry();
        // The row and the chunk's presence determine the quota charge. They are looked up again, because the lookups
        // for the peer's earlier offer were made without `gc_lock`.
        let row = self.row(&entry.key())?;
        let missing = !self.holds(&entry)?;
        if missing && row.is_none() {
            self.promises().expect(&entry, now, self.inner.grace);
        }
        if row.as_ref().is_some_and(ReferenceRow::is_referenced) {
            return Ok(PlannedPut { chunk, missing, change: Some(RowChange::Renew(entry, now)), charge: None });
        }
        let state = match row.and_then(|row| row.uploader()) {
            _ if missing => ChargeState::Absent,
            Some(before) => ChargeState::ChargedTo(before),
            None => ChargeState::Uncharged,
        };
        let charge = Some(self.charge(uploader, entry.length, state).await?);
        Ok(PlannedPut { chunk, missing, change: Some(RowChange::Upload(entry, uploader, now)), charge })
    }

    async fn commit_puts(
        &self,
        mut planned: Vec<PlannedPut<'_>>,
        writer: UploaderId,
        target: PutTarget,
    ) -> Result<Vec<PutResult>, StoreError> {
        let mut puts = Vec::with_capacity(planned.len());
        // For each put that changes its row, the local time that the change saves, if any.
        let mut clocks = Vec::with_capacity(planned.len());
        for put in &mut planned {
            let edits = put.change.take().map(|change| vec![row_edit(put.chunk.entry().key(), &change)]);
            let (change, clock): (Option<TableChange>, _) =
                edits.map(|edits| self.build_change(edits, Vec::new())).unzip();
            clocks.push(clock);
            puts.push(ChunkPut { chunk: put.chunk.clone(), change: change.unwrap_or_default(), missing: put.missing });
        }
        let outcomes = self.inner.store.put_all(puts, target).await?;
        for ((put, clock), outcome) in planned.into_iter().zip(clocks).zip(&outcomes) {
            let (Some(clock), &Ok((outcome, applied))) = (clock, outcome) else { continue };
            self.promises().promise(&put.chunk.entry().key(), writer, outcome);
            self.after_change(clock, applied);
            // If a concurrent put stored the chunk first, that put accounts for it.
            if let Some(charge) = put.charge.filter(|_| outcome == PutOutcome::New || !put.missing) {
                charge.commit();
            }
            if outcome == PutOutcome::New {
                self.inner.new_chunks.store(true, Ordering::Relaxed);
            }
        }
        Ok(outcomes.into_iter().map(|outcome| outcome.map(|(put, _)| put)).collect())
    }
}
