//! Stores a modified file. Only the leaves that its writes touch are read and stored again.
//!
//! Existing leaves keep their boundaries. Appended data is chunked together with the last leaf, in the same way as in a
//! synced folder.

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_cluster::copies::replicate::ReplicationJob;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, Codec, HashCode,
    chunker::{CutStyle, HEAD_BYTES, SMALL_CUTS_END},
    dag::{DagLink, DagNode, DagProfile, FileBuilder, FileMetadata},
    seal::MAX_CONTENT_BYTES,
};
use tokio::sync::OnceCell;

use super::{StagedFile, Transaction};
use crate::{
    Result,
    error::FsError,
    names::file::{FilePatch, FileStanding, LEAF_BYTES, MAX_FILE_BYTES, StoredFile},
    trees::submit_all,
};

/// Maximum number of leaves read and hashed concurrently.
const CONCURRENT_LEAVES: usize = 8;
/// Maximum number of the base file's links that are examined, which bounds the plan to 130 MiB. The standard layout
/// needs 1,024 for each GiB that is written to.
const MAX_LINKS: usize = 1 << 21;
/// Leaves up to this size are hashed inline, which is faster than waking a thread.
const SMALL_LEAF_BYTES: usize = 32 << 10;

/// A contiguous range of the new file.
#[derive(Clone, Debug)]
enum PatchPart {
    OldLeaf(DagLink),
    OldNode(DagLink),
    NewLeaf(Range<u64>),
    CutLeaf(Bytes),
    ZeroLeaf,
    ZeroNode,
}

/// The parts of the new file, in order.
struct PatchPlan<'a> {
    patch: &'a FilePatch,
    parts: Vec<PatchPart>,
    /// The number of bytes and of leaves that `parts` cover.
    offset: u64,
    leaves: usize,
    /// The file's chunking style, inferred from the first part.
    style: Option<CutStyle>,
}

fn node_bytes() -> u64 {
    DagProfile::STANDARD.width() as u64 * LEAF_BYTES
}

impl PatchPlan<'_> {
    fn push(&mut self, part: PatchPart, bytes: u64) {
        let is_node = matches!(part, PatchPart::OldNode(_) | PatchPart::ZeroNode);
        self.leaves += if is_node { DagProfile::STANDARD.width() } else { 1 };
        self.style.get_or_insert(CutStyle::of_first_leaf(bytes));
        self.offset += bytes;
        self.parts.push(part);
    }

    /// Returns whether a full inner node of leaves starts at the current offset, and is not the file's last node.
    fn takes_node(&self) -> bool {
        self.leaves.is_multiple_of(DagProfile::STANDARD.width()) && self.offset + node_bytes() < self.patch.size()
    }

    /// Adds the leaves of `base` to the plan, up to the first leaf that is truncated or extended.
    async fn follow(&mut self, base: &StoredFile, name: &str) -> Result<()> {
        let mut unread = vec![base.link];
        for examined in 0..MAX_LINKS {
            let Some(link) = unread.pop().filter(|_| self.offset < self.patch.kept()) else { return Ok(()) };
            let end = self.offset + link.size;
            let is_untouched = end <= self.patch.kept() && !self.patch.has_writes_in(self.offset..end);
            let is_part = is_untouched && examined > 0;
            // Leaves made by other programs may look like inner nodes, and reading them to find out would fetch the
            // whole file.
            let is_leaf = link.cid.codec == Codec::Raw || is_part && link.cid.hash.code != HashCode::Blake3;
            if is_part && link.size == node_bytes() && self.takes_node() {
                self.push(PatchPart::OldNode(link), link.size);
            } else if !is_leaf
                && let DagNode::File { inline, parts, .. } = &*base.node(link).await?
                && inline.is_empty()
            {
                let parts = parts.iter().rev().filter(|part| part.size > 0);
                unread.extend(parts.map(|part| DagLink { cid: part.cid, size: part.size, tsize: part.tsize }));
            } else if end > self.patch.kept()
                || end == base.link.size && end < self.patch.size() && link.size < LEAF_BYTES
            {
                return Ok(());
            } else if is_leaf && is_untouched {
                self.push(PatchPart::OldLeaf(link), link.size);
            } else if link.size <= MAX_CONTENT_BYTES as u64 {
                self.push(PatchPart::NewLeaf(self.offset..end), link.size);
            } else {
                self.cut_up_to(end);
            }
        }
        Err(FsError::TooLarge(name.to_owned()))
    }

    /// Adds the smaller leaves near the start of the file, if its chunking style uses them.
    async fn cut_small(&mut self, base: Option<&StoredFile>) -> Result<()> {
        let rest = self.offset..self.patch.size();
        // Skip sparse files: a hole uses no memory here, and no storage when it is cut into standard leaves.
        let has_hole = rest.end - rest.start > self.patch.memory_bytes() + LEAF_BYTES;
        if has_hole || rest.end <= HEAD_BYTES as u64 || rest.start >= SMALL_CUTS_END {
            return Ok(());
        }
        let style = match self.style {
            Some(style) => style,
            None => CutStyle::of(&read_patched(base, self.patch, 0..HEAD_BYTES as u64 + 1).await?),
        };
        if style == CutStyle::Standard {
            return Ok(());
        }
        let mut bytes = read_patched(base, self.patch, rest).await?;
        while !bytes.is_empty() && self.offset < SMALL_CUTS_END {
            let length = style.next_length(self.offset, &bytes);
            self.push(PatchPart::CutLeaf(bytes.split_to(length)), length as u64);
        }
        Ok(())
    }

    /// Adds leaves of the standard size.
    fn cut_up_to(&mut self, end: u64) {
        while self.offset < end {
            let Self { offset, patch, .. } = *self;
            let is_hole =
                |bytes| offset >= patch.kept() && offset + bytes <= end && !patch.has_writes_in(offset..offset + bytes);
            if self.takes_node() && is_hole(node_bytes()) {
                self.push(PatchPart::ZeroNode, node_bytes());
            } else if is_hole(LEAF_BYTES) {
                self.push(PatchPart::ZeroLeaf, LEAF_BYTES);
            } else {
                let bytes = LEAF_BYTES.min(end - offset);
                self.push(PatchPart::NewLeaf(offset..offset + bytes), bytes);
            }
        }
    }
}

