//! Finds the paths that were deleted inside a name, and brings one back.

use std::collections::{BTreeSet, HashSet};

use futures::{StreamExt as _, stream};
use p2p_node_content::{attributes::AttributePlace, ingest::DATABASE_MAGIC, inspect::ContentPathForm};
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{ContentKind, Publication, WriterKind},
    dag::{DiffDepth, PathChange},
    two_way::DatabaseLog,
};

use super::CONCURRENT_VERSIONS;
use crate::{
    Durability, Fs, FsEntry, FsError, Receipt, Result, View,
    search::fold,
    tree::{TreeComparer, TreePath, WhenTaken, join_path, take_moves},
};

/// A path that the current version lacks.
#[derive(Clone, Debug)]
pub struct RemovedPath {
    /// Its path in the name.
    pub path: TreePath,
    /// What it was.
    pub entry: FsEntry,
    /// The last kept version that has it.
    pub version: Publication,
    /// The time of the next kept version, in Unix milliseconds.
    pub removed_milliseconds: u64,
}

impl Fs {
    /// Returns the deleted files and folders at or below a reference, the latest deletion first. What has only moved is
    /// not deleted. A deleted folder stands for what was in it, unless there is a `text`: then up to `limit` entries at
    /// any depth are found whose names contain it. Also returns why some versions could not be read. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the name is unknown.
    #[boxed]
    pub async fn removed_paths(
        &self,
        reference: &str,
        text: Option<String>,
        limit: usize,
    ) -> Result<(Vec<RemovedPath>, Option<FsError>)> {
        let (_, top, versions) = self.find_past(reference).await?;
        let Some(current) = versions.first() else { return Ok((Vec::new(), None)) };
        let text = text.as_deref().map(fold);
        let search =
            RemovalSearch { fs: self, current: self.view_of(current)?, top: &top, text: text.as_deref(), limit };
        let steps: Vec<_> = versions.windows(2).map(|pair| search.between(&pair[1], &pair[0])).collect();
        let mut steps = stream::iter(steps).buffered(CONCURRENT_VERSIONS);
        let (mut found, mut seen, mut failure) = (Vec::new(), HashSet::new(), None);
        while found.len() < limit
            && let Some(step) = steps.next().await
        {
            match step {
                Ok(step) => found.extend(step.into_iter().filter(|removed| seen.insert(removed.path.clone()))),
                Err(why) => failure = failure.or(Some(why)),
            }
        }
        found.truncate(limit);
        Ok((found, failure))
    }

    /// Returns whether a reference is a path inside a name, and not a whole name or a machine's.
    pub fn is_path(&self, reference: &str) -> bool {
        let inspect = &self.deps.inspect;
        matches!(inspect.reference_form(reference), Ok(ContentPathForm::Inside))
            && inspect.machine_reading(reference).is_none()
            && !matches!(self.find_version(reference), Err(p2p_node_content::inspect::ReadError::FreshRoot(_)))
    }

    /// Makes a new version in which one path is as the version of the reference has it. A reference to the current
    /// version stands for the last one that had the path. Returns the receipt, and the reference that was restored.
    ///
    /// # Errors
    /// Fails if that version lacks the path or has another key, or if the name has a writer.
    #[boxed]
    pub async fn restore_path(&self, reference: &str) -> Result<(Receipt, String)> {
        self.refresh(&[reference.to_owned()]).await;
        let (asked, path, versions) = self.find_past(reference).await?;
        let head = self.open_version(self.follow(&asked)?)?;
        let shown = join_path(&head.name, &path);
        let is_current = asked.version_key() == head.head.version_key();
        let candidates = if is_current { versions } else { vec![asked] };
        let mut found = None;
        for version in candidates {
            let view = self.view_of(&version)?;
            if let Some(entry) = view.lookup(&path).await? {
                found = Some((view, entry));
                break;
            }
        }
        let absent =
            || if is_current { FsError::NeverHad(shown.clone()) } else { FsError::NotFound(reference.to_owned()) };
        let (then, entry) = found.ok_or_else(absent)?;
        let source = then.tree();
        let restored = join_path(&self.numbered_reference(&source.head), &path);
        if head.head.writer_kind() == Some(WriterKind::Sync) && self.check_claim(&head.head, None).is_err() {
            let above = path[..path.len() - 1].iter().collect::<std::path::PathBuf>();
            let folder = self.synced_source(&head.head).map(|source| source.path.join(&above));
            let machine = self.machine_name(&head.head.publisher);
            return Err(FsError::RestoreIntoFolder { name: head.name, reference: restored, folder, machine });
        }
        let now = self.view_of(&head.head)?;
        if is_current && now.link(&path).await?.is_some() {
            return Err(FsError::NotRemoved(shown));
        }
        if source.content_key() != head.content_key() {
            return Err(FsError::OtherKey(restored));
        }
        let mut transaction = self.begin(head)?;
        transaction.mkdir(&path[..path.len() - 1], true);
        for path in self.with_logs(&path, &entry).await {
            if now.link(&path).await?.is_some() {
                transaction.remove(&path);
            }
            let Some(link) = then.link(&path).await? else { continue };
            transaction.put(&path, link, WhenTaken::Refuse);
            if let Some(root) = source.head.lineage.attributes {
                let place = AttributePlace::find(&self.nodes(source).source, root, &path, &restored).await?;
                place.link.into_iter().for_each(|link| transaction.put_attributes(&path, link));
            }
        }
        Ok((transaction.commit(Durability::Copies).await?, restored))
    }

