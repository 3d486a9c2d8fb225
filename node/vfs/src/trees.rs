//! Directory trees and edits to them, independent of any rules about versions.
//!
//! A [`draft`] rewrites the directories above the edits. [`uses`] finds the chunks that are added and removed,
//! [`kept_uses`] persists how often each chunk is used, and [`store`] stores the new chunks and updates the manifest.
//! [`diff`](mod@diff) compares two trees. [`attributes`] applies the edits to the version's attribute tree. No file
//! content is read.

mod attributes;
pub(crate) mod diff;
pub(crate) mod draft;
mod file_bytes;
mod kept_uses;
mod losses;
mod modes;
mod moves;
mod store;
pub(crate) mod uses;

use std::collections::HashSet;

use p2p_node_cluster::copies::fetch::{FetchJob, FetchPurpose};
use p2p_node_content::inspect::{MAX_PATH_BYTES, ReadError};
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{
    Cid, Codec,
    catalogue::{ContentKind, MAX_NAME_BYTES, Publication, Timeline},
    dag::{ChildLink, DagProfile, FileMetadata, check_new_name},
    seal::{ContentKey, RootKey, WrappedKey},
    two_way::copy_name::split_extension,
};

pub use self::losses::{LossKind, LostEntry};
pub(crate) use self::{
    diff::{TreeComparer, diff, roots, take_moves, take_moves_by},
    draft::{DraftNodes, TreeDraft, apply_groups, fetch_node},
    kept_uses::UseCache,
    modes::{attribute_root, recorded_modes},
    moves::PathMoves,
    store::{StoredTree, TreeRoots, confirm_root, submit_all},
};
use crate::{Fs, FsDeps, Result, error::FsError, names::queries::leads_to};
pub use p2p_protocol::dag::PathChange;

/// Path components below the root of a name.
pub type TreePath = Vec<String>;

/// One change to a tree. Paths match in any Unicode form.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum TreeEdit {
    /// Links stored content, which has the tree's key, at `path`.
    Put { path: TreePath, link: ChildLink, taken: WhenTaken },
    /// Removes an entry with all that is in it.
    Remove { path: TreePath },
    /// A precondition that fails unless `path` has the root `cid`, or does not exist if `cid` is `None`.
    Expect { path: TreePath, cid: Option<Cid> },
    /// Changes nothing, and fails unless `path` is an empty directory.
    ExpectEmpty { path: TreePath },
    /// Gives the directory at `path` the mode or time that `metadata` has.
    SetDirectory { path: TreePath, metadata: FileMetadata },
    /// Sets `path` to the stored root `cid`, or removes it for `None`, regardless of what is there.
    Reset { path: TreePath, cid: Option<Cid> },
    /// Replays a change that was made to another tree. Fails if this tree has changed the path differently.
    Swap(PathChange),
    /// Moves an entry to another path. With `replace`, a file may replace a file.
    Move { from: TreePath, to: TreePath, replace: bool },
    /// Creates a directory. With `parents`, also creates missing parents, and succeeds if the directory exists.
    MakeDirectory { path: TreePath, parents: bool },
    /// Sets the attributes of the entry that was just put at `path` to a stored subtree of an attribute tree.
    Attributes { path: TreePath, link: ChildLink },
}

impl TreeEdit {
    /// Returns the paths at which it puts or removes an entry.
    pub fn paths(&self) -> impl Iterator<Item = &TreePath> {
        let paths = match self {
            Self::Move { from, to, .. } => [Some(from), Some(to)],
            Self::Put { path, .. }
            | Self::Remove { path }
            | Self::Reset { path, .. }
            | Self::MakeDirectory { path, .. } => [Some(path), None],
            Self::Swap(change) => [Some(&change.path), None],
            Self::Expect { .. } | Self::ExpectEmpty { .. } | Self::SetDirectory { .. } | Self::Attributes { .. } => {
                [None, None]
            }
        };
        paths.into_iter().flatten()
    }

    /// Returns the path whose existing content, if any, this edit discards.
    pub(crate) fn overwrites(&self) -> Option<&TreePath> {
        if let Self::Put { path, .. } | Self::Remove { path } = self { Some(path) } else { None }
    }
}

/// The outcome of a group of edits.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Placed {
    /// The resulting path of the last edit, in the tree's own Unicode form.
    pub path: TreePath,
    /// Number of files that were replaced by other content.
    pub replaced: u64,
    /// The entry of each [`TreeEdit::Move`], in order.
    pub moved: Vec<MovedEntry>,
}

/// An entry that an edit has moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MovedEntry {
    /// Its root, which is stale for an edited directory.
    root: Cid,
    /// Whether its new path was taken.
    replaces: bool,
}

/// What a put does if its path exists. It never drops a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhenTaken {
    /// Fail.
    Refuse,
    /// A file replaces a file.
    Replace,
    /// A file replaces a file, and directories are merged.
    Merge,
    /// Directories are merged, and other content gets a [`numbered_name`].
    KeepBoth,
}

/// A head of a name that this node may edit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EditableTree {
    /// The name.
    pub name: String,
    /// The head at the time of the lookup. Edits apply to whichever version continues it at the time of the commit.
    pub head: Publication,
    /// The key, if the name is encrypted.
    pub key: Option<RootKey>,
}

