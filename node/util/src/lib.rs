//! Small utilities that the store, the network and the services share.

pub mod buffers;
pub mod plain_text;
pub mod runner;
pub mod timing;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`, ignoring poisoning. It is for locks under which no code panics.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