async fn read_patched(base: Option<&StoredFile>, patch: &FilePatch, range: Range<u64>) -> Result<Bytes> {
    let old = match base {
        Some(base) => base.read_at(patch.base_range(&range)).await?,
        None => Vec::new(),
    };
    Ok(patch.read(range, &old))
}

/// Makes and stores the chunks of a plan.
struct PatchWriter<'a> {
    transaction: &'a Transaction,
    job: &'a ReplicationJob,
    base: Option<&'a StoredFile>,
    patch: &'a FilePatch,
    zero_leaf: OnceCell<DagLink>,
    zero_node: OnceCell<DagLink>,
}

impl PatchWriter<'_> {
    async fn write(&self, parts: Vec<PatchPart>, metadata: FileMetadata) -> Result<DagLink> {
        let mut builder = FileBuilder::with_profile(metadata, self.transaction.profile());
        let mut links = stream::iter(parts).map(|part| self.link_to(part)).buffered(CONCURRENT_LEAVES);
        let mut nodes = Vec::new();
        while let Some(link) = links.try_next().await? {
            if link.size != node_bytes() || !builder.add_full_node(link, &mut nodes) {
                builder.add_leaf(link, &mut nodes);
            }
        }
        let root = builder.finish(&mut nodes);
        submit_all(nodes, self.job).await?;
        Ok(root)
    }

    #[boxed]
    async fn link_to(&self, part: PatchPart) -> Result<DagLink> {
        match part {
            PatchPart::OldLeaf(link) | PatchPart::OldNode(link) => Ok(link),
            PatchPart::NewLeaf(range) => self.store_leaf(read_patched(self.base, self.patch, range).await?).await,
            PatchPart::CutLeaf(bytes) => self.store_leaf(bytes).await,
            PatchPart::ZeroLeaf => {
                self.zero_leaf.get_or_try_init(|| self.store_leaf(vec![0; LEAF_BYTES as usize].into())).await.copied()
            }
            PatchPart::ZeroNode => {
                let write =
                    || self.write(vec![PatchPart::ZeroLeaf; DagProfile::STANDARD.width()], FileMetadata::default());
                self.zero_node.get_or_try_init(write).await.copied()
            }
        }
    }

    async fn store_leaf(&self, bytes: Bytes) -> Result<DagLink> {
        let profile = self.transaction.profile();
        let leaf = match bytes.len() {
            ..=SMALL_LEAF_BYTES => profile.leaf(bytes),
            _ => self.transaction.writer.deps.blocking.run(move || profile.leaf(bytes)).await?,
        };
        let (link, chunk) = leaf.ok_or_else(|| FsError::TooLarge(self.transaction.name().to_owned()))?;
        self.job.submit(chunk).await?;
        Ok(link)
    }
}

impl Transaction {
    /// Stores `base` with `patch` applied. A base with a different key from the name's is read and encrypted again. If
    /// `is_final` is set, the chunks that earlier calls staged for the file are renewed and included in its report.
    pub(crate) async fn patch(
        &self,
        base: Option<&StoredFile>,
        patch: &FilePatch,
        metadata: FileMetadata,
        is_final: bool,
    ) -> Result<StagedFile> {
        if patch.size() > MAX_FILE_BYTES {
            return Err(FsError::TooLarge(self.name().to_owned()));
        }
        let job = self.writer.deps.replicate.begin_staging(self.staging()).await;
        let mut plan = PatchPlan { patch, parts: Vec::new(), offset: 0, leaves: 0, style: None };
        if let Some(base) = base.filter(|base| base.key == self.key()) {
            plan.follow(base, self.name()).await?;
            if is_final && let FileStanding::Staged(origin) = &base.token.standing {
                let origin = origin.as_ref().and_then(|origin| Cid::from_bytes(origin).ok());
                let mut nodes = self.writer.trees().new_nodes(self.name(), self.replicas(), self.key());
                nodes.source = nodes.source.impatient();
                self.writer.lend_reserve(&nodes.name, &job).await;
                self.writer
                    .trees()
                    .confirm_gained(&nodes, (origin.map(Into::into), base.link.cid.into()), (&job, false))
                    .await?;
            }
        }
        if self.key().is_none() {
            plan.cut_small(base).await?;
        }
        plan.cut_up_to(patch.size());
        let writer = PatchWriter {
            transaction: self,
            job: &job,
            base,
            patch,
            zero_leaf: OnceCell::new(),
            zero_node: OnceCell::new(),
        };
        let link = writer.write(plan.parts, metadata).await?;
        Ok(StagedFile::new(link, job.finish().await?))
    }
}
