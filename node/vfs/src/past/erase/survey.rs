//! Finds out what erasing some entries would free, and which other files have the same content or may have some of it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_cluster::{copies::fetch::FetchJob, names::catalogue::trash_tree_name};
use p2p_node_content::scanner::edited_files;
use p2p_protocol::{
    Cid,
    catalogue::Publication,
    dag::ChildLink,
    two_way::{ContentId, copy_name::may_be_shortened_from},
};
use tokio::task::coop::consume_budget;

use super::{find::TaintedVersion, paths::uncopied_name, trace::entries_below};
use crate::{
    Fs, Past, Result,
    past::{moves::CONCURRENT_READS, usage::ChunkTally},
    tree::{DraftNodes, TreePath, join_path},
    two_way::{DescribedLink, describe_root},
};

/// Maximum number of entries that are examined, which takes a few seconds.
const MAX_EXAMINED: usize = 100_000;

/// An upper bound on what a root adds to the bytes of a file of one chunk, for its framing, mode, time and encryption.
const MAX_ROOT_OVERHEAD: u64 = 256;

/// What else has the content of the erased files.
#[derive(Clone, Default, Debug)]
pub struct ContentSurvey {
    /// The bytes per copy that the erased entries use, and no file with the same content does.
    pub bytes: u64,
    /// References to the current files that have the same content as an erased file.
    pub twins: Vec<String>,
    /// References to the other paths that have had that content, or may hold a draft of it. They are not erased,
    /// because they may be unrelated files.
    pub related: BTreeSet<String>,
    /// Whether some folders could not be searched.
    pub is_incomplete: bool,
}

/// What the survey looks for.
#[derive(Default)]
struct ErasedFiles {
    /// The contents of the files that are not empty.
    ids: HashSet<ContentId>,
    /// The sizes of those files.
    sizes: BTreeSet<u64>,
    /// The names of the erased entries, by their directory.
    names: HashMap<TreePath, BTreeSet<String>>,
}

impl ErasedFiles {
    /// Returns whether the entry is large enough to be, or to contain, one of the files.
    fn may_be_in(&self, link: &ChildLink) -> bool {
        self.sizes.first().is_some_and(|smallest| link.tsize >= *smallest)
    }

    /// Returns whether the entry `name` of `directory` is named like an editor's copy of an erased file, or like a
    /// conflict copy whose name was too long to keep whole.
    fn has_namesake(&self, directory: &[String], name: &str) -> bool {
        let Some(erased) = self.names.get(directory) else { return false };
        let is_shortened = |original: String| erased.iter().any(|file| may_be_shortened_from(name, &original, file));
        edited_files(name).any(|file| erased.contains(file)) || uncopied_name(name).is_some_and(is_shortened)
    }
}

/// A version, snapshot or trash tree that is searched.
struct SearchedTree<'a> {
    name: String,
    nodes: DraftNodes<FetchJob>,
    top: ChildLink,
    /// The number of components above the folder's own paths. A trash tree has its batches there.
    depth: usize,
    erased: HashSet<&'a TreePath>,
}

impl<'a> SearchedTree<'a> {
    /// Returns `None` if this machine lacks the tree's key.
    fn open(fs: &Fs, name: String, kept: &Publication, tainted: &'a [TaintedVersion]) -> Option<Self> {
        let tree = fs.open_content(kept.clone()).ok()?;
        let own = tainted.iter().filter(|version| version.kept.version_key() == kept.version_key());
        Some(Self {
            depth: usize::from(kept.name == Some(trash_tree_name(&name))),
            name,
            nodes: fs.nodes(&tree),
            top: ChildLink { cid: tree.root(), tsize: kept.size },
            erased: own.flat_map(|version| &version.entries).map(|entry| &entry.place).collect(),
        })
    }
}

/// An entry of a searched tree.
struct SearchedEntry<'a> {
    tree: &'a SearchedTree<'a>,
    place: TreePath,
    link: ChildLink,
}

impl<'a> SearchedEntry<'a> {
    fn path(&self) -> &[String] {
        self.place.get(self.tree.depth..).unwrap_or_default()
    }

    fn reference(&self) -> String {
        join_path(&self.tree.name, self.path())
    }

    /// Returns whether the store's index shows that the entry's root is all of it. That is much cheaper than a read,
    /// and true of most files. A link alone does not tell a file from a directory.
    fn is_one_chunk(&self, fs: &Fs) -> Result<bool> {
        let root = fs.deps.store.lookup(&self.link.cid.hash)?;
        // The size of the top directory counts only the files' bytes.
        Ok(!self.place.is_empty() && root.is_some_and(|root| u64::from(root.length) == self.link.tsize))
    }

    /// Returns whether the entry has the content of one of the `files`, and the entries inside it.
    async fn examine(&self, fs: &Fs, files: &ErasedFiles) -> Result<(bool, BTreeMap<String, ChildLink>)> {
        consume_budget().await;
        let tsize = self.link.tsize;
        let has_size = files.sizes.range(tsize.saturating_sub(MAX_ROOT_OVERHEAD)..=tsize).next().is_some();
        if !has_size && self.is_one_chunk(fs)? {
            return Ok((false, BTreeMap::new()));
        }
        Ok(match describe_root(&self.tree.nodes, self.link).await? {
            DescribedLink::Entry(file) => (files.ids.contains(&file.id), BTreeMap::new()),
            DescribedLink::Directory(_) => (false, self.tree.nodes.entries(self.link.cid).await?.unwrap_or_default()),
        })
    }

    fn child(&self, name: String, link: ChildLink) -> Self {
        Self { tree: self.tree, place: [&self.place[..], &[name]].concat(), link }
    }
}

