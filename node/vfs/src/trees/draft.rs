//! Applies edits to a tree in memory. Only the directories above an edit are read and written again.

mod modes;
mod replay;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, Mutex},
};

use futures::future::{OptionFuture, try_join_all};
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_content::inspect::{ReadError, dag_error, fetch_error};
use p2p_node_util::{lock, plain_text::unicode_forms};
use p2p_protocol::{
    Chunk, Cid, Codec, Multihash,
    dag::{ChildLink, DagError, DagProfile, DirectoryEditor, FileMetadata, MAX_ENTRIES, decode, links},
    seal::{ContentKey, OVERHEAD_BYTES},
};

use super::{
    LocatedEntry, MovedEntry, Placed, TreeEdit, TreePath, WhenTaken, check_new_path, join_path, numbered_name,
    paths::database_of,
};
use crate::{Result, error::FsError};

/// Size hint for a node: a directory of a few hundred entries.
const NODE_BYTES: u64 = 16 << 10;
/// Maximum number of directory entries that a draft may hold, at about 200 bytes each including their new chunks.
const MAX_OPEN_ENTRIES: usize = 1 << 19;

/// Fetches the plaintext of a stored node of the tree `name`.
pub(crate) async fn fetch_node(source: &impl ChunkSource, name: &str, cid: Cid) -> Result<Chunk> {
    Ok(source.chunk(cid, NODE_BYTES).await.map_err(|why| fetch_error(name, &why))?.0)
}

/// Prefetched nodes that replace the chunk source during a read that must not wait.
#[derive(Default)]
struct NodeSupply {
    fetched: HashMap<Cid, Chunk>,
    /// The requested nodes that were not prefetched. Their reads stay pending for ever.
    wanted: Vec<Cid>,
}

/// The nodes of a tree, including new ones that are not stored yet.
#[derive(Clone)]
pub struct DraftNodes<S> {
    pub(crate) source: S,
    /// The tree's name, for errors.
    pub(crate) name: String,
    /// The new nodes in their stored, possibly encrypted, form. Some may not be in the final tree.
    pub made: HashMap<Multihash, Chunk>,
    supply: Option<Arc<Mutex<NodeSupply>>>,
    profile: DagProfile,
    key: Option<ContentKey>,
}

impl<S: ChunkSource> DraftNodes<S> {
    pub fn new(source: S, name: &str, profile: DagProfile, key: Option<ContentKey>) -> Self {
        let profile = key.iter().cloned().fold(profile, DagProfile::with_key);
        Self { source, name: name.to_owned(), made: HashMap::new(), supply: None, profile, key }
    }

    pub(crate) fn key(&self) -> Option<ContentKey> {
        self.key.clone()
    }

    pub(crate) fn profile(&self) -> DagProfile {
        self.profile.clone()
    }

    /// Adds a new node in its stored, possibly encrypted, form.
    pub(crate) fn keep(&mut self, chunk: Chunk) {
        self.made.insert(chunk.cid().hash, chunk);
    }

    /// Makes a raw chunk.
    pub(crate) fn write_leaf(&mut self, bytes: Vec<u8>) -> Result<ChildLink> {
        let (link, chunk) = self.profile.leaf(bytes.into()).ok_or_else(|| FsError::TooLarge(self.name.clone()))?;
        self.keep(chunk);
        Ok(ChildLink { cid: link.cid, tsize: link.tsize })
    }

    /// Returns the plaintext of a node.
    pub(crate) async fn read(&self, cid: Cid) -> Result<Chunk> {
        Ok(match (self.made.get(&cid.hash).cloned(), &self.key) {
            (Some(chunk), Some(key)) => key.open(cid, chunk).map_err(|_| ReadError::WrongKey(self.name.clone()))?,
            (Some(chunk), None) => chunk,
            (None, _) => self.fetch(cid).await?,
        })
    }

    async fn fetch(&self, cid: Cid) -> Result<Chunk> {
        let Some(supply) = &self.supply else { return fetch_node(&self.source, &self.name, cid).await };
        if let Some(chunk) = lock(supply).fetched.get(&cid) {
            return Ok(chunk.clone());
        }
        lock(supply).wanted.push(cid);
        std::future::pending().await
    }

