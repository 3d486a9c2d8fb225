//! Lets a download resume after a restart, a pause or a lost connection.
//!
//! A file is downloaded into a *partial* file in the private directory. The partial is named after the file's location
//! and not its content, so the next attempt finds it even if it downloads a newer version. Data in a partial is reused
//! only after its hash has been checked.
//!
//! A file that another machine has both renamed and edited is downloaded in full.

use std::{collections::HashSet, fs::File, io};

use p2p_node_platform::{Dir, FileHandle as _};

use crate::sync::{
    intake::SMALL_BYTES,
    short_hex,
    two_way::{disk::status_in, folder::OpenFolder, inventory::DirectoryKey, plan::wanted::WantedFile},
};

const ENDING: &str = ".part";

/// The common prefix of the names of an entry's partial files. It is a hash of the entry's location.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct PartialStem(String);

impl PartialStem {
    fn at(directory: DirectoryKey, disk_name: &str) -> Self {
        Self(short_hex(&[&directory.to_le_bytes(), disk_name.as_bytes()].concat()))
    }

    pub(crate) fn of(step: &WantedFile) -> Self {
        Self::at(step.directory, &step.disk_name)
    }

    /// Returns the name of the partial file for the entry's member at `path`.
    pub(crate) fn name(&self, path: &str) -> String {
        format!("{}.{}{ENDING}", self.0, short_hex(path.as_bytes()))
    }
}

/// Opens a partial file for reading and writing, creating it if necessary. Blocks.
pub(crate) fn open_partial(private: &Dir, name: &str) -> io::Result<File> {
    match private.open_file(name) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => private.create_file(name, 0o666),
        opened => {
            // A completed partial already has its final mode, which may forbid writing.
            let file = opened?;
            let _disk_has_no_modes = file.set_mode(file.status()?.mode | 0o200);
            private.open_writable(name)
        }
    }
}

/// Returns how many bytes of a step's file an earlier attempt has written.
pub(crate) fn partial_bytes(folder: &OpenFolder, step: &WantedFile) -> u64 {
    let found = status_in(&folder.disk.private, &PartialStem::of(step).name(""));
    found.ok().flatten().map_or(0, |status| status.size)
}

/// Removes the partial files that none of the `wanted` steps will use. A large partial is instead reassigned to a
/// large wanted file that has none, because that may be the same file under a new name.
pub(crate) fn remove_partials(folder: &OpenFolder, wanted: &[WantedFile]) -> io::Result<()> {
    let names = folder.disk.private.names()?;
    let partials: Vec<_> =
        names.iter().filter_map(|name| name.to_str()).filter(|name| name.ends_with(ENDING)).collect();
    if partials.is_empty() {
        return Ok(());
    }
    let stems: HashSet<_> = wanted.iter().filter(|step| step.file.is_some()).map(PartialStem::of).collect();
    let large: Vec<_> = wanted.iter().filter(|step| step.size() >= Some(SMALL_BYTES)).collect();
    let private = &folder.disk.private;
    for name in partials {
        let stem = PartialStem(name.split('.').next().unwrap_or_default().to_owned());
        if stems.contains(&stem) {
            continue;
        }
        let size = private.status_of(name)?.size;
        let may_have_moved = size >= SMALL_BYTES && name == stem.name("");
        let is_heir = |step: &&&WantedFile| step.size() >= Some(size) && partial_bytes(folder, step) == 0;
        match may_have_moved.then(|| large.iter().find(is_heir)).flatten() {
            Some(heir) => private.rename(name, private, PartialStem::of(heir).name(""))?,
            None => private.remove_file(name)?,
        }
    }
    Ok(())
}
