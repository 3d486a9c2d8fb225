//! Translates the kernel's FUSE requests (`fuse(4)`) into calls on the mounted tree. The kernel itself handles file
//! locks and permission checks.

use std::{
    ffi::OsStr,
    io,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, Mode, Notifier, OpenAccMode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    TimeOrNow, WriteFlags,
};
use futures::FutureExt as _;
use p2p_node_platform::FileTime;
use p2p_node_util::buffers::Buffer;
use p2p_node_vfs::drive::{DriveKind, file_time_now};
use tokio::runtime::Handle;

use crate::{
    AttributeChanges, InodeStatus, MountFault, MountFaultKind, MountedTree, OpenMode, PageState, Result,
    signals::told_to_stop,
};

/// How long the kernel may cache an entry. Even added to the age of a cached listing, this is well below two seconds.
const TTL: Duration = Duration::from_millis(500);
/// `NAME_MAX`. A longer name could not be written to other machines' disks.
const MAX_NAME_BYTES: usize = 255;
/// Maximum number of pending read-ahead requests before the kernel delays those for other files. The kernel applies its
/// own limit to unprivileged users.
const MAX_BACKGROUND: u16 = 4096;
/// The preferred I/O size reported to programs. With a larger size, a buffered read of one byte would fetch several
/// leaf chunks.
const IO_BYTES: u32 = 128 << 10;
/// Files of at least this size are read with direct I/O, bypassing the page cache. This saves a copy, and avoids
/// evicting other files.
const STREAMED_BYTES: u64 = 256 << 20;
const BLOCK_BYTES: u32 = 4096;
const PERMISSION_BITS: u32 = 0o7777;
/// The state of an open file is kept with its inode, so a file handle only distinguishes readers from writers.
const READER: FileHandle = FileHandle(0);
const WRITER: FileHandle = FileHandle(1);

/// State shared by all FUSE requests.
pub(crate) struct FuseContext {
    pub(crate) tree: MountedTree,
    /// The uid and gid reported for every entry.
    pub(crate) owner: (u32, u32),
    pub(crate) notifier: OnceLock<Notifier>,
    /// Called with the explanation of each failed call.
    pub(crate) report: Box<dyn Fn(&str) + Send + Sync>,
}

pub(crate) struct FuseAdapter {
    context: Arc<FuseContext>,
    runtime: Handle,
    directory_handles: AtomicU64,
    /// Whether the kernel allows `mmap` on a file opened with direct I/O, which it does from Linux 6.6 on.
    may_stream: bool,
}

fn system_time((seconds, nanoseconds): FileTime) -> SystemTime {
    let whole = Duration::from_secs(seconds.unsigned_abs());
    let time = if seconds < 0 { UNIX_EPOCH.checked_sub(whole) } else { UNIX_EPOCH.checked_add(whole) };
    time.and_then(|time| time.checked_add(Duration::from_nanos(nanoseconds.into()))).unwrap_or(UNIX_EPOCH)
}

fn permissions(mode: Mode) -> u32 {
    u32::from(mode.bits()) & PERMISSION_BITS
}

fn file_time(time: TimeOrNow) -> FileTime {
    let TimeOrNow::SpecificTime(time) = time else { return file_time_now() };
    let nanoseconds = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    };
    (nanoseconds.div_euclid(1_000_000_000) as i64, nanoseconds.rem_euclid(1_000_000_000) as u32)
}

fn text(name: &OsStr) -> Result<String> {
    Ok(name.to_str().ok_or(MountFaultKind::NotUtf8)?.to_owned())
}

async fn interruptible<T>(thread: u32, call: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        done = call => done,
        () = told_to_stop(thread) => Err(MountFaultKind::Interrupted.into()),
    }
}

/// Returns how long the kernel may cache an entry's attributes and its name. `fuser` also sends the inode id as the
/// visible inode number, so if the two differ, the attributes must not be cached.
fn lifetimes(status: &InodeStatus) -> (Duration, Duration) {
    let name = if status.is_current { TTL } else { Duration::ZERO };
    (if status.number == status.id { name } else { Duration::ZERO }, name)
}

