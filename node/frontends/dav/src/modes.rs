//! Keeps the mode of a private or executable file when a program saves it by renames. WebDAV cannot give a mode to the
//! new file.

use std::time::Duration;

use p2p_node_util::recent::RecentValues;
use p2p_node_vfs::{FsEntry, StagedFile};
use p2p_protocol::{catalogue::ContentKind, dag::notable_mode};
use tokio::time::Instant;

use super::{DavCall, HttpResult, split_name};

/// How long a path keeps the mode of a file that was moved away from it. The new content is uploaded in this time, or
/// its upload begins.
const SAVE_TIME: Duration = Duration::from_secs(3600);

/// The notable modes of the files that were last moved away, by their former paths.
pub(super) type VacatedModes = RecentValues<Vec<String>, (u32, Instant), 4096>;

impl DavCall {
    /// Returns the private or executable mode of the file at `path`, or of the file that was just moved away from
    /// there.
    pub(super) async fn notable_mode_at(&self, path: &[String]) -> HttpResult<Option<u32>> {
        let Some(mut entry) = self.lookup(path).await? else {
            let vacated = self.vacated_modes.get(&path.to_vec());
            return Ok(vacated.filter(|(_, since)| since.elapsed() < SAVE_TIME).map(|(mode, _)| mode));
        };
        if entry.kind != ContentKind::File {
            return Ok(None);
        }
        let (name, inside) = split_name(path)?;
        self.fs().view(name).await?.note_mode(inside, &mut entry).await;
        Ok(entry.annotation.metadata.mode.and_then(|mode| notable_mode(mode, false)))
    }

    /// Remembers the mode of the file at the request's path, which is about to be moved.
    pub(super) async fn note_vacated(&self) -> HttpResult<()> {
        if let Some(mode) = self.notable_mode_at(&self.path).await? {
            self.vacated_modes.insert(self.path.clone(), (mode, Instant::now()));
        }
        Ok(())
    }

    /// Stages the file `new` of the request's path with the mode of the file at `to`, which it is about to replace.
    pub(super) async fn with_mode_of(&self, to: &[String], new: &FsEntry) -> HttpResult<Option<StagedFile>> {
        if new.kind != ContentKind::File || new.annotation.metadata.mode.is_some() {
            return Ok(None);
        }
        let Some(mode) = self.notable_mode_at(to).await? else { return Ok(None) };
        // A second put would separate a database from its logs.
        let (source, from) = split_name(&self.path)?;
        if self.fs().view(source).await?.logs_of(from).await?.beside(from).next().is_some() {
            return Ok(None);
        }
        let mut annotation = new.annotation.clone();
        annotation.metadata.mode = Some(mode);
        Ok(Some(self.begin(to).await?.annotate(new, &annotation).await?))
    }
}
