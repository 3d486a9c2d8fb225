//! Rate-limits the daemon's log to a few lines per call site per day.

use std::{
    collections::HashMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use tracing::{Event, Level, Metadata, callsite::Identifier};
use tracing_subscriber::layer::{Context, Filter};

/// Maximum lines per call site per [`DAY`].
const MAX_LINES: u32 = 10;
const DAY: Duration = Duration::from_secs(86_400);
/// Log target that is exempt because it limits its own rate.
const EXEMPT_TARGET: &str = "p2p_node::node::journal";

/// Passes all errors, and the first [`MAX_LINES`] lines of each call site per day.
#[derive(Default, Debug)]
pub(super) struct LogRateLimit {
    /// Start of the current day and the line count since then. Bounded by the number of call sites.
    written: Mutex<HashMap<Identifier, (Instant, u32)>>,
}

impl LogRateLimit {
    fn allows(&self, callsite: Identifier, now: Instant) -> bool {
        let mut written = p2p_node_util::lock(&self.written);
        let (began, lines) = written.entry(callsite).or_insert((now, 0));
        if now.saturating_duration_since(*began) >= DAY {
            (*began, *lines) = (now, 0);
        }
        *lines += 1;
        *lines <= MAX_LINES
    }
}

impl<S> Filter<S> for LogRateLimit {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        let metadata = event.metadata();
        *metadata.level() == Level::ERROR
            || metadata.target() == EXEMPT_TARGET
            || self.allows(metadata.callsite(), Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use p2p_node_api::log_buffer::LogBuffer;
    use tracing_subscriber::{Layer as _, fmt, layer::SubscriberExt as _};

    use super::*;

    #[test]
    fn each_call_site_is_limited_per_day() {
        let recent = LogBuffer::default();
        let written = recent.clone();
        let layer = fmt::layer().with_writer(move || -> Box<dyn io::Write> { Box::new(written.clone()) });
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(layer.with_filter(LogRateLimit::default())),
            || {
                for round in 0..30 {
                    tracing::warn!(round, "the disk cannot be written");
                    tracing::error!(round, "a bug");
                    tracing::warn!(target: EXEMPT_TARGET, round, "a machine is away");
                }
                tracing::warn!("something else");
            },
        );
        let lines = recent.lines();
        let count = |what: &str| lines.iter().filter(|line| line.contains(what)).count();
        assert_eq!(["disk", "bug", "away", "else"].map(count), [10, 30, 30, 1]);
    }
}