impl FuseContext {
    pub(crate) fn explain(&self, fault: &MountFault) {
        fault.explanation().inspect(|cause| (self.report)(cause));
    }

    fn errno(&self, fault: &MountFault) -> Errno {
        self.explain(fault);
        match fault.kind {
            MountFaultKind::NotFound => Errno::ENOENT,
            MountFaultKind::Exists => Errno::EEXIST,
            MountFaultKind::NotDirectory => Errno::ENOTDIR,
            MountFaultKind::IsDirectory => Errno::EISDIR,
            MountFaultKind::NotEmpty => Errno::ENOTEMPTY,
            MountFaultKind::CrossDevice => Errno::EXDEV,
            MountFaultKind::Stale => Errno::ESTALE,
            MountFaultKind::Invalid => Errno::EINVAL,
            MountFaultKind::NameTooLong => Errno::ENAMETOOLONG,
            MountFaultKind::NotUtf8 => Errno::EILSEQ,
            MountFaultKind::FileTooLarge => Errno::EFBIG,
            MountFaultKind::NotPermitted => Errno::EPERM,
            MountFaultKind::ReadOnly => Errno::EROFS,
            MountFaultKind::NoSpace => Errno::ENOSPC,
            MountFaultKind::Interrupted => Errno::EINTR,
            MountFaultKind::NoDaemon | MountFaultKind::Io => Errno::EIO,
        }
    }

    fn attributes(&self, status: &InodeStatus, number: u64) -> FileAttr {
        let stored = status.stored;
        FileAttr {
            ino: INodeNo(number),
            size: stored.size,
            // With a lower block count, `tar` and `cp` would treat the file as sparse.
            blocks: stored.size.div_ceil(512),
            atime: system_time(status.accessed),
            mtime: system_time(stored.modified),
            ctime: system_time(status.changed),
            crtime: UNIX_EPOCH,
            kind: match stored.kind {
                DriveKind::File => FileType::RegularFile,
                DriveKind::Directory => FileType::Directory,
                DriveKind::Symlink => FileType::Symlink,
            },
            perm: (stored.mode & PERMISSION_BITS) as u16,
            // For a directory, 1 tells `find` that its subdirectories are not counted. Btrfs does the same. Counting
            // them would read the root of every entry for each `stat`.
            nlink: u32::from(!status.is_deleted),
            uid: self.owner.0,
            gid: self.owner.1,
            rdev: 0,
            blksize: IO_BYTES,
            flags: 0,
        }
    }

    fn reply_entry(&self, reply: ReplyEntry, found: Result<InodeStatus>) {
        match found {
            Ok(status) => {
                let (attributes, name) = lifetimes(&status);
                reply.entry_with_ttls(&attributes, &name, &self.attributes(&status, status.id), Generation(0));
            }
            Err(fault) => reply.error(self.errno(&fault)),
        }
    }

    fn reply_attributes(&self, reply: ReplyAttr, found: Result<InodeStatus>) {
        match found {
            Ok(status) => reply.attr(&TTL, &self.attributes(&status, status.number)),
            Err(fault) => reply.error(self.errno(&fault)),
        }
    }

    fn reply_data(&self, reply: ReplyData, read: Result<impl AsRef<[u8]>>) {
        match read {
            Ok(bytes) => reply.data(bytes.as_ref()),
            Err(fault) => reply.error(self.errno(&fault)),
        }
    }

    fn reply_done(&self, reply: ReplyEmpty, done: Result<()>) {
        match done {
            Ok(()) => reply.ok(),
            Err(fault) => reply.error(self.errno(&fault)),
        }
    }
}

impl FuseAdapter {
    pub(crate) fn new(context: Arc<FuseContext>) -> Self {
        Self { context, runtime: Handle::current(), directory_handles: AtomicU64::new(0), may_stream: false }
    }

