//! Stores content without listing its chunks. The file system finds those by the difference of trees.

use std::{
    fmt::Debug,
    fs::File,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use p2p_node_cluster::copies::replicate::{ReplicationOptions, ReplicationReport, UploadPace};
use p2p_node_platform::{Dir, FileStatus};
use p2p_node_util::{boxed, io_reason::SkippedEntry, progress::JobProgress};
use p2p_protocol::{Cid, dag::DagLink};
use tokio::{io::AsyncRead, sync::watch, time::Instant};

use super::{
    AnnotationMaker, FallbackReader, IngestChunkSet, IngestService, NoPreviousVersion, PreviousVersion, ReadOptions,
    ReaderOutcome, Result, StreamReader, store_error, submit_content,
};
use crate::scanner::FolderFilter;

/// Steers the walk of a folder that is kept in step. What the walk leaves out, also by a pattern, stays as the previous
/// version has it. Paths are relative to the folder. Every method may block.
pub trait WalkGuide: Debug + Send + Sync {
    /// Returns the folder's filter, which has its given patterns, and which the walk keeps up to date.
    fn filter(&self) -> FolderFilter;
    /// Returns whether any directory may be [skipped](Self::skips).
    fn is_partial(&self) -> bool;
    /// Returns whether the directories of the last walk may be in no version, and so may have been freed.
    fn resends_directories(&self) -> bool;
    /// Returns whether nothing has changed in and below a directory.
    fn skips(&self, directory: &[&str]) -> bool;
    /// Is called before a directory is listed, and may give a reason not to. If the previous version lacks the
    /// directory, the call is repeated with `is_new` and must succeed.
    fn enter(&self, directory: &[&str], is_mount_point: bool, is_new: bool) -> Result<(), String>;
    /// Says what becomes of a changed file, or of a database with its logs.
    fn advise(&self, path: &[&str], file: &FoundFile<'_>) -> FileAdvice;
    /// Says what becomes of a git repository, which is read whole or not at all.
    fn advise_repository(&self, path: &[&str], repository: &FoundRepository<'_>) -> FileAdvice;
    /// Returns the pace of the walk's upload.
    fn pace(&self) -> Arc<UploadPace>;

    /// Returns whether a file may have changed although its stamp has not.
    fn distrusts(&self, file: &[&str], status: &FileStatus) -> bool;

    /// Is told what the walk has found at a path.
    fn notice(&self, path: &[&str], finding: WalkFinding);
}

/// A file that a walk would read.
#[derive(Debug)]
pub struct FoundFile<'a> {
    /// That of a database has the newest time and the sum of the sizes of its files.
    pub status: FileStatus,
    /// The open file, unless it is a database.
    pub file: Option<&'a File>,
    /// Its size at the last walk that read it.
    pub saved_size: Option<u64>,
    /// Whether it was [postponed](FileAdvice::Postpone) in vain.
    pub is_new: bool,
}

/// A git repository that a walk would read.
#[derive(Debug)]
pub struct FoundRepository<'a> {
    pub(super) directory: &'a Dir,
    /// That of its directory.
    pub inode: u64,
    /// Its size at the last walk that read it.
    pub saved_size: Option<u64>,
}

impl FoundRepository<'_> {
    /// Adds up its files. Blocks.
    pub fn measure(&self) -> u64 {
        super::repository::size(self.directory)
    }
}

/// What becomes of a changed file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileAdvice {
    /// It is read.
    Read,
    /// It stays as the previous version has it. If that lacks it, the guide is asked again.
    Postpone,
    /// It stays as the previous version has it, or absent.
    Keep,
    /// It counts as unreadable, for this reason.
    Refuse(&'static str),
}

/// What a guide is told.
#[derive(Clone, Debug)]
pub enum WalkFinding {
    /// The entry was listed and is gone now. It stays as it was, because it may have moved to a part that was read.
    Vanished,
    /// The file has several names.
    HardLink {
        /// What its names have in common.
        inode: u64,
        /// Whether it is new or has changed.
        is_read: bool,
    },
    /// The directory is a git repository, which is read as a whole.
    Repository,
}

