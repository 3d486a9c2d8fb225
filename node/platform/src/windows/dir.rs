//! `Dir` on Windows: an open directory handle, with operations on its entries.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, ErrorKind},
    os::windows::{
        fs::MetadataExt as _,
        io::{FromRawHandle as _, OwnedHandle},
    },
    path::Path,
    ptr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use windows_sys::{
    Wdk::Storage::FileSystem::{
        FILE_BASIC_INFORMATION, FILE_DIRECTORY_FILE, FILE_NON_DIRECTORY_FILE, FILE_OPEN_REPARSE_POINT,
    },
    Win32::{
        Foundation::{GENERIC_READ, GENERIC_WRITE},
        Storage::FileSystem::{
            DELETE, FILE_ATTRIBUTE_REPARSE_POINT, FILE_LIST_DIRECTORY, FILE_READ_ATTRIBUTES, FILE_WRITE_ATTRIBUTES,
        },
        System::{SystemServices::FILE_SUPPORTS_OPEN_BY_FILE_ID, Threading::CreateEventA},
    },
};

use super::{
    FileHandle, information, is_in_use,
    nt::{self, NativeOpen},
    open_path, retry_while_open, sync_file, unsupported,
};
use crate::{FileKind, FileStatus, FileSystemSpace, FileTime, marks::WindowsAttributes};

/// An open directory. No method follows a junction or symbolic link unless it says so.
#[derive(Debug)]
pub struct Dir {
    handle: File,
    /// The lock taken by `claim`. A directory has no bytes to lock, so the lock is an event object that is named after
    /// the directory's id.
    claim: Mutex<Option<OwnedHandle>>,
}

impl FileHandle for Dir {
    fn as_system_file(&self) -> &File {
        &self.handle
    }

    fn claim(&self) -> bool {
        let mut claim = self.claim.lock().unwrap_or_else(PoisonError::into_inner);
        let (None, Ok(FileStatus { id, .. })) = (&*claim, self.status()) else { return true };
        let name = format!("Global\\p2p-node-claim-{:x}-{:x}\0", id.device, id.inode);
        // SAFETY: the name ends in NUL.
        let event = unsafe { CreateEventA(ptr::null(), 0, 0, name.as_ptr()) };
        // `PermissionDenied` means that another user has created the event.
        let is_taken =
            matches!(io::Error::last_os_error().kind(), ErrorKind::AlreadyExists | ErrorKind::PermissionDenied);
        // SAFETY: the handle was just created, and nothing else owns it.
        let event = (!event.is_null()).then(|| unsafe { OwnedHandle::from_raw_handle(event) });
        *claim = event.filter(|_| !is_taken);
        !is_taken
    }

    fn release_claim(&self) {
        self.claim.lock().unwrap_or_else(PoisonError::into_inner).take();
    }
}

fn as_directory() -> NativeOpen<'static> {
    NativeOpen::new(FILE_LIST_DIRECTORY).with(FILE_DIRECTORY_FILE)
}

fn as_writable() -> NativeOpen<'static> {
    NativeOpen::new(GENERIC_READ | GENERIC_WRITE).with(FILE_NON_DIRECTORY_FILE)
}

impl Dir {
    /// How many ancestor directories a walk keeps open: all of them, because a handle cannot open its parent, and a
    /// process can have millions of handles.
    pub const MAX_OPEN_ANCESTORS: usize = usize::MAX;

    fn new(handle: File) -> Self {
        Self { handle, claim: Mutex::default() }
    }

    /// Opens the directory at `path`, following junctions and symbolic links.
    pub fn open(path: &Path) -> io::Result<Self> {
        let handle = open_path(path, FILE_LIST_DIRECTORY | FILE_READ_ATTRIBUTES, 0)?;
        if handle.metadata()?.is_dir() { Ok(Self::new(handle)) } else { Err(ErrorKind::NotADirectory.into()) }
    }

    /// Opens an entry itself, without following a junction.
    fn open_entry(&self, name: &OsStr, open: NativeOpen<'_>) -> io::Result<File> {
        if name == "." {
            open.again(&self.handle)
        } else {
            open.with(FILE_OPEN_REPARSE_POINT).entry(&self.handle, name)
        }
    }

