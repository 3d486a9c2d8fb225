//! Wraps the native NT calls that take a directory handle and a single name. They have no limit on the length of the
//! whole path.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, ErrorKind},
    os::windows::{
        ffi::OsStrExt as _,
        io::{AsRawHandle as _, FromRawHandle as _},
    },
    ptr,
};

use windows_sys::{
    Wdk::{
        Foundation::OBJECT_ATTRIBUTES,
        Storage::FileSystem::{self as native, FILE_INFORMATION_CLASS},
    },
    Win32::{
        Foundation::*,
        Storage::FileSystem::{
            FILE_ATTRIBUTE_NORMAL, FILE_READ_ATTRIBUTES, FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE,
            FILE_WRITE_ATTRIBUTES, SYNCHRONIZE,
        },
        System::IO::IO_STATUS_BLOCK,
    },
};

use super::is_unsupported;
use crate::{is_device_name, is_reserved_character, privacy::windows::OwnerOnly};

/// The longest name, in UTF-16 units.
const MAX_NAME_UNITS: usize = 255;

/// The arguments of `NtCreateFile`.
#[derive(Clone, Copy)]
pub(super) struct NativeOpen<'a> {
    access: u32,
    sharing: u32,
    disposition: u32,
    options: u32,
    security: Option<&'a OwnerOnly>,
}

impl NativeOpen<'_> {
    /// Returns arguments that open an existing entry, and share all access with other programs.
    pub(super) fn new(access: u32) -> Self {
        let sharing = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
        Self { access, sharing, disposition: native::FILE_OPEN, options: 0, security: None }
    }

    pub(super) fn with(self, options: u32) -> Self {
        Self { options: self.options | options, ..self }
    }

    pub(super) fn denying_writers(self) -> Self {
        Self { sharing: self.sharing & !FILE_SHARE_WRITE, ..self }
    }

    /// Opens an entry of `directory`.
    pub(super) fn entry(self, directory: &File, name: &OsStr) -> io::Result<File> {
        self.call(directory, &existing_name(name)?)
    }

    /// Creates an entry. Fails if the name is taken, even by a dangling link.
    pub(super) fn create(self, directory: &File, name: &OsStr) -> io::Result<File> {
        let open = Self { disposition: native::FILE_CREATE, ..self.with(native::FILE_OPEN_REPARSE_POINT) };
        open.call(directory, &new_name(name)?)
    }

    /// Reopens an open file or directory, with separate access rights and a separate cursor.
    pub(super) fn again(self, open: &File) -> io::Result<File> {
        self.call(open, &[])
    }

    fn call(self, root: &File, name: &[u16]) -> io::Result<File> {
        let bytes = size_of_val(name) as u16;
        let name = UNICODE_STRING { Length: bytes, MaximumLength: bytes, Buffer: name.as_ptr().cast_mut() };
        let attributes = OBJECT_ATTRIBUTES {
            Length: size_of::<OBJECT_ATTRIBUTES>() as u32,
            RootDirectory: root.as_raw_handle(),
            ObjectName: &name,
            Attributes: OBJ_CASE_INSENSITIVE,
            SecurityDescriptor: self.security.map_or(ptr::null_mut(), OwnerOnly::as_ptr).cast(),
            SecurityQualityOfService: ptr::null(),
        };
        let mut handle = ptr::null_mut();
        // SAFETY: all pointers outlive the call, which is synchronous. It returns a handle that nothing else owns.
        unsafe {
            check_status(native::NtCreateFile(
                &mut handle,
                self.access | FILE_READ_ATTRIBUTES | SYNCHRONIZE,
                &attributes,
                &mut IO_STATUS_BLOCK::default(),
                ptr::null(),
                FILE_ATTRIBUTE_NORMAL,
                self.sharing,
                self.disposition,
                self.options | native::FILE_SYNCHRONOUS_IO_NONALERT,
                ptr::null(),
                0,
            ))?;
            Ok(File::from_raw_handle(handle))
        }
    }
}

/// Creates a directory in `above`. Without `security`, it inherits the access control list of `above`.
pub(super) fn create_directory(above: &File, name: &OsStr, security: Option<&OwnerOnly>) -> io::Result<()> {
    NativeOpen { security, ..NativeOpen::new(0) }.with(native::FILE_DIRECTORY_FILE).create(above, name).map(drop)
}

/// Encodes a single path component, and rejects anything else. A backslash could lead through a junction, and a colon
/// into another file's data stream.
fn existing_name(name: &OsStr) -> io::Result<Vec<u16>> {
    let units = Vec::from_iter(name.encode_wide());
    let is_one_name = name != ".." && !name.to_string_lossy().contains(is_reserved_character);
    if is_one_name && (1..=MAX_NAME_UNITS).contains(&units.len()) { Ok(units) } else { Err(refused_name()) }
}