impl EditableTree {
    /// Returns the key with which new content must be sealed.
    pub fn content_key(&self) -> Option<ContentKey> {
        self.key.as_ref().map(|root| root.key.clone())
    }

    /// Returns whether `other` is the same tree, possibly at an earlier or later version.
    pub fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && (leads_to(&self.head, &other.head) || leads_to(&other.head, &self.head))
    }

    pub(crate) fn roots(&self) -> TreeRoots {
        TreeRoots { content: self.root(), attributes: self.head.lineage.attributes }
    }

    /// Returns the CID of the root's plaintext.
    pub fn root(&self) -> Cid {
        self.key.as_ref().map_or(self.head.root, |key| Cid { codec: key.codec, ..self.head.root })
    }
}

/// An existing entry of a tree, or its root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocatedEntry {
    /// The path in the tree's own Unicode form.
    pub path: TreePath,
    /// The entry's content.
    pub link: ChildLink,
    /// Whether it is a directory.
    pub is_directory: bool,
}

impl Fs {
    /// Asks the peers for the newest versions of the names in `references`, once for each name.
    #[boxed]
    pub async fn refresh(&self, references: &[String]) {
        let FsDeps { catalogue, catalogue_sync, inspect, locate, .. } = &*self.deps;
        locate.discovered().await;
        catalogue.wait_for_first_catalogue_sync().await;
        let mut asked = HashSet::new();
        for reference in references {
            let names: Vec<_> = match inspect.find_version(reference) {
                Ok((version, _)) => version.name.into_iter().collect(),
                // An unknown reference may be `MACHINE/NAME`, so try its first two components as names.
                Err(why) if why.may_be_outdated() => reference.split('/').take(2).map(str::to_owned).collect(),
                Err(_) => Vec::new(),
            };
            for name in names {
                if p2p_protocol::catalogue::check_name(&name).is_ok() && asked.insert(name.clone()) {
                    catalogue_sync.refresh(&name).await;
                }
            }
        }
    }

    /// Returns the tree that a reference names, and the path in it, which need not exist. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the reference is not a head of a name that this node can continue, or if this node has no key.
    #[boxed]
    pub async fn resolve_tree(&self, reference: &str) -> Result<(EditableTree, TreePath)> {
        let inspect = &self.deps.inspect;
        self.prepare_read(reference, false).await?;
        let plain = inspect.disambiguate(reference).await?;
        if let Ok((version, _)) = inspect.find_version(&plain) {
            self.prepare_two_way(&version).await;
        }
        let (version, path) = match inspect.find_version(&plain) {
            Ok(found) => found,
            Err(why) => {
                return Err(match inspect.suggest_by_label(&plain, why).await {
                    ReadError::FreshRoot(_) | ReadError::OnlyLabel { .. } => FsError::Unnamed(reference.to_owned()),
                    why => why.into(),
                });
            }
        };
        if !self.may_change(&version) {
            let publishers = vec![self.machine_name(&version.publisher)];
            return Err(ReadError::OtherPublisher { reference: reference.to_owned(), publishers }.into());
        }
        let tree = self.open_version(self.follow(&version)?)?;
        // Look the reference up again to distinguish an explicit old version from a name that has just got a new one.
        if tree.head.root != version.root && inspect.find_version(&plain)?.0 == version {
            let machine = inspect.machine_in_reference(&tree.head.publisher);
            let newest = format!("{machine}/{}@{}", tree.name, tree.head.version);
            return Err(FsError::OldVersion { reference: reference.to_owned(), newest });
        }
        Ok((tree, path))
    }

    /// Returns `version` if it is a head, and otherwise the head that continues it.
    pub(crate) fn follow(&self, version: &Publication) -> Result<Publication> {
        let name = version.name.clone().ok_or_else(|| FsError::Unnamed(version.label.clone()))?;
        let shared = self.deps.catalogue.writable(&name);
        let line = shared.timeline_of(version).filter(|line| line.is_active());
        let line = line.ok_or_else(|| FsError::Changed(name.clone()))?;
        let head = line.heads().find(|head| head.version_key() == version.version_key() || head.continues(version));
        Ok(head.unwrap_or(line.current()).clone())
    }

    /// Opens a version, which need not be a head, by finding its key. Fails if this node lacks the key.
    pub fn open_version(&self, head: Publication) -> Result<EditableTree> {
        let name = head.name.clone().ok_or_else(|| FsError::Unnamed(head.label.clone()))?;
        let key = head.wrapped_key.and_then(|wrapped| self.unwrap_key(&wrapped));
        if head.kind == ContentKind::Sealed && key.is_none() {
            return Err(FsError::NoKey(name));
        }
        Ok(EditableTree { name, head, key })
    }

    /// Checks that new content and file names may be encrypted with the tree's key.
    ///
    /// # Errors
    /// [`FsError::OldKey`] if the key is from before a key rotation, so that a locked-out machine may know it.
    /// [`FsError::Unsealed`] if the tree has no key although its name is encrypted.
    pub fn check_key(&self, tree: &EditableTree) -> Result<()> {
        self.check_key_of(tree, self.needs_sealing(&tree.head))
    }

