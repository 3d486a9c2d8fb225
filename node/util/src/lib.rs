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

/// Makes an `async fn` return a boxed future. Use it for public functions that do not run once per chunk.
///
/// The compiler builds a plain `async fn`, and everything that it awaits, again in every crate that awaits it. A boxed
/// function is built once, in its own crate.
///
/// The body becomes an `async move` block, which captures only the arguments and fields that it uses. A guard that is
/// passed by value but not used is therefore dropped before the body runs. A lifetime in an argument's type must also
/// be that of a reference among the arguments.
pub use async_recursion::async_recursion as boxed;

/// Locks `mutex`, ignoring poisoning. Use it only for locks under which no code panics.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
