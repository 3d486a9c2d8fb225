//! Small utilities that all layers share.

pub mod blocking;
pub mod buffers;
pub mod io_reason;
pub mod plain_text;
pub mod progress;
pub mod runner;
pub mod timing;
pub mod worker;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`, ignoring poisoning. It is for locks under which no code panics.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
