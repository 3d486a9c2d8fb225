//! Pairs an SQLite database with its log when they are uploaded in separate requests, as from a browser or over WebDAV.
//!
//! A small log can arrive before its database. A log does not identify its database, so it would be removed as
//! belonging to the file that the new database replaces. A log that does not follow a database is therefore assigned to
//! the next database at that path. The pairing is kept only in memory. When in doubt the log is removed, which leaves a
//! consistent database, and the log remains in the history.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use p2p_node_util::{lock, plain_text::composed};
use p2p_protocol::{Cid, two_way::DatabaseLog};
use tokio::time::Instant;

use super::Writer;
use crate::{
    Result,
    names::database::{DatabaseLogs, database_of_log, with_ending},
    trees::{TreeEdit, TreePath, WhenTaken, composed_path},
};

/// How long a file waits for its log to arrive.
const LOG_WAIT: Duration = Duration::from_mins(5);
/// How long a log waits for its database, which may be a large upload.
const DATABASE_WAIT: Duration = Duration::from_hours(1);
/// Maximum number of unpaired files remembered, at about 200 bytes each. At the limit, the older half is evicted.
const MAX_UNPAIRED: usize = 4096;

/// Recently uploaded files that are still unpaired, keyed by name and path in composed Unicode form.
#[derive(Default, Debug)]
pub(crate) struct DatabaseArrivals(Mutex<HashMap<(String, TreePath), UnpairedFile>>);

#[derive(Clone, Copy, Debug)]
struct UnpairedFile {
    until: Instant,
    /// The file's root CID. `None` if the file arrived by a move.
    root: Option<Cid>,
}

fn key(name: &str, path: &[String]) -> (String, TreePath) {
    (composed(name).into_owned(), composed_path(path))
}

fn log_paths(database: &[String]) -> [TreePath; 2] {
    DatabaseLog::ALL.map(|log| with_ending(database, log.ending()))
}

/// Returns the path at which an edit puts an entry, and the entry's root CID if the edit specifies it.
fn arrival(edit: &TreeEdit) -> Option<(&TreePath, Option<Cid>)> {
    match edit {
        TreeEdit::Put { path, link, .. } => Some((path, Some(link.cid))),
        TreeEdit::Move { to, .. } => Some((to, None)),
        _ => None,
    }
}

impl DatabaseArrivals {
    /// Records the arrival of every entry that `edits` put or move, unless the next edit moves it on.
    pub(crate) fn note_edits(&self, name: &str, edits: &[TreeEdit]) {
        for (at, edit) in edits.iter().enumerate() {
            if let Some((path, root)) = arrival(edit)
                && !matches!(edits.get(at + 1), Some(TreeEdit::Move { from, .. }) if from == path)
            {
                self.note(name, path, root);
            }
        }
    }

    /// Records that a file has arrived, and pairs it with any database or log that is waiting for it.
    pub(crate) fn note(&self, name: &str, path: &[String], root: Option<Cid>) {
        let (partners, wait) = match database_of_log(path) {
            Some(database) => (vec![database], DATABASE_WAIT),
            None => (log_paths(path).to_vec(), LOG_WAIT),
        };
        let now = Instant::now();
        let mut unpaired = lock(&self.0);
        let waiting = partners.iter().filter_map(|partner| unpaired.remove(&key(name, partner)));
        if waiting.filter(|partner| partner.until > now).count() > 0 {
            unpaired.remove(&key(name, path));
            return;
        }
        if unpaired.len() >= MAX_UNPAIRED {
            let mut ends = Vec::from_iter(unpaired.values().map(|file| file.until));
            let median = *ends.select_nth_unstable(MAX_UNPAIRED / 2).1;
            unpaired.retain(|_, file| file.until > median);
        }
        unpaired.insert(key(name, path), UnpairedFile { until: now + wait, root });
    }

    /// Returns whether the file at `path` arrived recently and has not been paired with a log yet.
    pub(crate) fn awaits_log(&self, name: &str, path: &[String]) -> bool {
        self.unpaired(name, path).is_some()
    }

    /// Forgets the file at `path`, so that the next log is not paired with it.
    pub(crate) fn forget(&self, name: &str, path: &[String]) {
        lock(&self.0).remove(&key(name, path));
    }

    fn unpaired(&self, name: &str, path: &[String]) -> Option<UnpairedFile> {
        lock(&self.0).get(&key(name, path)).copied().filter(|file| file.until > Instant::now())
    }
}

impl Writer {
    pub(crate) fn database_arrivals(&self) -> &DatabaseArrivals {
        &self.shared.arrivals
    }

    /// Returns `edits` plus a put for each log that arrived before its database, so that replacing the database does
    /// not remove that log.
    pub(crate) async fn with_early_logs(&self, name: &str, edits: &[TreeEdit]) -> Result<Vec<TreeEdit>> {
        let mut extended = Vec::new();
        for edit in edits {
            for path in arrival(edit).map(|(database, _)| log_paths(database)).into_iter().flatten() {
                let Some(early) = self.shared.arrivals.unpaired(name, &path) else { continue };
                let link = self.view(name).await?.file_at(&path).await?;
                let is_named = edits.iter().flat_map(TreeEdit::paths).any(|other| *other == path);
                if let Some(link) = link.filter(|link| !is_named && early.root.is_none_or(|root| root == link.cid)) {
                    extended.push(TreeEdit::Put { path, link, taken: WhenTaken::Replace });
                }
            }
            extended.push(edit.clone());
        }
        Ok(extended)
    }

    /// Returns the edits that put `logs` beside the database at `path`. Logs that arrived earlier are no longer paired
    /// with it.
    pub(crate) fn puts_of_logs(&self, name: &str, path: &[String], logs: &DatabaseLogs) -> Vec<TreeEdit> {
        for log in log_paths(path) {
            self.shared.arrivals.forget(name, &log);
        }
        logs.beside(path).map(|(path, link)| TreeEdit::Put { path, link, taken: WhenTaken::Replace }).collect()
    }
}
