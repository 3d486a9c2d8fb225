//! Edits named folders in place: puts, removes and moves entries and makes directories, as one new version.
//!
//! Each name has a queue, and the requests that wait in it share a version. A [`draft`] rewrites the directories above
//! the edits. [`uses`] finds the chunks that come and go, and [`commit`] stores them, changes the manifest and
//! publishes. No file content is read. A name can have a sole [`writer`], which alone edits it.

mod commit;
mod draft;
mod error;
mod open;
mod removed;
mod retention;
#[cfg(test)]
mod tests;
mod uses;
mod writer;

use std::{
    collections::{HashMap, HashSet},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use p2p_node_cluster::{
    copies::{
        fetch::{FetchJob, FetchService},
        locate::LocateService,
        references::ReferenceTable,
        replicate::{ReplicateService, ReplicationReport},
    },
    names::{catalogue::Catalogue, catch_up::CatchUpService, rollout::ManifestRollout},
};
use p2p_node_content::inspect::{Inspect, ReadError};
use p2p_node_net::Keyring;
use p2p_node_util::{blocking::BlockingPool, worker::TaskGroup};
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, MAX_NAME_BYTES, Publication},
    dag::{ChildLink, DagProfile},
    seal::{ContentKey, RootKey},
};
use tokio::sync::oneshot;

use self::{
    draft::{DraftNodes, TreeDraft},
    uses::UseCache,
};
pub use self::{
    error::TreeError, open::OpenTree, removed::RemovedEntries, retention::remember_keep, writer::WholeFolder,
};

/// Requests that may wait, over all names. Each has a client connection, and a process has about this many.
const MAX_WAITING: usize = 1024;

type Result<T, E = TreeError> = std::result::Result<T, E>;

/// Path components below the root of a name.
pub type TreePath = Vec<String>;

/// One change to a tree. Paths match in any Unicode form.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // The variants document their fields.
pub enum TreeEdit {
    /// Links stored content, which has the tree's key, at `path`.
    Put { path: TreePath, link: ChildLink, taken: WhenTaken },
    /// Removes an entry with all that is in it. Fails if it is not the `expected` content.
    Remove { path: TreePath, expected: Option<Cid> },
    /// Gives an entry another path. With `replace`, a file may replace a file.
    Move { from: TreePath, to: TreePath, replace: bool },
    /// Makes a directory. With `parents`, also those above it, and it may exist.
    MakeDirectory { path: TreePath, parents: bool },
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
    /// The head as of the lookup. Edits apply to whatever continues it by then.
    pub head: Publication,
    /// The key, if the name is encrypted.
    pub key: Option<RootKey>,
}

impl EditableTree {
    /// Returns the key with which new content must be sealed.
    pub fn content_key(&self) -> Option<ContentKey> {
        self.key.as_ref().map(|root| root.key.clone())
    }

    /// Returns the CID of the root's plaintext.
    pub fn root(&self) -> Cid {
        self.key.as_ref().map_or(self.head.root, |key| Cid { codec: key.codec, ..self.head.root })
    }
}

/// An existing entry of a tree, or its root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocatedEntry {
    /// The path as the tree spells it.
    pub path: TreePath,
    /// The entry's content.
    pub link: ChildLink,
    /// Whether it is a directory.
    pub is_directory: bool,
}

/// The copies that an edit waits for. The default is all that the name has.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EditWait {
    /// Number of copies that suffices.
    pub copies: Option<u8>,
    /// Store only on this node.
    pub local: bool,
}

/// A version that edits led to. The caller has the peers confirm it.
#[derive(Clone, Debug)]
pub struct EditedVersion {
    /// The version that was edited, if the name existed.
    pub before: Option<Publication>,
    /// The new version, or the edited one if nothing changed.
    pub publication: Publication,
    /// The copies of the chunks that the tree gained.
    pub report: ReplicationReport,
}

/// The outcome of a request.
#[derive(Debug)]
pub struct EditOutcome {
    /// The version that has the groups which succeeded.
    pub version: EditedVersion,
    /// For each group, the path that its last edit led to.
    pub groups: Vec<Result<TreePath>>,
}

#[derive(Debug)]
struct QueuedEdits {
    tree: EditableTree,
    groups: Vec<Vec<TreeEdit>>,
    wait: EditWait,
    reply: oneshot::Sender<Result<EditOutcome>>,
}

/// What the tree service is built on.
#[derive(Debug)]
#[allow(missing_docs)] // The types document the fields.
pub struct TreeDeps {
    pub catalogue: Catalogue,
    pub catch_up: CatchUpService,
    pub inspect: Inspect,
    pub locate: LocateService,
    pub fetch: FetchService,
    pub references: ReferenceTable,
    pub replicate: ReplicateService,
    pub rollout: ManifestRollout,
    pub keyring: Option<Keyring>,
    /// Directory for data that does not fit in memory.
    pub scratch: PathBuf,
    pub blocking: BlockingPool,
    pub tasks: TaskGroup,
}

