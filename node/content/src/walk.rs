//! Reads a tree in order, while it prefetches what comes next within a byte budget.
//!
//! A walk consists of *steps*. Reading a step gives an item for the consumer and the step's children, which come before
//! its later siblings (pre-order). Steps are read concurrently, the earliest first, so a tree costs about one round
//! trip per level and per window, instead of one per item. [`entries`] has the steps for files and directories.

pub mod entries;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use futures::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream, FuturesUnordered},
};
use p2p_node_util::{blocking::BlockingError, worker::TaskGroup};
use tokio_util::task::AbortOnDropHandle;

use crate::read_ahead::{ReadAheadWindow, ReadBudget, ReadLease};

/// Maximum bytes that a walk holds when it is the only reader.
const WINDOW_BYTES: u64 = 40 << 20;
/// The least that a step is charged, for its task and its item.
const MIN_STEP_BYTES: u64 = 8 << 10;
/// Maximum steps that are read at once.
const MAX_READING: usize = 1024;
/// While at least this many steps are being read, the link is busy and further steps are started in batches.
const BUSY_STEPS: usize = 64;
/// A step may hold this many bytes even if it was granted fewer. No node that this program builds is larger.
pub(crate) const SLACK_BYTES: u64 = 256 << 10;
/// The most that a node is expected to take before it is read.
pub(crate) const NODE_BYTES: u64 = 64 << 10;

/// One unit of reading in a walk.
pub trait WalkStep: Sized + Send + 'static {
    /// What the consumer gets. Errors are items too, so that they arrive in order.
    type Item: Send + 'static;

    /// Returns the bytes that the step expects to hold once it is read.
    fn expected_bytes(&self) -> u64;

    /// Reads the step. It is `granted` fewer bytes than it expects only if the consumer is waiting for it. A step that
    /// finds that it needs more returns itself as its only child, with a larger expectation.
    fn read(self, granted: u64) -> impl Future<Output = WalkedStep<Self>> + Send;
}

/// The result of reading a step.
#[derive(Debug)]
pub struct WalkedStep<S: WalkStep> {
    /// What the consumer gets, before the items of the children.
    pub item: Option<S::Item>,
    /// The memory that the item and the children take.
    pub held_bytes: u64,
    /// The steps that follow, in order.
    pub children: Vec<S>,
}

impl<S: WalkStep> WalkedStep<S> {
    /// Returns the outcome of a small step without children.
    pub fn last(item: S::Item) -> Self {
        Self { item: Some(item), held_bytes: 0, children: Vec::new() }
    }

    /// Returns the outcome of a step that has no item of its own.
    pub fn replaced_by(children: Vec<S>) -> Self {
        Self { item: None, held_bytes: 0, children }
    }
}

/// Starts walks, which share the node's read-ahead budget. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TreeWalker {
    pub(crate) budget: ReadBudget,
    tasks: TaskGroup,
}

impl TreeWalker {
    /// Creates a walker with a budget of its own, whose steps run in the group `tasks`.
    pub fn new(tasks: TaskGroup) -> Self {
        Self { budget: ReadBudget::default(), tasks }
    }

    /// Returns the items of `tops` and of their descendants, in pre-order. The stream ends with an error if the node
    /// stops. Dropping it cancels the work.
    pub fn walk<S: WalkStep>(&self, tops: Vec<S>) -> BoxStream<'static, Result<S::Item, BlockingError>> {
        let walk = OrderedWalk {
            window: self.budget.window(WINDOW_BYTES),
            tasks: self.tasks.clone(),
            slots: VecDeque::from([WalkSlot::Waiting(tops.into_iter())]),
            reading: FuturesUnordered::new(),
            arrived: HashMap::new(),
            started: 0,
            changes: 0,
        };
        stream::try_unfold(walk, async |mut walk| Ok(walk.next().await?.map(|item| (item, walk)))).boxed()
    }
}

/// Yields a step's number and outcome, unless the node stops.
type StepTask<S> = AbortOnDropHandle<Option<(u64, WalkedStep<S>)>>;

enum WalkSlot<S: WalkStep> {
    /// Siblings that have not been started.
    Waiting(std::vec::IntoIter<S>),
    /// A started step, with its number.
    Reading(u64, ReadLease),
    Read(Option<Box<S::Item>>, ReadLease),
}

