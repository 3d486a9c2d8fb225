//! Finds out what erasing some entries would free, and which other files have the same content or may have some of it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
};

use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::scanner::edited_files;
use p2p_protocol::{
    Cid,
    catalogue::Publication,
    dag::ChildLink,
    seal::ContentKey,
    two_way::{ContentId, copy_name::may_be_shortened_from},
};
use tokio::task::coop::consume_budget;

use super::{Erasing, find::TaintedVersion, trace::entries_below};
use crate::{
    Result,
    features::Features,
    history::{
        CONCURRENT_VERSIONS,
        erased_paths::{EntryMark, uncopied_name},
        moves::CONCURRENT_READS,
        usage::ChunkTally,
    },
    names::opening::EditableTree,
    trees::{DraftNodes, TreePath, join_path},
    writer::two_way::{DescribedLink, describe_root},
};

/// Maximum number of entries that are examined, which takes a few seconds.
const MAX_EXAMINED: usize = 100_000;

/// An upper bound on what a root adds to the bytes of a file of one chunk, for its framing, mode, time and encryption.
pub(super) const MAX_ROOT_OVERHEAD: u64 = 256;

/// Maximum number of erased files of one size with which a file under another key is compared.
const MAX_COMPARED: usize = 8;

/// Maximum number of erased contents that backups are searched for. Each lengthens the request by 16 bytes.
pub(super) const MAX_MARKED: usize = 16;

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
    /// Whether some folders could not be searched, or some erased content could not be read and so not be searched for.
    pub is_incomplete: bool,
    /// The marks by which backups recognise the erased content under other names.
    pub(super) marks: Vec<EntryMark>,
}

struct ErasedFile {
    nodes: DraftNodes<FetchJob>,
    key: Option<ContentKey>,
    root: Cid,
    /// The number of a version that has it.
    number: u64,
}

/// What an entry has to do with the erased files.
enum Resemblance<'a> {
    /// It is a file with the content of one of them.
    Twin,
    /// It is a file under another key that has the size and the start of one of them, or could not be compared.
    Likely,
    /// It is another file, or a directory with these entries.
    Other(Vec<SearchedEntry<'a>>),
}

/// What the survey looks for.
#[derive(Default)]
struct ErasedFiles {
    /// The contents of the files that are not empty.
    ids: HashSet<ContentId>,
    /// Those files by their size.
    sizes: BTreeMap<u64, Vec<ErasedFile>>,
    /// The paths of the erased entries, by their folder.
    paths: HashMap<String, BTreeSet<TreePath>>,
}

impl ErasedFiles {
    /// Returns whether the entry is large enough to be, or to contain, one of the files.
    fn may_be_in(&self, link: &ChildLink) -> bool {
        self.sizes.keys().next().is_some_and(|smallest| link.tsize >= *smallest)
    }

    /// Returns the marks of each of the oldest contents, which are the likeliest to have had other names.
    async fn marks(&self) -> Vec<Result<[EntryMark; 2]>> {
        let mut files = Vec::new();
        for (size, alike) in &self.sizes {
            files.extend(alike.iter().map(|file| (*size, file)));
        }
        files.sort_by_key(|(size, file)| (file.number, Reverse(*size)));
        files.truncate(MAX_MARKED);
        join_all(files.iter().map(|(size, file)| file.nodes.marks_of(file.root, *size))).await
    }

    /// Returns whether `path` in `folder` is named like an editor's copy of an erased file, or like a conflict copy
    /// whose name was too long to keep whole.
    fn has_namesake(&self, folder: &str, path: &[String]) -> bool {
        let (Some(erased), Some((name, directory))) = (self.paths.get(folder), path.split_last()) else { return false };
        let mut siblings = erased.iter().filter_map(|path| path.split_last()).filter(|(_, above)| *above == directory);
        siblings.any(|(file, _)| {
            edited_files(name).any(|edited| edited == file)
                || uncopied_name(name).is_some_and(|original| may_be_shortened_from(name, &original, file))
        })
    }
}

/// A version, snapshot or trash tree that is searched.
struct SearchedTree<'a> {
    /// The folder's name. A snapshot or trash tree is published under another name.
    name: &'a str,
    tree: EditableTree,
    nodes: DraftNodes<FetchJob>,
    is_current: bool,
    erased: HashSet<&'a [String]>,
}

impl SearchedTree<'_> {
    fn is_trash(&self) -> bool {
        self.tree.head.is_trash_tree()
    }

    /// Returns the topmost entries that differ in `newer`, or else the top directory. Versions share most entries, so
    /// the work grows with the changes between them.
    async fn entries_not_in(&self, features: &Features, newer: Option<&Self>) -> Result<Vec<SearchedEntry<'_>>> {
        let Some(newer) = newer.filter(|newer| !newer.is_trash() && !self.is_trash()) else {
            let link = ChildLink { cid: self.tree.root(), tsize: self.tree.head.size };
            return Ok(vec![SearchedEntry { tree: self, place: Vec::new(), link }]);
        };
        let changes = features.trees().topmost_changes(&self.tree, &newer.tree).await?.into_iter();
        Ok(changes
            .filter_map(|change| Some(SearchedEntry { tree: self, link: change.old?, place: change.path }))
            .collect())
    }
}

