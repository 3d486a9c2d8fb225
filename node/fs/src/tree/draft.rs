//! Applies edits to a tree in memory. Only the directories above an edit are read and written again.

use std::collections::{BTreeMap, HashMap, HashSet};

use futures::future::try_join_all;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_content::inspect::{ReadError, dag_error, fetch_error};
use p2p_node_util::plain_text::unicode_forms;
use p2p_protocol::{
    Chunk, Cid, Codec, Multihash,
    dag::{ChildLink, DagError, DagProfile, DirectoryEditor, MAX_ENTRIES, decode, links},
    seal::{ContentKey, OVERHEAD_BYTES},
};

use super::{LocatedEntry, Result, TreeEdit, TreeError, TreePath, WhenTaken, join_path, numbered_name};

/// Size hint for a node: a directory of a few hundred entries.
const NODE_BYTES: u64 = 16 << 10;
/// Directory entries that a draft may hold, at about 200 bytes each with their new chunks.
const MAX_OPEN_ENTRIES: usize = 1 << 19;
/// Length of a new path. Linux opens no longer one.
const MAX_PATH_BYTES: usize = 4096;

/// The nodes of a tree, including new ones that are not stored yet.
#[derive(Clone)]
pub(super) struct DraftNodes<S> {
    pub(super) source: S,
    /// The tree's name, for errors.
    pub(super) name: String,
    /// The new nodes, as they are stored. Some may not be in the final tree.
    pub(super) made: HashMap<Multihash, Chunk>,
    profile: DagProfile,
    key: Option<ContentKey>,
}

impl<S: ChunkSource> DraftNodes<S> {
    pub(super) fn new(source: S, name: &str, profile: DagProfile, key: Option<ContentKey>) -> Self {
        let profile = key.iter().cloned().fold(profile, DagProfile::with_key);
        Self { source, name: name.to_owned(), made: HashMap::new(), profile, key }
    }

    /// Returns the plaintext of a node.
    pub(super) async fn read(&self, cid: Cid) -> Result<Chunk> {
        Ok(match (self.made.get(&cid.hash).cloned(), &self.key) {
            (Some(chunk), Some(key)) => key.open(cid, chunk).map_err(|_| ReadError::WrongKey(self.name.clone()))?,
            (Some(chunk), None) => chunk,
            (None, _) => self.source.chunk(cid, NODE_BYTES).await.map_err(|why| fetch_error(&self.name, &why))?.0,
        })
    }

    /// Returns the CID and length under which a chunk with `bytes` of plaintext is stored.
    pub(super) fn stored(&self, cid: Cid, bytes: u64) -> (Cid, u32) {
        let (codec, overhead) = if self.key.is_some() { (Codec::Raw, OVERHEAD_BYTES as u64) } else { (cid.codec, 0) };
        (Cid { codec, ..cid }, u32::try_from(bytes.saturating_add(overhead)).unwrap_or(u32::MAX))
    }

    /// Returns the link that an add would make to `cid`. A leaf is not read if its `size` is known.
    pub(super) async fn link_to(&self, cid: Cid, size: Option<u64>) -> Result<ChildLink> {
        let tsize = match (cid.codec, size) {
            (Codec::Raw, Some(size)) => size,
            (Codec::Raw, None) => self.read(cid).await?.len() as u64,
            (Codec::DagPb, _) => {
                let chunk = self.read(cid).await?;
                let own = self.stored(cid, chunk.len() as u64).1.into();
                self.valid(links(&chunk))?.iter().map(|link| link.tsize).fold(own, u64::saturating_add)
            }
        };
        Ok(ChildLink { cid, tsize })
    }

    pub(super) fn valid<T>(&self, decoded: Result<T, DagError>) -> Result<T> {
        decoded.map_err(|why| dag_error(&self.name, why).into())
    }

    /// Makes the chunks of a directory.
    pub(super) async fn write(&mut self, mut directory: DirectoryEditor) -> Result<ChildLink> {
        while directory.needs_shards(&self.profile) {
            self.read_shards(&mut directory, MAX_OPEN_ENTRIES).await?;
        }
        let link = directory.finish(&self.profile, &mut |chunk| drop(self.made.insert(chunk.cid().hash, chunk)));
        self.valid(link)
    }

