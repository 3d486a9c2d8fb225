//! Lists and resolves conflicts between files.

pub(crate) mod nextcloud;
pub(crate) mod resolve;

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::WriterKind,
    two_way::{Dot, StateLayout},
};

use super::Features;
use crate::{Result, names::conflicted_copy::contested_name, trees::TreePath, writer::two_way::TwoWayWishes};

/// A file that was changed on several machines.
#[derive(Clone, Debug)]
pub struct FileConflict {
    /// The name that it is in.
    pub name: String,
    /// Its path there.
    pub path: TreePath,
    /// The machine whose content kept that path, if any.
    pub label: Option<String>,
    /// The conflicting contents that were given other paths.
    pub copies: Vec<ConflictCopy>,
}

/// One side of a conflict.
#[derive(Clone, Debug)]
pub struct ConflictCopy {
    /// The path at which the copy appears.
    pub path: TreePath,
    /// The machine that wrote it.
    pub label: String,
    /// When it was written, in Unix seconds.
    pub seconds: u64,
}

impl Features {
    /// Returns the conflicts at or below a reference, or in all names, sorted by path.
    ///
    /// # Errors
    /// Fails if the name is unknown, or a state cannot be read.
    #[boxed]
    pub async fn conflicts(&self, reference: Option<&str>) -> Result<Vec<FileConflict>> {
        let (versions, below) = match reference {
            Some(reference) => {
                self.writer().prepare_read(reference, false).await?;
                let (version, path) =
                    self.names().find_after_catalogue_sync(reference, || self.names().find_version(reference)).await?;
                (vec![version], crate::trees::composed_path(&path))
            }
            None => (self.writer().list_names().await.try_collect().await?, Vec::new()),
        };
        // The two-way state of a name merges all its timelines, so a login must be able to see each.
        let sees_all = |name: &str| self.names().named(name).active().all(|line| self.names().may_see(line.current()));
        let mut by_name = BTreeMap::from_iter(versions.into_iter().filter_map(|it| Some((it.name.clone()?, it))));
        by_name.retain(|name, _| !self.names().is_limited() || sees_all(name));
        let mut conflicts = Vec::new();
        for (name, version) in by_name {
            let found = if self.writer().two_way_versions(&name).is_some() {
                let layout = self.writer().two_way(&name).snapshot(&TwoWayWishes::default()).await?.layout;
                self.deps.blocking.run(move || conflicts_in(&name, &layout)).await?
            } else if version.writer_kind() == Some(WriterKind::Drive) {
                // Ignore errors: one folder on an offline machine must not hide the conflicts in other folders.
                self.conflicted_copies(&version).await.unwrap_or_default()
            } else {
                continue;
            };
            let is_asked = |conflict: &FileConflict| {
                conflict.path.starts_with(&below) || conflict.copies.iter().any(|copy| copy.path == below)
            };
            conflicts.extend(found.into_values().filter(is_asked));
        }
        Ok(conflicts)
    }
}

fn conflicts_in(name: &str, layout: &StateLayout) -> BTreeMap<TreePath, FileConflict> {
    let label = |dot: Dot| layout.state.seen.label(dot.writer).to_owned();
    let mut conflicts = BTreeMap::new();
    for (number, directory) in layout.directories.iter().enumerate() {
        let path = |name: &str| [layout.path(number), vec![name.to_owned()]].concat();
        let files = layout.files(number);
        for (shown, file) in &files {
            let entry = file.entry();
            let (original, machine) = contested_name(&entry.name, |name| files.contains_key(name));
            if *shown == original {
                continue;
            }
            let holder = match directory.children.get(&original) {
                Some(child) => layout.directories[*child].heads().next().map(|head| head.place.dot),
                None => files.get(&original).map(|file| file.entry().dot),
            };
            let path_of_file = path(&original);
            let conflict = conflicts.entry(path_of_file.clone()).or_insert_with(|| FileConflict {
                name: name.to_owned(),
                path: path_of_file,
                label: holder.map(label),
                copies: Vec::new(),
            });
            let label = machine.map_or_else(|| label(entry.dot), str::to_owned);
            let copy = ConflictCopy { path: path(shown), label, seconds: entry.time.seconds };
            conflict.copies.push(copy);
        }
    }
    conflicts
}