    /// Handles a request on the current thread if it completes without waiting, and otherwise continues it in a task.
    fn answer<F: Future<Output = ()> + Send + 'static>(&self, work: impl FnOnce(Arc<FuseContext>) -> F) {
        let _entered = self.runtime.enter();
        let mut work = work(self.context.clone()).boxed();
        if (&mut work).now_or_never().is_none() {
            self.runtime.spawn(work);
        }
    }

    fn remove(&self, parent: INodeNo, name: &OsStr, is_directory: bool, reply: ReplyEmpty) {
        let name = text(name);
        self.answer(async move |of| {
            of.reply_done(reply, async { of.tree.remove(parent.0, &name?, is_directory).await }.await);
        });
    }
}

impl Filesystem for FuseAdapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // `FUSE_ATOMIC_O_TRUNC` is not requested, because an `open` could then truncate a running executable before the
        // kernel refuses the call.
        let wanted = InitFlags::FUSE_DO_READDIRPLUS | (InitFlags::FUSE_PARALLEL_DIROPS & config.capabilities());
        config.add_capabilities(wanted).map_err(|_| io::Error::other("this kernel's FUSE is too old"))?;
        self.may_stream = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP).is_ok();
        let _only_zero_fails = config.set_max_background(MAX_BACKGROUND);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let Ok(name) = text(name) else { return reply.error(Errno::ENOENT) };
        let thread = request.pid();
        self.answer(async move |of| match interruptible(thread, of.tree.lookup(parent.0, &name)).await {
            // The kernel looks up every new name before creating it, so this check prevents creating overlong names. An
            // existing long name from another system can still be read.
            Err(fault) if fault.kind == MountFaultKind::NotFound && name.len() > MAX_NAME_BYTES => {
                reply.error(Errno::ENAMETOOLONG);
            }
            found => of.reply_entry(reply, found),
        });
    }

    fn forget(&self, _: &Request, inode: INodeNo, count: u64) {
        self.context.tree.forget(inode.0, count);
    }

    fn getattr(&self, request: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let thread = request.pid();
        self.answer(async move |of| of.reply_attributes(reply, interruptible(thread, of.tree.status(inode.0)).await));
    }

    fn setattr(&self, _: &Request, inode: INodeNo, asked: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        let owner = self.context.owner;
        if (asked.uid.unwrap_or(owner.0), asked.gid.unwrap_or(owner.1)) != owner {
            return reply.error(Errno::EPERM);
        }
        let changes = AttributeChanges {
            mode: asked.mode.map(permissions),
            size: asked.size,
            accessed: asked.atime.map(file_time),
            modified: asked.mtime.map(file_time),
        };
        self.answer(async move |of| of.reply_attributes(reply, of.tree.set_attributes(inode.0, changes).await));
    }

    fn readlink(&self, request: &Request, inode: INodeNo, reply: ReplyData) {
        let thread = request.pid();
        self.answer(async move |of| of.reply_data(reply, interruptible(thread, of.tree.read_link(inode.0)).await));
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if kind != FileType::RegularFile {
            return reply.error(Errno::EPERM);
        }
        let name = text(name);
        self.answer(async move |of| {
            let made = async {
                let status = of.tree.create_file(parent.0, &name?, permissions(mode)).await?;
                of.tree.close_file(status.id, true).await.inspect_err(|_| of.tree.forget(status.id, 1))?;
                Ok(status)
            };
            of.reply_entry(reply, made.await);
        });
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = text(name);
        self.answer(async move |of| {
            let made = async { of.tree.make_directory(parent.0, &name?, permissions(mode)).await };
            of.reply_entry(reply, made.await);
        });
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = text(name);
        let target = target.as_os_str().as_encoded_bytes().to_vec();
        self.answer(async move |of| {
            of.reply_entry(reply, async { of.tree.make_symlink(parent.0, &name?, target).await }.await);
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(parent, name, false, reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(parent, name, true, reply);
    }

    fn rename(
        &self,
        _: &Request,
        old_parent: INodeNo,
        from: &OsStr,
        new_parent: INodeNo,
        to: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            return reply.error(Errno::EINVAL);
        }
        let [from, to] = [from, to].map(text);
        self.answer(async move |of| {
            let moved = async { of.tree.rename(old_parent.0, &from?, new_parent.0, &to?, flags.is_empty()).await };
            of.reply_done(reply, moved.await);
        });
    }

    fn open(&self, request: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let (mode, handle) = match flags.acc_mode() {
            OpenAccMode::O_RDONLY => (OpenMode::Read, READER),
            _ => (OpenMode::Write, WRITER),
        };
        let thread = request.pid();
        let may_stream = self.may_stream && mode == OpenMode::Read;
        self.answer(async move |of| match interruptible(thread, of.tree.open_file(inode.0, mode, thread)).await {
            Ok((pages, size)) => {
                if let Some(notifier) = of.notifier.get().filter(|_| pages == PageState::Outdated) {
                    // A negative offset invalidates only the attributes, which the kernel does without waiting for any
                    // pending request.
                    let _unmounted = notifier.inval_inode(inode, -1, 0);
                }
                let mut flags = FopenFlags::empty();
                flags.set(FopenFlags::FOPEN_KEEP_CACHE, pages == PageState::Valid);
                flags.set(FopenFlags::FOPEN_DIRECT_IO, may_stream && size >= STREAMED_BYTES);
                reply.opened(handle, flags);
            }
            Err(fault) => reply.error(of.errno(&fault)),
        });
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let name = text(name);
        self.answer(async move |of| {
            let made = async { of.tree.create_file(parent.0, &name?, permissions(mode)).await };
            match made.await {
                Ok(status) => {
                    let attributes = of.attributes(&status, status.id);
                    reply.created(&lifetimes(&status).0, &attributes, Generation(0), WRITER, FopenFlags::empty());
                }
                Err(fault) => reply.error(of.errno(&fault)),
            }
        });
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let thread = request.pid();
        self.answer(async move |of| {
            of.reply_data(reply, interruptible(thread, of.tree.read(inode.0, offset, length.into())).await);
        });
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut bytes = Buffer::new(data.len());
        bytes.copy_from_slice(data);
        let bytes = bytes.freeze();
        self.answer(async move |of| match of.tree.write(inode.0, offset, bytes.clone()).await {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(fault) => reply.error(of.errno(&fault)),
        });
    }

    fn flush(&self, request: &Request, inode: INodeNo, handle: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // Closing a read-only handle must not save the file, because another program may be halfway through writing it.
        if handle == READER { reply.ok() } else { self.fsync(request, inode, handle, false, reply) }
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.answer(async move |of| of.reply_done(reply, of.tree.save(inode.0).await));
    }

    fn release(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.answer(async move |of| of.reply_done(reply, of.tree.close_file(inode.0, handle == WRITER).await));
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(FileHandle(self.directory_handles.fetch_add(1, Ordering::Relaxed)), FopenFlags::empty());
    }

    fn readdirplus(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let thread = request.pid();
        self.answer(async move |of| {
            let mut next = offset;
            let mut add = |name: &str, status: InodeStatus| {
                let found = of.attributes(&status, status.id);
                let (attributes, entry) = lifetimes(&status);
                next += 1;
                !reply.add_with_ttls(next, name, &attributes, &entry, &found, Generation(0))
            };
            match interruptible(thread, of.tree.read_directory(inode.0, handle.0, offset as usize, &mut add)).await {
                Ok(()) => reply.ok(),
                Err(fault) => reply.error(of.errno(&fault)),
            }
        });
    }

    fn fsyncdir(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.answer(async move |of| of.reply_done(reply, of.tree.save_all(Some(inode.0)).await));
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.context.tree.close_directory(handle.0);
        reply.ok();
    }

    fn statfs(&self, request: &Request, _: INodeNo, reply: ReplyStatfs) {
        let thread = request.pid();
        self.answer(async move |of| match interruptible(thread, of.tree.space()).await {
            Ok((used, free)) => {
                let [used, free] = [used, free].map(|bytes| bytes / u64::from(BLOCK_BYTES));
                reply.statfs(used + free, free, free, 0, 0, BLOCK_BYTES, MAX_NAME_BYTES as u32, BLOCK_BYTES);
            }
            Err(fault) => reply.error(of.errno(&fault)),
        });
    }
}
