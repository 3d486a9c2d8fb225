//! Preserves the bytes of unreadable records, both when their key is overwritten and when the user sets them aside.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use p2p_node_platform::{if_found, sync_directory};
use p2p_node_util::{boxed, lock};
use tokio::{sync::MutexGuard, task};

use super::{UnreadableGroup, UnreadableRecords, UnreadableValue, replace_private_file, unreadable::group};
use crate::{Store, StoreError, writer::WriteRequest};

impl Store {
    /// Returns the list of records and state files that this node could not read.
    pub fn unreadable(&self) -> &UnreadableRecords {
        &self.inner.shared.unreadable
    }

    /// Saves copies of the unreadable values that `changes` would overwrite or remove. The caller must hold the
    /// returned guard until it has written the changes.
    ///
    /// If no such value is affected, this returns without waiting, so that writes are queued in the order in which
    /// their futures were first polled.
    pub(crate) async fn copy_unreadable(
        &self,
        changes: &[(Bytes, Option<Bytes>)],
    ) -> Result<Option<MutexGuard<'_, ()>>, StoreError> {
        let lists = &self.unreadable().0;
        let affected: Vec<_> = {
            let values = lock(&lists.values);
            changes.iter().filter_map(|(key, _)| values.get(key)).flatten().cloned().collect()
        };
        if affected.is_empty() {
            return Ok(None);
        }
        let changing = lists.changing.lock().await;
        let mut copies = Vec::new();
        for unreadable in affected {
            if let Some(bytes) = self.bytes_in_place(&unreadable)? {
                copies.push((unreadable.copy_key(), Some(bytes)));
            }
        }
        // Write the copies before the changes, in a separate batch, because a batch is not atomic.
        Box::pin(self.write_records(copies, WriteRequest::Values)).await?;
        Ok(Some(changing))
    }

    /// Returns the bytes of an unreadable value, if it is still stored under its original key.
    fn bytes_in_place(&self, unreadable: &UnreadableValue) -> Result<Option<Bytes>, StoreError> {
        let UnreadableValue { key, kind, .. } = unreadable;
        Ok(self.record(key)?.filter(|value| UnreadableValue::new(*kind, key, value) == *unreadable))
    }

    /// Moves all [unreadable](Self::unreadable) records and state files into new files in `directory`, and returns each
    /// group with its new file. The node then continues as if those records had never existed. After a failure,
    /// whatever was not moved stays listed.
    #[boxed]
    pub async fn set_aside_unreadable(&self, directory: &Path) -> Result<Vec<(UnreadableGroup, PathBuf)>, StoreError> {
        let lists = &self.unreadable().0;
        let _changing = lists.changing.lock().await;
        let mut moved = Vec::new();
        let values: Vec<_> = lock(&lists.values).values().flatten().cloned().collect();
        if !values.is_empty() {
            let file = self.set_aside_values(&values, directory).await?;
            moved.extend(group(values.iter()).into_iter().map(|group| (group, file.clone())));
        }
        let files = lock(&lists.files).clone();
        for (path, group) in files {
            let store = self.clone();
            let target = write_in(directory, move |directory| store.set_aside_file(&path, directory)).await?;
            moved.extend(target.map(|target| (group, target)));
        }
        Ok(moved)
    }

    /// Moves a state file into `directory` if it is listed as unreadable, and returns its new path. Blocks.
    pub fn set_aside_file(&self, path: &Path, directory: &Path) -> io::Result<Option<PathBuf>> {
        if !self.unreadable().has_file(path) {
            return Ok(None);
        }
        let target = unused_path(directory, &path.file_name().unwrap_or_default().to_string_lossy())?;
        // The user may already have deleted the file.
        let moved = if_found(fs::rename(path, &target))?.map(|()| target);
        sync_directory(directory)?;
        self.unreadable().remove_file(path);
        Ok(moved)
    }

    /// Writes the `values` to a text file in `directory`, one line of hexadecimal key and bytes each, and then removes
    /// them from the log.
    async fn set_aside_values(&self, values: &[UnreadableValue], directory: &Path) -> Result<PathBuf, StoreError> {
        let mut text = String::new();
        let mut removals = Vec::new();
        for unreadable in values {
            let bytes = match self.bytes_in_place(unreadable)? {
                Some(bytes) => {
                    removals.push((unreadable.key.clone(), None));
                    bytes
                }
                None => self.record(&unreadable.copy_key())?.unwrap_or_default(),
            };
            removals.push((unreadable.copy_key(), None));
            text += &format!("{:x} {bytes:x}\n", unreadable.key);
        }
        let write = move |directory: &Path| {
            let file = unused_path(directory, "records.txt")?;
            replace_private_file(&file, text.as_bytes())?;
            Ok(file)
        };
        let file = write_in(directory, write).await?;
        self.write_records(removals, WriteRequest::Values).await?;
        let mut listed = lock(&self.unreadable().0.values);
        for unreadable in values {
            if let Some(of_key) = listed.get_mut(&unreadable.key) {
                of_key.remove(unreadable);
            }
        }
        listed.retain(|_, of_key| !of_key.is_empty());
        Ok(file)
    }
}

/// Returns `unreadable-N-NAME` in `directory`, with the first number that is free.
fn unused_path(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let path = directory.join(format!("unreadable-{number}-{name}"));
        if if_found(fs::symlink_metadata(&path))?.is_none() {
            return Ok(path);
        }
        number += 1;
    }
}

/// Runs `work` on a thread that may block.
async fn write_in<T: Send + 'static>(
    directory: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, StoreError> {
    let doing = format!("setting unreadable records aside in {}", directory.display());
    let directory = directory.to_owned();
    let outcome = task::spawn_blocking(move || work(&directory)).await.map_err(|_| StoreError::Closed)?;
    outcome.map_err(|source| StoreError::io(doing, source))
}