/// A folder whose new chunks are stored.
#[derive(Debug)]
pub struct StagedFolder {
    /// The root. Its size leaves out what was taken from the previous version.
    pub link: DagLink,
    /// The root of its attribute tree, if attributes are stored.
    pub attributes: Option<Cid>,
    /// Number of files in the directories that were visited.
    pub files: u64,
    /// The entries that could not be read.
    pub skipped: Vec<SkippedEntry>,
    /// Lines for the user about entries that were left out automatically.
    pub notes: Vec<String>,
    /// The given patterns that matched nothing.
    pub unmatched: Vec<String>,
    /// Set if the walk has sent every chunk that it made, and no peer has refused one.
    pub sent: Option<SentCopies>,
}

/// The copies that holders have confirmed of all chunks of a walk.
#[derive(Clone, Copy, Debug)]
pub struct SentCopies {
    /// The fewest that a chunk has.
    pub copies: u8,
    /// The end of the walk by both clocks, because only the date counts a sleep.
    ended: (Instant, SystemTime),
}

impl SentCopies {
    /// Returns the copies of a job that has just ended, unless a peer has refused one.
    pub(super) fn of(report: &ReplicationReport) -> Option<Self> {
        report.failures.is_empty().then(|| Self { copies: report.min, ended: (Instant::now(), SystemTime::now()) })
    }

    /// Returns whether the chunks need no renewal before a publication. A walk leaves them three quarters of the
    /// `grace` period.
    pub fn is_recent(&self, grace: Duration) -> bool {
        self.ended.0.elapsed().max(self.ended.1.elapsed().unwrap_or_default()) < grace / 8
    }
}

impl IngestService {
    /// Stores the chunks of a folder that its record lacks. Otherwise as [`add_path`](Self::add_path).
    #[boxed]
    pub async fn stage_folder(
        &self,
        path: &Path,
        (options, replication): (ReadOptions, ReplicationOptions),
        (guide, previous): (Arc<dyn WalkGuide>, Arc<dyn PreviousVersion>),
        progress: &watch::Sender<JobProgress>,
    ) -> Result<StagedFolder> {
        let shown = &*path.to_string_lossy();
        let mut tree = self.open_tree(path, shown, options).await?;
        if let Some(scan) = &mut tree.scan {
            scan.is_partial = guide.is_partial();
            scan.resends_directories = guide.resends_directories();
            // Bytes that differ under an unchanged stamp may have rotted. A synced folder reports them instead.
            scan.reread_period = Duration::ZERO;
        }
        tree.filter = guide.filter();
        let pace = guide.pace();
        tree.guide = Some(guide);
        let reader = FallbackReader::new(tree, previous);
        // Other folders share the links.
        let job = self.replicate.begin(replication).await.with_pace(pace);
        // Whether the folder has shrunk is known only after the walk. New files fail it all the same.
        job.allow_reserve();
        let context = (shown, &NoPreviousVersion as &dyn PreviousVersion);
        let read = submit_content(reader, &job, IngestChunkSet::unused(), context, progress, &self.blocking).await?;
        let report = job.finish().await.map_err(|why| store_error(shown, &why))?;
        let sent = SentCopies::of(&report).filter(|_| !read.has_unsent);
        let ReaderOutcome { link, attributes, files, skipped, notes, unmatched, scan, .. } = read.outcome;
        if let Some(scan) = scan {
            self.blocking.run(move || scan.commit()).await?;
        }
        Ok(StagedFolder { link, attributes, files, skipped, notes, unmatched, sent })
    }

    /// Waits until the chunks of the writes that have failed give way to others.
    pub async fn settle_failed_writes(&self) {
        self.replicate.settle_failed_jobs().await;
    }

    /// Stores all bytes of `reader` as one file, which gets the `annotation` if there is one. A machine without
    /// capacity holds it in its outbox while that has room.
    #[boxed]
    pub async fn stage_stream(
        &self,
        reader: Box<dyn AsyncRead + Send + Unpin>,
        shown: &str,
        (options, replication): (ReadOptions, ReplicationOptions),
        annotation: Option<AnnotationMaker>,
    ) -> Result<(DagLink, ReplicationReport)> {
        let (mut reader, job) = (StreamReader::new(reader, options)?, self.replicate.begin_staging(replication).await);
        reader.annotation = annotation;
        let (context, progress) = ((shown, &NoPreviousVersion as &dyn PreviousVersion), watch::Sender::default());
        let read = submit_content(reader, &job, IngestChunkSet::unused(), context, &progress, &self.blocking).await?;
        Ok((read.outcome.link, job.finish().await.map_err(|why| store_error(shown, &why))?))
    }
}
