//! Manages the destination of a `get`: the target path, the partial download beside it, and the final rename.
//!
//! The partial is named `.<name>.<end of the CID>.p2p-partial`, so a `get` of the same content to the same path resumes
//! it. It is locked while being written; the lock is released when the process exits.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::{self as platform, Dir, FileHandle, FileKind};
use p2p_node_util::io_reason::reason;
use p2p_protocol::{
    Cid,
    dag::{DagNode, FileMetadata, check_name},
};

use super::{
    ExportError, GetOptions, Result,
    footprint::Footprint,
    modes::ModePolicy,
    names::NameRules,
    open_databases, ownership,
    replace::{self, DirectoryMerge},
    update::DestinationUpdate,
    wanted::{UnrestoredSet, WantedState},
    write_error,
};
use crate::{
    inspect::ResolvedNode,
    scanner::{companions, is_database_log},
};

/// The longest file name that all common file systems accept.
const MAX_FILE_NAME_BYTES: usize = 255;
/// Number of trailing CID characters in a partial's name. Twelve characters carry 60 bits.
const CID_CHARACTERS: usize = 12;
/// The suffix of a partial's name.
pub(super) const PARTIAL_SUFFIX: &str = ".p2p-partial";

/// Describes the content that a target is opened for.
#[derive(Clone, Debug)]
pub(super) struct TargetSpec {
    /// Default file name.
    pub(super) label: String,
    /// Identifies the stored name that the content was resolved from. See [`ResolvedNode::origin`].
    pub(super) origin: Option<String>,
    pub(super) root: Cid,
    pub(super) directory: bool,
    pub(super) link: bool,
    pub(super) metadata: FileMetadata,
}

impl TargetSpec {
    pub(super) fn of(found: &ResolvedNode<impl ChunkSource>) -> Self {
        Self {
            label: found.label.clone(),
            origin: found.origin.clone(),
            root: found.source.stored_cid(*found.chunk.cid()),
            directory: found.node().is_directory(),
            link: matches!(found.node(), DagNode::Symlink { .. }),
            metadata: found.node().metadata(),
        }
    }
}

/// The destination of a `get`, with its partial download (the temporary file or directory being written) open and
/// locked. `file` is set for a file and `tree` for a directory. Neither is set for a symbolic link.
#[derive(Debug)]
pub(super) struct ExportTarget {
    /// The directory that holds the partial and any replaced files.
    parent: Arc<Dir>,
    parent_path: PathBuf,
    pub(super) path: PathBuf,
    pub(super) name: String,
    /// The name that the file system rejected, if `name` is a substitute.
    pub(super) renamed_from: Option<String>,
    /// The existing directory that a tree is merged into, or that is updated.
    pub(super) merge_into: Option<Arc<Dir>>,
    pub(super) footprint: Arc<Footprint>,
    /// Whether the target is from an earlier `get`, and is updated if a survey finds it unchanged.
    pub(super) updates: bool,
    /// Whether the existing file had SQLite log files beside it. If so, identical bytes do not prove that it is the
    /// requested database.
    had_logs: bool,
    partial: String,
    existing: OverwritePolicy,
    modes: ModePolicy,
    /// The partial of a file.
    pub(super) file: Option<Arc<File>>,
    /// The partial of a directory.
    pub(super) tree: Option<Arc<Dir>>,
}

/// The inputs for moving a fully written partial to the target.
pub(super) struct FinishedPartial {
    /// The target of a symbolic link.
    pub(super) link: Option<Bytes>,
    /// The metadata to apply to a symbolic link or to the root of a tree. A regular file's metadata has already been
    /// applied.
    pub(super) wanted: WantedState,
    /// The entries of the target that are to be moved aside because the version lacks them.
    pub(super) extras: Vec<PathBuf>,
    pub(super) unrestored: Arc<UnrestoredSet>,
    /// The Unix time at which the content was verified, to be saved in the footprint.
    pub(super) verified_at: Duration,
}

/// How a `get` treats an existing target.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum OverwritePolicy {
    /// Fail with an error, unless the target is exactly what an earlier `get` of the same name wrote, in which case it
    /// is updated.
    #[default]
    Refuse,
    /// Make the target identical to the content. Files that differ from the content or are not part of it are moved
    /// aside.
    Replace,
    /// Merge a directory into the target, keeping unrelated files. Any other target is replaced.
    Merge,
}

