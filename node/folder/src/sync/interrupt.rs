//! Says when a round must end at once: its user has paused the folder, or has left out what it may be sending.
//!
//! The worker then drops the round, which leaves the folder as a restart would.

use std::{collections::VecDeque, future::pending, mem, path::PathBuf, sync::Arc, time::Duration};

use p2p_node_content::scanner::PatternEdit;
use p2p_node_util::lock;
use p2p_node_vfs::tree::TreePath;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{changes::ChangeInbox, worker::RoundRequest};

/// How often a round reads its pattern files again. No event comes on a share, or for the file behind a link.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as that reading, for a folder with thousands of such files.
const PAUSE_PER_POLL: u32 = 20;

/// The commands for one folder, in their order.
#[derive(Debug)]
pub(super) struct RequestQueue {
    receiver: mpsc::Receiver<RoundRequest>,
    waiting: VecDeque<RoundRequest>,
}

impl RequestQueue {
    pub(super) fn new(receiver: mpsc::Receiver<RoundRequest>) -> Self {
        Self { receiver, waiting: VecDeque::new() }
    }

    async fn receive(&mut self) {
        match self.receiver.recv().await {
            Some(request) => self.waiting.push_back(request),
            None => pending().await,
        }
    }

    /// Returns the next request. It obeys the pauses and patterns of those behind it, or its round would send what they
    /// hold back. Cancel-safe.
    pub(super) async fn next(&mut self) -> RoundRequest {
        if self.waiting.is_empty() {
            self.receive().await;
        }
        while let Ok(request) = self.receiver.try_recv() {
            self.waiting.push_back(request);
        }
        let mut request = self.waiting.pop_front().expect("one has been received");
        for RoundRequest { command: later, .. } in &self.waiting {
            if later.paused == Some(true) {
                request.command.paused = later.paused;
            }
            if !later.options.exclude.is_empty() {
                request.command.options.exclude.clone_from(&later.options.exclude);
            }
        }
        request
    }

    /// Makes a request whose round was ended the next again.
    pub(super) fn put_back(&mut self, request: RoundRequest) {
        self.waiting.push_front(request);
    }

    /// Gives the `notes` of a command that has set these patterns to the waiting commands that they came from.
    pub(super) fn pass_on(&mut self, exclude: &[String], notes: &[String]) {
        let is_source = |request: &&mut RoundRequest| !exclude.is_empty() && request.command.options.exclude == exclude;
        for request in self.waiting.iter_mut().filter(is_source) {
            request.notes.extend_from_slice(notes);
        }
    }

    /// Waits for a pause, or for other patterns than `exclude`. A script that repeats its patterns ends no upload.
    async fn holds_back(&mut self, exclude: &[String]) {
        loop {
            self.receive().await;
            let command = &self.waiting.back().expect("one has been received").command;
            let given = &command.options.exclude;
            if command.paused == Some(true) || !given.is_empty() && given != exclude {
                return;
            }
        }
    }
}

/// Watches over one round.
pub(super) struct RoundInterrupter {
    inbox: Arc<ChangeInbox>,
    top: PathBuf,
    /// The given patterns that the round obeys.
    exclude: Vec<String>,
}

impl RoundInterrupter {
    pub(super) fn new(inbox: Arc<ChangeInbox>, top: PathBuf, exclude: Vec<String>) -> Self {
        // The round's own scan reads these.
        lock(&inbox.pattern_events).clear();
        Self { inbox, top, exclude }
    }

    /// Runs a round, or returns `None` if it has dropped it.
    pub(super) async fn run<T>(&self, requests: &mut RequestQueue, round: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = requests.holds_back(&self.exclude) => None,
            outcome = self.run_until_edit(round) => outcome,
        }
    }

    async fn run_until_edit<T>(&self, round: impl Future<Output = T>) -> Option<T> {
        let mut round = std::pin::pin!(round);
        let mut poll_at = Instant::now() + POLL_INTERVAL;
        loop {
            let is_poll = tokio::select! {
                biased;
                () = self.inbox.pattern_event.notified() => false,
                () = sleep_until(poll_at) => true,
                outcome = &mut round => return Some(outcome),
            };
            let began = Instant::now();
            let mut directories = Vec::from_iter(mem::take(&mut *lock(&self.inbox.pattern_events)));
            if is_poll {
                directories.extend(self.inbox.filter.pattern_directories());
            }
            // The round stands still meanwhile, so it cannot commit what is about to be left out.
            if self.hides_more(directories).await {
                return None;
            }
            if is_poll {
                poll_at = Instant::now() + POLL_INTERVAL.max(PAUSE_PER_POLL * began.elapsed());
            }
            // Even a program that writes a pattern file without end leaves the round its turn.
            if let std::task::Poll::Ready(outcome) = futures::poll!(&mut round) {
                return Some(outcome);
            }
        }
    }

    /// Returns whether the pattern files of these directories now leave out more of what is on the disk. One that was
    /// only touched does not, nor one of another machine, which the folder has obeyed since it was stored.
    async fn hides_more(&self, directories: Vec<TreePath>) -> bool {
        if directories.is_empty() {
            return false;
        }
        let inbox = self.inbox.clone();
        let top = self.top.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let mut hides_more = false;
            for directory in directories {
                let edit = inbox.filter.take_edit(&top, &directory);
                hides_more |= edit == PatternEdit::HidesMore;
                if edit != PatternEdit::None {
                    inbox.report([directory]);
                }
            }
            hides_more
        });
        reading.await.unwrap_or(true)
    }
}
