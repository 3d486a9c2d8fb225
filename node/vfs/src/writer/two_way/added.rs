//! Records the dots (write ids) of the files that a folder had when it was added to a two-way name.
//!
//! The version made by that add also contains other writers' changes, which the folder's next add must not revert.
//! Without this record, the next add has no base, as if the folder were added for the first time. The same happens to
//! the next `add --name` after a key rotation, if the folder's old content has been freed.

use std::{fs, io, path::PathBuf, sync::Arc};

use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats};
use p2p_protocol::{
    Chunk, Cid, Codec,
    catalogue::BaseVersion,
    seal::ContentKey,
    two_way::{StateDirectory, StatePart, TwoWayState, VersionVector},
};

use crate::{
    names::{
        folder_base::{self, FolderId},
        opening::EditableTree,
    },
    writer::Writer,
};

/// The record files, in a directory next to the scratch directory. Each holds the blocks of the version vector and of
/// each directory, in postcard format. The blocks are encrypted like the content, because they contain its file names.
const ADDED: LocalStateFile<Vec<SealedBlocks>> = LocalStateFile::new(
    "added",
    RecordPurpose { what: "the files of an added folder", loss: "may cause conflicts at the next add of that folder" },
    |groups| postcard::to_vec(groups).ok(),
    |bytes| postcard::from_bytes(bytes).ok(),
);
pub(crate) const FORMATS: StoredFormats = &[&ADDED];

type SealedBlocks = Vec<Vec<u8>>;

fn encode(state: &TwoWayState, key: Option<&ContentKey>) -> Option<Vec<SealedBlocks>> {
    let seal = |block: Vec<u8>| match key {
        Some(key) => Some(key.seal(Codec::Raw, &block)?.1.bytes().to_vec()),
        None => Some(block),
    };
    let directories = state.directories.values().map(|of| of.to_parts().iter().map(StatePart::encode).collect());
    let groups = [state.seen.to_blocks()].into_iter().chain(directories);
    groups.map(|blocks| blocks.into_iter().map(seal).collect()).collect()
}

fn decode(groups: Vec<SealedBlocks>, key: Option<&ContentKey>) -> Option<TwoWayState> {
    let open = |block: Vec<u8>| {
        let chunk = Chunk::new(Codec::Raw, block).ok()?;
        if let Some(key) = key { key.open(*chunk.cid(), chunk).ok() } else { Some(chunk) }
    };
    let mut groups = groups.into_iter();
    let mut seen = VersionVector::default();
    groups.next()?.into_iter().try_for_each(|block| seen.add_block(open(block)?.bytes()).ok())?;
    let directory = |blocks: SealedBlocks| {
        let parts: Option<_> = blocks.into_iter().map(|block| StatePart::decode(open(block)?.bytes()).ok()).collect();
        StateDirectory::from_parts(parts?, &seen).ok().map(Arc::new)
    };
    let directories = groups.map(directory).collect::<Option<_>>()?;
    TwoWayState::from_directories(seen, directories).ok()
}

impl Writer {
    fn added_path(&self, name: &str, base: &BaseVersion) -> PathBuf {
        let hash = blake3::hash(&[name.as_bytes(), &base.to_bytes()].concat());
        self.deps.scratch.with_file_name(ADDED.name).join(&hash.to_hex()[..32])
    }

    /// Returns the entries that an add recorded for the folder with this `base`, if they can be decrypted with `key`.
    pub(super) async fn recall_added(
        &self,
        name: &str,
        base: &BaseVersion,
        key: Option<ContentKey>,
    ) -> Option<TwoWayState> {
        let path = self.added_path(name, base);
        let unreadable = self.deps.store.unreadable().clone();
        self.deps.blocking.run(move || decode(ADDED.load_readable(&path, &unreadable)?, key.as_ref())).await.ok()?
    }

    /// Records that `folder` had these `entries` and this `root` when it was added as `version`.
    pub(super) async fn remember_added(
        &self,
        folder: &FolderId,
        version: &EditableTree,
        root: Cid,
        entries: TwoWayState,
    ) {
        let (catalogue, name) = (&self.deps.catalogue, &version.name);
        let old = folder_base::recall(catalogue, name, folder).map(|old| self.added_path(name, &old));
        let mut base = BaseVersion::of(&version.head);
        // Use the folder's own root, so that a later `get` of the same version gives the folder a different base.
        base.root = root;
        let path = self.added_path(name, &base);
        let unreadable = self.deps.store.unreadable().clone();
        let old = old.filter(|old| *old != path && !unreadable.has_file(old));
        let key = version.content_key();
        let write = move || {
            path.parent().map(p2p_node_platform::create_private_directory).transpose()?;
            ADDED.save(&path, &encode(&entries, key.as_ref()).ok_or(io::ErrorKind::FileTooLarge)?, &unreadable)
        };
        match self.deps.blocking.run(write).await {
            Ok(Ok(())) => folder_base::remember(catalogue, name, folder, &base).await,
            failure => return tracing::debug!(?failure, "cannot record which files a folder has"),
        }
        let _never_written = self.deps.blocking.run(move || old.map(fs::remove_file)).await;
    }
}