/// Reports conflicts that do not depend on the content: `output` is a special file, or an existing non-directory that
/// may not be replaced.
pub(super) fn check_early(output: &Path, existing: OverwritePolicy) -> Result<()> {
    match fs::metadata(output) {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(found) if !found.is_file() => Err(ExportError::SpecialFile(output.display().to_string())),
        _ => match fs::symlink_metadata(output) {
            Ok(_) if existing == OverwritePolicy::Refuse => Err(already_exists(output)),
            _ => Ok(()),
        },
    }
}

/// Refuses a target that contains `scratch`, which is in the data directory: the store would be moved away from the
/// running node. Blocks.
pub(super) fn check_data_dir(spec: &TargetSpec, options: &GetOptions, scratch: &Path) -> Result<()> {
    let (parent, name) = resolve_path(spec, options)?;
    match (parent.canonicalize(), scratch.parent().map(Path::canonicalize)) {
        (Ok(parent), Some(Ok(data))) if data.starts_with(parent.join(&name)) => {
            Err(ExportError::ContainsDataDir(parent.join(name).display().to_string()))
        }
        _ => Ok(()),
    }
}

fn already_exists(path: &Path) -> ExportError {
    ExportError::AlreadyExists(path.display().to_string())
}

/// Returns the parent and name of `output` if it is a directory that a `get` of `origin` wrote. Blocks.
pub(super) fn find_earlier(output: &Path, origin: &str, footprints: &Path) -> Result<Option<(PathBuf, String)>> {
    for path in [output.to_owned()].into_iter().chain(platform::canonicalize(output)) {
        if let (Some(parent), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str()))
            && path.is_dir()
            && Footprint::open(Some(footprints), &path, Some(origin), false)?.describes(&path)
        {
            return Ok(Some((parent.to_owned(), name.to_owned())));
        }
    }
    Ok(None)
}

/// Returns the target's parent directory and file name.
fn resolve_path(spec: &TargetSpec, options: &GetOptions) -> Result<(PathBuf, String)> {
    let label = || {
        let usable = check_name(spec.label.as_bytes()).is_ok() && spec.label.len() <= MAX_FILE_NAME_BYTES;
        if usable { spec.label.clone() } else { spec.root.to_string() }
    };
    let Some(output) = &options.output else { return Ok((options.directory.clone(), label())) };
    if fs::metadata(output).is_ok_and(|found| found.is_dir()) {
        return Ok((output.clone(), label()));
    }
    let display_path = output.display().to_string();
    if display_path.ends_with(std::path::is_separator) {
        return Err(ExportError::NoDirectory(display_path));
    }
    match (output.parent(), output.file_name().and_then(|name| name.to_str())) {
        (Some(parent), Some(name)) => {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            Ok((parent.to_owned(), name.to_owned()))
        }
        _ => Err(ExportError::NoName(display_path)),
    }
}

/// Returns the partial's file name, truncating `name` to fit.
fn partial_name(name: &str, root: &Cid) -> String {
    let cid = root.to_string();
    let cid = &cid[cid.len().saturating_sub(CID_CHARACTERS)..];
    let max_len = MAX_FILE_NAME_BYTES - ".".len() - ".".len() - CID_CHARACTERS - PARTIAL_SUFFIX.len();
    format!(".{}.{cid}{PARTIAL_SUFFIX}", &name[..name.floor_char_boundary(max_len)])
}