    /// Returns the CID and length under which a chunk with `bytes` of plaintext is stored.
    pub(crate) fn stored(&self, cid: Cid, bytes: u64) -> (Cid, u32) {
        let (codec, overhead) = if self.key.is_some() { (Codec::Raw, OVERHEAD_BYTES as u64) } else { (cid.codec, 0) };
        (Cid { codec, ..cid }, u32::try_from(bytes.saturating_add(overhead)).unwrap_or(u32::MAX))
    }

    /// Returns the link that an add would make to `cid`. A leaf is not read if its `size` is known.
    pub(crate) async fn link_to(&self, cid: Cid, size: Option<u64>) -> Result<ChildLink> {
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

    pub(crate) fn valid<T>(&self, decoded: Result<T, DagError>) -> Result<T> {
        decoded.map_err(|why| dag_error(&self.name, why).into())
    }

    /// Makes the chunks of a directory.
    pub(crate) async fn write(&mut self, mut directory: DirectoryEditor) -> Result<ChildLink> {
        while directory.needs_shards(&self.profile) {
            self.read_shards(&mut directory, MAX_OPEN_ENTRIES).await?;
        }
        let link = directory.finish(&self.profile, &mut |chunk| drop(self.made.insert(chunk.cid().hash, chunk)));
        self.valid(link)
    }

    /// Returns all entries of a directory, or `None` if `cid` is not a directory.
    pub(crate) async fn entries(&self, cid: Cid) -> Result<Option<BTreeMap<String, ChildLink>>> {
        let mut directory = match self.open(cid, &[]).await {
            Err(FsError::NotFolder(_)) => return Ok(None),
            opened => opened?,
        };
        while !directory.unread_shards().is_empty() {
            self.read_shards(&mut directory, MAX_ENTRIES).await?;
        }
        Ok(Some(directory.entries().clone()))
    }

    pub(crate) async fn is_directory(&self, cid: Cid) -> Result<bool> {
        Ok(cid.codec != Codec::Raw && self.valid(decode(&self.read(cid).await?))?.is_directory())
    }

    pub(super) async fn open(&self, cid: Cid, path: &[String]) -> Result<DirectoryEditor> {
        let opened = if cid.codec == Codec::Raw { None } else { Some(DirectoryEditor::new(&self.read(cid).await?)) };
        match opened {
            None | Some(Err(DagError::NotADirectory(_))) => Err(FsError::NotFolder(join_path(&self.name, path))),
            Some(opened) => self.valid(opened),
        }
    }

    pub(super) async fn read_shards(&self, directory: &mut DirectoryEditor, max_entries: usize) -> Result<()> {
        if directory.entries().len() > max_entries {
            return Err(FsError::TooLarge(self.name.clone()));
        }
        let shards = try_join_all(directory.unread_shards().into_iter().map(|cid| self.read(cid))).await?;
        self.valid(shards.iter().try_for_each(|shard| directory.supply(shard)))
    }
}

#[derive(Clone, Default)]
struct DraftDirectory {
    editor: DirectoryEditor,
    /// An unchanged directory keeps its CID, even if another program laid it out differently.
    is_changed: bool,
}

/// A tree with the edits made so far.
#[derive(Clone)]
pub(crate) struct TreeDraft<S> {
    pub(super) nodes: DraftNodes<S>,
    root: Cid,
    /// The loaded directories, which always include their ancestors. A parent's link to an open directory is stale
    /// until the draft is closed.
    open: BTreeMap<TreePath, DraftDirectory>,
    open_entries: usize,
    /// Whether the current group has changed anything.
    is_touched: bool,
    /// The number of files that the current group has replaced.
    replaced: u64,
    /// The entries that the current group has moved.
    moved: Vec<MovedEntry>,
    /// Whether the writer of the current group supplies modes of its own.
    has_modes: bool,
    /// The numbered names that files were given because their paths were taken, by original path.
    numbered: HashMap<TreePath, String>,
}

/// Applies each group atomically, skipping those whose entry in `results` is already an error. Returns the nodes, the
/// new root, and the outcome of each group.
pub async fn apply_groups<S: ChunkSource>(
    nodes: &DraftNodes<S>,
    root: Cid,
    groups: &[Vec<TreeEdit>],
    mut results: Vec<Result<Placed>>,
) -> Result<(DraftNodes<S>, Cid, Vec<Result<Placed>>)> {
    'draft: loop {
        let mut draft = TreeDraft::new(nodes.clone(), root);
        for (group, result) in groups.iter().zip(&mut results) {
            draft.is_touched = false;
            if result.is_ok() {
                *result = draft.apply_all(group).await;
            }
            // A group rarely fails halfway, so starting over is cheaper than copying the draft before each group.
            if result.is_err() && draft.is_touched {
                continue 'draft;
            }
        }
        let (nodes, root) = draft.finish().await?;
        return Ok((nodes, root, results));
    }
}

