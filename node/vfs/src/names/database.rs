//! Keeps an SQLite database together with its log files, whichever frontend moves, replaces or reads it.
//!
//! `NAME-wal` holds the latest transactions of `NAME`, and `NAME-journal` rolls back an unfinished one. SQLite applies
//! them to whatever file it finds under that name, so a log must never be left beside a different database. This module
//! finds the logs for a reader. The writer [extends edits](crate::writer::database_edits) to them, and
//! [pairs](crate::writer::database_arrivals) the files that a frontend uploads separately.
//!
//! The mount is exempt. SQLite itself creates and removes these files there, and must see the behaviour of a normal
//! disk.

use p2p_node_content::scanner::{self, is_database_size};
use p2p_node_util::boxed;
use p2p_protocol::{catalogue::ContentKind, dag::ChildLink, two_way::DatabaseLog};

use super::view::{FsEntry, View};
use crate::{
    Result,
    trees::{TreePath, paths::database_of},
};

/// The log files of one database.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DatabaseLogs(pub(crate) Vec<(DatabaseLog, ChildLink)>);

impl DatabaseLogs {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns each log's path next to `database`, and the link to its content.
    pub fn beside<'a>(&'a self, database: &'a [String]) -> impl Iterator<Item = (TreePath, ChildLink)> + 'a {
        self.0.iter().map(|(log, link)| (with_ending(database, log.ending()), *link))
    }
}

/// Like [`database_of`], but returns `None` for a WAL index, which holds no data.
pub(crate) fn database_of_log(path: &[String]) -> Option<TreePath> {
    database_of(path).filter(|_| path.last().is_some_and(|name| !name.ends_with(scanner::DATABASE_INDEX)))
}

pub(crate) fn with_ending(path: &[String], ending: &str) -> TreePath {
    let mut path = path.to_vec();
    if let Some(name) = path.last_mut() {
        name.push_str(ending);
    }
    path
}

impl View {
    /// Returns the logs of the entry at `path`, if the entry is a database.
    ///
    /// # Errors
    /// Fails if files named like its logs exist, and neither they nor the entry can be read.
    #[boxed]
    pub async fn logs_of(&self, path: &[String]) -> Result<DatabaseLogs> {
        if path.is_empty() {
            return Ok(DatabaseLogs::default());
        }
        let mut logs = Vec::new();
        for log in DatabaseLog::ALL {
            logs.extend(self.file_at(&with_ending(path, log.ending())).await?.map(|link| (log, link)));
        }
        let database = if logs.is_empty() { None } else { self.file_at(path).await? };
        let Some(database) = database else { return Ok(DatabaseLogs::default()) };
        let files = Vec::from_iter([database.cid].into_iter().chain(logs.iter().map(|(_, link)| link.cid)));
        let is_database = self.names().trees().are_database(&self.names().trees().nodes(self.tree()), &files).await?;
        Ok(if is_database { DatabaseLogs(logs) } else { DatabaseLogs::default() })
    }

    /// Sets the `log` field of each database among `entries`, which are in the directory `above`. Unreadable logs are
    /// skipped.
    #[boxed]
    pub async fn note_logs(&self, above: &[String], entries: &mut [FsEntry]) {
        for entry in entries {
            if entry.kind != ContentKind::File || entry.content.size == 0 || !is_database_size(entry.content.size) {
                continue;
            }
            let path = [above, std::slice::from_ref(&entry.name)].concat();
            let logs = Vec::from_iter(self.logs_of(&path).await.unwrap_or_default().beside(&path));
            for (path, _) in logs {
                if let Ok(Some(log)) = self.lookup(&path).await
                    && log.content.size > 0
                {
                    entry.log = Some(log.content.cid);
                }
            }
        }
    }

    /// Returns the link at `path`, unless the entry is known not to be a file.
    pub(crate) async fn file_at(&self, path: &[String]) -> Result<Option<ChildLink>> {
        match self.lookup(path).await {
            Err(why) if self.names().trees().is_lost(&why) => self.link(path).await,
            found => Ok(found?.filter(|entry| entry.kind == ContentKind::File).map(|entry| entry.link)),
        }
    }
}
