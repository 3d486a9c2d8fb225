//! Expected state of the network: acknowledged content, removed content and unrepaired damage.
//!
//! The model is pure. It takes events, never queries a node, and decides which faults are allowed and what must hold.

use std::collections::{BTreeMap, BTreeSet};

/// A catalogue entry: its publisher and optional name.
pub type EntryId = (String, Option<String>);

/// Expected state of one file or tree.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TrackedContent {
    /// Root CID, once an add has reported it.
    pub cid: Option<String>,
    /// Digest that a download must match.
    pub digest: [u8; 32],
    /// CIDs of its chunks and manifest chunks, or `None` until queried.
    pub chunks: Option<BTreeSet<String>>,
    /// Entries that reference it, according to completed adds and removals.
    entries: BTreeSet<EntryId>,
    /// Whether an interrupted add or removal may have left another entry that references it.
    unsure: bool,
    /// Whether its add reported too few copies, and no repair has been seen since.
    under_replicated: bool,
    busy: bool,
}

/// What the network must do with a content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContentStatus {
    /// Acknowledged and not removed, so it must be readable.
    Kept,
    /// Published with too few copies, so it may be lost.
    UnderReplicated,
    /// Removed, so it must disappear.
    Removed,
    /// May or may not exist.
    Unsure,
}

/// Exclusive claim on a content during an add or removal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContentClaim {
    /// Number of the content.
    pub content: u64,
    entry_id: EntryId,
    /// The content that this add replaces in the entry.
    replaces: Option<u64>,
    /// Sequence number, in order of start.
    number: u64,
}

/// How an add or a removal ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpOutcome {
    /// The operation was acknowledged.
    Done,
    /// The operation took effect with too few copies.
    UnderReplicated,
    /// The operation had no effect.
    Refused,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// Expected state of all contents, and the unrepaired damage.
#[derive(Debug)]
pub struct ChaosModel {
    copies: usize,
    contents: BTreeMap<u64, TrackedContent>,
    running: BTreeSet<u64>,
    next: u64,
    /// Nodes that lost copies, each with the next add's sequence number at that time.
    damaged: BTreeMap<usize, u64>,
    /// How often each node has lost its disk.
    wipes: BTreeMap<usize, u32>,
}

impl ChaosModel {
    /// Creates an empty model of a network that keeps `copies` copies.
    pub fn new(copies: usize) -> Self {
        Self {
            copies,
            contents: BTreeMap::new(),
            running: BTreeSet::new(),
            next: 0,
            damaged: BTreeMap::new(),
            wipes: BTreeMap::new(),
        }
    }

    /// Returns a content by number.
    pub fn content(&self, number: u64) -> Option<&TrackedContent> {
        self.contents.get(&number)
    }

    /// Returns the status of a content.
    pub fn status(&self, number: u64) -> ContentStatus {
        let Some(content) = self.contents.get(&number) else { return ContentStatus::Unsure };
        match (content.busy, content.entries.is_empty(), content.unsure) {
            (true, true, _) | (_, true, true) => ContentStatus::Unsure,
            (_, false, _) if content.under_replicated => ContentStatus::UnderReplicated,
            (_, false, _) => ContentStatus::Kept,
            (false, true, false) => ContentStatus::Removed,
        }
    }

    /// Returns whether a content is kept and has no operation in progress.
    pub fn is_settled(&self, number: u64) -> bool {
        self.status(number) == ContentStatus::Kept && !self.is_busy(number)
    }

    /// Returns the contents that have `status`, in order.
    pub fn all(&self, status: ContentStatus) -> Vec<u64> {
        self.contents.keys().copied().filter(|number| self.status(*number) == status).collect()
    }

    /// Returns the idle contents that an entry of `peer` references.
    pub fn published_by(&self, peer: &str) -> Vec<u64> {
        let has = |content: &TrackedContent| !content.busy && content.entries.iter().any(|(by, _)| by == peer);
        self.contents.iter().filter(|(_, content)| has(content)).map(|(number, _)| *number).collect()
    }

    /// Starts an add. Returns `None` if this content or the one it replaces is busy, or if the replaced content's
    /// chunks are unknown, because their removal could not be checked.
    pub fn begin_add(&mut self, content: u64, digest: [u8; 32], entry_id: EntryId) -> Option<ContentClaim> {
        let named = entry_id.1.is_some();
        let replaces = self
            .contents
            .iter()
            .find(|(number, other)| named && **number != content && other.entries.contains(&entry_id))
            .map(|(number, _)| *number);
        let unknown = |number: &u64| self.contents.get(number).is_some_and(|content| content.chunks.is_none());
        if replaces.as_ref().is_some_and(unknown) {
            return None;
        }
        if [Some(content), replaces].iter().flatten().any(|number| self.is_busy(*number)) {
            return None;
        }
        let entry = self.contents.entry(content).or_default();
        entry.digest = digest;
        entry.busy = true;
        if let Some(other) = replaces.and_then(|other| self.contents.get_mut(&other)) {
            other.busy = true;
        }
        let number = self.next;
        self.next += 1;
        self.running.insert(number);
        Some(ContentClaim { content, entry_id, replaces, number })
    }

