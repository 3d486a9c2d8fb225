//! An open directory, and the calls on its entries.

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
    /// A directory has no bytes to lock, so its claim is an event that is named after it.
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
        // SAFETY: the name ends with a zero.
        let event = unsafe { CreateEventA(ptr::null(), 0, 0, name.as_ptr()) };
        // The event of another user cannot be opened.
        let is_taken =
            matches!(io::Error::last_os_error().kind(), ErrorKind::AlreadyExists | ErrorKind::PermissionDenied);
        // SAFETY: the handle is new.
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
    /// Ancestors that a walk keeps open. No handle leads to its parent, and a process can have millions.
    pub const MAX_OPEN_ANCESTORS: usize = usize::MAX;

    fn new(handle: File) -> Self {
        Self { handle, claim: Mutex::default() }
    }

    /// Opens the directory that `path` leads to.
    pub fn open(path: &Path) -> io::Result<Self> {
        let handle = open_path(path, FILE_LIST_DIRECTORY | FILE_READ_ATTRIBUTES, 0)?;
        if handle.metadata()?.is_dir() { Ok(Self::new(handle)) } else { Err(ErrorKind::NotADirectory.into()) }
    }

    /// Opens an entry as it is on the disk, even a junction.
    fn open_entry(&self, name: &OsStr, open: NativeOpen<'_>) -> io::Result<File> {
        if name == "." {
            open.again(&self.handle)
        } else {
            open.with(FILE_OPEN_REPARSE_POINT).entry(&self.handle, name)
        }
    }

    /// Opens an entry for its content, unless it is a junction.
    fn open_content(&self, name: &OsStr, open: NativeOpen<'_>) -> io::Result<File> {
        let entry = self.open_entry(name, open)?;
        if entry.metadata()?.file_attributes() & FILE_ATTRIBUTE_REPARSE_POINT == 0 {
            return Ok(entry);
        }
        let status = entry.status()?;
        if status.kind == FileKind::Junction {
            return Err(io::Error::new(ErrorKind::NotADirectory, "it is a junction or a link"));
        }
        // The content of a deduplicated or cloud file comes from a driver that the first handle bypasses.
        let content = open.entry(&self.handle, name)?;
        if content.status()?.id == status.id { Ok(content) } else { Err(ErrorKind::NotFound.into()) }
    }

    /// Opens a subdirectory, or `.`.
    pub fn open_directory(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        self.open_content(name.as_ref(), as_directory()).map(Self::new)
    }

    /// Opens the directory that an entry leads to.
    pub fn follow(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        as_directory().entry(&self.handle, name.as_ref()).map(Self::new)
    }

    /// Opens a file for reading.
    pub fn open_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        self.open_content(name.as_ref(), NativeOpen::new(GENERIC_READ))
    }

    /// Opens the file that an entry leads to for reading.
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

    /// Fails: a link needs a privilege here, and must say whether its target is a directory.
    pub fn create_symlink(&self, _name: impl AsRef<OsStr>, _target: &[u8]) -> io::Result<()> {
        unsupported()
    }

    /// Fails, because no entry is of the kind [`FileKind::Symlink`].
    pub fn read_link(&self, _name: impl AsRef<OsStr>) -> io::Result<Vec<u8>> {
        unsupported()
    }

    /// Gives an entry a further name in `into`.
    pub fn hard_link(&self, name: impl AsRef<OsStr>, into: &Self, new: impl AsRef<OsStr>) -> io::Result<()> {
        nt::link(&self.open_entry(name.as_ref(), NativeOpen::new(FILE_WRITE_ATTRIBUTES))?, &into.handle, new.as_ref())
    }

    /// Moves or removes an entry. That fails while a program has it open, unless that one allows it.
    fn take(&self, name: &OsStr, change: impl Fn(&File) -> io::Result<()>) -> io::Result<()> {
        retry_while_open(|| change(&self.open_entry(name, NativeOpen::new(DELETE))?))
    }

    /// Removes an entry that is no directory.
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

    /// Moves an entry. A file takes the place of any file at its new name.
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

    /// Fails, because no call swaps two entries in one step. `ReplaceFileW` takes several.
    pub fn exchange(&self, _one: &str, _other: &str) -> io::Result<()> {
        unsupported()
    }

    /// As [`exchange`](Self::exchange).
    pub fn exchange_with(&self, _one: &str, _directory: &Self, _other: &str) -> io::Result<()> {
        unsupported()
    }

    /// Returns the Unix time at which it was made.
    pub fn birth_time(&self) -> Option<Duration> {
        super::birth_time_from(&self.handle.metadata().ok()?)
    }

    /// Returns a number that it keeps when it is moved and that no other gets. NTFS has one, and FAT does not.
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

    /// Fails, because users have no numbers.
    pub fn set_owner_of(&self, _name: &str, _owner: (u32, u32)) -> io::Result<()> {
        unsupported()
    }

    /// Returns up to `limit` entries in no order, each with its type. Windows' own hidden junctions are left out.
    pub fn entries(&self, limit: usize) -> io::Result<Vec<(OsString, Option<FileKind>)>> {
        information::entries(&as_directory().again(&self.handle)?, limit)
    }

    /// Returns the names of all entries, in no order.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        Ok(self.entries(usize::MAX)?.into_iter().map(|(name, _)| name).collect())
    }

    /// Returns `false`: a volume is mounted on a junction, and leaves no empty directory behind when it goes.
    pub fn is_mount_point(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns whether a store is mounted on an entry. Only Linux mounts one.
    pub fn has_store_mounted_on(&self, _name: impl AsRef<OsStr>) -> bool {
        false
    }

    /// Hides it in Explorer, which shows names that begin with a dot. What is moved out of it is not hidden.
    pub fn hide(&self) -> io::Result<()> {
        let Some(hidden) = WindowsAttributes(self.handle.metadata()?.file_attributes()).hidden() else { return Ok(()) };
        let fields = FILE_BASIC_INFORMATION { FileAttributes: hidden, ..Default::default() };
        nt::set_basic_information(&self.handle, &fields)
    }

    /// Returns the room on its disk.
    pub fn disk_space(&self) -> io::Result<FileSystemSpace> {
        information::disk_space(&self.handle)
    }

    /// Makes its names durable, if this user may add files to it and the file system can.
    pub fn sync(&self) -> io::Result<()> {
        match sync_file(&self.handle) {
            Err(why) if why.kind() == ErrorKind::PermissionDenied || is_in_use(&why) => Ok(()),
            synced => synced,
        }
    }

    /// As [`sync`](Self::sync). Only an administrator could sync the whole volume.
    pub fn sync_tree(&self) -> io::Result<()> {
        self.sync()
    }
}
