//! Stores a file or folder whose bytes arrive piece by piece, and may pause for long. No copy of it is kept.
//!
//! An [`UploadStage`] cuts files as a synced folder does. The result gets its [`place`] afterwards, when it can be compared
//! with what is there. Chunks that never get one are freed after the grace period.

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
use crate::{
    Author, CopyWait, Fs, FsError, Result, SpaceClaim, TreeParent, TreeRequest,
    tree::{DraftNodes, TreePath, join_path},
};

/// Where an upload goes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UploadTarget {
    /// It is known by its CID.
    Unnamed,
    /// It is the next version of this name.
    Name(String),
    /// Its file name becomes a name.
    Top,
    /// Into the folder with this reference, which need not exist in its name.
    Folder(String),
}

/// A file or folder that is stored, and in no version yet.
#[derive(Clone, Debug)]
pub struct StagedUpload {
    /// Its path below the target, which is not empty.
    pub path: TreePath,
    /// Its root.
    pub link: ChildLink,
    /// The key with which it is sealed.
    pub key: Option<ContentKey>,
    /// Content bytes.
    pub size: u64,
    /// Distinct chunks.
    pub chunks: u64,
    /// Those that this machine did not have.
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

/// An upload that is arriving.
pub struct UploadStage {
    path: TreePath,
    nodes: DraftNodes<FetchJob>,
    job: ReplicationJob,
    replicas: u8,
    preserves: bool,
    cuts: ChunkerKind,
    file: Option<ArrivingFile>,
    /// Set if the upload is a single file, once that has ended.
    root: Option<ChildLink>,
    /// By their paths inside the upload. Those above one are there too.
    directories: BTreeMap<TreePath, DirectoryEditor>,
    unsent: Vec<Chunk>,
    /// The first bytes of each chunk's hash, which suffice for a count.
    distinct: HashSet<[u8; 8]>,
    chunks_new: u64,
    size: u64,
    space: SpaceClaim,
}

impl Fs {
    /// Begins the upload of a file or folder to `path` below `target`, with the key and copies that it needs there.
    ///
    /// # Errors
    /// Fails if its placing would be refused.
    #[boxed]
    pub async fn begin_upload(&self, target: &UploadTarget, path: TreePath) -> Result<UploadStage> {
        check_path(&path)?;
        // The commit would refuse the other files of its batch with it.
        self.check_limited_path(&path)?;
        let whole =
            |name, parent| self.begin_tree(TreeRequest { name, parent, ..TreeRequest::default() }, Author::Command);
        let transaction = match (target, &path[..]) {
            (UploadTarget::Folder(folder), [_, ..]) => self.begin(self.upload_folder(folder).await?.0)?,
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
            // It has no versions, and gets the CID of an add.
            UploadTarget::Unnamed => ChunkerKind::default(),
            _ => ChunkerKind::for_versions(transaction.key().is_some()),
        };
        Ok(UploadStage {
            cuts,
            nodes: self.new_nodes(&path.join("/"), replicas, transaction.key()),
            job: self.begin_job(CopyWait::default().replication(replicas)).await?,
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
            space: self.claim_space(),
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

    /// Makes a directory and those above it. With an empty path that is the upload itself. Fails if the path is invalid.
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

    /// Begins a file. With an empty path that is the upload itself. Fails if the path is invalid.
    pub fn begin_file(&mut self, inside: &[String], metadata: FileMetadata) -> Result<()> {
        check_path(inside)?;
        let chunker = Chunker::new(self.cuts).map_err(|_| self.too_large())?.starting_small();
        let builder = FileBuilder::with_profile(metadata, self.nodes.profile());
        self.file = Some(ArrivingFile { inside: inside.to_vec(), chunker, builder });
        Ok(())
    }

    /// Appends to the file. The caller bounds the memory by a [`flush`](Self::flush) between two calls.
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

    /// Ends the file. Fails if the upload has its path already.
    pub fn end_file(&mut self) -> Result<()> {
        let Some(mut file) = self.file.take() else { return Ok(()) };
        file.chunker.finish().into_iter().try_for_each(|leaf| self.add_leaf(&mut file.builder, leaf))?;
        let link = file.builder.finish(&mut self.unsent);
        self.link(&file.inside, ChildLink { cid: link.cid, tsize: link.tsize })
    }

    /// Sends the chunks that are complete on their way. Cancel-safe. Fails if the store does.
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

    /// Stores the rest, and waits for the copies.
    ///
    /// # Errors
    /// Fails if the store does, or if a path is both a file and a directory.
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
