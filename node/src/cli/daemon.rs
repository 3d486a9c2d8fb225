//! `daemon`: loads the settings, runs the node and its listeners, and handles signals.

use std::{
    fs,
    io::IsTerminal as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use futures::{FutureExt as _, future::FusedFuture as _};
use p2p_node_api::{
    log_buffer::LogBuffer,
    routes::ApiState,
    server::{ServerShutdown, serve},
};
use p2p_node_daemon::{
    error::{Error, Result},
    identity::{network::SavedNetwork, web::local_address},
    node,
    node::{LocalNode, NodeError, ReadyInfo},
    settings::Settings,
    system_service,
};
use p2p_node_mount::server::MountServer;
use p2p_node_platform::{
    create_new_private_directory,
    machine::host_name,
    privacy,
    process::StopSignals,
    service::{ServiceState, report_state},
    shell,
};
use p2p_node_web as http;
use p2p_node_web::{DashboardNames, MachineInfo};
use serde::Serialize;
use tokio_util::task::AbortOnDropHandle;

use super::{
    global::{GlobalOptions, daemon_dir, data_dir},
    listeners::{self, DaemonListeners, wait_until_bound},
    logging, mount_check,
    output::{self, CliFailure, Printer},
    setting_options::SettingOptions,
    welcome::{announce_ready, note_other_networks, print_network_notes},
};

/// Time for the node to stop. With [`http::REQUEST_GRACE`], it stays under the 10 s that a stop may take.
const NODE_GRACE: Duration = Duration::from_secs(5);
/// How far each notification extends the service manager's start timeout.
const START_EXTENSION: Duration = Duration::from_secs(60);
/// Time for the remaining tasks to finish when the runtime shuts down.
const TASKS_GRACE: Duration = Duration::from_millis(500);

/// Arguments of `daemon`.
#[derive(Args, Clone, Debug)]
pub struct DaemonArgs {
    /// An option for each setting.
    #[command(flatten)]
    pub settings: SettingOptions,
    /// Read settings from this TOML file [default: config.toml in the data directory]
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub config: Option<PathBuf>,
}

/// Output of `daemon --json`: one line when the daemon is ready.
#[derive(Serialize)]
struct ReadyLine<'a> {
    /// Always `ready`.
    event: &'static str,
    /// This machine's peer id.
    peer_id: &'a str,
    /// Multiaddrs that this machine listens on.
    listen: &'a [String],
    /// Path of the data directory.
    data_dir: String,
    /// Name of the network.
    network: &'a str,
    /// Whether joining the network requires a code.
    private: bool,
    /// URL of the dashboard, if it is served.
    http: Option<String>,
    /// URL of the gateway, if it is served.
    gateway: Option<String>,
    /// URL of the metrics, if they are served.
    metrics: Option<String>,
    /// URL of the listener for share links. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    shares: Option<String>,
}

/// Returns the size limit of the blocking thread pool. Queuing is safe, because every blocking job finishes on its own.
/// Without a limit, bursts of tiny jobs spawn about a hundred threads that each retain 1 to 2 MiB: a catalogue of
/// 150,000 entries took 300 MiB with 98 threads and 209 MiB with 24, at the same speed.
fn blocking_threads() -> usize {
    // Some threads wait for the disk while others compute.
    3 * std::thread::available_parallelism().map_or(2, std::num::NonZero::get).clamp(2, 5)
}

/// Runs the daemon until a signal arrives. An error is also reported as the systemd service's status.
pub(super) fn run(args: DaemonArgs, global: &GlobalOptions) -> Result<(), CliFailure> {
    let outcome = run_in_foreground(args, global);
    if let Err(CliFailure::Error(error)) = &outcome {
        report_state(ServiceState::Failed(&error.message));
    }
    outcome
}

