//! Simulates a user who follows the remedy of a finding exactly and does nothing else. Tests use it to check that each
//! remedy resolves its finding, and destroys only the data that its text names.

use std::{ffi::OsString, fs, time::Duration};

use axum::Router;
use futures::{FutureExt as _, future::LocalBoxFuture};
use p2p_node::{
    Settings,
    api::{
        routes::ApiState,
        server::{ServerShutdown, serve},
        socket::ApiSocket,
    },
    daemon::health::{Act, AdvisedCommand, Finding, FindingKind, NamedMachine, Remedy, RunOn},
    node::LocalNode,
    report::SafetyLevel,
    web::remedies::RemedyStep,
};
use p2p_protocol::wire::version::PROTOCOL;
use tokio::time::{Instant, sleep};

use super::{
    client::{Answer, Client, Failure},
    inventory::Inventory,
    machines::{CAPACITY_BYTES, LABELS, Machine, Machines, REPAIR_DELAY},
};

// All times are simulated.
const TIMEOUT: Duration = Duration::from_secs(1200);
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// How long a finding must persist before its remedy is applied, and how long it must stay absent afterwards.
const STEADY: Duration = Duration::from_secs(20);
/// The pause between two steps of a remedy, which gives the machines time to connect.
const PACE: Duration = Duration::from_secs(10);
/// The period of a timer that runs during commands. A paused clock jumps to the next timer even while bytes are in a
/// socket, so a short timer keeps those jumps small.
const TICK: Duration = Duration::from_millis(20);

type Hands<'a> = Box<dyn FnMut(&Act) -> bool + 'a>;

/// Returns the findings that a machine's `status` summarises.
pub async fn findings(client: &Client) -> Vec<Finding> {
    client.node.status().findings().await
}

pub struct Follower<'a> {
    machines: &'a mut Machines,
    /// The machine on which the user reads the findings.
    at: Machine,
    choice: String,
    blanks: Vec<(String, String)>,
    given_up: Vec<String>,
    gone: Vec<Machine>,
    hands: Hands<'a>,
    timeout: Duration,
}

impl<'a> Follower<'a> {
    pub fn new(machines: &'a mut Machines, at: Machine) -> Self {
        Self {
            machines,
            at,
            choice: String::new(),
            blanks: Vec::new(),
            given_up: Vec::new(),
            gone: Vec::new(),
            hands: Box::new(|_| false),
            timeout: TIMEOUT,
        }
    }

    /// Selects the remedy whose text contains `words`, instead of the first remedy.
    pub fn choosing(self, words: &str) -> Self {
        Self { choice: words.to_owned(), ..self }
    }

    /// Substitutes `value` for a placeholder such as `PATH` in the advised commands.
    pub fn filling(mut self, blank: &str, value: impl ToString) -> Self {
        self.blanks.push((blank.to_owned(), value.to_string()));
        self
    }

    /// Accepts the loss of files whose path contains `path`, provided that the remedy warns of a loss.
    pub fn losing(mut self, path: &str) -> Self {
        self.given_up.push(path.to_owned());
        self
    }

    /// Marks the machine `gone` as one that the user cannot switch on.
    pub fn without(mut self, gone: Machine) -> Self {
        self.gone.push(gone);
        self
    }

    /// Passes each step of a remedy to `hands` first, which returns whether it has performed the step. This is for
    /// steps on the user's own files, which only the test knows.
    pub fn by_hand(self, hands: impl FnMut(&Act) -> bool + 'a) -> Self {
        Self { hands: Box::new(hands), ..self }
    }

