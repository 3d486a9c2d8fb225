//! Hides the entries that a share link must not serve: hidden files, and whatever the version's own patterns exclude.
//!
//! The owner does not see hidden files when deciding to share a folder, and a version can still contain a file that was
//! excluded after it was stored.

use std::{path::Path, sync::Arc, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_content::scanner::{MAX_PATTERN_BYTES, PATTERN_FILE, PatternList, is_unlisted};
use p2p_node_util::boxed;
use p2p_protocol::{Cid, Codec, catalogue::ContentKind, dag::ChildLink};
use tokio::time::timeout;

use super::{View, ViewedEntry};
use crate::{FsError, Result, tree::join_path};

/// Time limit for counting the entries that a link omits. The user is waiting for the link.
const COUNT_TIME: Duration = Duration::from_secs(2);
const CONCURRENT_READS: usize = 64;

type NamedLinks = Vec<(String, ChildLink)>;

/// The pattern lists that apply inside a directory, each with the depth of its own directory. An earlier list takes
/// precedence.
#[derive(Clone, Debug)]
pub(super) struct HidingRules(Vec<(usize, Arc<PatternList>)>);

impl HidingRules {
    fn hides(&self, directory: &[String], name: &str, is_directory: bool) -> bool {
        let path = Vec::from_iter(directory.iter().map(String::as_str).chain([name]));
        let verdict = || self.0.iter().find_map(|(depth, list)| list.excludes(&path[*depth..], is_directory));
        name.starts_with('.') || is_unlisted(name) || verdict() == Some(true)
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
    ///
    /// # Errors
    /// Fails if the version's patterns are unavailable.
    #[boxed]
    pub async fn without_hidden(self) -> Result<Self> {
        if !self.entry.is_directory() {
            return Ok(self);
        }
        let tree = self.view.tree();
        let given = PatternList::given(&self.view.fs.stored_patterns(&tree.head).await?, Path::new(&tree.name));
        let mut hiding = Some(HidingRules(vec![(0, given.into())]));
        for depth in 0..self.path.len() {
            let above = self.view.clone().entry_at(self.path[..depth].to_vec()).await?;
            hiding = Self { hiding, ..above }.with_own_patterns().await?.hiding;
        }
        Self { hiding, ..self }.with_own_patterns().await
    }

    /// Returns a CID that changes whenever this directory's [`links`](Self::links) do.
    pub fn listing_id(&self) -> Cid {
        if self.hiding.is_some() { self.view.tree().root() } else { self.entry.link.cid }
    }

    /// Adds this directory's pattern file to the rules, if entries are being hidden.
    pub(super) async fn with_own_patterns(mut self) -> Result<Self> {
        let Some(hiding) = self.hiding.as_mut().filter(|_| self.entry.is_directory()) else { return Ok(self) };
        // A view of its own keeps a walk from caching every directory.
        let own = View::at(&self.view.fs, self.entry.link.cid, self.view.tree().clone());
        let file = own.lookup(&[PATTERN_FILE.to_owned()]).await?;
        let Some(file) = file.filter(|file| file.kind == ContentKind::File) else { return Ok(self) };
        let unavailable = |_| FsError::Unavailable(join_path(&own.tree().name, &self.path));
        let pieces = self.view.fs.open(&file, 0, MAX_PATTERN_BYTES + 1).await.map_err(unavailable)?;
        let bytes = pieces.try_collect::<Vec<_>>().await.map_err(unavailable)?.concat();
        // It is unknown what an unusable file was meant to exclude.
        let text = PatternList::decode(&bytes).unwrap_or_else(|_| "*".to_owned());
        let list = PatternList::of_file(&text, Path::new(&join_path(&own.tree().name, &self.path)));
        hiding.0.insert(1, (self.path.len(), list.into()));
        Ok(self)
    }

    /// Splits some of this directory's `links` into the visible and the hidden ones.
    pub(super) async fn split_hidden(&self, links: NamedLinks) -> Result<(NamedLinks, NamedLinks)> {
        let Some(hiding) = &self.hiding else { return Ok((links, Vec::new())) };
        let (mut visible, mut hidden) = (Vec::new(), Vec::new());
        for (name, link) in links {
            let mut is_hidden = hiding.hides(&self.path, &name, false);
            if link.cid.codec != Codec::Raw
                && is_hidden != hiding.hides(&self.path, &name, true)
                && self.view.describe(name.clone(), link).await?.is_directory()
            {
                is_hidden = !is_hidden;
            }
            if is_hidden { &mut hidden } else { &mut visible }.push((name, link));
        }
        Ok((visible, hidden))
    }

    pub(super) async fn visible_below(&self, inside: &[String]) -> Result<Self> {
        let mut found = self.clone();
        for name in inside {
            let path = [&found.path, std::slice::from_ref(name)].concat();
            let link = self.view.link(&path).await?.map(|link| (name.clone(), link));
            let visible = found.split_hidden(Vec::from_iter(link)).await?.0.pop();
            let (name, link) = visible.ok_or_else(|| FsError::NotFound(join_path(&self.view.tree().name, &path)))?;
            found = found.child(name, link).await?;
        }
        Ok(found)
    }

    /// Counts the entries that [`without_hidden`](Self::without_hidden) has hidden, as far as that is quickly possible.
    #[boxed]
    pub async fn omitted(&self) -> OmittedEntries {
        let mut omitted = OmittedEntries::default();
        let walk = async {
            let mut unread = std::collections::VecDeque::from([self.clone()]);
            while let Some(folder) = unread.pop_front().filter(|folder| folder.entry.is_directory()) {
                let (mut visible, hidden) = folder.split_hidden(folder.all_links().await?).await?;
                if let Some(name) = hidden.iter().map(|(name, _)| name).min().filter(|_| omitted.count == 0) {
                    omitted.example = [&folder.path[self.path.len()..], std::slice::from_ref(name)].concat().join("/");
                }
                omitted.count += hidden.len() as u64;
                visible.retain(|(_, link)| link.cid.codec != Codec::Raw);
                let children = stream::iter(visible).map(|(name, link)| folder.child(name, link));
                let mut children = children.buffered(CONCURRENT_READS).boxed();
                while let Some(child) = children.try_next().await? {
                    unread.extend(Some(child).filter(|child| child.entry.is_directory()));
                }
            }
            Result::<()>::Ok(())
        };
        let is_complete = matches!(timeout(COUNT_TIME, walk).await, Ok(Ok(())));
        OmittedEntries { is_complete, ..omitted }
    }
}
