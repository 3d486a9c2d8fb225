//! Stages a transaction's content: stores it with the name's key and number of copies before the commit links it.

use std::{path::Path, sync::Arc};

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_node_cluster::copies::replicate::{ReplicationOptions, ReplicationReport};
use p2p_node_content::{
    attributes::AttributeNode,
    distinct_chunks::DistinctChunks,
    import::VerifiedCar,
    ingest::{
        AddPlan, AnnotationMaker, CompleteDag, IngestOutcome, InheritedRules, NeededRules, PreviousEntry,
        PreviousVersion, ReadOptions,
    },
    inspect::Inspect,
};
use p2p_node_platform::FileTime;
use p2p_node_util::{boxed, lock, progress::JobProgress};
use p2p_protocol::{
    Chunk, Cid, Codec,
    catalogue::{ContentKind, Publication, WriterKind},
    chunker::ChunkerKind,
    dag::{
        ChildLink, DagLink, DagProfile, DirectoryBuilder, DirectoryEditor, EntryAttributes, FileAnnotation,
        FileMetadata, OWN_ATTRIBUTES, notable_mode, symlink_with_profile,
    },
    seal::ContentKey,
};
use tokio::{io::AsyncRead, sync::watch};

use super::{Transaction, TransactionBase};
use crate::{
    Result,
    error::FsError,
    names::{
        login::{SpaceClaim, SpaceMeter},
        opening::attribute_root,
        view::FsEntry,
    },
    trees::{TreePath, check_new_path, composed_path, join_path},
    writer::{
        Writer,
        commit::{NewRoot, WholeTree},
        tree_request::KeyChoice,
        volume::Volume,
    },
};