/// Encodes the name of a new entry, and also rejects names such as `CON` or `a.`. The native calls would create them,
/// but most programs could then neither open nor delete them.
fn new_name(name: &OsStr) -> io::Result<Vec<u16>> {
    let text = name.to_string_lossy();
    if is_device_name(&text) || text.ends_with(['.', ' ']) { Err(refused_name()) } else { existing_name(name) }
}

fn refused_name() -> io::Error {
    io::Error::new(ErrorKind::InvalidFilename, "that name is not allowed on Windows")
}

/// `FILE_RENAME_INFORMATION` or `FILE_LINK_INFORMATION`, with space for the longest name.
#[repr(C)]
struct NewPlace {
    flags: u32,
    directory: HANDLE,
    name_bytes: u32,
    name: [u16; MAX_NAME_UNITS + 4],
}

fn place(entry: &File, class: FILE_INFORMATION_CLASS, flags: u32, directory: &File, name: &OsStr) -> io::Result<()> {
    let units = new_name(name)?;
    let name_bytes = size_of_val(&units[..]) as u32;
    let mut place = NewPlace { flags, directory: directory.as_raw_handle(), name_bytes, name: [0; _] };
    place.name[..units.len()].copy_from_slice(&units);
    set_information(entry, class, &place)
}

pub(super) fn link(entry: &File, directory: &File, name: &OsStr) -> io::Result<()> {
    place(entry, native::FileLinkInformation, 0, directory, name)
}

/// Moves an entry atomically, and fails if the new name is taken.
pub(super) fn move_new(entry: &File, directory: &File, name: &OsStr) -> io::Result<()> {
    place(entry, native::FileRenameInformation, 0, directory, name)
}

/// Moves an entry, replacing any file that has the new name. FAT, network shares and Wine lack
/// `FileRenameInformationEx`, and so cannot replace a file that is open.
pub(super) fn move_over(entry: &File, directory: &File, name: &OsStr) -> io::Result<()> {
    let replace = native::FILE_RENAME_REPLACE_IF_EXISTS;
    let flags = replace | native::FILE_RENAME_POSIX_SEMANTICS | native::FILE_RENAME_IGNORE_READONLY_ATTRIBUTE;
    match place(entry, native::FileRenameInformationEx, flags, directory, name) {
        Err(why) if is_unsupported(&why) => place(entry, native::FileRenameInformation, replace, directory, name),
        moved => moved,
    }
}

/// Removes an entry, even if it is read-only, as git's objects are. Without `FileDispositionInformationEx`, the name
/// disappears only when the last handle is closed.
pub(super) fn remove(entry: &File) -> io::Result<()> {
    let flags = native::FILE_DISPOSITION_DELETE
        | native::FILE_DISPOSITION_POSIX_SEMANTICS
        | native::FILE_DISPOSITION_IGNORE_READONLY_ATTRIBUTE;
    match set_information(entry, native::FileDispositionInformationEx, &flags) {
        Err(why) if is_unsupported(&why) => {}
        removed => return removed,
    }
    if entry.metadata()?.permissions().readonly() {
        let plain = native::FILE_BASIC_INFORMATION { FileAttributes: FILE_ATTRIBUTE_NORMAL, ..Default::default() };
        set_basic_information(entry, &plain)?;
    }
    set_information(entry, native::FileDispositionInformation, &true)
}

/// Sets the non-zero `fields`. If the file was written, `entry` must be the handle that wrote it, or closing that
/// handle would set the time again.
pub(super) fn set_basic_information(entry: &File, fields: &native::FILE_BASIC_INFORMATION) -> io::Result<()> {
    set_information(entry, native::FileBasicInformation, fields).or_else(|_| {
        let open = NativeOpen::new(FILE_WRITE_ATTRIBUTES).with(native::FILE_OPEN_REPARSE_POINT);
        set_information(&open.again(entry)?, native::FileBasicInformation, fields)
    })
}

fn set_information<T>(entry: &File, class: FILE_INFORMATION_CLASS, value: &T) -> io::Result<()> {
    let block = &mut IO_STATUS_BLOCK::default();
    let bytes = size_of::<T>() as u32;
    // SAFETY: the handle is open and synchronous, and the call reads no more than `bytes`.
    check_status(unsafe {
        native::NtSetInformationFile(entry.as_raw_handle(), block, ptr::from_ref(value).cast(), bytes, class)
    })
}

pub(super) fn check_status(status: NTSTATUS) -> io::Result<()> {
    match status {
        0.. => Ok(()),
        // `RtlNtStatusToDosError` would translate the next two statuses to "access is denied".
        STATUS_DELETE_PENDING => Err(ErrorKind::NotFound.into()),
        STATUS_FILE_IS_A_DIRECTORY => Err(ErrorKind::IsADirectory.into()),
        STATUS_SHARING_VIOLATION => Err(io::Error::new(ErrorKind::ResourceBusy, "another program has it open")),
        // SAFETY: the call only maps one number to another.
        _ => Err(io::Error::from_raw_os_error(unsafe { RtlNtStatusToDosError(status) }.cast_signed())),
    }
}
