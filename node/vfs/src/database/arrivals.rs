//! Pairs a database and a log that come in two requests, as from a browser or over WebDAV.
//!
//! A small log overtakes its database. Nothing in it says whose it is, so the database would take it for that of the
//! file which it replaces. A log that does not follow a database therefore belongs to the next one. This is known only
//! in memory: in doubt a log is removed, which leaves a sound database, and the log in the history.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use p2p_node_util::{lock, plain_text::composed};
use p2p_protocol::{Cid, two_way::DatabaseLog};
use tokio::time::Instant;

use super::{DatabaseLogs, database_of_log, with_ending};
use crate::{
    Fs, Result,
    tree::{TreeEdit, TreePath, WhenTaken, composed_path},
};

/// How long after a file its log may come.
const LOG_WAIT: Duration = Duration::from_secs(300);
/// How long after a log its database may come, which can be large.
const DATABASE_WAIT: Duration = Duration::from_secs(3600);
/// Files that are remembered, at about 200 bytes each. Beyond that the older half is forgotten.
const MAX_UNPAIRED: usize = 4096;

/// The files that have lately come alone, by their name and path in composed form.
#[derive(Default, Debug)]
pub(crate) struct DatabaseArrivals(Mutex<HashMap<(String, TreePath), UnpairedFile>>);

#[derive(Clone, Copy, Debug)]
struct UnpairedFile {
    until: Instant,
    /// Unknown for a file that was moved there.
    root: Option<Cid>,
}

fn key(name: &str, path: &[String]) -> (String, TreePath) {
    (composed(name).into_owned(), composed_path(path))
}

fn log_paths(database: &[String]) -> [TreePath; 2] {
    DatabaseLog::ALL.map(|log| with_ending(database, log.ending()))
}

/// Returns where an edit brings an entry, and its root if the edit has that.
fn arrival(edit: &TreeEdit) -> Option<(&TreePath, Option<Cid>)> {
    match edit {
        TreeEdit::Put { path, link, .. } => Some((path, Some(link.cid))),
        TreeEdit::Move { to, .. } => Some((to, None)),
        _ => None,
    }
}

impl DatabaseArrivals {
    /// Notes what the `edits` have brought.
    pub(crate) fn note_edits(&self, name: &str, edits: &[TreeEdit]) {
        for (path, root) in edits.iter().filter_map(arrival) {
            self.note(name, path, root);
        }
    }

    /// Notes that a file has come, and pairs it with those that wait for it.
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

    /// Returns whether the file at `path` has just come, and no log yet.
    pub(crate) fn awaits_log(&self, name: &str, path: &[String]) -> bool {
        self.unpaired(name, path).is_some()
    }

    /// Notes that the next log is not for the file at `path`.
    pub(crate) fn forget(&self, name: &str, path: &[String]) {
        lock(&self.0).remove(&key(name, path));
    }

    fn unpaired(&self, name: &str, path: &[String]) -> Option<UnpairedFile> {
        lock(&self.0).get(&key(name, path)).copied().filter(|file| file.until > Instant::now())
    }
}

impl Fs {
    /// Returns `edits` in which each database also puts the logs that have come ahead of it, so that they stay.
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

    /// Returns the edits that give the database at `path` these `logs`. It gets none that have come earlier.
    pub(crate) fn puts_of_logs(&self, name: &str, path: &[String], logs: &DatabaseLogs) -> Vec<TreeEdit> {
        for log in log_paths(path) {
            self.shared.arrivals.forget(name, &log);
        }
        logs.beside(path).map(|(path, link)| TreeEdit::Put { path, link, taken: WhenTaken::Replace }).collect()
    }
}
