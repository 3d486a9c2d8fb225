//! Plans the download of a database's log files, so that `get` writes them beside the database file.

use serde::{Deserialize, Serialize};

use super::{ExportOutcome, GetOptions};

/// The log files that hold part of one database's data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReferencedLogs {
    /// The CID of the database file that the logs belong to.
    pub database: String,
    /// The log files. Never empty.
    pub logs: Vec<ReferencedLog>,
}

/// One log file of a database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReferencedLog {
    /// The suffix that is appended to the database's file name to form the log's name.
    pub ending: String,
    /// The reference to pass to `get` to download the log.
    pub reference: String,
}

impl ReferencedLogs {
    /// Returns the downloads of the log files that complete `database`, which was written with `options`. Adds a note
    /// about each log to `database.notes`.
    pub fn plan(&self, database: &mut ExportOutcome, options: &GetOptions) -> Vec<GetOptions> {
        if database.root.to_string() != self.database {
            let path = database.path.display();
            database.notes.push(format!("{path} changed in the meantime, and its log is missing: get it again"));
            return Vec::new();
        }
        // Only known suffixes are accepted, so that a daemon's response cannot redirect the write to another path.
        let logs = self.logs.iter().filter(|log| crate::scanner::companion_endings().any(|known| known == log.ending));
        logs.map(|log| GetOptions { reference: log.reference.clone(), ..database.plan_log(&log.ending, options) })
            .collect()
    }
}

impl ExportOutcome {
    /// Returns the options for writing the log with this `ending` beside the database, and adds a note about it.
    pub fn plan_log(&mut self, ending: &str, options: &GetOptions) -> GetOptions {
        let mut path = self.path.clone();
        path.as_mut_os_string().push(ending);
        self.notes.push(format!("{} is part of this database: keep the two files together", path.display()));
        GetOptions { output: Some(path), ..options.clone() }
    }
}
