//! Loads and saves a two-way folder's inventory as key-value rows (`SPEC.md`, "The inventory of a two-way folder").
//!
//! All directories are kept in memory, and their files are loaded on demand. If loading fails, the directory appears
//! empty and every later flush fails. That is safe, because no commit, move or swap happens before its intent is
//! flushed.

use std::{collections::BTreeSet, io, sync::Arc, sync::OnceLock};

use p2p_node_platform::FileStatus;
use p2p_node_util::io_reason::reason;
use p2p_protocol::two_way::{ContentId, VersionVector};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    DirectoryKey, FileNote, Inventory, NotedFiles, TOP,
    file::{InventoryFile, RowChanges, damaged, replaced},
    old_log,
};

/// The first byte of a row's key, which identifies the kind of row.
const DIRECTORY: u8 = b'd';
const EQUAL_FILE: u8 = b'e';
const FILE: u8 = b'f';
const HEAD: u8 = b'h';
pub(crate) const INTENT: u8 = b'i';
pub(crate) const DISPLACED: u8 = b'x';

/// Files of at least this size are indexed by content, so that they can be copied locally. A smaller file is fetched
/// about as fast as it is copied.
pub(crate) const MIN_REUSED_BYTES: u64 = 64 << 10;

#[derive(Serialize, Deserialize)]
struct InventoryHead {
    /// A random value that changes with each flush. On FAT, size and time alone would not reveal that the file was
    /// restored from a backup.
    mark: u64,
    name: String,
    is_joined: bool,
    seen: VersionVector,
}

/// The persistence state of an inventory: its file and its unsaved changes.
#[derive(Default, Debug)]
pub(crate) struct InventoryStorage {
    /// The inventory's file. It is set only during a round.
    file: Option<Arc<InventoryFile>>,
    /// The `mark` of the saved `InventoryHead`, or `None` if the inventory has never been saved.
    mark: Option<u64>,
    /// The status of the file at the end of the last round.
    status: Option<FileStatus>,
    /// The first error in reading or writing rows. Once it is set, every flush fails.
    fault: OnceLock<String>,
    pub(crate) has_changes: bool,
    unsaved: RowChanges,
    /// The directories that have changed, or whose files have changed. Their files stay in memory until they are saved.
    pub(crate) unsaved_directories: BTreeSet<DirectoryKey>,
}

pub(crate) fn numbered(kind: u8, number: u64) -> Vec<u8> {
    [&[kind][..], &number.to_be_bytes()].concat()
}

fn equal_files(id: &ContentId) -> Vec<u8> {
    [&[EQUAL_FILE], &id[..8]].concat()
}