impl<S: ChunkSource> TreeDraft<S> {
    pub(crate) fn new(nodes: DraftNodes<S>, root: Cid) -> Self {
        Self {
            nodes,
            root,
            open: BTreeMap::new(),
            open_entries: 0,
            is_touched: false,
            replaced: 0,
            moved: Vec::new(),
            has_modes: false,
            numbered: HashMap::new(),
        }
    }

    /// Writes the changed directories, and returns the nodes and the new root.
    pub(crate) async fn finish(mut self) -> Result<(DraftNodes<S>, Cid)> {
        self.close().await?;
        Ok((self.nodes, self.root))
    }

    pub(crate) async fn entry(&mut self, path: &[String]) -> Result<LocatedEntry> {
        let (path, link) = match path {
            [] => (Vec::new(), self.nodes.link_to(self.root, None).await?),
            _ => self.existing(path).await?,
        };
        Ok(LocatedEntry { path, link, is_directory: self.nodes.is_directory(link.cid).await? })
    }

    /// Runs `read`, which must not wait, using only the `fetched` nodes. Also returns the CIDs that it needed but that
    /// were not fetched.
    pub(crate) fn with_nodes<T>(
        &mut self,
        fetched: &mut HashMap<Cid, Chunk>,
        read: impl FnOnce(&mut Self) -> T,
    ) -> (T, Vec<Cid>) {
        let supply = Arc::new(Mutex::new(NodeSupply { fetched: std::mem::take(fetched), wanted: Vec::new() }));
        self.nodes.supply = Some(supply.clone());
        let result = read(self);
        self.nodes.supply = None;
        let supply = std::mem::take(&mut *lock(&supply));
        *fetched = supply.fetched;
        (result, supply.wanted)
    }

    /// Returns the link at `path`, if there is one. The link to a changed directory is stale.
    pub(crate) async fn link(&mut self, path: &[String]) -> Result<Option<ChildLink>> {
        if path.is_empty() {
            return self.nodes.link_to(self.root, None).await.map(Some);
        }
        Ok(self.find(path).await?.map(|(_, link)| link))
    }

    /// Returns `Some(Some(root))` for the entry at `path`, or `Some(None)` if there is none. Returns `None` for a
    /// changed directory, whose root is not known yet.
    pub(crate) async fn unedited_cid(&mut self, path: &[String]) -> Result<Option<Option<Cid>>> {
        Ok(match self.find(path).await? {
            Some((path, _)) if self.is_edited(&path) => None,
            found => Some(found.map(|(_, link)| link.cid)),
        })
    }

    /// Returns the mode and time of the directory at `path` if this draft created or changed it, so that no stored root
    /// is up to date.
    pub(crate) async fn edited_metadata(&mut self, path: &[String]) -> Result<Option<FileMetadata>> {
        let found = match path {
            [] => Some((Vec::new(), self.root)),
            _ => self.find(path).await?.map(|(path, link)| (path, link.cid)),
        };
        let Some((path, cid)) = found else { return Ok(None) };
        if !self.has_made(cid) && !self.open.get(&path).is_some_and(|open| open.is_changed) {
            return Ok(None);
        }
        let path = self.open_directory(&path, false).await?;
        Ok(Some(self.open[&path].editor.metadata))
    }

    /// Returns whether any edit has been applied.
    pub(crate) fn has_edits(&self) -> bool {
        self.is_touched
    }

