//! Hides the entries that a share link must not serve: hidden files, and whatever the patterns of the version or of the
//! sharing machine exclude.
//!
//! The owner does not see hidden files when deciding to share a folder, and a version can still contain a file that was
//! excluded after it was stored.

use std::{
    collections::HashMap,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::TryStreamExt as _;
use p2p_node_content::{
    inspect::ResolvedNode,
    scanner::{MAX_PATTERN_BYTES, PATTERN_FILE, PatternList, is_unlisted},
    walk::entries::VisitedEntry,
};
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{
    Cid, Codec,
    catalogue::ContentKind,
    dag::{ChildLink, DirectoryEntry},
};
use tokio::time::timeout;

use super::{View, ViewedEntry};
use crate::{
    Result,
    error::FsError,
    names::{Names, claim::SyncedSource},
    trees::join_path,
};

/// Time limit for counting the entries that a link omits. The user is waiting for the link.
const COUNT_TIME: Duration = Duration::from_secs(2);

/// The pattern lists that apply inside a directory.
#[derive(Clone, Debug)]
pub(super) struct HidingRules {
    /// The version's lists, each with the depth of its own directory. An earlier list takes precedence.
    stored: Vec<(usize, Arc<PatternList>)>,
    /// The sharing machine's lists. Their `!` lines include nothing that another list excludes.
    of_machine: Arc<[PatternList]>,
    /// Identifies the version together with `of_machine`.
    id: Cid,
}

impl HidingRules {
    fn hides(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let path = Vec::from_iter(directory.iter().map(String::as_str).chain([name]));
        // It is unknown whether the disk for which the patterns were written ignores case.
        let is_excluded = [PatternList::excludes, PatternList::excludes_in_any_case].into_iter().any(|verdict| {
            let stored = self.stored.iter().find_map(|(depth, list)| verdict(list, &path[*depth..], is_directory));
            stored == Some(true) || self.of_machine.iter().any(|list| verdict(list, &path, is_directory) == Some(true))
        });
        name.starts_with('.') || is_unlisted(name) || is_excluded
    }
}

impl View {
    /// Returns the text of the pattern file at `path`, if there is one. `place` names this view in errors.
    async fn pattern_text(&self, path: &str, place: &str) -> Result<Option<String>> {
        let path = Vec::from_iter(path.split('/').filter(|name| !matches!(*name, "" | ".")).map(str::to_owned));
        let Some(file) = self.lookup(&path).await?.filter(|file| file.kind == ContentKind::File) else {
            return Ok(None);
        };
        let unavailable = |_| FsError::Unavailable(place.to_owned());
        let pieces = self.names.open(&file, 0, MAX_PATTERN_BYTES + 1).await.map_err(unavailable)?;
        let bytes = pieces.try_collect::<Vec<_>>().await.map_err(unavailable)?.concat();
        // It is unknown what an unusable file was meant to exclude.
        Ok(Some(PatternList::decode(&bytes).unwrap_or_else(|_| "*".to_owned())))
    }
}

impl Names {
    /// Returns the exclude patterns of this machine's synced folder `name`, relative to the folder.
    ///
    /// # Errors
    /// Fails if the daemon is stopping.
    #[boxed]
    pub async fn synced_patterns(&self, name: &str) -> Result<Vec<String>> {
        let is_own = |source: &SyncedSource| composed(&source.name) == composed(name) && !source.exclude.is_empty();
        let Some(source) = self.synced_sources().into_iter().find(is_own) else { return Ok(Vec::new()) };
        let relative = move || {
            let patterns = source.exclude.iter().filter(|pattern| !pattern.is_empty());
            patterns.map(|pattern| PatternList::without_top(pattern, &source.path)).collect()
        };
        Ok(self.deps.blocking.run(relative).await?)
    }
}

/// The entries below a shared folder that its link does not serve. A hidden folder counts as one.
#[derive(Default, Debug)]
pub struct OmittedEntries {
    /// Their number.
    pub count: u64,
    /// The path of one of them, relative to the shared folder.
    pub example: String,
    /// Whether the whole folder was searched.
    pub is_complete: bool,
}

impl ViewedEntry {
    /// Returns this entry as a share link shows it. The entry itself is visible even if it is hidden or excluded.
    /// `of_machine` are lists of the sharing machine's [patterns](Names::synced_patterns).
    ///
    /// # Errors
    /// Fails if the version's patterns are unavailable.
    #[boxed]
    pub async fn without_hidden(self, of_machine: &[Vec<String>]) -> Result<Self> {
        if !self.entry.is_directory() {
            return Ok(self);
        }
        let tree = self.view.tree();
        let given = PatternList::given(&self.view.names.stored_patterns(&tree.head).await?, Path::new(&tree.name));
        let mut hiding = Some(HidingRules {
            stored: vec![(0, given.into())],
            of_machine: of_machine.iter().map(|list| PatternList::given(list, Path::new(&tree.name))).collect(),
            id: Cid::of(Codec::Raw, format!("{} {of_machine:?}", tree.root()).as_bytes()),
        });
        for depth in 0..self.path.len() {
            let above = self.view.clone().entry_at(self.path[..depth].to_vec()).await?;
            hiding = Self { hiding, ..above }.with_own_patterns().await?.hiding;
        }
        Self { hiding, ..self }.with_own_patterns().await
    }

    /// Returns a CID that changes whenever this directory's [`links`](Self::links) do.
    pub fn listing_id(&self) -> Cid {
        self.hiding.as_ref().map_or(self.entry.link.cid, |hiding| hiding.id)
    }

    /// Adds this directory's pattern file to the rules, if entries are being hidden.
    pub(super) async fn with_own_patterns(mut self) -> Result<Self> {
        let Some(hiding) = self.hiding.as_mut().filter(|_| self.entry.is_directory()) else { return Ok(self) };
        // A view of its own keeps a walk from caching every directory.
        let own = View::at(&self.view.names, self.entry.link.cid, self.view.tree().clone());
        let place = join_path(&own.tree().name, &self.path);
        let Some(text) = own.pattern_text(PATTERN_FILE, &place).await? else { return Ok(self) };
        let mut included = HashMap::new();
        for file in Vec::from_iter(PatternList::included_files(&text)) {
            included.extend(own.pattern_text(file, &place).await?.map(|text| (file, text)));
        }
        let list = PatternList::with_included(&text, Path::new(&place), &included);
        hiding.stored.insert(1, (self.path.len(), list.into()));
        Ok(self)
    }

    /// Splits some of this directory's `links` into the visible and the hidden ones. Fails if a rule applies only to
    /// directories, and an entry that it matches cannot be read.
    #[boxed]
    pub async fn split_hidden(&self, links: Vec<DirectoryEntry>) -> Result<(Vec<DirectoryEntry>, Vec<DirectoryEntry>)> {
        let Some(hiding) = &self.hiding else { return Ok((links, Vec::new())) };
        let (mut visible, mut hidden) = (Vec::new(), Vec::new());
        for link in links {
            let DirectoryEntry { ref name, cid, tsize } = link;
            let mut is_hidden = hiding.hides(&self.path, name, false);
            if cid.codec != Codec::Raw
                && is_hidden != hiding.hides(&self.path, name, true)
                && self.view.describe(name.clone(), ChildLink { cid, tsize }).await?.is_directory()
            {
                is_hidden = !is_hidden;
            }
            if is_hidden { &mut hidden } else { &mut visible }.push(link);
        }
        Ok((visible, hidden))
    }

    pub(super) async fn visible_below(&self, inside: &[String]) -> Result<Self> {
        let mut found = self.clone();
        for name in inside {
            let path = [&found.path, std::slice::from_ref(name)].concat();
            let link = self.view.link(&path).await?;
            let link = link.map(|ChildLink { cid, tsize }| DirectoryEntry { name: name.clone(), cid, tsize });
            let visible = found.split_hidden(Vec::from_iter(link)).await?.0.pop();
            let DirectoryEntry { name, cid, tsize } =
                visible.ok_or_else(|| FsError::NotFound(join_path(&self.view.tree().name, &path)))?;
            found = found.child(name, ChildLink { cid, tsize }).await?;
        }
        Ok(found)
    }

    /// Counts the entries that [`without_hidden`](Self::without_hidden) has hidden, as far as that is quickly possible.
    #[boxed]
    pub async fn omitted(&self) -> OmittedEntries {
        let mut omitted = OmittedEntries::default();
        let mut example_depth = usize::MAX;
        let walk = async {
            let mut visits = self.view.names.walker().entries(vec![self.walk_top(SearchedFolder::new(self.clone()))]);
            while let Some(visit) = visits.try_next().await? {
                let folder = visit.entry?;
                let Some((count, first)) = folder.hidden.get() else { continue };
                omitted.count += count;
                if visit.depth < example_depth {
                    example_depth = visit.depth;
                    let inside = &folder.viewed.path[self.path.len()..];
                    omitted.example = [inside, std::slice::from_ref(first)].concat().join("/");
                }
            }
            Result::<()>::Ok(())
        };
        let is_complete = matches!(timeout(COUNT_TIME, walk).await, Ok(Ok(())));
        OmittedEntries { is_complete, ..omitted }
    }
}

/// An entry in the search for hidden entries.
struct SearchedFolder {
    viewed: ViewedEntry,
    /// The number of its hidden entries and the name of the first, if it has any.
    hidden: OnceLock<(u64, String)>,
}

impl SearchedFolder {
    fn new(viewed: ViewedEntry) -> Self {
        Self { viewed, hidden: OnceLock::new() }
    }
}

impl VisitedEntry for SearchedFolder {
    type Error = FsError;

    async fn child(&self, link: &DirectoryEntry, root: Option<&ResolvedNode>) -> Result<Self> {
        self.viewed.walked_child(link, root).await.map(Self::new)
    }

    fn is_opened(&self) -> bool {
        self.viewed.entry.is_directory()
    }

    async fn select(&self, links: Vec<DirectoryEntry>) -> Result<Vec<DirectoryEntry>> {
        let (mut visible, hidden) = self.viewed.split_hidden(links).await?;
        if let Some(first) = hidden.first() {
            self.hidden.get_or_init(|| (hidden.len() as u64, first.name.clone()));
        }
        visible.retain(|link| link.cid.codec != Codec::Raw);
        Ok(visible)
    }
}