    /// Returns `path`, after those of its logs if it is a database. SQLite would apply a later log to the earlier file.
    async fn with_logs(&self, path: &[String], entry: &FsEntry) -> Vec<TreePath> {
        let start = async { self.open(entry, 0, DATABASE_MAGIC.len() as u64).await.ok()?.next().await?.ok() };
        let is_database = entry.kind == ContentKind::File && start.await.is_some_and(|start| start == DATABASE_MAGIC);
        let logs = DatabaseLog::ALL.into_iter().filter(|_| is_database);
        logs.map(|log| [&path[..path.len() - 1], &[log.beside(&entry.name)]].concat()).chain([path.to_vec()]).collect()
    }
}

struct RemovalSearch<'a> {
    fs: &'a Fs,
    current: View,
    top: &'a [String],
    /// Folded.
    text: Option<&'a str>,
    limit: usize,
}

impl RemovalSearch<'_> {
    /// Returns what `new` deleted of `old`, as far as the current version lacks it too.
    async fn between(&self, old: &Publication, new: &Publication) -> Result<Vec<RemovedPath>> {
        let Self { fs, top, .. } = *self;
        let (before, after) = (fs.view_of(old)?, fs.view_of(new)?);
        let [old_nodes, new_nodes, current_nodes] = [&before, &after, &self.current].map(|view| fs.nodes(view.tree()));
        let start = PathChange { path: top.to_vec(), old: before.link(top).await?, new: after.link(top).await? };
        let mut gone = TreeComparer::new(&old_nodes, &new_nodes).list(vec![start], DiffDepth::Topmost).await?;
        take_moves(&mut gone);
        let mut starts = Vec::new();
        for change in gone {
            let Some(link) = change.old else { continue };
            // A file or link in the place of a folder has deleted what was in that.
            if change.new.is_none() || old_nodes.is_directory(link.cid).await? {
                starts.push(PathChange { new: self.current.link(&change.path).await?, ..change });
            }
        }
        let mut comparer = TreeComparer::new(&old_nodes, &current_nodes);
        let mut paths = BTreeSet::new();
        for change in comparer.list(starts, DiffDepth::Topmost).await? {
            let Some(link) = change.old else { continue };
            let is_opened = change.path == top || change.new.is_some();
            if self.text.is_some() {
                // The entry's own name counts only if it is gone.
                let first = change.path.len() + usize::from(change.new.is_some());
                let start = vec![PathChange { new: None, ..change }];
                let visit = |file: PathChange| {
                    for end in (first.max(1)..=file.path.len()).filter(|end| self.matches(&file.path[end - 1])) {
                        if paths.len() < self.limit {
                            paths.insert(file.path[..end].to_vec());
                        }
                    }
                };
                comparer.visit(start, DiffDepth::Leaves, visit).await?;
            } else if is_opened && let Some(entries) = old_nodes.entries(link.cid).await? {
                paths.extend(entries.into_keys().map(|name| [&change.path[..], &[name]].concat()));
            } else if change.new.is_none() {
                paths.insert(change.path);
            }
        }
        let mut removed = Vec::new();
        for path in paths {
            if let Some(mut entry) = before.lookup(&path).await? {
                // The size of a folder is that of its chunks, which needs no walk.
                entry.content.size =
                    if entry.kind == ContentKind::Directory { entry.link.tsize } else { entry.content.size };
                removed.push(RemovedPath {
                    path,
                    entry,
                    version: old.clone(),
                    removed_milliseconds: new.time_milliseconds,
                });
            }
        }
        Ok(removed)
    }

    fn matches(&self, name: &str) -> bool {
        self.text.is_some_and(|text| fold(name).contains(text))
    }
}