struct TwinSearch<'a> {
    fs: &'a Fs,
    files: &'a ErasedFiles,
    /// The entries that were examined, by folder, parent and name. Versions share most of them.
    seen: HashMap<(&'a str, TreePath), HashSet<(String, Cid)>>,
    budget: usize,
    namesakes: BTreeSet<String>,
    is_incomplete: bool,
}

impl<'a> TwinSearch<'a> {
    /// Returns the entries of `trees` that have the content of an erased file. All trees are read together, one level
    /// at a time, so the number of round trips does not grow with the number of versions.
    async fn twins_in(&mut self, trees: &'a [SearchedTree<'a>]) -> Vec<SearchedEntry<'a>> {
        let Self { fs, files, .. } = *self;
        let mut twins = Vec::new();
        let mut level =
            Vec::from_iter(trees.iter().map(|tree| SearchedEntry { tree, place: Vec::new(), link: tree.top }));
        level.retain(|top| files.may_be_in(&top.link));
        while !level.is_empty() {
            let examine = |entry: SearchedEntry<'a>| async move { (entry.examine(fs, files).await, entry) };
            let reads = Vec::from_iter(std::mem::take(&mut level).into_iter().map(examine));
            let mut examined = stream::iter(reads).buffered(CONCURRENT_READS);
            while let Some((outcome, entry)) = examined.next().await {
                match outcome {
                    Ok((true, _)) => twins.push(entry),
                    Ok((false, inside)) => level.extend(self.worth_examining(&entry, inside)),
                    Err(_) => self.is_incomplete = true,
                }
            }
        }
        twins
    }

    fn worth_examining(
        &mut self,
        parent: &SearchedEntry<'a>,
        inside: BTreeMap<String, ChildLink>,
    ) -> Vec<SearchedEntry<'a>> {
        let mut wanted = Vec::new();
        for (name, link) in inside {
            let is_namesake = self.files.has_namesake(parent.path(), &name);
            if !is_namesake && !self.files.may_be_in(&link) {
                continue;
            }
            let entry = parent.child(name.clone(), link);
            if parent.tree.erased.contains(&entry.place) {
                continue;
            }
            if is_namesake {
                self.namesakes.insert(entry.reference());
            }
            if self.budget == 0 {
                self.is_incomplete = true;
            } else if self.seen.entry((&parent.tree.name, parent.place.clone())).or_default().insert((name, link.cid)) {
                self.budget -= 1;
                wanted.push(entry);
            }
        }
        wanted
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
            for (name, directory) in version.entries.iter().filter_map(|entry| entry.path.split_last()) {
                files.names.entry(directory.to_vec()).or_default().insert(name.clone());
            }
            let links = Vec::from_iter(version.entries.iter().map(|of| of.link).filter(|of| !seen.contains(&of.cid)));
            for link in &links {
                let below = entries_below(&nodes, (Vec::new(), *link), |link| seen.contains(&link.cid)).await;
                for (_, link) in below.unwrap_or_default().into_iter().filter(|(_, link)| seen.insert(link.cid)) {
                    if let Ok(DescribedLink::Entry(file)) = describe_root(&nodes, link).await
                        && file.size > 0
                    {
                        files.ids.insert(file.id);
                        files.sizes.insert(file.size);
                    }
                }
            }
            erased.push((nodes, links));
        }

        let (present, earlier) = self.trees_to_search(current, tainted).await?;
        let mut search = TwinSearch {
            fs: self.fs,
            files: &files,
            seen: HashMap::new(),
            budget: MAX_EXAMINED,
            namesakes: BTreeSet::new(),
            is_incomplete: false,
        };
        let twins = search.twins_in(&present).await;
        let former_twins = search.twins_in(&earlier).await;
        let mut survey = ContentSurvey {
            bytes: 0,
            twins: twins.iter().map(SearchedEntry::reference).collect(),
            related: search.namesakes,
            is_incomplete: search.is_incomplete,
        };
        survey.twins.sort();
        survey.related.extend(former_twins.iter().map(SearchedEntry::reference));
        for twin in &survey.twins {
            survey.related.remove(twin);
        }

        // Lost chunks use no space, so a failure to count them is ignored.
        let tally = ChunkTally::default();
        let mut counted = HashSet::new();
        for twin in twins.iter().chain(&former_twins).filter(|twin| counted.insert((&twin.tree.name, twin.link.cid))) {
            let _kept_bytes = tally.add_links(&twin.tree.nodes, vec![twin.link]).await;
        }
        for (nodes, links) in erased {
            survey.bytes += tally.add_links(&nodes, links).await.unwrap_or(0);
        }
        Ok(survey)
    }

    /// Returns the current versions of all folders, and then everything else that keeps their content. The folder of
    /// `current` comes first, because the search may not reach the others.
    async fn trees_to_search<'a>(
        &self,
        current: &Publication,
        tainted: &'a [TaintedVersion],
    ) -> Result<(Vec<SearchedTree<'a>>, Vec<SearchedTree<'a>>)> {
        let mut folders: Vec<Publication> = self.fs.names().await.try_collect().await?;
        folders.retain(|folder| self.fs.may_change(folder));
        folders.sort_by_key(|folder| folder.name != current.name);
        let mut present = Vec::new();
        for folder in &folders {
            let name = folder.name.clone().unwrap_or_else(|| folder.root.to_string());
            present.extend(SearchedTree::open(self.fs, name, folder, tainted));
        }

        folders.extend(self.fs.trashed().await.iter().map(|line| line.current().clone()));
        let mut earlier = Vec::new();
        for name in folders.iter().filter_map(|folder| folder.name.as_ref()) {
            let kept = self.keepers_of(name);
            earlier.extend(kept.iter().filter_map(|kept| SearchedTree::open(self.fs, name.clone(), kept, tainted)));
        }
        Ok((present, earlier))
    }
}