    /// Opens an entry to access its content. Fails if it is a junction.
    fn open_content(&self, name: &OsStr, open: NativeOpen<'_>) -> io::Result<File> {
        let entry = self.open_entry(name, open)?;
        if entry.metadata()?.file_attributes() & FILE_ATTRIBUTE_REPARSE_POINT == 0 {
            return Ok(entry);
        }
        let status = entry.status()?;
        if status.kind == FileKind::Junction {
            return Err(io::Error::new(ErrorKind::NotADirectory, "it is a junction or a link"));
        }
        // Open the entry again: the content of a deduplicated or cloud file comes from a driver that the first handle
        // bypasses.
        let content = open.entry(&self.handle, name)?;
        if content.status()?.id == status.id { Ok(content) } else { Err(ErrorKind::NotFound.into()) }
    }

    /// Opens a subdirectory, or `.`.
    pub fn open_directory(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        self.open_content(name.as_ref(), as_directory()).map(Self::new)
    }

    /// Opens the subdirectory `name`, following a junction or symbolic link.
    pub fn follow(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        as_directory().entry(&self.handle, name.as_ref()).map(Self::new)
    }

    /// Opens a file for reading.
    pub fn open_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        self.open_content(name.as_ref(), NativeOpen::new(GENERIC_READ))
    }

    /// Opens the file `name` for reading, following a symbolic link.
    pub fn follow_to_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        NativeOpen::new(GENERIC_READ).entry(&self.handle, name.as_ref())
    }

    /// Opens an existing file for reading and writing.
    pub fn open_writable(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        self.open_content(name.as_ref(), as_writable())
    }

    /// Creates a file with this directory's access rights, and fails if the name is taken.
    pub fn create_file(&self, name: impl AsRef<OsStr>, _mode: u32) -> io::Result<File> {
        match as_writable().create(&self.handle, name.as_ref()) {
            Err(why) if why.kind() == ErrorKind::IsADirectory => Err(ErrorKind::AlreadyExists.into()),
            created => created,
        }
    }

    /// Creates a subdirectory with this one's access rights.
    pub fn create_directory(&self, name: impl AsRef<OsStr>, _mode: u32) -> io::Result<()> {
        nt::create_directory(&self.handle, name.as_ref(), None)
    }

    /// Always fails. On Windows, creating a symbolic link needs a privilege, and the link must state whether its target
    /// is a directory.
    pub fn create_symlink(&self, _name: impl AsRef<OsStr>, _target: &[u8]) -> io::Result<()> {
        unsupported()
    }

    /// Fails, because no entry is of the kind [`FileKind::Symlink`].
    pub fn read_link(&self, _name: impl AsRef<OsStr>) -> io::Result<Vec<u8>> {
        unsupported()
    }

    /// Creates a hard link called `new` in `into` to the entry `name`.
    pub fn hard_link(&self, name: impl AsRef<OsStr>, into: &Self, new: impl AsRef<OsStr>) -> io::Result<()> {
        nt::link(&self.open_entry(name.as_ref(), NativeOpen::new(FILE_WRITE_ATTRIBUTES))?, &into.handle, new.as_ref())
    }

    /// Opens an entry, and moves or removes it with `change`. This fails while another program has the entry open,
    /// unless that program allows deletion.
    fn take(&self, name: &OsStr, change: impl Fn(&File) -> io::Result<()>) -> io::Result<()> {
        retry_while_open(|| change(&self.open_entry(name, NativeOpen::new(DELETE))?))
    }

    /// Removes an entry that is not a directory.
    pub fn remove_file(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        self.take(name.as_ref(), |entry| match entry.status()?.kind {
            FileKind::Directory => Err(ErrorKind::IsADirectory.into()),
            _ => nt::remove(entry),
        })
    }

    /// Removes an empty subdirectory.
    pub fn remove_directory(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        self.take(name.as_ref(), |entry| match entry.status()?.kind {
            FileKind::Directory => nt::remove(entry),
            _ => Err(ErrorKind::NotADirectory.into()),
        })
    }

    /// Moves an entry. A file replaces any file that has the new name.
    pub fn rename(&self, name: impl AsRef<OsStr>, into: &Self, new: impl AsRef<OsStr>) -> io::Result<()> {
        self.take(name.as_ref(), |entry| match entry.status()?.kind {
            // Unlike Unix, Windows would let a directory replace a file.
            FileKind::Directory => nt::move_new(entry, &into.handle, new.as_ref()),
            _ => nt::move_over(entry, &into.handle, new.as_ref()),
        })
    }

    /// Renames an entry unless the new name is taken.
    pub fn rename_new(&self, name: &str, new: &str) -> io::Result<()> {
        self.move_new(name, self, new)
    }

    /// As [`rename_new`](Self::rename_new), into another directory.
    pub fn move_new(&self, name: &str, into: &Self, new: &str) -> io::Result<()> {
        self.take(name.as_ref(), |entry| nt::move_new(entry, &into.handle, new.as_ref()))
    }

    /// Always fails, because Windows cannot swap two entries atomically. `ReplaceFileW` takes several steps.
    pub fn exchange(&self, _one: &str, _other: &str) -> io::Result<()> {
        unsupported()
    }

    /// Always fails, like [`exchange`](Self::exchange).
    pub fn exchange_with(&self, _one: &str, _directory: &Self, _other: &str) -> io::Result<()> {
        unsupported()
    }

    /// Returns the Unix time at which the directory was created.
    pub fn birth_time(&self) -> Option<Duration> {
        super::birth_time_from(&self.handle.metadata().ok()?)
    }

    /// Returns an id that the directory keeps when it is moved and that is never reused. NTFS has such ids, and FAT
    /// does not.
    pub fn unique_id(&self) -> Option<u64> {
        let number = self.status().ok()?.id.inode;
        // ReFS reports all ones for an id that needs more than 64 bits.
        (number != u64::MAX && information::volume_has(&self.handle, FILE_SUPPORTS_OPEN_BY_FILE_ID)).then_some(number)
    }

    /// Returns the status of an entry. It is opened, because a listing may have an outdated size and time.
    pub fn status_of(&self, name: impl AsRef<OsStr>) -> io::Result<FileStatus> {
        self.open_entry(name.as_ref(), NativeOpen::new(0))?.status()
    }

    /// Sets the modification time of an entry.
    pub fn set_time_of(&self, name: &str, time: FileTime) -> io::Result<()> {
        self.open_entry(name.as_ref(), NativeOpen::new(FILE_WRITE_ATTRIBUTES))?.set_time(time)
    }

    /// Always fails, because Windows has no numeric user ids.
    pub fn set_owner_of(&self, _name: &str, _owner: (u32, u32)) -> io::Result<()> {
        unsupported()
    }

    /// Returns up to `limit` entries in arbitrary order, each with its type. Windows' own hidden junctions are omitted.
    pub fn entries(&self, limit: usize) -> io::Result<Vec<(OsString, Option<FileKind>)>> {
        information::entries(&as_directory().again(&self.handle)?, limit)
    }

    /// Returns the names of all entries, in arbitrary order.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        Ok(self.entries(usize::MAX)?.into_iter().map(|(name, _)| name).collect())
    }

    /// Always returns `false`. On Windows a volume is mounted on a junction, and leaves no empty directory behind when
    /// it is unmounted.
    pub fn is_mount_point(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns whether a store is mounted on an entry. This is always `false`, because the store can be mounted only on
    /// Linux.
    pub fn has_store_mounted_on(&self, _name: impl AsRef<OsStr>) -> bool {
        false
    }

    /// Sets the directory's hidden attribute, because Explorer shows names that begin with a dot. Entries that are
    /// moved out of the directory are not hidden.
    pub fn hide(&self) -> io::Result<()> {
        let Some(hidden) = WindowsAttributes(self.handle.metadata()?.file_attributes()).hidden() else { return Ok(()) };
        let fields = FILE_BASIC_INFORMATION { FileAttributes: hidden, ..Default::default() };
        nt::set_basic_information(&self.handle, &fields)
    }

    /// Returns the capacity and free space of the directory's file system.
    pub fn disk_space(&self) -> io::Result<FileSystemSpace> {
        information::disk_space(&self.handle)
    }

    /// Makes the directory's entries durable, if this user may add files to it and the file system supports that.
    pub fn sync(&self) -> io::Result<()> {
        match sync_file(&self.handle) {
            Err(why) if why.kind() == ErrorKind::PermissionDenied || is_in_use(&why) => Ok(()),
            synced => synced,
        }
    }

    /// Does the same as [`sync`](Self::sync), because only an administrator could sync the whole volume.
    pub fn sync_tree(&self) -> io::Result<()> {
        self.sync()
    }
}