    fn is_edited(&self, path: &[String]) -> bool {
        let mut inside = self.open.range(path.to_vec()..).take_while(|(open, _)| open.starts_with(path));
        inside.any(|(_, open)| open.is_changed)
    }

    /// Returns the root at `path`, if there is one.
    async fn exact_cid(&mut self, path: &[String]) -> Result<Option<Cid>> {
        if self.unedited_cid(path).await?.is_none() {
            self.close().await?;
        }
        Ok(self.link(path).await?.map(|link| link.cid))
    }

    /// Returns the entries of a directory. Links to changed directories are stale, as with [`link`](Self::link).
    pub(crate) async fn list(&mut self, path: &[String]) -> Result<Vec<(String, ChildLink)>> {
        let path = self.open_directory(path, false).await?;
        let editor = &mut self.open.entry(path).or_default().editor;
        while !editor.unread_shards().is_empty() {
            let known = editor.entries().len();
            self.nodes.read_shards(editor, MAX_OPEN_ENTRIES / 2).await?;
            self.open_entries += editor.entries().len() - known;
        }
        Ok(editor.entries().iter().map(|(name, link)| (name.clone(), *link)).collect())
    }

    /// Returns whether `cid` is a directory that only this draft has.
    pub(crate) fn has_made(&self, cid: Cid) -> bool {
        cid.codec != Codec::Raw && self.nodes.made.contains_key(&cid.hash)
    }

    /// Returns whether so many entries are loaded that the next listing may exceed the limit.
    pub(crate) fn is_crowded(&self) -> bool {
        self.open_entries + self.open.len() > MAX_OPEN_ENTRIES / 4
    }

    /// Applies a group of edits. After an error, the group may be partly applied.
    pub(crate) async fn apply_all(&mut self, edits: &[TreeEdit]) -> Result<Placed> {
        let mut path = TreePath::new();
        let was_absent = match edits {
            [TreeEdit::Swap(change)] => self.find(&change.content.path).await?.is_none(),
            _ => false,
        };
        self.replaced = 0;
        self.moved.clear();
        self.has_modes = edits.iter().any(|edit| matches!(edit, TreeEdit::Attributes { .. }));
        for edit in edits.iter().filter(|edit| !matches!(edit, TreeEdit::Attributes { .. })) {
            path = self.apply(edit).await?;
        }
        Ok(Placed { path, replaced: self.replaced, moved: std::mem::take(&mut self.moved), was_absent })
    }

    async fn apply(&mut self, edit: &TreeEdit) -> Result<TreePath> {
        match edit {
            TreeEdit::Put { path, link, taken } => self.put(path, *link, *taken).await,
            TreeEdit::Remove { path } => {
                let (path, _) = self.existing(path).await?;
                self.replace(&path, None).map(|()| path)
            }
            TreeEdit::Expect { path, cid } if self.exact_cid(path).await? == *cid => Ok(path.clone()),
            TreeEdit::Expect { path, .. } => Err(FsError::Changed(self.shown(path))),
            TreeEdit::Reset { path, cid } if self.exact_cid(path).await? == *cid => Ok(path.clone()),
            TreeEdit::Reset { path, cid } => {
                let link = OptionFuture::from(cid.map(|cid| self.nodes.link_to(cid, None))).await.transpose()?;
                self.overwrite(path, link).await.map(|()| path.clone())
            }
            TreeEdit::ExpectEmpty { path } => {
                let path = self.open_directory(path, false).await?;
                let editor = &self.open[&path].editor;
                let is_empty = editor.entries().is_empty() && editor.unread_shards().is_empty();
                if is_empty { Ok(path) } else { Err(FsError::NotEmpty(self.shown(&path))) }
            }
            TreeEdit::SetDirectory { path, metadata } => {
                let path = self.open_directory(path, false).await?;
                let old = &mut self.change(&path).metadata;
                *old = FileMetadata { mode: metadata.mode.or(old.mode), mtime: metadata.mtime.or(old.mtime) };
                Ok(path)
            }
            TreeEdit::Attributes { path, .. } => Ok(path.clone()),
            TreeEdit::Swap(change) => self.replay(change).await,
            TreeEdit::Move { from, to, replace } => self.rename(from, to, *replace).await,
            TreeEdit::MakeDirectory { path, parents: true } => self.open_directory(path, true).await,
            TreeEdit::MakeDirectory { path, parents: false } => {
                let empty = self.nodes.write(DirectoryEditor::default()).await?;
                self.put(path, empty, WhenTaken::Refuse).await
            }
        }
    }