fn run_in_foreground(args: DaemonArgs, global: &GlobalOptions) -> Result<(), CliFailure> {
    let given = &args.settings.0;
    let data_dir = own_data_dir(global, given.text("join").is_some())?;
    system_service::refuse_root(&data_dir)?;
    let interactive = listeners::given_interactively(given);
    let settings = Settings::load(&data_dir, args.config.as_deref(), given, |name| std::env::var_os(name))?;
    if let Some(code) = given.text("join") {
        let overridden = ["P2P_NODE_NETWORK", "P2P_NODE_JOIN_FILE"];
        p2p_node_platform::process::move_to_environment("--join", code, "P2P_NODE_JOIN", &overridden);
    }
    if let Some(marker) = &settings.mount_check {
        mount_check::check(marker, &settings.data_dir)?;
    }
    let recent = LogBuffer::default();
    logging::start(global, Some((settings.log_format, &recent)));
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    make_private(&settings.data_dir)?;
    super::memory::use_one_system_heap();
    p2p_node_store::on_writer_idle(super::memory::release_free_pages);
    p2p_node_backup::on_backup_threads_idle(super::memory::release_free_pages_now);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .max_blocking_threads(blocking_threads())
        .on_thread_park(super::memory::release_free_pages)
        .enable_all()
        .build()
        .map_err(|error| Error::failed(format!("Cannot start threads: {error}")))?;
    let outcome = runtime.block_on(supervise(DaemonSetup { settings, interactive, json: global.json, recent }));
    runtime.shutdown_timeout(TASKS_GRACE);
    outcome
}

/// Chooses the daemon's data directory. If a system service exists, a user at a terminal who names no directory is
/// refused: a second node would hide the service from that user's commands.
fn own_data_dir(global: &GlobalOptions, joins: bool) -> Result<PathBuf> {
    let (own, target) = (data_dir(global)?, daemon_dir(global)?);
    if own == target || system_service::is_own(&target) {
        return Ok(target);
    }
    if !std::io::stderr().is_terminal() {
        return Ok(own);
    }
    let text = format!("This machine already has a node: the system service, in {}", target.display());
    let advice = if joins {
        format!("join it to the network with `{}`", system_service::sudo_command(&target, "network join CODE"))
    } else {
        format!("start it with `{}`, and use it with the other commands", system_service::start_command(&target))
    };
    Err(Error::refused(text).hint(format!(
        "{advice}; to run your own node, which your commands will then use, pass --data-dir {}",
        shell::quote(&own)
    )))
}

/// The state that outlives restarts of the node.
struct DaemonSetup {
    settings: Settings,
    /// Which HTTP addresses were [given interactively](listeners::given_interactively).
    interactive: [bool; 4],
    json: bool,
    recent: LogBuffer,
}

/// Runs the daemon until the first signal; a second one ends it at once.
async fn supervise(setup: DaemonSetup) -> Result<(), CliFailure> {
    let cannot = |error: std::io::Error| Error::failed(format!("Cannot install signal handlers: {error}"));
    let mut signals = StopSignals::install().map_err(cannot)?;
    let stop = ServerShutdown::default();
    let mut daemon = std::pin::pin!(daemon(setup, stop.clone()));
    tokio::select! {
        outcome = daemon.as_mut() => return outcome,
        () = signals.wait() => tracing::info!("p2p-node is stopping."),
    }
    report_state(ServiceState::Stopping);
    stop.stopping.cancel();
    tokio::select! {
        outcome = daemon => outcome,
        () = signals.wait() => {
            Err(Error::failed("The daemon was stopped immediately by a second signal").into())
        }
    }
}

/// The reason why the node stopped.
enum StopReason {
    /// The daemon is exiting.
    Shutdown,
    /// The node restarts in this network.
    JoinNetwork(SavedNetwork),
    /// The node restarts with a new identity.
    RenewIdentity,
    /// The node restarts with these settings.
    ChangeSetting(Box<Settings>),
}

/// Serves until `stop.stopping`, restarting the node when its network, identity or a setting changes.
async fn daemon(mut setup: DaemonSetup, stop: ServerShutdown) -> Result<(), CliFailure> {
    let (version, data_dir) = (env!("CARGO_PKG_VERSION"), setup.settings.data_dir.display());
    tracing::info!("p2p-node {version} is starting. Its data is in {data_dir}");
    loop {
        let network = match serve_node(&setup, &stop).await? {
            StopReason::Shutdown => return Ok(()),
            StopReason::JoinNetwork(network) => network,
            StopReason::RenewIdentity => continue,
            StopReason::ChangeSetting(settings) => {
                setup.settings = *settings;
                continue;
            }
        };
        let name = network.admission.name().to_owned();
        // A join code that the daemon was started with would replace the new one.
        setup.settings.network = None;
        match node::enter_network(&setup.settings.data_dir, network).await {
            Ok(()) => tracing::info!("this machine is joining the network \"{name}\""),
            Err(error) => tracing::warn!("this machine could not change networks: {}", Error::from(error)),
        }
    }
}

