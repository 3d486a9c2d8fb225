//! `daemon`: settings, the node, the local API, signals.

use std::{
    fs,
    io::IsTerminal as _,
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use clap::{Args, builder::BoolishValueParser};
use libp2p::Multiaddr;
use sd_notify::NotifyState;
use serde::Serialize;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    args::Global,
    daemon_dir, data_dir,
    listeners::{self, Listeners, opened},
    logging, mounted,
    network::recovery_note,
    output::{self, Failure, Output},
};
use crate::{
    error::{Error, Result},
    front::{
        api::server::{Stop, serve},
        http::{self, DashboardNames, Machine},
        isolation, packaged,
        recent::Recent,
    },
    identity::network::{Kept, RECOVERY_FILE},
    net::PeerTable,
    node::{self, Node, NodeError, Ready},
    settings::{
        HttpOrigin, LogFormat, MAX_REPLICAS, Partial, Served, Settings, admission, host_name, multiaddr, read_code,
        units::{parse_duration, parse_period, parse_size},
    },
};

/// What to do where a machine of another network is around.
pub(super) const OTHERS: &str = "a machine of another network is on this local network; if both are to be of one, run `p2p-node network join CODE` on one of them, with the code that `p2p-node network code` prints on the other (for a machine's service with sudo; a daemon of your own has to be stopped first)";
/// What verbs that are under way get to end in. With what the node gets, it stays under the 10 s of the contract.
const VERBS_GRACE: Duration = Duration::from_secs(3);
/// What the node gets to stop in.
const NODE_GRACE: Duration = Duration::from_secs(5);
/// How long the service manager waits for another word of a start that goes on.
const START_EXTENSION: Duration = Duration::from_secs(60);
/// What tasks that are left get.
const TASKS_GRACE: Duration = Duration::from_millis(500);

