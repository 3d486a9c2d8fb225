//! Makes files private on Windows, using discretionary access control lists (DACLs).

#![allow(unsafe_code)]

use std::{
    ffi::c_void,
    fs::{self, File},
    io,
    os::windows::{
        fs::OpenOptionsExt as _,
        io::{AsRawHandle, FromRawHandle as _, OwnedHandle},
    },
    path::Path,
    ptr::null_mut,
};

use windows_sys::Win32::{
    Foundation::{GENERIC_WRITE, LocalFree},
    Security::{
        ACCESS_ALLOWED_ACE, ACE_HEADER, ACL,
        Authorization::{
            ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, GetSecurityInfo,
            SDDL_REVISION_1, SE_FILE_OBJECT,
        },
        DACL_SECURITY_INFORMATION, GetAce, GetTokenInformation, OWNER_SECURITY_INFORMATION,
        PROTECTED_DACL_SECURITY_INFORMATION, PSID, SetKernelObjectSecurity, TOKEN_QUERY, TOKEN_USER, TokenUser,
    },
    Storage::FileSystem::{FILE_FLAG_BACKUP_SEMANTICS, READ_CONTROL, WRITE_DAC},
    System::{
        SystemServices::ACCESS_ALLOWED_ACE_TYPE,
        Threading::{GetCurrentProcess, OpenProcessToken},
    },
};

use crate::win32::{check, wide};

/// The SIDs that do not count as other users: SYSTEM and Administrators, which like root can read anything anyway, and
/// the two placeholders for the owner.
const TRUSTED: [&str; 4] = ["S-1-5-18", "S-1-5-32-544", "S-1-3-0", "S-1-3-4"];
/// The SIDs of the groups that cover all users: Everyone, Interactive, Authenticated Users and Users.
const ALL_USERS: [&str; 4] = ["S-1-1-0", "S-1-5-4", "S-1-5-11", "S-1-5-32-545"];

/// Memory that a Win32 call has allocated for its caller. It is freed on drop.
struct LocalMemory(*mut c_void);

impl Drop for LocalMemory {
    fn drop(&mut self) {
        // SAFETY: the pointer is null or from `LocalAlloc`, and has no other owner.
        unsafe { LocalFree(self.0) };
    }
}

/// A security descriptor that admits this user alone, inherits nothing, and is inherited by files and subfolders.
pub(crate) struct OwnerOnly(LocalMemory);

impl OwnerOnly {
    pub(crate) fn new() -> io::Result<Self> {
        let user = user_sid()?;
        // Set the owner explicitly, because in an elevated process it would default to Administrators.
        parse_descriptor(&format!("O:{user}D:P(A;OICI;FA;;;{user})")).map(Self)
    }

    pub(crate) fn as_ptr(&self) -> *mut c_void {
        self.0.0
    }
}

/// The owner of a file or pipe, and everyone who is granted any access to it, as security identifiers (SIDs).
pub(crate) struct AccessList {
    pub(crate) owner: Option<String>,
    pub(crate) admitted: Vec<String>,
}

impl AccessList {
    pub(crate) fn of(object: &impl AsRawHandle) -> io::Result<Self> {
        let mut descriptor = LocalMemory(null_mut());
        let mut owner = null_mut();
        let mut list: *mut ACL = null_mut();
        let wanted = OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION;
        let handle = object.as_raw_handle();
        // SAFETY: the handle is open. `owner`, `list` and its entries point into `descriptor`, which outlives them, and
        // an entry is read as the type that its header gives.
        unsafe {
            check_code(GetSecurityInfo(
                handle,
                SE_FILE_OBJECT,
                wanted,
                &mut owner,
                null_mut(),
                &mut list,
                null_mut(),
                &mut descriptor.0,
            ))?;
            let owner = if owner.is_null() { None } else { Some(sid_text(owner)?) };
            if list.is_null() {
                return Ok(Self { owner, admitted: vec![ALL_USERS[0].to_owned()] });
            }
            let mut admitted = Vec::new();
            for index in 0..(*list).AceCount {
                let mut entry = null_mut();
                check(GetAce(list, index.into(), &mut entry))?;
                if u32::from((*entry.cast::<ACE_HEADER>()).AceType) == ACCESS_ALLOWED_ACE_TYPE {
                    admitted.push(sid_text((&raw mut (*entry.cast::<ACCESS_ALLOWED_ACE>()).SidStart).cast())?);
                }
            }
            Ok(Self { owner, admitted })
        }
    }
}

/// Returns the SID of this process's user.
pub(crate) fn user_sid() -> io::Result<String> {
    let mut token = null_mut();
    // An aligned buffer for a `TOKEN_USER` and the longest SID, which has 68 bytes.
    let mut buffer = [0_u64; 16];
    let mut length = size_of_val(&buffer) as u32;
    // SAFETY: the token is new and ours to close. The buffer has `length` bytes, and is read once it is filled.
    unsafe {
        check(OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &mut token))?;
        let _closed = OwnedHandle::from_raw_handle(token);
        check(GetTokenInformation(token, TokenUser, buffer.as_mut_ptr().cast(), length, &mut length))?;
        sid_text((*buffer.as_ptr().cast::<TOKEN_USER>()).User.Sid)
    }
}