struct OrderedWalk<S: WalkStep> {
    window: Arc<ReadAheadWindow>,
    tasks: TaskGroup,
    /// Everything that is known and not yet consumed, in the consumer's order.
    slots: VecDeque<WalkSlot<S>>,
    /// Each step is a task. A future that stopped being polled while the consumer is busy could keep its place in a
    /// queue that the consumer's own reads need.
    reading: FuturesUnordered<StepTask<S>>,
    /// The outcomes that have not been put into their slots yet.
    arrived: HashMap<u64, WalkedStep<S>>,
    started: u64,
    /// The number of steps that have arrived or were consumed since the last refill.
    changes: usize,
}

impl<S: WalkStep> OrderedWalk<S> {
    async fn next(&mut self) -> Result<Option<S::Item>, BlockingError> {
        loop {
            tokio::task::coop::consume_budget().await;
            while self.receive().now_or_never().transpose()? == Some(true) {}
            // A refill visits every slot, so it waits for a number of changes that is proportional to theirs.
            if self.changes > self.slots.len() / 8 {
                self.refill();
            }
            let Some(first) = self.slots.pop_front() else { return Ok(None) };
            match self.settle(first) {
                (WalkSlot::Read(item, _lease), children) => {
                    self.changes += 1;
                    if let Some(children) = children {
                        self.slots.push_front(children);
                    }
                    if let Some(item) = item {
                        return Ok(Some(*item));
                    }
                }
                (waiting @ WalkSlot::Waiting(_), _) => {
                    self.slots.push_front(waiting);
                    self.refill();
                }
                (reading @ WalkSlot::Reading(..), _) => {
                    self.slots.push_front(reading);
                    if self.changes > 0 && self.reading.len() < BUSY_STEPS {
                        self.refill();
                    }
                    self.receive().await?;
                }
            }
        }
    }

    /// Waits for a step to arrive. Returns `false` if none is being read. Cancel-safe.
    async fn receive(&mut self) -> Result<bool, BlockingError> {
        let Some(ended) = self.reading.next().await else { return Ok(false) };
        let (number, outcome) = ended.ok().flatten().ok_or(BlockingError)?;
        self.arrived.insert(number, outcome);
        self.changes += 1;
        Ok(true)
    }

    /// Puts the outcome of a step into its slot if it has arrived. Also returns the slot of its children.
    fn settle(&mut self, slot: WalkSlot<S>) -> (WalkSlot<S>, Option<WalkSlot<S>>) {
        let WalkSlot::Reading(number, _) = &slot else { return (slot, None) };
        let Some(WalkedStep { item, held_bytes, children }) = self.arrived.remove(number) else { return (slot, None) };
        let lease = self.window.charge(held_bytes.max(MIN_STEP_BYTES));
        let children = (!children.is_empty()).then(|| WalkSlot::Waiting(children.into_iter()));
        (WalkSlot::Read(item.map(Box::new), lease), children)
    }

    /// Starts the earliest waiting steps that fit.
    fn refill(&mut self) {
        self.changes = 0;
        let mut later = std::mem::take(&mut self.slots);
        let mut bytes_before = 0;
        let mut has_space = true;
        while let Some(slot) = later.pop_front() {
            let (mut slot, children) = self.settle(slot);
            if let Some(children) = children {
                later.push_front(children);
            }
            match &mut slot {
                WalkSlot::Reading(_, lease) | WalkSlot::Read(_, lease) => bytes_before += lease.bytes,
                WalkSlot::Waiting(steps) => {
                    has_space = has_space && self.start_all(steps, &mut bytes_before);
                    if steps.len() == 0 {
                        continue;
                    }
                }
            }
            self.slots.push_back(slot);
        }
    }

    /// Starts `steps` for as long as they fit, and returns whether all did. The slots before them hold `bytes_before`.
    fn start_all(&mut self, steps: &mut std::vec::IntoIter<S>, bytes_before: &mut u64) -> bool {
        // Half of the free window is left for the children of these steps, which will be needed before their siblings.
        let bytes_after = self.window.held() - *bytes_before;
        let allowance = self.window.limit().saturating_sub(bytes_after) / 2;
        while let Some(expected) = steps.as_slice().first().map(|step| step.expected_bytes().max(MIN_STEP_BYTES)) {
            let is_awaited = *bytes_before == 0;
            let fits = bytes_before.saturating_add(expected) <= allowance && self.reading.len() < MAX_READING;
            if !is_awaited && !fits {
                return false;
            }
            let granted = expected.min(allowance.max(SLACK_BYTES));
            let Some(step) = steps.next() else { break };
            let number = self.started;
            self.started += 1;
            let task = self.tasks.task(async move { (number, step.read(granted).await) });
            self.reading.push(AbortOnDropHandle::new(task));
            self.slots.push_back(WalkSlot::Reading(number, self.window.charge(granted)));
            *bytes_before += granted;
        }
        true
    }
}