/// Edits named folders. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TreeService {
    deps: Arc<TreeDeps>,
    /// A name has a queue exactly while a task works on it.
    queues: Arc<Mutex<HashMap<String, Vec<QueuedEdits>>>>,
    uses: Arc<UseCache>,
    /// Held while a new name is checked and published, so that one new folder does not replace another.
    creating: Arc<tokio::sync::Mutex<()>>,
}

impl TreeService {
    /// Creates the service.
    pub fn new(deps: TreeDeps) -> Self {
        Self { deps: Arc::new(deps), queues: Arc::default(), uses: Arc::default(), creating: Arc::default() }
    }

    /// Asks the peers for the newest versions of the names in `references`, once for each name.
    pub async fn refresh(&self, references: &[String]) {
        let TreeDeps { catalogue, catch_up, inspect, locate, .. } = &*self.deps;
        locate.discovered().await;
        catalogue.wait_for_first_catch_up().await;
        let mut asked = HashSet::new();
        for reference in references {
            let names: Vec<_> = match inspect.find_version(reference) {
                Ok((version, _)) => version.name.into_iter().collect(),
                // The first component of an unknown name may be a machine.
                Err(why) if why.may_be_outdated() => reference.split('/').take(2).map(str::to_owned).collect(),
                Err(_) => Vec::new(),
            };
            for name in names {
                if p2p_protocol::catalogue::check_name(&name).is_ok() && asked.insert(name.clone()) {
                    catch_up.refresh(&name).await;
                }
            }
        }
    }

    /// Returns the tree that a reference names, and the path in it, which need not exist. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the reference is not a head of a name, or if this node may not change it or has no key.
    pub async fn resolve(&self, reference: &str) -> Result<(EditableTree, TreePath)> {
        let TreeDeps { catalogue, inspect, locate, .. } = &*self.deps;
        let plain = inspect.disambiguate(reference).await?;
        let (version, path) = match inspect.find_version(&plain) {
            Ok(found) => found,
            Err(why) => {
                return Err(match inspect.suggest_by_label(&plain, why).await {
                    ReadError::FreshRoot(_) | ReadError::OnlyLabel { .. } => TreeError::Unnamed(reference.to_owned()),
                    why => why.into(),
                });
            }
        };
        if !catalogue.shares_names() && version.publisher != locate.local() {
            let publishers = vec![locate.display_name(&version.publisher)];
            return Err(ReadError::OtherPublisher { reference: reference.to_owned(), publishers }.into());
        }
        let tree = self.follow(&version)?;
        self.check_writer(&tree.head, None)?;
        // The second lookup tells an old version from a name that has just moved on.
        if tree.head.root != version.root && inspect.find_version(&plain)?.0 == version {
            let machine = inspect.machine_in_reference(&tree.head.publisher);
            let newest = format!("{machine}/{}@{}", tree.name, tree.head.version);
            return Err(TreeError::OldVersion { reference: reference.to_owned(), newest });
        }
        Ok((tree, path))
    }

    /// Returns the head that `version` is, or that continues it.
    fn follow(&self, version: &Publication) -> Result<EditableTree> {
        let name = version.name.clone().ok_or_else(|| TreeError::Unnamed(version.label.clone()))?;
        let shared = self.deps.catalogue.writable(&name);
        let line = shared.timeline_of(version).filter(|line| line.is_active());
        let line = line.ok_or_else(|| TreeError::Changed(name.clone()))?;
        let head = line.heads().find(|head| head.version_key() == version.version_key() || head.continues(version));
        self.open_version(head.unwrap_or(line.current()).clone())
    }

    /// Finds the key of a version, which need not be a head.
    pub fn open_version(&self, head: Publication) -> Result<EditableTree> {
        let name = head.name.clone().ok_or_else(|| TreeError::Unnamed(head.label.clone()))?;
        let key = head.wrapped_key.and_then(|wrapped| self.deps.keyring.as_ref()?.current().unwrap(&wrapped));
        if head.kind == ContentKind::Sealed && key.is_none() {
            return Err(TreeError::NoKey(name));
        }
        Ok(EditableTree { name, head, key })
    }

    /// Checks that new content and file names may be sealed with the tree's key.
    ///
    /// # Errors
    /// [`TreeError::OldKey`] if the key is from before a rotation, so that an excluded machine may know it.
    pub fn check_key(&self, tree: &EditableTree) -> Result<()> {
        let wrapped = tree.key.as_ref().and_then(|key| self.deps.keyring.as_ref()?.current().wrap(key));
        if wrapped == tree.head.wrapped_key { Ok(()) } else { Err(TreeError::OldKey(tree.name.clone())) }
    }

    /// Looks a path up. Cancel-safe.
    ///
    /// # Errors
    /// [`TreeError::NotFound`] if it does not exist. Also fails if a directory above it cannot be read.
    pub async fn entry(&self, tree: &EditableTree, path: &[String]) -> Result<LocatedEntry> {
        TreeDraft::new(self.nodes(tree), tree.root()).entry(path).await
    }

