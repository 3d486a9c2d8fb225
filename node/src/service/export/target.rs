//! Where a `get` writes: the target's name, the partial beside it, and the rename at the end.
//!
//! The partial is `.<name>.<end of the CID>.p2p-partial`: the same content for the same place finds it again. It is
//! locked while it is written; a lock goes with the process that had it.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use p2p_protocol::{
    Cid,
    dag::{Metadata, Node, check_name},
};
use rustix::{
    fs::{Access, AtFlags, FileType, FlockOperation, Mode, OFlags},
    io::Errno,
};

use super::{
    GetOptions, Result, WriteError, aside,
    durable::{sync_directory, sync_file, sync_tree},
    modes::{Modes, restore, restore_directory, restore_link},
    names::{DiskNames, refuses_links},
    own, write_error,
};
use crate::service::{fetch::ChunkSource, inspect::Resolved, reason::reason};

/// The most bytes of a file's name on every common file system.
const MAX_FILE_NAME_BYTES: usize = 255;
/// How many characters of the CID tell partials apart: the last twelve carry 60 bits.
const CID_CHARACTERS: usize = 12;
const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// What is to be written.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    /// What to call it where the user does not say.
    pub(super) label: String,
    pub(super) root: Cid,
    pub(super) directory: bool,
    pub(super) link: bool,
    pub(super) metadata: Metadata,
}

impl Wanted {
    pub(super) fn of(found: &Resolved<impl ChunkSource>) -> Self {
        Self {
            label: found.label.clone(),
            root: found.source.kept_as(*found.chunk.cid()),
            directory: found.node().is_directory(),
            link: matches!(found.node(), Node::Symlink { .. }),
            metadata: found.node().metadata(),
        }
    }
}

/// A target whose partial is open and locked. Exactly one of `file` and `tree` is there, or neither for a link.
#[derive(Debug)]
pub(super) struct Target {
    /// The directory that holds the partial and what is moved aside.
    parent: OwnedFd,
    parent_path: PathBuf,
    path: PathBuf,
    pub(super) name: String,
    /// The name that the disk refused, if `name` is a stand-in.
    pub(super) renamed_from: Option<String>,
    /// The existing directory that a tree is merged into.
    merge_into: Option<OwnedFd>,
    partial: String,
    existing: Existing,
    modes: Modes,
    /// The partial of a file.
    pub(super) file: Option<Arc<File>>,
    /// The partial of a directory.
    pub(super) tree: Option<Arc<OwnedFd>>,
}

/// What becomes of what stands in the target's place.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Existing {
    /// It is in the way.
    #[default]
    Refuse,
    /// The content takes its place; what it has not is moved aside.
    Replace,
    /// A directory's content is written into it; what is not in the content stays. Anything else is replaced.
    Merge,
}

/// Says what is in the way as far as that is known before the content is: a path that is there and not a directory.
pub(super) fn check_early(output: &Path, existing: Existing) -> Result<()> {
    match fs::metadata(output) {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(found) if !found.is_file() => Err(WriteError::Special(output.display().to_string())),
        _ => match fs::symlink_metadata(output) {
            Ok(_) if existing == Existing::Refuse => Err(in_the_way(output)),
            _ => Ok(()),
        },
    }
}

/// Refuses a target that contains `scratch`, which is in the data directory: the store would be moved away from the running
/// node. Blocks.
pub(super) fn check_own_data(wanted: &Wanted, options: &GetOptions, scratch: &Path) -> Result<()> {
    let (parent, name) = place(wanted, options)?;
    match (parent.canonicalize(), scratch.parent().map(Path::canonicalize)) {
        (Ok(parent), Some(Ok(data))) if data.starts_with(parent.join(&name)) => {
            Err(WriteError::OwnData(parent.join(name).display().to_string()))
        }
        _ => Ok(()),
    }
}

fn in_the_way(path: &Path) -> WriteError {
    WriteError::Taken(path.display().to_string())
}

/// The path to write to, from what the user said.
fn place(wanted: &Wanted, options: &GetOptions) -> Result<(PathBuf, String)> {
    let label = || {
        let usable = check_name(wanted.label.as_bytes()).is_ok() && wanted.label.len() <= MAX_FILE_NAME_BYTES;
        if usable { wanted.label.clone() } else { wanted.root.to_string() }
    };
    let Some(output) = &options.output else { return Ok((options.directory.clone(), label())) };
    if fs::metadata(output).is_ok_and(|found| found.is_dir()) {
        return Ok((output.clone(), label()));
    }
    let shown = output.display().to_string();
    if output.as_os_str().as_bytes().ends_with(b"/") {
        return Err(WriteError::NoDirectory(shown));
    }
    match (output.parent(), output.file_name().and_then(|name| name.to_str())) {
        (Some(parent), Some(name)) => {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            Ok((parent.to_owned(), name.to_owned()))
        }
        _ => Err(WriteError::NoName(shown)),
    }
}

