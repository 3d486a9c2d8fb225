//! Small utilities that all layers share.

pub mod blocking;
pub mod buffers;
pub mod io_reason;
pub mod plain_text;
pub mod progress;
pub mod recent;
pub mod rest;
pub mod runner;
pub mod similar;
pub mod timing;
pub mod wording;
pub mod worker;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use p2p_node_macros::boxed;

/// Locks `mutex`, ignoring poisoning. Use it only for locks under which no code panics.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
