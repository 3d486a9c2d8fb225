//! Maps inodes to paths on the drive. `NAME/.versions/DATE` maps to the reference `NAME@DATE`.
//!
//! Dates are parsed and formatted in the mount process, because the daemon may run in another time zone.

use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};
use p2p_node_content::inspect::Moment;
use p2p_node_vfs::drive::DrivePath;

use super::{MountedTree, turns::MountPlace};
use crate::{MountFaultKind, Result};

/// The hidden directory at the top of each stored folder that lists its versions.
pub(super) const VERSIONS: &str = ".versions";

/// Converts the name of an entry of [`VERSIONS`] to the version part of a reference, which follows the `@`.
fn version_of(name: &str) -> Result<String> {
    match Moment::parse_past(name, &ZonedDateTime::now()) {
        Ok(moment) => Ok(moment.end_with_offset()),
        Err(_) if name == "latest" || name.trim_start_matches('v').parse::<u64>().is_ok() => Ok(name.to_owned()),
        Err(_) => Err(MountFaultKind::NotFound.into()),
    }
}

/// Returns the name of the entry of [`VERSIONS`] that denotes the last version saved in the given Unix second.
pub(super) fn version_name(seconds: i64) -> Option<String> {
    Some(TimeZone::system().to_datetime(Timestamp::from_second(seconds).ok()?).to_string())
}

impl MountedTree {
    /// Returns the path on the drive for `place`. [`VERSIONS`] itself maps to the current version, so that it has
    /// attributes and is read-only.
    pub(super) fn path(&self, place: MountPlace) -> Result<DrivePath> {
        let state = self.state();
        let (id, mut steps) = match place {
            MountPlace::Inode(id) => (id, Vec::new()),
            MountPlace::Entry(parent, name) => (parent, vec![(name, false)]),
        };
        for id in state.inodes.ancestry(id) {
            let inode = state.inodes.get(id)?;
            steps.push((&inode.name, inode.lists_versions));
        }
        let mut at = self.root.clone();
        while let Some((name, lists_versions)) = steps.pop() {
            if !lists_versions {
                at.path.push(name.to_owned());
                continue;
            }
            let top = at.path.pop().filter(|_| at.path.is_empty()).ok_or(MountFaultKind::Stale)?;
            at.version = Some(match steps.pop() {
                Some((date, _)) => format!("{top}@{}", version_of(date)?),
                None => top,
            });
        }
        Ok(at)
    }
}
