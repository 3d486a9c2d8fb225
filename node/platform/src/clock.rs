//! Measures running time, which does not advance while the machine is suspended. `Instant` already behaves that way on
//! Linux and macOS, but not on Windows.

use std::{
    future::poll_fn,
    task::Poll,
    time::{Duration, Instant},
};

/// Subtracts the time that the machine was suspended from `now`, which must be a fresh reading. Compare the result only
/// with other results of this function.
pub fn running(now: Instant) -> Instant {
    now.checked_sub(counted_sleep()).unwrap_or(now)
}

/// Runs `work`, which assumes that `Instant` does not advance during suspend. If `Instant` does advance during a
/// suspend, `work` is dropped before it is polled again.
pub async fn until_counted_sleep(work: impl Future<Output = ()>) {
    let before = counted_sleep();
    let mut work = std::pin::pin!(work);
    poll_fn(|context| if counted_sleep() == before { work.as_mut().poll(context) } else { Poll::Ready(()) }).await;
}

#[cfg(unix)]
fn counted_sleep() -> Duration {
    Duration::ZERO
}

#[cfg(windows)]
fn counted_sleep() -> Duration {
    use std::sync::{
        OnceLock,
        atomic::{AtomicI64, Ordering},
    };

    use windows_sys::Win32::System::{
        SystemInformation::GetTickCount64, WindowsProgramming::QueryUnbiasedInterruptTime,
    };

    const TICKS_PER_MILLISECOND: u64 = 10_000;
    static BEFORE_START: OnceLock<i64> = OnceLock::new();
    static SECONDS: AtomicI64 = AtomicI64::new(0);

    let mut awake = 0;
    // SAFETY: the calls only read clocks. They are made in this order so that a delay between them is not mistaken for
    // a suspend.
    #[allow(unsafe_code)]
    let (passed, _) = unsafe { (GetTickCount64(), QueryUnbiasedInterruptTime(&mut awake)) };
    let slept = passed.cast_signed() - (awake / TICKS_PER_MILLISECOND).cast_signed();
    // The clocks advance in steps of 16 ms. Taking the maximum of their difference, in whole seconds, removes that
    // jitter.
    let seconds = (slept - BEFORE_START.get_or_init(|| slept)) / 1000;
    Duration::from_secs(SECONDS.fetch_max(seconds, Ordering::Relaxed).max(seconds).cast_unsigned())
}
