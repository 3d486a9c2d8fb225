//! `import`: stores the content of a CAR and publishes its roots.

use std::collections::VecDeque;

use futures::{StreamExt as _, stream};
use p2p_node_content::{import::VerifiedCar, ingest::CompleteDag};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
    report::{AddOptions, Added},
};
use p2p_node_vfs::AddSource;
use p2p_protocol::SpelledCid;
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, CommandResult,
    add::{Adding, begin_tree, check_no_folder},
    no_content,
};

/// File extension of CAR archives.
const EXTENSION: &str = ".car";

/// Request for `import`. The archive is the request body.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImportRequest {
    /// The archive's path as the user typed it.
    pub shown: String,
    /// Options of the add. Chunking and encryption options are ignored.
    pub options: AddOptions,
}

impl ApiCommand for ImportRequest {
    const PATH: &'static str = "import";
    const SENDS_CONTENT: bool = true;
    type Answer = Added;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<Added> {
        let shown = self.shown;
        let options = AddOptions { encrypt: None, ..self.options };
        let content = call.content.ok_or_else(no_content)?;
        let fs = node.fs();
        check_no_folder(&options)?;
        // Begin a throwaway transaction, so that an import that would be refused fails before the archive is read.
        begin_tree(fs, &options, None).await?.take_key(None)?;
        let archive = fs.writer().car_importer().read(content, &shown, &call.progress).await?;
        if options.name.is_some() && archive.roots.len() > 1 {
            return Err(Error::usage(format!(
                "{shown} has {} roots, which cannot share one name",
                archive.roots.len()
            ))
            .hint("omit --name to publish each root under its CID"));
        }
        // All roots are checked for completeness before anything is stored.
        let mut roots = VecDeque::new();
        for root in &archive.roots {
            roots.push_back((*root, archive.complete_dag(root.cid).await?));
        }
        let label = if roots.len() == 1 { label(&shown) } else { String::new() };
        let importing = ImportJob { node: node.clone(), archive, roots, label, options, progress: call.progress };
        Ok(stream::try_unfold(importing, ImportJob::next).boxed())
    }
}

/// Derives the label of an unnamed root from the archive's file name.
fn label(shown: &str) -> String {
    let name = shown.rsplit(std::path::is_separator).next().unwrap_or_default();
    name.strip_suffix(EXTENSION).unwrap_or_default().to_owned()
}

/// An import in progress, which adds its roots one at a time.
struct ImportJob {
    node: LocalNode,
    archive: VerifiedCar,
    roots: VecDeque<(SpelledCid, CompleteDag)>,
    label: String,
    options: AddOptions,
    progress: tokio::sync::watch::Sender<p2p_node_util::progress::JobProgress>,
}

impl ImportJob {
    async fn next(mut self) -> Result<Option<(Added, Self)>> {
        let Some((root, whole)) = self.roots.pop_front() else { return Ok(None) };
        let shown = whole.shown.clone();
        let adding =
            Adding { node: &self.node, options: &self.options, label: &self.label, shown: &shown, folder: None };
        let mut added = adding.run(AddSource::Car(&self.archive, whole), &self.progress).await?;
        added.cid = root.to_string();
        Ok(Some((added, self)))
    }
}

#[cfg(test)]
mod tests {
    use super::label;

    #[test]
    fn label_is_derived_from_file_name() {
        for (shown, expected) in [("a/photos.car", "photos"), ("notes.txt.car", "notes.txt"), ("-", ""), ("x", "")] {
            assert_eq!(label(shown), expected);
        }
    }
}
