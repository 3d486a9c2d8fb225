//! Runs a state machine: feeds it inputs and timeouts, and executes its outputs.
//!
//! It uses tokio's clock, so state machines also run on paused time. Both the services and the network use it.

use std::time::Instant;

use p2p_protocol::state_machine::StateMachine;
use tokio::time::sleep_until;

/// A state machine and its timer, for callers with their own event loop, such as the swarm. Other callers use [`run`].
#[derive(Debug)]
pub struct Runner<M> {
    machine: M,
}

impl<M: StateMachine> Runner<M> {
    /// Wraps `machine`.
    pub fn new(machine: M) -> Self {
        Self { machine }
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Passes an input to the state machine, with the current time.
    pub fn handle(&mut self, input: M::Input) {
        self.machine.handle(now(), input);
    }

    /// Returns the next output, if any.
    pub fn poll_output(&mut self) -> Option<M::Output> {
        self.machine.poll_output()
    }

    /// Waits for the next timeout and handles it. Waits forever if none is set. Cancel-safe.
    pub async fn due(&mut self) {
        wait_until(self.machine.poll_timeout().map(|(at, _)| at)).await;
        self.machine.handle_timeout(now());
    }
}

/// The I/O side of a state machine: supplies its inputs and executes its outputs.
pub trait StateMachineIo<M: StateMachine> {
    /// Starts executing an output. Must not block.
    fn execute(&mut self, output: M::Output);

    /// Waits for the next input; `None` ends the run. Must be cancel-safe, because a timeout drops the future.
    fn next_input(&mut self) -> impl Future<Output = Option<M::Input>> + Send;

    /// Runs after all outputs have been started. `machine` is unchanged until the next input or timeout.
    fn on_idle(&mut self, machine: &M) {
        let _ = machine;
    }
}

/// Runs `machine` until `io` has no more inputs.
pub async fn run<M: StateMachine, W: StateMachineIo<M>>(machine: M, mut io: W) {
    let mut runner = Runner::new(machine);
    loop {
        while let Some(output) = runner.poll_output() {
            io.execute(output);
        }
        io.on_idle(runner.machine());
        tokio::select! {
            input = io.next_input() => match input {
                Some(input) => runner.handle(input),
                None => return,
            },
            () = runner.due() => {}
        }
    }
}

/// Returns tokio's current time as a std `Instant`.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Sleeps until `at`, or forever if it is `None`. Cancel-safe.
pub async fn wait_until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;

    /// Outputs each input after one second.
    #[derive(Default)]
    struct DelayedEcho {
        waiting: Vec<(Instant, u32)>,
        outputs: Vec<u32>,
    }

    impl StateMachine for DelayedEcho {
        type Input = u32;
        type Output = u32;

        fn handle(&mut self, now: Instant, input: u32) {
            self.waiting.push((now + Duration::from_secs(1), input));
        }

        fn handle_timeout(&mut self, now: Instant) {
            self.outputs.extend(self.waiting.extract_if(.., |(at, _)| *at <= now).map(|(_, number)| number));
        }

        fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
            self.waiting.iter().map(|(at, _)| (*at, "an echo")).min()
        }

        fn poll_output(&mut self) -> Option<u32> {
            self.outputs.pop()
        }
    }

    struct ChannelIo {
        inputs: mpsc::Receiver<u32>,
        outputs: mpsc::UnboundedSender<u32>,
    }

    impl StateMachineIo<DelayedEcho> for ChannelIo {
        fn execute(&mut self, output: u32) {
            self.outputs.send(output).expect("the test listens");
        }

        async fn next_input(&mut self) -> Option<u32> {
            self.inputs.recv().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn runner_delivers_inputs_and_timeouts_until_inputs_end() {
        let (input, inputs) = mpsc::channel(4);
        let (outputs, mut output) = mpsc::unbounded_channel();
        let running = tokio::spawn(run(DelayedEcho::default(), ChannelIo { inputs, outputs }));
        let began = tokio::time::Instant::now();
        input.send(7).await.expect("it runs");
        assert_eq!(output.recv().await, Some(7));
        assert!(began.elapsed() >= Duration::from_secs(1));
        drop(input);
        running.await.expect("it ends without a panic");
    }
}