    /// Returns all entries of a directory, or `None` if `cid` is none.
    pub(super) async fn entries(&self, cid: Cid) -> Result<Option<BTreeMap<String, ChildLink>>> {
        let mut directory = match self.open(cid, &[]).await {
            Err(TreeError::NotFolder(_)) => return Ok(None),
            opened => opened?,
        };
        while !directory.unread_shards().is_empty() {
            self.read_shards(&mut directory, MAX_ENTRIES).await?;
        }
        Ok(Some(directory.entries().clone()))
    }

    async fn is_directory(&self, cid: Cid) -> Result<bool> {
        Ok(cid.codec != Codec::Raw && self.valid(decode(&self.read(cid).await?))?.is_directory())
    }

    async fn open(&self, cid: Cid, path: &[String]) -> Result<DirectoryEditor> {
        let opened = if cid.codec == Codec::Raw { None } else { Some(DirectoryEditor::new(&self.read(cid).await?)) };
        match opened {
            None | Some(Err(DagError::NotADirectory(_))) => Err(TreeError::NotFolder(join_path(&self.name, path))),
            Some(opened) => self.valid(opened),
        }
    }

    async fn read_shards(&self, directory: &mut DirectoryEditor, max_entries: usize) -> Result<()> {
        if directory.entries().len() > max_entries {
            return Err(TreeError::TooLarge(self.name.clone()));
        }
        let shards = try_join_all(directory.unread_shards().into_iter().map(|cid| self.read(cid))).await?;
        self.valid(shards.iter().try_for_each(|shard| directory.supply(shard)))
    }
}

#[derive(Default)]
struct DraftDirectory {
    editor: DirectoryEditor,
    /// An unchanged directory keeps its CID, even if another program laid it out differently.
    is_changed: bool,
}

/// A tree with the edits made so far.
pub(super) struct TreeDraft<S> {
    nodes: DraftNodes<S>,
    root: Cid,
    /// The directories above an open one are open too. The link to an open directory is stale until the end.
    open: BTreeMap<TreePath, DraftDirectory>,
    open_entries: usize,
    /// Whether the current group has changed anything.
    is_touched: bool,
}

/// Applies each group wholly or not at all, unless its entry in `results` is an error already. Returns the nodes, the
/// new root, and the last path of each group.
pub(super) async fn apply_groups<S: ChunkSource>(
    nodes: &DraftNodes<S>,
    root: Cid,
    groups: &[Vec<TreeEdit>],
    mut results: Vec<Result<TreePath>>,
) -> Result<(DraftNodes<S>, Cid, Vec<Result<TreePath>>)> {
    'draft: loop {
        let mut draft = TreeDraft::new(nodes.clone(), root);
        for (group, result) in groups.iter().zip(&mut results) {
            draft.is_touched = false;
            for edit in group {
                if result.is_ok() {
                    *result = draft.apply(edit).await;
                }
            }
            // Failing halfway is rare, so starting over is cheaper than a copy for each group.
            if result.is_err() && draft.is_touched {
                continue 'draft;
            }
        }
        draft.close().await?;
        return Ok((draft.nodes, draft.root, results));
    }
}

impl<S: ChunkSource> TreeDraft<S> {
    pub(super) fn new(nodes: DraftNodes<S>, root: Cid) -> Self {
        Self { nodes, root, open: BTreeMap::new(), open_entries: 0, is_touched: false }
    }

    pub(super) async fn entry(&mut self, path: &[String]) -> Result<LocatedEntry> {
        let (path, link) = match path {
            [] => (Vec::new(), self.nodes.link_to(self.root, None).await?),
            _ => self.existing(path).await?,
        };
        Ok(LocatedEntry { path, link, is_directory: self.nodes.is_directory(link.cid).await? })
    }

    /// Returns the link at `path`. That of a changed directory is stale.
    pub(super) async fn link(&mut self, path: &[String]) -> Result<ChildLink> {
        if path.is_empty() { self.nodes.link_to(self.root, None).await } else { Ok(self.existing(path).await?.1) }
    }

    /// Returns the entries of a directory, with links as for [`link`](Self::link).
    pub(super) async fn list(&mut self, path: &[String]) -> Result<&BTreeMap<String, ChildLink>> {
        let path = self.open_directory(path, false).await?;
        let editor = &mut self.open.entry(path).or_default().editor;
        while !editor.unread_shards().is_empty() {
            let known = editor.entries().len();
            self.nodes.read_shards(editor, MAX_OPEN_ENTRIES / 2).await?;
            self.open_entries += editor.entries().len() - known;
        }
        Ok(editor.entries())
    }

