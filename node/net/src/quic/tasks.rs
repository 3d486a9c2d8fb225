//! Schedules quinn's tasks. Each connection has a task that decrypts packets, checks the peer's certificate and
//! replies.
//!
//! A task spawned by a handshake is polled with that handshake ([`run_with_tasks`]), possibly on a low-priority thread.
//! Afterwards it moves to the main runtime.

use std::{
    cell::RefCell,
    future::poll_fn,
    io, mem,
    net::UdpSocket,
    pin::Pin,
    sync::Arc,
    task::Context,
    time::{Duration, Instant},
};

use futures::{FutureExt as _, future::BoxFuture};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::runtime::Handle;

use super::socket::TolerantUdpSocket;

type QuinnTask = BoxFuture<'static, ()>;

/// Side effects of one poll of a handshake.
#[derive(Default)]
struct HandshakeEffects {
    tasks: Vec<QuinnTask>,
    /// Time spent on the main runtime.
    main_runtime_time: Duration,
}

tokio::task_local! {
    static BEGUN: RefCell<HandshakeEffects>;
}

/// Calls `work`, capturing the tasks that it spawns.
fn capture_tasks<T>(work: impl FnOnce() -> T) -> (T, HandshakeEffects) {
    BEGUN.sync_scope(RefCell::default(), || (work(), BEGUN.with(RefCell::take)))
}

/// quinn tasks that are polled inline by the owner of this value. On drop they move to the main runtime, because each
/// still has packets to send.
struct InlineTasks {
    running: Vec<QuinnTask>,
    main_runtime: Handle,
}

impl InlineTasks {
    fn poll(&mut self, context: &mut Context<'_>) {
        self.running.retain_mut(|task| task.poll_unpin(context).is_pending());
    }
}

impl Drop for InlineTasks {
    fn drop(&mut self) {
        for task in mem::take(&mut self.running) {
            self.main_runtime.spawn(task);
        }
    }
}

/// Runs `handshake` with the tasks that it spawns, which then continue on `main_runtime`. `after_poll` receives each
/// poll's duration and the time spent on the main runtime.
pub(crate) fn run_with_tasks<T: Send + 'static>(
    mut handshake: BoxFuture<'static, T>,
    main_runtime: Handle,
    after_poll: impl Fn(Duration, Duration) + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    let mut tasks = InlineTasks { running: Vec::new(), main_runtime };
    poll_fn(move |context| {
        let started = Instant::now();
        let (step, spawned) = capture_tasks(|| handshake.poll_unpin(context));
        tasks.running.extend(spawned.tasks);
        tasks.poll(context);
        after_poll(started.elapsed(), spawned.main_runtime_time);
        step
    })
}

/// Calls `work` on the main runtime, and hands the tasks that it spawns to the calling handshake.
///
/// This is for work that takes a lock shared by all connections, which would otherwise wait for a low-priority thread.
///
/// # Errors
/// Fails if the runtime is shutting down.
pub(super) async fn on_main_runtime<T: Send + 'static>(
    main_runtime: Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let runtime = main_runtime.clone();
    let spawned = main_runtime.spawn(async move {
        let started = Instant::now();
        let (output, HandshakeEffects { tasks, .. }) = capture_tasks(work);
        (output, InlineTasks { running: tasks, main_runtime: runtime }, started.elapsed())
    });
    let (output, mut tasks, worked) = spawned.await?;
    // Outside `run_with_tasks`, the tasks stay on the main runtime.
    let _ = BEGUN.try_with(|effects| {
        let mut effects = effects.borrow_mut();
        effects.tasks.append(&mut tasks.running);
        effects.main_runtime_time += worked;
    });
    Ok(output)
}

/// Adapts the main runtime to quinn. Timers and sockets always belong to it.
#[derive(Debug)]
pub(super) struct QuinnRuntime(pub Handle);

impl Runtime for QuinnRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let _entered = self.0.enter();
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: QuinnTask) {
        let mut task = Some(task);
        let _ = BEGUN.try_with(|spawned| spawned.borrow_mut().tasks.extend(task.take()));
        if let Some(task) = task {
            self.0.spawn(task);
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _entered = self.0.enter();
        Ok(Arc::new(TolerantUdpSocket(TokioRuntime.wrap_udp_socket(socket)?)))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