    /// Sets an entry that was looked up before, and discards any open directories at or below its path.
    fn replace(&mut self, path: &[String], link: Option<ChildLink>) -> Result<()> {
        self.set(path, link)?;
        self.open.retain(|open, _| !open.starts_with(path));
        Ok(())
    }

    /// Sets an entry, and creates missing parent directories.
    async fn overwrite(&mut self, path: &[String], link: Option<ChildLink>) -> Result<()> {
        self.open_directory(&path[..path.len().saturating_sub(1)], true).await?;
        let (path, _) = self.locate(path).await?;
        self.replace(&path, link)
    }

    async fn rename(&mut self, from: &[String], to: &[String], replace: bool) -> Result<TreePath> {
        let (from, link) = self.existing(from).await?;
        let (target, old) = self.locate(to).await?;
        if target.starts_with(&from) && target != from {
            return Err(FsError::IntoItself(self.shown(&from)));
        }
        // Remove the entry first, so that it can be renamed to another Unicode form of its own name.
        self.set(&from, None)?;
        self.moved.push(MovedEntry { root: link.cid, replaces: old.is_some() && target != from });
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
                // Incoming names that differ only in their Unicode form must not replace each other.
                let mut forms = unicode_forms(name);
                forms.retain(|form| form == name || !incoming.entries().contains_key(form) && !used.contains(form));
                let (child, old) = self.child(&path, forms).await?;
                used.extend(child.last().filter(|found| *found != name).cloned());
                self.place(child, old, *link, taken, &mut merges).await?;
            }
        }
        Ok(placed)
    }

    /// Puts `link` at the path `wanted`, where `old` is. If both are directories to be merged, they are added to
    /// `merges` for the caller.
    async fn place(
        &mut self,
        wanted: TreePath,
        mut old: Option<ChildLink>,
        link: ChildLink,
        taken: WhenTaken,
        merges: &mut Vec<(TreePath, Cid)>,
    ) -> Result<TreePath> {
        let mut path = wanted.clone();
        // If a database got a numbered name, its log must follow, or it would end up beside a different database.
        if let Some(database) = database_of(&wanted).filter(|_| taken == WhenTaken::KeepBoth)
            && let Some(numbered) = self.numbered.get(&database)
        {
            let last = wanted.len() - 1;
            let name = [numbered.as_str(), &wanted[last][database[last].len()..]].concat();
            (path, old) = self.child(&wanted[..last], unicode_forms(&name)).await?;
        }
        let placed = self.place_or_number(path, old, link, taken, merges).await?;
        if let Some(name) = placed.last().filter(|_| placed != wanted) {
            self.numbered.insert(wanted, name.clone());
        }
        Ok(placed)
    }

    async fn place_or_number(
        &mut self,
        mut path: TreePath,
        mut old: Option<ChildLink>,
        mut link: ChildLink,
        taken: WhenTaken,
        merges: &mut Vec<(TreePath, Cid)>,
    ) -> Result<TreePath> {
        let (name, mut number) = (path.last().cloned().unwrap_or_default(), 1);
        while let Some(ChildLink { cid, .. }) = old {
            if taken == WhenTaken::Refuse {
                return Err(FsError::Exists(self.shown(&path)));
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
                (_, false, false) => {
                    if taken == WhenTaken::Merge {
                        link = self.with_mode_of(cid, link).await?;
                    }
                    self.replaced += u64::from(cid != link.cid);
                    break;
                }
                _ => return Err(FsError::Irreplaceable(self.shown(&path))),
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
            Ok(_) | Err(FsError::NoFolder(_)) => Err(FsError::NotFound(self.shown(path))),
            Err(why) => Err(why),
        }
    }

    async fn find(&mut self, path: &[String]) -> Result<Option<(TreePath, ChildLink)>> {
        match self.existing(path).await {
            Err(FsError::NotFound(_) | FsError::NotFolder(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Opens the parent directory of `path`. Returns the path in the tree's own Unicode form, and the link there.
    async fn locate(&mut self, path: &[String]) -> Result<(TreePath, Option<ChildLink>)> {
        let (name, above) = path.split_last().ok_or_else(|| FsError::Exists(self.shown(path)))?;
        let above = self.open_directory(above, false).await?;
        self.child_in_any_form(&above, name).await
    }

    /// Opens the directories along `path`, and returns the path in the tree's own Unicode form.
    pub(crate) async fn open_directory(&mut self, path: &[String], make: bool) -> Result<TreePath> {
        let (mut at, mut cid, mut rest) = (Vec::new(), self.root, path.iter());
        loop {
            if !self.open.contains_key(&at) {
                let editor = self.nodes.open(cid, &at).await?;
                self.open_entries += editor.entries().len();
                self.open.insert(at.clone(), DraftDirectory { editor, is_changed: false });
            }
            let Some(name) = rest.next() else { return Ok(at) };
            (at, cid) = match self.child_in_any_form(&at, name).await? {
                (child, Some(link)) => (child, link.cid),
                (child, None) if make => {
                    let empty = self.nodes.write(DirectoryEditor::default()).await?;
                    self.set(&child, Some(empty))?;
                    (child, empty.cid)
                }
                (child, None) => return Err(FsError::NoFolder(self.shown(&child))),
            };
        }
    }

    /// Like [`child`](Self::child), but matches any Unicode form of `name`. A name that mixes forms is found only among
    /// the entries already read, which is all of them in a directory of typical size.
    async fn child_in_any_form(&mut self, above: &[String], name: &str) -> Result<(TreePath, Option<ChildLink>)> {
        let found = self.child(above, unicode_forms(name)).await?;
        let Some(open) = self.open.get(above).filter(|_| found.1.is_none() && !name.is_ascii()) else {
            return Ok(found);
        };
        // The leading ASCII characters are the same in every form, so they narrow the search.
        let wanted = p2p_node_util::plain_text::composed(name);
        let start: String = wanted.chars().take_while(char::is_ascii).collect();
        let mut alike = open.editor.entries().range(start.clone()..).take_while(|(other, _)| other.starts_with(&start));
        let mixed = alike.find(|(other, _)| !other.is_ascii() && p2p_node_util::plain_text::composed(other) == wanted);
        Ok(mixed.map_or(found, |(other, link)| ([above, std::slice::from_ref(other)].concat(), Some(*link))))
    }

    /// Returns the path and link of the first of `names` that exists in the open directory `above`. If none exists,
    /// returns the path for the first name.
    async fn child(&mut self, above: &[String], names: Vec<String>) -> Result<(TreePath, Option<ChildLink>)> {
        if self.open_entries > MAX_OPEN_ENTRIES {
            return Err(FsError::TooLarge(self.nodes.name.clone()));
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
        let Some((name, above)) = path.split_last() else { return Err(FsError::Exists(shown)) };
        if link.is_some() {
            check_new_path(&self.nodes.name, path)?;
        }
        self.change(above).set(name, link).map_err(|why| FsError::BadPath { path: shown, why: why.to_string() })
    }

    fn change(&mut self, path: &[String]) -> &mut DirectoryEditor {
        let open = self.open.entry(path.to_vec()).or_default();
        (open.is_changed, self.is_touched) = (true, true);
        &mut open.editor
    }

    /// Writes the changed directories in reverse path order, so that children come before parents and the root is last.
    async fn close(&mut self) -> Result<()> {
        (self.is_touched, self.open_entries) = (true, 0);
        while let Some((path, DraftDirectory { editor, is_changed })) = self.open.pop_last() {
            if is_changed {
                let link = self.nodes.write(editor).await?;
                // Skip the path length check: an acknowledged move of a parent may have made this path too long.
                match path.split_last() {
                    None => self.root = link.cid,
                    Some((name, above)) => {
                        let set = self.change(above).set(name, Some(link));
                        self.nodes.valid(set)?;
                    }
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
