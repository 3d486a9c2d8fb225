//! Converts a new directory tree into changes of the two-way state, by comparing it with the tree that its author saw.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_util::plain_text::composed;
use p2p_protocol::{
    Cid,
    dag::ChildLink,
    two_way::{
        DatabaseLog, DirectoryHead, Dot, EntryContent, ShownDirectory, ShownFile, StateDirectory, StateFile, StateKind,
        StateLayout, StateWrite, TwoWayState, is_repository_name,
    },
};

use super::{
    DescribedLink,
    content::{describe, with_logs},
    draw::DrawnTree,
    is_same_content,
};
use crate::{
    Result,
    error::FsError,
    trees::{DraftNodes, PathMoves, TreePath, check_new_path},
};

/// Maximum number of root chunks read concurrently.
const CONCURRENT_READS: usize = 64;

/// How a new tree was produced.
#[derive(Debug)]
pub(super) enum TreeAuthor {
    /// By editing the merged tree. The author did not see the current content at the `spared` paths, so that content is
    /// kept.
    Edits { moves: PathMoves, spared: HashSet<TreePath> },
    /// As a whole tree. A changed mtime alone is not treated as a change, and a file that equals the stored one reuses
    /// its dots.
    Whole,
}

pub(super) struct TreeAbsorber<'a> {
    pub(super) nodes: &'a DraftNodes<FetchJob>,
    /// The tree that the author saw.
    pub(super) seen: &'a DrawnTree,
    /// The current state, which the changes apply to.
    pub(super) now: &'a StateLayout,
    pub(super) author: &'a TreeAuthor,
}

/// A directory of the new tree.
struct AbsorbedDirectory {
    path: TreePath,
    cid: Cid,
    /// The directories of the state that it corresponds to. There is at least one.
    heads: Vec<DirectoryHead>,
    /// Its index in the layout that the author saw, if it was there.
    origin: Option<usize>,
    /// The state entries that its files correspond to, with the names and contents that they have in the new tree.
    files: Vec<Arc<StateFile>>,
}

impl AbsorbedDirectory {
    fn id(&self) -> Dot {
        self.heads[0].id
    }

    fn note(&mut self, name: &str, content: &EntryContent, entries: &[Arc<StateFile>]) {
        let own = |entry: &Arc<StateFile>| match entry.name == name && entry.content == *content {
            true => entry.clone(),
            false => StateFile { name: name.to_owned(), content: content.clone(), ..**entry }.into(),
        };
        self.files.extend(entries.iter().map(own));
    }

    fn into_parts(self) -> impl Iterator<Item = (Dot, Arc<StateDirectory>)> {
        self.heads.into_iter().map(move |head| {
            let files: Vec<_> = self.files.iter().filter(|file| file.directory == head.id).cloned().collect();
            (head.id, StateDirectory::new(head, &files).into())
        })
    }
}

/// What became of a directory that the author saw.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DirectoryFate {
    Gone,
    Compared,
    /// The directory and everything below it are unchanged.
    Unchanged,
}