/// Arguments of `daemon`.
#[derive(Args, Clone, Debug)]
pub struct Daemon {
    /// Where peers reach this node, such as /ip4/0.0.0.0/tcp/4242; port 0 is any free one; may be repeated [default: TCP and QUIC on port 4242 of every address, or a free port, which is remembered, if it is taken]
    #[arg(long, value_name = "MULTIADDR", value_parser = multiaddr)]
    pub listen: Vec<Multiaddr>,
    /// A peer to join through, such as /ip4/192.0.2.1/tcp/4242; /p2p/PEER at the end is optional; may be repeated
    #[arg(long, value_name = "MULTIADDR", value_parser = multiaddr)]
    pub bootstrap: Vec<Multiaddr>,
    /// Do not look for peers on the local network (mDNS)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true, value_parser = BoolishValueParser::new())]
    pub no_mdns: Option<bool>,
    /// Carry connections for members that cannot reach each other, wherever this node is [default: once it was reached from outside]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true, value_parser = BoolishValueParser::new())]
    pub relay: Option<bool>,
    /// Copies of each chunk that this node asks for when it adds, 1 to 16 [default: 3]
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_REPLICAS)))]
    pub replicas: Option<u8>,
    /// Have each `add` keep going where something in a tree cannot be read, as if it were told to
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true, value_parser = BoolishValueParser::new())]
    pub keep_going: Option<bool>,
    /// The most that chunks may take on this disk [default: 80 % of what is free, and follows the disk]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub capacity: Option<u64>,
    /// How long a peer is away before its share is made again elsewhere [default: 15m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub repair_delay: Option<Duration>,
    /// Bytes a second that repair fetches at most [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub repair_rate: Option<u64>,
    /// How often this node compares with each neighbour what that one should hold; it doubles up to 6h while nothing changes [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub audit_interval: Option<Duration>,
    /// How long a chunk is kept after the last publication that lists it went [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub gc_grace: Option<Duration>,
    /// Within which every chunk here is read again, to find what the disk lost; 0 is never [default: 30d]
    #[arg(long, value_name = "DURATION", value_parser = parse_period)]
    pub scrub_period: Option<Duration>,
    /// What people call this machine, up to 64 bytes [default: the host's name]
    #[arg(long, value_name = "NAME")]
    pub label: Option<String>,
    /// The most entries that the catalogue keeps, half of them of one publisher; the same on every node of a network [default: 2097152 in a private network, 65536 in an open one]
    #[arg(long, value_name = "N")]
    pub catalogue_entries: Option<usize>,
    /// Join this private network, which the data directory is of from then on: what `p2p-node network code` prints on a machine of it [default: the data directory's; at the first start a new one]
    #[arg(long, value_name = "CODE", conflicts_with_all = ["join_file", "network"])]
    pub join: Option<String>,
    /// The same with the code in a file, which others cannot read from the list of processes
    #[arg(long, value_name = "FILE", conflicts_with = "network", value_hint = clap::ValueHint::FilePath)]
    pub join_file: Option<PathBuf>,
    /// Join the open network of this name: whoever can reach this node can read what it holds, and store here
    #[arg(long, value_name = "NAME")]
    pub network: Option<String>,
    /// Where the dashboard is, or off; whoever opens it needs the link that `p2p-node web` prints [default: 127.0.0.1:4280, or a free port]
    #[arg(long, value_name = "ADDR|off")]
    pub http: Option<Served>,
    /// Another address of the dashboard, such as `https://nas.example.org` of a proxy with TLS; may be repeated [default: this machine's addresses and names]
    #[arg(long, value_name = "URL")]
    pub http_origin: Vec<HttpOrigin>,
    /// Where an IPFS gateway is, or off: whoever can reach it can read what the network holds, if he knows its CID [default: off]
    #[arg(long, value_name = "ADDR|off")]
    pub gateway: Option<Served>,
    /// How long peers may take to give what is asked for at the gateway [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub gateway_timeout: Option<Duration>,
    /// Where Prometheus finds this node (/metrics), or off; it needs no token [default: off]
    #[arg(long, value_name = "ADDR|off")]
    pub metrics: Option<Served>,
    /// How the log is written: text, or json, an object a line [default: text]
    #[arg(long, value_name = "text|json")]
    pub log_format: Option<LogFormat>,
    /// Let the members of this group of the machine use the node too: `add` and `get` then read and write files with the rights of whoever calls them [default: only the user that runs it]
    #[arg(long, value_name = "GROUP")]
    pub group: Option<String>,
    /// A file outside of the data directory that notes the first start; from then on a data directory without a network counts as a disk that is not mounted, and the daemon does not start [default: none]
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub mount_check: Option<PathBuf>,
    /// The same settings in TOML [default: config.toml in the data directory]
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub config: Option<PathBuf>,
}

impl Daemon {
    /// What the flags say.
    ///
    /// # Errors
    /// Where they name no network that there can be.
    pub fn partial(&self) -> Result<Partial> {
        let given = |list: &Vec<Multiaddr>| (!list.is_empty()).then(|| list.clone());
        let code = self.join_file.as_deref().map(read_code).transpose().map_err(Error::usage)?;
        let join = self.join.as_deref().or(code.as_ref().map(|code| code.as_str()));
        Ok(Partial {
            listen: given(&self.listen),
            bootstrap: given(&self.bootstrap),
            mdns: self.no_mdns.map(|off| !off),
            relay: self.relay,
            replicas: self.replicas,
            keep_going: self.keep_going,
            repair_delay: self.repair_delay,
            repair_rate: self.repair_rate,
            audit_interval: self.audit_interval,
            gc_grace: self.gc_grace,
            probation: None,
            scrub_period: self.scrub_period,
            capacity_bytes: self.capacity,
            catalogue_entries: self.catalogue_entries,
            network: admission(self.network.as_deref(), join).map_err(Error::usage)?,
            label: self.label.clone(),
            http: self.http,
            http_origin: (!self.http_origin.is_empty()).then(|| self.http_origin.clone()),
            gateway: self.gateway,
            gateway_timeout: self.gateway_timeout,
            metrics: self.metrics,
            log_format: self.log_format,
            group: self.group.clone(),
            mount_check: self.mount_check.clone(),
        })
    }
}

