//! Names and recognises "conflicted copy" files. A Nextcloud client uploads one when its edit loses a conflict, the
//! mount saves one outside two-way folders, and WebDAV keeps one of a file that a device replaces unseen.
//!
//! They are stored as ordinary files.

use std::collections::BTreeMap;

use p2p_node_cluster::names::catalogue::local_date_time;
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::{ContentKind, Publication},
    two_way::copy_name::{label_in_name, name_with_note, parse_copy_name, split_extension},
};

use super::{ConflictCopy, FileConflict};
use crate::{
    Result,
    error::FsError,
    features::Features,
    trees::{TreePath, join_path},
};

const MARK: &str = " (conflicted copy ";
/// The format of the timestamp in the file name. Each `0` stands for a digit.
const TIME_PATTERN: &str = "0000-00-00 000000";
/// Maximum number of conflicted copies listed for one name.
const MAX_LISTED: usize = 1000;

/// The parts of a file name such as `essay (conflicted copy Ben 2026-05-03 101500).odt`.
pub(crate) struct ConflictedCopy<'a> {
    pub(crate) original: String,
    pub(crate) device: &'a str,
}

impl<'a> ConflictedCopy<'a> {
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        let (stem, rest) = name.rsplit_once(MARK)?;
        // The client replaces parentheses in a device's name, so the first `)` ends the marker.
        let (inside, extension) = rest.split_once(')')?;
        let (device, time) = inside.split_at_checked(inside.len().checked_sub(TIME_PATTERN.len())?)?;
        let device = if device.is_empty() { "a device" } else { device.trim() };
        let is_copy = !stem.is_empty() && time.replace(|c: char| c.is_ascii_digit(), "0") == TIME_PATTERN;
        is_copy.then(|| Self { original: [stem, extension].concat(), device })
    }
}

/// Returns the name for the conflicted copy of `name` that `machine` saves at a Unix time.
pub(crate) fn copy_name(name: &str, machine: &str, seconds: u64) -> String {
    let time = local_date_time(seconds.saturating_mul(1000));
    let machine = label_in_name(machine).replace(['(', ')'], "_");
    let note =
        format!("conflicted copy {machine} {} {:02}{:02}{:02}", time.date(), time.hour(), time.minute(), time.second());
    name_with_note(split_extension(name), &note, 1, false)
}

/// Returns the original file name if `name` is a conflicted copy, and otherwise `name` itself.
pub fn original_name(name: &str) -> String {
    ConflictedCopy::parse(name).map_or_else(|| name.to_owned(), |copy| copy.original)
}

/// Returns the name that a file of a two-way folder competes for, and the machine that its own name gives, if any. A
/// conflict copy that was restored or edited is stored under the name that it was shown with. It stays in conflict as
/// long as the other side `exists`.
pub(crate) fn contested_name(stored: &str, exists: impl Fn(&str) -> bool) -> (String, Option<&str>) {
    match parse_copy_name(stored) {
        Some((original, machine)) if exists(&original) => (original, Some(machine)),
        _ => (original_name(stored), None),
    }
}

impl Features {
    /// Returns whether the file at `path` in `name` has a conflicted copy with this [`content`](Self::content_id).
    ///
    /// # Errors
    /// Fails if the file's directory or one of its copies cannot be read.
    #[boxed]
    pub async fn has_conflicted_copy(&self, name: &str, path: &[String], content: &p2p_protocol::Cid) -> Result<bool> {
        let view = self.writer().view(name).await?;
        let (file, above) = path.split_last().ok_or(FsError::AtTop)?;
        for (other, link) in view.links(above).await? {
            if ConflictedCopy::parse(&other).is_some_and(|copy| copy.original == *file)
                && self.names().content_id(&view.describe(other, link).await?).await? == *content
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns a free path for a conflicted copy of the file at `path` in `name`, which has the Unix time `modified`.
    /// The copy is named after `device`, or else after the machine that last changed the file.
    ///
    /// # Errors
    /// Fails if the file's directory cannot be read.
    #[boxed]
    pub async fn place_for_replaced(
        &self,
        name: &str,
        path: &[String],
        device: Option<String>,
        modified: i64,
    ) -> Result<TreePath> {
        let view = self.writer().view(name).await?;
        let writer = match device {
            Some(device) => device,
            None => self.last_writer(&view.tree().head, path).await,
        };
        let (file, above) = path.split_last().ok_or(FsError::AtTop)?;
        let mut seconds = modified.clamp(0, u32::MAX.into()).cast_unsigned();
        loop {
            let copy = [above, &[copy_name(file, &writer, seconds)]].concat();
            if view.link(&copy).await?.is_none() {
                return Ok(copy);
            }
            seconds += 1;
        }
    }

    /// Returns the name of the machine that last changed `path` in a `version` that has no two-way state.
    pub(crate) async fn last_writer(&self, version: &Publication, path: &[String]) -> String {
        let reference = join_path(version.name.as_deref().unwrap_or_default(), path);
        let changes = self.history().path_history(&reference).await.unwrap_or_default();
        let last = changes.iter().map(|change| &change.version).find(|of| of.version <= version.version);
        self.names().machine_name(&last.unwrap_or(version).publisher)
    }

    /// Finds the conflicted copies in a version that has no two-way state. The search reads each directory only once
    /// while the node runs.
    pub(crate) async fn conflicted_copies(&self, version: &Publication) -> Result<BTreeMap<TreePath, FileConflict>> {
        let view = self.names().view_of(version)?;
        let top = self.resolve(&self.names().exact_reference(version), false).await?;
        let mut conflicts = BTreeMap::new();
        for (found, _) in self.find_in(&top, "", MARK.trim(), MAX_LISTED).await.found {
            let path = TreePath::from_iter(found.split('/').skip(1).map(str::to_owned));
            let Some(file) = view.lookup(&path).await?.filter(|entry| entry.kind == ContentKind::File) else {
                continue;
            };
            let Some(ConflictedCopy { original, device }) = ConflictedCopy::parse(&file.name) else { continue };
            let original = [&path[..path.len() - 1], &[original]].concat();
            let label = match view.link(&original).await? {
                Some(_) => Some(self.last_writer(version, &original).await),
                None => None,
            };
            let new =
                FileConflict { name: view.tree().name.clone(), path: original.clone(), label, copies: Vec::new() };
            let copy = ConflictCopy { path, label: device.to_owned(), seconds: file.modified.try_into().unwrap_or(0) };
            conflicts.entry(original).or_insert(new).copies.push(copy);
        }
        Ok(conflicts)
    }
}
