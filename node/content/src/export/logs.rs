//! Writes the logs of a database beside the file that a `get` has written.

use serde::{Deserialize, Serialize};

use super::{ExportOutcome, GetOptions};

/// The logs that hold a part of one database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReferencedLogs {
    /// The CID of the database that they belong to.
    pub database: String,
    /// There is at least one.
    pub logs: Vec<ReferencedLog>,
}

/// One of them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReferencedLog {
    /// What its name has beyond the database's.
    pub ending: String,
    /// Reads it.
    pub reference: String,
}

impl ReferencedLogs {
    /// Returns the further downloads that make a `database` whole, which was written with `options`. Its notes name
    /// them.
    pub fn plan(&self, database: &mut ExportOutcome, options: &GetOptions) -> Vec<GetOptions> {
        if database.root.to_string() != self.database {
            let path = database.path.display();
            database.notes.push(format!("{path} changed in the meantime, and its log is missing: get it again"));
            return Vec::new();
        }
        let mut downloads = Vec::new();
        // The answer of a daemon must not choose another place.
        for log in self.logs.iter().filter(|log| crate::scanner::companion_endings().any(|known| known == log.ending)) {
            let mut path = database.path.clone();
            path.as_mut_os_string().push(&log.ending);
            database.notes.push(format!("{} is part of this database: keep the two files together", path.display()));
            downloads.push(GetOptions { reference: log.reference.clone(), output: Some(path), ..options.clone() });
        }
        downloads
    }
}
