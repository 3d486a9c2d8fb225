//! Provides the wall-clock time used for versions, retention periods and alerts. Tests can replace it with a simulated
//! date that follows tokio's paused clock.

use std::time::{Duration, UNIX_EPOCH};

/// Returns the time since the Unix epoch, or zero if the clock is set to an earlier date.
pub fn since_epoch() -> Duration {
    #[cfg(feature = "simulated")]
    if let Some(date) = simulated::current() {
        return date;
    }
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A simulated wall clock that the threads of one test share.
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
        /// Installs this simulated date as the wall clock of the calling thread.
        pub fn install(&self) {
            DATE.set(Some(self.clone()));
        }

        /// Sets the time since the Unix epoch. The monotonic clock does not advance, as if the machines had been
        /// suspended.
        pub fn set(&self, since_epoch: Duration) {
            *lock(&self.0) = Some((since_epoch, Instant::now()));
        }
    }

    pub(super) fn current() -> Option<Duration> {
        let (date, set_at) = DATE.with_borrow(|date| *lock(&date.as_ref()?.0))?;
        Some(date + set_at.elapsed())
    }
}