/// The partial's name: the target's is cut where both together would be too long.
fn partial_name(name: &str, root: &Cid) -> String {
    let cid = root.to_string();
    let cid = &cid[cid.len().saturating_sub(CID_CHARACTERS)..];
    let room = MAX_FILE_NAME_BYTES - ".".len() - ".".len() - CID_CHARACTERS - ".p2p-partial".len();
    let mut end = name.len().min(room);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    format!(".{}.{cid}.p2p-partial", &name[..end])
}

impl Target {
    /// Finds the place, refuses what is in the way, and opens the partial. Blocks.
    pub(super) fn open(wanted: &Wanted, options: &GetOptions) -> Result<Self> {
        let (parent_path, mut name) = place(wanted, options)?;
        let renamed_from = DiskNames::stand_in(&parent_path, &name).map(|new| std::mem::replace(&mut name, new));
        let parent = rustix::fs::open(&parent_path, DIRECTORY, Mode::empty()).map_err(|why| {
            let directory = parent_path.display().to_string();
            match why {
                rustix::io::Errno::NOENT => WriteError::NoDirectory(directory),
                _ => WriteError::Directory { directory, why: reason(&why.into()) },
            }
        })?;
        let (partial, modes) = (partial_name(&name, &wanted.root), Modes { umask: options.umask });
        let (existing, path) = (options.existing, parent_path.join(&name));
        let mut target = Self {
            parent,
            parent_path,
            path,
            name,
            renamed_from,
            merge_into: None,
            partial,
            existing,
            modes,
            file: None,
            tree: None,
        };
        // Where a link leads to one, the link is not replaced either: it may be the system's own.
        let behind = rustix::fs::statat(&target.parent, &*target.name, AtFlags::empty());
        match (target.found(), behind.map(|found| FileType::from_raw_mode(found.st_mode))) {
            (None, _) => {}
            (Some(_), _) if existing == Existing::Refuse => return Err(in_the_way(&target.path())),
            (Some(_), Ok(FileType::Directory | FileType::RegularFile) | Err(_)) => {}
            (Some(_), Ok(_)) => return Err(WriteError::Special(target.path().display().to_string())),
        }
        if wanted.directory && existing == Existing::Merge {
            target.prepare_merge().map_err(|why| WriteError::Directory {
                directory: target.path.display().to_string(),
                why: reason(&why),
            })?;
        }
        if wanted.directory {
            let made = own::open_directory(&target.parent, &target.partial, modes.first_of_directory(&wanted.metadata));
            let tree = made.map_err(|why| target.partial_error(why))?;
            target.lock(&tree)?;
            target.tree = Some(Arc::new(tree));
        } else if !wanted.link {
            let made = own::open_file(&target.parent, &target.partial, modes.first_of_file(&wanted.metadata));
            let file = made.map_err(|why| target.partial_error(why))?;
            target.lock(&file)?;
            target.file = Some(Arc::new(file));
        }
        Ok(target)
    }

