//! Stores a two-way folder's inventory in a `redb` file with a single table. The file is open only during a round, so that
//! an idle disk can be ejected. It is opened read-only until something changes, so that a scan does not wake a disk to
//! write.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Mutex,
};

use p2p_node_platform::{Dir, FileHandle as _, FileId, FileStatus, PositionedIo as _, sync_file};
use p2p_node_util::lock;
use redb::{
    BackendError, Builder, Database, DatabaseError, ReadOnlyDatabase, ReadableDatabase as _, ReadableTable as _,
    StorageBackend, TableDefinition,
};

pub(crate) const FILE: &str = "record";
const NEW_FILE: &str = "record.new";
const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows 1");
/// The size of redb's cache: enough for the inner B-tree pages of a million files. The operating system caches the
/// rest.
const CACHE_BYTES: usize = 4 << 20;

/// New values by key. `None` removes a row.
pub(crate) type RowChanges = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A redb backend that, unlike the default one, takes no file locks, which on Windows would prevent backup programs
/// from reading the file. The lock on the private directory keeps other daemons out.
#[derive(Debug)]
struct UnlockedFile(File);

impl StorageBackend for UnlockedFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.status()?.size)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read_exact_at(out, offset)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(sync_file(&self.0)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write_all_at(data, offset)?)
    }
}

enum InventoryDatabase {
    Closed,
    Reading(ReadOnlyDatabase),
    Writing(Database, FileId),
}

/// The `redb` file of an inventory. Every method blocks, and reports corruption as an error of kind `InvalidData`.
#[derive(derive_more::Debug)]
pub(crate) struct InventoryFile {
    pub(crate) private: Dir,
    #[debug(skip)]
    database: Mutex<InventoryDatabase>,
}

pub(crate) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its record is damaged")
}

pub(crate) fn replaced() -> io::Error {
    io::Error::other("another program has changed its record")
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

/// Runs a redb operation, and reports a panic as corruption. redb verifies its checksums only on request, and may
/// otherwise panic on a damaged file.
fn guarded<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(redb::Error::Io(why))) if why.kind() != io::ErrorKind::UnexpectedEof => Err(why),
        Ok(Err(redb::Error::PreviousIo)) => Err(io::Error::other("its record cannot be written")),
        Ok(Err(_)) | Err(_) => Err(damaged()),
    }
}

fn commit(database: &Database, changes: &RowChanges) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    let mut table = transaction.open_table(TABLE)?;
    for (key, value) in changes {
        match value {
            Some(value) => table.insert(key.as_slice(), value.as_slice())?,
            None => table.remove(key.as_slice())?,
        };
    }
    drop(table);
    Ok(transaction.commit()?)
}

impl InventoryFile {
    pub(crate) fn in_directory(private: &Dir) -> io::Result<Self> {
        Ok(Self { private: private.open_directory(".")?, database: Mutex::new(InventoryDatabase::Closed) })
    }

    /// Verifies the whole file, and recovers from a commit that a crash has interrupted. The caller must hold the
    /// directory's lock.
    pub(crate) fn verify(&self) -> io::Result<()> {
        let database = &mut *lock(&self.database);
        *database = InventoryDatabase::Closed;
        let mut builder = builder();
        builder.set_check_integrity_on_open(true);
        *database =
            guarded(|| match builder.open_read_only_with_backend(UnlockedFile(self.private.open_file(FILE)?)) {
                Ok(reading) => Ok(InventoryDatabase::Reading(reading)),
                Err(DatabaseError::Storage(redb::StorageError::Io(why))) => Err(why.into()),
                Err(_needs_repair) => self.open_to_write(&builder),
            })?;
        Ok(())
    }

    fn open_to_write(&self, builder: &Builder) -> Result<InventoryDatabase, redb::Error> {
        let file = self.private.open_writable(FILE)?;
        let id = file.status()?.id;
        Ok(InventoryDatabase::Writing(builder.create_with_backend(UnlockedFile(file))?, id))
    }

    /// Returns the rows whose keys begin with `prefix`, in key order and with the prefix removed.
    pub(crate) fn rows(&self, prefix: &[u8]) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let database = &mut *lock(&self.database);
        guarded(|| {
            let transaction = match database {
                InventoryDatabase::Reading(open) => open.begin_read()?,
                InventoryDatabase::Writing(open, _) => open.begin_read()?,
                InventoryDatabase::Closed => {
                    let open = builder().open_read_only_with_backend(UnlockedFile(self.private.open_file(FILE)?))?;
                    let transaction = open.begin_read()?;
                    *database = InventoryDatabase::Reading(open);
                    transaction
                }
            };
            let table = transaction.open_table(TABLE)?;
            let mut rows = Vec::new();
            for row in table.range(prefix..)? {
                let (key, value) = row?;
                let Some(rest) = key.value().strip_prefix(prefix) else { break };
                rows.push((rest.to_vec(), value.value().to_vec()));
            }
            Ok(rows)
        })
    }

    /// Opens the file for [`write`](Self::write). Returns `false` if it was already open for writing.
    pub(crate) fn begin_writing(&self) -> io::Result<bool> {
        let database = &mut *lock(&self.database);
        if matches!(database, InventoryDatabase::Writing(..)) {
            return Ok(false);
        }
        *database = guarded(|| self.open_to_write(&builder()))?;
        Ok(true)
    }

    /// Writes all `changes` atomically and durably.
    pub(crate) fn write(&self, changes: &RowChanges) -> io::Result<()> {
        match &*lock(&self.database) {
            InventoryDatabase::Writing(open, id) if self.status()?.id == *id => guarded(|| commit(open, changes)),
            _ => Err(replaced()),
        }
    }

    /// Replaces any existing file with a new one that has these `rows`. A crash before the final rename leaves the old
    /// file intact.
    pub(crate) fn create(&self, rows: &RowChanges) -> io::Result<()> {
        let database = &mut *lock(&self.database);
        *database = InventoryDatabase::Closed;
        let _absent = self.private.remove_file(NEW_FILE);
        let written = guarded(|| {
            let new = builder().create_with_backend(UnlockedFile(self.private.create_file(NEW_FILE, 0o600)?))?;
            commit(&new, rows)?;
            Ok(new.close()?)
        });
        if let Err(why) = written {
            let _absent = self.private.remove_file(NEW_FILE);
            return Err(why);
        }
        self.private.rename(NEW_FILE, &self.private, FILE)?;
        self.private.sync()
    }

    pub(crate) fn close(&self) -> io::Result<()> {
        let database = &mut *lock(&self.database);
        match std::mem::replace(database, InventoryDatabase::Closed) {
            InventoryDatabase::Writing(open, _) => guarded(|| Ok(open.close()?)),
            InventoryDatabase::Reading(_) | InventoryDatabase::Closed => Ok(()),
        }
    }

    pub(crate) fn status(&self) -> io::Result<FileStatus> {
        self.private.status_of(FILE)
    }
}