/// The ready line as JSON.
#[derive(Serialize)]
struct ReadyLine<'a> {
    event: &'static str,
    peer_id: &'a str,
    listen: &'a [String],
    data_dir: String,
    network: &'a str,
    private: bool,
    http: Option<String>,
    gateway: Option<String>,
    metrics: Option<String>,
}

/// Threads for what blocks, which all comes to its end by itself: what does not find one waits. A runtime makes a new one
/// whenever none is idle at that moment, which steps of microseconds drive to a hundred, and each keeps a MiB or two of what
/// it allocates: with 98 a catalogue of 150,000 entries took 300 MiB, with 24 it took 209, and no longer; 200,000 take 8 MiB
/// less with 6 than with 16.
fn blocking_threads() -> usize {
    // A few wait for the disk while others compute.
    3 * std::thread::available_parallelism().map_or(2, std::num::NonZero::get).clamp(2, 5)
}

/// Serves until a signal comes. Why it fails stands in the status of a service, too.
pub(super) fn run(verb: Daemon, global: &Global) -> Result<(), Failure> {
    let outcome = run_in_foreground(verb, global);
    if let Err(Failure::Error(error)) = &outcome {
        // A second line would be another message.
        tell_systemd(NotifyState::Status(&error.message.replace('\n', " ")));
    }
    outcome
}

