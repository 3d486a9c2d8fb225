//! Lets long periods pass on the paused clock at little cost.
//!
//! An idle node polls its state every few seconds, and those polls are most of what a simulated hour costs. When the
//! clock jumps, each overdue timer fires only once, as in a process that was not scheduled for a while.

use std::time::Duration;

use tokio::time::{Instant, advance, sleep, sleep_until};

/// The clock runs normally for so long at the start, while the work of the test's last action ends.
const LEAD_IN: Duration = Duration::from_secs(30);
/// And for so long at the end, so that whatever the period's end sets off can take several steps.
const LEAD_OUT: Duration = Duration::from_secs(45);
/// Together with [`WORK_TIME`] this stays below the two minutes after which a worker counts as hanging.
const JUMP: Duration = Duration::from_secs(58);
/// The time after a jump in which the requests that it has set off are answered.
const WORK_TIME: Duration = Duration::from_secs(2);

/// Waits for `duration`, mostly in jumps of a minute. A request that is in flight during a jump can time out, so use
/// `sleep` while a transfer is under way on a slow link.
pub async fn fast_forward(duration: Duration) {
    let end = Instant::now() + duration;
    sleep(LEAD_IN.min(duration)).await;
    while Instant::now() + JUMP + LEAD_OUT <= end {
        jump().await;
    }
    sleep_until(end).await;
}

/// Lets a minute pass in one jump.
pub async fn jump() {
    advance(JUMP).await;
    sleep(WORK_TIME).await;
}
