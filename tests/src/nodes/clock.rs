//! Advances tokio's paused clock through long periods with little CPU time.
//!
//! An idle node polls its state every few seconds, and those polls are most of the cost of a simulated hour. When the
//! clock jumps, each overdue timer fires only once, as in a process that was not scheduled for a while.
//!
//! Never wait for a thread with a real sleep while the clock is paused. A backup job instead stops the clock from
//! advancing while its threads work.

use std::time::Duration;

use tokio::time::{Instant, advance, sleep, sleep_until};

/// How long the clock runs without jumps at the start of a period, so that the test's last action can finish.
const LEAD_IN: Duration = Duration::from_secs(30);
/// How long the clock runs without jumps at the end of a period, so that work triggered by its end can take several
/// steps.
const LEAD_OUT: Duration = Duration::from_secs(45);
/// The length of one jump. Together with [`WORK_TIME`] it stays below the two minutes after which a worker counts as
/// hanging.
const JUMP: Duration = Duration::from_secs(58);
/// How long the clock runs after each jump, so that the requests triggered by the jump are answered.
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