/// Where the content of an add comes from.
pub enum AddSource<'a> {
    /// A file, folder or link on this machine, by its absolute path.
    Path(&'a Path),
    /// The bytes of one file.
    Stream(Box<dyn AsyncRead + Send + Unpin>),
    /// A stream of chunks that another process built from its files, and the key that it encrypted them with.
    Forwarded(Box<dyn AsyncRead + Send + Unpin>, Option<ContentKey>),
    /// One root of a CAR archive.
    Car(&'a VerifiedCar, CompleteDag),
}

/// A file that is stored but not yet linked into a directory.
#[derive(Debug)]
pub struct StagedFile {
    /// Its root.
    pub link: DagLink,
    pub(super) report: ReplicationReport,
    pub(super) space: SpaceClaim,
    /// Held until the file is put, so that its empty placeholder is not published just before.
    _upload: Option<UploadNote>,
}

impl StagedFile {
    pub(super) fn new(link: DagLink, report: ReplicationReport) -> Self {
        Self { link, report, space: SpaceClaim::default(), _upload: None }
    }
}

/// A guard that keeps a path in the volume's list of running uploads until it is dropped.
#[derive(Debug)]
struct UploadNote(Volume, TreePath);

impl Drop for UploadNote {
    fn drop(&mut self) {
        let mut uploads = lock(&self.0.uploads);
        uploads.iter().position(|path| *path == self.1).map(|at| uploads.swap_remove(at));
    }
}

impl Transaction {
    /// Stores the content of an add. It becomes the root of a whole tree, or can be [linked](Self::link_to) into a
    /// head. `label` is its file name, if it has one, and `shown` is its path as the user typed it.
    ///
    /// # Errors
    /// Fails if the content cannot be read or stored, or if its encryption does not match the name's.
    #[boxed]
    pub async fn add<'a>(
        &mut self,
        source: AddSource<'a>,
        label: &'a str,
        shown: &str,
        mut read: ReadOptions,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<IngestOutcome> {
        let deps = self.writer.deps.clone();
        read.preserve |= self.preserves();
        let is_convergent = self.whole().is_some_and(|whole| whole.request.key == KeyChoice::Convergent);
        match &source {
            AddSource::Path(path) if is_convergent => {
                // The content is read twice, because the key is needed before the first chunk is built.
                let root = deps.ingest.root_of(path, shown, read.clone()).await?;
                self.take_key(deps.keyring.as_ref().map(|keyring| keyring.current().content_key(&root)))?;
            }
            AddSource::Stream(_) if is_convergent => return Err(FsError::ConvergentStream),
            AddSource::Forwarded(_, key) => self.take_key(key.clone())?,
            AddSource::Car(..) => self.take_key(None)?,
            AddSource::Path(_) | AddSource::Stream(_) => {}
        }
        (read.key, read.attributes) = (self.key(), true);
        let replication = self.wait.replication(self.replicas());
        if !replication.local {
            deps.locate.discovered().await;
        }
        let baseline =
            self.whole().map(|whole| deps.baselines.query(whole.request.name.as_deref(), label, replication));
        let plan = AddPlan { replication, baseline };
        let previous = self.previous_version();
        let is_stream = matches!(source, AddSource::Stream(_));
        let storing = async {
            match source {
                AddSource::Path(path) => deps.ingest.add_path(path, shown, plan, read, previous, progress).await,
                AddSource::Stream(bytes) => deps.ingest.add_stream(bytes, plan, read, progress).await,
                AddSource::Forwarded(chunks, _) => {
                    deps.ingest.add_forwarded(chunks, shown, plan, &*previous, progress).await
                }
                AddSource::Car(archive, dag) => deps.ingest.add_dag(archive.blocks(), dag, plan, progress).await,
            }
        };
        let content = self.refresh_during(storing).await?;
        let (label, shown) = (label.to_owned(), shown.to_owned());
        self.change_whole(|whole| whole.root = NewRoot::Listed { content: Box::new(content.clone()), label, shown });
        // Empty input keeps its form, for which the commit has a check.
        if is_stream
            && content.size > 0
            && let Some(attributes) = self.stage_previous_mode().await?
        {
            self.set_staged(content.root, Some(attributes), content.kind, String::new());
        }
        Ok(content)
    }

    /// Returns the patterns and modes that a whole tree inherits from its previous version. Only the `needed` ones are
    /// fetched, so that an add without them works offline.
    ///
    /// # Errors
    /// Fails if they are unavailable.
    #[boxed]
    pub async fn inherited_rules(&self, needed: NeededRules) -> Result<InheritedRules> {
        let mut rules = InheritedRules { modes: needed.modes.then(Vec::new), ..InheritedRules::default() };
        let Some(whole) = self.whole().filter(|whole| whole.request.name.is_some()) else { return Ok(rules) };
        rules.patterns = Some(Vec::new());
        if let Some(previous) = self.readable_previous(whole) {
            if needed.patterns {
                rules.patterns = Some(self.writer.names().stored_patterns(previous).await?);
            }
            if needed.modes {
                rules.modes = Some(self.writer.names().stored_modes(previous).await?);
            }
        }
        Ok(rules)
    }

    /// Returns the stored patterns of the edited version, relative to the folder at `path` in it.
    ///
    /// # Errors
    /// Fails if they are unavailable.
    #[boxed]
    pub async fn patterns_below(&self, path: &[String]) -> Result<Vec<String>> {
        let TransactionBase::Head(tree) = &self.base else { return Ok(Vec::new()) };
        Ok(p2p_node_content::scanner::patterns_below(&self.writer.names().stored_patterns(&tree.head).await?, path))
    }

    /// Returns the attribute tree of a whole tree's previous version, if the new version can link to it.
    pub(crate) fn previous_attributes(&self) -> Option<Cid> {
        let previous = self.writer.names().open_version(self.whole()?.previous.clone()?).ok()?;
        attribute_root(&previous.head).filter(|_| previous.content_key() == self.key())
    }

    fn readable_previous<'a>(&self, whole: &'a WholeTree) -> Option<&'a Publication> {
        whole
            .previous
            .as_ref()
            .filter(|old| old.is_content() && self.writer.names().open_version((*old).clone()).is_ok())
    }

    /// If a whole tree replaces a private or executable file, stages an attribute tree with that mode for a writer
    /// that supplies none, and returns its root.
    pub(crate) async fn stage_previous_mode(&self) -> Result<Option<Cid>> {
        let Some(previous) = self.whole().and_then(|whole| self.readable_previous(whole)) else { return Ok(None) };
        let read = async {
            let mut root = self.writer.names().view_in(previous.clone(), Vec::new()).await?;
            root.view.note_mode(&[], &mut root.entry).await;
            Result::<_>::Ok(root.entry.annotation.metadata.mode.filter(|_| !root.entry.is_directory()))
        };
        // A file whose root is a raw leaf has no mode in its node, and need not be fetched.
        let is_plain = previous.kind == ContentKind::File && previous.root.codec == Codec::Raw;
        let mode = match previous.lineage.attributes {
            None if is_plain => None,
            None if !previous.terms().policy.preserve => read.await.unwrap_or(None),
            // The content has been consumed by now, so the write must not fail.
            _ => read.await.unwrap_or_else(|_| AttributeNode::unknown().own.mode),
        };
        let Some(mode) = mode.and_then(|mode| notable_mode(mode, false)) else { return Ok(None) };
        let mut nodes = self.writer.trees().new_nodes(self.name(), self.replicas(), self.key());
        let own = EntryAttributes { mode: Some(mode), ..EntryAttributes::default() };
        let leaf = nodes.write_leaf(own.encode().unwrap_or_default())?;
        let mut directory = DirectoryEditor::default();
        nodes.valid(directory.set(OWN_ATTRIBUTES, Some(leaf)))?;
        let root = nodes.write(directory).await?;
        let job = self.writer.deps.replicate.begin_staging(self.staging()).await;
        job.submit_nodes(nodes.made.into_values().collect()).await?;
        job.finish().await?;
        Ok(Some(root.cid))
    }

    /// Returns whether the content is encrypted, or will be once its key is derived.
    pub fn is_encrypted(&self) -> bool {
        self.key().is_some() || self.whole().is_some_and(|whole| whole.request.key != KeyChoice::Inherited)
    }

    /// Declares that the content is encrypted with `key`, or is unencrypted for `None`.
    ///
    /// # Errors
    /// Fails if the edited head has a different key, or if an encrypted name would get unencrypted content.
    pub fn take_key(&mut self, key: Option<ContentKey>) -> Result<()> {
        match &mut self.base {
            TransactionBase::Head(tree) if tree.content_key() != key => Err(FsError::Changed(tree.name.clone())),
            TransactionBase::Head(_) => Ok(()),
            TransactionBase::Whole(whole) if whole.is_sealed && key.is_none() => Err(FsError::NotSealed),
            TransactionBase::Whole(whole) => {
                whole.key = key;
                Ok(())
            }
        }
    }

    /// Returns the version from which a whole tree takes files that are currently unreadable. An edit does not need
    /// one: it merges folders, so such files stay unchanged.
    pub fn previous_version(&self) -> Arc<dyn PreviousVersion> {
        let previous = self.whole().and_then(|whole| whole.previous.as_ref());
        let earlier = previous.and_then(|previous| self.writer.trees().unwrap_key(&previous.wrapped_key?));
        Arc::new(EarlierTree {
            inspect: self.writer.deps.inspect.clone(),
            reference: previous.map(|of| format!("{}/{}@{}", of.publisher, self.name(), of.version)),
            key_differs: earlier.map(|root| root.key) != self.key(),
        })
    }

    /// Returns the link to stored content of `size` bytes that has the name's key. Cancel-safe.
    ///
    /// # Errors
    /// Fails if its root cannot be read.
    #[boxed]
    pub async fn link_to(&self, root: Cid, size: u64) -> Result<ChildLink> {
        let nodes = match &self.base {
            TransactionBase::Head(tree) => self.writer.trees().nodes(&**tree),
            TransactionBase::Whole(_) => self.writer.trees().new_nodes(self.name(), self.replicas(), self.key()),
        };
        nodes.link_to(root, Some(size)).await
    }

    /// Stores the bytes of `reader` as a file for `path`, with the `annotation` if there is one.
    ///
    /// # Errors
    /// Fails if the reader or the store fails.
    #[boxed]
    pub async fn stage(
        &self,
        path: &[String],
        reader: Box<dyn AsyncRead + Send + Unpin>,
        annotation: Option<AnnotationMaker>,
    ) -> Result<StagedFile> {
        check_new_path(self.name(), path)?;
        self.writer.check_limited_path(path)?;
        let upload = UploadNote(self.writer.volume(self.name()), composed_path(path));
        lock(&upload.0.uploads).push(upload.1.clone());
        let chunker = ChunkerKind::for_versions(self.key().is_some());
        let options = (ReadOptions { chunker, key: self.key(), ..ReadOptions::default() }, self.staging());
        let shown = join_path(self.name(), path);
        let meter = SpaceMeter::new(self.writer.names());
        let staged = self.writer.deps.ingest.stage_stream(meter.watch(reader), &shown, options, annotation).await;
        let ((link, report), space) = meter.finish(staged.map_err(FsError::from))?;
        Ok(StagedFile { link, report, space, _upload: Some(upload) })
    }

    /// Stores a new root node for `file` with a different annotation.
    ///
    /// # Errors
    /// Fails if the attributes are too long, or if the store fails.
    #[boxed]
    pub async fn annotate(&self, file: &FsEntry, annotation: &FileAnnotation) -> Result<StagedFile> {
        let (root, link) =
            annotation.wrap(file.content, &self.profile()).ok_or_else(|| FsError::TooLarge(file.name.clone()))?;
        let mut space = self.writer.names().claim_space();
        space.grow(root.len() as u64)?;
        Ok(StagedFile { space, ..self.stage_root(root, link).await? })
    }

    /// Stores a symbolic link.
    pub(crate) async fn symlink(&self, target: &[u8], mtime: Option<FileTime>) -> Result<StagedFile> {
        let made = symlink_with_profile(target, FileMetadata { mode: None, mtime }, &self.profile());
        let (root, link) = made.map_err(|why| FsError::BadPath { path: "a link".to_owned(), why: why.to_string() })?;
        self.stage_root(root, link).await
    }

    /// Stages the empty root directory of a new name. This puts it in the outbox, the only storage that a machine
    /// without capacity has.
    pub(crate) async fn stage_empty_directory(&self, metadata: FileMetadata) -> Result<()> {
        let mut chunks = Vec::new();
        let made = DirectoryBuilder::with_profile(metadata, self.profile()).finish(&mut |chunk| chunks.push(chunk));
        let (root, link) = chunks.pop().zip(made.ok()).ok_or_else(|| FsError::NotFolder(self.name().to_owned()))?;
        self.stage_root(root, link).await.map(drop)
    }

    pub(super) fn profile(&self) -> DagProfile {
        self.key().into_iter().fold(DagProfile::STANDARD, DagProfile::with_key)
    }

    async fn stage_root(&self, root: Chunk, link: DagLink) -> Result<StagedFile> {
        let job = self.writer.deps.replicate.begin_staging(self.staging()).await;
        job.submit(root).await?;
        Ok(StagedFile::new(link, job.finish().await?))
    }

    /// Returns the replication options for staging. A drive stages locally so that it responds as fast as a local disk,
    /// and its copies are made when the version is published.
    pub(super) fn staging(&self) -> ReplicationOptions {
        ReplicationOptions {
            local: self.wait.local || self.author.kind() == Some(WriterKind::Drive),
            ..self.wait.replication(self.replicas())
        }
    }
}