/// An entry of a searched tree.
#[derive(Clone)]
struct SearchedEntry<'a> {
    tree: &'a SearchedTree<'a>,
    /// Its path in the tree, which in a trash tree starts with a batch.
    place: TreePath,
    link: ChildLink,
}

impl<'a> SearchedEntry<'a> {
    fn path(&self) -> &[String] {
        self.place.get(usize::from(self.tree.is_trash())..).unwrap_or_default()
    }

    fn is_erased(&self) -> bool {
        (1..=self.place.len()).any(|end| self.tree.erased.contains(&self.place[..end]))
    }

    fn reference(&self) -> String {
        join_path(self.tree.name, self.path())
    }

    /// Returns whether the store's index shows that the entry's root is all of it. That is much cheaper than a read,
    /// and true of most files. A link alone does not tell a file from a directory.
    fn is_one_chunk(&self, features: &Features) -> Result<bool> {
        let root = features.deps.store.lookup(&self.link.cid.hash)?;
        // The size of the top directory counts only the files' bytes.
        Ok(!self.place.is_empty() && root.is_some_and(|root| u64::from(root.length) == self.link.tsize))
    }

    /// Returns whether this file may have the content of one of the `files` of its size that have another key. Ids
    /// depend on the key, so the starts are compared, as in a backup.
    async fn starts_like(&self, files: &[ErasedFile]) -> Result<bool> {
        let key = self.tree.tree.content_key();
        let others = Vec::from_iter(files.iter().filter(|file| file.key != key));
        if others.is_empty() || others.len() > MAX_COMPARED {
            return Ok(!others.is_empty());
        }
        let start = self.tree.nodes.start_of(self.link.cid, EntryMark::START_BYTES).await?;
        for file in others {
            if file.nodes.start_of(file.root, EntryMark::START_BYTES).await? == start {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn examine(&self, features: &Features, files: &ErasedFiles) -> Result<Resemblance<'a>> {
        consume_budget().await;
        let tsize = self.link.tsize;
        let has_size = files.sizes.range(tsize.saturating_sub(MAX_ROOT_OVERHEAD)..=tsize).next().is_some();
        if !has_size && self.is_one_chunk(features)? {
            return Ok(Resemblance::Other(Vec::new()));
        }
        if let DescribedLink::Entry(file) = describe_root(&self.tree.nodes, self.link).await? {
            return Ok(match files.sizes.get(&file.size) {
                _ if files.ids.contains(&file.id) => Resemblance::Twin,
                Some(alike) if self.starts_like(alike).await? => Resemblance::Likely,
                _ => Resemblance::Other(Vec::new()),
            });
        }
        let inside = self.tree.nodes.entries(self.link.cid).await?.into_iter().flatten();
        let child = |(name, link)| Self { tree: self.tree, place: [&self.place[..], &[name]].concat(), link };
        Ok(Resemblance::Other(inside.map(child).collect()))
    }
}

struct TwinSearch<'a> {
    features: &'a Features,
    files: &'a ErasedFiles,
    /// The number of entries that may still be examined.
    budget: usize,
    /// The chunks of the twins, which an erasure does not free.
    kept: ChunkTally,
    survey: ContentSurvey,
}

impl TwinSearch<'_> {
    /// Searches the `trees` of one folder, which are ordered newest first. They are read together, one level at a
    /// time, so the number of round trips does not grow with the number of versions.
    async fn search(&mut self, trees: &[SearchedTree<'_>]) {
        let Self { features, files, .. } = *self;
        let newer = std::iter::once(None).chain(trees.iter().map(Some));
        let comparisons =
            Vec::from_iter(trees.iter().zip(newer).map(|(tree, newer)| tree.entries_not_in(features, newer)));
        let mut comparisons = stream::iter(comparisons).buffered(CONCURRENT_VERSIONS);
        let mut level = Vec::new();
        while let Some(entries) = comparisons.next().await {
            self.survey.is_incomplete |= entries.is_err();
            level.extend(self.worth_examining(entries.unwrap_or_default()));
        }

        let mut twins = Vec::new();
        while !level.is_empty() {
            let examined = std::mem::take(&mut level);
            let reads = Vec::from_iter(examined.iter().map(|entry| entry.examine(features, files)));
            let mut outcomes = stream::iter(reads).buffered(CONCURRENT_READS).zip(stream::iter(&examined));
            while let Some((outcome, entry)) = outcomes.next().await {
                match outcome {
                    Ok(Resemblance::Twin) => twins.push(entry.clone()),
                    Ok(Resemblance::Likely) => self.survey.related.extend([entry.reference()]),
                    Ok(Resemblance::Other(inside)) => level.extend(self.worth_examining(inside)),
                    Err(_) => self.survey.is_incomplete = true,
                }
            }
        }
        self.record(&twins).await;
    }

    /// Notes the namesakes among `entries`, and returns those that may be or contain a twin.
    fn worth_examining<'a>(&mut self, mut entries: Vec<SearchedEntry<'a>>) -> Vec<SearchedEntry<'a>> {
        entries.retain(|entry| !entry.is_erased());
        let namesakes = entries.iter().filter(|entry| self.files.has_namesake(entry.tree.name, entry.path()));
        self.survey.related.extend(namesakes.map(SearchedEntry::reference));
        entries.retain(|entry| self.files.may_be_in(&entry.link));
        self.survey.is_incomplete |= entries.len() > self.budget;
        entries.truncate(self.budget);
        self.budget -= entries.len();
        entries
    }

    async fn record(&mut self, twins: &[SearchedEntry<'_>]) {
        let mut counted = HashSet::new();
        let mut counts = Vec::new();
        for twin in twins {
            if twin.tree.is_current {
                self.survey.twins.push(twin.reference());
            } else {
                self.survey.related.insert(twin.reference());
            }
            if counted.insert(twin.link.cid) {
                counts.push(self.kept.add_links(&twin.tree.nodes, vec![twin.link]));
            }
        }
        // A twin that cannot be counted makes the erasure seem to free more, which the user is told is an upper bound.
        stream::iter(counts).buffered(CONCURRENT_READS).count().await;
    }
}