    /// Opens the directory to merge into, if there is one; a symbolic link may lead to it. The partial goes inside it where
    /// files cannot be moved in from beside it: it is on another disk, or its parent is not writable, as that of a home.
    fn prepare_merge(&mut self) -> io::Result<()> {
        let into = match rustix::fs::openat(&self.parent, &*self.name, DIRECTORY, Mode::empty()) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
            into => into?,
        };
        if rustix::fs::fstat(&into)?.st_dev != rustix::fs::fstat(&self.parent)?.st_dev
            || rustix::fs::access(&self.parent_path, Access::WRITE_OK).is_err()
        {
            (self.parent, self.parent_path) = (into.try_clone()?, self.path());
        }
        self.merge_into = Some(into);
        Ok(())
    }

    pub(super) fn path(&self) -> PathBuf {
        self.path.clone()
    }

    pub(super) fn partial_path(&self) -> PathBuf {
        self.parent_path.join(&self.partial)
    }

    /// What stands under the target's name.
    fn found(&self) -> Option<FileType> {
        let found = rustix::fs::statat(&self.parent, &*self.name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
        Some(FileType::from_raw_mode(found.st_mode))
    }

    fn lock(&self, partial: impl AsFd) -> Result<()> {
        match rustix::fs::flock(partial, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => Err(WriteError::Busy(self.path().display().to_string())),
            // A file system without locks has one get at a time, by its user's care.
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn partial_error(&self, why: Errno) -> WriteError {
        let path = self.partial_path();
        match why {
            Errno::LOOP | Errno::NOTDIR | Errno::EXIST | Errno::ISDIR | Errno::MLINK | Errno::NXIO => {
                WriteError::NotOurs { target: self.path().display().to_string(), partial: path.display().to_string() }
            }
            why => write_error(&path.display().to_string(), &why.into(), &path),
        }
    }

    /// Ends a `get` that failed: a partial in which there is nothing goes, any other stays. Blocks.
    pub(super) fn leave(self) {
        let empty = self.file.as_ref().is_some_and(|file| file.metadata().is_ok_and(|found| found.len() == 0));
        if empty {
            let _ = rustix::fs::unlinkat(&self.parent, &*self.partial, AtFlags::empty());
        }
        if self.tree.is_some() {
            // Fails where there is something in it.
            let _ = rustix::fs::unlinkat(&self.parent, &*self.partial, AtFlags::REMOVEDIR);
        }
    }

    /// Has everything on the disk and gives it its name. `link` is what a symbolic link points to. Gives where it is, and
    /// where that is which stood there before and is not in it. Blocks.
    pub(super) fn commit(
        self,
        link: Option<(Bytes, Metadata)>,
        metadata: Metadata,
    ) -> Result<(PathBuf, Option<PathBuf>)> {
        let error = |why: io::Error| write_error(&self.path().display().to_string(), &why, &self.partial_path());
        if let Some(file) = &self.file {
            restore(file, self.modes.last_of_file(&metadata), &metadata).map_err(|why| error(why.into()))?;
            sync_file(file).map_err(error)?;
        }
        if let Some(tree) = self.tree.as_ref().filter(|_| self.merge_into.is_none()) {
            restore_directory(tree, self.modes.last_of_directory(&metadata), &metadata)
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
        let aside = if self.existing == Existing::Refuse {
            self.rename_new().map_err(|why| match why {
                Errno::EXIST | Errno::NOTEMPTY => in_the_way(&self.path()),
                why => error(why.into()),
            })?;
            None
        } else if let (Some(tree), Some(into)) = (&self.tree, &self.merge_into) {
            self.merge(tree, into, !metadata.is_empty()).map_err(error)?
        } else {
            self.settle().map_err(error)?
        };
        sync_directory(&self.parent).map_err(error)?;
        Ok((self.path(), aside.map(|name| self.parent_path.join(name))))
    }

    /// Moves the entries of the partial into an existing directory. Returns the name under which replaced files are kept.
    fn merge(&self, tree: &OwnedFd, into: &OwnedFd, preserved: bool) -> io::Result<Option<String>> {
        let (name, mut made) = (self.aside_name(), None);
        let mut aside = || match &made {
            Some(directory) => OwnedFd::try_clone(directory),
            None => made.insert(own::open_directory(&self.parent, &name, Mode::RWXU)?).try_clone(),
        };
        let merged = aside::merge(tree, into, preserved, &mut aside);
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

    /// Gives the partial its name although something may stand there. What the partial has not of that goes under a name of
    /// its own, which is given.
    fn settle(&self) -> io::Result<Option<String>> {
        match self.rename_new() {
            Err(Errno::EXIST | Errno::NOTEMPTY) => {}
            done => return Ok(done.map(|()| None)?),
        }
        let aside = self.aside_name();
        self.swap(&aside)?;
        // What cannot be compared stays.
        let left = aside::prune(&self.parent, &aside, &self.parent, &self.name).unwrap_or(true);
        Ok(left.then_some(aside))
    }

    /// A free name for what is replaced.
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
            // The file system cannot tell: looked at first, then renamed.
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => self.rename_looked(),
            done => done,
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn rename_new(&self) -> rustix::io::Result<()> {
        self.rename_looked()
    }

    fn rename_looked(&self) -> rustix::io::Result<()> {
        if self.found().is_some() {
            return Err(Errno::EXIST);
        }
        rustix::fs::renameat(&self.parent, &*self.partial, &self.parent, &*self.name)
    }

    /// Puts the partial in the place of what stands there, which is called `aside` from then on.
    fn swap(&self, aside: &str) -> rustix::io::Result<()> {
        #[cfg(target_os = "linux")]
        {
            // At no moment is there nothing under the name. The old content never has the partial's name, under which the
            // next get after a crash would overwrite it.
            rustix::fs::renameat(&self.parent, &*self.partial, &self.parent, aside)?;
            let flags = rustix::fs::RenameFlags::EXCHANGE;
            if rustix::fs::renameat_with(&self.parent, aside, &self.parent, &*self.name, flags).is_ok() {
                return Ok(());
            }
            rustix::fs::renameat(&self.parent, aside, &self.parent, &*self.partial)?;
        }
        rustix::fs::renameat(&self.parent, &*self.name, &self.parent, aside)?;
        rustix::fs::renameat(&self.parent, &*self.partial, &self.parent, &*self.name).inspect_err(|_| {
            // The old one goes back.
            let _ = rustix::fs::renameat(&self.parent, aside, &self.parent, &*self.name);
        })
    }
}

impl Drop for Target {
    /// Lets the next `get` in at once: a write that was under way when this one was cancelled still has the partial open
    /// for a moment (and writes what is right).
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            let _ = rustix::fs::flock(file, FlockOperation::Unlock);
        }
        if let Some(tree) = &self.tree {
            let _ = rustix::fs::flock(tree, FlockOperation::Unlock);
        }
    }
}
