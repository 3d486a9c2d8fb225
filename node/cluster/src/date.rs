//! The date by which versions, periods and alerts go. On a paused clock, a test can have it follow that clock.

use std::time::{Duration, UNIX_EPOCH};

/// Returns the time since 1970, or zero if the date is earlier.
pub fn since_epoch() -> Duration {
    #[cfg(feature = "simulated")]
    if let Some(date) = simulated::current() {
        return date;
    }
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A date for the threads of one test.
#[cfg(feature = "simulated")]
pub mod simulated {
    use std::{
        cell::RefCell,
        sync::{Arc, Mutex},
        time::Duration,
    };

    use p2p_node_util::lock;
    use tokio::time::Instant;

    thread_local! {
        static DATE: RefCell<Option<SimulatedDate>> = const { RefCell::new(None) };
    }

    /// A date that advances with tokio's clock once it is set. Clones share it.
    #[derive(Clone, Default, Debug)]
    pub struct SimulatedDate(Arc<Mutex<Option<(Duration, Instant)>>>);

    impl SimulatedDate {
        /// Makes it the date of the calling thread.
        pub fn install(&self) {
            DATE.set(Some(self.clone()));
        }

        /// Sets the time since 1970. No running time passes, as when machines sleep.
        pub fn set(&self, since_epoch: Duration) {
            *lock(&self.0) = Some((since_epoch, Instant::now()));
        }
    }

    pub(super) fn current() -> Option<Duration> {
        let (date, set_at) = DATE.with_borrow(|date| *lock(&date.as_ref()?.0))?;
        Some(date + set_at.elapsed())
    }
}
