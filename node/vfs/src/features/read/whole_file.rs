//! Reads a stored file on its own. An SQLite database gets its log applied, because the reader does not get the log.

use std::{fs::File, io, sync::Arc};

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_content::{
    database_log::LoggedPages, export::ExportError, inspect::ResolvedNode, scanner::is_database_size,
};
use p2p_node_platform::PositionedIo as _;
use p2p_node_util::{boxed, io_reason::reason};
use p2p_protocol::{Cid, two_way::DatabaseLog};

use crate::{error::FsError, features::Features, names::view::ViewedEntry};

/// The size of the pieces in which the part of a database beyond the end of its file is read.
const PIECE_BYTES: u64 = 256 << 10;

type Result<T, E = ExportError> = std::result::Result<T, E>;

/// A stored file with everything that belongs to its content.
#[derive(Debug)]
pub struct WholeFile {
    features: Features,
    shown: String,
    file: ResolvedNode,
    log: Option<Arc<FetchedLog>>,
}

/// A log, in an anonymous file because its pages are read out of order.
#[derive(Debug)]
struct FetchedLog {
    root: Cid,
    file: File,
    pages: LoggedPages,
}

fn scratch_error(why: io::Error) -> ExportError {
    ExportError::Scratch(reason(&why))
}

impl Features {
    /// Returns the whole content of `file`, to which `reference` has just resolved. Cancel-safe.
    ///
    /// # Errors
    /// Fails if it is a database whose log cannot be fetched.
    #[boxed]
    pub async fn whole_file(&self, file: ResolvedNode, reference: &str) -> Result<WholeFile> {
        let logs = self.logs_beside(&file, reference).await?;
        let mut whole = self.plain_file(file, reference);
        for (kind, log) in logs {
            whole.add_log(kind, log).await?;
        }
        Ok(whole)
    }

    /// Returns `file` with its stored bytes, even if it is a database. `shown` names it in errors.
    pub fn plain_file(&self, file: ResolvedNode, shown: &str) -> WholeFile {
        WholeFile { features: self.clone(), shown: shown.to_owned(), file, log: None }
    }

    /// Returns the whole content of a `file` in a view. Cancel-safe.
    ///
    /// # Errors
    /// Fails if its root is unavailable, or if it is a database whose log cannot be fetched.
    #[boxed]
    pub async fn whole_entry(&self, file: &ViewedEntry) -> Result<WholeFile> {
        let mut whole = self.plain_file(file.entry.resolve().await?, &file.entry.name);
        let unreadable = |why: FsError| match why {
            FsError::Read(why) => ExportError::Read(why),
            why => ExportError::Io { what: file.entry.name.clone(), why: why.to_string() },
        };
        if !is_database_size(file.entry.content.size) {
            return Ok(whole);
        }
        let logs = file.view.logs_of(&file.path).await.map_err(unreadable)?;
        for (kind, link) in logs.0 {
            let log = file.view.describe(kind.beside(&file.entry.name), link).await.map_err(unreadable)?;
            whole.add_log(kind, log.resolve().await?).await?;
        }
        Ok(whole)
    }
}

impl WholeFile {
    /// Fetches a log of this `kind`, unless another log applies.
    async fn add_log(&mut self, kind: DatabaseLog, log: ResolvedNode) -> Result<()> {
        if self.log.is_some() {
            return Ok(());
        }
        let blocking = &self.features.deps.blocking;
        let root = *log.chunk.cid();
        let scratch = self.features.deps.scratch.clone();
        let create = move || tempfile::tempfile_in(scratch).or_else(|_unwritable| tempfile::tempfile());
        let mut file = blocking.run(create).await?.map_err(scratch_error)?;
        let mut pieces = self.features.names().read(log, &kind.beside(&self.shown), 0, None)?;
        let mut offset = 0;
        while let Some(piece) = pieces.try_next().await? {
            let length = piece.len() as u64;
            file =
                blocking.run(move || file.write_all_at(&piece, offset).map(|()| file)).await?.map_err(scratch_error)?;
            offset += length;
        }
        let size = self.size();
        let read = move || Ok(LoggedPages::read(kind, &file, size)?.map(|pages| FetchedLog { root, file, pages }));
        self.log = blocking.run(read).await?.map_err(scratch_error)?.map(Arc::new);
        Ok(())
    }

    fn stored_size(&self) -> u64 {
        self.file.node().file_size().unwrap_or(0)
    }

    /// Returns the size in bytes.
    pub fn size(&self) -> u64 {
        self.log.as_ref().map_or(self.stored_size(), |log| log.pages.size())
    }

    /// Returns text that identifies the content, for use in an entity tag. It is the file's CID if no log applies.
    pub fn tag(&self) -> String {
        let root = self.file.chunk.cid();
        self.log.as_ref().map_or_else(|| root.to_string(), |log| format!("{root}.{}", log.root))
    }

    /// Streams the content from `offset`, for `length` bytes or to its end.
    ///
    /// # Errors
    /// Fails if it is not a file.
    pub fn read(self, offset: u64, length: Option<u64>) -> Result<BoxStream<'static, Result<Bytes>>> {
        let Some(log) = self.log.clone() else {
            return self.features.names().read(self.file, &self.shown, offset, length);
        };
        let end = self.size().min(offset.saturating_add(length.unwrap_or(u64::MAX)));
        let stored_end = self.stored_size().min(end);
        let beyond = (offset.max(stored_end)..end).step_by(PIECE_BYTES as usize);
        let zeros = beyond.map(move |start| Ok(vec![0; PIECE_BYTES.min(end - start) as usize].into()));
        let stored =
            self.features.names().read(self.file, &self.shown, offset, Some(stored_end.saturating_sub(offset)))?;
        let blocking = self.features.deps.blocking.clone();
        let mut next = offset;
        let patched = stored.chain(stream::iter(zeros)).and_then(move |piece| {
            let start = next;
            next += piece.len() as u64;
            let log = log.clone();
            let mut bytes = Vec::from(piece);
            let apply = move || log.pages.apply(&log.file, &mut bytes, start).map(|()| Bytes::from(bytes));
            let blocking = blocking.clone();
            async move { blocking.run(apply).await?.map_err(scratch_error) }
        });
        Ok(patched.boxed())
    }
}
