//! `find`: searches the names of files and folders.

use p2p_node_content::{
    inspect::{NameFilter, ReadError},
    scanner::is_unlisted,
};
use p2p_node_daemon::{
    error::Error,
    node::LocalNode,
    report::{FoundLine, display_name},
};
use p2p_node_util::boxed;
use p2p_node_vfs::{FsError, search::TreeMatches, trees::join_path};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream};

/// Maximum number of matches if the request sets no limit.
pub const DEFAULT_MATCHES: u32 = 1000;
/// The highest limit that a request can set. Matches are sorted in memory, at about 500 bytes each.
pub const MAX_MATCHES: u32 = 100_000;

/// Request for `find TEXT [REF]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FindRequest {
    /// The text that a file or folder name must contain. Case and Unicode normalisation form are ignored.
    pub text: String,
    /// The folder to search. Without it, all current content is searched.
    pub reference: Option<String>,
    /// Number of matches after which the search ends.
    pub limit: Option<u32>,
    /// Whether to search the files that were deleted from stored folders, instead of the current files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

impl ApiCommand for FindRequest {
    const PATH: &'static str = "find";
    const READ_ONLY: bool = true;
    type Answer = FoundLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<FoundLine> {
        self.search(node, None).await
    }
}

impl FindRequest {
    /// Runs the search. Without a reference it searches all stored names, or those that the filter `only` allows.
    #[boxed]
    pub async fn search(self, node: LocalNode, only: Option<&dyn NameFilter>) -> CommandResult<FoundLine> {
        let fs = node.fs();
        let words = self.text.replace('/', " ");
        let text = words.trim_matches(|c: char| c.is_whitespace() || "\u{feff}\u{200b}".contains(c));
        if text.is_empty() {
            return Err(Error::usage("The search text is empty: specify part of a name or path"));
        }
        let limit = self.limit.unwrap_or(DEFAULT_MATCHES).min(MAX_MATCHES) as usize;
        if self.removed {
            return Ok(item_stream(super::removed::find(fs, text, self.reference, limit, only).await?));
        }
        if let Some(reference) = self.reference {
            let folder = fs.resolve(&reference, false).await.map_err(|why| match why {
                ReadError::UnknownName(_) => Error::from(why).hint(
                    "to search for several words, put quotes around them; `p2p-node ls` lists the files and folders",
                ),
                why => why.into(),
            })?;
            if !folder.node().is_directory() {
                return Err(FsError::NotFolder(reference).into());
            }
            let root = reference.trim().trim_end_matches('/').to_owned();
            // Match against the stored name and path, not the reference. A reference may contain a CID or a peer id,
            // which short search words would match by accident.
            let top = match fs.names().find_version(&reference) {
                Ok((version, path)) => join_path(version.name.as_deref().unwrap_or_default(), &path),
                Err(_) => String::new(),
            };
            return Ok(item_stream(lines(root.clone(), root, fs.find_in(&folder, &top, text, limit).await)));
        }

        let trees = fs.find(text, limit, only).await?;
        Ok(item_stream(trees.into_iter().flat_map(move |(version, matches)| {
            lines(display_name(&version), node.fs().names().short_reference(&version), matches)
        })))
    }
}

/// Converts the matches in one tree to output lines. `shown` is the tree's display name, and `root` is a reference that
/// resolves to the tree.
fn lines(shown: String, root: String, TreeMatches { found, gaps }: TreeMatches) -> impl Iterator<Item = FoundLine> {
    let found = found.into_iter().map(|(path, item)| (path, Some(item), None));
    let gaps = gaps.into_iter().map(|(path, why)| (path, None, Some(why.to_string())));
    found.chain(gaps).map(move |(path, item, skipped)| FoundLine {
        name: path.rsplit_once('/').map_or(&*shown, |(_, name)| name).to_owned(),
        reference: format!("{root}{path}"),
        path: format!("{shown}{path}"),
        cid: item.as_ref().map(|item| item.cid.to_string()),
        kind: item.as_ref().map(|item| item.kind.into()),
        size: item.map_or(0, |item| item.size),
        skipped,
        unlisted: path.split('/').any(is_unlisted),
    })
}
