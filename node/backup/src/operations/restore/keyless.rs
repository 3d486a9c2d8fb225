//! Restores [keyless content](p2p_node_vfs::keyless) from the CAR file in its snapshot.

use p2p_node_vfs::keyless::is_keyless;
use p2p_protocol::{
    Chunk,
    car::{CarItem, CarReader},
    catalogue::Publication,
};

use super::{
    choice::ChosenSnapshot,
    chunks::ChunkBatches,
    context::BackupRestore,
    outcome::{NameRestoral, RestoralKind},
};
use crate::{
    error::{BackupError, Result},
    repository::snapshot::shown,
};

impl BackupRestore<'_> {
    pub(super) fn restore_keyless(&self, chosen: &ChosenSnapshot<'_>) -> Result<NameRestoral> {
        if let Some(current) = &chosen.heir
            && self.is_whole(current)?
        {
            return Ok(NameRestoral { kind: RestoralKind::Found, ..NameRestoral::of(current) });
        }
        let snapshot = chosen.snapshot;
        let damaged = || BackupError::Damaged(format!("{} cannot be read", shown(&snapshot.path)));
        let file = self.blobs.find(snapshot.tree, &snapshot.path)?.ok_or_else(damaged)?;
        let replicas = snapshot.tags.traits.copies.max(1);
        let staging = self.ask(|fs| async move { fs.stage_keyless(replicas).await })?;
        let mut batches = ChunkBatches::new(self.bridge, staging);
        let mut reader = CarReader::default();
        let mut version = None;
        for blob in file.content.iter().flatten() {
            let bytes = self.blobs.read(**blob)?.ok_or_else(damaged)?;
            self.progress.send_modify(|progress| progress.bytes += bytes.len() as u64);
            reader.push(&bytes);
            while let Some(item) = reader.next_item().map_err(|_| damaged())? {
                let CarItem::Block(cid, bytes) = item else { continue };
                match version {
                    None => version = Some(Publication::from_unsigned_bytes(&bytes).map_err(|_| damaged())?),
                    Some(_) => batches.add([Chunk::verify(cid, bytes).map_err(|_| damaged())?])?,
                }
            }
        }
        reader.finish().map_err(|_| damaged())?;
        let version = version.filter(is_keyless).ok_or_else(damaged)?;
        batches.finish()?;
        if let Some(current) = &chosen.heir {
            return Ok(NameRestoral { kind: RestoralKind::Repaired, ..NameRestoral::of(current) });
        }
        Ok(NameRestoral::of(&self.ask(|fs| async move { fs.publish_keyless(&version).await })?))
    }
}
