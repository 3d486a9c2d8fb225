//! Finds out what erasing some entries would free, and which other files have the same content.

use std::collections::HashSet;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{catalogue::Publication, dag::ChildLink, two_way::ContentId};

use super::{find::TaintedVersion, trace::entries_below};
use crate::{
    Past, Result,
    past::{moves::CONCURRENT_READS, usage::ChunkTally},
    tree::{DraftNodes, TreePath, join_path},
    two_way::{DescribedLink, describe_root},
};

/// Maximum number of entries that are examined, which takes a few seconds.
const MAX_EXAMINED: usize = 100_000;

/// What else has the content of the erased files.
#[derive(Clone, Default, Debug)]
pub struct ContentSurvey {
    /// The bytes per copy that the erased entries use, and the `twins` do not.
    pub bytes: u64,
    /// References to the current files that have the same content as an erased file.
    pub twins: Vec<String>,
    /// Whether some folders could not be searched for twins.
    pub is_incomplete: bool,
}

/// The erased files that are not empty.
#[derive(Default)]
struct ErasedFiles {
    ids: HashSet<ContentId>,
    /// The size of the smallest file.
    smallest: Option<u64>,
}

impl ErasedFiles {
    /// Returns whether the entry is large enough to be, or to contain, one of the files.
    fn may_be_in(&self, link: &ChildLink) -> bool {
        self.smallest.is_some_and(|smallest| link.tsize >= smallest)
    }
}

impl Past<'_> {
    /// Surveys the `tainted` versions of the folder whose current version is `current`.
    pub(super) async fn survey(&self, current: &Publication, tainted: &[TaintedVersion]) -> Result<ContentSurvey> {
        let mut files = ErasedFiles::default();
        let mut seen = HashSet::new();
        let mut erased = Vec::new();
        for version in tainted {
            let nodes = self.fs.nodes(&self.fs.open_version(version.kept.clone())?);
            let links = Vec::from_iter(version.entries.iter().map(|of| of.link).filter(|of| !seen.contains(&of.cid)));
            for link in &links {
                let below = entries_below(&nodes, (Vec::new(), *link), |link| seen.contains(&link.cid)).await;
                for (_, link) in below.unwrap_or_default().into_iter().filter(|(_, link)| seen.insert(link.cid)) {
                    if let Ok(DescribedLink::Entry(file)) = describe_root(&nodes, link).await
                        && file.size > 0
                    {
                        files.ids.insert(file.id);
                        files.smallest = Some(files.smallest.map_or(file.size, |other| other.min(file.size)));
                    }
                }
            }
            erased.push((nodes, links));
        }

        let mut survey = ContentSurvey::default();
        let tally = ChunkTally::default();
        let mut budget = MAX_EXAMINED;
        let mut folders: Vec<Publication> = self.fs.names().await.try_collect().await?;
        folders.retain(|folder| self.fs.may_change(folder));
        folders.sort_by_key(|folder| folder.name != current.name);
        for folder in folders {
            let Ok(tree) = self.fs.open_content(folder.clone()) else { continue };
            let own = tainted.iter().filter(|version| version.kept.version_key() == folder.version_key());
            let own = HashSet::from_iter(own.flat_map(|version| &version.entries).map(|entry| &entry.path));
            let nodes = self.fs.nodes(&tree);
            let top = ChildLink { cid: tree.root(), tsize: folder.size };
            let Ok(twins) = twins_in(&nodes, top, &files, &own, &mut budget).await else {
                survey.is_incomplete = true;
                continue;
            };
            let name = folder.name.clone().unwrap_or_else(|| folder.root.to_string());
            survey.twins.extend(twins.iter().map(|(path, _)| join_path(&name, path)));
            tally.add_links(&nodes, twins.into_iter().map(|(_, link)| link).collect()).await?;
        }
        survey.is_incomplete |= budget == 0;
        for (nodes, links) in erased {
            // Lost chunks use no space.
            survey.bytes += tally.add_links(&nodes, links).await.unwrap_or(0);
        }
        Ok(survey)
    }
}

/// Returns the entries at or below `top` that have the content of one of the `files`, except at the `erased` paths.
async fn twins_in(
    nodes: &DraftNodes<FetchJob>,
    top: ChildLink,
    files: &ErasedFiles,
    erased: &HashSet<&TreePath>,
    budget: &mut usize,
) -> Result<Vec<(TreePath, ChildLink)>> {
    let mut twins = Vec::new();
    let mut level = vec![(TreePath::new(), top)];
    while !level.is_empty() {
        level.retain(|(path, link)| files.may_be_in(link) && !erased.contains(path));
        level.truncate(*budget);
        *budget -= level.len();
        let examine = |(path, link): (TreePath, ChildLink)| async move {
            let (is_twin, inside) = match describe_root(nodes, link).await? {
                DescribedLink::Entry(file) => (files.ids.contains(&file.id), None),
                DescribedLink::Directory(_) => (false, nodes.entries(link.cid).await?),
            };
            Result::<_>::Ok((path, link, is_twin, inside.unwrap_or_default()))
        };
        let mut examined = stream::iter(std::mem::take(&mut level)).map(examine).buffered(CONCURRENT_READS);
        while let Some((path, link, is_twin, inside)) = examined.try_next().await? {
            level.extend(inside.into_iter().map(|(name, link)| ([&path[..], &[name]].concat(), link)));
            twins.extend(is_twin.then_some((path, link)));
        }
    }
    Ok(twins)
}