/// Splits a key, without its first byte, into its number and its name.
fn split_key(rest: &[u8]) -> io::Result<(u64, &str)> {
    let (number, name) = rest.split_first_chunk().ok_or_else(damaged)?;
    Ok((u64::from_be_bytes(*number), str::from_utf8(name).map_err(|_| damaged())?))
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> io::Result<T> {
    postcard::from_bytes(value).map_err(|_| damaged())
}

fn decode_file(value: &[u8]) -> io::Result<FileNote> {
    let (note, rest) = postcard::take_from_bytes::<FileNote>(value).map_err(|_| damaged())?;
    // Rows that release 0.4 has written end after the note.
    if rest.is_empty() {
        return Ok(note);
    }
    let (date, rest) = postcard::take_from_bytes(rest).map_err(|_| damaged())?;
    // Those of release 0.5 end after the date.
    let (base, rest) =
        if rest.is_empty() { (None, rest) } else { postcard::take_from_bytes(rest).map_err(|_| damaged())? };
    // Those of release 0.6 end after the base.
    let local_bits = if rest.is_empty() { 0 } else { decode(rest)? };
    Ok(FileNote { date, base, local_bits, ..note })
}

fn head_of(file: &InventoryFile) -> io::Result<InventoryHead> {
    decode(&file.rows(&[HEAD])?.first().ok_or_else(damaged)?.1)
}

impl InventoryStorage {
    pub(crate) fn set_row(&mut self, key: Vec<u8>, value: Option<&impl Serialize>) {
        let encode = |value| postcard::to_vec(value).expect("only a sequence of unknown length fails");
        self.unsaved.insert(key, value.map(encode));
    }

    pub(crate) fn set_file(&mut self, key: DirectoryKey, name: &str, old: Option<&FileNote>, new: Option<&FileNote>) {
        let place = [&key.to_be_bytes(), name.as_bytes()].concat();
        let index_key = |note: &FileNote| {
            (note.size >= MIN_REUSED_BYTES).then(|| [equal_files(&note.id).as_slice(), &place].concat())
        };
        if let Some(old) = old.and_then(index_key) {
            self.unsaved.insert(old, None);
        }
        if let Some(new) = new.and_then(index_key) {
            self.unsaved.insert(new, Some(Vec::new()));
        }
        let row = new.map(|note| (note, note.date, &note.base, note.local_bits));
        self.set_row([&[FILE], place.as_slice()].concat(), row.as_ref());
        self.unsaved_directories.insert(key);
    }

    fn file(&self) -> io::Result<Arc<InventoryFile>> {
        self.file.clone().ok_or_else(|| io::Error::other("its record is closed"))
    }

    fn write(&self) -> io::Result<()> {
        let file = self.file()?;
        let Some(saved) = self.mark else { return file.create(&self.unsaved) };
        if file.begin_writing()? && head_of(&file)?.mark != saved {
            return Err(replaced());
        }
        file.write(&self.unsaved)
    }

    fn read_files(&self, key: DirectoryKey) -> io::Result<NotedFiles> {
        let mut files = NotedFiles::new();
        for (name, value) in self.file()?.rows(&numbered(FILE, key))? {
            files.insert(String::from_utf8(name).map_err(|_| damaged())?, Box::new(decode_file(&value)?));
        }
        Ok(files)
    }
}

/// Every method may block.
impl Inventory {
    /// Returns an empty inventory, which replaces `file` when it is first flushed.
    pub(crate) fn new(name: &str, file: Arc<InventoryFile>) -> Self {
        let mut inventory = Self::in_memory();
        inventory.name = name.to_owned();
        inventory.storage.file = Some(file);
        inventory
    }

    /// Verifies and loads an inventory, converting it if it is in the format of release 0.2. The caller must hold the
    /// directory's lock.
    pub(crate) fn load(file: Arc<InventoryFile>) -> io::Result<Self> {
        if !old_log::is_in(&file.private)? {
            file.verify()?;
        }
        let mut inventory = Self::peek(file)?;
        inventory.flush()?;
        Ok(inventory)
    }

    /// Loads an inventory without writing anything.
    pub(crate) fn peek(file: Arc<InventoryFile>) -> io::Result<Self> {
        let mut inventory = Self::new("", file.clone());
        if old_log::is_in(&file.private)? {
            old_log::read(&file.private, |change| inventory.change(change))?;
            return Ok(inventory);
        }
        let head = head_of(&file)?;
        inventory.name = head.name;
        inventory.is_joined = head.is_joined;
        inventory.seen = head.seen;
        inventory.storage.mark = Some(head.mark);
        for (key, value) in file.rows(&[DIRECTORY])? {
            let (key, _) = split_key(&key)?;
            let (note, counts) = decode(&value)?;
            if key != TOP {
                inventory.place_directory(key, Some(note));
            }
            inventory.directories.entry(key).or_default().counts = counts;
        }
        for (slot, value) in file.rows(&[DISPLACED])? {
            inventory.displaced.insert(split_key(&slot)?.0, decode(&value)?);
        }
        if let Some((_, value)) = file.rows(&[INTENT])?.first() {
            inventory.intent = Some(decode(value)?);
        }
        Ok(inventory)
    }

    /// Reopens an inventory after [`close`](Self::close). Returns `None` if the file has changed in the meantime, for
    /// example because it was restored from a backup.
    pub(crate) fn reopen(mut self, file: Arc<InventoryFile>) -> Option<Self> {
        if !self.storage.status?.has_same_content(&file.status().ok()?)
            || self.storage.mark? != head_of(&file).ok()?.mark
        {
            return None;
        }
        self.storage.file = Some(file);
        Some(self)
    }

    /// Saves the changes, closes the inventory's file, and drops the notes of all files from memory.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        self.flush()?;
        for directory in self.directories.values_mut() {
            directory.files.take();
        }
        if let Some(file) = self.storage.file.take() {
            file.close()?;
            self.storage.status = Some(file.status()?);
        }
        Ok(())
    }

    /// Copies the saved rows into a new file, which has no trace of the deleted ones.
    pub(crate) fn rewrite(&mut self) -> io::Result<()> {
        let file = self.storage.file()?;
        file.create(&file.rows(&[])?.into_iter().map(|(key, value)| (key, Some(value))).collect())
    }

    /// Returns whether the inventory has never been saved.
    pub(crate) fn is_new(&self) -> bool {
        self.storage.mark.is_none()
    }

    /// Makes the changes durable. The changes on disk that they describe must already be durable.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let storage = &mut self.storage;
        if let Some(why) = storage.fault.get() {
            return Err(io::Error::other(why.clone()));
        }
        if !storage.has_changes && storage.mark.is_some() {
            return Ok(());
        }
        for key in storage.unsaved_directories.clone() {
            let row = self.directories.get(&key).map(|directory| (&directory.note, directory.counts));
            storage.set_row(numbered(DIRECTORY, key), row.as_ref());
        }
        let mark = rand::random();
        let head = InventoryHead { mark, name: self.name.clone(), is_joined: self.is_joined, seen: self.seen.clone() };
        storage.set_row(vec![HEAD], Some(&head));
        if let Err(why) = storage.write() {
            // Remember the cause, because redb refuses all further writes without giving it.
            storage.fault = reason(&why).into();
            return Err(why);
        }
        storage.mark = Some(mark);
        storage.has_changes = false;
        storage.unsaved.clear();
        storage.unsaved_directories.clear();
        Ok(())
    }

    /// Returns the files of a directory by their names on the disk.
    pub(crate) fn files(&self, key: DirectoryKey) -> &NotedFiles {
        let directory = self.directory(key);
        directory.files.get_or_init(|| {
            if directory.counts.all == 0 {
                return NotedFiles::new();
            }
            let why = match self.storage.read_files(key) {
                Ok(files) if files.len() as u64 == directory.counts.all => return files,
                Ok(_) => damaged(),
                Err(why) => why,
            };
            let _first_one_stays = self.storage.fault.set(reason(&why));
            NotedFiles::new()
        })
    }

    /// Like [`files`](Self::files), but for an inventory from [`peek`](Self::peek), whose saved rows a round may be
    /// changing concurrently.
    pub(crate) fn saved_files(&self, key: DirectoryKey) -> io::Result<NotedFiles> {
        if self.is_new() { Ok(self.files(key).clone()) } else { self.storage.read_files(key) }
    }

    /// Frees the memory of a directory's files, unless they have unsaved changes.
    pub(crate) fn unload(&mut self, key: DirectoryKey) {
        if !self.storage.unsaved_directories.contains(&key)
            && let Some(directory) = self.directories.get_mut(&key)
        {
            directory.files.take();
        }
    }

    /// Finds a file of at least [`MIN_REUSED_BYTES`] that was saved with this content.
    pub(crate) fn find_content(&self, id: &ContentId) -> Option<(DirectoryKey, String, &FileNote)> {
        self.storage.file().ok()?.rows(&equal_files(id)).ok()?.iter().find_map(|(place, _)| {
            let (key, name) = split_key(place).ok()?;
            Some((key, name.to_owned(), self.file(key, name).filter(|note| note.id == *id)?))
        })
    }
}
