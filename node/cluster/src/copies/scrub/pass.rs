//! Tracks the progress of a scrub pass and computes its read rate.

use std::time::Duration;

use p2p_node_store::{ScrubCursor, ScrubStep};
use p2p_protocol::replication::LocalTime;

/// Minimum bytes per second, so that a small store finishes soon and its disk can sleep.
const MIN_RATE: u64 = 1 << 20;
/// Maximum bytes per second, which leaves most disk time for serving. It takes precedence over the period.
const MAX_RATE: u64 = 32 << 20;

/// Computes the read rate of the scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ScrubPace {
    /// Time within which every chunk is re-read. Never zero.
    pub(super) period: Duration,
}

impl ScrubPace {
    /// Returns the duration and interval of passes: half the period, so that a chunk added just after one pass starts
    /// is read in time by the next.
    fn pass_interval(&self) -> Duration {
        self.period / 2
    }

    /// Returns the delay after a step that read `read` of the `left` remaining bytes, in a pass that started at
    /// `began`.
    pub(super) fn wait(&self, read: u64, left: u64, began: LocalTime, now: LocalTime) -> Duration {
        let elapsed = Duration::from_secs(now.0.saturating_sub(began.0));
        let time = self.pass_interval().saturating_sub(elapsed).as_secs_f64();
        // The rate targets 90 % of the remaining time, to allow for chunks added meanwhile.
        let even = if time > 0.0 { left as f64 / (time * 0.9) } else { MAX_RATE as f64 };
        Duration::from_secs_f64(read as f64 / even.clamp(MIN_RATE as f64, MAX_RATE as f64))
    }
}

/// State of the current or last pass.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct ScrubProgress {
    /// Start time of the pass.
    pub(super) began: LocalTime,
    phase: ScrubPhase,
    /// Position to resume from; `None` at the beginning.
    pub(super) position: Option<ScrubCursor>,
    /// Chunks that were read.
    pub(super) chunks: u64,
    /// Payload bytes read.
    pub(super) bytes: u64,
    /// Number of damaged chunks found.
    pub(super) damaged: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum ScrubPhase {
    /// No pass has run yet.
    #[default]
    NotStarted,
    Running,
    Finished,
}

/// Maximum size of the encoded state.
const ENCODED_BYTES: usize = 8 + 1 + 3 * 8 + 24;

impl ScrubProgress {
    /// Starts a pass at `now`.
    pub(super) fn begin(now: LocalTime) -> Self {
        Self { began: now, phase: ScrubPhase::Running, ..Self::default() }
    }

    /// Returns whether the pass has chunks left to read.
    pub(super) fn is_running(&self) -> bool {
        self.phase == ScrubPhase::Running
    }

    /// Returns the time until the next pass, or `None` if there is work now.
    pub(super) fn idle_time(&self, pace: &ScrubPace, now: LocalTime) -> Option<Duration> {
        let next = self.began.plus(pace.pass_interval());
        (self.phase == ScrubPhase::Finished && next > now).then(|| Duration::from_secs(next.0 - now.0))
    }

    /// Records a completed step.
    pub(super) fn record_step(&mut self, step: &ScrubStep) {
        self.chunks += step.chunks;
        self.bytes += step.bytes;
        self.damaged += step.damaged.len() as u64;
        self.position = step.next;
        if step.next.is_none() {
            self.phase = ScrubPhase::Finished;
        }
    }

    /// Encodes the state: start time (8 bytes), finished flag (1), chunks, bytes and damaged chunks (8 each), and the
    /// position (24) if there is one.
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(ENCODED_BYTES);
        out.extend_from_slice(&self.began.0.to_be_bytes());
        out.push(u8::from(self.phase == ScrubPhase::Finished));
        for number in [self.chunks, self.bytes, self.damaged] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        out.extend(self.position.iter().flat_map(ScrubCursor::to_bytes));
        out
    }

    /// Decodes the state. Returns `None` if it is malformed.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (numbers, position) = bytes.split_at_checked(ENCODED_BYTES - 24)?;
        let number = |at: usize| Some(u64::from_be_bytes(numbers.get(at..at + 8)?.try_into().ok()?));
        let phase = match numbers.get(8)? {
            0 => ScrubPhase::Running,
            1 => ScrubPhase::Finished,
            _ => return None,
        };
        let position = if position.is_empty() { None } else { Some(ScrubCursor::from_bytes(position)?) };
        let [chunks, bytes, damaged] = [number(9)?, number(17)?, number(25)?];
        Some(Self { began: LocalTime(number(0)?), phase, position, chunks, bytes, damaged })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    fn position() -> ScrubCursor {
        ScrubCursor::from_bytes(&[[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 9], [0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7]].concat())
            .expect("it has its length")
    }

    #[test]
    fn progress_round_trips() {
        let mut pass = ScrubProgress::begin(LocalTime(5));
        assert_eq!(ScrubProgress::from_bytes(&pass.to_bytes()), Some(pass));
        pass.record_step(&ScrubStep { next: Some(position()), chunks: 3, bytes: 700, ..ScrubStep::default() });
        assert_eq!(ScrubProgress::from_bytes(&pass.to_bytes()), Some(pass));
        assert!(pass.is_running());
        let bytes = pass.to_bytes();
        assert!(
            (0..bytes.len()).filter(|cut| *cut != 33).all(|cut| ScrubProgress::from_bytes(&bytes[..cut]).is_none())
        );
        pass.record_step(&ScrubStep { next: None, chunks: 1, bytes: 1, ..ScrubStep::default() });
        assert_eq!(ScrubProgress::from_bytes(&pass.to_bytes()), Some(pass));
        assert_eq!((pass.is_running(), pass.chunks, pass.bytes), (false, 4, 701));
    }

    #[test]
    fn passes_start_at_once_and_then_every_half_period() {
        let pace = ScrubPace { period: Duration::from_secs(30 * DAY) };
        assert_eq!(ScrubProgress::default().idle_time(&pace, LocalTime(0)), None);
        let mut pass = ScrubProgress::begin(LocalTime(DAY));
        assert_eq!(pass.idle_time(&pace, LocalTime(DAY)), None);
        pass.record_step(&ScrubStep::default());
        assert_eq!(pass.idle_time(&pace, LocalTime(2 * DAY)), Some(Duration::from_secs(14 * DAY)));
        assert_eq!(pass.idle_time(&pace, LocalTime(16 * DAY)), None);
    }

    #[test]
    fn rate_is_even_within_min_and_max() {
        let pace = ScrubPace { period: Duration::from_secs(20 * DAY) };
        let rate = |left: u64, now: u64| 1e6 / pace.wait(1_000_000, left, LocalTime(0), LocalTime(now)).as_secs_f64();
        assert_eq!(rate(1 << 30, 0) as u64, MIN_RATE);
        let terabytes = rate(9 << 40, 0);
        assert!((terabytes - (9_u64 << 40) as f64 / (9.0 * DAY as f64)).abs() < 100.0, "{terabytes}");
        assert!(rate(9 << 40, DAY) > terabytes, "a late pass speeds up");
        assert_eq!(rate(1 << 50, 0) as u64, MAX_RATE);
        assert_eq!(rate(1, 11 * DAY) as u64, MAX_RATE, "an overdue pass runs at the maximum rate");
    }
}