impl ExportTarget {
    /// Resolves the path, checks for conflicts, and opens and locks the partial. Blocks.
    pub(super) fn open(spec: &TargetSpec, options: &GetOptions) -> Result<Self> {
        let (parent_path, mut name) = resolve_path(spec, options)?;
        let renamed_from = NameRules::substitute(&parent_path, &name).map(|new| std::mem::replace(&mut name, new));
        let parent = Dir::open(&parent_path).map_err(|why| {
            let directory = parent_path.display().to_string();
            match why.kind() {
                io::ErrorKind::NotFound => ExportError::NoDirectory(directory),
                _ => ExportError::Directory { directory, why: reason(&why) },
            }
        })?;
        let (partial, modes) = (partial_name(&name, &spec.root), ModePolicy { umask: options.umask });
        let (existing, path) = (options.existing, parent_path.join(&name));
        let mut target = Self {
            parent: Arc::new(parent),
            parent_path,
            path,
            name,
            renamed_from,
            merge_into: None,
            footprint: Arc::default(),
            updates: false,
            had_logs: false,
            partial,
            existing,
            modes,
            file: None,
            tree: None,
        };
        let there = target.existing_type();
        target.updates = there.is_some() && existing == OverwritePolicy::Refuse;
        let merges = spec.directory && existing == OverwritePolicy::Merge;
        // A merge follows a link to the directory.
        let linked = platform::canonicalize(&target.path).ok().filter(|path| merges && path.is_dir());
        let (path, origin) = (linked.as_ref().unwrap_or(&target.path), spec.origin.as_deref());
        target.footprint = Arc::new(Footprint::open(options.footprints.as_deref(), path, origin, !target.updates)?);
        // Only names can be updated: a bare CID gives no evidence that the target is an earlier version of the same
        // content.
        if target.updates && (origin.is_none() || !target.footprint.has_earlier_get()) {
            return Err(already_exists(&target.path));
        }
        // A link to a device or pipe is not replaced either, because it may belong to the OS.
        let followed = platform::status(&target.path).map(|found| found.kind);
        if followed.is_ok_and(|kind| !matches!(kind, FileKind::Directory | FileKind::File)) {
            return Err(ExportError::SpecialFile(target.path.display().to_string()));
        }
        if merges || spec.directory && there == Some(FileKind::Directory) {
            target.prepare_merge().map_err(|why| ExportError::Directory {
                directory: target.path.display().to_string(),
                why: reason(&why),
            })?;
        }
        // The existing target may be private, so a partial that will replace it or be merged into it is accessible only
        // to its owner.
        let is_private = target.merge_into.is_some() || !spec.directory && there == Some(FileKind::File);
        let metadata = if is_private { FileMetadata { mode: Some(0o700), mtime: None } } else { spec.metadata };
        if spec.directory {
            let made = ownership::open_directory(&target.parent, &target.partial, modes.initial_dir_mode(&metadata));
            let tree = made.map_err(|why| target.partial_error(&why))?;
            target.lock(&tree)?;
            target.tree = Some(Arc::new(tree));
        } else if !spec.link {
            let made = ownership::open_file(&target.parent, &target.partial, modes.initial_file_mode(&metadata), None);
            let file = made.map_err(|why| target.partial_error(&why))?;
            target.lock(&file)?;
            target.file = Some(Arc::new(file));
            target.had_logs = target.has_logs();
        }
        Ok(target)
    }

    /// Opens the directory to merge into, if any, following a symbolic link. The partial is placed inside that
    /// directory if files cannot be moved in from its parent, because the parent is on another disk or is not writable,
    /// as with a home directory.
    fn prepare_merge(&mut self) -> io::Result<()> {
        let into = match self.parent.follow(&self.name) {
            Err(why) if why.kind() == io::ErrorKind::NotFound || platform::is_other_kind(&why) => return Ok(()),
            into => Arc::new(into?),
        };
        if into.is_mount_point()?
            || into.status()?.id.device != self.parent.status()?.id.device
            || !platform::is_writable(&self.parent_path)
        {
            (self.parent, self.parent_path) = (into.clone(), self.path.clone());
        }
        self.merge_into = Some(into);
        Ok(())
    }

    /// Returns the existing target as a directory and a name within it, or `None` if this `get` does not reuse the
    /// target's data.
    pub(super) fn base(&self) -> Option<(Arc<Dir>, String)> {
        (self.updates || self.existing != OverwritePolicy::Refuse && !self.had_logs).then(|| match &self.merge_into {
            Some(into) => (into.clone(), ".".to_owned()),
            None => (self.parent.clone(), self.name.clone()),
        })
    }

    pub(super) fn partial_path(&self) -> PathBuf {
        self.parent_path.join(&self.partial)
    }

    /// Returns whether the target file has a log beside it that SQLite would apply to the new file. Blocks.
    fn has_logs(&self) -> bool {
        self.file.is_some() && companions(&self.name).any(|log| is_database_log(&self.parent, &log))
    }

    /// Returns the file type of the existing target, if any.
    fn existing_type(&self) -> Option<FileKind> {
        self.parent.status_of(&self.name).ok().map(|found| found.kind)
    }

    fn lock(&self, partial: &impl FileHandle) -> Result<()> {
        if partial.claim() { Ok(()) } else { Err(ExportError::Busy(self.path.display().to_string())) }
    }

