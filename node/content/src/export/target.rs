//! The destination of a `get`: the target path, the partial beside it, and the final rename.
//!
//! The partial is named `.<name>.<end of the CID>.p2p-partial`, so a `get` of the same content to the same path resumes
//! it. It is locked while being written; the lock is released when the process exits.

use std::{
    ffi::CString,
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_util::io_reason::reason;
use p2p_protocol::{
    Cid,
    dag::{DagNode, FileMetadata, check_name},
};
use rustix::{
    fs::{Access, AtFlags, FileType, FlockOperation, Mode, OFlags},
    io::Errno,
};

use super::{
    ExportError, GetOptions, Result,
    durable::{sync_directory, sync_file, sync_tree},
    modes::{ModePolicy, restore_directory, restore_link},
    names::{NameRules, refuses_links},
    ownership,
    record::ExportRecord,
    replace,
    update::DestinationUpdate,
    write_error,
};
use crate::inspect::ResolvedNode;

/// The longest file name that all common file systems accept.
const MAX_FILE_NAME_BYTES: usize = 255;
/// Trailing CID characters in a partial's name. Twelve carry 60 bits.
const CID_CHARACTERS: usize = 12;
/// The end of a partial's name.
pub(super) const PARTIAL_SUFFIX: &str = ".p2p-partial";
/// Flags that open a directory named by the user, which may be a symlink.
const USER_DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Describes the content that a target is opened for.
#[derive(Clone, Debug)]
pub(super) struct TargetSpec {
    /// Default file name.
    pub(super) label: String,
    /// [`ResolvedNode::origin`].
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

/// A target whose partial is open and locked. Exactly one of `file` and `tree` is set, or neither for a link.
#[derive(Debug)]
pub(super) struct ExportTarget {
    /// The directory that holds the partial and any replaced files.
    parent: Arc<OwnedFd>,
    parent_path: PathBuf,
    path: PathBuf,
    pub(super) name: String,
    /// The name that the file system rejected, if `name` is a substitute.
    pub(super) renamed_from: Option<String>,
    /// The existing directory that a tree is merged into, or that is updated.
    pub(super) merge_into: Option<Arc<OwnedFd>>,
    pub(super) record: Arc<ExportRecord>,
    /// Whether the target is from an earlier `get`, and is updated if a survey finds it unchanged.
    pub(super) updates: bool,
    partial: String,
    existing: OverwritePolicy,
    modes: ModePolicy,
    /// The partial of a file.
    pub(super) file: Option<Arc<File>>,
    /// The partial of a directory.
    pub(super) tree: Option<Arc<OwnedFd>>,
}

/// How a `get` treats an existing target.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum OverwritePolicy {
    /// Fail with an error, unless the target is exactly what a `get` of the same name wrote. That is updated.
    #[default]
    Refuse,
    /// Replace the target. Files that the new content lacks are moved aside.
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
pub(super) fn find_earlier(output: &Path, origin: &str, records: &Path) -> Result<Option<(PathBuf, String)>> {
    for path in [output.to_owned()].into_iter().chain(output.canonicalize()) {
        if let (Some(parent), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str()))
            && path.is_dir()
            && ExportRecord::open(Some(records), &path, Some(origin), false)?.describes(&path)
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
    if output.as_os_str().as_bytes().ends_with(b"/") {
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
    let mut end = name.len().min(max_len);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    format!(".{}.{cid}{PARTIAL_SUFFIX}", &name[..end])
}

impl ExportTarget {
    /// Resolves the path, checks for conflicts, and opens and locks the partial. Blocks.
    pub(super) fn open(spec: &TargetSpec, options: &GetOptions) -> Result<Self> {
        let (parent_path, mut name) = resolve_path(spec, options)?;
        let renamed_from = NameRules::substitute(&parent_path, &name).map(|new| std::mem::replace(&mut name, new));
        let parent = rustix::fs::open(&parent_path, USER_DIRECTORY, Mode::empty()).map_err(|why| {
            let directory = parent_path.display().to_string();
            match why {
                rustix::io::Errno::NOENT => ExportError::NoDirectory(directory),
                _ => ExportError::Directory { directory, why: reason(&why.into()) },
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
            record: Arc::default(),
            updates: false,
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
        let linked = target.path.canonicalize().ok().filter(|path| merges && path.is_dir());
        let (path, origin) = (linked.as_ref().unwrap_or(&target.path), spec.origin.as_deref());
        target.record = Arc::new(ExportRecord::open(options.records.as_deref(), path, origin, !target.updates)?);
        // Nothing says that one CID is a version of another.
        if target.updates && (origin.is_none() || !target.record.has_earlier_get()) {
            return Err(already_exists(&target.path));
        }
        // A link to a device or pipe is not replaced either, because it may belong to the OS.
        let followed = rustix::fs::statat(&target.parent, &*target.name, AtFlags::empty());
        match (there, followed.map(|found| FileType::from_raw_mode(found.st_mode))) {
            (None, _) => {}
            (Some(_), Ok(FileType::Directory | FileType::RegularFile) | Err(_)) => {}
            (Some(_), Ok(_)) => return Err(ExportError::SpecialFile(target.path().display().to_string())),
        }
        if merges || (spec.directory && target.updates && there == Some(FileType::Directory)) {
            target.prepare_merge().map_err(|why| ExportError::Directory {
                directory: target.path.display().to_string(),
                why: reason(&why),
            })?;
        }
        if spec.directory {
            let made =
                ownership::open_directory(&target.parent, &target.partial, modes.initial_dir_mode(&spec.metadata));
            let tree = made.map_err(|why| target.partial_error(why))?;
            target.lock(&tree)?;
            target.tree = Some(Arc::new(tree));
        } else if !spec.link {
            let made = ownership::open_file(&target.parent, &target.partial, modes.initial_file_mode(&spec.metadata));
            let file = made.map_err(|why| target.partial_error(why))?;
            target.lock(&file)?;
            target.file = Some(Arc::new(file));
        }
        Ok(target)
    }

    /// Opens the directory to merge into, if any, following a symbolic link. The partial is placed inside it if files
    /// cannot be moved in from its parent: that is on another disk or not writable, as for a home directory.
    fn prepare_merge(&mut self) -> io::Result<()> {
        let into = match rustix::fs::openat(&self.parent, &*self.name, USER_DIRECTORY, Mode::empty()) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
            into => Arc::new(into?),
        };
        if rustix::fs::fstat(&into)?.st_dev != rustix::fs::fstat(&self.parent)?.st_dev
            || rustix::fs::access(&self.parent_path, Access::WRITE_OK).is_err()
        {
            (self.parent, self.parent_path) = (into.clone(), self.path());
        }
        self.merge_into = Some(into);
        Ok(())
    }

    /// Returns a directory, and the name in it of the existing target, if the `get` builds on that.
    pub(super) fn base(&self) -> Option<(Arc<OwnedFd>, String)> {
        (self.updates || self.existing == OverwritePolicy::Merge).then(|| match &self.merge_into {
            Some(into) => (into.clone(), ".".to_owned()),
            None => (self.parent.clone(), self.name.clone()),
        })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.path.clone()
    }

    pub(super) fn partial_path(&self) -> PathBuf {
        self.parent_path.join(&self.partial)
    }

    /// Returns the file type of the existing target, if any.
    fn existing_type(&self) -> Option<FileType> {
        let found = rustix::fs::statat(&self.parent, &*self.name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        Some(FileType::from_raw_mode(found.st_mode))
    }

    fn lock(&self, partial: impl AsFd) -> Result<()> {
        match rustix::fs::flock(partial, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => Err(ExportError::Busy(self.path().display().to_string())),
            // On a file system without locks, the user must avoid concurrent gets.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn partial_error(&self, why: Errno) -> ExportError {
        let path = self.partial_path();
        match why {
            Errno::LOOP | Errno::NOTDIR | Errno::EXIST | Errno::ISDIR | Errno::MLINK | Errno::NXIO => {
                ExportError::ForeignPartial {
                    target: self.path().display().to_string(),
                    partial: path.display().to_string(),
                }
            }
            why => write_error(&path.display().to_string(), &why.into(), &path),
        }
    }

    /// Cleans up after a `get` that failed or had nothing to write: deletes the partial if it is empty. Blocks.
    pub(super) fn abort(self) {
        let empty = self.file.as_ref().is_some_and(|file| file.metadata().is_ok_and(|found| found.len() == 0));
        if empty {
            let _ = rustix::fs::unlinkat(&self.parent, &*self.partial, AtFlags::empty());
        }
        if self.tree.is_some() {
            // The removal fails if the directory is not empty.
            let _ = rustix::fs::unlinkat(&self.parent, &*self.partial, AtFlags::REMOVEDIR);
        }
    }

    /// Syncs the partial and moves it to the target. `link` is set if the content is a symbolic link. Returns the
    /// target path and the path of any files that were moved aside. `verified_at` is for the record. Blocks.
    pub(super) fn commit(
        self,
        link: Option<(Bytes, FileMetadata)>,
        metadata: FileMetadata,
        verified_at: Duration,
    ) -> Result<(PathBuf, Option<PathBuf>)> {
        let error = |why: io::Error| write_error(&self.path().display().to_string(), &why, &self.partial_path());
        if let Some(file) = &self.file {
            sync_file(file).map_err(error)?;
        }
        if let Some(tree) = self.tree.as_ref().filter(|_| self.merge_into.is_none()) {
            restore_directory(tree, self.modes.final_dir_mode(&metadata), &metadata)
                .map_err(|why| error(why.into()))?;
        }
        if let Some(tree) = &self.tree {
            sync_tree(tree).map_err(error)?;
        }
        if let Some((to, metadata)) = link {
            let _ = rustix::fs::unlinkat(&self.parent, &*self.partial, AtFlags::empty());
            rustix::fs::symlinkat(&*to, &self.parent, &*self.partial).map_err(|why| {
                let lacks_links = why != Errno::ACCESS && refuses_links(why);
                error(if lacks_links { io::Error::other("the disk has no symbolic links") } else { why.into() })
            })?;
            restore_link(&self.parent, &self.partial, &metadata).map_err(|why| error(why.into()))?;
        }
        let aside = if let Some((directory, name)) = self.base().filter(|_| self.updates) {
            self.update(&directory, &name, verified_at).map_err(error)?;
            None
        } else if self.existing == OverwritePolicy::Refuse {
            self.rename_new().map_err(|why| match why {
                Errno::EXIST | Errno::NOTEMPTY => already_exists(&self.path()),
                why => error(why.into()),
            })?;
            None
        } else if let (Some(tree), Some(into)) = (&self.tree, &self.merge_into) {
            self.merge(tree, into, !metadata.is_empty()).map_err(error)?
        } else {
            self.replace_existing().map_err(error)?
        };
        sync_directory(&self.parent).map_err(error)?;
        self.record.commit(&self.path, verified_at);
        Ok((self.path(), aside.map(|name| self.parent_path.join(name))))
    }

    /// Updates the target, which is `name` in `directory`.
    fn update(&self, directory: &OwnedFd, name: &str, verified_at: Duration) -> io::Result<()> {
        let (partial, name) = (CString::new(&*self.partial)?, CString::new(name)?);
        let update = DestinationUpdate { record: &self.record, verified_at };
        update.run((&self.parent, &partial), (directory, &name), &self.path)?;
        self.merge_into.as_deref().map_or(Ok(()), sync_tree)
    }

    /// Moves the entries of the partial into an existing directory. Returns the name under which replaced files are
    /// kept.
    fn merge(&self, tree: &OwnedFd, into: &OwnedFd, preserved: bool) -> io::Result<Option<String>> {
        let (name, mut made) = (self.aside_name(), None);
        let mut aside = || match &made {
            Some(directory) => OwnedFd::try_clone(directory),
            None => made.insert(ownership::open_directory(&self.parent, &name, Mode::RWXU)?).try_clone(),
        };
        let merged = replace::merge(tree, into, preserved, &mut aside);
        if let (Err(why), Some(_)) = (&merged, &made) {
            let aside = self.parent_path.join(name);
            return Err(io::Error::new(
                why.kind(),
                format!("{}; replaced files are in {}", reason(why), aside.display()),
            ));
        }
        merged?;
        rustix::fs::unlinkat(&self.parent, &*self.partial, AtFlags::REMOVEDIR)?;
        sync_tree(into)?;
        Ok(made.map(|_| name))
    }

    /// Renames the partial to the target, moving an existing target aside. Returns the name under which old files that
    /// differ are kept.
    fn replace_existing(&self) -> io::Result<Option<String>> {
        match self.rename_new() {
            Err(Errno::EXIST | Errno::NOTEMPTY) => {}
            done => return Ok(done.map(|()| None)?),
        }
        let aside = self.aside_name();
        self.swap(&aside)?;
        // The old files are kept if the comparison fails.
        let left = replace::prune(&self.parent, &aside, &self.parent, &self.name).unwrap_or(true);
        Ok(left.then_some(aside))
    }

    /// Returns an unused name for replaced files.
    fn aside_name(&self) -> String {
        let mut end = self.name.len().min(MAX_FILE_NAME_BYTES - ".replaced-".len() - 20);
        while !self.name.is_char_boundary(end) {
            end -= 1;
        }
        let lacks =
            |directory: &OwnedFd, name: &str| rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).is_err();
        // A merge can move the entries of the tree into the same directory.
        let is_free =
            |name: &String| lacks(&self.parent, name) && self.tree.as_ref().is_none_or(|tree| lacks(tree, name));
        let name = &self.name[..end];
        let numbered = (2..).map(|number: u64| format!("{name}.replaced-{number}"));
        std::iter::once(format!("{name}.replaced")).chain(numbered).find(is_free).unwrap_or_default()
    }

    #[cfg(target_os = "linux")]
    fn rename_new(&self) -> rustix::io::Result<()> {
        let flags = rustix::fs::RenameFlags::NOREPLACE;
        match rustix::fs::renameat_with(&self.parent, &*self.partial, &self.parent, &*self.name, flags) {
            // The file system lacks `RENAME_NOREPLACE`, so the check and the rename are separate.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => self.check_and_rename(),
            done => done,
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn rename_new(&self) -> rustix::io::Result<()> {
        self.check_and_rename()
    }

    fn check_and_rename(&self) -> rustix::io::Result<()> {
        if self.existing_type().is_some() {
            return Err(Errno::EXIST);
        }
        rustix::fs::renameat(&self.parent, &*self.partial, &self.parent, &*self.name)
    }

    /// Renames the existing target to `aside` and the partial to the target.
    fn swap(&self, aside: &str) -> rustix::io::Result<()> {
        #[cfg(target_os = "linux")]
        {
            // The exchange keeps the target present at all times. The old content never has the partial's name, under
            // which the next get after a crash would overwrite it.
            rustix::fs::renameat(&self.parent, &*self.partial, &self.parent, aside)?;
            let flags = rustix::fs::RenameFlags::EXCHANGE;
            if rustix::fs::renameat_with(&self.parent, aside, &self.parent, &*self.name, flags).is_ok() {
                return Ok(());
            }
            rustix::fs::renameat(&self.parent, aside, &self.parent, &*self.partial)?;
        }
        rustix::fs::renameat(&self.parent, &*self.name, &self.parent, aside)?;
        rustix::fs::renameat(&self.parent, &*self.partial, &self.parent, &*self.name).inspect_err(|_| {
            // The old target is restored.
            let _ = rustix::fs::renameat(&self.parent, aside, &self.parent, &*self.name);
        })
    }
}

impl Drop for ExportTarget {
    /// Unlocks explicitly so that the next `get` can start at once. After a cancellation, a running write may briefly
    /// keep the partial open; it only writes correct data.
    fn drop(&mut self) {
        self.record.close();
        if let Some(file) = &self.file {
            let _ = rustix::fs::flock(file, FlockOperation::Unlock);
        }
        if let Some(tree) = &self.tree {
            let _ = rustix::fs::flock(tree, FlockOperation::Unlock);
        }
    }
}