    /// Finishes an add. `cid` is the root, if the add was published.
    pub fn end_add(&mut self, claim: &ContentClaim, outcome: OpOutcome, cid: Option<String>) {
        self.running.remove(&claim.number);
        let published = matches!(outcome, OpOutcome::Done | OpOutcome::UnderReplicated);
        if let Some(other) = claim.replaces.and_then(|other| self.contents.get_mut(&other)) {
            other.busy = false;
            if outcome != OpOutcome::Refused {
                other.entries.remove(&claim.entry_id);
                other.unsure |= outcome == OpOutcome::Unknown;
            }
        }
        let content = self.contents.entry(claim.content).or_default();
        content.busy = false;
        content.cid = content.cid.take().or(cid);
        if published {
            // Content that already has all its copies is unaffected by an under-replicated add.
            content.under_replicated =
                outcome == OpOutcome::UnderReplicated && (content.under_replicated || content.entries.is_empty());
            content.entries.insert(claim.entry_id.clone());
        }
        content.unsure |= outcome == OpOutcome::Unknown;
    }

    /// Starts removing all of `peer`'s entries for a content. Returns `None` if the content is busy.
    pub fn begin_removal(&mut self, content: u64, peer: &str) -> Option<ContentClaim> {
        let entry = self.contents.get_mut(&content).filter(|entry| !entry.busy)?;
        entry.busy = true;
        Some(ContentClaim { content, entry_id: (peer.to_owned(), None), replaces: None, number: u64::MAX })
    }

    /// Finishes a removal.
    pub fn end_removal(&mut self, claim: &ContentClaim, outcome: OpOutcome) {
        let content = self.contents.entry(claim.content).or_default();
        content.busy = false;
        if outcome != OpOutcome::Refused {
            content.entries.retain(|(peer, _)| *peer != claim.entry_id.0);
            // An under-replicated removal may exist on one node only, and be lost with its disk.
            content.unsure |= outcome != OpOutcome::Done;
        }
    }

    /// Records the chunks of a content.
    pub fn set_chunks(&mut self, content: u64, chunks: BTreeSet<String>) {
        if let Some(content) = self.contents.get_mut(&content) {
            content.chunks = Some(chunks);
        }
    }

    /// Returns whether `node` may lose copies. At most k − 1 nodes may between two repairs.
    pub fn may_damage(&self, node: usize) -> bool {
        self.damaged.contains_key(&node) || self.damaged.len() + 1 < self.copies
    }

    /// Records that `node` lost copies.
    pub fn mark_damaged(&mut self, node: usize) {
        self.damaged.insert(node, self.next);
    }

    /// Records that `node` lost its disk.
    pub fn mark_wiped(&mut self, node: usize) {
        *self.wipes.entry(node).or_default() += 1;
    }

    /// Returns how often `node` has lost its disk.
    pub fn wipes_of(&self, node: usize) -> u32 {
        self.wipes.get(&node).copied().unwrap_or(0)
    }

    /// Returns whether all adds started before the last damage have finished. Such an add may have lost chunks, which
    /// are not repaired until it is published.
    pub fn may_check_repair(&self) -> bool {
        let latest = self.damaged.values().max().copied().unwrap_or_default();
        self.running.first().is_none_or(|number| *number >= latest)
    }

    /// Records a completed repair. `placed` lists the under-replicated contents that now have all their copies.
    pub fn mark_repaired(&mut self, placed: &[u64]) {
        self.damaged.clear();
        for number in placed {
            if let Some(content) = self.contents.get_mut(number) {
                content.under_replicated = false;
            }
        }
    }