    fn partial_error(&self, why: &io::Error) -> ExportError {
        let path = self.partial_path();
        if why.kind() == io::ErrorKind::AlreadyExists || platform::is_other_kind(why) {
            let (target, partial) = (self.path.display().to_string(), path.display().to_string());
            return ExportError::ForeignPartial { target, partial };
        }
        write_error(&path.display().to_string(), why, &path)
    }

    /// Cleans up after a `get` that failed or had nothing to write: deletes the partial if it is empty. Blocks.
    pub(super) fn abort(self) {
        let empty = self.file.as_ref().is_some_and(|file| file.metadata().is_ok_and(|found| found.len() == 0));
        if empty {
            let _ = self.parent.remove_file(&self.partial);
        }
        if self.tree.is_some() {
            // The removal fails if the directory is not empty.
            let _ = self.parent.remove_directory(&self.partial);
        }
    }

    /// Syncs the partial and moves it to the target. Returns the target path and the path of any files that were moved
    /// aside. Blocks.
    pub(super) fn commit(self, finished: FinishedPartial) -> Result<(PathBuf, Option<PathBuf>)> {
        let error = |why: io::Error| write_error(&self.path.display().to_string(), &why, &self.partial_path());
        match (&self.tree, &self.merge_into) {
            (Some(tree), Some(into)) => open_databases::check_tree(tree, into, &finished.extras).map_err(error)?,
            _ => open_databases::check_entry(&self.parent, &self.name).map_err(error)?,
        }
        self.complete(&finished).map_err(error)?;
        let verified_at = finished.verified_at;
        let aside = if self.has_logs() {
            self.replace_existing().map_err(error)?
        } else if let Some((directory, name)) = self.base().filter(|_| self.updates) {
            self.update(&directory, &name, &finished).map_err(error)?;
            None
        } else if self.existing == OverwritePolicy::Refuse {
            let renamed = self.parent.rename_new(&self.partial, &self.name);
            renamed.map_err(|why| if is_taken(&why) { already_exists(&self.path) } else { error(why) })?;
            None
        } else if let (Some(tree), Some(into)) = (&self.tree, &self.merge_into) {
            self.merge(tree, into, finished).map_err(error)?
        } else {
            self.replace_existing().map_err(error)?
        };
        self.parent.sync().map_err(error)?;
        self.footprint.commit(&self.path, verified_at);
        Ok((self.path.clone(), aside.map(|name| self.parent_path.join(name))))
    }

    /// Syncs the partial and gives it the target's final metadata. For a symbolic link, creates the link under the
    /// partial's name.
    fn complete(&self, FinishedPartial { link, wanted, unrestored, .. }: &FinishedPartial) -> io::Result<()> {
        if let Some(file) = &self.file {
            platform::sync_file(file)?;
        }
        if let Some(tree) = &self.tree {
            tree.sync_tree()?;
            // The metadata is applied last: it may change the owner, and a partial that belongs to another user cannot
            // be resumed.
            if self.merge_into.is_none() || self.updates {
                wanted.apply(&**tree, self.modes.default_dir_mode(), unrestored)?;
                tree.sync()?;
            }
        }
        let Some(target) = link else { return Ok(()) };
        let _ = self.parent.remove_file(&self.partial);
        self.parent.create_symlink(&self.partial, target).map_err(|why| {
            let lacks_links = platform::refuses_links(&why) && platform::is_writable(&self.parent_path);
            if lacks_links { io::Error::other("the disk does not support symbolic links") } else { why }
        })?;
        wanted.apply_to_link(&self.parent, &self.partial)
    }

    /// Updates the target, which is `name` in `directory`.
    fn update(&self, directory: &Dir, name: &str, finished: &FinishedPartial) -> io::Result<()> {
        let FinishedPartial { wanted, verified_at, unrestored, .. } = finished;
        let has_attributes = wanted.has_attributes();
        let update =
            DestinationUpdate { footprint: &self.footprint, verified_at: *verified_at, has_attributes, unrestored };
        update.run((&self.parent, OsStr::new(&self.partial)), (directory, OsStr::new(name)), &self.path)?;
        self.merge_into.as_deref().map_or(Ok(()), Dir::sync_tree)
    }

