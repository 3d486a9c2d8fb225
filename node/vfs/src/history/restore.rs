//! Restores paths from a version, from the trash, or from a version that a user has dropped.

use std::{collections::HashSet, future::ready};

use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{Publication, WriterKind},
    dag::FileMetadata,
};

use super::{History, removed::FormerTree, rules::batches::BatchKind};
use crate::{
    Result,
    error::FsError,
    names::{database::database_of_log, opening::EditableTree},
    trees::{TreePath, WhenTaken, join_path},
    writer::{
        receipt::Receipt,
        transaction::{Durability, Transaction},
    },
};

/// What a reference asks to restore.
struct PathToRestore {
    reference: String,
    /// The head that the path is restored into.
    head: Publication,
    path: TreePath,
    source: FormerTree,
    /// Whether the reference specifies an earlier version, in which case the restored entry replaces the current one.
    replaces: bool,
}

/// The pending transaction on one head, and the paths that it restores so far.
struct Restoration {
    head: Publication,
    transaction: Transaction,
    paths: HashSet<TreePath>,
}

impl History {
    /// Publishes a new version in which one path is restored from the version in `reference`. A reference to the
    /// current version means the last version that had the path. Returns the receipt, and the reference that was
    /// restored.
    ///
    /// # Errors
    /// Fails if that version lacks the path or has a different key, or if a writer has claimed the name.
    #[boxed]
    pub async fn restore_path(&self, reference: &str) -> Result<(Receipt, String)> {
        self.names().refresh(&[reference.to_owned()]).await;
        let mut planned = Vec::new();
        let restored = self.plan_restore(self.find_path_to_restore(reference).await?, &mut planned).await?;
        Ok((planned.remove(0).transaction.commit(Durability::Copies).await?, restored))
    }

    /// Like [`restore_path`](Self::restore_path), but restores all paths of a name in one version. One version per path
    /// could push out of the history the versions that the remaining paths are restored from.
    ///
    /// # Errors
    /// If one path is refused, none is restored.
    #[boxed]
    pub async fn restore_paths(&self, references: &[String]) -> Result<Vec<Receipt>> {
        self.names().refresh(references).await;
        let mut found = Vec::new();
        for reference in references {
            found.push(self.find_path_to_restore(reference).await?);
        }
        // Sorting restores a folder before entries that were deleted from it earlier, and a database before its logs.
        found.sort_by(|a, b| a.path.cmp(&b.path));
        let mut planned = Vec::new();
        for path in found {
            self.plan_restore(path, &mut planned).await?;
        }
        let mut receipts = Vec::new();
        for restoration in planned {
            receipts.push(restoration.transaction.commit(Durability::Copies).await?);
        }
        Ok(receipts)
    }

    /// Adds a path to the restoration of its head, and returns the reference that it comes from.
    async fn plan_restore(&self, asked: PathToRestore, planned: &mut Vec<Restoration>) -> Result<String> {
        let PathToRestore { reference, head, path, source: then, replaces } = asked;
        if path.is_empty() {
            return Err(FsError::NotRemoved(reference));
        }
        let head = self.names().open_version(head)?;
        let shown = join_path(&head.name, &path);
        let entry = then.view.lookup(&then.locate(&path)).await?;
        let entry = entry.ok_or(FsError::NotFound(reference))?;
        let source = then.view.tree();
        let restored = join_path(&then.reference, &path);
        if head.head.writer_kind() == Some(WriterKind::Sync) && self.names().check_claim(&head.head, None).is_err() {
            let above = path[..path.len() - 1].iter().collect::<std::path::PathBuf>();
            let folder = self.names().synced_source(&head.head).map(|source| source.path.join(&above));
            let machine = self.names().machine_name(&head.head.publisher);
            return Err(FsError::RestoreIntoFolder { name: head.name, reference: restored, folder, machine });
        }
        let now = self.names().view_of(&head.head)?;
        if !replaces && now.link(&path).await?.is_some() {
            return Err(FsError::NotRemoved(shown));
        }
        if source.content_key() != head.content_key() {
            return Err(FsError::OtherKey(restored));
        }
        let at = planned.iter().position(|known| known.head == head.head).unwrap_or(planned.len());
        if at == planned.len() {
            planned.push(Restoration {
                head: head.head.clone(),
                transaction: self.writer().begin(head)?,
                paths: HashSet::new(),
            });
        }
        let Restoration { transaction, paths, .. } = &mut planned[at];
        transaction.is_restore = true;
        if !paths.insert(path.clone()) {
            return Ok(restored);
        }
        if let Some(database) = database_of_log(&path)
            && let (Some(own), Some(other)) =
                (then.view.link(&then.locate(&database)).await?, now.link(&database).await?)
            && own != other
            && !(1..=database.len()).any(|end| paths.contains(&database[..end]))
            && !then.view.logs_of(&then.locate(&database)).await?.is_empty()
        {
            return Err(FsError::LogOfOther { log: restored, database: join_path(&then.reference, &database) });
        }
        transaction.mkdir(&path[..path.len() - 1], true);
        // Restore the modes and owners of missing parent folders, so that a private folder stays its owner's.
        for above in (1..path.len()).map(|end| &path[..end]) {
            if entry.annotation.metadata.mode.is_none() || now.link(above).await?.is_some() {
                continue;
            }
            let (metadata, tree, place) = match self.former_folder(&now.tree().name, &then, above).await {
                Ok(former) => former,
                Err(why) if why.is_temporary() && !self.trees().is_lost(&why) => return Err(why),
                Err(_) => continue,
            };
            transaction.set_directory(above, metadata);
            if tree.content_key() == source.content_key()
                && let Some(link) = self.trees().owner_of_directory(&tree, &place).await?
            {
                transaction.put_attributes(above, link);
            }
        }
        let exists = now.link(&path).await?.is_some();
        if exists {
            transaction.remove(&path);
        }
        let logs = then.view.logs_of(&then.locate(&path)).await?;
        transaction.put_logs(&path, &logs);
        for member in logs.beside(&path).map(|(log, _)| log).chain([path.clone()]) {
            if member == path {
                transaction.put(&path, entry.link, WhenTaken::Refuse);
            }
            // A restored entry takes nothing from the one that it replaces.
            let target = ready((!exists).then(|| (now.tree().clone(), member.clone())));
            if let Some(link) = self.trees().attributes_for_other_tree(source, &then.locate(&member), target).await? {
                transaction.put_attributes(&member, link);
            }
            paths.insert(member);
        }
        Ok(restored)
    }

