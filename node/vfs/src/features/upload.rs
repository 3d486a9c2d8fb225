//! Stores an uploaded file or folder as its bytes arrive, which may be with long pauses. No temporary copy is kept.
//!
//! An [`UploadStage`] chunks files as a synced folder does. Afterwards, [`place`] compares the result with the existing
//! content and publishes it. Chunks that are never placed are freed after the grace period.
//!
//! The comparison uses CIDs, so it does not recognise a file that was added with a different `--chunker`. Simultaneous
//! uploads of one file name to two machines stay separate. An encrypted file does not keep its original file name.

mod place;

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use p2p_node_cluster::copies::{
    fetch::FetchJob,
    replicate::{ReplicationJob, ReplicationReport},
};
use p2p_node_content::inspect::MAX_PATH_BYTES;
use p2p_node_store::PutOutcome;
use p2p_node_util::boxed;
use p2p_protocol::{
    Chunk,
    catalogue::{ContentKind, check_name},
    chunker::{Chunker, ChunkerKind},
    dag::{ChildLink, DirectoryEditor, FileBuilder, FileMetadata, check_new_name},
    seal::ContentKey,
};

pub use self::place::{UploadClash, UploadOutcome, UploadPlace};
use super::Features;
use crate::{
    Result,
    error::FsError,
    names::{claim::Author, login::SpaceClaim},
    trees::{CopyWait, DraftNodes, TreePath, join_path},
    writer::tree_request::{TreeParent, TreeRequest},
};

/// Where an upload goes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UploadTarget {
    /// The upload has no name, and is identified by its CID.
    Unnamed,
    /// The upload becomes the next version of this name.
    Name(String),
    /// The upload's file name becomes a top-level name.
    Top,
    /// The upload goes into the folder with this reference. The folder need not exist yet within its name.
    Folder(String),
}

/// An uploaded file or folder that is stored but not yet in any version.
#[derive(Clone, Debug)]
pub struct StagedUpload {
    /// Its path below the target. Never empty.
    pub path: TreePath,
    /// Its root.
    pub link: ChildLink,
    /// The key with which it is sealed.
    pub key: Option<ContentKey>,
    /// Content bytes.
    pub size: u64,
    /// Distinct chunks.
    pub chunks: u64,
    /// The number of those chunks that this machine did not already have.
    pub chunks_new: u64,
    /// The copies that it should have.
    pub replicas: u8,
    /// The copies that it has.
    pub report: ReplicationReport,
    kind: ContentKind,
}

struct ArrivingFile {
    inside: TreePath,
    chunker: Chunker,
    builder: FileBuilder,
}

/// An upload in progress.
pub struct UploadStage {
    path: TreePath,
    nodes: DraftNodes<FetchJob>,
    job: ReplicationJob,
    replicas: u8,
    preserves: bool,
    cuts: ChunkerKind,
    file: Option<ArrivingFile>,
    /// The root of the upload, set once it is complete. Before `finish`, it is set only for a single file.
    root: Option<ChildLink>,
    /// The directories, keyed by their paths inside the upload. Every directory's ancestors are included.
    directories: BTreeMap<TreePath, DirectoryEditor>,
    unsent: Vec<Chunk>,
    /// A prefix of each chunk's hash, which is enough for counting distinct chunks.
    distinct: HashSet<[u8; 8]>,
    chunks_new: u64,
    size: u64,
    space: SpaceClaim,
}

impl Features {
    /// Begins the upload of a file or folder to `path` below `target`, with the key and number of copies that the
    /// target requires.
    ///
    /// # Errors
    /// Fails if publishing the upload there would be refused.
    #[boxed]
    pub async fn begin_upload(&self, target: &UploadTarget, path: TreePath) -> Result<UploadStage> {
        check_path(&path)?;
        // Refuse a protected path now, or the commit would refuse the whole batch with it.
        self.writer().check_limited_path(&path)?;
        let whole = |name, parent| {
            self.writer().begin_tree(TreeRequest { name, parent, ..TreeRequest::default() }, Author::Command)
        };
        let transaction = match (target, &path[..]) {
            (UploadTarget::Folder(folder), [_, ..]) => self.writer().begin(self.upload_folder(folder).await?.0)?,
            (UploadTarget::Unnamed, [_]) => whole(None, TreeParent::Recalled).await?,
            (UploadTarget::Name(name), [_]) => whole(Some(name.clone()), TreeParent::Recalled).await?,
            (UploadTarget::Top, [file_name]) => {
                let name = Some(place::name_for(file_name)).filter(|name| check_name(name).is_ok());
                whole(name, TreeParent::Everything).await?
            }
            _ => return Err(FsError::BadPath { path: path.join("/"), why: "it is not a single file name".to_owned() }),
        };
        let replicas = transaction.replicas();
        let cuts = match target {
            // Unnamed content has no versions, so use the default chunker, which gives the same CID as an add.
            UploadTarget::Unnamed => ChunkerKind::default(),
            _ => ChunkerKind::for_versions(transaction.key().is_some()),
        };
        Ok(UploadStage {
            cuts,
            nodes: self.trees().new_nodes(&path.join("/"), replicas, transaction.key()),
            job: self.trees().begin_job(CopyWait::default().replication(replicas)).await?,
            path,
            replicas,
            preserves: transaction.preserves(),
            file: None,
            root: None,
            directories: BTreeMap::new(),
            unsent: Vec::new(),
            distinct: HashSet::new(),
            chunks_new: 0,
            size: 0,
            space: self.names().claim_space(),
        })
    }
}

