//! Interrupts a running sync round when the user pauses the folder, or excludes files that the round may be sending.
//!
//! The worker then drops the round's future, which leaves the folder in the same state as a restart would.

use std::{collections::VecDeque, future::pending, mem, path::PathBuf, sync::Arc, time::Duration};

use p2p_node_content::scanner::PatternEdit;
use p2p_node_util::lock;
use p2p_node_vfs::trees::TreePath;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{changes::ChangeInbox, worker::RoundRequest};

/// How often a round rereads its pattern files. Watches report no events on a network share, or for the target of a
/// symbolic link. Polling does not notice a new pattern file in a subdirectory, so without a watch such a file does not
/// interrupt the round.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between polls is at least this multiple of the time that one poll takes. This matters for a folder with
/// thousands of pattern files.
const PAUSE_PER_POLL: u32 = 20;

/// The queued commands for one folder, in order of arrival.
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

    /// Returns the next request, with the pauses and exclude patterns of later queued requests already applied.
    /// Otherwise its round would send files that those requests hold back. Cancel-safe.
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

    /// Puts a request whose round was interrupted back at the front of the queue.
    pub(super) fn put_back(&mut self, request: RoundRequest) {
        self.waiting.push_front(request);
    }

    /// Copies `notes` to the queued commands that have the patterns `exclude`. An earlier command has applied those
    /// patterns on their behalf, and the notes resulted from that.
    pub(super) fn pass_on(&mut self, exclude: &[String], notes: &[String]) {
        let is_source = |request: &&mut RoundRequest| !exclude.is_empty() && request.command.options.exclude == exclude;
        for request in self.waiting.iter_mut().filter(is_source) {
            request.notes.extend_from_slice(notes);
        }
    }

    /// Waits for a command that pauses the folder or has patterns other than `exclude`. A script that repeats the same
    /// patterns therefore does not interrupt an upload.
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

/// Runs one sync round, and interrupts it if the folder is paused or more files are excluded.
pub(super) struct RoundInterrupter {
    inbox: Arc<ChangeInbox>,
    top: PathBuf,
    /// The `--exclude` patterns that the round applies.
    exclude: Vec<String>,
}

impl RoundInterrupter {
    pub(super) fn new(inbox: Arc<ChangeInbox>, top: PathBuf, exclude: Vec<String>) -> Self {
        // Earlier events can be discarded, because the round's own scan reads those pattern files.
        lock(&inbox.pattern_events).clear();
        Self { inbox, top, exclude }
    }

    /// Runs a round to completion, or returns `None` if the round was interrupted.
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
            // The round is not polled during this check, so it cannot commit files that are about to be excluded.
            if self.hides_more(directories).await {
                return None;
            }
            if is_poll {
                poll_at = Instant::now() + POLL_INTERVAL.max(PAUSE_PER_POLL * began.elapsed());
            }
            // Poll the round once, so that a program that keeps writing a pattern file cannot starve it.
            if let std::task::Poll::Ready(outcome) = futures::poll!(&mut round) {
                return Some(outcome);
            }
        }
    }

    /// Returns whether the pattern files in these directories now exclude more of the files on disk. This is not the
    /// case for a pattern file that was only touched, or for one that came from another machine, because the folder has
    /// applied that since it was stored.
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