    /// Returns the mode and time of a deleted folder, and a tree and a path that have it. In the trash, a folder that
    /// is only the parent of a deleted file has neither mode nor time, so the folder's own last version is consulted.
    async fn former_folder(
        &self,
        name: &str,
        then: &FormerTree,
        folder: &[String],
    ) -> Result<(FileMetadata, EditableTree, TreePath)> {
        let place = then.locate(folder);
        if let Some(entry) = then.view.lookup(&place).await?
            && entry.annotation.metadata.mode.is_some()
        {
            return Ok((entry.annotation.metadata, then.view.tree().clone(), place));
        }
        let reference = join_path(name, folder);
        let last = self.find_path_to_restore(&reference).await?.source;
        let place = last.locate(folder);
        let entry = last.view.lookup(&place).await?.ok_or(FsError::NotFound(reference))?;
        Ok((entry.annotation.metadata, last.view.tree().clone(), place))
    }

    async fn find_path_to_restore(&self, reference: &str) -> Result<PathToRestore> {
        if let Some((head, batch, path)) = self.find_in_trash(reference).await {
            let source = self.former_batch(&head, &batch);
            return Ok(PathToRestore { reference: reference.to_owned(), head, path, source, replaces: true });
        }
        if self.names().find_version(reference).is_err()
            && let Some((dropped, path)) = self.find_dropped(reference)?
            && let Ok(head) = self.names().follow(&dropped)
            // Skip claimed names: for a one-way folder the error advises `get`, which cannot read a dropped version.
            && self.names().check_claim(&head, None).is_ok()
        {
            return Ok(PathToRestore {
                reference: reference.to_owned(),
                head,
                path,
                source: self.former_version(&dropped)?,
                replaces: true,
            });
        }
        let (asked, path, versions) = self.find_past(reference).await?;
        let head = self.names().follow(&asked)?;
        let replaces = asked.version_key() != head.version_key();
        let source =
            if replaces { self.former_version(&asked)? } else { self.last_with(&head, &versions, &path).await? };
        Ok(PathToRestore { reference: reference.to_owned(), head, path, source, replaces })
    }

    /// Returns the tree with the last content of `path`. The `versions` are given newest first.
    async fn last_with(&self, head: &Publication, versions: &[Publication], path: &[String]) -> Result<FormerTree> {
        let mut last = None;
        for (at, version) in versions.iter().enumerate() {
            if self.names().link_in(version, path).await?.is_some() {
                let removed_milliseconds = versions[at.saturating_sub(1)].time_milliseconds;
                last = Some((at, self.before_emptying(&versions[at..], path, removed_milliseconds).await));
                break;
            }
        }
        let batches = match self.trash_batches(head).await {
            // The trash is not needed if no version after the match was pruned, because it cannot have later content.
            Err(_) if last.is_some_and(|(at, _)| versions[at].version + at as u64 >= head.version) => Vec::new(),
            batches => batches?,
        };
        for batch in batches.into_iter().filter(|batch| batch.name.kind == BatchKind::Deleted) {
            // Prefer the trash if it has later content than the version found, or if that version has only the remains
            // of a folder that was being emptied.
            let is_better = last.is_none_or(|(at, _)| {
                batch.name.version > versions[at].version
                    || at > 0 && batch.name.removed_milliseconds == versions[at - 1].time_milliseconds
            });
            if is_better && batch.has(path).await? {
                return Ok(self.former_batch(head, &batch));
            }
        }
        if let Some((_, version)) = last {
            return self.former_version(version);
        }
        match self.last_dropped_with(head, path).await? {
            Some(version) => self.former_version(&version),
            None => Err(FsError::NeverHad(join_path(head.name.as_deref().unwrap_or_default(), path))),
        }
    }
}