    /// Sets how long to wait for a finding to appear, and to be resolved.
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Waits for a finding of this kind, follows its remedy, and returns the finding. Panics unless all findings of the
    /// kind are then resolved and no file has been lost.
    pub fn cure(&mut self, kind: FindingKind) -> LocalBoxFuture<'_, Finding> {
        async move {
            let (mut finding, mut remedy) = self.wait_for(kind).await;
            let before = Inventory::take(self.machines, &self.client()).await;
            if !matches!(remedy.acts[..], [Act::Wait(_)]) {
                // A finding that disappears by itself would prove nothing about its remedy, so it must persist first.
                sleep(STEADY).await;
                (finding, remedy) = self.wait_for(kind).await;
            }
            assert!(finding.report.advice.contains(&remedy.to_string()), "it is not shown: {finding:?}");
            if let Err(why) = self.follow(&remedy).await {
                panic!("{kind:?}: \"{remedy}\" fails: {why:?}");
            }
            self.wait_for_end(kind, &remedy).await;
            let mut lost = before.lost(self.machines, &self.client()).await;
            if remedy.loss.is_some() {
                lost.retain(|file| !self.given_up.iter().any(|path| file.contains(path)));
            }
            assert!(lost.is_empty(), "{kind:?}: \"{remedy}\" has lost {lost:?}");
            finding
        }
        .boxed_local()
    }

    /// Performs the steps of a remedy in order, and stops at the first step that fails.
    pub fn follow<'b>(&'b mut self, remedy: &'b Remedy) -> LocalBoxFuture<'b, Answer> {
        async move {
            for act in &remedy.acts {
                if !(self.hands)(act) {
                    self.perform(act).await?;
                }
                sleep(PACE).await;
            }
            Ok(())
        }
        .boxed_local()
    }

    /// Runs the program's own command line against a machine's socket, and returns the JSON that it prints.
    pub fn run<'b>(&'b self, machine: Machine, arguments: &'b [&str]) -> LocalBoxFuture<'b, Answer<String>> {
        async move {
            // With --json nothing is asked, even if the test has a terminal.
            let arguments = [&["--json"], arguments].concat();
            self.run_for_text(machine, &arguments).await
        }
        .boxed_local()
    }

    /// Runs a command on a machine, and returns its human-readable output.
    pub fn run_for_text<'b>(&'b self, machine: Machine, arguments: &'b [&str]) -> LocalBoxFuture<'b, Answer<String>> {
        async move {
            if !self.machines.is_running(machine) {
                return Err(Failure::undecided(format!("{} is off", super::machines::label(machine))));
            }
            let node = LocalNode::clone(&self.machines.client(machine).node);
            let mut line = Vec::from(["p2p-node", "--quiet", "--data-dir"].map(OsString::from));
            line.push(node.data_dir().into());
            line.extend(arguments.iter().map(OsString::from));
            let stdout = tempfile::NamedTempFile::new().expect("a temporary file");
            let command = p2p_node::cli::run_in_process(line, stdout.reopen().expect("it exists"));
            let socket = ApiSocket::bind(node.data_dir()).await.expect("a socket");
            let outcome = tokio::select! {
                outcome = command => outcome,
                () = serve(socket, node, Router::new(), ServerShutdown::default(), Duration::ZERO) => {
                    unreachable!("nothing stops the server")
                }
                () = tick() => return Err(Failure::undecided(format!("{arguments:?} does not return"))),
            };
            let printed = fs::read_to_string(stdout.path()).expect("text");
            match outcome {
                Ok(()) => Ok(printed),
                Err(why) => Err(Failure { message: format!("{arguments:?}: {why} {printed}"), ..why.into() }),
            }
        }
        .boxed_local()
    }

    /// Returns a client of the machine on which the findings are read, or of another machine if that one is switched
    /// off.
    fn client(&self) -> Client {
        let running = [self.at].into_iter().chain(self.machines.all()).find(|of| self.machines.is_running(*of));
        self.machines.client(running.expect("a machine runs"))
    }

    async fn wait_for(&self, kind: FindingKind) -> (Finding, Remedy) {
        let began = Instant::now();
        let is_chosen = |remedy: &&Remedy| !remedy.only_inspects() && remedy.to_string().contains(&self.choice);
        loop {
            let all = findings(&self.client()).await;
            for finding in all.iter().filter(|finding| finding.kind == kind) {
                if let Some(remedy) = finding.remedies.iter().find(is_chosen) {
                    return (finding.clone(), remedy.clone());
                }
            }
            assert!(began.elapsed() < self.timeout, "no lasting {kind:?} advises {:?}:{}", self.choice, words(&all));
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_end(&self, kind: FindingKind, remedy: &Remedy) {
        let began = Instant::now();
        let mut last_seen = began;
        while last_seen.elapsed() < STEADY {
            sleep(POLL_INTERVAL).await;
            let all = findings(&self.client()).await;
            // While the safety level is unknown, the absence of the finding does not prove that it is resolved.
            let is_unknown = all.iter().all(|finding| finding.report.level <= SafetyLevel::Unknown)
                && all.iter().any(|finding| finding.report.level == SafetyLevel::Unknown);
            if is_unknown || all.iter().any(|finding| finding.kind == kind) {
                assert!(began.elapsed() < self.timeout, "{kind:?} has not ended after \"{remedy}\":{}", words(&all));
                last_seen = Instant::now();
            }
        }
    }

    async fn perform(&mut self, act: &Act) -> Answer {
        match act {
            Act::Run(command) if command.blanks.is_empty() => self.press_or_enter(command).await?,
            Act::Run(command) => self.enter(command).await?,
            Act::Inspect(command, _) => match self.enter(command).await {
                Err(why) if why.message.contains("Usage:") => return Err(why),
                _shows_the_trouble => {}
            },
            Act::Wait(_) => sleep(REPAIR_DELAY).await,
            Act::SwitchOn(machines) => {
                // A user would switch on the machines that still exist before giving up on the missing machines.
                let found = Vec::from_iter(machines.iter().map(|machine| self.find(machine)));
                self.connect(found.iter().flatten().copied().collect()).await;
                found.into_iter().collect::<Answer<Vec<_>>>()?;
            }
            Act::Connect(_) => self.connect(self.machines.all().filter(|of| !self.gone.contains(of)).collect()).await,
            Act::SwitchOff(machine) => self.machines.kill(self.find(machine)?).await,
            // A restart also stands in for a disk replacement, because a simulated store always starts with a healthy
            // disk.
            Act::Restart(machine) | Act::ReplaceDisk(machine) => self.restart(machine, |_| ()).await?,
            Act::Upgrade(machine) => {
                self.machines.set_program(self.find(machine)?, PROTOCOL, env!("CARGO_PKG_VERSION"))
            }
            Act::AddMachine { .. } => {
                if self.machines.all().len() == LABELS.len() {
                    return Err(Failure::undecided("there is no further machine"));
                }
                let model = self.machines.settings(self.at).clone();
                let configure = |settings: &mut Settings| {
                    settings.duty = model.duty;
                    settings.trash_period = model.trash_period;
                };
                self.machines.add(Some(self.at), configure).await;
            }
            Act::RaiseCapacity(machines) => {
                let raise = |of: &mut Settings| of.capacity_bytes = of.capacity_bytes.map(|old| old + CAPACITY_BYTES);
                for machine in machines {
                    self.restart(machine, raise).await?;
                }
            }
            Act::RaiseCatalogueEntries(machine) => self.restart(machine, |of| of.catalogue_entries = None).await?,
            Act::FreeDisk(machine) | Act::MakeWritable(machine) => self.machines.set_full(self.find(machine)?, false),
            _ => return Err(Failure::undecided(format!("the test must do this by hand: {act:?}"))),
        }
        Ok(())
    }

    fn place_of(&self, command: &AdvisedCommand) -> Answer<Machine> {
        match &command.on {
            // The test reads the advice on a machine that fits the description.
            RunOn::Any | RunOn::Described(_) => Ok(self.at),
            RunOn::Machine(machine) => self.find(machine),
        }
    }

    /// Runs an advised command. Every command without a placeholder must have a button on the dashboard. If
    /// `P2P_TEST_BUTTONS` is set, the button is used instead of the command line.
    async fn press_or_enter(&mut self, command: &AdvisedCommand) -> Answer {
        let machine = self.place_of(command)?;
        if !self.machines.is_running(machine) {
            return self.enter(command).await;
        }
        let node = LocalNode::clone(&self.machines.client(machine).node);
        let step =
            RemedyStep::of(command, &node).ok_or_else(|| Failure::undecided(format!("{command} has no button")))?;
        if std::env::var_os("P2P_TEST_BUTTONS").is_none() {
            drop(node);
            return self.enter(command).await;
        }
        let code = fs::read_to_string(self.machines.recovery_file()).unwrap_or_default();
        tokio::select! {
            outcome = step.run(ApiState { node, stop: ServerShutdown::default() }, code) => Ok(outcome.map(drop)?),
            () = tick() => Err(Failure::undecided(format!("{command} does not return"))),
        }
    }

    async fn enter(&mut self, command: &AdvisedCommand) -> Answer {
        let machine = self.place_of(command)?;
        let mut arguments = command.arguments.clone();
        for blank in &command.blanks {
            let value = self.blanks.iter().find(|(name, _)| name == blank);
            let (_, value) = value.ok_or_else(|| Failure::undecided(format!("what is {blank} in {command}?")))?;
            let at = command.arguments.iter().rposition(|argument| argument.ends_with(blank)).expect("it is there");
            arguments[at].replace_range(command.arguments[at].len() - blank.len().., value);
        }
        // A person would type the recovery code at the prompt.
        if matches!(&arguments[..], [first, second, ..] if first == "network" && (second == "rotate" || second == "forget"))
        {
            let file = self.machines.recovery_file();
            arguments.push(format!("--recovery-file={}", file.display()));
        }
        match self.run(machine, &Vec::from_iter(arguments.iter().map(String::as_str))).await {
            // A folder with unsaved changes is stopped all the same.
            Err(why) if why.message.contains(r#""state":"stopped""#) => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    fn find(&self, named: &NamedMachine) -> Answer<Machine> {
        let machine = self.machines.with_peer_id(&named.peer_id).filter(|machine| !self.gone.contains(machine));
        machine.ok_or_else(|| Failure::undecided(format!("{} is gone", named.label)))
    }

    /// Starts these machines, and makes them reachable from the machine on which the findings are read.
    async fn connect(&mut self, machines: Vec<Machine>) {
        self.machines.move_to(self.at, 0);
        for machine in machines {
            self.machines.start(machine).await;
            self.machines.move_to(machine, 0);
        }
    }

    async fn restart(&mut self, named: &NamedMachine, change: impl FnOnce(&mut Settings)) -> Answer {
        let machine = self.find(named)?;
        let was_full = self.machines.is_full(machine);
        self.machines.kill(machine).await;
        change(self.machines.settings(machine));
        self.machines.try_start(machine).await.map_err(Failure::undecided)?;
        self.machines.set_full(machine, was_full);
        Ok(())
    }
}

/// Advances the clock in small steps while a command runs, and returns once `TIMEOUT` has passed.
async fn tick() {
    for _ in 0..TIMEOUT.as_millis() / TICK.as_millis() {
        sleep(TICK).await;
    }
}

fn words(findings: &[Finding]) -> String {
    findings.iter().map(|finding| format!("\n  {:?}: {:?}", finding.kind, finding.report)).collect()
}