impl TreeAbsorber<'_> {
    /// Records in `write` the changes that turn the seen tree into the directory `root`. The same arguments always give
    /// the same dots. Returns the author's entries in the directories that were compared, unsorted and without a
    /// version vector.
    pub(super) async fn run(&self, root: Cid, write: &mut StateWrite) -> Result<TwoWayState> {
        let mut has = TwoWayState::default();
        let seen = &self.seen.layout;
        let disturbed = self.above_moves();
        let mut fates = vec![DirectoryFate::Gone; seen.directories.len()];
        let mut open = vec![AbsorbedDirectory {
            path: Vec::new(),
            cid: root,
            heads: vec![DirectoryHead::default()],
            origin: Some(0),
            files: Vec::new(),
        }];
        while let Some(mut directory) = open.pop() {
            if let Some(origin) = directory.origin {
                let is_same = self.seen.link(origin).is_some_and(|link| link.cid == directory.cid);
                if is_same && !disturbed.contains(&origin) {
                    fates[origin] = DirectoryFate::Unchanged;
                    continue;
                }
                fates[origin] = DirectoryFate::Compared;
            }
            open.extend(self.compare(&mut directory, write).await?);
            has.directories.extend(directory.into_parts());
        }
        for (number, shown) in seen.directories.iter().enumerate().skip(1) {
            if fates[shown.parent] == DirectoryFate::Unchanged {
                fates[number] = DirectoryFate::Unchanged;
            } else if fates[number] == DirectoryFate::Gone {
                shown.heads().for_each(|head| write.remove_directory(head));
                self.remove_files(number, seen.files(number), write);
            }
        }
        Ok(has)
    }

    /// Returns the ancestors of every moved entry's original path. They must be compared even if their CID is
    /// unchanged, because an identical entry may have taken the moved one's place.
    fn above_moves(&self) -> HashSet<usize> {
        let TreeAuthor::Edits { moves, .. } = self.author else { return HashSet::new() };
        let origins = moves.0.iter().enumerate().filter_map(|(count, (from, _))| moves.origin(from, count));
        origins.flat_map(|path| (0..path.len()).filter_map(move |end| self.seen.layout.find(&path[..end]))).collect()
    }

    /// Records the changes to a directory's direct entries, and returns its subdirectories.
    async fn compare(
        &self,
        directory: &mut AbsorbedDirectory,
        write: &mut StateWrite,
    ) -> Result<Vec<AbsorbedDirectory>> {
        let entries = self.nodes.entries(directory.cid).await?;
        let mut entries = entries.ok_or_else(|| FsError::NotFolder(self.nodes.name.clone()))?;
        let mut old = directory.origin.map(|origin| self.seen.layout.files(origin)).unwrap_or_default();
        let joining = self.joining_names(&old, &entries).await?;
        old.retain(|name, file| {
            let is_same = !joining.contains(name)
                && file.content().links(name).all(|(name, link)| entries.get(&name) == Some(&link));
            if is_same {
                file.content().links(name).for_each(|(name, _)| _ = entries.remove(&name));
                directory.note(name, file.content(), file.entries());
            }
            !is_same
        });
        // A bare git repository remains a single state entry when it is edited or renamed.
        let repositories = || old.iter().filter(|(_, file)| file.content().kind == StateKind::Repository);
        let names: HashSet<_> = repositories().map(|(name, _)| name.clone()).collect();
        let roots: HashSet<_> = repositories().map(|(_, file)| file.content().node).collect();
        let described = stream::iter(entries).map(|(name, link)| {
            let is_repository = is_repository_name(&name) || names.contains(&*composed(&name)) || roots.contains(&link);
            self.describe(directory, name, link, is_repository)
        });
        let mut files = BTreeMap::new();
        let mut inside = Vec::new();
        for (name, link, described) in described.buffered(CONCURRENT_READS).try_collect::<Vec<_>>().await? {
            match described {
                DescribedLink::Entry(content) => drop(files.insert(name, content)),
                DescribedLink::Directory(mode) => inside.push(self.place(directory, &name, link.cid, mode, write)?),
            }
        }
        let there = self.unseen_files(directory);
        while let Some((name, content)) = files.pop_first() {
            let take_log = |log: DatabaseLog| {
                let name = log.beside(&name);
                files.get(&name).filter(|log| log.kind == StateKind::File && content.kind == StateKind::File)?;
                Some((log, files.remove(&name)?))
            };
            let logs: Vec<_> = DatabaseLog::ALL.into_iter().filter_map(take_log).collect();
            let name = composed(&name);
            let mode = content.mode.or(old.get(&*name).and_then(|old| old.content().mode));
            let content = EntryContent { mode, ..with_logs(content, &logs) };
            let entries = self.put(directory, &name, &content, (&mut old, &there), write).await;
            directory.note(&name, &content, &entries);
        }
        if let Some(origin) = directory.origin {
            self.remove_files(origin, old, write);
        }
        Ok(inside)
    }

    /// Returns the names of the databases and logs that must be combined into one entry, because one of the pair is new
    /// or has changed. If the log were a separate entry, each synced folder would combine the two itself, in conflict
    /// with the next write.
    async fn joining_names(
        &self,
        old: &BTreeMap<String, ShownFile>,
        entries: &BTreeMap<String, ChildLink>,
    ) -> Result<HashSet<String>> {
        let is_old = |name: &str, link: ChildLink| old.get(name).is_some_and(|old| old.content().node == link);
        let mut names = HashSet::new();
        for (log_name, log_link) in entries {
            let split = |log: DatabaseLog| Some((log, log_name.strip_suffix(log.ending())?));
            let Some((log, name)) = DatabaseLog::ALL.into_iter().find_map(split) else { continue };
            let Some(link) = entries.get(name) else { continue };
            let is_joined = old.get(name).is_some_and(|old| old.content().logs.contains(&(log, *log_link)));
            if is_joined || is_old(name, *link) && is_old(log_name, *log_link) {
                continue;
            }
            // Ignore an empty log, which merely reading the database leaves behind.
            if let DescribedLink::Entry(content) = describe(self.nodes, *log_link, false).await?
                && content.size > 0
                && let DescribedLink::Entry(database) = describe(self.nodes, *link, false).await?
                && database.kind == StateKind::File
            {
                names.extend([name.to_owned(), log_name.clone()]);
            }
        }
        Ok(names)
    }

    async fn describe(
        &self,
        above: &AbsorbedDirectory,
        name: String,
        link: ChildLink,
        is_repository: bool,
    ) -> Result<(String, ChildLink, DescribedLink)> {
        let old = above.origin.and_then(|origin| self.seen.layout.directories[origin].children.get(&name));
        let described = match old.is_some_and(|old| self.seen.link(*old) == Some(link)) {
            true => DescribedLink::Directory(None),
            false => describe(self.nodes, link, is_repository).await?,
        };
        Ok((name, link, described))
    }

    /// Records a file, and returns the state entries that represent it. An unchanged file is taken out of `old`, whose
    /// remaining files will be removed.
    async fn put(
        &self,
        directory: &AbsorbedDirectory,
        name: &str,
        content: &EntryContent,
        (old, there): (&mut BTreeMap<String, ShownFile>, &BTreeMap<String, ShownFile>),
        write: &mut StateWrite,
    ) -> Vec<Arc<StateFile>> {
        let equal = match self.if_same(old.get(name), content).await {
            Some(same) if self.keeps_mode(same.content(), content.mode).await => old.remove(name),
            Some(_) => None,
            None => self.if_same(there.get(name), content).await.cloned(),
        };
        if let Some(equal) = equal {
            return equal.entries().to_vec();
        }
        let has_new_mode = |seen: &ShownFile| {
            let StateFile { name: own_name, content: before, .. } = seen.entry();
            own_name == name && before.id == content.id && before.kind == content.kind && before.mode != content.mode
        };
        if old.get(name).is_some_and(has_new_mode)
            && let Some(seen) = old.remove(name)
        {
            let cleared = seen.content().mode.zip(content.mode).map_or(0, |(before, after)| before & !after);
            for edited in there.get(name).into_iter().flat_map(ShownFile::entries) {
                write.clear_mode_bits(edited, cleared);
            }
            let amended =
                seen.entries().iter().map(|entry| write.amend(entry, content.clone()).unwrap_or(entry.clone()));
            return amended.collect();
        }
        vec![write.add_file(directory.id(), name, content.clone())]
    }

    /// Returns `file` if the new tree is a whole tree and `file` already has this `content`.
    async fn if_same<'f>(&self, file: Option<&'f ShownFile>, content: &EntryContent) -> Option<&'f ShownFile> {
        let file = file.filter(|_| matches!(self.author, TreeAuthor::Whole))?;
        is_same_content((self.nodes, file.content()), (self.nodes, content)).await.then_some(file)
    }

    /// Returns whether `mode` means that the author left the mode of `seen` unchanged. A file stored without a mode, as
    /// by a drive, got its local mode from the author's umask, which never makes a file executable.
    async fn keeps_mode(&self, seen: &EntryContent, mode: Option<u32>) -> bool {
        if seen.mode == mode {
            return true;
        }
        if seen.kind == StateKind::File && mode.is_some_and(|mode| mode & 0o111 != 0) {
            return false;
        }
        let stored = describe(self.nodes, seen.node, false).await;
        matches!(stored, Ok(DescribedLink::Entry(EntryContent { mode: None, .. }) | DescribedLink::Directory(None)))
    }

    /// Returns the files of `directory` in the current state whose dots an identical file may reuse. Files that the
    /// author saw are excluded, because they are about to be removed if they were renamed.
    fn unseen_files(&self, directory: &AbsorbedDirectory) -> BTreeMap<String, ShownFile> {
        let (TreeAuthor::Whole, Some(number)) = (self.author, self.now.number_of(directory.id())) else {
            return BTreeMap::new();
        };
        let ids: HashSet<_> = directory.heads.iter().map(|head| head.id).collect();
        let parts = ids.iter().filter_map(|id| self.seen.layout.state.directories.get(id));
        let seen: HashSet<_> = parts.flat_map(|part| part.files()).map(|file| file.real_write()).collect();
        let is_unseen = |entry: &Arc<StateFile>| ids.contains(&entry.directory) && !seen.contains(&entry.real_write());
        let mut files = self.now.files(number);
        files.retain(|_, file| file.entries().iter().all(is_unseen));
        files
    }

    /// Finds, moves or creates the state directory that corresponds to the subdirectory `name` of `above`.
    fn place(
        &self,
        above: &AbsorbedDirectory,
        name: &str,
        cid: Cid,
        mode: Option<u32>,
        write: &mut StateWrite,
    ) -> Result<AbsorbedDirectory> {
        let name = composed(name).into_owned();
        let path = [&above.path[..], std::slice::from_ref(&name)].concat();
        let (origin, there) = match self.author {
            TreeAuthor::Edits { moves, .. } => (moves.origin(&path, moves.0.len()), None),
            TreeAuthor::Whole => (Some(path.clone()), self.now.number_of(above.id())),
        };
        let origin = origin.and_then(|origin| self.seen.layout.find(&origin));
        let there = there.and_then(|above| self.now.directories[above].children.get(&name));
        let is_new = |there: &&ShownDirectory| there.heads().all(|head| self.seen.layout.number_of(head.id).is_none());
        let there = there.map(|there| &self.now.directories[*there]).filter(is_new);
        let mut heads: Vec<_> = match (origin.map(|origin| &self.seen.layout.directories[origin]), there) {
            (Some(shown), _) => {
                let update = |mut head: DirectoryHead| {
                    write.revive(&head);
                    if Some(shown.parent) != above.origin || shown.name != name {
                        write.move_directory(&mut head, above.id(), &name);
                    }
                    if let Some(mode) = mode.filter(|mode| shown.mode() != Some(*mode)) {
                        write.set_mode(&mut head, mode);
                    }
                    head
                };
                shown.heads().cloned().map(update).collect()
            }
            (None, Some(there)) => there.heads().cloned().collect(),
            (None, None) => {
                check_new_path(&self.nodes.name, &path)?;
                vec![write.add_directory(above.id(), &name, mode)]
            }
        };
        heads.iter_mut().for_each(|head| head.place.parent = above.id());
        Ok(AbsorbedDirectory { path, cid, heads, origin, files: Vec::new() })
    }

    fn remove_files(&self, directory: usize, mut files: BTreeMap<String, ShownFile>, write: &mut StateWrite) {
        if let TreeAuthor::Edits { spared, .. } = self.author {
            let above = self.seen.layout.path(directory);
            files.retain(|name, _| {
                let path = [&above[..], std::slice::from_ref(name)].concat();
                !(1..=path.len()).any(|end| spared.contains(&path[..end]))
            });
        }
        files.values().flat_map(ShownFile::entries).for_each(|entry| write.remove_file(entry));
    }
}
