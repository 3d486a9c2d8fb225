//! Reads, compares and copies the discretionary access control lists (DACLs) of files and directories.

use std::{io, os::windows::io::AsRawHandle as _, ptr::null_mut, slice};

use windows_sys::Win32::{
    Security::{
        ACE_HEADER, CONTAINER_INHERIT_ACE, DACL_SECURITY_INFORMATION, GetAce, GetKernelObjectSecurity,
        GetSecurityDescriptorDacl, NO_PROPAGATE_INHERIT_ACE, OBJECT_INHERIT_ACE, SetKernelObjectSecurity,
    },
    Storage::FileSystem::{READ_CONTROL, WRITE_DAC},
};

use super::{FileHandle, is_unsupported, nt::NativeOpen};
use crate::win32::check;

/// The flags that pass an entry of a directory's list on to its children.
const INHERITABLE: u32 = OBJECT_INHERIT_ACE | CONTAINER_INHERIT_ACE;

/// One entry of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
struct AccessEntry {
    kind: u8,
    flags: u32,
    /// The rights, and the user or group.
    body: Vec<u8>,
}

/// The access control list of an entry. It is empty on a disk that has none.
#[derive(Clone, Default, Debug)]
pub struct AccessRules {
    /// A self-relative security descriptor, in words because it must be aligned.
    descriptor: Vec<u32>,
    entries: Vec<AccessEntry>,
}

impl AccessRules {
    /// Returns the rules of `entry`.
    pub fn of(entry: &impl FileHandle) -> io::Result<Self> {
        let file = NativeOpen::new(READ_CONTROL).again(entry.as_system_file())?;
        let mut descriptor = Vec::<u32>::new();
        loop {
            let available = size_of_val(&descriptor[..]) as u32;
            let mut needed = 0;
            let buffer = if descriptor.is_empty() { null_mut() } else { descriptor.as_mut_ptr().cast() };
            // SAFETY: the handle is open, and the buffer has `available` bytes.
            let read = check(unsafe {
                GetKernelObjectSecurity(file.as_raw_handle(), DACL_SECURITY_INFORMATION, buffer, available, &mut needed)
            });
            match read {
                Ok(()) => return Self::parse(descriptor),
                Err(_) if needed > available => descriptor.resize(needed.div_ceil(4) as usize, 0),
                Err(why) if is_unsupported(&why) => return Ok(Self::default()),
                Err(why) => return Err(why),
            }
        }
    }

    fn parse(mut descriptor: Vec<u32>) -> io::Result<Self> {
        let mut entries = Vec::new();
        let mut is_present = 0;
        let mut list = null_mut();
        // SAFETY: the system has written the descriptor. The list and its entries point into it, and each entry has
        // the size that its header gives.
        unsafe {
            check(GetSecurityDescriptorDacl(descriptor.as_mut_ptr().cast(), &mut is_present, &mut list, &mut 0))?;
            let count = if is_present == 0 || list.is_null() { 0 } else { (*list).AceCount };
            for index in 0..count {
                let mut entry = null_mut();
                check(GetAce(list, index.into(), &mut entry))?;
                let header = *entry.cast::<ACE_HEADER>();
                let bytes = slice::from_raw_parts(entry.cast::<u8>(), header.AceSize.into());
                let body = bytes.get(size_of::<ACE_HEADER>()..).unwrap_or_default().to_vec();
                entries.push(AccessEntry { kind: header.AceType, flags: header.AceFlags.into(), body });
            }
        }
        Ok(Self { descriptor, entries })
    }

    /// Returns the entries that a directory passes on, without the flags that concern only the directory itself.
    fn passed_on(&self) -> impl Iterator<Item = (u8, u32, &[u8])> {
        let inheritable = self.entries.iter().filter(|entry| entry.flags & INHERITABLE != 0);
        inheritable.map(|entry| (entry.kind, entry.flags & (INHERITABLE | NO_PROPAGATE_INHERIT_ACE), &entry.body[..]))
    }

    /// Returns whether new entries inherit the same rules from both directories.
    pub fn passes_on_same(&self, other: &Self) -> bool {
        self.passed_on().eq(other.passed_on())
    }

    /// Gives `entry` these rules. On a network share that does not let this user set permissions, it keeps those of its
    /// directory, as the files that other programs save there do.
    pub fn apply(&self, entry: &impl FileHandle) -> io::Result<()> {
        if self.descriptor.is_empty() || Self::of(entry)?.entries == self.entries {
            return Ok(());
        }
        let set = NativeOpen::new(READ_CONTROL | WRITE_DAC).again(entry.as_system_file()).and_then(|file| {
            let descriptor = self.descriptor.as_ptr().cast_mut().cast();
            // SAFETY: the handle is open, and the call only reads the descriptor.
            check(unsafe { SetKernelObjectSecurity(file.as_raw_handle(), DACL_SECURITY_INFORMATION, descriptor) })
        });
        match set {
            Err(why) if why.kind() == io::ErrorKind::PermissionDenied || is_unsupported(&why) => Ok(()),
            set => set,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;
    use crate::{Dir, privacy};

    #[test]
    fn private_rules_are_told_apart_and_copied() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let [first, second, private, old, new] =
            ["first", "second", "private", "old", "new"].map(|name| top.path().join(name));
        privacy::windows::tests::open_to_all(top.path())?;
        for directory in [&first, &second, &private] {
            fs::create_dir(directory)?;
        }
        privacy::restrict(&private)?;
        let rules = |path| AccessRules::of(&Dir::open(path)?);
        assert!(rules(&first)?.passes_on_same(&rules(&second)?));
        assert!(!rules(&first)?.passes_on_same(&rules(&private)?));

        privacy::create_secret(&old)?;
        fs::write(&new, "text")?;
        assert_eq!(privacy::mode(&new)?, 0o644);
        AccessRules::of(&File::open(&old)?)?.apply(&File::open(&new)?)?;
        assert_eq!(privacy::mode(&new)?, 0o600);
        Ok(())
    }
}
