//! Reads packs whole, and makes a new one from what is left of a damaged one (restic's references, "Pack Format").

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes};
use rustic_core::{
    Id, RepairIndexOptions,
    repofile::{BlobType, IndexBlob, IndexFile},
};

use crate::{
    Result, cipher::RepositoryCipher, job::BackupJob, lock::LockMode, record::BackupDamage, session::RepositorySession,
    snapshot::SnapshotList, storage::RepositoryPart,
};

/// Calls `visit` with each pack of the index files that can be read, and the blobs in it.
pub(crate) fn each_indexed(
    session: &RepositorySession,
    mut visit: impl FnMut(Id, &[IndexBlob]) -> Result<()>,
) -> Result<()> {
    for (id, _) in session.storage().list(RepositoryPart::Index)? {
        let index = session.repository.get_file::<IndexFile>(&id.into());
        session.backend.check()?;
        for pack in index.into_iter().flat_map(|index| index.packs) {
            visit(*pack.id, &pack.blobs)?;
        }
    }
    Ok(())
}

/// Returns the sealed bytes of a blob, if they are as they were written.
pub(crate) fn intact_blob(cipher: &RepositoryCipher, pack: &Bytes, blob: &IndexBlob) -> Option<Bytes> {
    let start = blob.location.offset as usize;
    let sealed = pack.get(start..start.checked_add(blob.location.length as usize)?)?;
    cipher.open(sealed).map(|_| pack.slice_ref(sealed))
}

/// Returns a pack of the intact ones among `blobs`, if there are any.
fn salvage(cipher: &RepositoryCipher, pack: &Bytes, blobs: &[IndexBlob]) -> Result<Option<Bytes>> {
    let mut content = Vec::new();
    let mut header = Vec::new();
    for blob in blobs {
        let Some(sealed) = intact_blob(cipher, pack, blob) else { continue };
        let plain_length = blob.location.uncompressed_length;
        header.put_u8(u8::from(blob.tpe == BlobType::Tree) | u8::from(plain_length.is_some()) << 1);
        header.put_u32_le(blob.location.length);
        header.extend(plain_length.iter().flat_map(|length| length.get().to_le_bytes()));
        // The library does not give the bytes of an id.
        let hex = blob.id.to_hex();
        header.extend((0..32).filter_map(|at| u8::from_str_radix(&hex.as_str()[2 * at..][..2], 16).ok()));
        content.put(sealed);
    }
    if content.is_empty() {
        return Ok(None);
    }
    let header = cipher.seal(&header)?;
    content.put_slice(&header);
    content.put_u32_le(header.len() as u32);
    Ok(Some(content.into()))
}

/// Takes the damaged files out of the repository, and all that was lost with them out of its index. The run that
/// follows stores that again, as far as current versions have it, which also mends the earlier snapshots that share it.
pub(crate) fn remove_damage(job: &BackupJob, damage: &BackupDamage) -> Result<()> {
    job.clear_cache();
    let session = job.open()?;
    session.check_deletions()?;
    let lock = session.lock(LockMode::Exclusive)?;
    let mut blobs = BTreeMap::new();
    each_indexed(&session, |pack, listed| {
        if damage.files.contains(&RepositoryPart::Data.file(pack)) {
            blobs.insert(pack, listed.to_vec());
        }
        Ok(())
    })?;
    SnapshotList::read(&session)?;
    // Reading the index and the snapshots has shown which of their files are damaged now.
    let mut doomed = session.backend.damaged();
    let ledger = job.ledger();
    doomed.retain(|file| !ledger.is_foreign(file));
    for (pack, blobs) in blobs {
        let file = RepositoryPart::Data.file(pack);
        let Some(bytes) = session.storage().read(file, None)? else { continue };
        let is_whole = blobs.iter().all(|blob| intact_blob(&session.cipher, &bytes, blob).is_some());
        // It may have been the cable.
        if is_whole && RepositoryPart::Data.file_for(&bytes) == file {
            continue;
        }
        let salvaged = salvage(&session.cipher, &bytes, &blobs)?;
        if let Some(salvaged) = salvaged {
            session.storage().write(RepositoryPart::Data.file_for(&salvaged), vec![salvaged])?;
        }
        doomed.insert(file);
    }
    session.backend.set_doomed(doomed);
    session.backend.outcome(session.repository.repair_index(&RepairIndexOptions::default(), false))?;
    session.delete_doomed(&lock)
}