    /// Returns whether `head` must be encrypted again before it is written to. This scans all versions of its name.
    pub(crate) fn needs_sealing(&self, head: &Publication) -> bool {
        // A claiming writer has already passed this check.
        head.lineage.writer.is_none() && self.is_unsealed(head)
    }

    /// Like [`check_key`](Self::check_key), given the result of [`needs_sealing`](Self::needs_sealing).
    pub(crate) fn check_key_of(&self, tree: &EditableTree, needs_sealing: bool) -> Result<()> {
        if needs_sealing {
            return Err(FsError::Unsealed(tree.name.clone()));
        }
        let wrapped = tree.key.as_ref().and_then(|key| self.wrap_key(key));
        if wrapped == tree.head.wrapped_key { Ok(()) } else { Err(FsError::OldKey(tree.name.clone())) }
    }

    /// Returns whether `head` is not encrypted although its name is, as after a restore of an early version.
    pub(crate) fn is_unsealed(&self, head: &Publication) -> bool {
        let has_key = |name: &String| self.writable(name).timeline_of(head).and_then(last_key).is_some();
        head.wrapped_key.is_none() && head.name.as_ref().is_some_and(has_key)
    }

    /// Looks a path up. Cancel-safe.
    ///
    /// # Errors
    /// [`FsError::NotFound`] if it does not exist. Also fails if a directory above it cannot be read.
    #[boxed]
    pub async fn locate_entry(&self, tree: &EditableTree, path: &[String]) -> Result<LocatedEntry> {
        TreeDraft::new(self.nodes(tree), tree.root()).entry(path).await
    }

    pub(crate) fn wrap_key(&self, key: &RootKey) -> Option<WrappedKey> {
        self.deps.keyring.as_ref()?.current().wrap(key)
    }

    pub(crate) fn unwrap_key(&self, wrapped: &WrappedKey) -> Option<RootKey> {
        self.deps.keyring.as_ref()?.current().unwrap(wrapped)
    }

    /// Returns the nodes of a version.
    pub(crate) fn nodes(&self, tree: &EditableTree) -> DraftNodes<FetchJob> {
        self.nodes_for(FetchPurpose::Work, tree)
    }

    pub(crate) fn nodes_for(&self, purpose: FetchPurpose, tree: &EditableTree) -> DraftNodes<FetchJob> {
        let job =
            self.deps.fetch.for_purpose(purpose).begin(tree.head.root, vec![tree.head.publisher], tree.head.replicas);
        self.nodes_from(job, &tree.name, tree.content_key())
    }

    /// Returns the nodes of a tree that is not published yet.
    pub(crate) fn new_nodes(&self, name: &str, replicas: u8, key: Option<ContentKey>) -> DraftNodes<FetchJob> {
        // Without a root there are no provider records, so only the replica sets are asked.
        self.nodes_from(self.deps.fetch.begin(Cid::of(Codec::Raw, &[]), Vec::new(), replicas), name, key)
    }

    fn nodes_from(&self, job: FetchJob, name: &str, key: Option<ContentKey>) -> DraftNodes<FetchJob> {
        let job = key.iter().cloned().fold(job, |job, key| job.with_key(key, self.deps.blocking.clone()));
        DraftNodes::new(job, name, DagProfile::STANDARD, key)
    }
}

/// Returns the key of the last encrypted version of a timeline.
pub(crate) fn last_key(line: &Timeline) -> Option<WrappedKey> {
    line.versions().iter().find_map(|version| version.wrapped_key)
}

/// Checks that the tree `name` can have an entry at `path`.
pub(crate) fn check_new_path(name: &str, path: &[String]) -> Result<()> {
    let shown = join_path(name, path);
    let why = match path.last().map(|last| check_new_name(last)) {
        Some(Err(why)) => why.to_string(),
        _ if shown.len() > MAX_PATH_BYTES => format!("it is over {MAX_PATH_BYTES} bytes long"),
        _ => return Ok(()),
    };
    Err(FsError::BadPath { path: shown, why })
}

/// Returns a path in composed Unicode form, so that paths which a tree treats as the same compare equal.
pub fn composed_path(path: &[String]) -> TreePath {
    path.iter().map(|name| composed(name).into_owned()).collect()
}

/// Returns the reference to `path` below the reference `root`.
pub fn join_path(root: &str, path: &[String]) -> String {
    path.iter().fold(root.to_owned(), |above, name| above + "/" + name)
}

/// Inserts `number` before the extension, so that `image.jpg` and 2 give `image (2).jpg`. A long name is truncated to
/// stay within file system limits.
pub fn numbered_name(name: &str, number: u64) -> String {
    let (stem, _) = split_extension(name);
    let stem = stem.strip_suffix(".tar").filter(|rest| !rest.is_empty()).unwrap_or(stem);
    let ending = format!(" ({number}){}", &name[stem.len()..]);
    format!("{}{ending}", &stem[..stem.floor_char_boundary(MAX_NAME_BYTES - ending.len())])
}