    /// Moves the entries of the partial into an existing directory. Returns the name under which replaced files are
    /// kept.
    fn merge(&self, tree: &Dir, into: &Dir, finished: FinishedPartial) -> io::Result<Option<String>> {
        let FinishedPartial { wanted, mut extras, unrestored, .. } = finished;
        let (name, mut is_made) = (self.aside_name(), false);
        let mut aside = || ownership::open_directory(&self.parent, &name, 0o700).inspect(|_| is_made = true);
        // The partial may be inside the target.
        extras.retain(|extra| *extra != Path::new(&self.partial));
        let merge = DirectoryMerge {
            preserved: wanted.is_preserved(),
            has_attributes: wanted.has_attributes(),
            plain_mode: self.modes.default_dir_mode(),
            unrestored: &unrestored,
        };
        let merged =
            replace::move_aside(into, &extras, &mut aside).and_then(|()| merge.run(tree, into, wanted, &mut aside));
        if let (Err(why), true) = (&merged, is_made) {
            let aside = self.parent_path.join(name);
            return Err(io::Error::new(
                why.kind(),
                format!("{}; replaced files are in {}", reason(why), aside.display()),
            ));
        }
        merged?;
        self.parent.remove_directory(&self.partial)?;
        into.sync_tree()?;
        Ok(is_made.then_some(name))
    }

    /// Renames the partial to the target, moving an existing target aside unless it has the same content. Returns the
    /// name under which the old target is kept.
    fn replace_existing(&self) -> io::Result<Option<String>> {
        let aside = self.aside_name();
        // The old database's logs are moved aside with it, because they would corrupt the new database.
        let mut logs: Vec<_> = companions(&self.name).zip(companions(&aside)).collect();
        logs.retain(|(log, _)| is_database_log(&self.parent, log));
        let moved = logs.iter().try_for_each(|(log, kept)| self.parent.rename_new(log, kept));
        let has_replaced = moved.and_then(|()| match self.parent.rename_new(&self.partial, &self.name) {
            Err(why) if is_taken(&why) => self.swap(&aside).map(|()| true),
            done => done.map(|()| false),
        });
        if has_replaced.is_err() {
            // The old database stays in place, so its logs are moved back.
            for (log, kept) in &logs {
                let _was_not_moved = self.parent.rename_new(kept, log);
            }
        }
        if !has_replaced? {
            return Ok(logs.pop().map(|(_, kept)| kept));
        }
        // The old file is kept if the comparison fails.
        let is_same = replace::is_same(&self.parent, aside.as_ref(), &self.parent, self.name.as_ref()).unwrap_or(false);
        Ok((!logs.is_empty() || !is_same || self.parent.remove_file(&aside).is_err()).then_some(aside))
    }

    /// Returns an unused name for replaced files.
    fn aside_name(&self) -> String {
        let end = self.name.floor_char_boundary(MAX_FILE_NAME_BYTES - ".replaced-".len() - 20);
        let lacks = |directory: &Dir, name: &str| directory.status_of(name).is_err();
        // The name must also be unused in the partial, because a merge can move the partial's entries into this same
        // directory.
        let is_free = |name: &String| {
            lacks(&self.parent, name)
                && companions(name).all(|log| lacks(&self.parent, &log))
                && self.tree.as_ref().is_none_or(|tree| lacks(tree, name))
        };
        let name = &self.name[..end];
        let numbered = (2..).map(|number: u64| format!("{name}.replaced-{number}"));
        std::iter::once(format!("{name}.replaced")).chain(numbered).find(is_free).unwrap_or_default()
    }

    /// Renames the existing target to `aside` and the partial to the target.
    fn swap(&self, aside: &str) -> io::Result<()> {
        let rename = |from: &str, to: &str| self.parent.rename(from, &self.parent, to);
        // The exchange keeps the target present at all times. The old content never has the partial's name, under
        // which the next get after a crash would overwrite it.
        rename(&self.partial, aside)?;
        if self.parent.exchange(aside, &self.name).is_ok() {
            return Ok(());
        }
        rename(aside, &self.partial)?;
        rename(&self.name, aside)?;
        rename(&self.partial, &self.name).inspect_err(|_| {
            // The old target is restored.
            let _ = rename(aside, &self.name);
        })
    }
}

fn is_taken(why: &io::Error) -> bool {
    matches!(why.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::DirectoryNotEmpty)
}

impl Drop for ExportTarget {
    /// Unlocks explicitly so that the next `get` can start at once. After a cancellation, a running write may briefly
    /// keep the partial open; it only writes correct data.
    fn drop(&mut self) {
        self.footprint.close();
        if let Some(file) = &self.file {
            file.release_claim();
        }
        if let Some(tree) = &self.tree {
            tree.release_claim();
        }
    }
}