impl Erasing<'_> {
    /// Surveys the `tainted` versions of the folder whose current version is `current`.
    pub(super) async fn survey(&self, current: &Publication, tainted: &[TaintedVersion]) -> Result<ContentSurvey> {
        let mut files = ErasedFiles::default();
        let mut seen = HashSet::new();
        let mut erased = Vec::new();
        let mut is_incomplete = false;
        for version in tainted {
            let tree = self.names().open_version(version.kept.clone())?;
            let nodes = self.trees().nodes(&tree);
            files
                .paths
                .entry(version.name.clone())
                .or_default()
                .extend(version.entries.iter().map(|of| of.path.clone()));
            let links = Vec::from_iter(version.entries.iter().map(|of| of.link).filter(|of| !seen.contains(&of.cid)));
            for link in &links {
                let below = entries_below(&nodes, (Vec::new(), *link), |link| seen.contains(&link.cid)).await;
                is_incomplete |= below.is_err();
                for (_, link) in below.unwrap_or_default().into_iter().filter(|(_, link)| seen.insert(link.cid)) {
                    let described = describe_root(&nodes, link).await;
                    is_incomplete |= described.is_err();
                    if let Ok(DescribedLink::Entry(file)) = described
                        && file.size > 0
                        && files.ids.insert(file.id)
                    {
                        let number = version.entries[0].number;
                        let found =
                            ErasedFile { nodes: nodes.clone(), key: tree.content_key(), root: link.cid, number };
                        files.sizes.entry(file.size).or_default().push(found);
                    }
                }
            }
            erased.push((nodes, links));
        }

        let mut folders: Vec<Publication> = self.writer().list_names().await.try_collect().await?;
        folders.retain(|folder| self.names().may_change(folder));
        folders.extend(self.names().trashed().await.iter().map(|line| line.current().clone()));
        // The file's own folder comes first, because the budget may not reach the others.
        folders.sort_by_key(|folder| folder.name != current.name);
        let mut search = TwinSearch {
            features: self.features,
            files: &files,
            budget: MAX_EXAMINED,
            kept: ChunkTally::default(),
            survey: ContentSurvey { is_incomplete, ..ContentSurvey::default() },
        };
        for folder in folders {
            let name = folder.name.clone().unwrap_or_else(|| folder.root.to_string());
            search.search(&self.trees_to_search(&name, folder, tainted)?).await;
        }

        let TwinSearch { kept, mut survey, .. } = search;
        for marks in files.marks().await {
            match marks {
                Ok(marks) => survey.marks.extend(marks),
                Err(_) => survey.is_incomplete = true,
            }
        }
        for twin in &survey.twins {
            survey.related.remove(twin);
        }
        for (nodes, links) in erased {
            // Lost chunks use no space.
            survey.bytes += kept.add_links(&nodes, links).await.unwrap_or(0);
        }
        Ok(survey)
    }

    /// Returns `current`, and then everything else that keeps content of its folder and that this machine can decrypt.
    fn trees_to_search<'a>(
        &self,
        name: &'a str,
        current: Publication,
        tainted: &'a [TaintedVersion],
    ) -> Result<Vec<SearchedTree<'a>>> {
        let mut earlier = self.keepers_of(name);
        earlier.extend(self.history().held(Some(name))?.into_iter().map(|held| held.publication));
        earlier.sort_by_key(|kept| (kept.is_trash_tree(), Reverse(kept.shown_number())));
        let mut trees = Vec::new();
        for (at, kept) in std::iter::once(current).chain(earlier).enumerate() {
            let own = tainted.iter().filter(|version| version.kept.version_key() == kept.version_key());
            let erased = own.flat_map(|version| &version.entries).map(|entry| &entry.place[..]).collect();
            let is_current = at == 0 && kept.is_content();
            if let Ok(tree) = self.names().open_content(kept) {
                trees.push(SearchedTree { name, nodes: self.trees().nodes(&tree), tree, is_current, erased });
            }
        }
        Ok(trees)
    }
}
