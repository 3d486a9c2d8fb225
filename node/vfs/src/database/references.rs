//! Finds the log files of an SQLite database that is read by reference.

use p2p_node_cluster::copies::fetch::ChunkSource as _;
use p2p_node_content::{
    export::{ReferencedLog, ReferencedLogs},
    inspect::{ContentPathForm, ReadError},
    scanner::is_database_size,
};
use p2p_node_util::boxed;
use p2p_protocol::{dag::DagProfile, seal::RootKey, two_way::DatabaseLog};

use crate::{
    Fs, FsError,
    tree::{DraftNodes, join_path},
};

/// Splits a reference before a final `#KEY`.
fn split_key(reference: &str) -> (&str, &str) {
    let key = reference.rsplit_once('#').filter(|(_, key)| key.parse::<RootKey>().is_ok());
    reference.split_at(key.map_or(reference.len(), |(path, _)| path.len()))
}

impl Fs {
    /// Returns the non-empty logs of the file at `reference`, if it is a database and has any. The returned references
    /// are fixed to the database's version. Cancel-safe.
    ///
    /// # Errors
    /// Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn database_logs(&self, reference: &str) -> Result<Option<ReferencedLogs>, ReadError> {
        let inspect = &self.deps.inspect;
        let reference = self.with_fixed_version(&self.past().readable_reference(reference).await);
        let (path, key) = split_key(&reference);
        if !matches!(inspect.reference_form(path), Ok(ContentPathForm::Inside)) {
            return Ok(None);
        }
        // Look for logs first: most files have none, and then need not be read.
        let mut neighbours = Vec::new();
        for log in DatabaseLog::ALL {
            let reference = [path.trim_end_matches('/'), log.ending(), key].concat();
            let found = inspect.resolve(&reference).await;
            if matches!(found, Ok(_) | Err(ReadError::Missing { .. })) {
                neighbours.push((ReferencedLog { ending: log.ending().to_owned(), reference }, found));
            }
        }
        if neighbours.is_empty() {
            return Ok(None);
        }
        let database = inspect.resolve(&reference).await?;
        if database.path.is_empty() || !database.node().file_size().is_some_and(is_database_size) {
            return Ok(None);
        }
        let mut files = vec![*database.chunk.cid()];
        let mut logs = Vec::new();
        for (log, found) in neighbours {
            let found = found?;
            if found.node().file_size().is_some_and(|size| size > 0) {
                files.push(*found.chunk.cid());
                logs.push(log);
            }
        }
        if logs.is_empty() {
            return Ok(None);
        }
        let root = database.source.stored_cid(files[0]);
        let nodes = DraftNodes::new(database.source, &reference, DagProfile::STANDARD, None);
        match self.are_database(&nodes, &files).await {
            Ok(true) => Ok(Some(ReferencedLogs { database: root.to_string(), logs })),
            Err(FsError::Read(why)) => Err(why),
            Ok(false) | Err(_) => Ok(None),
        }
    }

    /// Returns a reference to the same content that is fixed to its version, so that later versions do not affect it.
    pub(super) fn with_fixed_version(&self, reference: &str) -> String {
        let reference = self.deps.inspect.normalise(reference);
        let has_key = !split_key(&reference).1.is_empty();
        match self.find_version(&reference) {
            Ok((version, path)) if self.is_path(&reference) && version.name.is_some() && !has_key => {
                join_path(&self.exact_reference(&version), &path)
            }
            _ => reference.into_owned(),
        }
    }
}