fn run_in_foreground(verb: Daemon, global: &Global) -> Result<(), Failure> {
    let data_dir = own_data_dir(global, verb.join.is_some())?;
    packaged::refuse_root(&data_dir)?;
    let typed = listeners::typed([verb.http, verb.gateway, verb.metrics]);
    let settings = Settings::load(&data_dir, verb.config.as_deref(), verb.partial()?, |name| std::env::var_os(name))?;
    if let Some(marker) = &settings.mount_check {
        mounted::check(marker, &settings.data_dir)?;
    }
    let recent = Recent::default();
    logging::start(global, Some((settings.log_format, &recent)));
    make_private(&settings.data_dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .max_blocking_threads(blocking_threads())
        .enable_all()
        .build()
        .map_err(|error| Error::failed(format!("The system gives this program no threads: {error}")))?;
    let outcome = runtime.block_on(supervise(settings, typed, global.json, recent));
    runtime.shutdown_timeout(TASKS_GRACE);
    outcome
}

/// The data directory of the daemon that is to run. On a machine with a service, a user at a terminal who names none
/// most likely means the service: a second node would hide it from that user's commands from then on.
fn own_data_dir(global: &Global, joins: bool) -> Result<PathBuf> {
    let (own, asked) = (data_dir(global)?, daemon_dir(global)?);
    if own == asked || packaged::is_own(&asked) {
        return Ok(asked);
    }
    if !std::io::stderr().is_terminal() {
        return Ok(own);
    }
    let text = format!("This machine has a node already: its service, in {}", asked.display());
    let right = if joins {
        format!("take it into the network with `{}`", packaged::as_root(&asked, "network join CODE"))
    } else {
        format!("start it with `{}`, and use it with the other commands", packaged::start_command(&asked))
    };
    Err(Error::refused(text).hint(format!(
        "{right}; for a node of your own, which your commands then talk to, give --data-dir {}",
        packaged::quoted(&own)
    )))
}

/// Runs the daemon until the first signal; a second one ends it at once.
async fn supervise(settings: Settings, typed: [bool; 3], json: bool, recent: Recent) -> Result<(), Failure> {
    let cannot = |error: std::io::Error| Error::failed(format!("Signals cannot be listened for: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot)?;
    let stop = Stop::default();
    let mut daemon = std::pin::pin!(daemon(settings, typed, json, recent, stop.clone()));
    tokio::select! {
        outcome = daemon.as_mut() => return outcome,
        () = either(&mut interrupt, &mut terminate) => tracing::info!("p2p-node stops."),
    }
    tell_systemd(NotifyState::Stopping);
    stop.stopping.cancel();
    tokio::select! {
        outcome = daemon => outcome,
        () = either(&mut interrupt, &mut terminate) => {
            Err(Error::failed("The daemon was stopped at once, by a second signal").into())
        }
    }
}

async fn either(one: &mut Signal, other: &mut Signal) {
    tokio::select! {
        _ = one.recv() => {}
        _ = other.recv() => {}
    }
}

/// Why a node has stopped.
enum Stopped {
    /// The daemon ends.
    ForGood,
    /// It is to start again in this network.
    ToJoin(Kept),
    /// It is to start again with a new identity.
    ToRenew,
}

/// Serves until `stop.stopping`. Where another network is joined or a new identity is made meanwhile, the node starts again.
async fn daemon(settings: Settings, typed: [bool; 3], json: bool, recent: Recent, stop: Stop) -> Result<(), Failure> {
    let (version, data_dir) = (env!("CARGO_PKG_VERSION"), settings.data_dir.display());
    tracing::info!("p2p-node {version} starts. Its data is in {data_dir}");
    loop {
        let network = match serve_node(&settings, typed, json, &recent, &stop).await? {
            Stopped::ForGood => return Ok(()),
            Stopped::ToJoin(network) => network,
            Stopped::ToRenew => continue,
        };
        let name = network.admission.name().to_owned();
        match node::enter(&settings.data_dir, network).await {
            Ok(()) => tracing::info!("this machine joins the network \"{name}\""),
            Err(error) => tracing::warn!("this machine stays in its network: {}", Error::from(error)),
        }
    }
}

/// Starts a node, serves until `stop.stopping` or until the node is to start again, stops it.
async fn serve_node(
    settings: &Settings,
    typed: [bool; 3],
    json: bool,
    recent: &Recent,
    stop: &Stop,
) -> Result<Stopped, Failure> {
    let data_dir = &settings.data_dir;
    let node = tokio::select! {
        node = start(settings) => node.map_err(|error| explained(error.into(), data_dir))?,
        // Nothing is acknowledged yet, so nothing is lost by leaving.
        () = stop.stopping.cancelled() => return Ok(Stopped::ForGood),
    };
    if let Some(Err(error)) = settings.mount_check.as_deref().map(mounted::mark) {
        output::warn(&error.to_string());
    }
    let outcome = match Listeners::open(settings, typed).await {
        Ok(listeners) => {
            let ready = node.ready();
            say_network(&node, &ready);
            say_ready(&ready, data_dir, listeners.addresses(), json);
            tell_systemd(NotifyState::Ready);
            let _others = AbortOnDropHandle::new(tokio::spawn(say_others(node.rooms().network.peers())));
            let _alone = AbortOnDropHandle::new(tokio::spawn(isolation::log(node.clone())));
            let stop = stop.for_one_listener();
            let mut serving = std::pin::pin!(serve_all(listeners, settings, &node, recent, &stop));
            let renewing = node.is_renewing();
            let stopped = tokio::select! {
                () = serving.as_mut() => None,
                network = node.requested_network() => Some(Stopped::ToJoin(network)),
                () = renewing.cancelled() => Some(Stopped::ToRenew),
            };
            if stopped.is_some() {
                stop.stopping.cancel();
                serving.await;
            }
            Ok(stopped.unwrap_or(Stopped::ForGood))
        }
        Err(error) => Err(explained(error, data_dir).into()),
    };
    match tokio::time::timeout(NODE_GRACE, node.stop()).await {
        Ok(Ok(())) => tracing::debug!("stopped"),
        Ok(Err(error)) => output::warn(&format!("the node did not stop cleanly: {}", Error::from(error))),
        Err(_) => output::warn("the node did not stop in time; what was acknowledged is on disk"),
    }
    outcome
}

/// Starts the node. The service manager waits for as long as that takes: after a crash a large index is made again from the
/// disk, and a start that is killed for it would begin anew.
async fn start(settings: &Settings) -> Result<Node, NodeError> {
    let mut node = std::pin::pin!(Node::start(settings.clone()));
    let mut turns = tokio::time::interval(START_EXTENSION / 3);
    loop {
        tokio::select! {
            node = node.as_mut() => return node,
            _ = turns.tick() => tell_systemd(NotifyState::ExtendTimeoutUsec(START_EXTENSION.as_micros() as u32)),
        }
    }
}

/// Answers the command line, browsers, readers and Prometheus until `stop.stopping`.
async fn serve_all(listeners: Listeners, settings: &Settings, node: &Node, recent: &Recent, stop: &Stop) {
    let Listeners { socket, page, gateway, metrics } = listeners;
    let pages = async {
        let Some(page) = opened(page, &stop.stopping).await else { return };
        let web = match listeners::keep_page(&settings.data_dir, Some(page.address()), &settings.http_origin) {
            Ok(web) => web,
            Err(error) => return tracing::warn!("there is no dashboard: {error}"),
        };
        let names = DashboardNames::new([host_name().as_str(), settings.label.as_str()], settings.http_origin.clone());
        let machine = Machine { settings: settings.shown(), log: recent.clone() };
        http::serve(page, (&web, names), node.clone(), machine, stop.for_one_listener(), VERBS_GRACE).await;
    };
    let reading = async {
        if let Some(gateway) = opened(gateway, &stop.stopping).await {
            http::serve_gateway(gateway, node.clone(), settings.gateway_timeout, stop.for_one_listener(), VERBS_GRACE)
                .await;
        }
    };
    let watching = async {
        if let Some(metrics) = opened(metrics, &stop.stopping).await {
            http::serve_metrics(metrics, node.clone(), stop.for_one_listener(), VERBS_GRACE).await;
        }
    };
    tokio::join!(serve(socket, node.clone(), stop.for_one_listener(), VERBS_GRACE), pages, reading, watching);
}

/// Why a node does not start, with the way out where root has left files of its own in another user's directory.
fn explained(error: Error, data_dir: &Path) -> Error {
    match packaged::foreign_files(data_dir) {
        Some(hint) if error.message.contains("Permission denied") => Error { hint: Some(hint), ..error },
        _ => error,
    }
}

/// A service manager that waits for it learns how the daemon stands (sd_notify(3)).
fn tell_systemd(state: NotifyState<'_>) {
    if let Err(why) = sd_notify::notify(&[state]) {
        tracing::warn!(%why, "the service manager cannot be told");
    }
}

/// Who can join, where that is news.
fn say_network(node: &Node, ready: &Ready) {
    let name = &ready.network;
    if !ready.private {
        output::warn(&format!(
            "the network \"{name}\" is open to all who can reach it: whoever can reach this node can read what it holds, and store here"
        ));
    }
    let Some(code) = node.join_code().filter(|_| ready.founded) else { return };
    output::note(&format!("this machine has a private network of its own now, \"{name}\", which nobody else can join"));
    // What is not a terminal is a log, and a log is no place for a code.
    if std::io::stderr().is_terminal() {
        output::note(&format!("to let another machine in, run there: p2p-node daemon --join {}", *code.to_text()));
    } else {
        output::note(
            "to let another machine in, run there: p2p-node daemon --join CODE, with the code that `p2p-node network code` prints here",
        );
    }
    tracing::info!("{}", recovery_note(&node.data_dir().join(RECOVERY_FILE).display().to_string()));
}

/// Says once that there are machines of another network around, which may be meant to be of this one.
async fn say_others(mut peers: watch::Receiver<Arc<PeerTable>>) {
    if peers.wait_for(|table| table.strangers > 0).await.is_ok() {
        output::note(OTHERS);
    }
}

/// The line that says that the node serves.
fn say_ready(ready: &Ready, data_dir: &Path, served: [Option<SocketAddr>; 3], json: bool) {
    let mut output = Output::new(json);
    let [http, gateway, metrics] = served.map(|at| at.map(|at| format!("http://{}", http::own(at))));
    let line = if json {
        let line = ReadyLine {
            event: "ready",
            peer_id: &ready.peer_id,
            listen: &ready.listen,
            data_dir: data_dir.display().to_string(),
            network: &ready.network,
            private: ready.private,
            http,
            gateway,
            metrics,
        };
        output.json(&line)
    } else {
        output.line(&format!("ready peer={} listen={}", ready.peer_id, ready.listen.join(",")))
    };
    if let Err(Failure::Error(error)) = line.and_then(|()| output.flush()) {
        // A daemon whose output nobody reads still serves.
        output::warn(&error.to_string());
    }
}

/// Makes the data directory, for its owner only. One that is there and still empty is made so; of one with something in it
/// the permissions are the user's own choice.
fn make_private(dir: &Path) -> Result<()> {
    let cannot = |error: std::io::Error| {
        Error::failed(format!("The data directory {} cannot be used: {error}", dir.display()))
            .hint("choose another with --data-dir, or make this one writable")
    };
    if let Some(parent) = dir.parent() {
        fs::create_dir_all(parent).map_err(cannot)?;
    }
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Ok(()) => return Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(cannot(error)),
    }
    let empty = fs::read_dir(dir).map_err(cannot)?.next().is_none();
    let meta = fs::metadata(dir).map_err(cannot)?;
    if empty && meta.mode() & 0o077 != 0 && meta.uid() == rustix::process::geteuid().as_raw() {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o700)).map_err(cannot)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ready_line_is_the_contracts() {
        let listen = ["/ip4/127.0.0.1/tcp/1/p2p/12D3".to_owned()];
        let line = ReadyLine {
            event: "ready",
            peer_id: "12D3",
            listen: &listen,
            data_dir: "/d".to_owned(),
            network: "home",
            private: true,
            http: Some("http://127.0.0.1:4280".to_owned()),
            gateway: None,
            metrics: None,
        };
        assert_eq!(
            serde_json::to_string(&line).expect("it encodes"),
            r#"{"event":"ready","peer_id":"12D3","listen":["/ip4/127.0.0.1/tcp/1/p2p/12D3"],"data_dir":"/d","network":"home","private":true,"http":"http://127.0.0.1:4280","gateway":null,"metrics":null}"#
        );
    }

    #[test]
    fn every_option_can_be_seen_as_it_is_written() {
        let settings = Settings::resolve(Path::new("/d"), Partial::default()).expect("the defaults are good");
        let mut shown: Vec<&str> = settings.shown().into_iter().map(|(name, _)| name).collect();
        // The first two say which network, and have a secret; the last is where others are read from.
        shown.extend(["join", "join-file", "config"]);
        let command = Daemon::augment_args(clap::Command::new("daemon"));
        let mut options: Vec<&str> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
        shown.sort_unstable();
        options.sort_unstable();
        assert_eq!(shown, options);
    }

    #[test]
    fn a_new_or_empty_data_directory_is_its_owners() -> std::io::Result<()> {
        let mode = |dir: &Path| fs::metadata(dir).map(|meta| meta.mode() & 0o777);
        let dir = tempfile::tempdir()?;
        let made = dir.path().join("a/b");
        make_private(&made).map_err(std::io::Error::other)?;
        assert_eq!(mode(&made)?, 0o700);
        let empty = dir.path().join("empty");
        fs::create_dir(&empty)?;
        fs::set_permissions(&empty, fs::Permissions::from_mode(0o755))?;
        make_private(&empty).map_err(std::io::Error::other)?;
        assert_eq!(mode(&empty)?, 0o700);
        fs::set_permissions(&empty, fs::Permissions::from_mode(0o755))?;
        fs::write(empty.join("file"), "")?;
        make_private(&empty).map_err(std::io::Error::other)?;
        assert_eq!(mode(&empty)?, 0o755);
        fs::write(dir.path().join("f"), "")?;
        assert!(make_private(&dir.path().join("f")).is_err());
        Ok(())
    }
}