impl Writer {
    /// Returns the service that verifies archives, which stores nothing.
    pub fn car_importer(&self) -> &p2p_node_content::import::ImportService {
        &self.deps.import
    }

    /// Returns the period within which unchanged files are read again, if folder records are kept.
    pub fn reread_period(&self) -> Option<std::time::Duration> {
        self.deps.ingest.reread_period()
    }
}

/// The version that a whole tree changes.
struct EarlierTree {
    inspect: Inspect,
    /// `None` if there is no such version.
    reference: Option<String>,
    /// Whether the new version is encrypted differently, so that its links into this version would be unreadable.
    key_differs: bool,
}

impl PreviousVersion for EarlierTree {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<PreviousEntry>, String>> {
        let Some(reference) = &self.reference else { return ready(Ok(None)).boxed() };
        async move { self.inspect.link(&join_path(reference, &path)).await.map_err(|why| why.to_string()) }.boxed()
    }

    fn list(&self, root: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        let Some(reference) = &self.reference else { return ready(Ok(distinct)).boxed() };
        if self.key_differs {
            let why = "some files cannot be read, and cannot be kept from the previous version, which is encrypted \
                 differently; nothing was published; list them with a dry run, then exclude them";
            return ready(Err(why.to_owned())).boxed();
        }
        async move { self.inspect.list_chunks(reference, root, distinct).await.map_err(|why| why.to_string()) }.boxed()
    }
}