    /// Returns whether `cid` is a directory that only this draft has.
    pub(super) fn has_made(&self, cid: Cid) -> bool {
        cid.codec != Codec::Raw && self.nodes.made.contains_key(&cid.hash)
    }

    /// Returns whether so much is open that the next listing may not fit.
    pub(super) fn is_crowded(&self) -> bool {
        self.open_entries + self.open.len() > MAX_OPEN_ENTRIES / 4
    }

    /// Applies one edit. After an error it may be half made.
    pub(super) async fn apply(&mut self, edit: &TreeEdit) -> Result<TreePath> {
        match edit {
            TreeEdit::Put { path, link, taken } => self.put(path, *link, *taken).await,
            TreeEdit::Remove { path, expected } => {
                if expected.is_some() && self.open.contains_key(path) {
                    self.close().await?;
                }
                let (path, link) = self.existing(path).await?;
                if expected.is_some_and(|expected| expected != link.cid) {
                    return Err(TreeError::Changed(self.shown(&path)));
                }
                self.set(&path, None)?;
                self.open.retain(|open, _| !open.starts_with(&path));
                Ok(path)
            }
            TreeEdit::Move { from, to, replace } => self.rename(from, to, *replace).await,
            TreeEdit::MakeDirectory { path, parents: true } => self.open_directory(path, true).await,
            TreeEdit::MakeDirectory { path, parents: false } => {
                let empty = self.nodes.write(DirectoryEditor::default()).await?;
                self.put(path, empty, WhenTaken::Refuse).await
            }
        }
    }

    async fn rename(&mut self, from: &[String], to: &[String], replace: bool) -> Result<TreePath> {
        let (from, link) = self.existing(from).await?;
        let (target, _) = self.locate(to).await?;
        if target.starts_with(&from) && target != from {
            return Err(TreeError::IntoItself(self.shown(&from)));
        }
        // The entry goes first, so that it can take another Unicode form of its own name.
        self.set(&from, None)?;
        let inside: Vec<_> = self.open.extract_if(.., |open, _| open.starts_with(&from)).collect();
        let to = self.put(to, link, if replace { WhenTaken::Replace } else { WhenTaken::Refuse }).await?;
        self.open.extend(inside.into_iter().map(|(path, open)| ([&to[..], &path[from.len()..]].concat(), open)));
        Ok(to)
    }

    async fn put(&mut self, path: &[String], link: ChildLink, taken: WhenTaken) -> Result<TreePath> {
        let ((path, old), mut merges) = (self.locate(path).await?, Vec::new());
        let placed = self.place(path, old, link, taken, &mut merges).await?;
        while let Some((path, cid)) = merges.pop() {
            let mut incoming = self.nodes.open(cid, &path).await?;
            while !incoming.unread_shards().is_empty() {
                self.nodes.read_shards(&mut incoming, MAX_OPEN_ENTRIES).await?;
            }
            self.open_directory(&path, false).await?;
            if !incoming.metadata.is_empty() {
                self.change(&path).metadata = incoming.metadata;
            }
            let mut used = HashSet::new();
            for (name, link) in incoming.entries() {
                // Names that differ only in their Unicode form must not replace each other if both come in.
                let mut forms = unicode_forms(name);
                forms.retain(|form| form == name || !incoming.entries().contains_key(form) && !used.contains(form));
                let (child, old) = self.child(&path, forms).await?;
                used.extend(child.last().filter(|found| *found != name).cloned());
                self.place(child, old, *link, taken, &mut merges).await?;
            }
        }
        Ok(placed)
    }

    /// Puts `link` where `old` is. Two directories are left to the caller in `merges`.
    async fn place(
        &mut self,
        mut path: TreePath,
        mut old: Option<ChildLink>,
        link: ChildLink,
        taken: WhenTaken,
        merges: &mut Vec<(TreePath, Cid)>,
    ) -> Result<TreePath> {
        let (name, mut number) = (path.last().cloned().unwrap_or_default(), 1);
        while let Some(ChildLink { cid, .. }) = old {
            if taken == WhenTaken::Refuse {
                return Err(TreeError::Exists(self.shown(&path)));
            }
            if taken != WhenTaken::Replace && cid == link.cid && !self.open.contains_key(&path) {
                return Ok(path);
            }
            match (taken, self.nodes.is_directory(cid).await?, self.nodes.is_directory(link.cid).await?) {
                (WhenTaken::Merge | WhenTaken::KeepBoth, true, true) => {
                    merges.push((path.clone(), link.cid));
                    return Ok(path);
                }
                (WhenTaken::KeepBoth, ..) => number += 1,
                (_, false, false) => break,
                _ => return Err(TreeError::Irreplaceable(self.shown(&path))),
            }
            path.pop();
            (path, old) = self.child(&path, unicode_forms(&numbered_name(&name, number))).await?;
        }
        self.set(&path, Some(link))?;
        Ok(path)
    }