fn check_path(path: &[String]) -> Result<()> {
    let shown = path.join("/");
    let why = match path.iter().try_for_each(|name| check_new_name(name).map(drop)) {
        Err(why) => why.to_string(),
        Ok(()) if shown.len() > MAX_PATH_BYTES => format!("it is over {MAX_PATH_BYTES} bytes long"),
        Ok(()) => return Ok(()),
    };
    Err(FsError::BadPath { path: format!("{shown:.300}"), why })
}

impl UploadStage {
    /// Returns whether the target stores modes and times.
    pub fn preserves(&self) -> bool {
        self.preserves
    }

    /// Creates a directory and its parents. An empty path means the root of the upload. Fails if the path is invalid.
    pub fn add_directory(&mut self, inside: &[String]) -> Result<()> {
        check_path(inside)?;
        for depth in (0..=inside.len()).rev() {
            if self.directories.contains_key(&inside[..depth]) {
                break;
            }
            self.directories.insert(inside[..depth].to_vec(), DirectoryEditor::default());
        }
        Ok(())
    }

    /// Begins a file. An empty path means that the upload is this single file. Fails if the path is invalid.
    pub fn begin_file(&mut self, inside: &[String], metadata: FileMetadata) -> Result<()> {
        check_path(inside)?;
        let chunker = Chunker::new(self.cuts).map_err(|_| self.too_large())?.starting_small();
        let builder = FileBuilder::with_profile(metadata, self.nodes.profile());
        self.file = Some(ArrivingFile { inside: inside.to_vec(), chunker, builder });
        Ok(())
    }

    /// Appends to the current file. The caller bounds memory use by calling [`flush`](Self::flush) between writes.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        let mut file = self.file.take().ok_or_else(|| FsError::NotFound(self.nodes.name.clone()))?;
        self.space.grow(bytes.len() as u64)?;
        self.size += bytes.len() as u64;
        while !bytes.is_empty() {
            let spare = file.chunker.spare();
            let taken;
            (taken, bytes) = bytes.split_at(spare.len().min(bytes.len()));
            spare[..taken.len()].copy_from_slice(taken);
            file.chunker.advance(taken.len());
            while let Some(leaf) = file.chunker.next_chunk() {
                self.add_leaf(&mut file.builder, leaf)?;
            }
        }
        self.file = Some(file);
        Ok(())
    }

    /// Ends the current file. Fails if the upload already contains its path.
    pub fn end_file(&mut self) -> Result<()> {
        let Some(mut file) = self.file.take() else { return Ok(()) };
        file.chunker.finish().into_iter().try_for_each(|leaf| self.add_leaf(&mut file.builder, leaf))?;
        let link = file.builder.finish(&mut self.unsent);
        self.link(&file.inside, ChildLink { cid: link.cid, tsize: link.tsize })
    }

    /// Submits the completed chunks for replication. Cancel-safe. Fails if the store fails.
    #[boxed]
    pub async fn flush(&mut self) -> Result<()> {
        while let Some(chunk) = self.unsent.last() {
            let is_new = self.job.submit(chunk.clone()).await? == PutOutcome::New;
            let is_first = self.distinct.insert(chunk.cid().hash.digest.first_chunk().copied().unwrap_or_default());
            self.chunks_new += u64::from(is_new && is_first);
            self.unsent.pop();
        }
        Ok(())
    }

    /// Stores the remaining chunks, and waits for their copies.
    ///
    /// # Errors
    /// Fails if the store fails, or if a path is both a file and a directory.
    #[boxed]
    pub async fn finish(mut self) -> Result<StagedUpload> {
        self.end_file()?;
        self.flush().await?;
        let kind = if self.root.is_some() { ContentKind::File } else { ContentKind::Directory };
        // A path sorts after those above it, so the root comes last.
        while let Some((inside, directory)) = self.directories.pop_last() {
            let link = self.nodes.write(directory).await?;
            self.link(&inside, link)?;
            self.unsent.extend(self.nodes.made.drain().map(|(_, chunk)| chunk));
            self.flush().await?;
        }
        Ok(StagedUpload {
            link: self.root.ok_or_else(|| FsError::NotFound(self.nodes.name.clone()))?,
            report: self.job.finish().await?,
            path: self.path,
            key: self.nodes.key(),
            size: self.size,
            chunks: self.distinct.len() as u64,
            chunks_new: self.chunks_new,
            replicas: self.replicas,
            kind,
        })
    }

    fn add_leaf(&mut self, builder: &mut FileBuilder, leaf: Bytes) -> Result<()> {
        let (link, chunk) = self.nodes.profile().leaf(leaf).ok_or_else(|| self.too_large())?;
        self.unsent.push(chunk);
        builder.add_leaf(link, &mut self.unsent);
        Ok(())
    }

    fn link(&mut self, inside: &[String], link: ChildLink) -> Result<()> {
        let path = join_path(&self.nodes.name, inside);
        let twice = || FsError::BadPath { path: path.clone(), why: "it appears twice in the upload".to_owned() };
        let Some((name, above)) = inside.split_last() else {
            return self.root.replace(link).map_or(Ok(()), |_| Err(twice()));
        };
        self.add_directory(above)?;
        let directory = self.directories.entry(above.to_vec()).or_default();
        if directory.entries().contains_key(name) {
            return Err(twice());
        }
        self.nodes.valid(directory.set(name, Some(link)))
    }

    fn too_large(&self) -> FsError {
        FsError::TooLarge(self.nodes.name.clone())
    }
}
