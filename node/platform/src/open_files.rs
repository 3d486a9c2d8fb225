//! Detects whether a program has a file open for writing by searching `/proc`, for cases in which a file lease cannot
//! be used.

use std::{
    cell::OnceCell,
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs,
    path::PathBuf,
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
        let Some(descriptors) = self.0.get_or_init(descriptors_by_name).get(OsStr::new(name)) else { return false };
        descriptors.iter().any(|descriptor| {
            // The mode of the link in `/proc` shows whether the file was opened for writing.
            link_status(descriptor).is_ok_and(|link| link.mode & 0o200 != 0)
                && status(descriptor).is_ok_and(|file| file.id == id)
        })
    }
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