    async fn existing(&mut self, path: &[String]) -> Result<(TreePath, ChildLink)> {
        match self.locate(path).await {
            Ok((path, Some(link))) => Ok((path, link)),
            Ok(_) | Err(TreeError::NoFolder(_)) => Err(TreeError::NotFound(self.shown(path))),
            Err(why) => Err(why),
        }
    }

    /// Opens the directory above `path`. Returns the path as the tree spells it, and what is there.
    async fn locate(&mut self, path: &[String]) -> Result<(TreePath, Option<ChildLink>)> {
        let (name, above) = path.split_last().ok_or_else(|| TreeError::Exists(self.shown(path)))?;
        let above = self.open_directory(above, false).await?;
        self.child(&above, unicode_forms(name)).await
    }

    /// Opens the directories along `path`, and returns it as the tree spells it.
    pub(super) async fn open_directory(&mut self, path: &[String], make: bool) -> Result<TreePath> {
        let (mut at, mut cid, mut rest) = (Vec::new(), self.root, path.iter());
        loop {
            if !self.open.contains_key(&at) {
                let editor = self.nodes.open(cid, &at).await?;
                self.open_entries += editor.entries().len();
                self.open.insert(at.clone(), DraftDirectory { editor, is_changed: false });
            }
            let Some(name) = rest.next() else { return Ok(at) };
            (at, cid) = match self.child(&at, unicode_forms(name)).await? {
                (child, Some(link)) => (child, link.cid),
                (child, None) if make => {
                    let empty = self.nodes.write(DirectoryEditor::default()).await?;
                    self.set(&child, Some(empty))?;
                    (child, empty.cid)
                }
                (child, None) => return Err(TreeError::NoFolder(self.shown(&child))),
            };
        }
    }

    /// Returns the first of `names` that an open directory has, or else the path of the first name.
    async fn child(&mut self, above: &[String], names: Vec<String>) -> Result<(TreePath, Option<ChildLink>)> {
        if self.open_entries > MAX_OPEN_ENTRIES {
            return Err(TreeError::TooLarge(self.nodes.name.clone()));
        }
        let editor = &mut self.open.entry(above.to_vec()).or_default().editor;
        for (at, name) in names.iter().enumerate() {
            while let Some(shard) = editor.shard_for(name) {
                let (shard, known) = (self.nodes.read(shard).await?, editor.entries().len());
                self.nodes.valid(editor.supply(&shard))?;
                self.open_entries += editor.entries().len() - known;
            }
            if let Some(link) = editor.entries().get(name) {
                return Ok(([above, &names[at..=at]].concat(), Some(*link)));
            }
        }
        Ok(([above, &names[..1]].concat(), None))
    }

    /// Sets an entry that was looked up before.
    fn set(&mut self, path: &[String], link: Option<ChildLink>) -> Result<()> {
        let shown = self.shown(path);
        let Some((name, above)) = path.split_last() else { return Err(TreeError::Exists(shown)) };
        if link.is_some() && shown.len() > MAX_PATH_BYTES {
            return Err(TreeError::BadPath { path: shown, why: format!("it is over {MAX_PATH_BYTES} bytes long") });
        }
        self.change(above).set(name, link).map_err(|why| TreeError::BadPath { path: shown, why: why.to_string() })
    }

    fn change(&mut self, path: &[String]) -> &mut DirectoryEditor {
        let open = self.open.entry(path.to_vec()).or_default();
        (open.is_changed, self.is_touched) = (true, true);
        &mut open.editor
    }

    /// Writes the changed directories. A path sorts after those above it, so the root comes last.
    async fn close(&mut self) -> Result<()> {
        (self.is_touched, self.open_entries) = (true, 0);
        while let Some((path, DraftDirectory { editor, is_changed })) = self.open.pop_last() {
            if is_changed {
                let link = self.nodes.write(editor).await?;
                match path[..] {
                    [] => self.root = link.cid,
                    _ => self.set(&path, Some(link))?,
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(())
    }

    fn shown(&self, path: &[String]) -> String {
        join_path(&self.nodes.name, path)
    }
}
