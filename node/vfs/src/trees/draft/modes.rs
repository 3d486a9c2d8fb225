//! Gives modes to the entries of a draft whose nodes have none.

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Cid, Codec,
    dag::{ChildLink, DagLink, DagNode, FileAnnotation, decode, notable_mode},
};

use crate::{
    Result,
    error::FsError,
    trees::{DraftNodes, TreeDraft},
};

impl<S: ChunkSource> DraftNodes<S> {
    /// Returns the link to a root that has the content of `link` and this `mode`. Returns `link` itself if it is not a
    /// file, or has a mode already.
    async fn with_mode(&mut self, link: ChildLink, mode: u32) -> Result<ChildLink> {
        let mut content = DagLink { cid: link.cid, size: link.tsize, tsize: link.tsize };
        let mut annotation = FileAnnotation::default();
        if link.cid.codec != Codec::Raw {
            let root = self.read(link.cid).await?;
            let node = self.valid(decode(&root))?;
            let Some(size) = node.file_size().filter(|_| node.metadata().mode.is_none()) else { return Ok(link) };
            annotation = self.valid(FileAnnotation::of(&root))?;
            content.size = size;
            if let DagNode::File { parts, inline, .. } = node
                && let ([only], true) = (&parts[..], inline.is_empty())
            {
                (content.cid, content.tsize) = (only.cid, only.tsize);
            }
        }
        annotation.metadata.mode = Some(mode);
        let wrapped = annotation.wrap(content, &self.profile);
        let (root, link) = wrapped.ok_or_else(|| FsError::TooLarge(self.name.clone()))?;
        self.keep(root);
        Ok(ChildLink { cid: link.cid, tsize: link.tsize })
    }
}

impl<S: ChunkSource> TreeDraft<S> {
    /// Returns the link to put in place of the file `old`: `new`, with the mode of `old` unless it has its own. A
    /// writer that supplies modes in the attribute tree only inherits a private one, because a node's mode takes
    /// precedence.
    pub(super) async fn with_mode_of(&mut self, old: Cid, new: ChildLink) -> Result<ChildLink> {
        if old.codec == Codec::Raw {
            return Ok(new);
        }
        let root = self.nodes.read(old).await?;
        let mode = self.nodes.valid(decode(&root))?.metadata().mode.and_then(|mode| notable_mode(mode, false));
        match mode.filter(|mode| !self.has_modes || mode & 0o077 == 0) {
            Some(mode) => self.nodes.with_mode(new, mode).await,
            None => Ok(new),
        }
    }

    /// Gives `mode` to the entry at `path`, if it exists and has none.
    pub(crate) async fn default_mode(&mut self, path: &[String], mode: u32) -> Result<()> {
        if self.is_crowded() {
            self.close().await?;
        }
        let Some(link) = self.link(path).await? else { return Ok(()) };
        if self.nodes.is_directory(link.cid).await? {
            let path = self.open_directory(path, false).await?;
            if self.open[&path].editor.metadata.mode.is_none() {
                self.change(&path).metadata.mode = Some(mode);
            }
            return Ok(());
        }
        let link = self.nodes.with_mode(link, mode).await?;
        if path.is_empty() {
            self.root = link.cid;
            return Ok(());
        }
        let (path, _) = self.locate(path).await?;
        self.set(&path, Some(link))
    }
}