    fn is_busy(&self, number: u64) -> bool {
        self.contents.get(&number).is_some_and(|content| content.busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry_of(peer: &str, name: Option<&str>) -> EntryId {
        (peer.into(), name.map(str::to_owned))
    }

    fn add(model: &mut ChaosModel, content: u64, at: EntryId, outcome: OpOutcome) {
        let claim = model.begin_add(content, [0; 32], at).expect("content is idle");
        model.end_add(&claim, outcome, None);
        model.set_chunks(content, [content.to_string()].into());
    }

    fn remove(model: &mut ChaosModel, content: u64, peer: &str, outcome: OpOutcome) {
        let claim = model.begin_removal(content, peer).expect("content is idle");
        model.end_removal(&claim, outcome);
    }

    #[test]
    fn content_is_kept_until_both_publishers_remove_it() {
        let mut model = ChaosModel::new(3);
        add(&mut model, 1, entry_of("a", None), OpOutcome::Done);
        add(&mut model, 1, entry_of("b", None), OpOutcome::Done);
        remove(&mut model, 1, "a", OpOutcome::Done);
        assert_eq!(model.status(1), ContentStatus::Kept);
        remove(&mut model, 1, "b", OpOutcome::Done);
        assert_eq!(model.status(1), ContentStatus::Removed);
        add(&mut model, 1, entry_of("a", None), OpOutcome::UnderReplicated);
        assert_eq!(model.status(1), ContentStatus::UnderReplicated);
        model.mark_repaired(&[1]);
        assert_eq!(model.status(1), ContentStatus::Kept);
    }

    #[test]
    fn add_under_a_name_replaces_the_previous_content() {
        let mut model = ChaosModel::new(3);
        add(&mut model, 1, entry_of("a", Some("n")), OpOutcome::Done);
        add(&mut model, 1, entry_of("b", None), OpOutcome::Done);
        add(&mut model, 2, entry_of("a", Some("n")), OpOutcome::Done);
        assert_eq!((model.status(1), model.status(2)), (ContentStatus::Kept, ContentStatus::Kept));
        remove(&mut model, 1, "b", OpOutcome::Done);
        assert_eq!(model.status(1), ContentStatus::Removed);
        add(&mut model, 3, entry_of("a", Some("n")), OpOutcome::Unknown);
        assert_eq!((model.status(2), model.status(3)), (ContentStatus::Unsure, ContentStatus::Unsure));
        // Content with unknown chunks is not replaced.
        let unknown = model.begin_add(6, [0; 32], entry_of("b", Some("n"))).expect("content is idle");
        model.end_add(&unknown, OpOutcome::Done, None);
        assert_eq!(model.begin_add(7, [0; 32], entry_of("b", Some("n"))), None);
        // Unnamed entries do not replace each other.
        add(&mut model, 4, entry_of("a", None), OpOutcome::Done);
        add(&mut model, 5, entry_of("a", None), OpOutcome::Done);
        assert_eq!((model.status(4), model.status(5)), (ContentStatus::Kept, ContentStatus::Kept));
    }

    #[test]
    fn interrupted_operations_are_unsure_and_busy_content_is_exclusive() {
        let mut model = ChaosModel::new(3);
        add(&mut model, 1, entry_of("a", None), OpOutcome::Done);
        add(&mut model, 1, entry_of("b", None), OpOutcome::Unknown);
        assert_eq!(model.status(1), ContentStatus::Kept);
        remove(&mut model, 1, "a", OpOutcome::Done);
        assert_eq!(model.status(1), ContentStatus::Unsure);
        add(&mut model, 2, entry_of("a", None), OpOutcome::Done);
        remove(&mut model, 2, "a", OpOutcome::Refused);
        assert_eq!(model.status(2), ContentStatus::Kept);
        let removal = model.begin_removal(2, "a").expect("content is idle");
        assert_eq!(model.begin_add(2, [0; 32], entry_of("a", None)), None);
        assert_eq!(model.begin_removal(2, "a"), None);
        assert!(model.published_by("a").is_empty());
        model.end_removal(&removal, OpOutcome::Unknown);
        assert_eq!(model.status(2), ContentStatus::Unsure);
    }

    #[test]
    fn at_most_k_minus_one_nodes_are_damaged_between_repairs() {
        let mut model = ChaosModel::new(3);
        model.mark_damaged(0);
        assert!(model.may_damage(4));
        model.mark_damaged(4);
        assert!(!model.may_damage(1) && model.may_damage(4));
        model.mark_repaired(&[]);
        assert!(model.may_damage(1));
    }

    #[test]
    fn repair_check_waits_for_adds_started_before_the_damage() {
        let mut model = ChaosModel::new(3);
        let before = model.begin_add(1, [0; 32], entry_of("a", None)).expect("content is idle");
        model.mark_damaged(0);
        let after = model.begin_add(2, [0; 32], entry_of("a", None)).expect("content is idle");
        assert!(!model.may_check_repair());
        model.end_add(&before, OpOutcome::Done, None);
        assert!(model.may_check_repair());
        model.end_add(&after, OpOutcome::Done, None);
        assert!(model.may_check_repair());
    }
}