/// Starts a node, serves until `stop.stopping` or a restart request, then stops the node.
async fn serve_node(setup: &DaemonSetup, stop: &ServerShutdown) -> Result<StopReason, CliFailure> {
    let settings = &setup.settings;
    let data_dir = &settings.data_dir;
    let starting = super::starting::ProcessMark::of_start(data_dir);
    super::open::question::end(data_dir).await;
    let node = tokio::select! {
        node = start(settings) => node.map_err(|error| with_ownership_hint(error.into(), data_dir))?,
        // Nothing has been acknowledged yet, so exiting loses nothing.
        () = stop.stopping.cancelled() => return Ok(StopReason::Shutdown),
    };
    if let Some(Err(error)) = settings.mount_check.as_deref().map(mount_check::mark) {
        output::warn(&error.to_string());
    }
    let outcome = match DaemonListeners::open(settings, setup.interactive).await {
        Ok(listeners) => {
            drop(starting);
            super::alerts::start(&node, settings);
            let ready = node.ready();
            print_network_notes(&node, &ready);
            let _announcement = if !setup.json && output::is_interactive() {
                Some(AbortOnDropHandle::new(tokio::spawn(announce_ready(node.clone()))))
            } else {
                print_ready(&ready, data_dir, listeners.addresses(), setup.json);
                None
            };
            report_state(ServiceState::Ready);
            let _others = AbortOnDropHandle::new(tokio::spawn(note_other_networks(node.clone())));
            let watched = node.clone();
            let _alone = AbortOnDropHandle::new(tokio::spawn(async move { watched.status().log_problems().await }));
            let listening = ServerShutdown::default();
            let mut serving = std::pin::pin!(serve_all(listeners, setup, &node, &listening).fuse());
            let renewing = node.is_renewing();
            let stopped = tokio::select! {
                () = serving.as_mut() => None,
                () = stop.stopping.cancelled() => None,
                network = node.requested_network() => Some(StopReason::JoinNetwork(network)),
                () = renewing.cancelled() => Some(StopReason::RenewIdentity),
                Some(change) = node.requested_change() => Some(StopReason::ChangeSetting(change)),
                () = node.exit_request().cancelled() => {
                    tracing::info!("p2p-node is stopping.");
                    Some(StopReason::Shutdown)
                }
            };
            // A mount may need new connections for its saves, so the listeners stay open until then.
            let closing = async {
                node.open_writes().save().await;
                listening.stopping.cancel();
            };
            if !serving.is_terminated() {
                tokio::join!(serving, closing);
            }
            match stopped {
                Some(reason) => Ok(reason),
                None => save_after_signal(&node).await.map(|()| StopReason::Shutdown),
            }
        }
        Err(error) => Err(with_ownership_hint(error, data_dir).into()),
    };
    match tokio::time::timeout(NODE_GRACE, node.stop()).await {
        Ok(Ok(())) => tracing::debug!("stopped"),
        Ok(Err(error)) => output::warn(&format!("the daemon did not stop cleanly: {}", Error::from(error))),
        Err(_) => output::warn("the daemon did not stop in time; all confirmed data is on disk"),
    }
    outcome
}

/// After a stop signal, saves the last changes of the synced folders. This may take up to 5 s, half of the 10 s that a
/// container gets between `SIGTERM` and `SIGKILL`.
async fn save_after_signal(node: &LocalNode) -> Result<(), CliFailure> {
    let saving = tokio::time::timeout(Duration::from_secs(5), node.status().prepare_to_stop());
    let saved = saving.await.unwrap_or_else(|_| Err(Error::failed("The synced folders were not saved in time")));
    let unsaved = saved.map_err(|why| why.hint("start the daemon again, and stop it with `p2p-node stop`"))?;
    if !unsaved.is_empty() {
        tracing::info!("{}", super::stop::unsaved_warning(&unsaved));
    }
    Ok(())
}

/// Starts the node while extending the service manager's timeout. Rebuilding a large index after a crash is slow, and
/// would start over if the daemon were killed.
async fn start(settings: &Settings) -> Result<LocalNode, NodeError> {
    let mut node = std::pin::pin!(LocalNode::start(settings.clone()));
    let mut ticks = tokio::time::interval(START_EXTENSION / 3);
    loop {
        tokio::select! {
            node = node.as_mut() => return node,
            _ = ticks.tick() => report_state(ServiceState::Starting(START_EXTENSION)),
        }
    }
}

