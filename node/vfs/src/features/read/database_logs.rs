//! Finds the log files of an SQLite database that is read by reference.

use p2p_node_cluster::copies::fetch::ChunkSource as _;
use p2p_node_content::{
    export::{ReferencedLog, ReferencedLogs},
    inspect::{ReadError, ResolvedNode},
    scanner::is_database_size,
};
use p2p_node_util::boxed;
use p2p_protocol::{dag::DagProfile, seal::RootKey, two_way::DatabaseLog};

use crate::{
    error::FsError,
    features::Features,
    trees::{DraftNodes, join_path},
};

/// Splits a reference before a final `#KEY`.
fn split_key(reference: &str) -> (&str, &str) {
    let key = reference.rsplit_once('#').filter(|(_, key)| key.parse::<RootKey>().is_ok());
    reference.split_at(key.map_or(reference.len(), |(path, _)| path.len()))
}

impl Features {
    /// Returns the non-empty logs of a resolved `file`, if it is a database. `reference` names it in errors.
    #[boxed]
    pub(crate) async fn logs_beside(
        &self,
        file: &ResolvedNode,
        reference: &str,
    ) -> Result<Vec<(DatabaseLog, ResolvedNode)>, ReadError> {
        let mut logs = Vec::new();
        if !file.node().file_size().is_some_and(is_database_size) {
            return Ok(logs);
        }
        for log in DatabaseLog::ALL {
            let found = self.deps.inspect.resolve_beside(file, log.ending(), reference).await?;
            logs.extend(found.filter(|found| found.node().file_size() > Some(0)).map(|found| (log, found)));
        }
        if logs.is_empty() {
            return Ok(logs);
        }
        let files = Vec::from_iter([file].into_iter().chain(logs.iter().map(|(_, log)| log)).map(|of| *of.chunk.cid()));
        let nodes = DraftNodes::new(file.source.clone(), reference, DagProfile::STANDARD, None);
        match self.trees().are_database(&nodes, &files).await {
            Ok(true) => Ok(logs),
            Err(FsError::Read(why)) => Err(why),
            Ok(false) | Err(_) => Ok(Vec::new()),
        }
    }

    /// Returns references to the logs of the file at `reference`, for a client that writes the files itself. They are
    /// fixed to the database's version. Cancel-safe.
    ///
    /// # Errors
    /// Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn database_logs(&self, reference: &str) -> Result<Option<ReferencedLogs>, ReadError> {
        let reference = self.with_fixed_version(&self.history().readable_reference(reference).await);
        let file = self.deps.inspect.resolve(&reference).await?;
        let (path, key) = split_key(&reference);
        let logs = Vec::from_iter(self.logs_beside(&file, &reference).await?.iter().map(|(log, _)| ReferencedLog {
            ending: log.ending().to_owned(),
            reference: [path.trim_end_matches('/'), log.ending(), key].concat(),
        }));
        let database = file.source.stored_cid(*file.chunk.cid()).to_string();
        Ok((!logs.is_empty()).then_some(ReferencedLogs { database, logs }))
    }

    /// Returns a reference to the same content that is fixed to its version, so that later versions do not affect it.
    fn with_fixed_version(&self, reference: &str) -> String {
        let reference = self.deps.inspect.normalise(reference);
        let has_key = !split_key(&reference).1.is_empty();
        match self.names().find_version(&reference) {
            Ok((version, path)) if self.names().is_path(&reference) && version.name.is_some() && !has_key => {
                join_path(&self.names().exact_reference(&version), &path)
            }
            _ => reference.into_owned(),
        }
    }
}
