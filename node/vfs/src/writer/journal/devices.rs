//! Attributes writes to devices, and finds the files that a writer replaces although it did not write them.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node_store::{RecordKind, RecordTable, StoredFormats};
use p2p_node_util::recent::RecentValues;
use p2p_protocol::{Cid, catalogue::WriterKind};

use super::JournalEntry;
use crate::{
    Result,
    names::{opening::EditableTree, view::View},
    records::KeyedByName as _,
    trees::{TreeEdit, TreePath, composed_path},
    writer::{Writer, hooks::ReplacedFiles},
};

/// Marks the names that a device login has written to through this machine. Only a two-way name records which files.
const DEVICE_WRITTEN: RecordTable<bool> = RecordTable::json(RecordKind::DeviceWritten);
pub(crate) const FORMATS: StoredFormats = &[&DEVICE_WRITTEN];

/// If the writer changes this many times or more within a batch, the writers share a version. Two phones uploading at
/// once would otherwise create one version per photo.
const MAX_TURNS: usize = 4;

/// Recently written file roots, each with the id of the login that wrote it, or `None` for this machine. Any other
/// file is treated as someone else's.
pub(crate) type RecentPuts = RecentValues<(Cid, Option<String>), (), 256>;

/// Returns how many of the oldest `writes` go into one version.
pub(super) fn batch_length(writes: &[JournalEntry]) -> usize {
    let mut turns = writes.chunk_by(|one, next| one.login == next.login);
    let first = turns.next().map_or(0, <[_]>::len);
    if turns.count() < MAX_TURNS {
        return first;
    }
    // End the batch before one writer touches another's files, so that those files are in a version first.
    let mut writers = BTreeMap::<TreePath, _>::new();
    for (at, write) in writes.iter().enumerate() {
        for path in write.edits.iter().flat_map(TreeEdit::paths).map(|path| composed_path(path)) {
            let mut below = writers.range(path.clone()..).take_while(|(other, _)| other.starts_with(&path));
            if below.any(|(_, login)| *login != &write.login) {
                return at;
            }
            writers.insert(path, &write.login);
        }
    }
    writes.len()
}

impl Writer {
    /// Returns the authors of `writes` as the history shows them, or `None` if no write came from a device.
    pub(super) fn devices_of(&self, writes: &[&JournalEntry]) -> Option<String> {
        let labels = BTreeSet::from_iter(writes.iter().map(|write| Some(write.login.as_ref()?.label.clone())));
        labels.last()?.as_ref()?;
        let named =
            labels.into_iter().map(|label| label.unwrap_or_else(|| self.names().machine_name(&self.names().local())));
        Some(Vec::from_iter(named).join(" or "))
    }

    /// Returns the files of `tree` that a device replaces although it did not write them, as when two phones both
    /// upload `IMG_0001.JPG`. The same applies to this machine's drive if the file may be a device's.
    pub(super) async fn replaced_by(&self, tree: &EditableTree, writes: &[&JournalEntry]) -> Result<ReplacedFiles> {
        let view = View::of(self.names(), tree.clone());
        let own = &self.shared.recent_puts;
        // A two-way state names each file's writer, so its handovers are found when its versions are pruned.
        let has_unknown_writers = !tree.head.lineage.has_state && self.may_have_device_files(&tree.name);
        let mut replaced = Vec::new();
        for write in writes {
            let writer = match &write.login {
                Some(login) => Some(login.id.clone()),
                None if has_unknown_writers && write.kind == WriterKind::Drive => None,
                None => continue,
            };
            for edit in &write.edits {
                let (TreeEdit::Put { path, .. } | TreeEdit::Move { to: path, .. }) = edit else { continue };
                if let Some(old) = view.link(path).await?
                    && own.get(&(old.cid, writer.clone())).is_none()
                {
                    replaced.push((path.clone(), old.cid));
                }
                if let TreeEdit::Put { link, .. } = edit {
                    own.insert((link.cid, writer.clone()), ());
                }
            }
        }
        Ok(ReplacedFiles { tree: tree.clone(), entries: replaced })
    }

    /// Records that `name` may have files that a device wrote. Call it before publishing them, or a crash could leave
    /// them unprotected.
    pub(crate) async fn note_device_files(&self, name: &str) -> Result<()> {
        let store = &self.deps.store;
        let key = DEVICE_WRITTEN.key(name, &[]);
        if DEVICE_WRITTEN.get_readable(store, &key)?.is_none() {
            DEVICE_WRITTEN.put(store, &key, &true).await?;
        }
        Ok(())
    }

    /// Passes that record on to `target`, before files are moved there from `source`.
    pub(crate) async fn carry_device_files(&self, source: &str, target: &str) -> Result<()> {
        if self.may_have_device_files(source) { self.note_device_files(target).await } else { Ok(()) }
    }

    /// Returns whether a device has written to `name` through this machine, or the record of that is unreadable.
    pub(crate) fn may_have_device_files(&self, name: &str) -> bool {
        !matches!(DEVICE_WRITTEN.get(&self.deps.store, &DEVICE_WRITTEN.key(name, &[])), Ok(None))
    }
}
