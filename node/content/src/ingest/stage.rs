//! Stores folders and streams without building a list of their chunks. The `vfs` layer finds the chunks later by
//! diffing the old and the new tree.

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

/// Controls the walk of a synced folder. Entries that the walk skips, including those excluded by a pattern, keep their
/// content from the previous version. Paths are relative to the folder. Every method may block.
pub trait WalkGuide: Debug + Send + Sync {
    /// Returns the folder's filter, which holds its configured exclude patterns. The walk keeps the filter up to date.
    fn filter(&self) -> FolderFilter;
    /// Returns whether any directory may be [skipped](Self::skips).
    fn is_partial(&self) -> bool;
    /// Returns whether directory chunks must be sent again, because those of the last walk may not be part of any
    /// version and so may have been garbage-collected.
    fn resends_directories(&self) -> bool;
    /// Returns whether `directory` can be skipped, because nothing in or below it has changed.
    fn skips(&self, directory: &[&str]) -> bool;
    /// Called before a directory is listed. Returning an error skips the directory for that reason. If the previous
    /// version lacks the directory, the call is repeated with `is_new` set, and must then succeed.
    fn enter(&self, directory: &[&str], is_mount_point: bool, is_new: bool) -> Result<(), String>;
    /// Decides what to do with a changed file, or with a database and its logs.
    fn advise(&self, path: &[&str], file: &FoundFile<'_>) -> FileAdvice;
    /// Decides what to do with a git repository, which is read either entirely or not at all.
    fn advise_repository(&self, path: &[&str], repository: &FoundRepository<'_>) -> FileAdvice;
    /// Returns the pacer that limits the walk's upload, so that other writes get a share of the links.
    fn pace(&self) -> Arc<UploadPace>;

    /// Returns whether a file may have changed although its stamp has not.
    fn distrusts(&self, file: &[&str], status: &FileStatus) -> bool;

    /// Called with each notable finding of the walk at `path`.
    fn notice(&self, path: &[&str], finding: WalkFinding);
}

/// A file that a walk is about to read.
#[derive(Debug)]
pub struct FoundFile<'a> {
    /// The file's status. For a database, it has the newest mtime and the total size of the database and its logs.
    pub status: FileStatus,
    /// The open file, unless it is a database.
    pub file: Option<&'a File>,
    /// The file's size when a walk last read it.
    pub saved_size: Option<u64>,
    /// Whether the file was [postponed](FileAdvice::Postpone) but turned out not to exist in the previous version.
    pub is_new: bool,
}

/// A git repository that a walk is about to read.
#[derive(Debug)]
pub struct FoundRepository<'a> {
    pub(super) directory: &'a Dir,
    /// The inode number of the repository's directory.
    pub inode: u64,
    /// The repository's size when a walk last read it.
    pub saved_size: Option<u64>,
}

impl FoundRepository<'_> {
    /// Returns the total size of the repository's files in bytes. Blocks.
    pub fn measure(&self) -> u64 {
        super::repository::size(self.directory)
    }
}

/// A `WalkGuide`'s decision on what to do with a changed file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileAdvice {
    /// Read the file.
    Read,
    /// Keep the file's previous version. If there is none, the guide is asked again.
    Postpone,
    /// Keep the file's previous version. If there is none, omit the file.
    Keep,
    /// Treat the file as unreadable, for the given reason.
    Refuse(&'static str),
}

/// An observation that a walk reports to its `WalkGuide`.
#[derive(Clone, Debug)]
pub enum WalkFinding {
    /// The entry disappeared after its directory was listed. Its previous version is kept, because it may have moved to
    /// a directory that was already read.
    Vanished,
    /// The file has several hard links.
    HardLink {
        /// The inode number that the links share.
        inode: u64,
        /// Whether the file is read because it is new or has changed.
        is_read: bool,
    },
    /// The directory is a git repository, which is read as a whole.
    Repository,
}

/// A folder whose new chunks are stored.
#[derive(Debug)]
pub struct StagedFolder {
    /// The link to the folder's root. Its size excludes the entries that were taken from the previous version.
    pub link: DagLink,
    /// The root of the folder's attribute tree, if attributes are stored.
    pub attributes: Option<Cid>,
    /// Number of files in the directories that were visited.
    pub files: u64,
    /// The entries that could not be read.
    pub skipped: Vec<SkippedEntry>,
    /// Messages for the user about entries that were excluded automatically.
    pub notes: Vec<String>,
    /// The exclude patterns that matched nothing.
    pub unmatched: Vec<String>,
    /// The confirmed copies. Set only if the walk sent every chunk that it produced and no peer refused any.
    pub sent: Option<SentCopies>,
}

/// How many copies of a walk's chunks the storing peers have confirmed, and when.
#[derive(Clone, Copy, Debug)]
pub struct SentCopies {
    /// The lowest copy count of any chunk.
    pub copies: u8,
    /// When the walk ended, by the monotonic clock and by the wall clock. Only the wall clock advances while the
    /// machine is suspended.
    ended: (Instant, SystemTime),
}

impl SentCopies {
    /// Returns the confirmed copies of a replication job that has just ended, or `None` if a peer refused a chunk.
    pub(super) fn of(report: &ReplicationReport) -> Option<Self> {
        report.failures.is_empty().then(|| Self { copies: report.min, ended: (Instant::now(), SystemTime::now()) })
    }

    /// Returns whether the walk ended recently enough for its chunks to be published without renewing their
    /// garbage-collection protection. When a walk ends, its chunks have at least three quarters of the `grace` period
    /// left.
    pub fn is_recent(&self, grace: Duration) -> bool {
        self.ended.0.elapsed().max(self.ended.1.elapsed().unwrap_or_default()) < grace / 8
    }
}

impl IngestService {
    /// Stores those chunks of a folder that are not in its scan cache. Otherwise behaves like
    /// [`add_path`](Self::add_path).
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
            // Periodic re-reads are disabled: content that changed under an unchanged stamp may be bit rot, which a
            // synced folder reports instead of saving.
            scan.reread_period = Duration::ZERO;
        }
        tree.filter = guide.filter();
        let pace = guide.pace();
        tree.guide = Some(guide);
        let reader = FallbackReader::new(tree, previous);
        // The upload is paced, because other folders share the network links.
        let job = self.replicate.begin(replication).await.with_pace(pace);
        // The job may use the space reserved for removals, because it is not known until after the walk whether the
        // folder has shrunk. New file content still fails on a full store.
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

    /// Waits until the chunks of failed writes can be evicted to make space for new writes.
    pub async fn settle_failed_writes(&self) {
        self.replicate.settle_failed_jobs().await;
    }

    /// Stores all bytes of `reader` as one file, with the `annotation` if one is given. A light machine holds the
    /// chunks in its outbox as long as the outbox has free space.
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