/// Serves all listeners until `stop.stopping`.
async fn serve_all(listeners: DaemonListeners, setup: &DaemonSetup, node: &LocalNode, stop: &ServerShutdown) {
    let DaemonListeners { socket, dashboard, gateway, metrics, shares } = listeners;
    let settings = &setup.settings;
    let api = || ApiState { node: node.clone(), stop: stop.for_one_listener() };
    let pages = async {
        let Some(dashboard) = wait_until_bound(dashboard, &stop.stopping).await else { return };
        let address = Some(dashboard.address());
        let web = match listeners::save_dashboard_address(&settings.data_dir, address, &settings.http_origin) {
            Ok(web) => web,
            Err(error) => return tracing::warn!("the dashboard is unavailable: {error}"),
        };
        let names = DashboardNames::new([host_name().as_str(), settings.label.as_str()], settings.http_origin.clone());
        let machine = MachineInfo {
            settings: node.settings().shown(),
            log: setup.recent.clone(),
            append_only: settings.append_only,
            has_other_users: settings.group.is_some(),
        };
        http::serve(dashboard, (&web, names), api(), machine).await;
    };
    let reading = async {
        if let Some(gateway) = wait_until_bound(gateway, &stop.stopping).await {
            http::serve_gateway(gateway, api(), settings.gateway_timeout).await;
        }
    };
    let watching = async {
        if let Some(metrics) = wait_until_bound(metrics, &stop.stopping).await {
            http::serve_metrics(metrics, api()).await;
        }
    };
    let sharing = async {
        if let Some(shares) = wait_until_bound(shares, &stop.stopping).await {
            http::serve_shares(shares, api(), settings.share_origin.clone()).await;
        }
    };
    let mounts = MountServer::new(node.clone()).router();
    let commands = serve(socket, node.clone(), mounts, stop.for_one_listener(), http::REQUEST_GRACE);
    tokio::join!(commands, pages, reading, watching, sharing);
}

/// Adds a `chown` hint to a failed start if the data directory contains another user's files, typically root's.
fn with_ownership_hint(error: Error, data_dir: &Path) -> Error {
    match system_service::foreign_files_hint(data_dir) {
        Some(hint) => Error::new(error.kind, error.to_string()).hint(hint),
        None => error,
    }
}

/// Prints the `ready` line.
fn print_ready(ready: &ReadyInfo, data_dir: &Path, served: [Option<SocketAddr>; 4], json: bool) {
    let mut output = Printer::new(json);
    let [http, gateway, metrics, shares] = served.map(|at| at.map(|at| format!("http://{}", local_address(at))));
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
            shares,
        };
        output.json(&line)
    } else {
        output.line(&format!("ready peer={} listen={}", ready.peer_id, ready.listen.join(",")))
    };
    if let Err(CliFailure::Error(error)) = line.and_then(|()| output.flush()) {
        // The daemon keeps serving even if its output cannot be written.
        output::warn(&error.to_string());
    }
}

/// Creates the data directory for this user alone, or [adopts](privacy::adopt_directory) an existing one.
pub(super) fn make_private(dir: &Path) -> Result<()> {
    let cannot = |error: std::io::Error| {
        Error::failed(format!("The data directory {} cannot be used: {error}", dir.display()))
            .hint("choose another with --data-dir, or make this one writable")
    };
    if let Some(parent) = dir.parent() {
        fs::create_dir_all(parent).map_err(cannot)?;
    }
    match create_new_private_directory(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
            privacy::adopt_directory(dir).map_err(cannot)?;
        }
        created => created.map_err(cannot)?,
    }
    Ok(privacy::check_data_directory(dir)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_line_json_is_stable() {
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
            shares: None,
        };
        assert_eq!(
            serde_json::to_string(&line).expect("it encodes"),
            r#"{"event":"ready","peer_id":"12D3","listen":["/ip4/127.0.0.1/tcp/1/p2p/12D3"],"data_dir":"/d","network":"home","private":true,"http":"http://127.0.0.1:4280","gateway":null,"metrics":null}"#
        );
    }

    #[cfg(unix)]
    #[test]
    fn new_or_empty_data_directory_is_made_private() -> std::io::Result<()> {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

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
