//! Detects whether and how a program has a file open for writing by searching `/proc`, for cases in which a file lease
//! cannot tell.

use std::{
    cell::OnceCell,
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs,
    path::{Path, PathBuf},
};

use crate::{FileId, link_status, status};

/// The file descriptors of all processes that this user may inspect, listed on first use. The list is empty except on
/// Linux.
#[derive(Default, Debug)]
pub struct OpenFiles(OnceCell<HashMap<OsString, Vec<PathBuf>>>);

impl OpenFiles {
    /// Returns whether a file is known to be open for writing. Only descriptors with the file's `name` are examined,
    /// because others may lead to a network share that hangs. Blocks.
    pub fn has_writer(&self, name: &str, id: FileId) -> bool {
        self.writers(name, id).next().is_some()
    }

    /// Returns the path in `/proc` of a descriptor through which a file is being copied: one that is write-only, and
    /// does not append. Blocks.
    pub fn copier(&self, name: &str, id: FileId) -> Option<&Path> {
        self.writers(name, id).find(|descriptor| is_copying(descriptor))
    }

    fn writers(&self, name: &str, id: FileId) -> impl Iterator<Item = &Path> + use<'_> {
        let descriptors = self.0.get_or_init(descriptors_by_name).get(OsStr::new(name));
        descriptors.into_iter().flatten().map(PathBuf::as_path).filter(move |descriptor| {
            // The mode of the link in `/proc` shows whether the file was opened for writing.
            link_status(descriptor).is_ok_and(|link| link.mode & 0o200 != 0)
                && status(descriptor).is_ok_and(|file| file.id == id)
        })
    }
}

#[cfg(target_os = "linux")]
fn is_copying(descriptor: &Path) -> bool {
    use rustix::fs::OFlags;

    // The flags of `/proc/PID/fd/N` are an octal number in `/proc/PID/fdinfo/N` (proc_pid_fdinfo(5)).
    let read_flags = || {
        let info = descriptor.parent()?.with_file_name("fdinfo").join(descriptor.file_name()?);
        let text = fs::read_to_string(info).ok()?;
        let octal = text.lines().find_map(|line| line.strip_prefix("flags:"))?;
        u32::from_str_radix(octal.trim(), 8).ok().map(OFlags::from_bits_retain)
    };
    read_flags().is_some_and(|flags| flags & (OFlags::RWMODE | OFlags::APPEND) == OFlags::WRONLY)
}

#[cfg(not(target_os = "linux"))]
fn is_copying(_: &Path) -> bool {
    false
}

fn descriptors_by_name() -> HashMap<OsString, Vec<PathBuf>> {
    let mut descriptors = HashMap::<_, Vec<_>>::new();
    if !cfg!(target_os = "linux") {
        return descriptors;
    }
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten().map(|of| of.path());
    for descriptor in entries("/proc".into()).flat_map(|process| entries(process.join("fd"))) {
        if let Ok(target) = fs::read_link(&descriptor)
            && let Some(name) = target.file_name()
        {
            descriptors.entry(name.to_owned()).or_default().push(descriptor);
        }
    }
    descriptors
}
