//! Progress display: a bar on a terminal, an occasional line otherwise, nothing with `-q`.

use std::{
    cell::{Cell, RefCell},
    io::{self, IsTerminal as _, Write as _},
    path::Path,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use p2p_node_api::client::EventStream;
use p2p_node_content::ingest::{ReadOptions, dry_run_add};
use p2p_node_daemon::{error::Error, report::ProgressReport, settings::units::human_size};
use serde::de::DeserializeOwned;

use super::{
    output::{Printer, single_result},
    text,
};

/// Interval between progress lines when stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Refresh rate of the bar.
const DRAWS_PER_SECOND: u8 = 10;
/// Interval between spinner ticks while there is no progress.
const SPINNER_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum characters of the current path shown beside the bar.
const NAME_CHARS: usize = 30;

/// Shows the progress of one path.
pub(super) struct ProgressMeter {
    command: &'static str,
    subject: String,
    mode: MeterMode,
    /// The size of a folder, once [`measure`](Self::measure) has found it.
    measured_bytes: Arc<OnceLock<u64>>,
}

enum MeterMode {
    Bar(ProgressBar, Cell<bool>),
    Lines(RefCell<Instant>, Instant),
    Silent,
}

impl ProgressMeter {
    /// Creates a meter for `command` on `subject`. Draws nothing yet.
    pub(super) fn new(command: &'static str, subject: &str, output: &Printer) -> Self {
        let mode = if output.is_quiet() {
            MeterMode::Silent
        } else if io::stderr().is_terminal() {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(DRAWS_PER_SECOND));
            MeterMode::Bar(bar, Cell::new(false))
        } else {
            let now = Instant::now();
            MeterMode::Lines(RefCell::new(now), now)
        };
        Self { command, subject: text::escape(subject), mode, measured_bytes: Arc::default() }
    }

    /// Measures a folder in the background, so that the bar has a total. The daemon reads a folder in one pass, and
    /// knows its size only at the end. Without a terminal, nothing is measured.
    pub(super) fn measure(&self, folder: &Path, options: ReadOptions, data_dir: &Path) {
        if !matches!(self.mode, MeterMode::Bar(..)) || !folder.is_dir() {
            return;
        }
        let folder = folder.to_owned();
        let data_dir = data_dir.to_owned();
        let measured_bytes = self.measured_bytes.clone();
        std::thread::spawn(move || {
            if let Ok(summary) = dry_run_add(&folder, "", options, Some(&data_dir), drop) {
                measured_bytes.get_or_init(|| summary.bytes);
            }
        });
    }

    /// Updates the display.
    pub(super) fn show(&self, now: &ProgressReport) {
        match &self.mode {
            MeterMode::Silent => {}
            MeterMode::Bar(bar, started) => {
                if !started.replace(true) {
                    bar.set_style(style(false));
                    bar.set_prefix(self.command);
                    bar.enable_steady_tick(SPINNER_INTERVAL);
                }
                let total = now.total_bytes.or(self.measured_bytes.get().copied());
                if let Some(total) = total.filter(|total| bar.length() != Some((*total).max(now.bytes))) {
                    bar.set_style(style(true));
                    bar.set_length(total.max(now.bytes));
                }
                // Never move the bar backwards. A chunk is briefly counted as pending twice while it passes from the
                // reader to the sender.
                bar.set_position(done_bytes(now).max(bar.position()));
                bar.set_message(self.message(now));
            }
            MeterMode::Lines(last, started) => {
                if last.borrow().elapsed() >= LINE_INTERVAL {
                    last.replace(Instant::now());
                    let _unread = writeln!(io::stderr(), "{}", self.line(now, started.elapsed()));
                }
            }
        }
    }

    /// Shows the progress of a response, and returns its only result once the bar is cleared.
    pub(super) async fn follow<T: DeserializeOwned>(self, answer: EventStream<T>) -> Result<T, Error> {
        let result = single_result(answer, |now| self.show(now)).await;
        self.finish();
        result
    }

    /// Clears the bar.
    pub(super) fn finish(&self) {
        if let MeterMode::Bar(bar, _) = &self.mode {
            bar.finish_and_clear();
        }
    }

    fn message(&self, now: &ProgressReport) -> String {
        let name = now.current.as_deref().map_or_else(|| self.subject.clone(), text::escape);
        let skipped = name.chars().count().saturating_sub(NAME_CHARS);
        if skipped > 0 {
            // The end of a path is more informative than its start.
            std::iter::once('…').chain(name.chars().skip(skipped + 1)).collect()
        } else {
            name
        }
    }

    fn line(&self, now: &ProgressReport, elapsed: Duration) -> String {
        let rate = (done_bytes(now) as f64 / elapsed.as_secs_f64().max(0.001)) as u64;
        let of = now.total_bytes.map(|total| format!(" of {}", human_size(total))).unwrap_or_default();
        format!("{} {}: {}{of}, {}/s", self.command, self.subject, human_size(done_bytes(now)), human_size(rate))
    }
}

/// Returns the bytes that are finished. For an add, these are the bytes that have reached the other machines.
fn done_bytes(now: &ProgressReport) -> u64 {
    now.bytes.saturating_sub(now.pending_bytes)
}

/// Returns the bar or spinner style, or indicatif's default if the template is rejected.
fn style(total_known: bool) -> ProgressStyle {
    let template = if total_known {
        "{prefix} [{bar:20}] {binary_bytes}/{binary_total_bytes}  {binary_bytes_per_sec}  {eta} left  {wide_msg}"
    } else {
        "{prefix} {spinner} {binary_bytes}  {binary_bytes_per_sec}  {msg}"
    };
    let fallback = if total_known { ProgressStyle::default_bar() } else { ProgressStyle::default_spinner() };
    ProgressStyle::with_template(template).unwrap_or(fallback).progress_chars("=> ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meter(subject: &str) -> ProgressMeter {
        ProgressMeter {
            command: "add",
            subject: text::escape(subject),
            mode: MeterMode::Silent,
            measured_bytes: Arc::default(),
        }
    }

    #[test]
    fn plain_line_shows_the_acknowledged_bytes_and_their_rate() {
        let now = ProgressReport {
            bytes: 5 << 20,
            pending_bytes: 2 << 20,
            total_bytes: Some(6 << 20),
            ..ProgressReport::default()
        };
        let line = meter("a\u{1b}b").line(&now, Duration::from_secs(3));
        assert_eq!(line, "add a\\u{1b}b: 3.0 MiB of 6.0 MiB, 1.0 MiB/s");
    }

    #[test]
    fn a_long_name_keeps_its_end() {
        let now = ProgressReport { current: Some(format!("{}/end", "x".repeat(90))), ..ProgressReport::default() };
        let message = meter("s").message(&now);
        assert!(message.starts_with("…x") && message.ends_with("/end"), "{message}");
        assert_eq!(message.chars().count(), NAME_CHARS);
    }

    #[test]
    fn the_templates_are_accepted() {
        for known in [true, false] {
            let bar = ProgressBar::hidden();
            bar.set_style(style(known));
            bar.set_length(10);
            bar.set_position(20);
            bar.finish_and_clear();
        }
        assert!(ProgressStyle::with_template("{prefix} [{bar:24}] {binary_bytes_per_sec} {eta} left {msg}").is_ok());
    }
}