    /// Returns the link to stored content of `size` bytes that has the tree's key. Cancel-safe.
    ///
    /// # Errors
    /// Fails if its root cannot be read.
    pub async fn link_to(&self, tree: &EditableTree, root: Cid, size: u64) -> Result<ChildLink> {
        self.nodes(tree).link_to(root, Some(size)).await
    }

    /// Applies `groups` in order, each wholly or not at all, and publishes one version of them and of concurrent
    /// requests. Once the request has left the queue, it completes even if the caller is cancelled.
    ///
    /// # Errors
    /// Fails if the name was removed, or if the version cannot be stored or published.
    pub async fn edit(&self, tree: &EditableTree, groups: Vec<Vec<TreeEdit>>, wait: EditWait) -> Result<EditOutcome> {
        let (reply, outcome) = oneshot::channel();
        {
            let mut queues = self.queues();
            if queues.values().map(Vec::len).sum::<usize>() >= MAX_WAITING {
                return Err(TreeError::Busy);
            }
            if !queues.contains_key(&tree.name) {
                drop(self.deps.tasks.task(self.clone().run_queue(tree.name.clone())));
            }
            queues.entry(tree.name.clone()).or_default().push(QueuedEdits { tree: tree.clone(), groups, wait, reply });
        }
        outcome.await.map_err(|_| ReadError::Stopped(tree.name.clone()))?
    }

    async fn run_queue(self, name: String) {
        while let Some(mut waiting) = self.take_waiting(&name) {
            while let Some(first) = waiting.first() {
                let kind = |of: &QueuedEdits| (of.wait, of.tree.content_key(), self.follow(&of.tree.head).ok());
                let shared = kind(first);
                let mut batch = vec![waiting.remove(0)];
                batch.extend(waiting.extract_if(.., |other| kind(other) == shared));
                self.run_batch(batch).await;
            }
        }
    }

    /// Takes the requests that still have a caller. Without any, it ends the queue.
    fn take_waiting(&self, name: &str) -> Option<Vec<QueuedEdits>> {
        let mut queues = self.queues();
        let mut waiting = queues.remove(name).filter(|waiting| !waiting.is_empty())?;
        queues.insert(name.to_owned(), Vec::new());
        waiting.retain(|request| !request.reply.is_closed());
        Some(waiting)
    }

    async fn run_batch(&self, batch: Vec<QueuedEdits>) {
        let groups: Vec<_> = batch.iter().flat_map(|request| request.groups.clone()).collect();
        let (mut all, is_alone) = (self.commit(&batch[0].tree, &groups, batch[0].wait, None).await, batch.len() == 1);
        for QueuedEdits { tree, groups, wait, reply } in batch {
            let outcome = match &mut all {
                Ok(all) => {
                    Ok(EditOutcome { version: all.version.clone(), groups: all.groups.drain(..groups.len()).collect() })
                }
                Err(why) if is_alone => Err(why.clone()),
                // The content of another request may be the cause.
                Err(_) => self.commit(&tree, &groups, wait, None).await,
            };
            let _cancelled = reply.send(outcome);
        }
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, Vec<QueuedEdits>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns what the service is built on.
    pub fn deps(&self) -> &TreeDeps {
        &self.deps
    }

    /// Starts reading the plaintext of a tree's chunks.
    pub(crate) fn source(&self, tree: &EditableTree) -> FetchJob {
        let job = self.deps.fetch.begin(tree.head.root, vec![tree.head.publisher], tree.head.replicas);
        tree.content_key().into_iter().fold(job, |job, key| job.with_key(key, self.deps.blocking.clone()))
    }

    fn nodes(&self, tree: &EditableTree) -> DraftNodes<FetchJob> {
        DraftNodes::new(self.source(tree), &tree.name, DagProfile::STANDARD, tree.content_key())
    }
}

/// Returns the reference to `path` below the reference `root`.
pub fn join_path(root: &str, path: &[String]) -> String {
    path.iter().fold(root.to_owned(), |above, name| above + "/" + name)
}

/// Returns `image (2).jpg` for `image.jpg` and 2. A long name is cut so that file systems still take it.
pub fn numbered_name(name: &str, number: u64) -> String {
    /// A longer ending is a part of the title rather than a file type.
    const MAX_EXTENSION_BYTES: usize = 16;
    let dot = name.rfind('.').filter(|at| *at > 0 && name.len() - at <= MAX_EXTENSION_BYTES);
    let stem = &name[..dot.unwrap_or(name.len())];
    let stem = stem.strip_suffix(".tar").filter(|rest| !rest.is_empty()).unwrap_or(stem);
    let ending = format!(" ({number}){}", &name[stem.len()..]);
    format!("{}{ending}", &stem[..stem.floor_char_boundary(MAX_NAME_BYTES - ending.len())])
}
