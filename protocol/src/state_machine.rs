//! The interface of all state machines: events and time in, actions out.
//!
//! Modelled on sans-I/O cores (quinn-proto, firezone's connlib). A state machine reads no clock and does no I/O, so
//! tests can drive it with any schedule. Randomness comes from a [`SeededRng`](crate::rng::SeededRng): the same seed
//! and inputs give the same outputs.

use std::time::Instant;

/// A pure state machine. Its driver owns the I/O and the timer.
///
/// After every call to [`handle`](Self::handle) or [`handle_timeout`](Self::handle_timeout), the driver drains
/// [`poll_output`](Self::poll_output), then arms its timer with [`poll_timeout`](Self::poll_timeout).
pub trait StateMachine {
    /// An external event.
    type Input;
    /// An action for the driver.
    type Output;

    /// Handles one event.
    fn handle(&mut self, now: Instant, input: Self::Input);

    /// Handles expired timers. A call before the deadline is harmless.
    fn handle_timeout(&mut self, now: Instant);

    /// Returns when [`handle_timeout`](Self::handle_timeout) is next due, and why.
    fn poll_timeout(&self) -> Option<(Instant, &'static str)>;

    /// Returns the next action, in order.
    fn poll_output(&mut self) -> Option<Self::Output>;
}