/// # Safety
/// `sid` points to a valid SID.
unsafe fn sid_text(sid: PSID) -> io::Result<String> {
    let mut text = null_mut();
    // SAFETY: the call allocates a string that ends in NUL, and it is read no further.
    unsafe {
        check(ConvertSidToStringSidW(sid, &mut text))?;
        let _freed = LocalMemory(text.cast());
        let units: Vec<u16> = (0..).map(|at| *text.add(at)).take_while(|unit| *unit != 0).collect();
        Ok(String::from_utf16_lossy(&units))
    }
}

fn check_code(code: u32) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code as i32)) }
}

fn parse_descriptor(sddl: &str) -> io::Result<LocalMemory> {
    let mut descriptor = LocalMemory(null_mut());
    let sddl = wide(sddl);
    // SAFETY: the string ends in NUL, and the size is optional.
    check(unsafe {
        ConvertStringSecurityDescriptorToSecurityDescriptorW(
            sddl.as_ptr(),
            SDDL_REVISION_1,
            &mut descriptor.0,
            null_mut(),
        )
    })?;
    Ok(descriptor)
}

/// Sets a file's DACL. `SetKernelObjectSecurity` suffices, because nothing must be propagated to children, and Wine's
/// `SetSecurityInfo` would add the parent's entries.
fn set_list(file: &File, descriptor: &LocalMemory) -> io::Result<()> {
    let parts = DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
    // SAFETY: the handle is open, and the descriptor is borrowed.
    check(unsafe { SetKernelObjectSecurity(file.as_raw_handle(), parts, descriptor.0) })
}

fn open(path: &Path, access: u32) -> io::Result<File> {
    File::options().access_mode(access).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

/// Summarises the DACL as a Unix mode: 0o600 if it is private, 0o640 if it admits some other users, and 0o644 if it
/// admits all.
pub fn mode(path: &Path) -> io::Result<u32> {
    let user = user_sid()?;
    let admitted = AccessList::of(&open(path, READ_CONTROL)?)?.admitted;
    let others = admitted.iter().map(String::as_str).filter(|sid| *sid != user && !TRUSTED.contains(sid));
    Ok(others.fold(0o600, |mode, sid| mode | if ALL_USERS.contains(&sid) { 0o044 } else { 0o040 }))
}

/// Makes a file, or an empty directory and everything later created in it, accessible only to this user.
pub fn restrict(path: &Path) -> io::Result<()> {
    set_list(&open(path, READ_CONTROL | WRITE_DAC)?, &OwnerOnly::new()?.0)
}

/// Tells the user how to make a file private.
pub fn restrict_hint(path: &Path) -> String {
    format!("keep {} on an NTFS disk, and remove other users under Properties, Security", path.display())
}

/// Restricts an existing data directory if it is empty. A non-empty directory is left alone, because it may contain
/// other users' files.
pub fn adopt_directory(path: &Path) -> io::Result<()> {
    let is_empty = fs::read_dir(path)?.next().is_none();
    if is_empty { restrict(path) } else { Ok(()) }
}

/// Accepts every data directory.
pub fn check_data_directory(_path: &Path) -> crate::error::Result<()> {
    Ok(())
}

/// Creates a new file that only this user can read. Close it before renaming it.
pub fn create_secret(path: &Path) -> io::Result<File> {
    // Disable sharing, so that nobody can open the file while it still has the DACL inherited from its directory.
    let access = GENERIC_WRITE | READ_CONTROL | WRITE_DAC;
    let file = File::options().write(true).create_new(true).access_mode(access).share_mode(0).open(path)?;
    set_list(&file, &OwnerOnly::new()?.0)?;
    Ok(file)
}

/// Returns the umask that matches the fixed modes that are reported for all files on Windows.
pub fn umask() -> u32 {
    0o022
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn open_to_all(path: &Path) -> io::Result<()> {
        set_list(&open(path, READ_CONTROL | WRITE_DAC)?, &parse_descriptor("D:P(A;OICI;FA;;;WD)")?)
    }

    #[test]
    fn loose_lists_are_found_and_tightened() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("secret");
        fs::write(&file, "text")?;
        for path in [directory.path(), &file] {
            open_to_all(path)?;
            assert_eq!(mode(path)?, 0o644);
        }
        adopt_directory(directory.path())?;
        assert_eq!(mode(directory.path())?, 0o644);
        restrict(&file)?;
        assert_eq!(mode(&file)?, 0o600);
        assert_eq!(fs::read(&file)?, b"text");
        fs::remove_file(file)?;
        adopt_directory(directory.path())?;
        assert_eq!(mode(directory.path())?, 0o600);
        Ok(())
    }
}
