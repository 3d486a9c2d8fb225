//! Keeps the mode of a private or executable file when a program saves it by renames. WebDAV cannot give a mode to the
//! new file.

use std::time::Duration;

use p2p_node_util::recent::RecentValues;
use p2p_node_vfs::StagedFile;
use tokio::time::Instant;

use super::{DavCall, HttpResult, split_name};

/// How long a path keeps the mode of a file that was moved away from it. The new content is uploaded in this time, or
/// its upload begins.
const SAVE_TIME: Duration = Duration::from_hours(1);

/// The notable modes of the files that were last moved away, by their former paths.
pub(super) type VacatedModes = RecentValues<Vec<String>, (u32, Instant), 4096>;

impl DavCall {
    /// Returns the private or executable mode of the file at `path`, or of the file that was just moved away from
    /// there.
    pub(super) async fn notable_mode_at(&self, path: &[String]) -> HttpResult<Option<u32>> {
        if self.lookup(path).await?.is_none() {
            let vacated = self.vacated_modes.get(&path.to_vec());
            return Ok(vacated.filter(|(_, since)| since.elapsed() < SAVE_TIME).map(|(mode, _)| mode));
        }
        let (name, inside) = split_name(path)?;
        Ok(self.fs().writer().view(name).await?.notable_mode_at(inside).await?)
    }

    /// Remembers the mode of the file at the request's path, which is about to be moved.
    pub(super) async fn note_vacated(&self) -> HttpResult<()> {
        if let Some(mode) = self.notable_mode_at(&self.path).await? {
            self.vacated_modes.insert(self.path.clone(), (mode, Instant::now()));
        }
        Ok(())
    }

    /// Stages the file at the request's path with the mode of the file at `to`, which it is about to replace.
    pub(super) async fn with_mode_of(&self, to: &[String]) -> HttpResult<Option<StagedFile>> {
        let Some(mode) = self.notable_mode_at(to).await? else { return Ok(None) };
        let (source, from) = split_name(&self.path)?;
        let view = self.fs().writer().view(source).await?;
        Ok(self.begin(to).await?.with_mode(&view, from, Some(mode)).await?)
    }
}
